//! The state of a queue in one partition, as operators see it.

use std::fmt;
use std::time::Duration;

use flowstone_deliveries::OPEN_MAX;
use flowstone_protocol::{Error, Offset};

use crate::workers::WorkerId;

/// The state of a queue in one partition. It includes changes that are being committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionStatus {
    /// All records below this offset are finished.
    pub lowest: Offset,
    /// First offset that the queue has not read.
    pub next: Offset,
    /// The open records by state.
    pub counts: OpenCounts,
    /// Why the partition cannot go on.
    pub stall: Option<Stall>,
    /// The oldest open records.
    pub jobs: Vec<OpenJob>,
}

/// Numbers of open records by [`JobState`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "each field counts the state of its name")]
pub struct OpenCounts {
    pub available: u32,
    pub locked: u32,
    pub waiting: u32,
    pub blocked: u32,
    pub dying: u32,
}

/// What an open record waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// A worker.
    Available,
    /// Its worker's settlement, or the end of the transaction that has accepted it.
    Locked,
    /// The end of a back-off or a delay.
    Waiting,
    /// The end of an earlier record with its key.
    Blocked,
    /// Its copy into the dead-letter topic; an operator, if the queue has none.
    Dying,
}

/// One open record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenJob {
    /// The record's offset.
    pub offset: Offset,
    /// What it waits for.
    pub state: JobState,
    /// Number of its deliveries.
    pub deliveries: u32,
    /// Time until its lock expires or its wait ends.
    pub remaining: Option<Duration>,
    /// The worker that has its lock, if this leader knows it.
    pub worker: Option<WorkerId>,
    /// Whether one of its attempts was interrupted.
    pub has_expired: bool,
}

/// Why a partition cannot go on. It prints as a sentence with a remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stall {
    /// The log cannot be read.
    Read(Error),
    /// Dead letters cannot be written.
    DeadLetters(Error),
    /// This many records were given up, and the queue has no dead-letter topic for them.
    Failed(usize),
    /// [`OPEN_MAX`] records are open, and none can be delivered.
    OpenLimit(OpenCounts),
    /// This many records are locked, which is the limit, and no lock has ended for some seconds.
    LockLimit(usize),
    /// The open records of all queues have used up their [budget](crate::OpenBudget).
    Memory,
}

impl OpenCounts {
    /// Returns the number of open records.
    pub fn total(&self) -> u32 {
        self.available + self.locked + self.waiting + self.blocked + self.dying
    }

    pub(crate) fn add(&mut self, state: JobState) {
        *match state {
            JobState::Available => &mut self.available,
            JobState::Locked => &mut self.locked,
            JobState::Waiting => &mut self.waiting,
            JobState::Blocked => &mut self.blocked,
            JobState::Dying => &mut self.dying,
        } += 1;
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(error) => write!(f, "its records cannot be read: {error}"),
            Self::DeadLetters(error) => {
                write!(f, "dead letters cannot be written, so their records stay open: {error}")
            }
            Self::Failed(count) => write!(
                f,
                "failed jobs stay in the queue, because it has no dead-letter topic: {count}; give it one with `flowstone \
                 queue alter --dead-letters`, and then run them again with `flowstone queue retry`"
            ),
            Self::OpenLimit(counts @ OpenCounts { blocked, waiting, .. }) => {
                write!(f, "{OPEN_MAX} records are open, which is the limit, so later ones are not read: ")?;
                if *blocked * 2 >= counts.total() {
                    write!(
                        f,
                        "{blocked} are behind an earlier record with their key; finish that one, or use more keys"
                    )
                } else if *waiting * 2 >= counts.total() {
                    write!(f, "{waiting} wait for a delay or a back-off; give long delays a topic of their own")
                } else {
                    write!(f, "settle the locked ones, or add partitions")
                }
            }
            Self::Memory => f.write_str(
                "the open records of this broker's queues fill `limits.queue_open_bytes`, so later ones are not read; \
                 raise it, or give long delays a topic of their own",
            ),
            Self::LockLimit(locks) => write!(
                f,
                "{locks} records are locked, which is the limit; settle them, or raise \
                 `share.partition.max.record.locks`"
            ),
        }
    }
}
