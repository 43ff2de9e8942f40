//! Settings of a run with a key index.

use std::time::Duration;

use flowstone_keys::Settings;

/// Settings of a run's indexed topic.
#[derive(Debug, Clone)]
pub struct IndexPlan {
    /// How the topic loses old records.
    pub cleanup: Cleanup,
    /// Whether the topic gets transactions.
    pub has_transactions: bool,
    /// Sizes and times of each index. They are small, so that a short run writes and merges many runs.
    pub settings: Settings,
    /// Memory of a broker's tables.
    pub memory_bytes: usize,
    /// Share of an index's reads of the log, in thousandths, that are late.
    pub slow_reads_permille: u64,
    /// Time from which brokers have indexes.
    pub begins_at: Duration,
}

/// How the indexed topic loses old records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cleanup {
    /// It keeps them.
    None,
    /// By retention and trims.
    Delete {
        /// The retention time.
        after: Duration,
    },
    /// By compaction.
    Compact {
        /// Time for which a tombstone stays after the first pass over it.
        tombstones_kept: Duration,
    },
}
