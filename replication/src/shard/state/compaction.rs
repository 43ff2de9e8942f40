//! [`Compacting`]: progress of a shard's compaction.

use std::time::{Duration, Instant};

use flowstone_storage::Compaction;

use crate::port::SlotKey;
use crate::shard::config::ShardsConfig;

/// Minimum number of bytes that one step of a compaction pass processes.
const PIECE_BYTES_MIN: u64 = 64 << 10;
const PIECE_BYTES_MAX: u64 = 1 << 20;

/// Settings and progress of a shard's compaction.
#[derive(Debug)]
pub(crate) struct Compacting {
    pub(crate) bytes_per_second: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) every: Duration,
    pub(crate) seed: u64,
    /// Time at which the next piece of compaction work starts. `None` while a piece is running, or if compaction is
    /// disabled.
    pub(crate) at: Option<Instant>,
    pub(crate) round_began: Instant,
    pub(crate) slot: u32,
    /// Whether the shard's current search for logs to compact found a log that can be compacted as soon as its replica
    /// has written a checkpoint.
    pub(crate) awaits_checkpoint: bool,
    /// Compaction pass in progress, and the replica whose log it compacts. The pass resumes at the time in the field
    /// `at`.
    pub(crate) pass: Option<(SlotKey, Box<Compaction>)>,
    /// Uncompacted bytes and total bytes in sealed segments. The shard searches its logs for compaction work, and both
    /// numbers are sums over the logs that the current search has visited.
    pub(crate) dirty: (u64, u64),
}

impl Compacting {
    pub(crate) fn new(config: &ShardsConfig, now: Instant) -> Self {
        let first = now + config.compaction_every;
        Self {
            bytes_per_second: config.compaction_bytes_per_second,
            memory_bytes: config.compaction_memory_bytes,
            every: config.compaction_every,
            seed: config.seed,
            at: (config.compaction_bytes_per_second > 0).then_some(first),
            round_began: first,
            slot: 0,
            awaits_checkpoint: false,
            pass: None,
            dirty: (0, 0),
        }
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.at
    }

    pub(crate) fn piece_bytes(&self) -> u64 {
        (self.bytes_per_second / 8).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
    }
}
