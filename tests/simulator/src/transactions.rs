//! Simulates the calls that brokers make to each other for transactions. One kind of call adds a partition to a
//! transaction before the first write to that partition. The other kind writes a commit or abort marker when the
//! transaction ends. A call may arrive late, more than once or never. The real broker code, not the simulator, decides
//! which calls are necessary and what their errors mean.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::coordination::{Answered, Command, EndTurn, METADATA, TransactionUpkeep};
use bytes::Bytes;
use flowstone_coordination::metadata::commands::{DeletedCommand, MetadataCommand};
use flowstone_coordination::metadata::owed_markers::OwedMarker;
use flowstone_coordination::transactions::commands::{Added, AdditionKind};
use flowstone_coordination::transactions::pause::Pause;
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_protocol::{
    BatchHeader, Error, ErrorCode, Marker, ProducerEpoch, ProducerId, TopicPartition, TransactionNumber,
};
use flowstone_replication::{Acks, Permit, Produce, Produced};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::network::Node;
use crate::World;
use crate::broker::local::View;
use crate::broker::outbox::{Answer, Commanded, Out};
use crate::errors::{may_pass, nobody_there};
use crate::messages::{Ask, Committing, Errand, Request};
use crate::names::{Kind, broker_id};
use crate::world::queue::Event;

/// Timeout of a call from one broker to another.
const CALL_MAX: Duration = Duration::from_millis(1_500);
/// Maximum time that a broker keeps trying to add a partition to a producer's transaction.
pub(crate) const ADD_MAX: Duration = Duration::from_secs(3);
/// Time after which the coordinator aborts an open transaction.
const TRANSACTION_TIMEOUT: Duration = Duration::from_millis(2_500);

impl Ask {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Self::Init { .. } | Self::Add { .. } | Self::End { .. } | Self::Abort { .. } => Kind::Transactions,
            Self::InitOnce { .. } | Self::Release { .. } => Kind::Transactions,
            _ => Kind::Groups,
        }
    }

    /// Returns whether the simulator may delay and duplicate this request. If not, the request arrives in order, as it
    /// would if the client sent it over a single connection.
    ///
    /// Under transaction protocol version 1, requests to end a transaction (`End`) or to commit an offset in one
    /// (`Commit`) are never delayed. That version cannot tell which transaction a late request belongs to.
    fn may_come_late(&self) -> bool {
        match self {
            Self::End { version: TransactionVersion::V1, .. } => false,
            Self::Init { .. } | Self::Add { .. } | Self::End { .. } | Self::Abort { .. } | Self::Report { .. } => true,
            Self::Commit(committing) => matches!(committing.transaction, Some((_, _, TransactionVersion::V2))),
            Self::Join(_) | Self::Leave { .. } | Self::Fetch { .. } | Self::Expire => false,
            Self::InitOnce { .. } | Self::Release { .. } => false,
        }
    }
}

/// What a broker does next when one of its transaction-related calls to another broker has succeeded.
#[derive(Debug)]
pub(crate) enum Purpose {
    /// Append the producer's batch to the partition `tp`, which has now been added to the transaction. If the call to
    /// add the partition fails temporarily, it is retried up to the time `until`.
    Write { operation: u64, tp: TopicPartition, batch: Bytes, header: BatchHeader, until: Duration },
    /// Commit a consumer group's offset within the transaction, to which the group coordinator's partition `tp` has now
    /// been added. If the call to add the partition fails temporarily, it is retried up to the time `until`.
    Commit { operation: u64, tp: TopicPartition, committing: Committing, until: Duration },
    /// Record that the transaction's commit or abort marker was written to the partition `tp`. Then continue with the
    /// remaining markers.
    Marked { turn: u64, tp: TopicPartition },
    /// Remove the marker `owed` from the metadata, because the partition `tp` has it now.
    Owed { tp: TopicPartition, owed: OwedMarker },
}

/// Transaction work in progress on one broker, including its unanswered calls to other brokers.
#[derive(Debug, Default)]
pub(crate) struct Transacting {
    upkeep: TransactionUpkeep,
    errands: BTreeMap<u64, (Errand, Purpose)>,
    /// Attempts in progress to write a transaction's commit or abort markers, keyed by a unique number. Each attempt is
    /// paired with the partitions that have not answered yet.
    turns: BTreeMap<u64, (EndTurn, BTreeSet<TopicPartition>)>,
    /// The broker's cache of the partitions that were added to transactions. Maps (partition, producer id) to the
    /// producer epoch and the transaction number, which tells transactions of the same epoch apart. The simulator
    /// sometimes keeps an entry after its transaction has ended, to test writes with an outdated transaction number.
    added: BTreeMap<(TopicPartition, ProducerId), (ProducerEpoch, Option<TransactionNumber>)>,
    /// Time at which this broker is scheduled to run `coordinate`, its background work as transaction coordinator.
    /// `None` if no run is scheduled.
    looks_at: Option<Duration>,
}

impl Transacting {
    pub(crate) fn pause(&self) -> Arc<Pause> {
        self.upkeep.pause()
    }
}

impl World {
    /// Randomly chooses version 1 or 2 of the transaction protocol (KIP-890) for a newly initialized producer. Version
    /// 1 simulates a Kafka client.
    pub(crate) fn transaction_version(&mut self) -> TransactionVersion {
        match self.random.one_in(2) {
            true => TransactionVersion::V1,
            false => TransactionVersion::V2,
        }
    }

    /// Returns whether a producer's commit of the transaction with this epoch also begins the next one. Two in three do.
    pub(crate) fn begins_next(&self, epoch: ProducerEpoch, version: TransactionVersion) -> bool {
        version == TransactionVersion::V2 && epoch.get() % 3 != 2
    }

    /// Lets a producer's next transaction write to the partition `tp`, whose leader has appended the marker that begins it.
    pub(crate) fn on_next_begun(&mut self, broker: usize, tp: TopicPartition, marker: &Marker) {
        let Some(running) = &mut self.brokers[broker].running else { return };
        running.transacting.added.insert((tp, marker.producer_id), (marker.producer_epoch, None));
    }

    /// Handles a transactional batch that arrived at a broker. Before the transaction's first write to a partition, the
    /// broker adds that partition to the transaction.
    pub(crate) fn on_transact(
        &mut self,
        broker: usize,
        operation: u64,
        tp: TopicPartition,
        (id, version): (String, TransactionVersion),
        batch: Bytes,
        header: BatchHeader,
    ) {
        let owner = (header.producer_id, header.producer_epoch);
        let Some(running) = &self.brokers[broker].running else { return };
        if let Some(&(_, number)) = running.transacting.added.get(&(tp, owner.0)).filter(|added| added.0 == owner.1) {
            return self.append(broker, operation, tp, batch, header, number);
        }
        if let Err(error) = self.check_may_add(broker, &[tp], owner.0) {
            return self.answer(broker, operation, Answer::Produced(Err(error)));
        }
        let until = self.now + ADD_MAX;
        let purpose = Purpose::Write { operation, tp, batch, header, until };
        self.errand(broker, Errand::Add { id, owner, tp, group: None, version }, purpose, Duration::ZERO);
    }

    fn append(
        &mut self,
        broker: usize,
        operation: u64,
        tp: TopicPartition,
        batch: Bytes,
        header: BatchHeader,
        number: Option<TransactionNumber>,
    ) {
        let it = &self.brokers[broker];
        let (Some(running), Some(handle)) = (&it.running, it.handle(tp)) else {
            self.answer(broker, operation, Answer::Produced(Err(nobody_there())));
            return;
        };
        let reply =
            running.outbox.reply(move |result| Out::Transacted { operation, of: (tp, header.producer_id), result });
        handle.append(Produce {
            batch,
            header,
            number,
            keys: None,
            passes_holds: false,
            acks: Acks::Quorum,
            permit: Permit::unbounded(),
            reply,
        });
    }

    /// Sends the result of a transactional append to the producer. If the append failed with `ConcurrentTransactions`,
    /// the broker also forgets that the partition was added to the producer's transaction. The broker then asks the
    /// transaction coordinator again before it appends the next batch.
    pub(crate) fn on_appended(
        &mut self,
        broker: usize,
        operation: u64,
        of: (TopicPartition, ProducerId),
        result: Result<Produced, Error>,
    ) {
        if let (Err(error), Some(running)) = (&result, &mut self.brokers[broker].running)
            && error.code == ErrorCode::ConcurrentTransactions
        {
            running.transacting.added.remove(&of);
        }
        self.answer(broker, operation, Answer::Produced(result));
    }

    /// Sends a broker's answer to a client. The network may lose it.
    pub(crate) fn answer(&mut self, broker: usize, operation: u64, answer: Answer) {
        if let Some(at) = self.network.deliveries(Node::Broker(broker), Node::Clients, self.now).once() {
            self.schedule_at(at, Event::Answer { operation, answer });
        }
    }

    /// Returns a random producer id. Brokers choose new ids in the same way.
    fn fresh(&mut self) -> ProducerId {
        ProducerId::new((self.random.bits() >> 1) as i64)
    }

    /// Handles a client's request to a coordinator that arrived at this broker. The broker may not be the coordinator.
    pub(crate) fn on_ask(&mut self, broker: usize, operation: u64, tp: TopicPartition, ask: &Ask) {
        let fresh = self.fresh();
        let command = match ask {
            Ask::Init { id } | Ask::InitOnce { id } => Command::init_transactions(id, TRANSACTION_TIMEOUT, fresh),
            Ask::Add { id, owner, tps, group } => {
                if let Err(error) = self.check_may_add(broker, tps, owner.0) {
                    return self.refuse_addition(broker, operation, error);
                }
                Command::add_to_transaction(id, *owner, tps, group.as_deref(), AdditionKind::Explicit)
            }
            Ask::End { id, owner, commit, begins_next, version } => {
                Command::end_transaction(id, *owner, *commit, *begins_next, *version, fresh)
            }
            Ask::Release { ids } => Command::release_ids(ids.clone()),
            Ask::Abort { id } => Command::abort_transaction(id, fresh),
            _ => return self.on_group_ask(broker, operation, tp, ask),
        };
        let it = &self.brokers[broker];
        let (Some(running), Some(handle)) = (&it.running, it.handle(tp)) else { return };
        handle.command(command, running.outbox.reply(move |result| Out::Asked { operation, result }));
    }

    /// Refuses a client's addition of partitions. A client stays with a broker that answers so, which must therefore be
    /// the coordinator.
    fn refuse_addition(&mut self, broker: usize, operation: u64, error: Error) {
        let coordinator = self.group_with(Kind::Transactions).and_then(|group| self.leader_of(group));
        let error = if coordinator == Some(broker) { error } else { nobody_there() };
        self.answer(broker, operation, Answer::Asked(Err(error)));
    }

    pub(crate) fn on_asked(&mut self, broker: usize, operation: u64, result: Commanded) {
        let result = result.and_then(|answer| answer).map(|answer| answer.told());
        if matches!(result, Ok(Answered::Producer { .. } | Answered::Busy | Answered::Done)) {
            self.coordinates_after(broker, Duration::from_micros(500));
        }
        if matches!(result, Ok(Answered::Joined(_))) {
            self.coordinate_groups(broker);
        }
        self.answer(broker, operation, Answer::Asked(result));
    }

    // ---- calls between brokers -------------------------------------------------------------------------------------

    pub(crate) fn errand(&mut self, broker: usize, errand: Errand, purpose: Purpose, after: Duration) {
        let number = self.new_number();
        let it = &mut self.brokers[broker];
        let life = it.life;
        let Some(running) = &mut it.running else { return };
        running.transacting.errands.insert(number, (errand, purpose));
        self.schedule(after, Event::ErrandBegins { broker, life, number });
    }

    /// Sends one of a broker's pending calls, identified by `number`. The call adds a partition to a transaction or
    /// writes a transaction marker. The call normally goes to the leader of the target partition. Occasionally it goes
    /// to a random replica, to simulate outdated metadata. Does nothing if the broker process that scheduled the call,
    /// identified by `life`, has ended.
    pub(crate) fn on_errand_begins(&mut self, broker: usize, life: u64, number: u64) {
        if self.brokers[broker].life != life || self.is_held(broker, || Event::ErrandBegins { broker, life, number }) {
            return;
        }
        let Some(running) = &self.brokers[broker].running else { return };
        let Some((errand, _)) = running.transacting.errands.get(&number) else { return };
        let errand = errand.clone();
        let tp = match &errand {
            Errand::Add { .. } => {
                let group = self.group_with(Kind::Transactions).unwrap_or_else(|| self.metadata());
                self.groups[group].tp
            }
            Errand::Mark { tp, .. } => *tp,
            Errand::Owe { .. } => METADATA,
        };
        let group = self.group_of(tp);
        let leader = self.leader_of(group).filter(|_| !self.random.one_in(15));
        let to = leader.unwrap_or_else(|| self.other_broker(group, broker));
        self.note("errand", &[broker as u64, to as u64, number], || {
            format!("broker {} to {}: {number} {errand:?}", broker_id(broker), broker_id(to))
        });
        let event = |errand: &Errand| Event::Errand { to, from: broker, life, number, errand: errand.clone() };
        if to == broker {
            self.schedule(Duration::from_micros(1), event(&errand));
        } else {
            for at in self.network.deliveries(Node::Broker(broker), Node::Broker(to), self.now).all() {
                self.schedule_at(at, event(&errand));
            }
        }
        // The call may also arrive a second time, much later, from a connection that seemed to be closed.
        if !self.is_healing && self.random.one_in(10) {
            let late = self.random.millis(20, 6_000);
            self.schedule(late, event(&errand));
        }
        let result = Err(Error::new(ErrorCode::TimedOut, "no answer; try again"));
        self.schedule(CALL_MAX, Event::ErrandDone { broker, life, number, result });
    }

    pub(crate) fn on_errand(&mut self, to: usize, from: usize, life: u64, number: u64, errand: Errand) {
        if self.brokers[to].is_paused {
            self.held[to].push(Event::Errand { to, from, life, number, errand });
            return;
        }
        let allowed = match &errand {
            Errand::Add { owner, tp, .. } => self.check_may_add(to, &[*tp], owner.0),
            Errand::Mark { tp, marker, .. } => self.check_may_mark(to, *tp, *marker),
            Errand::Owe { .. } => Ok(()),
        };
        if let Err(error) = allowed {
            return self.send_errand_done(to, from, life, number, Err(error));
        }
        let at = match &errand {
            Errand::Add { .. } => self.group_with(Kind::Transactions).map(|group| self.groups[group].tp),
            Errand::Mark { tp, .. } => Some(*tp),
            Errand::Owe { .. } => Some(METADATA),
        };
        let it = &self.brokers[to];
        let (Some(running), Some(handle)) = (&it.running, at.and_then(|tp| it.handle(tp))) else {
            return self.send_errand_done(to, from, life, number, Err(nobody_there()));
        };
        match errand {
            Errand::Add { id, owner, tp, group, version } => {
                let kind = AdditionKind::before_write(version);
                let command = Command::add_to_transaction(&id, owner, &[tp], group.as_deref(), kind);
                let reply = running.outbox.reply(move |result: Commanded| {
                    let result = result.and_then(|answer| answer).and_then(|answer| match answer.told() {
                        Answered::Added(added) => added,
                        told => unreachable!("an addition is answered with {told:?}"),
                    });
                    Out::ErrandDone { to: from, life, number, result }
                });
                handle.command(command, reply);
            }
            Errand::Owe { topic, markers } => {
                let command = MetadataCommand::Deleted(DeletedCommand::OweMarkers { topic, markers });
                let reply = running.outbox.reply(move |result: Commanded| {
                    let result = result.and_then(|answer| answer).map(|_| None);
                    Out::ErrandDone { to: from, life, number, result }
                });
                handle.command(Command::metadata(command), reply);
            }
            Errand::Mark { tp, marker, .. } if Kind::of(tp.topic) == Kind::Groups => {
                let reply =
                    running.outbox.reply(move |result| Out::EndPending { to: from, life, number, marker, result });
                handle.command(Command::end_pending(&marker), reply);
            }
            Errand::Mark { tp, marker, begins_next } => {
                let reply = running.outbox.reply(move |result: Result<(), Error>| Out::ErrandDone {
                    to: from,
                    life,
                    number,
                    result: result.map(|()| None),
                });
                match begins_next {
                    true => {
                        handle.marker_then(marker, running.outbox.reply(move |_| Out::NextBegun { tp, marker }), reply)
                    }
                    false => handle.marker(marker, reply),
                }
                if marker.number.is_some()
                    && self.random.one_in(2)
                    && let Some(running) = &mut self.brokers[to].running
                {
                    running.transacting.added.remove(&(tp, marker.producer_id));
                }
            }
        }
        self.after(to);
    }

    /// Handles the result of one step in which the group coordinator applies a commit or abort marker to a
    /// transaction's pending consumer offsets. A transaction with many offsets needs several steps.
    pub(crate) fn on_end_pending(
        &mut self,
        broker: usize,
        to: usize,
        life: u64,
        number: u64,
        marker: &Marker,
        result: Commanded,
    ) {
        let result = match result.and_then(|answer| answer).map(|answer| answer.told()) {
            Ok(Answered::More) => {
                let Some(tp) = self.group_with(Kind::Groups).map(|group| self.groups[group].tp) else { return };
                let it = &self.brokers[broker];
                let (Some(running), Some(handle)) = (&it.running, it.handle(tp)) else { return };
                let marker = *marker;
                let reply = running.outbox.reply(move |result| Out::EndPending { to, life, number, marker, result });
                return handle.command(Command::end_pending(&marker), reply);
            }
            Ok(_) => Ok(None),
            Err(error) => Err(error),
        };
        self.send_errand_done(broker, to, life, number, result);
    }

    pub(crate) fn send_errand_done(&mut self, broker: usize, to: usize, life: u64, number: u64, result: Added) {
        let at = match broker == to {
            true => Some(self.now + Duration::from_micros(1)),
            false => self.network.deliveries(Node::Broker(broker), Node::Broker(to), self.now).once(),
        };
        if let Some(at) = at {
            self.schedule_at(at, Event::ErrandDone { broker: to, life, number, result });
        }
    }

    pub(crate) fn on_errand_done(&mut self, broker: usize, life: u64, number: u64, result: Added) {
        if self.brokers[broker].life != life {
            return;
        }
        if self.brokers[broker].is_paused {
            self.held[broker].push(Event::ErrandDone { broker, life, number, result });
            return;
        }
        let Some(running) = &mut self.brokers[broker].running else { return };
        let known = running.transacting.errands.remove(&number);
        match &result {
            Err(error) if matches!(error.code, ErrorCode::ProducerFenced | ErrorCode::NotCoordinator) => {
                self.counts.errands_refused += 1;
            }
            Err(error) if error.code == ErrorCode::TimedOut => {}
            // The first copy of this call was already answered.
            _ => self.counts.errands_repeated += u64::from(known.is_none()),
        }
        let Some((errand, purpose)) = known else { return };
        self.note("errand done", &[broker as u64, number, u64::from(result.is_ok())], || {
            format!("broker {}: {number}: {result:?}", broker_id(broker))
        });
        match purpose {
            Purpose::Write { operation, tp, batch, header, until } => match result {
                Ok(transaction) => {
                    self.counts.partitions_added += 1;
                    let Some(running) = &mut self.brokers[broker].running else { return };
                    running.transacting.added.insert((tp, header.producer_id), (header.producer_epoch, transaction));
                    self.append(broker, operation, tp, batch, header, transaction);
                }
                Err(error) if may_pass(&error) && self.now < until => {
                    let purpose = Purpose::Write { operation, tp, batch, header, until };
                    let pause = self.random.millis(2, 100);
                    self.errand(broker, errand, purpose, pause);
                }
                Err(error) => self.answer(broker, operation, Answer::Produced(Err(error))),
            },
            Purpose::Commit { operation, tp, committing, until } => match result {
                Ok(transaction) => {
                    self.counts.partitions_added += 1;
                    self.commit_added(broker, operation, tp, &committing, transaction);
                }
                Err(error) if may_pass(&error) && self.now < until => {
                    let purpose = Purpose::Commit { operation, tp, committing, until };
                    let pause = self.random.millis(2, 100);
                    self.errand(broker, errand, purpose, pause);
                }
                Err(error) => self.answer(broker, operation, Answer::Asked(Err(error))),
            },
            Purpose::Marked { turn, tp } => self.on_marked(broker, turn, tp, &result.map(drop)),
            Purpose::Owed { tp, owed } => self.on_owed_marker_sent(broker, tp, owed, result.map(drop)),
        }
        self.after(broker);
    }

    // ---- the coordinator -------------------------------------------------------------------------------------------

    pub(crate) fn coordinates_after(&mut self, broker: usize, after: Duration) {
        let it = &mut self.brokers[broker];
        let (at, life) = (self.now + after, it.life);
        let Some(running) = &mut it.running else { return };
        let planned = &mut running.transacting.looks_at;
        if planned.is_none_or(|planned| planned <= self.now || at < planned) {
            *planned = Some(at);
            self.schedule_at(at, Event::Coordinate { broker, life });
        }
    }

    /// Does a broker's work as transaction coordinator: writes the outstanding commit and abort markers. If `is_time`
    /// is true, also aborts transactions that have timed out.
    pub(crate) fn coordinate(&mut self, broker: usize, is_time: bool) {
        let Some(group) = self.group_with(Kind::Transactions) else { return };
        let tp = self.groups[group].tp;
        let forgets = self.random.one_in(8);
        let mut fresh = self.random.clone();
        self.random.bits();
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let (now, wall) = (it.clock.now(), it.clock.wall());
        let Some(running) = &mut it.running else { return };
        let local = running.replicas.get(&tp);
        let led = local.and_then(|local| {
            let status = local.handle.as_ref()?.status();
            let View::Transactions(view) = &local.view else { return None };
            status.is_ready().then(|| (local, view.clone(), status.leader_epoch()))
        });
        let mut turns = Vec::new();
        while let Some(turn) = running.transacting.upkeep.begin_due(now) {
            turns.push(turn);
        }
        let mut epoch = None;
        if let Some((local, view, leads)) = led {
            epoch = Some(leads);
            if is_time && let Some(handle) = &local.handle {
                let fresh = || ProducerId::new((fresh.bits() >> 1) as i64);
                for command in running.transacting.upkeep.due(leads, &view, (wall, now), forgets, fresh) {
                    handle.command(command, running.outbox.reply(|result| Out::Commanded { result }));
                }
            }
            turns.extend(running.transacting.upkeep.begin(tp, leads, &view, now));
        }
        let begun: Vec<EndTurn> = turns
            .into_iter()
            .filter(|turn| {
                let is_own = epoch.is_some_and(|epoch| turn.coordinator() == (tp, epoch));
                if !is_own {
                    // The new coordinator ends the transaction.
                    running.transacting.upkeep.ended(turn);
                }
                is_own
            })
            .collect();
        let due = running.transacting.upkeep.next_due().map(|due| it.clock.moment_of(due).saturating_sub(self.now));
        for turn in begun {
            self.begin_turn(broker, turn);
        }
        if let Some(after) = due {
            self.coordinates_after(broker, after.max(Duration::from_micros(50)));
        }
    }

    fn begin_turn(&mut self, broker: usize, turn: EndTurn) {
        let number = self.new_number();
        let (left, marker, begins_next) = (turn.left().clone(), turn.marker(), turn.begins_next());
        let Some(running) = &mut self.brokers[broker].running else { return };
        running.transacting.turns.insert(number, (turn, left.clone()));
        if left.is_empty() {
            return self.end_turn(broker, number);
        }
        for tp in left {
            let is_torn = is_injected(Bug::TearTransactions) && tp.partition.get() > 0;
            let marker = Marker { commit: marker.commit && !is_torn, ..marker };
            match self.errand_for_marker(broker, tp, marker, begins_next) {
                Ok(errand) => self.errand(broker, errand, Purpose::Marked { turn: number, tp }, Duration::ZERO),
                Err(error) => self.on_marked(broker, number, tp, &Err(error)),
            }
        }
    }

    fn on_marked(&mut self, broker: usize, turn: u64, tp: TopicPartition, result: &Result<(), Error>) {
        let Some(running) = &mut self.brokers[broker].running else { return };
        let Some((ending, awaited)) = running.transacting.turns.get_mut(&turn) else { return };
        ending.take(tp, result);
        awaited.remove(&tp);
        let is_over = awaited.is_empty();
        if let Err(error) = result
            && error.code == ErrorCode::InvalidTransactionState
        {
            self.fail(&format!("{tp}: a marker contradicts the decision of its transaction: {error}"));
        }
        if is_over {
            self.end_turn(broker, turn);
        }
    }

    /// Ends an attempt to write a transaction's commit or abort markers, after all partitions have answered. If all
    /// markers were written, the transaction coordinator records this. Otherwise the coordinator tries again later.
    fn end_turn(&mut self, broker: usize, number: u64) {
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let now = it.clock.now();
        let Some(running) = &mut it.running else { return };
        let Some((turn, _)) = running.transacting.turns.get(&number) else { return };
        let (tp, _) = turn.coordinator();
        let handle = running.replicas.get(&tp).and_then(|local| local.handle.as_ref());
        if let (true, Some(handle)) = (turn.left().is_empty(), handle) {
            let reply = running.outbox.reply(move |result: Commanded| {
                let is_written = matches!(result, Ok(Ok(_)));
                Out::Written { turn: number, is_written }
            });
            handle.command(turn.written(), reply);
            return;
        }
        if let Some((turn, _)) = running.transacting.turns.remove(&number) {
            running.transacting.upkeep.again(turn, now);
            self.coordinates_after(broker, Duration::from_millis(10));
        }
    }

    pub(crate) fn on_written(&mut self, broker: usize, number: u64, is_written: bool) {
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let now = it.clock.now();
        let Some(running) = &mut it.running else { return };
        let Some((turn, _)) = running.transacting.turns.remove(&number) else { return };
        if is_written {
            running.transacting.upkeep.ended(&turn);
        } else {
            running.transacting.upkeep.again(turn, now);
        }
        self.coordinates_after(broker, Duration::from_millis(1));
    }

    /// Returns the partition that `request` targets, as an index into the simulator's list of partitions. Returns
    /// `None` unless `request` is a transactional request that may arrive after its client has stopped waiting.
    pub(crate) fn group_of_request(&self, request: &Request) -> Option<usize> {
        match request {
            Request::Transact { group, .. } => Some(*group),
            Request::Ask(ask) if ask.may_come_late() => self.group_with(ask.kind()),
            _ => None,
        }
    }
}
