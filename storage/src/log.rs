//! The log of one replica: append, flush, commit, truncate, roll, checkpoint.
//!
//! ```text
//! offsets:  log_start <= high_watermark <= end_offset        readers get the records in [log_start, high_watermark)
//! indexes:  committed <= last_index,  flushed <= last_index  one entry of the group's Raft log = one batch
//!
//!  first_index                       committed                        last_index
//!  |------------------ read from files ---|------ served from memory -----|
//!  |------------------------------- flushed ----|-- written, not flushed --|
//! ```
//! The two bars divide the same entries: the upper one by where they are read from, the lower one by durability.
//!
//! One thread owns a log. Work that waits for the disk becomes a job that another thread runs: [`FlushJob`],
//! `CheckpointJob`, [`ReadTicket`](crate::ReadTicket). Opening is in `recovery/open.rs`, reading in `read/lookup.rs`,
//! retention in `log/retention.rs`. See `docs/internals/storage.md`.

pub(crate) mod age;
mod append;
mod checkpoints;
mod commit;
mod config;
mod create;
mod entry;
pub(crate) mod epochs;
mod flush;
mod flush_group;
mod holds;
pub(crate) mod journaled;
pub(crate) mod log_start;
pub(crate) mod offload;
mod reserve;
pub mod retention;
mod roll;
mod running_flushes;
mod tail;
mod truncate;
mod uncommitted;
pub(crate) mod zeros;

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::Arc;

use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{LeaderEpoch, Offset, RaftIndex, Term};

use self::age::Ahead;
pub(crate) use self::config::OpenLog;
pub use self::config::{CompactionConfig, HoldBound, LogConfig, QueueHold, QueueHolds};
pub use self::create::NewLog;
pub use self::entry::{Appended, EntryBody, EntryMeta, LogEntry};
use self::epochs::Epochs;
pub(crate) use self::flush::Flushes;
pub use self::flush::{FlushDone, FlushJob};
pub use self::flush_group::FlushGroup;
use self::journaled::Journaled;
pub(crate) use self::tail::{Tail, TailEntry};
use crate::arrival::Arrivals;
use crate::catalog::Catalog;
use crate::checkpoint::{CREATION_INDEX, CREATION_TERM, Checkpoint, EpochStart, MANIFEST_NAME, ReplicaIdentity};
use crate::compaction::state::LogCompaction;
use crate::disk::Disk;
use crate::erasure::Erasures;
use crate::error::StorageError;
use crate::repair::damage::DamagedRange;
use crate::repair::incoming;
use crate::segment::batch_index::{BLOCK_SLOTS, IndexBlock};
use crate::segment::segment_name::SegmentName;
use crate::segment::{Active, Sealed};

/// An idle log frees the unused capacity of its active segment's in-memory index only if the capacity is at most this
/// many entries. A larger index is not shrunk, because the next write would have to reallocate it.
const SLOTS_SHED_MAX: usize = BLOCK_SLOTS;

/// The log of one replica, in its own directory.
#[derive(Debug)]
pub struct Log {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) dir: Arc<Path>,
    pub(crate) identity: ReplicaIdentity,
    pub(crate) config: LogConfig,
    /// Cluster-wide feature level (like Kafka's `metadata.version`), which determines what the log may store.
    /// 0 until it is set.
    pub(crate) feature_level: u32,
    /// Newest durable checkpoint. Boxed, which keeps a log in a smaller size class of the allocator.
    pub(crate) checkpoint: Box<Checkpoint>,
    /// Applied index of the previous checkpoint, which is kept as a fallback in case the newest checkpoint is damaged.
    /// The fallback is kept only if both checkpoints have the same Raft membership and the log still has all entries
    /// after the fallback.
    pub(crate) spare_checkpoint: Option<RaftIndex>,
    /// Whether the directory may have an older checkpoint from before the catalog was needed. Cleared by the first
    /// offloading after the log was opened.
    pub(crate) may_have_checkpoint_without_catalog: bool,
    /// Whether opening has raised the log start of the newest checkpoint, and no entry has confirmed that since.
    pub(crate) lacks_first_segments: bool,
    /// Damage that an earlier run has noted, and that opening has found again.
    pub(crate) recalled_damage: Box<[DamagedRange]>,
    /// The partition's objects in the archive, after all applied entries.
    pub(crate) catalog: Catalog,
    /// The partition's erased keys, after all applied entries.
    pub(crate) erasures: Erasures,
    /// Sealed segments, oldest first. The last one is the segment before `active`.
    pub(crate) sealed: VecDeque<Sealed>,
    /// Compaction state, including how many of the sealed segments are compacted.
    pub(crate) compaction: LogCompaction,
    pub(crate) active: Active,
    pub(crate) epochs: Epochs,
    pub(crate) log_start: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) committed: RaftIndex,
    pub(crate) end_offset: Offset,
    pub(crate) tail: Tail,
    pub(crate) flushes: Flushes,
    pub(crate) journaled: Journaled,
    /// The most recently used index blocks of sealed segments.
    pub(crate) index_blocks: VecDeque<IndexBlock>,
    /// Reference count that shows whether a segment is being repaired: a running repair holds a clone of this `Arc`.
    pub(crate) repairing: Arc<()>,
    /// Number of bytes that were reserved with [`Log::reserve`] and not appended yet.
    pub(crate) reserved_bytes: u64,
    /// Whether the last attempt to roll the active segment failed. Prevents a new log message for every repeated
    /// failure.
    pub(crate) is_roll_overdue: bool,
    /// Whether the log's latest flush went through the journal.
    pub(crate) used_journal: bool,
    /// Number of bytes that were appended since the last large append; the maximum if there was none.
    pub(crate) small_bytes: u32,
    /// Message of the first failed write or flush. Once it is set, the log accepts no writes.
    pub(crate) poison: Option<Arc<String>>,
    /// How long the log has held records whose timestamps are in the future. Retention and compaction use this time as
    /// the age of those records (see `age.rs`). `None` if there are neither such records nor `arrivals`.
    pub(crate) ahead: Option<Box<Ahead>>,
    /// When the records arrived whose timestamps were already old.
    pub(crate) arrivals: Arrivals,
    pub(crate) _counted: OpenLog,
}

impl Log {
    /// Returns whether a replica exists at `dir`. A completely received snapshot that has yet to be moved to `dir` also
    /// counts. A partly created replica does not.
    pub fn exists(disk: &Arc<dyn Disk>, dir: &Path) -> io::Result<bool> {
        Ok(disk.exists(&dir.join(MANIFEST_NAME))? || incoming::is_whole(disk, dir)?)
    }

    /// Returns whether neither `dir` exists nor a copy that is being received for it.
    pub fn has_no_files(disk: &Arc<dyn Disk>, dir: &Path) -> io::Result<bool> {
        Ok(!disk.exists(dir)? && !disk.exists(&incoming::incoming_dir(dir))?)
    }

    /// Closes the log cleanly: flushes all entries, trims the active segment's trailing zeros and completes its index
    /// file. Returns the last Raft index. Storing that index as the flushed index in the hard state saves recovery work
    /// when the log is reopened.
    pub fn close(mut self) -> Result<RaftIndex, StorageError> {
        self.check_writable()?;
        self.flush_cut()?;
        let path = self.active.name.log_path(&self.dir);
        let is_long = self.active.zeroed_to > self.active.end || self.active.allocated_to > self.active.end;
        if is_long {
            self.active.log.set_len(self.active.end).map_err(StorageError::io("cut", &path))?;
        }
        self.write_index_blocks(true);
        if is_long || self.flushes.active_bytes() > 0 || self.flushes.is_running() {
            self.journaled.flush_of(self.active.name, Arc::clone(&self.active.log)).run(&self.dir)?;
        }
        self.journaled.segments().flush(&self.dir)?;
        if self.flushes.is_running() {
            self.flushes.note_dir_changed();
        }
        self.flushes.flush_sealed(&self.dir)?;
        self.flushes.flush_dir(&*self.disk, &self.dir)?;
        Ok(self.last_index())
    }

    /// Returns the identity of this replica.
    pub fn identity(&self) -> &ReplicaIdentity {
        &self.identity
    }

    /// Returns whether internal control batches, such as Raft no-ops, take an offset in this log.
    pub fn control_format(&self) -> ControlFormat {
        self.identity.control_format
    }

    /// Returns the directory of the replica.
    pub fn dir(&self) -> &Arc<Path> {
        &self.dir
    }

    /// Returns the settings of the log.
    pub fn config(&self) -> &LogConfig {
        &self.config
    }

    /// Replaces the settings of the log, from the next append on.
    pub fn set_config(&mut self, config: LogConfig) {
        self.config = config;
    }

    /// Sets the cluster-wide feature level (like Kafka's `metadata.version`). It determines whether checkpoints have
    /// the times at which records arrived.
    pub fn set_feature_level(&mut self, level: u32) {
        self.feature_level = level;
    }

    /// Returns the first offset that can be read.
    pub fn log_start(&self) -> Offset {
        self.log_start
    }

    /// Returns the offset after the last committed record.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Returns the offset after the last written record, committed or not.
    pub fn end_offset(&self) -> Offset {
        self.end_offset
    }

    /// Returns the index of the first Raft entry in the log, or the next index to append if there is none. Compacted
    /// segments do not count as Raft entries.
    pub fn first_index(&self) -> RaftIndex {
        self.first_raft_segment().first_index
    }

    /// Returns the first uncompacted segment, where the Raft log begins.
    pub(crate) fn first_raft_segment(&self) -> SegmentName {
        self.sealed.get(self.compaction.cleaned_segments).map_or(self.active.name, |segment| segment.name)
    }

    /// Returns the name of the oldest segment, compacted or not.
    pub(crate) fn oldest_segment(&self) -> SegmentName {
        self.sealed.front().map_or(self.active.name, |segment| segment.name)
    }

    /// Returns the index of the last written entry.
    pub fn last_index(&self) -> RaftIndex {
        RaftIndex::new(self.active.end_index().get() - 1)
    }

    /// Returns the index of the last entry that is known to be committed.
    pub fn committed_index(&self) -> RaftIndex {
        self.committed
    }

    /// Returns the term of an entry; `None` if it is unknown. The log knows the terms of all its entries, and of the
    /// entry just before `first_index`.
    pub fn term_at(&self, index: RaftIndex) -> Option<Term> {
        if index.next() < self.first_index() || index > self.last_index() {
            return None;
        }
        if index == CREATION_INDEX {
            return Some(CREATION_TERM);
        }
        Epochs::at(&self.epochs, index)?.epoch.term()
    }

    /// Returns the term of the last entry in the log.
    pub fn last_term(&self) -> Term {
        self.epochs.last().and_then(|start| start.epoch.term()).unwrap_or(CREATION_TERM)
    }

    /// Returns the leader epochs of the log and where each begins, oldest first.
    pub fn epochs(&self) -> &[EpochStart] {
        &self.epochs
    }

    /// Returns the end offset of the largest leader epoch that is at most `epoch`. Returns `None` if there is no such
    /// epoch, or if `epoch` is newer than the log's latest.
    pub fn epoch_end(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.epochs.end_of(epoch, self.end_offset)
    }

    /// Returns the size of all batches in the log's files.
    pub fn size_bytes(&self) -> u64 {
        self.sealed.iter().map(|segment| segment.bytes).sum::<u64>() + self.active.end
    }

    /// Returns the message of the failure that made the log refuse all writes, or `None` if the log is writable.
    pub fn poisoned(&self) -> Option<&str> {
        self.poison.as_deref().map(String::as_str)
    }

    /// Returns whether the log refuses all writes because of an earlier failure.
    pub fn is_poisoned(&self) -> bool {
        self.poison.is_some()
    }

    fn check_writable(&self) -> Result<(), StorageError> {
        match &self.poison {
            None => Ok(()),
            Some(reason) => Err(StorageError::Poisoned { path: self.dir.to_path_buf(), reason: reason.to_string() }),
        }
    }

    /// Makes the log refuse further writes, because its file contents are uncertain after `error`. Remembers the first
    /// such error's message and returns `error`.
    fn poisoned_by(&mut self, error: StorageError) -> StorageError {
        if self.poison.is_none() {
            tracing::error!(dir = %self.dir.display(), %error, "the log accepts no more writes");
            self.poison = Some(error.to_string().into());
        }
        error
    }

    /// Asserts that `log_start <= high_watermark <= end_offset`, and that neither the commit index nor the flushed
    /// index is above the last index. Called after every change.
    fn assert_boundaries(&self) {
        assert!(
            self.log_start <= self.high_watermark
                && self.high_watermark <= self.end_offset
                && self.committed <= self.last_index()
                && self.flushed_index() <= self.last_index(),
            "boundaries out of order in {}: log start {}, high watermark {}, end {}; committed {}, flushed {}, last {}",
            self.dir.display(),
            self.log_start,
            self.high_watermark,
            self.end_offset,
            self.committed,
            self.flushed_index(),
            self.last_index(),
        );
    }

    /// Releases an idle log's spare buffer capacity and memory maps. A large in-memory index is not shrunk, because the
    /// next write would have to reallocate it.
    pub fn shrink_memory(&mut self) {
        self.tail.shrink_memory();
        self.epochs.shrink_memory();
        if self.active.slots.capacity() <= SLOTS_SHED_MAX {
            self.active.slots.shrink_to_fit();
        }
        // The number of memory maps per process is limited.
        self.active.map = None;
        if let Some(newest) = self.sealed.back_mut() {
            newest.map = None;
        }
    }
}
