//! The workers of a queue at one broker: their credit, their locks, and whose turn it is.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use flowstone_protocol::{TopicId, TopicPartition};

/// Time after which a worker's jobs no longer keep a record from it that must come alone. They have not crashed the
/// worker so far, and waiting for them could leave it without new jobs for an hour.
const LONG_JOB: Duration = Duration::from_secs(10);

/// Identifies a worker's stream or session. The dispatcher's caller chooses it, and never reuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkerId(pub u64);

/// How a worker talks to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkerKind {
    /// A gRPC stream. Its locks outlive it.
    Stream,
    /// A gRPC stream that only settles the locks of others.
    Settler,
    /// A share session of Kafka's protocol. No other session can settle its locks, and a request is refused as a whole.
    Kafka,
}

/// The partitions from which a worker may get records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reach {
    /// All partitions of these topics.
    Topics(BTreeSet<TopicId>),
    /// These partitions.
    Partitions(BTreeSet<TopicPartition>),
}

/// How a worker has left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// It has closed its stream or session.
    Closed,
    /// Its connection has ended, so it may have crashed, or may still work.
    Lost,
}

/// The worker that has a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holder {
    pub(crate) worker: WorkerId,
    /// Whether the worker gets no other record until this lock ends.
    pub(crate) is_alone: bool,
}

#[derive(Debug)]
pub(crate) struct Worker {
    pub(crate) kind: WorkerKind,
    pub(crate) reach: Reach,
    /// Number of further records that it wants.
    pub(crate) credit: u32,
    /// It gets no record while `unsent_bytes` is at least this.
    pub(crate) bytes_max: usize,
    pub(crate) unsent_bytes: usize,
    /// Number of its locks, including those that are not committed yet.
    pub(crate) locks: u32,
    /// Number of its deliveries that wait for a commit.
    pub(crate) pending: u32,
    /// Number of its locks beside which it gets no record.
    pub(crate) alone: u32,
    /// When it has last got records that did not come alone.
    pub(crate) served_at: Duration,
    /// Whether its credit ends once `pending` is 0.
    pub(crate) revokes: bool,
    is_in_line: bool,
}

impl Worker {
    pub(crate) fn new(kind: WorkerKind, reach: Reach, bytes_max: usize) -> Self {
        let (credit, unsent_bytes, locks, pending, alone, served_at, revokes, is_in_line) = Default::default();
        Self { kind, reach, credit, bytes_max, unsent_bytes, locks, pending, alone, served_at, revokes, is_in_line }
    }

    /// Returns the time from which it may get a record that must come alone, unless it gets other ones before.
    pub(crate) fn free_at(&self) -> Duration {
        if self.locks == 0 { Duration::ZERO } else { self.served_at + LONG_JOB }
    }

    pub(crate) fn wants_records(&self) -> bool {
        self.credit > 0 && self.unsent_bytes < self.bytes_max && self.alone == 0 && !self.revokes
    }

    pub(crate) fn reaches(&self, tp: TopicPartition) -> bool {
        match &self.reach {
            Reach::Topics(topics) => topics.contains(&tp.topic),
            Reach::Partitions(partitions) => partitions.contains(&tp),
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Workers {
    all: BTreeMap<WorkerId, Worker>,
    /// Every worker that wants records, the one that has waited longest first. It may still have others.
    line: VecDeque<WorkerId>,
}

impl Workers {
    pub(crate) fn add(&mut self, id: WorkerId, worker: Worker) {
        self.all.insert(id, worker);
    }

    pub(crate) fn remove(&mut self, id: WorkerId) -> Option<Worker> {
        self.line.retain(|other| *other != id);
        self.all.remove(&id)
    }

    pub(crate) fn get(&self, id: WorkerId) -> Option<&Worker> {
        self.all.get(&id)
    }

    /// Changes a worker, unless it has left. It joins the line if it then wants records.
    pub(crate) fn change<T>(&mut self, id: WorkerId, change: impl FnOnce(&mut Worker) -> T) -> Option<T> {
        let worker = self.all.get_mut(&id)?;
        let result = change(worker);
        if worker.wants_records() && !std::mem::replace(&mut worker.is_in_line, true) {
            self.line.push_back(id);
        }
        Some(result)
    }

    /// Notes that a lock of `holder` has ended.
    pub(crate) fn unlocked(&mut self, holder: Option<Holder>) {
        if let Some(Holder { worker, is_alone }) = holder {
            self.change(worker, |worker| {
                worker.locks -= 1;
                worker.alone -= u32::from(is_alone);
            });
        }
    }

    /// Returns the workers that want records from `tp`, in the order of the line.
    pub(crate) fn waiting_for(&self, tp: TopicPartition) -> impl Iterator<Item = (WorkerId, &Worker)> {
        let workers = self.line.iter().map(|id| (*id, &self.all[id]));
        workers.filter(move |(_, worker)| worker.wants_records() && worker.reaches(tp))
    }

    /// Takes a worker out of the line. It joins the end at its next change.
    pub(crate) fn end_turn(&mut self, id: WorkerId) {
        if let Some(at) = self.line.iter().position(|other| *other == id) {
            self.line.remove(at);
            self.all.entry(id).and_modify(|worker| worker.is_in_line = false);
        }
    }
}
