//! The result of checking the history of a queue.

use std::collections::BTreeMap;

use super::Place;

/// A way in which a queue can break its promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The queue has finished an acknowledged record that no worker accepted, and that has no dead letter.
    Lost,
    /// A record came again after its accept or reject was confirmed.
    Repeated,
    /// An ordered queue delivered a record while an earlier one with its key was not finished.
    OutOfOrder,
    /// A record lost its last delivery, and became a dead letter, because another record crashed their worker.
    TakenAlong,
    /// A record became a dead letter although no worker rejected it, and it had deliveries left.
    EarlyDeadLetter,
    /// A record was delivered more often than the queue allows.
    TooManyDeliveries,
    /// A job or a dead letter is not a record that was sent, or is at another offset.
    WrongRecord,
    /// A job that was accepted in a transaction has no output.
    MissingOutput,
    /// A job has several outputs, or has one although it was not accepted.
    SurplusOutput,
}

impl Kind {
    /// Returns the name in reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lost => "lost",
            Self::Repeated => "repeated",
            Self::OutOfOrder => "out of order",
            Self::TakenAlong => "taken along",
            Self::EarlyDeadLetter => "early dead letter",
            Self::TooManyDeliveries => "too many deliveries",
            Self::WrongRecord => "wrong record",
            Self::MissingOutput => "missing output",
            Self::SurplusOutput => "surplus output",
        }
    }
}

/// One anomaly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// Kind of the anomaly.
    pub kind: Kind,
    /// Place of its record, if that is known.
    pub place: Option<Place>,
    /// What was observed.
    pub detail: String,
}

/// Result of checking a history. The queue has kept its promises only if there are neither anomalies nor doubts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use = "anomalies go unnoticed unless the verdict is checked"]
pub struct Verdict {
    /// Number of records that the cluster acknowledged.
    pub acknowledged: u64,
    /// Number of jobs that workers received.
    pub deliveries: u64,
    /// Number of records that have an accept which was not refused, and no dead letter.
    pub accepted: u64,
    /// Number of records with a dead letter.
    pub dead_letters: u64,
    /// Number of poison records among those.
    pub dead_poison: u64,
    /// Number of committed outputs; `None` unless all were read.
    pub outputs: Option<u64>,
    /// Number of workers that crashed.
    pub crashes: u64,
    /// Up to [`Verdict::KEPT_MAX`](crate::Verdict::KEPT_MAX) anomalies of each kind.
    pub anomalies: Vec<Anomaly>,
    /// Number of all anomalies of each kind.
    pub counts: BTreeMap<Kind, u64>,
    /// Reasons why a promise could not be checked.
    pub doubts: Vec<String>,
}

impl Verdict {
    pub(super) fn add(&mut self, kind: Kind, place: Option<Place>, detail: String) {
        let count = self.counts.entry(kind).or_default();
        *count += 1;
        if *count <= crate::Verdict::KEPT_MAX as u64 {
            self.anomalies.push(Anomaly { kind, place, detail });
        }
    }
}
