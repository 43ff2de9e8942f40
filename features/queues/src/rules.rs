//! The settings of a queue that decide about deliveries.

use std::time::Duration;

/// Longest back-off.
pub const BACKOFF_MAX: Duration = Duration::from_secs(15 * 60);
/// Longest wait: a thousand years. It only keeps sums of times from overflowing.
pub const DELAY_MAX: Duration = Duration::from_hours(1_000 * 365 * 24);

/// The settings of a queue that decide about deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// Time from a delivery or a renewal until the lock expires.
    pub lock: Duration,
    /// Number of deliveries after which a record that fails is given up.
    pub deliveries_max: u32,
    /// Maximum number of locked records in a partition.
    pub locks_max: usize,
    /// Wait after a record's first failure. It doubles with each further one, up to [`BACKOFF_MAX`].
    pub backoff: Duration,
    /// Whether records with the same key are delivered one after another.
    pub is_ordered: bool,
    /// Whether records that are given up become dead letters.
    pub has_dead_letters: bool,
    /// Whether they are dropped otherwise. If not, they stay dying until an operator decides.
    pub drops_failed: bool,
    /// Whether no record is locked for now. Running jobs can still be settled.
    pub is_paused: bool,
    /// Whether the tombstones of erasures are jobs.
    pub delivers_erasures: bool,
    /// Whether a partition of the queue is not led here. A worker may then have jobs that this dispatcher does not know.
    pub has_other_leaders: bool,
}

impl Rules {
    /// Returns whether a job that a worker may have started must never be delivered again. Users choose one attempt
    /// for jobs that are not safe to repeat.
    pub fn is_at_most_once(&self) -> bool {
        self.deliveries_max == 1
    }

    /// Returns whether the records that are given up stay in the queue.
    pub(crate) fn keeps_failed(&self) -> bool {
        !self.has_dead_letters && !self.drops_failed
    }

    /// Returns the wait after the failure of delivery number `deliveries`.
    pub(crate) fn backoff_after(&self, deliveries: u32) -> Duration {
        self.backoff.saturating_mul(1 << deliveries.saturating_sub(1).min(31)).min(BACKOFF_MAX)
    }
}
