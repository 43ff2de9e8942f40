//! A broker's shell around the real dispatcher: it loads the partitions that the broker leads, and performs effects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_archive::Env;
use flowstone_coordination::partition_machine::{QueueCommand, QueueReply};
use flowstone_deliveries::Loaded;
use flowstone_protocol::{BatchHeader, Compression, Error, Offset, RecordBatchBuilder, Term, TopicPartition};
use flowstone_queues::{
    Block, Counts, Dispatcher, Effect, Fate, Generation, Letter, Now, Parsing, Reach, Rules, Slot, Start, WorkerId,
};
use flowstone_replication::ReadRequest;
use futures::channel::mpsc;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::inbox::{Input, Request};
use super::judge::Origin;
use super::ledger::{QUEUE, value_of};
use crate::World;
use crate::broker::host::Host;
use crate::clients::callers::To;
use crate::coordination::Command;
use crate::errors::nobody_there;
use crate::names::Kind;

/// What a server does when a call has ended.
type Then = Box<dyn FnOnce(&mut Server)>;

struct Server {
    host: Host,
    dispatcher: Dispatcher,
    starts: Vec<Start>,
    served: BTreeMap<TopicPartition, Served>,
    loading: Vec<TopicPartition>,
    calls: FuturesUnordered<LocalBoxFuture<'static, Then>>,
    timer_at: Option<Duration>,
    /// The entry whose commit the dispatcher has learned of since its last poll.
    written: Option<Written>,
}

#[derive(Clone, Copy)]
struct Served {
    slot: Slot,
    term: Term,
    generation: Generation,
    log_start: Offset,
    /// Tells this load from all others of the run.
    load: u64,
}

#[derive(Clone, Copy)]
struct Written {
    tp: TopicPartition,
    number: u64,
    /// True time at which the dispatcher made the entry.
    made_at: Duration,
}

impl World {
    /// Starts the server of a broker's host. Like a real broker, it knows of seeks only after some time.
    pub(crate) fn start_queue_server(&mut self, broker: usize) {
        let Some(rules) = self.plan.queue.as_ref().map(|plan| plan.rules) else { return };
        let starts = vec![Start { generation: Generation(1), offset: Offset::ZERO }; self.plan.groups];
        let Some(hosting) = self.hosting(broker) else { return };
        let (host, (inbox, inputs)) = (hosting.host.clone(), mpsc::unbounded());
        let dispatcher = Dispatcher::new(QUEUE, rules, host.process.random.lock().bits());
        let (served, loading, calls) = Default::default();
        let server = Server { host, dispatcher, starts, served, loading, calls, timer_at: None, written: None };
        hosting.queue = Some(inbox);
        hosting.followers.spawn(server.run(inputs));
    }

    /// Gives a broker's server an input for its next step. Returns false if the broker has no server.
    pub(super) fn tell_server(&mut self, broker: usize, input: Input) -> bool {
        let inbox = self.hosting(broker).and_then(|hosting| hosting.queue.as_ref());
        inbox.is_some_and(|inbox| inbox.unbounded_send(input).is_ok())
    }

    /// Lets a broker's server notice changes of leadership, of log starts, and perhaps of the queue's start.
    pub(crate) fn drive_queue_server(&mut self, broker: usize) {
        if self.plan.queue.is_none() {
            return;
        }
        let generation = self.queueing.generation();
        let start = |partition| Start { generation, offset: self.queueing.start(generation, partition) };
        let starts = (0..self.plan.groups).map(start).collect();
        let rules = Rules { is_paused: self.queueing.is_paused, ..self.queue_plan().rules };
        let input = if self.random.one_in(2) { Input::Metadata(starts, rules) } else { Input::Look };
        self.tell_server(broker, input);
    }
}

impl Server {
    async fn run(mut self, mut inputs: mpsc::UnboundedReceiver<Input>) {
        loop {
            let then: Then = futures::select_biased! {
                then = self.calls.select_next_some() => then,
                input = inputs.select_next_some() => Box::new(move |server: &mut Self| server.take(input)),
                complete => return,
            };
            then(&mut self);
            self.poll();
        }
    }

    fn now(&self) -> Now {
        Now { monotonic: self.host.process.elapsed(), wall: self.host.process.now() }
    }

    fn true_time(&self) -> Duration {
        let clock = &self.host.process.clock;
        clock.moment_of(clock.now())
    }

    fn random_below(&self, end: u64) -> u64 {
        self.host.process.random.lock().below(end)
    }

    /// Runs `call` beside the server, and passes its result to `then`.
    fn call<T: 'static>(
        &mut self,
        call: impl AsyncFnOnce(Host) -> T + 'static,
        then: impl FnOnce(&mut Self, T) + 'static,
    ) {
        let then = |result| -> Then { Box::new(move |server| then(server, result)) };
        self.calls.push(call(self.host.clone()).map(then).boxed_local());
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Look => self.look(),
            Input::Handle(tp, handling) => self.dispatcher.handle(0, tp, handling, self.now()),
            Input::Metadata(starts, rules) => {
                self.dispatcher.set_rules(rules);
                self.starts = starts;
                self.look();
            }
            Input::Request(worker, request) => self.request(worker, request),
        }
    }

    fn request(&mut self, worker: WorkerId, request: Request) {
        let (now, process) = (self.now(), Arc::clone(&self.host.process));
        match request {
            Request::Join { kind, bytes_max } => {
                self.dispatcher.join(worker, kind, Reach::Topics([Kind::Records.topic_id()].into()), bytes_max);
            }
            Request::Credit(records) => {
                process.tell(move |world| world.queueing.judge.credited(worker, records));
                self.dispatcher.credit(worker, records);
            }
            Request::Revoke => self.dispatcher.revoke(worker),
            Request::Settle { id, tp, settlements, credit } => {
                process.tell(move |world| world.on_settlement_arrived(id));
                self.dispatcher.settle(worker, id, tp, &settlements, now);
                self.request(worker, Request::Credit(credit));
            }
            Request::Leave(departure) => {
                process.tell(move |world| world.on_worker_left(worker, departure));
                self.dispatcher.leave(worker, departure, now);
            }
        }
    }

    fn look(&mut self) {
        for (number, start) in self.starts.clone().into_iter().enumerate() {
            let tp = Kind::Records.partition(number as i32);
            let status = self.host.process.handle(tp).map(|handle| handle.status());
            let Some(status) = status.ok().filter(|status| status.is_ready()) else {
                self.unload(tp, &nobody_there());
                continue;
            };
            match self.served.get_mut(&tp).filter(|it| it.term == status.term && it.generation >= start.generation) {
                Some(served) if served.log_start < status.log_start => {
                    served.log_start = status.log_start;
                    let slot = served.slot;
                    self.trim(slot, status.log_start);
                }
                Some(_) => self.dispatcher.marked(tp),
                None if self.loading.contains(&tp) => {}
                None => self.load(tp, start),
            }
        }
        if self.random_below(20) == 0 {
            self.dispatcher.shed();
        }
    }

    fn load(&mut self, tp: TopicPartition, start: Start) {
        self.unload(tp, &nobody_there());
        self.loading.push(tp);
        let load = async move |host: Host| host.command_queues(tp, QueueCommand::Load(QUEUE)).await;
        self.call(load, move |server, reply| {
            server.loading.retain(|other| *other != tp);
            let Ok(QueueReply::Loaded(loaded)) = reply else { return };
            let Loaded { term, state } = &loaded;
            let generation = state.as_ref().map_or(start.generation, |it| it.generation.max(start.generation));
            let (term, load, has_open) =
                (*term, server.random_below(u64::MAX), state.iter().any(|it| !it.open.is_empty()));
            server.host.process.tell(move |world| world.counts.queue_takeovers += u64::from(has_open));
            let slot = server.dispatcher.load(tp, loaded, start, server.now());
            server.served.insert(tp, Served { slot, term, generation, log_start: Offset::ZERO, load });
        });
    }

    fn unload(&mut self, tp: TopicPartition, error: &Error) {
        self.served.remove(&tp);
        self.dispatcher.unload(tp, error);
    }

    fn fail(&mut self, slot: Slot, error: &Error) {
        if self.dispatcher.slot(slot.tp) == Some(slot) {
            self.unload(slot.tp, error);
        }
    }

    fn trim(&mut self, slot: Slot, log_start: Offset) {
        let ask = async move |host: Host| host.command_queues(slot.tp, QueueCommand::RecordsEnd(log_start)).await;
        self.call(ask, move |server, reply| match reply {
            Ok(QueueReply::RecordsEnd(end)) => server.dispatcher.trimmed(slot, log_start, end, server.now()),
            other => server.fail(slot, &other.expect_err("only these two answers exist")),
        });
    }

    fn checked(&mut self, slot: Slot, offsets: Vec<Offset>, fates: Vec<Fate>) {
        let Some(&Served { generation, .. }) = self.served.get(&slot.tp).filter(|it| it.slot == slot) else { return };
        for (offset, _) in offsets.into_iter().zip(&fates).filter(|(_, fate)| **fate == Fate::Committed) {
            self.host.process.tell(move |world| world.on_accept_committed(generation, slot.tp, offset));
        }
        self.dispatcher.checked(slot, fates, self.now());
    }

    fn poll(&mut self) {
        let (written, mut counts) = (self.written.take(), Counts::default());
        for effect in self.dispatcher.poll(self.now()) {
            self.perform(effect, written, &mut counts);
        }
        if let Some(Written { tp, number, .. }) = written {
            self.host.process.tell(move |world| world.on_counted(tp, number, counts));
        }
        let Some(at) = self.dispatcher.wake_at().filter(|at| self.timer_at.is_none_or(|set| *at < set)) else { return };
        self.timer_at = Some(at);
        let time = at.saturating_sub(self.now().monotonic);
        self.call(
            async move |host| host.process.sleep(time).await,
            move |server, ()| _ = server.timer_at.take_if(|set| *set == at),
        );
    }

    fn perform(&mut self, effect: Effect, written: Option<Written>, counted: &mut Counts) {
        let process = Arc::clone(&self.host.process);
        match effect {
            Effect::Read { slot, from } => {
                if let Ok(handle) = process.handle(slot.tp) {
                    self.dispatcher.offloaded(slot, handle.status().local_start(), self.now());
                }
                let bytes_max = [1, 300, 4 << 10][self.random_below(3) as usize];
                let read = async move |host: Host| host.read_block(slot.tp, from, bytes_max).await;
                self.call(read, move |server, block| server.dispatcher.read(slot, from, block, server.now()));
            }
            Effect::Write { slot, term, entry } => {
                let written = Written { tp: slot.tp, number: entry.number, made_at: self.true_time() };
                let write =
                    async move |host: Host| host.command_queues(slot.tp, QueueCommand::Write { term, entry }).await;
                self.call(write, move |server, reply| match reply {
                    Ok(_) if server.dispatcher.slot(slot.tp) == Some(slot) => {
                        server.written = Some(written);
                        server.dispatcher.written(slot, server.now());
                    }
                    Ok(_) => {}
                    Err(error) => server.fail(slot, &error),
                });
            }
            Effect::DeadLetters { slot, letters } => {
                let write = async move |host: Host| host.write_letters(slot.tp, letters).await;
                self.call(write, move |server, result| server.dispatcher.letters_written(slot, result, server.now()));
            }
            Effect::Deliver { worker, delivery } => {
                let made_at = written.filter(|it| it.tp == delivery.tp).map_or(self.true_time(), |it| it.made_at);
                let (Served { generation, load, .. }, bytes) = (self.served[&delivery.tp], delivery.bytes());
                let origin = Origin { generation, load, made_at };
                process.tell(move |world| world.on_delivery(worker, origin, &delivery));
                self.call(async |_| (), move |server, ()| server.dispatcher.sent(worker, bytes));
            }
            Effect::Settled { worker, request, result } => {
                let loads = self.served.iter().map(|(tp, it)| (*tp, (it.generation, it.load))).collect();
                process.tell(move |world| world.on_settled_jobs(worker, request, result, &loads));
            }
            Effect::Check { slot, term, offsets } => {
                let command = QueueCommand::Fates { queue: QUEUE, term, offsets: offsets.clone() };
                let ask = async move |host: Host| host.command_queues(slot.tp, command).await;
                self.call(ask, move |server, reply| match reply {
                    Ok(QueueReply::Fates(fates)) => server.checked(slot, offsets, fates),
                    other => server.fail(slot, &other.expect_err("only these two answers exist")),
                });
            }
            // The ledger judges an operator's changes by the entries, and every transaction gets its marker.
            Effect::Handled { .. } | Effect::Overdue { .. } => {}
            Effect::Revoked { worker, unused } => process.tell(move |world| world.on_revoked(worker, unused)),
            Effect::Counted { counts, .. } => *counted = counts,
        }
    }
}

impl Host {
    pub(crate) async fn command_queues(&self, tp: TopicPartition, command: QueueCommand) -> Result<QueueReply, Error> {
        Ok(self.process.submit(tp, Command::queues(command)).await?.of_queues())
    }

    pub(crate) async fn read_block(&self, tp: TopicPartition, from: Offset, bytes_max: usize) -> Result<Block, Error> {
        let request = ReadRequest { wait: true, committed: true, ..ReadRequest::new(from, bytes_max) };
        let answer = self.read(tp, request).await?;
        if answer.bytes.next <= from {
            return Err(nobody_there());
        }
        let hashes_keys = self.process.plan.queue.as_ref().is_some_and(|plan| plan.rules.is_ordered);
        let parsing = Parsing { aborted: &answer.aborted, hashes_keys, bytes_max, decompressed_bytes_max: 1 << 20 };
        let mut block = Block::parse(from..answer.bytes.next, &answer.bytes.chunks, parsing)?;
        block.note_losses(self.table(|table| table.lost(tp)));
        Ok(block)
    }

    /// Writes one batch of dead letters at the leader of their topic, which may be another broker.
    async fn write_letters(&self, tp: TopicPartition, letters: Vec<Letter>) -> Result<(), Error> {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        for letter in &letters {
            let origin = format!("{tp} {}", letter.offset);
            builder.append(self.process.now(), None, Some(origin.as_bytes()), []).expect("a small record");
        }
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("just built");
        let letters: Vec<_> = letters.iter().map(|it| (it.offset, it.record.as_ref().map(value_of))).collect();
        let result = self.process.ask(move |world, waiting| {
            world.on_letters_sent(tp, &header, letters);
            world.add_caller(async move |caller| {
                let to = Kind::Plain.first();
                let result =
                    caller.call(To::Leader(to), async move |host| host.produce(to, (batch, header)).await).await;
                caller.tell(move |world| waiting.answer(world, Duration::ZERO, result));
            });
        });
        result.await
    }
}
