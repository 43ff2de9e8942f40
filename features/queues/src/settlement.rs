//! What a worker says about its jobs, and which of that is refused.

use std::sync::Arc;
use std::time::Duration;

use flowstone_deliveries::{LockId, Transaction};
use flowstone_protocol::Offset;

/// Maximum length of a rejection's reason. A longer one is cut.
pub const REASON_BYTES_MAX: usize = 256;

/// The outcome of `count` records with consecutive offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settlement {
    /// Offset of the first record.
    pub first: Offset,
    /// Number of records.
    pub count: u64,
    /// The lock under which they were delivered. `None` for a Kafka client, which may settle all locks of its session.
    pub lock: Option<LockId>,
    /// What happens to the records.
    pub outcome: Outcome,
}

impl Settlement {
    pub(crate) fn without_below(&self, lowest: Offset) -> Self {
        let below = if self.first < lowest { lowest.get().abs_diff(self.first.get()) } else { 0 };
        Self { first: self.first.max(lowest), count: self.count.saturating_sub(below), ..self.clone() }
    }
}

/// What a worker does with a job.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The job is done.
    Accept,
    /// The job is done if this transaction commits. Until its marker, the lock neither expires nor can be settled.
    AcceptIn(Transaction),
    /// The job was started and cut off, perhaps because of another one. It is treated as after an expiry.
    Interrupt,
    /// The job has failed. It comes again after this delay, or after the queue's back-off.
    Release(Option<Duration>),
    /// The job can never succeed, for this reason.
    Reject(String),
    /// The job still runs.
    Renew,
    /// The job was never started, so its delivery does not count.
    GiveBack,
}

/// Records of a settlement that did not have its lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Index of the settlement in its request.
    pub settlement: usize,
    /// Offset of the first record.
    pub first: Offset,
    /// Number of records.
    pub count: u64,
    /// Whether the records are finished, or are becoming dead letters.
    pub is_finished: bool,
}

/// Cuts a reason to [`REASON_BYTES_MAX`].
pub(crate) fn short_reason(reason: &str) -> Arc<str> {
    reason[..reason.floor_char_boundary(REASON_BYTES_MAX)].into()
}
