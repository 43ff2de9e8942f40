//! [`Install`]: copies a replica from other replicas. The copy consists of a checkpoint and the log entries up to that
//! checkpoint.
//!
//! Received data is written to a staging directory next to the replica's directory. The staging directory holds an
//! ordinary log, except that the manifest is written last and so marks the copy as complete. A complete copy replaces
//! the replica's directory. See `docs/internals/copying.md`.
//!
//! ```text
//! <dir>            the old replica, if there is one: unchanged until it is replaced
//! <dir>.incoming   incoming              identity of the new replica, and the index up to which the copy is flushed
//!                  <applied>.state       the checkpoint from which the new replica will begin
//!                  *.log *.index         the copied entries, up to the checkpoint's index `applied`
//!                  replica               the manifest, written when all other files are complete and flushed
//! ```
//! To replace the replica, `<dir>` is removed and `<dir>.incoming` is renamed to `<dir>`. If the broker crashes before
//! the manifest is durable, the old replica still exists and the install can continue. If it crashes after the manifest
//! is durable, the next call of [`Install::resume`] or [`Log::open`] completes the replacement.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use flowstone_protocol::{Offset, RaftIndex, Timestamp};

use crate::catalog::Catalog;
use crate::checkpoint::{CREATION_INDEX, CREATION_TERM, Checkpoint, EpochStart, ReplicaIdentity};
use crate::cleanness::Cleanness;
use crate::compaction::Cleaning;
use crate::compaction::copying::{Copying, EpochCheck, SegmentsMax};
use crate::disk::disk_space::check_disk_space;
use crate::disk::small_file::{self, Fields, FrameError};
use crate::disk::{Disk, OpenMode};
use crate::erasure::Erasures;
use crate::error::{OpenError, StorageError};
use crate::log::epochs::Epochs;
use crate::log::{Log, LogConfig, LogEntry};
use crate::recovery::Answered;
use crate::recovery::open::FoundFiles;
use crate::repair::incoming::{PROGRESS_NAME, incoming_dir, remove_dir, swap_in};
use crate::repair::scrub::is_unreadable;

const PROGRESS_MAGIC: [u8; 8] = *b"FLOWINCO";
/// Newest format version of the progress file of a snapshot install.
pub const INSTALL_FORMAT_VERSION: u32 = 2;
/// A snapshot install in progress: builds a local replica from another replica's checkpoint and log. The new replica is
/// usable only after [`Install::finish`].
#[derive(Debug)]
pub struct Install {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    incoming: PathBuf,
    first: EntryStart,
    target: Checkpoint,
    /// Temporary log that holds the entries received so far. Opening a log requires a checkpoint, so this one is opened
    /// with a synthetic checkpoint that covers the entries already flushed.
    log: Log,
    /// Progress of copying a compacted log; `None` if the sender's log is not compacted. The receiver requests a
    /// compacted log by offset instead of by Raft index. The field `log` stays empty during such a copy.
    copying: Option<Copying>,
}

/// Index of a log entry, and the offset at which the entry begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EntryStart {
    index: RaftIndex,
    offset: Offset,
}

/// Content of the progress file of a snapshot install.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Progress {
    identity: ReplicaIdentity,
    /// Applied index of the checkpoint that is installed.
    applied: RaftIndex,
    first: EntryStart,
    /// Raft index and offset of the first entry that the snapshot install has not flushed yet.
    flushed_to: EntryStart,
}

impl Progress {
    fn encode(&self) -> Bytes {
        let mut body = BytesMut::with_capacity(72);
        self.identity.put(&mut body);
        body.put_u64_le(self.applied.get());
        for place in [self.first, self.flushed_to] {
            body.put_u64_le(place.index.get());
            body.put_i64_le(place.offset.get());
        }
        small_file::frame(PROGRESS_MAGIC, self.identity.file_version(), &body)
    }

    fn decode(file: &[u8]) -> Result<Self, FrameError> {
        let (version, body) = small_file::unframe_version(PROGRESS_MAGIC, INSTALL_FORMAT_VERSION, file)?;
        let mut fields = Fields(body);
        let identity = ReplicaIdentity::take(&mut fields, version)?;
        let applied = RaftIndex::new(fields.u64()?);
        let mut place = || Ok(EntryStart { index: RaftIndex::new(fields.u64()?), offset: Offset::new(fields.i64()?) });
        let (first, flushed_to) = (place()?, place()?);
        fields.end()?;
        Ok(Self { identity, applied, first, flushed_to })
    }
}

impl Install {
    /// Starts a snapshot install into `dir` from the received checkpoint file `checkpoint`. The caller must then append
    /// the entries from `first_index` (at offset `first_offset`) through the checkpoint's index. Any unfinished earlier
    /// install is discarded. `dir` is unchanged until [`Self::finish`].
    ///
    /// Fails with [`StorageError::NotInstallable`] if the checkpoint is damaged or inconsistent with that first entry.
    pub fn begin(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        identity: ReplicaIdentity,
        checkpoint: &Bytes,
        first_index: RaftIndex,
        first_offset: Offset,
        config: LogConfig,
    ) -> Result<Self, StorageError> {
        let target = Checkpoint::decode(checkpoint).map_err(|detail| not_installable(dir, detail))?;
        let first = EntryStart { index: first_index, offset: first_offset };
        Self::begin_at(disk, dir, identity, checkpoint, (target, first), None, config)
    }

    /// Starts to install a snapshot from a replica whose log is compacted. Otherwise like [`Self::begin`]. `start`
    /// holds the first offset to copy, and the Raft index of that offset. The caller must then append the batches at
    /// the offsets that [`Self::wanted_offsets`] returns.
    ///
    /// The new Raft log begins after the checkpoint, because compacted batches are not Raft entries.
    pub fn begin_by_offset(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        identity: ReplicaIdentity,
        checkpoint: &Bytes,
        start: (Offset, RaftIndex),
        config: LogConfig,
    ) -> Result<Self, StorageError> {
        let target = Checkpoint::decode(checkpoint).map_err(|detail| not_installable(dir, detail))?;
        let first = EntryStart { index: target.applied.next(), offset: target.end_offset_at_applied };
        Self::begin_at(disk, dir, identity, checkpoint, (target, first), Some(start), config)
    }

    fn begin_at(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        identity: ReplicaIdentity,
        checkpoint: &Bytes,
        (target, first): (Checkpoint, EntryStart),
        copied: Option<(Offset, RaftIndex)>,
        config: LogConfig,
    ) -> Result<Self, StorageError> {
        let start = copied.map_or(first, |(offset, index)| EntryStart { index, offset });
        check_start(&target, start).map_err(|detail| not_installable(dir, detail))?;
        // A complete install takes effect before a new one begins.
        swap_in(disk, dir)?;
        Self::abandon(disk, dir)?;
        let incoming = incoming_dir(dir);
        disk.create_dir_all(&incoming).map_err(StorageError::io("create", &incoming))?;
        let path = incoming.join(Checkpoint::file_name(target.applied));
        let write_checkpoint = || {
            let file = disk.open(&path, OpenMode::CreateNew)?;
            file.write_at(checkpoint, 0)?;
            file.sync_data()
        };
        write_checkpoint().map_err(StorageError::io("write", &path))?;
        // Flush the parent directories before the directory has anything that must not be lost.
        for parent in dir.ancestors().skip(1).take(2).filter(|parent| !parent.as_os_str().is_empty()) {
            disk.sync_dir(parent).map_err(StorageError::io("flush", parent))?;
        }
        let progress = Progress { identity, applied: target.applied, first, flushed_to: first };
        let copying = match copied {
            Some(start) => {
                let end = (first.offset, first.index);
                let epochs = EpochCheck::of(identity.control_format, &target.epochs);
                let mut copying = Copying::begin(disk, &incoming, start, end, SegmentsMax::of(&config), epochs)?;
                if start.0 > target.log_start {
                    copying.follow_objects(target.catalog.clean_to());
                }
                Some(copying)
            }
            None => None,
        };
        write_progress(disk, &incoming, &progress)?;
        Self::open(disk, dir, progress, target, copying, config)
            .map_err(|error| not_installable(dir, error.to_string()))
    }

    /// Resumes an interrupted snapshot install into `dir` from its last flushed data.
    ///
    /// Returns `None` if there is nothing to resume. If the install was already complete, this call moves it into `dir`
    /// and returns `None`. If it is damaged or in a newer format, this call deletes it and returns `None`.
    pub fn resume(disk: &Arc<dyn Disk>, dir: &Path, config: LogConfig) -> Result<Option<Self>, StorageError> {
        if swap_in(disk, dir)? {
            return Ok(None);
        }
        let incoming = incoming_dir(dir);
        if !disk.exists(&incoming).map_err(StorageError::io("open", &incoming))? {
            return Ok(None);
        }
        let path = incoming.join(PROGRESS_NAME);
        let resumed = match small_file::read_file(disk, &path) {
            Ok(file) => match Progress::decode(&file) {
                Ok(progress) => Self::reopen(disk, dir, progress, config),
                Err(error) => Err(OpenError::Io {
                    action: "resume from",
                    path,
                    source: io::Error::new(io::ErrorKind::InvalidData, format!("{error:?}")),
                }),
            },
            Err(source) => Err(OpenError::Io { action: "open", path, source }),
        };
        match resumed {
            Ok(install) => Ok(Some(install)),
            // The disk may work the next time.
            Err(OpenError::Io { action, path, source })
                if !is_unreadable(&source)
                    && !matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData) =>
            {
                Err(StorageError::Io { action, path, source })
            }
            Err(error) => {
                tracing::warn!(dir = %incoming.display(), %error, "cannot resume a snapshot transfer: restarting it");
                Self::abandon(disk, dir)?;
                Ok(None)
            }
        }
    }

    fn reopen(disk: &Arc<dyn Disk>, dir: &Path, progress: Progress, config: LogConfig) -> Result<Self, OpenError> {
        let path = incoming_dir(dir).join(Checkpoint::file_name(progress.applied));
        let file = small_file::read_file(disk, &path).map_err(OpenError::io("open", &path))?;
        let invalid = |detail| OpenError::io("resume from", &path)(io::Error::new(io::ErrorKind::InvalidData, detail));
        let target = Checkpoint::decode(&file).map_err(&invalid)?;
        let end = (target.end_offset_at_applied, target.applied.next());
        let incoming = incoming_dir(dir);
        let copied = Cleaning::read(disk, &incoming)?;
        let epochs = EpochCheck::of(progress.identity.control_format, &target.epochs);
        let copying = Copying::resume(disk, &incoming, copied, end, SegmentsMax::of(&config), epochs)
            .map_err(|()| invalid("no segment has been copied yet".to_owned()))?;
        if copying.is_none() {
            check_start(&target, progress.first).map_err(&invalid)?;
        }
        Self::open(disk, dir, progress, target, copying, config)
    }

    /// Opens the staging directory of a snapshot install as a log, starting from the entries that were already flushed.
    fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        progress: Progress,
        target: Checkpoint,
        copying: Option<Copying>,
        config: LogConfig,
    ) -> Result<Self, OpenError> {
        let incoming = incoming_dir(dir);
        let Progress { identity, first, flushed_to, .. } = progress;
        let mut found = FoundFiles::list(disk, &incoming)?;
        found.leave_cleaned();
        let begun = checkpoint_before(&target, first, flushed_to);
        // Only received entries are appended, in large pieces, so zeros ahead are of no use. The topic's segment age
        // does not apply either.
        let config = LogConfig { zero_ahead_bytes: 0, segment_age: None, ..config };
        let (disk, answered) = (Arc::clone(disk), Answered::from(begun.applied));
        let log =
            Log::open_from(Arc::clone(&disk), &incoming, config, identity, found, begun, answered, Timestamp::NONE)?;
        Ok(Self { disk, dir: dir.to_owned(), incoming, first, target, log, copying })
    }

    /// Removes an incomplete snapshot install. Succeeds if there is none.
    pub fn abandon(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), StorageError> {
        let incoming = incoming_dir(dir);
        // Remove the progress file first, so that a partly removed install is never continued.
        let progress = incoming.join(PROGRESS_NAME);
        match disk.remove_file(&progress) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StorageError::io("remove", &progress)(error));
            }
            _ => {}
        }
        remove_dir(disk, &incoming)
    }

    /// Returns the identity of the replica that is being installed.
    pub fn identity(&self) -> &ReplicaIdentity {
        self.log.identity()
    }

    /// Returns the checkpoint from which the new replica will begin. The snapshot install needs all log entries up to
    /// the checkpoint's applied index.
    pub fn target(&self) -> &Checkpoint {
        &self.target
    }

    /// Returns the Raft index of the first entry in the log that this snapshot install creates.
    pub fn first_index(&self) -> RaftIndex {
        self.first.index
    }

    /// Returns the index of the next entry that the snapshot install needs. If no entry is missing, returns the
    /// checkpoint's index plus one.
    pub fn next_index(&self) -> RaftIndex {
        self.log.last_index().next()
    }

    /// Returns whether all data was received, so that [`Self::finish`] can be called.
    pub fn has_all(&self) -> bool {
        self.next_index() > self.target.applied && self.wanted_offsets().is_none()
    }

    /// Makes a new install by offset accept only sources that are compacted up to `offset`.
    #[must_use]
    pub fn with_sources_clean_to(mut self, offset: Offset) -> Self {
        if let Some(copying) = &mut self.copying {
            copying.require_clean_to(offset);
        }
        self
    }

    /// Returns the offset range (end exclusive) still to be copied from a compacted log. Returns `None` if nothing is
    /// missing, or if this install copies uncompacted Raft entries.
    pub fn wanted_offsets(&self) -> Option<(Offset, Offset)> {
        self.copying.as_ref()?.wanted()
    }

    /// Returns the compaction progress of the data received so far. The sending replica uses this progress to check
    /// that its next batches cannot bring back deleted records. Returns `None` if this snapshot install copies an
    /// uncompacted log.
    pub fn held_offsets(&self) -> Option<Cleanness> {
        self.copying.as_ref().map(Copying::held)
    }

    /// Writes batches received from another replica's compacted log. The batches must start at the first offset that
    /// this snapshot install still lacks. `cleanness` gives the offsets up to which the sender's log is compacted.
    /// Fails like [`Self::append`].
    ///
    /// # Panics
    /// Panics if the snapshot install is not waiting for an offset range.
    pub fn append_offsets(&mut self, batches: Bytes, cleanness: Cleanness) -> Result<(), StorageError> {
        let headroom_bytes = self.log.config().headroom_on(&*self.disk);
        check_disk_space(&*self.disk, &self.incoming, batches.len() as u64, headroom_bytes)?;
        let copying = self.copying.as_mut().filter(|copying| copying.wanted().is_some());
        copying.expect("the transfer is copying by offset").append(batches, cleanness)
    }

    /// Returns the number of bytes of log data that this snapshot install has received.
    pub fn size_bytes(&self) -> u64 {
        self.log.size_bytes() + self.copying.as_ref().map_or(0, Copying::bytes)
    }

    /// Appends whole batches received from another replica, without flushing them. The first batch must be the entry
    /// [`Self::next_index`].
    ///
    /// - Fails with [`StorageError::Refused`] if a batch has a wrong CRC, has an offset or epoch that contradicts the
    ///   checkpoint, or lies beyond the checkpoint. Nothing is written in that case. Ask another replica then.
    /// - Fails with [`StorageError::DiskFull`] if there is no disk space now.
    /// - After any other failure, drop this object and call [`Self::resume`].
    pub fn append(&mut self, batches: Bytes) -> Result<(), StorageError> {
        let first = self.next_index();
        let bytes = batches.len();
        let entries = LogEntry::decode_range(batches.clone(), first)?;
        for entry in &entries {
            let refused = |detail| Err(StorageError::Refused { index: entry.index, detail });
            if entry.index > self.target.applied {
                return refused(format!("the checkpoint ends at {}", self.target.applied));
            }
            let epoch = Epochs::at(&self.target.epochs, entry.index).map(|start| start.epoch.term());
            if epoch != Some(Some(entry.term)) {
                return refused(format!("its term {} differs from the checkpoint's term for that index", entry.term));
            }
        }
        self.log.reserve(bytes)?;
        self.log.append_copied(batches, Timestamp::NONE)?;
        // The entries are committed at the source, so they need not stay in memory.
        self.log.commit_to(self.log.last_index());
        Ok(())
    }

    /// Makes all received data durable. After a restart the install continues from here.
    pub fn flush(&mut self) -> Result<(), StorageError> {
        if let Some(copying) = &mut self.copying {
            copying.flush()?;
        }
        let flushed = self.log.flush()?;
        let flushed_to = EntryStart { index: flushed.next(), offset: self.log.end_offset() };
        let progress =
            Progress { identity: *self.log.identity(), applied: self.target.applied, first: self.first, flushed_to };
        write_progress(&self.disk, &self.incoming, &progress)
    }

    /// Flushes the batches that were copied as entries, so that the next [`Self::flush`] has less to do. A flush of
    /// compacted ones would close their segment.
    pub fn flush_batches(&mut self) -> Result<(), StorageError> {
        self.log.flush().map(drop)
    }

    /// Flushes all data and replaces the content of `dir` by the new replica. The new replica is durable on return.
    /// After a crash, either the new replica exists, or the old replica still exists and the snapshot install can be
    /// resumed.
    ///
    /// Before this call, the caller must drop the old replica's log and wait for its flush and checkpoint jobs. Such a
    /// job would write into the new replica's directory.
    ///
    /// Fails with [`StorageError::NotInstallable`] if entries are missing, or do not end where the checkpoint says.
    /// Then call [`Self::abandon`], and begin again with data of another replica.
    pub fn finish(mut self) -> Result<(), StorageError> {
        let Checkpoint { applied, end_offset_at_applied, ref epochs, .. } = self.target;
        if !self.has_all() {
            return Err(not_installable(
                &self.dir,
                format!("entries from {} to {applied} are missing", self.next_index()),
            ));
        }
        // Opening the log again may have removed leading segments that have only control batches.
        let first = self.log.first_index().max(self.first.index);
        let from_first = |epochs: &[EpochStart]| -> Vec<EpochStart> {
            epochs.iter().copied().filter(|start| start.index >= first).collect()
        };
        if self.log.end_offset() != end_offset_at_applied || from_first(self.log.epochs()) != from_first(epochs) {
            let detail =
                format!("the checkpoint ends at offset {end_offset_at_applied}, the log at {}", self.log.end_offset());
            return Err(not_installable(&self.dir, detail));
        }
        self.flush()?;
        let identity = *self.log.identity();
        // Close the files before the directory is renamed, since the disk may close them and open them again by name.
        self.log.close()?;
        identity.write(&self.disk, &self.incoming)?;
        swap_in(&self.disk, &self.dir)?;
        Ok(())
    }
}

fn write_progress(disk: &Arc<dyn Disk>, incoming: &Path, progress: &Progress) -> Result<(), StorageError> {
    let path = incoming.join(PROGRESS_NAME);
    small_file::replace_file(disk, &path, &progress.encode()).map(|_| ()).map_err(StorageError::io("write", &path))
}

fn not_installable(dir: &Path, detail: String) -> StorageError {
    StorageError::NotInstallable { path: dir.to_owned(), detail }
}

/// Checks that a log that begins at the entry `first` can be installed together with the checkpoint `target`. The
/// entry's index and offset must be consistent with the checkpoint, and no entries may be missing between the
/// checkpoint and the log. Offsets before the log must be deleted or archived.
fn check_start(target: &Checkpoint, first: EntryStart) -> Result<(), String> {
    let Checkpoint { applied, log_start, end_offset_at_applied, epochs, .. } = target;
    let EntryStart { index, offset } = first;
    let begins_right = match index {
        index if index <= CREATION_INDEX => false,
        index if index == CREATION_INDEX.next() => offset == Offset::ZERO,
        // The epoch of the entry before it must be known.
        index => Epochs::at(epochs, RaftIndex::new(index.get() - 1)).is_some(),
    };
    let ends_right = if index == applied.next() { offset == *end_offset_at_applied } else { index < applied.next() };
    if begins_right && ends_right && offset <= target.offloadable_to() {
        Ok(())
    } else {
        Err(format!(
            "a log that starts at entry {index}, offset {offset}, does not fit a checkpoint of entry {applied} with \
             log start {log_start}"
        ))
    }
}

/// Builds a temporary checkpoint for opening a log that a snapshot install has only partly received.
///
/// - `target` is the checkpoint that is being installed. It supplies the leader epochs.
/// - `first` is the log's first entry.
/// - `flushed_to` is the log's first unflushed entry.
fn checkpoint_before(target: &Checkpoint, first: EntryStart, flushed_to: EntryStart) -> Checkpoint {
    let applied = RaftIndex::new(flushed_to.index.get() - 1);
    let epochs: Vec<EpochStart> = target.epochs.iter().copied().filter(|start| start.index <= applied).collect();
    Checkpoint {
        applied,
        term: epochs.last().and_then(|start| start.epoch.term()).unwrap_or(CREATION_TERM),
        log_start: first.offset,
        end_offset_at_applied: flushed_to.offset,
        membership: Bytes::new(),
        machine: Bytes::new(),
        epochs,
        catalog: Catalog::default(),
        erasures: Erasures::default(),
        arrivals: Vec::new(),
    }
}
