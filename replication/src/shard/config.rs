//! Settings of a broker's shards, the threads that run its replicas.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use flowstone_basics::levels;
use flowstone_protocol::{ReplicaId, Timestamp};
use flowstone_storage::{DataDirError, JournalConfig, OpenError};

use super::wall_clock::AgreedClock;
use crate::doubt::Doubt;
use crate::request::SoftState;

/// Function that returns the time on the broker's own wall clock. [`ShardsConfig::agreed_clock`] corrects it.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// Returns the machine's clock. It counts milliseconds since 1970.
pub fn system_clock() -> Clock {
    Arc::new(|| {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Timestamp::new(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
    })
}

/// Settings of a broker's shards. The defaults suit a broker; tests change what they need.
#[derive(Debug, Clone)]
pub struct ShardsConfig {
    /// Number of shard threads.
    pub shards: usize,
    /// Number of threads that flush logs and hard-state files, for all shards.
    pub flush_threads: usize,
    /// Number of threads that read old data from the disk, for all shards.
    pub read_threads: usize,
    /// Number of threads that open replicas, write checkpoints and remove files, for all shards.
    pub work_threads: usize,
    /// Number of new replicas from which they share flushes of the whole file system. Fewer are created one by one,
    /// because such a flush also waits for unrelated writes.
    pub created_together_min: usize,
    /// Duration of one tick of the election clock. Raft groups with a single replica need no ticks.
    pub tick: Duration,
    /// Maximum number of bytes of produce requests in progress, per shard.
    pub inbox_bytes_max: usize,
    /// Maximum number of requests in the inbox of a shard.
    pub inbox_requests_max: usize,
    /// Maximum total size of the messages from other brokers in a shard's inbox, in bytes. Messages beyond this limit
    /// are dropped. This is safe, because Raft sends them again.
    pub peer_bytes_max: usize,
    /// Maximum number of reads that wait for new records at the end of one log.
    pub parked_reads_max: usize,
    /// Maximum number of reads that wait for the disk, in all shards together.
    pub disk_reads_max: usize,
    /// Number of bytes of log entries that a replica applies before its next checkpoint is due.
    pub checkpoint_bytes: u64,
    /// Number of entries that a replica applies before its next checkpoint is due.
    pub checkpoint_entries: u64,
    /// Maximum number of entries that a shard replays after a restart, over all its replicas. The limit is divided
    /// among the replicas, and each takes a checkpoint when it reaches its share.
    pub replay_entries_max: u64,
    /// Interval at which every replica is checked for records to delete.
    pub retention_every: Duration,
    /// Maximum time until written entries are flushed under `FlushMode::Relaxed`.
    pub relaxed_flush_within: Duration,
    /// Size in bytes of the largest log flush that a shard runs on its own thread instead of a thread pool; 0 disables
    /// such inline flushes. A shard flushes inline only if a single replica needs a flush, no message is waiting, and
    /// recent flushes were fast.
    pub inline_flush_bytes_max: u64,
    /// Settings of the journal, through which small flushes of many logs share one.
    pub journal: JournalConfig,
    /// Whether a shard looks for the next request for a moment after a small write, instead of sleeping at once.
    pub busy_poll: bool,
    /// Replication lag in bytes at which a follower gets a snapshot instead of Raft appends. Only the data up to the
    /// leader's newest checkpoint counts toward this lag.
    pub snapshot_after_bytes: u64,
    /// Maximum number of bytes that one request of a snapshot transfer fetches.
    pub pull_bytes: u32,
    /// Bytes per second that a shard reads to find damaged data, and again to compare replicas; 0 disables both.
    pub scrub_bytes_per_second: u64,
    /// Interval at which each log is checked for damage, if `scrub_bytes_per_second` permits.
    pub scrub_every: Duration,
    /// Interval at which each log is compared with other replicas from its start. New records are compared sooner. With
    /// `None`, this broker's replicas only answer the others.
    pub compare_every: Option<Duration>,
    /// Pause between two looks for files that another program has taken away. With `None`, the default, such files are
    /// neither found nor saved.
    pub watch_files_every: Option<Duration>,
    /// Bytes per second that compaction reads and writes, per shard; 0 disables compaction.
    pub compaction_bytes_per_second: u64,
    /// Maximum memory in which one log compaction pass holds record keys, in bytes, per shard.
    pub compaction_memory_bytes: u64,
    /// Interval at which every compacted log is checked for a due compaction pass.
    pub compaction_every: Duration,
    /// Seed of the pseudo-random part of the replicas' election timeouts, and of the key hashes in compaction.
    pub seed: u64,
    /// Initial feature level, which determines the storage formats of new replicas. `Shards::set_feature_level` changes
    /// it.
    pub feature_level: u32,
    /// Boot id of the operating system, which changes with every reboot; empty if the system provides no such id. Used
    /// to detect a reboot, which may have lost unflushed data unless the broker had stopped cleanly.
    pub boot_id: String,
    /// Soft states that were stored in the broker's previous run.
    pub soft_states: Arc<HashMap<ReplicaId, SoftState>>,
    /// Whether the data directory may be an older copy. The broker begins and ends the doubt. A shard begins it too,
    /// when it finds an outdated replica.
    pub doubt: Arc<Doubt>,
    /// Source of the times for new timestamps and for deletion by age.
    pub agreed_clock: Arc<AgreedClock>,
}

impl Default for ShardsConfig {
    fn default() -> Self {
        Self {
            shards: std::thread::available_parallelism().map_or(1, usize::from),
            flush_threads: 16,
            read_threads: 4,
            work_threads: 8,
            created_together_min: 16,
            tick: Duration::from_millis(100),
            inbox_bytes_max: 64 << 20,
            inbox_requests_max: 1 << 16,
            peer_bytes_max: 128 << 20,
            parked_reads_max: 1 << 14,
            disk_reads_max: 1 << 10,
            checkpoint_bytes: 32 << 20,
            checkpoint_entries: 50_000,
            replay_entries_max: 400_000,
            retention_every: Duration::from_secs(30),
            relaxed_flush_within: Duration::from_secs(1),
            inline_flush_bytes_max: 256 << 10,
            journal: JournalConfig { bytes_max: 128 << 20, seed: RandomState::new().hash_one(()) },
            busy_poll: true,
            snapshot_after_bytes: 64 << 20,
            pull_bytes: 1 << 20,
            scrub_bytes_per_second: 4 << 20,
            scrub_every: Duration::from_secs(7 * 24 * 60 * 60),
            compare_every: Some(Duration::from_secs(7 * 24 * 60 * 60)),
            watch_files_every: None,
            compaction_bytes_per_second: 32 << 20,
            compaction_memory_bytes: 64 << 20,
            compaction_every: Duration::from_secs(15),
            seed: 0,
            feature_level: levels::OLDEST_SERVED,
            boot_id: flowstone_platform::machine::boot_id().unwrap_or_default(),
            soft_states: Arc::default(),
            doubt: Arc::default(),
            agreed_clock: Arc::default(),
        }
    }
}

/// Why the shards of a broker could not be started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A hard-state file cannot be opened.
    #[error(transparent)]
    HardState(#[from] OpenError),
    /// A hard-state file is damaged and cannot be replaced.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The file system failed or a limit of the system was reached.
    #[error("cannot {action}: {source}")]
    Io {
        /// Operation that failed, such as "start a shard's thread".
        action: &'static str,
        /// Underlying error from the operating system.
        source: std::io::Error,
    },
}
