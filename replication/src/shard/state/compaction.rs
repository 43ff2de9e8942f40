//! [`Compacting`]: progress of a shard's compaction.

use std::time::{Duration, Instant};

use flowstone_basics::random::Random;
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
    /// Source of the seeds with which the passes hash their keys.
    pub(crate) seeds: Random,
    /// Time at which the shard next runs a step of its compaction pass, or searches for a log to compact. `None` while
    /// a step is running, or if compaction is disabled.
    pub(crate) at: Option<Instant>,
    pub(crate) round_began: Instant,
    pub(crate) slot: u32,
    /// Whether the shard's current search for logs to compact is followed by the next one soon: a log waits for a
    /// checkpoint, or has records to erase.
    pub(crate) is_again_soon: bool,
    /// Compaction pass in progress, with the key of the replica whose log is being compacted. `self.at` says when the
    /// pass resumes.
    pub(crate) pass: Option<(SlotKey, Box<Compaction>)>,
    /// Size of sealed segments, as (uncompacted bytes, total bytes). Covers the logs that the shard has visited so far
    /// in its current search for logs to compact.
    pub(crate) dirty: (u64, u64),
}

impl Compacting {
    pub(crate) fn new(config: &ShardsConfig, now: Instant) -> Self {
        let first = now + config.compaction_every;
        Self {
            bytes_per_second: config.compaction_bytes_per_second,
            memory_bytes: config.compaction_memory_bytes,
            every: config.compaction_every,
            seeds: Random::from_seed(config.seed),
            at: (config.compaction_bytes_per_second > 0).then_some(first),
            round_began: first,
            slot: 0,
            is_again_soon: false,
            pass: None,
            dirty: (0, 0),
        }
    }

    pub(crate) fn due(&self) -> Option<Instant> {
        self.at
    }

    /// Makes the next search begin soon, because a log has records to erase.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.is_again_soon = true;
        // Between two searches, `round_began` is the time of the next one.
        if self.round_began > now {
            (self.at, self.round_began) = (self.at.map(|at| at.min(now)), now);
        }
    }

    pub(crate) fn piece_bytes(&self) -> u64 {
        (self.bytes_per_second / 8).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
    }
}
