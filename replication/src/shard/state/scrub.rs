//! [`Scrubbing`]: progress of a shard's search for damaged data.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use flowstone_storage::ScrubPosition;

use crate::shard::config::ShardsConfig;

/// Delay between a shard's startup and its first scan for damaged data. Keeps the scan from slowing down startup.
const FIRST_ROUND_AFTER: Duration = Duration::from_secs(60);
/// Minimum number of bytes that the background scan for damaged data reads from a segment in one step.
const PIECE_BYTES_MIN: u64 = 64 << 10;
const PIECE_BYTES_MAX: u64 = 1 << 20;

/// Settings and progress of a shard's search for damaged data.
#[derive(Debug)]
pub(crate) struct Scrubbing {
    pub(crate) bytes_per_second: u64,
    pub(crate) every: Duration,
    /// When the next chunk of a segment is checked for damage. `None` while a check is running, or if scrubbing is
    /// disabled.
    pub(crate) at: Option<Instant>,
    pub(crate) round_began: Instant,
    pub(crate) slot: u32,
    pub(crate) position: ScrubPosition,
    /// Replicas whose logs are being checked because a read found corrupt data. Each is identified by its position in
    /// the shard's list of replicas.
    pub(crate) looking: BTreeSet<u32>,
}

impl Scrubbing {
    pub(crate) fn new(config: &ShardsConfig, now: Instant) -> Self {
        let first = now + config.scrub_every.min(FIRST_ROUND_AFTER);
        Self {
            bytes_per_second: config.scrub_bytes_per_second,
            every: config.scrub_every,
            at: (config.scrub_bytes_per_second > 0).then_some(first),
            round_began: first,
            slot: 0,
            position: ScrubPosition::START,
            looking: BTreeSet::new(),
        }
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.at
    }

    pub(crate) fn piece_bytes(&self) -> u64 {
        (self.bytes_per_second / 4).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
    }
}
