//! [`ErasurePlan`]: what a run with erasures has besides the usual settings.

use std::time::Duration;

/// Settings of a run with erasures.
#[derive(Debug, Clone, Copy)]
pub struct ErasurePlan {
    /// Whether the topic is compacted. Otherwise it gets transactions.
    pub is_compacted: bool,
    /// Time for which an erasure's tombstone stays.
    pub tombstones_kept: Duration,
}
