//! Types of the requests that copy batches into a mirror, or change who may append to a partition.

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, LeaderEpoch, Offset, Writers, WritersState};

/// A request that depends on who may append to the partition, or changes that.
#[derive(Debug, Clone)]
pub enum WritersRequest {
    /// Append batches to a mirror.
    Copy(Copied),
    /// Change who may append, unless the log has this version or a higher one.
    Set {
        /// Who may append from now on.
        writers: Writers,
        /// Number of this change in the cluster's metadata.
        version: u64,
        /// The source's last known end. After a promotion, new records begin no lower. Needs feature level 7 if it is
        /// above 0.
        source_end: Offset,
    },
}

/// Batches of another log, to be appended at the offsets that they have there.
#[derive(Debug, Clone)]
pub struct Copied {
    /// Offset at which the log must end, including its uncommitted entries.
    pub expected_offset: Offset,
    /// Source epoch that the log must have so far. Another copier may have filled the same offsets from a source that
    /// has since lost those records.
    pub previous_epoch: LeaderEpoch,
    /// Offset below which these batches stand for records that the source has deleted; 0 if none do.
    pub skipped_to: Offset,
    /// Leader epoch that the batches have at their source. Ignored without batches.
    pub source_epoch: LeaderEpoch,
    /// Batches that [`split_copied`](flowstone_protocol::batch::split_copied) has validated for `expected_offset`. May
    /// be empty.
    pub batches: Vec<(BatchHeader, Bytes)>,
}

/// Answer to a [`WritersRequest`]. All that it reports is committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WritersAnswer {
    /// Whether the request took effect. False if the log has another end or epoch than expected, or has the version.
    pub is_appended: bool,
    /// Who may append after the request.
    pub state: WritersState,
    /// End of the log after the request.
    pub end: Offset,
}
