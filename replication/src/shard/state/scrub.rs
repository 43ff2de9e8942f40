//! [`Scrubbing`]: progress of a shard's search for damaged data.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use flowstone_storage::ScrubPosition;

use crate::shard::config::ShardsConfig;

/// Interval at which a shard looks for replicas that are due for a check. The first look waits as long, which keeps the
/// scan from slowing down startup.
pub(super) const ROUND_EVERY_MAX: Duration = Duration::from_secs(60);
/// Number of bytes that a step costs at least. Otherwise thousands of tiny logs would be read without any pause.
pub(super) const CHARGED_BYTES_MIN: u64 = 16 << 10;
/// Minimum number of bytes that the background scan for damaged data reads from a segment in one step.
const PIECE_BYTES_MIN: u64 = 64 << 10;
const PIECE_BYTES_MAX: u64 = 1 << 20;

/// Settings and progress of a shard's search for damaged data.
#[derive(Debug)]
pub(crate) struct Scrubbing {
    bytes_per_second: u64,
    every: Duration,
    /// When the next chunk of a segment is checked for damage. `None` while a check is running, or if scrubbing is
    /// disabled.
    pub(crate) at: Option<Instant>,
    round_began: Instant,
    pub(crate) slot: u32,
    /// The check of the replica at `slot`, if it has begun.
    pub(crate) pass: Option<Pass>,
    /// Replicas whose logs are being checked because a read found corrupt data. Each is identified by its position in
    /// the shard's list of replicas.
    pub(crate) looking: BTreeSet<u32>,
}

/// One check of a whole log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pass {
    pub(crate) began: Instant,
    pub(crate) position: ScrubPosition,
    /// Whether the pass has found damage that is to be repaired. It then does not count, and the next round checks the
    /// result.
    pub(crate) is_void: bool,
}

impl Scrubbing {
    pub(crate) fn new(config: &ShardsConfig, now: Instant) -> Self {
        let first = now + config.scrub_every.min(ROUND_EVERY_MAX);
        Self {
            bytes_per_second: config.scrub_bytes_per_second,
            every: config.scrub_every,
            at: (config.scrub_bytes_per_second > 0).then_some(first),
            round_began: first,
            slot: 0,
            pass: None,
            looking: BTreeSet::new(),
        }
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.at
    }

    /// Returns a new pass, unless a log that was last checked at `checked_at` can wait for the next round.
    pub(crate) fn pass_if_due(&self, checked_at: Option<Instant>, now: Instant) -> Option<Pass> {
        let is_due = checked_at.is_none_or(|at| now.saturating_duration_since(at) + self.round_every() >= self.every);
        is_due.then_some(Pass { began: now, position: ScrubPosition::START, is_void: false })
    }

    pub(crate) fn next_replica(&mut self) {
        (self.slot, self.pass) = (self.slot + 1, None);
    }

    pub(crate) fn end_round(&mut self, now: Instant) {
        let again = (self.round_began + self.round_every()).max(now + Duration::from_secs(1));
        (self.at, self.round_began, self.slot, self.pass) = (Some(again), again, 0, None);
    }

    /// Delays the next step, so that the scan keeps to its rate after reading `bytes`.
    pub(crate) fn pause_after(&mut self, bytes: u64, now: Instant) {
        let seconds = bytes.max(CHARGED_BYTES_MIN) as f64 / self.bytes_per_second.max(1) as f64;
        self.at = Some(now + Duration::from_secs_f64(seconds));
    }

    fn round_every(&self) -> Duration {
        self.every.min(ROUND_EVERY_MAX)
    }

    pub(crate) fn piece_bytes(&self) -> u64 {
        piece_bytes(self.bytes_per_second)
    }
}

/// Returns how many bytes one step reads at this rate.
pub(super) fn piece_bytes(bytes_per_second: u64) -> u64 {
    (bytes_per_second / 4).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_replica_is_checked_in_the_next_round_and_then_once_a_week() {
        let (config, began) = (ShardsConfig::default(), Instant::now());
        let mut scrubbing = Scrubbing::new(&config, began);
        let first = scrubbing.due().expect("scrubbing is on");
        scrubbing.end_round(first);
        assert_eq!(scrubbing.due(), Some(first + ROUND_EVERY_MAX));
        assert!(scrubbing.pass_if_due(None, first).is_some());
        assert!(scrubbing.pass_if_due(Some(first), first + config.scrub_every / 2).is_none());
        assert!(scrubbing.pass_if_due(Some(first), first + config.scrub_every).is_some());
    }
}
