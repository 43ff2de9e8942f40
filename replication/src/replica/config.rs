//! [`ReplicaConfig`]: settings of a running replica.

use flowstone_protocol::{ReplicaId, TopicPartition};
use flowstone_storage::RetentionConfig;

use crate::request::FlushMode;

/// Settings of a running replica.
#[derive(Debug, Clone)]
pub struct ReplicaConfig {
    /// Partition of the replica.
    pub tp: TopicPartition,
    /// Id of the replica.
    pub replica: ReplicaId,
    /// Whether a log entry counts as persisted only after `fdatasync`, or as soon as it is in the page cache.
    pub flush: FlushMode,
    /// Limits of age and size after which segments are deleted.
    pub retention: RetentionConfig,
    /// Whether the partition belongs to an internal topic, which may use the disk space that is kept free for
    /// emergencies.
    pub internal: bool,
    /// Largest batch that a client may send, in bytes.
    pub max_message_bytes: usize,
    /// Number of bytes of log entries that the replica applies before its next checkpoint is due.
    pub checkpoint_bytes: u64,
    /// Number of applied entries after which a checkpoint is due. This and `checkpoint_bytes` limit how much a restart
    /// replays.
    pub checkpoint_entries: u64,
    /// Maximum number of reads that wait at the high watermark for new records. Further reads are refused with
    /// `OVERLOADED`.
    pub parked_reads_max: usize,
    /// Seed of the pseudo-random part of the replica's election timeouts.
    pub seed: u64,
    /// Lag in bytes above which a follower gets a snapshot instead of appends. The lag is the approximate size of the
    /// entries that the follower lacks, counting only those up to the leader's newest checkpoint.
    pub snapshot_after_bytes: u64,
    /// Whether this replica starts the first election of a new Raft group at once. The other replicas wait.
    pub campaigns_first: bool,
}

/// Why a replica's log or checkpoint cannot be used. Opening again does not help: an operator must act.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CannotOpen(pub String);
