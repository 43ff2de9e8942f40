//! A dispatcher with logs in memory and their real stored states.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use flowstone_deliveries::{DeliveryState, QueueStates};
use flowstone_protocol::batch::{split_batches, stamped_prefix, verify_crc};
use flowstone_protocol::internal::Deliveries;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::record::records;
use flowstone_protocol::{
    BatchHeader, Compression, Error, ErrorCode, LeaderEpoch, Offset, PartitionId, RecordBatchBuilder, Term, Timestamp,
    TopicId, TopicPartition,
};
use prost::Message;

use crate::*;

pub(super) const QUEUE: QueueId = QueueId(1);
pub(super) const LOCK: Duration = Duration::from_secs(30);
pub(super) const RULES: Rules = Rules {
    lock: LOCK,
    deliveries_max: 5,
    locks_max: 2000,
    backoff: Duration::ZERO,
    is_ordered: false,
    has_dead_letters: true,
    drops_failed: false,
    is_paused: false,
    delivers_erasures: false,
    has_other_leaders: false,
};
pub(super) const ORDERED: Rules = Rules { is_ordered: true, ..RULES };
pub(super) const PARSING: Parsing<'static> =
    Parsing { aborted: &[], hashes_keys: false, bytes_max: 1 << 20, decompressed_bytes_max: 1 << 20 };

pub(super) fn tp(partition: usize) -> TopicPartition {
    TopicPartition { topic: TopicId::new(5), partition: PartitionId::new(partition as i32) }
}

pub(super) fn at(offset: i64, batch: &Bytes) -> Bytes {
    [&stamped_prefix(batch, Offset::new(offset), LeaderEpoch::new(1))[..], &batch[16..]].concat().into()
}

/// A job as its worker has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Held {
    pub(super) worker: u64,
    pub(super) partition: usize,
    pub(super) offset: i64,
    pub(super) lock: LockId,
    pub(super) deliveries: u32,
    pub(super) is_alone: bool,
}

pub(super) fn target(offset: i64) -> Target {
    Target { offset: Offset::new(offset), fingerprint: None }
}

pub(super) fn offsets(jobs: &[Held]) -> Vec<i64> {
    jobs.iter().map(|job| job.offset).collect()
}

#[derive(Default)]
pub(super) struct Log {
    pub(super) lost: LostRanges,
    pub(super) batches: Vec<Bytes>,
    pub(super) end: i64,
    pub(super) states: QueueStates,
    pub(super) entries: Vec<Deliveries>,
    /// The entry that is not committed yet.
    pub(super) in_flight: Option<(Slot, Deliveries)>,
    reads: Vec<(Slot, Offset)>,
}

pub(super) struct Rig {
    pub(super) dispatcher: Dispatcher,
    pub(super) rules: Rules,
    pub(super) now: Now,
    pub(super) logs: Vec<Log>,
    pub(super) start: Start,
    pub(super) commits: bool,
    pub(super) reads_fail: bool,
    /// Reads from these offsets fail, or with `reads_hang` never end.
    pub(super) unreadable: Range<i64>,
    pub(super) reads_hang: bool,
    pub(super) budget: OpenBudget,
    pub(super) verdicts: BTreeMap<u64, Result<Vec<Verdict>, ErrorCode>>,
    pub(super) overdue: Vec<Transaction>,
    pub(super) letters_fail: bool,
    /// Whether deliveries leave the broker.
    pub(super) sends: bool,
    pub(super) letters: Vec<(usize, Letter)>,
    pub(super) answers: BTreeMap<u64, Result<Vec<Refusal>, ErrorCode>>,
    pub(super) revoked: Vec<(u64, u32)>,
    pub(super) counts: Vec<Counts>,
    delivered: Vec<Held>,
    term: u64,
    requests: u64,
}

impl Rig {
    pub(super) fn new(rules: Rules, partitions: usize) -> Self {
        let mut rig = Self {
            dispatcher: Dispatcher::new(QUEUE, rules, 0),
            rules,
            now: Now { monotonic: Duration::ZERO, wall: Timestamp::new(1_000_000_000_000) },
            logs: (0..partitions).map(|_| Log::default()).collect(),
            start: Start { generation: Generation(1), offset: Offset::ZERO },
            commits: true,
            reads_fail: false,
            unreadable: 0..0,
            reads_hang: false,
            budget: OpenBudget::new(usize::MAX),
            verdicts: BTreeMap::new(),
            overdue: Vec::new(),
            letters_fail: false,
            sends: true,
            letters: Vec::new(),
            answers: BTreeMap::new(),
            revoked: Vec::new(),
            counts: Vec::new(),
            delivered: Vec::new(),
            term: 0,
            requests: 0,
        };
        rig.fail_over(false);
        rig.run();
        rig
    }

    /// Replaces the leader, whose workers are gone. Entries in flight survive, or are lost.
    pub(super) fn fail_over(&mut self, keeps_entries: bool) {
        self.term += 1;
        self.dispatcher = Dispatcher::new(QUEUE, self.rules, self.term).with_budget(self.budget.clone());
        for (partition, log) in self.logs.iter_mut().enumerate() {
            log.states.step_down();
            if let Some((_, entry)) = log.in_flight.take().filter(|_| keeps_entries) {
                log.states.committed(&entry.encode_to_vec());
            }
            log.reads.clear();
            log.states.restore(&log.states.checkpoint());
            log.states.lead(Term::new(self.term));
            self.dispatcher.load(tp(partition), log.states.load(QUEUE).unwrap(), self.start, self.now);
        }
    }

    /// Appends one batch. The key `-` is none.
    pub(super) fn produce<K: AsRef<str>>(&mut self, partition: usize, keys: impl IntoIterator<Item = K>) {
        self.produce_with(partition, keys, None);
    }

    pub(super) fn produce_with<K: AsRef<str>>(
        &mut self,
        partition: usize,
        keys: impl IntoIterator<Item = K>,
        deliver_at: Option<&str>,
    ) {
        let (log, mut batch) = (&mut self.logs[partition], RecordBatchBuilder::new(Compression::None));
        let first = log.end;
        for key in keys {
            let key = Some(key.as_ref().as_bytes()).filter(|key| *key != b"-");
            let headers = deliver_at.map(|due| (DELIVER_AT_HEADER.as_bytes(), Some(due.as_bytes())));
            batch.append(self.now.wall, key, Some(log.end.to_string().as_bytes()), headers).unwrap();
            log.end += 1;
        }
        log.batches.push(at(first, &batch.build()));
    }

    pub(super) fn join(&mut self, worker: u64, kind: WorkerKind) {
        self.dispatcher.join(WorkerId(worker), kind, Reach::Topics(BTreeSet::from([tp(0).topic])), 1 << 20);
    }

    /// Gives credit, and returns all that was delivered since the last such call.
    pub(super) fn ask(&mut self, worker: u64, records: u32) -> Vec<Held> {
        self.dispatcher.credit(WorkerId(worker), records);
        self.run()
    }

    /// Sends a settlement without a poll. Returns the id of its request.
    pub(super) fn send(&mut self, job: Held, outcome: Outcome) -> u64 {
        let settlement = Settlement { first: Offset::new(job.offset), count: 1, lock: Some(job.lock), outcome };
        self.send_all(job.worker, job.partition, &[settlement])
    }

    pub(super) fn send_all(&mut self, worker: u64, partition: usize, settlements: &[Settlement]) -> u64 {
        self.requests += 1;
        self.dispatcher.settle(WorkerId(worker), self.requests, tp(partition), settlements, self.now);
        self.requests
    }

    /// Settles a job, which must succeed. Returns what is then delivered.
    pub(super) fn settle(&mut self, job: Held, outcome: Outcome) -> Vec<Held> {
        let request = self.send(job, outcome);
        let delivered = self.run();
        assert_eq!(self.answers[&request], Ok(Vec::new()));
        delivered
    }

    pub(super) fn slot(&self) -> Slot {
        self.dispatcher.slot(tp(0)).unwrap()
    }

    /// Asks for a change of a job in the first partition. Returns the id of the request.
    pub(super) fn request(&mut self, action: Action, target: Target, is_dry_run: bool) -> u64 {
        self.requests += 1;
        self.dispatcher.handle(self.requests, tp(0), Handling { action, targets: vec![target], is_dry_run }, self.now);
        while self.step() {}
        self.requests
    }

    /// Changes a job, which must get a verdict at once. The next [`Self::run`] returns what is delivered.
    pub(super) fn handle(&mut self, action: Action, offset: i64) -> Verdict {
        let request = self.request(action, target(offset), false);
        self.verdicts[&request].clone().unwrap().remove(0)
    }

    /// Lets time pass, with a poll only where the dispatcher asks for one.
    pub(super) fn pass(&mut self, time: Duration) -> Vec<Held> {
        let (end, mut delivered) = (self.now.monotonic + time, Vec::new());
        loop {
            let wake_at = self.dispatcher.wake_at().filter(|at| *at <= end);
            assert!(wake_at.is_none_or(|at| at > self.now.monotonic), "a poll has left work undone");
            let step = wake_at.unwrap_or(end) - self.now.monotonic;
            self.now.monotonic += step;
            self.now.wall = Timestamp::new(self.now.wall.get() + step.as_millis() as i64);
            if wake_at.is_none() {
                return delivered;
            }
            delivered.extend(self.run());
        }
    }

    pub(super) fn status(&self) -> PartitionStatus {
        self.dispatcher.status(tp(0), 10, self.now).unwrap()
    }

    pub(super) fn stored(&self, partition: usize) -> DeliveryState {
        self.logs[partition].states.queues().next().unwrap().1.clone()
    }

    pub(super) fn total(&self, count: impl Fn(&Counts) -> u64) -> u64 {
        self.counts.iter().map(count).sum()
    }

    /// Performs effects until nothing is left to do. Returns the deliveries.
    pub(super) fn run(&mut self) -> Vec<Held> {
        while self.step() {}
        std::mem::take(&mut self.delivered)
    }

    pub(super) fn commit(&mut self, partition: usize) -> bool {
        let log = &mut self.logs[partition];
        let Some((slot, entry)) = log.in_flight.take() else { return false };
        log.states.committed(&entry.encode_to_vec());
        log.entries.push(entry);
        self.dispatcher.written(slot, self.now);
        true
    }

    fn step(&mut self) -> bool {
        let effects = self.dispatcher.poll(self.now);
        let mut has_acted = !effects.is_empty();
        effects.into_iter().for_each(|effect| self.perform(effect));
        for partition in 0..self.logs.len() {
            has_acted |= self.commits && self.commit(partition);
            let log = &mut self.logs[partition];
            let is_unreadable = |from: Offset| self.unreadable.contains(&from.get());
            let hangs = |from: Offset| self.reads_hang && is_unreadable(from);
            for (slot, from) in log.reads.extract_if(.., |(_, from)| from.get() < log.end && !hangs(*from)) {
                let is_wanted = |batch: &&Bytes| BatchHeader::parse(batch).unwrap().next_offset() > from;
                let chunks: Vec<_> = log.batches.iter().filter(is_wanted).take(3).cloned().collect();
                let last = chunks.last().filter(|_| chunks.len() == 3);
                let end = last.map_or(Offset::new(log.end), |it| BatchHeader::parse(it).unwrap().next_offset());
                let mut block =
                    Block::parse(from..end, &chunks, Parsing { hashes_keys: self.rules.is_ordered, ..PARSING });
                block.iter_mut().for_each(|block| block.note_losses(log.lost.clone()));
                let block = if self.reads_fail || is_unreadable(from) {
                    Err(Error::new(ErrorCode::CorruptLog, "damaged"))
                } else {
                    block
                };
                self.dispatcher.read(slot, from, block, self.now);
                has_acted = true;
            }
        }
        has_acted
    }

    fn perform(&mut self, effect: Effect) {
        let index = |tp: TopicPartition| tp.partition.get() as usize;
        match effect {
            Effect::Read { slot, from } => self.logs[index(slot.tp)].reads.push((slot, from)),
            Effect::Write { slot, term, entry } => {
                let log = &mut self.logs[index(slot.tp)];
                assert!(entry.encoded_len() <= 256 << 10);
                log.states.admit(term, &entry).unwrap();
                log.states.appended(&entry.encode_to_vec());
                log.in_flight = Some((slot, entry));
            }
            Effect::DeadLetters { slot, .. } if self.letters_fail => {
                self.dispatcher.letters_written(slot, Err(Error::new(ErrorCode::UnknownTopic, "gone")), self.now);
            }
            Effect::DeadLetters { slot, letters } => {
                self.letters.extend(letters.into_iter().map(|letter| (index(slot.tp), letter)));
                self.dispatcher.letters_written(slot, Ok(()), self.now);
            }
            Effect::Deliver { worker, delivery } => {
                let sent = sent_offsets(&delivery);
                for job in delivery.jobs() {
                    let (offset, Job { lock, deliveries, .. }) = (job.offset().get(), job.clone());
                    assert!(sent.binary_search(&offset).is_ok(), "{offset} is not in {sent:?}");
                    let (partition, is_alone) = (index(delivery.tp), delivery.is_alone);
                    self.delivered.push(Held { worker: worker.0, partition, offset, lock, deliveries, is_alone });
                }
                if self.sends {
                    self.dispatcher.sent(worker, delivery.bytes());
                }
            }
            Effect::Settled { request, result, .. } => {
                assert_eq!(self.answers.insert(request, result.map_err(|error| error.code)), None);
            }
            Effect::Handled { request, result } => {
                assert_eq!(self.verdicts.insert(request, result.map_err(|error| error.code)), None);
            }
            Effect::Check { slot, term, offsets } => {
                let fates = self.logs[index(slot.tp)].states.fates(term, QUEUE, &offsets).unwrap();
                self.dispatcher.checked(slot, fates, self.now);
            }
            Effect::Overdue { transaction, .. } => self.overdue.push(transaction),
            Effect::Revoked { worker, unused } => self.revoked.push((worker.0, unused)),
            Effect::Counted { counts, .. } => self.counts.push(counts),
        }
    }
}

/// Returns the offsets in a delivery's batches. They must ascend, and each value must be its offset.
pub(super) fn sent_offsets(delivery: &Delivery) -> Vec<i64> {
    let mut offsets = Vec::new();
    for batch in split_batches(delivery.batches().concat().into()) {
        let (_, batch) = batch.unwrap();
        verify_crc(&batch).unwrap();
        for record in records(batch, 1 << 20).unwrap().map(Result::unwrap) {
            assert!(record.value.is_none_or(|value| value == record.offset.to_string()));
            offsets.push(record.offset.get());
        }
    }
    assert!(offsets.is_sorted_by(|a, b| a < b), "{offsets:?}");
    offsets
}
