//! [`Comparing`]: progress of a shard's comparisons with other replicas.

use std::ops::Range;
use std::time::{Duration, Instant};

use flowstone_protocol::{BrokerId, Error, Offset, ReplicaId};
use flowstone_storage::{Excerpt, Fingerprints};

use super::scrub::{CHARGED_BYTES_MIN, ROUND_EVERY_MAX, piece_bytes};
use crate::comparison::{Comparison, Finding, Progress, Standing};
use crate::shard::config::ShardsConfig;
use crate::transport::PullAnswer;

/// Settings and progress of a shard's comparisons. In each round, every replica with records to compare has one turn.
#[derive(Debug)]
pub(crate) struct Comparing {
    bytes_per_second: u64,
    every: Duration,
    /// Time of the next step. `None` while one is running, or if replicas are not compared.
    pub(crate) at: Option<Instant>,
    round_began: Instant,
    /// Whether the next round follows this one without the usual pause.
    pub(crate) is_again_soon: bool,
    /// The replica whose turn is next.
    pub(crate) slot: u32,
    /// The turn that waits for its next step.
    pub(crate) turn: Option<Box<Turn>>,
}

/// How far one replica is compared. Its sweep begins at the log's start, and then follows the new records.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sweep {
    /// Offset below which a majority has confirmed the records.
    pub(crate) next: Offset,
    /// When the sweep began and where the log ended then, until the sweep has reached that offset.
    pub(crate) goal: Option<(Instant, Offset)>,
}

/// The comparison of one range of a replica with one voter after the other, until there is a verdict.
#[derive(Debug)]
pub(crate) struct Turn {
    pub(crate) began: Instant,
    pub(crate) offsets: Range<Offset>,
    pub(crate) standing: Standing,
    /// The other voters, in the order in which they are asked.
    pub(crate) others: Vec<(BrokerId, ReplicaId)>,
    /// One finding for each of the `others` that is done.
    pub(crate) findings: Vec<Finding>,
    pub(crate) comparison: Comparison,
    /// Number of bytes that were read for `comparison`.
    pub(crate) bytes: u64,
    /// Number of steps in a row that could compare nothing.
    pub(crate) stalls: u32,
}

/// Result of one stage of a turn's step.
#[derive(Debug)]
pub(crate) enum Stage {
    Read(Result<Box<Excerpt>, Error>),
    Answered(Box<Excerpt>, Result<PullAnswer, Error>),
    /// `is_disputed` is about the other voter.
    Judged {
        progress: Progress,
        is_disputed: bool,
        bytes: u64,
    },
}

impl Turn {
    /// Compares an excerpt with the other voter's answer. May decompress the batches, so run it on a thread pool.
    pub(crate) fn judge(&mut self, own: &Excerpt, other: &Fingerprints) -> Progress {
        let needs_records = other.records.is_some() || self.comparison.has_unexplained();
        self.comparison.step(&if needs_records { own.fingerprints() } else { own.without_records() }, other)
    }

    /// Ends the comparison with one voter, and begins that with the next.
    pub(crate) fn add(&mut self, finding: Finding) {
        self.findings.push(finding);
        (self.comparison, self.bytes, self.stalls) = (Comparison::of(self.offsets.clone()), 0, 0);
    }
}

impl Comparing {
    pub(crate) fn new(config: &ShardsConfig, now: Instant) -> Self {
        let every = config.compare_every.unwrap_or_default();
        let first = now + every.min(ROUND_EVERY_MAX);
        Self {
            bytes_per_second: config.scrub_bytes_per_second,
            every,
            at: (config.compare_every.is_some() && config.scrub_bytes_per_second > 0).then_some(first),
            round_began: first,
            is_again_soon: false,
            slot: 0,
            turn: None,
        }
    }

    /// Returns whether a log whose last complete sweep began at `compared_at` cannot wait for the next round.
    pub(crate) fn is_sweep_due(&self, compared_at: Option<Instant>, now: Instant) -> bool {
        compared_at.is_none_or(|at| now.saturating_duration_since(at) + self.round_every() >= self.every)
    }

    pub(crate) fn end_round(&mut self, now: Instant) {
        let pause = if std::mem::take(&mut self.is_again_soon) { Duration::ZERO } else { self.round_every() };
        let again = (self.round_began + pause).max(now + Duration::from_secs(1));
        (self.at, self.round_began, self.slot) = (Some(again), again, 0);
    }

    /// Returns the pause that keeps to the rate, after this replica and the other one have each read `bytes`.
    pub(crate) fn pause_after(&self, bytes: u64) -> Duration {
        Duration::from_secs_f64((2 * bytes).max(CHARGED_BYTES_MIN) as f64 / self.bytes_per_second.max(1) as f64)
    }

    pub(crate) fn piece_bytes(&self) -> u32 {
        piece_bytes(self.bytes_per_second) as u32
    }

    fn round_every(&self) -> Duration {
        self.every.min(ROUND_EVERY_MAX)
    }
}
