//! The kinds of anomalies that the checker detects, and the result that it reports.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use flowstone_protocol::{Offset, PartitionId};

/// Kind of an anomaly. An anomaly is something that clients of a correct log can never observe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Readers received different values at the same offset.
    InconsistentOffsets,
    /// An idempotent producer's value was read at two offsets, or an exactly-once pipeline processed an input record
    /// twice.
    Duplicate,
    /// An acknowledged value is missing although a higher offset was read, or an exactly-once pipeline produced no
    /// output for an input record.
    LostWrite,
    /// An acknowledged value is missing at the end of the log: consumers advanced past its offset, but received neither
    /// this value nor any later one. Also reported if all values of a committed transaction are missing.
    Unseen,
    /// A reader received a value whose send had definitely failed, or whose transaction was aborted.
    AbortedRead,
    /// A reader with `ReadCommitted` received a value before the commit of its transaction was requested.
    PreCommittedRead,
    /// Readers received only some of the values of a transaction.
    TornTransaction,
    /// A consumer skipped over a record that it should have received.
    Skip,
    /// A reader received an offset again, or a lower one than before.
    NonMonotonicRead,
    /// Two values of an idempotent sender were stored in the wrong order.
    NonMonotonicSend,
    /// An offset that must never decrease has decreased: the high watermark, the last stable offset, the log start or a
    /// committed offset.
    Regression,
    /// The cluster accepted no more records after all faults had ended.
    Stuck,
    /// The cluster accepted a request of a fenced sender or group member.
    ZombieAccepted,
    /// A reader received a value at an offset that differs from the acknowledged one.
    WrongAck,
    /// A reader received a value that was never sent or was sent to another partition, or a value with wrong bytes.
    Phantom,
    /// The state of a state machine differs from a replay of its log.
    ReplayDiffers,
}

impl Kind {
    /// All kinds of anomalies.
    pub const ALL: [Kind; 16] = [
        Kind::InconsistentOffsets,
        Kind::Duplicate,
        Kind::LostWrite,
        Kind::Unseen,
        Kind::AbortedRead,
        Kind::PreCommittedRead,
        Kind::TornTransaction,
        Kind::Skip,
        Kind::NonMonotonicRead,
        Kind::NonMonotonicSend,
        Kind::Regression,
        Kind::Stuck,
        Kind::ZombieAccepted,
        Kind::WrongAck,
        Kind::Phantom,
        Kind::ReplayDiffers,
    ];

    /// Returns the anomaly kind's name. The names are stable because other programs match on them.
    pub const fn as_str(self) -> &'static str {
        match self {
            Kind::InconsistentOffsets => "inconsistent offsets",
            Kind::Duplicate => "duplicate",
            Kind::LostWrite => "lost write",
            Kind::Unseen => "unseen",
            Kind::AbortedRead => "aborted read",
            Kind::PreCommittedRead => "pre-committed read",
            Kind::TornTransaction => "torn transaction",
            Kind::Skip => "skip",
            Kind::NonMonotonicRead => "non-monotonic read",
            Kind::NonMonotonicSend => "non-monotonic send",
            Kind::Regression => "regression",
            Kind::Stuck => "stuck",
            Kind::ZombieAccepted => "zombie accepted",
            Kind::WrongAck => "wrong ack",
            Kind::Phantom => "phantom",
            Kind::ReplayDiffers => "replay differs",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// One anomaly that was found in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// Kind of the anomaly.
    pub kind: Kind,
    /// Topic of the anomaly. Empty if it does not concern a topic.
    pub topic: String,
    /// Partition in which the anomaly was found; -1 if the anomaly does not concern a partition.
    pub partition: PartitionId,
    /// Offset of the anomaly, if it concerns one.
    pub offset: Option<Offset>,
    /// Human-readable description: what was expected and what was observed.
    pub detail: String,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}-{}", self.kind, self.topic, self.partition)?;
        if let Some(offset) = self.offset {
            write!(f, " at offset {offset}")?;
        }
        write!(f, ": {}", self.detail)
    }
}

/// Result of checking a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "anomalies go unnoticed unless the verdict is checked"]
pub struct Verdict {
    /// Number of values that were sent.
    pub operations: u64,
    /// Number of sends that the cluster acknowledged.
    pub acknowledged: u64,
    /// Number of sends that definitely failed.
    pub failed: u64,
    /// Number of sends whose outcome is unknown.
    pub unknown: u64,
    /// Number of records that all readers together received.
    pub reads: u64,
    /// Longest write outage: the longest period in which a partition had a pending send but acknowledged no send.
    pub longest_gap: Duration,
    /// Anomalies that were found, ordered by kind. There are at most [`Verdict::KEPT_MAX`] of each kind.
    pub anomalies: Vec<Anomaly>,
    /// Total number of anomalies of each kind, including those beyond the limit on detailed reports.
    pub counts: BTreeMap<Kind, u64>,
}

impl Verdict {
    /// Maximum number of anomalies per kind that are reported in detail. The rest are counted without details.
    pub const KEPT_MAX: usize = 20;

    /// Returns whether the history has no anomaly.
    pub fn is_clean(&self) -> bool {
        self.counts.is_empty()
    }
}

/// Collects anomalies. Counts all of them, and keeps the first [`Verdict::KEPT_MAX`] of each kind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    kept: BTreeMap<Kind, Vec<Anomaly>>,
    counts: BTreeMap<Kind, u64>,
}

impl Findings {
    pub(crate) fn add(&mut self, anomaly: Anomaly) {
        *self.counts.entry(anomaly.kind).or_default() += 1;
        let kept = self.kept.entry(anomaly.kind).or_default();
        if kept.len() < Verdict::KEPT_MAX {
            kept.push(anomaly);
        }
    }

    pub(crate) fn into_parts(self) -> (Vec<Anomaly>, BTreeMap<Kind, u64>) {
        (self.kept.into_values().flatten().collect(), self.counts)
    }
}
