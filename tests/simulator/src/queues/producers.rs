//! Writes the queue's jobs, plainly and in transactions, and moves the queue to other offsets.

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, Compression, Offset, RecordBatchBuilder};
use flowstone_queues::DELIVER_AT_HEADER;

use super::ledger::Job;
use crate::World;
use crate::clients::appending::transact;
use crate::clients::callers::{Caller, To};
use crate::names::Kind;
use crate::plan::Fault;

/// Number of keys. They are few, so that records wait for others in an ordered queue.
const KEYS: u64 = 6;

impl World {
    pub(super) fn start_job_producers(&mut self) {
        let plan = self.queue_plan().clone();
        self.add_finite_caller(async |caller| {
            while let Some(number) = turn(&caller, 250).await {
                let tp = Kind::Records.partition(number);
                let codec = |world: &mut World| [Compression::None, Compression::Lz4][world.random.index(2)];
                let build = move |world: &mut World| {
                    let builder = RecordBatchBuilder::new(codec(world));
                    world.new_jobs(builder)
                };
                let batch = caller.with(build).await;
                // The transcript tells whether it was stored.
                drop(caller.call(To::Leader(tp), async move |host| host.produce(tp, batch).await));
            }
        });
        if plan.has_transactions {
            self.add_finite_caller(async |caller| {
                while let Some(number) = turn(&caller, 700).await {
                    let is_committed = transact(&caller, Kind::Records.partition(number), World::new_jobs).await;
                    caller.tell(move |world| world.counts.queue_transactions_aborted += u64::from(!is_committed));
                }
            });
        }
        if plan.has_seeks {
            self.add_finite_caller(async |caller| {
                while turn(&caller, 2_500).await.is_some() {
                    caller.tell(Self::seek);
                }
            });
        }
    }

    pub(crate) fn new_jobs(&mut self, mut builder: RecordBatchBuilder) -> (Bytes, BatchHeader) {
        self.brokers[0].clock.set(self.now);
        let wall = self.brokers[0].clock.wall();
        let mut jobs = Vec::new();
        for _ in 0..=self.random.below(4) {
            // A jump of a clock can turn a short delay into an hour.
            let is_delayed = self.random.one_in(12) && !self.plan.faults.contains(&Fault::ClockJump);
            let delay = is_delayed.then(|| self.random.millis(50, 600));
            let key = (!self.random.one_in(8)).then(|| self.random.below(KEYS));
            let job = Job { value: self.queueing.ledger.new_value(), key, due: delay.map(|delay| self.now + delay) };
            let (key, due) = (key.map(|it| it.to_string()), delay.map(|it| wall.after(it).get().to_string()));
            let headers = due.as_ref().map(|due| (DELIVER_AT_HEADER.as_bytes(), Some(due.as_bytes())));
            let appended =
                builder.append(wall, key.as_deref().map(str::as_bytes), Some(&job.value.to_be_bytes()), headers);
            appended.expect("a few records are far below any limit");
            jobs.push(job);
        }
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("just built");
        self.queueing.ledger.add_batch(&header, jobs);
        (batch, header)
    }

    /// Gives the queue a new start near the end of each partition. It may lie within a batch or a transaction.
    fn seek(&mut self) {
        let mut starts = Vec::new();
        for number in 0..self.plan.groups {
            let end = self.transcripts.of(Kind::Records.partition(number as i32)).end();
            starts.push(end.plus(-(self.random.below(25) as i64)).max(Offset::ZERO));
        }
        self.counts.queue_seeks += 1;
        self.note("seek", &[], || format!("to {starts:?}"));
        self.queueing.seeks.push(starts);
    }
}

/// Waits for up to `millis`, and returns a random partition of the topic. Returns `None` once the faults have ended.
pub(super) async fn turn(caller: &Caller, millis: u64) -> Option<i32> {
    caller.until(World::has_queue).await;
    caller.idle(1, millis).await;
    caller.with(|world| (!world.stops_sending).then(|| world.random.index(world.plan.groups) as i32)).await
}
