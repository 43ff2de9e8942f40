//! Repairs a damaged sealed segment by writing a new file that then replaces the old one. The damaged batches are
//! fetched from another replica, and the valid ones are copied from the old file.
//!
//! ```text
//! old file   | valid           | damaged            | valid           |    <segment>.log
//!              copied            from a replica       copied
//! new file   | valid           | valid              | valid           |    <segment>.log.new, flushed, then renamed
//! ```
//! The bytes of an entry are the same on every replica, so every batch keeps its position in the file, and the
//! segment's index stays valid. A crash leaves either the old file or the new one.

pub(crate) mod damage;
pub(crate) mod incoming;
pub mod install;
pub mod salvage;
pub mod scrub;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::{LeaderEpoch, Offset, RaftIndex};

use self::scrub::{DamagedRange, is_unreadable};
use crate::disk::disk_space::check_disk_space;
use crate::disk::small_file::temporary_path;
use crate::disk::{DiskFile, OpenMode};
use crate::error::StorageError;
use crate::log::Log;
use crate::read::lookup::Which;
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::{SealedFiles, View};
use crate::segment::walk::{Step, Walker, ZEROS, check};

/// Number of bytes that are copied at once from a damaged segment file.
const COPY_BYTES: u64 = 1 << 20;
/// Chunk size in bytes for copying a damaged segment file near a part that the disk cannot read.
const COPY_UNREADABLE_BYTES: u64 = 4 << 10;

/// A repair of a damaged segment in progress. Pass the received batches to [`Repair::append`], in any number of pieces,
/// and then call [`Repair::finish`]. Both wait for the disk, so run them on a thread pool. If the repair is dropped
/// unfinished, it removes its temporary file.
#[derive(Debug)]
pub struct Repair {
    files: Arc<SealedFiles>,
    view: View,
    rotten: DamagedRange,
    headroom_bytes: u64,
    /// Temporary file that will replace the damaged segment file. `None` until there is data to write.
    new: Option<Arc<dyn DiskFile>>,
    position: u64,
    next_index: RaftIndex,
    offset: Offset,
    epoch: Option<LeaderEpoch>,
    /// Guard that keeps the log marked as being repaired, so that no second repair can begin. Dropping the guard
    /// removes the mark.
    _alone: Arc<()>,
}

/// Result of a repair, for [`Log::repaired`].
#[derive(Debug)]
pub struct RepairDone {
    segment: SegmentName,
    repaired: Result<Outcome, StorageError>,
}

/// Why the repair of a segment cannot begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoRepair {
    /// The segment does not exist any more, or its records are no longer needed.
    Gone,
    /// The log is being compacted, or another repair is in progress. Try again later.
    Busy,
    /// The log needs a new checkpoint before the segment can be repaired. The newest checkpoint does not cover the
    /// segment's entries, or has an outdated log start offset.
    NoCheckpoint,
    /// The other replicas have a higher log start offset than this replica, so they cannot supply all the records that
    /// the repair must replace. Retry once this replica's log start offset has advanced too.
    NotTrimmed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    /// A repaired file has replaced the damaged segment file. `is_whole` is false if the segment has further damage
    /// outside the repaired range.
    Replaced { is_whole: bool },
    /// The segment was deleted during the repair.
    Deleted,
}

impl Log {
    /// Returns whether the damage cannot be repaired yet, because its segment is active or has uncommitted entries.
    pub fn repair_must_wait(&self, rotten: &DamagedRange) -> bool {
        let mut uncommitted = self.sealed.iter().rev().take_while(|segment| segment.end_index > self.committed.next());
        rotten.segment == self.active.name || uncommitted.any(|segment| segment.name == rotten.segment)
    }

    /// Begins to repair the damage that a [`ScrubJob`](crate::scrub::ScrubJob) found. Fails with [`NoRepair::Gone`] if
    /// the segment does not exist any more, is not sealed or is not fully committed. Fails with [`NoRepair::Busy`]
    /// while another repair is in progress.
    pub fn repair(&self, rotten: &DamagedRange) -> Result<Repair, NoRepair> {
        let Ok((Which::Sealed(at), _)) = self.segment_of_index(rotten.first_index) else {
            return Err(NoRepair::Gone);
        };
        let segment = &self.sealed[at];
        let is_it = segment.name == rotten.segment
            && segment.end_index <= self.committed.next()
            && rotten.position.saturating_add(rotten.bytes) <= segment.bytes;
        if !is_it {
            return Err(NoRepair::Gone);
        }
        // Both repairs would write the same temporary file.
        if Arc::strong_count(&self.repairing) > 1 {
            return Err(NoRepair::Busy);
        }
        Ok(Repair {
            _alone: Arc::clone(&self.repairing),
            files: Arc::clone(&segment.files),
            view: self.view(Which::Sealed(at)),
            headroom_bytes: self.config.headroom_on(&*self.disk),
            new: None,
            position: rotten.position,
            next_index: rotten.first_index,
            offset: rotten.first_offset,
            epoch: rotten.epoch_before,
            rotten: rotten.clone(),
        })
    }

    /// Switches the log to the repaired segment file. Returns false if the segment has further damage and must be
    /// scrubbed again.
    ///
    /// A failed repair leaves the log unchanged, and the log still accepts writes.
    pub fn repaired(&mut self, done: RepairDone) -> Result<bool, StorageError> {
        let Outcome::Replaced { is_whole } = done.repaired? else { return Ok(true) };
        let Some(at) = self.sealed.iter().position(|segment| segment.name == done.segment) else { return Ok(true) };
        let (bytes, batches) = (self.sealed[at].bytes, self.sealed[at].batches());
        let files = self.sealed_files(done.segment, bytes, batches, None);
        let segment = &mut self.sealed[at];
        // The old object refers to the old file, and keeps the damage that was found in it.
        segment.files.retire();
        segment.files = files;
        segment.map = None;
        Ok(is_whole)
    }
}

impl RepairDone {
    /// Returns whether the repair failed.
    pub fn is_err(&self) -> bool {
        self.repaired.is_err()
    }
}

impl Repair {
    /// Returns the Raft index of the next entry that the repair needs from another replica. If the repair has all its
    /// entries, returns the index after `DamagedRange::last_index`.
    pub fn next_index(&self) -> RaftIndex {
        self.next_index
    }

    /// Returns whether all damaged entries were received, so that [`Self::finish`] can be called.
    pub fn has_all(&self) -> bool {
        self.next_index > self.rotten.last_index
    }

    /// Returns the damaged range of the segment that is being repaired.
    pub fn rotten(&self) -> &DamagedRange {
        &self.rotten
    }

    /// Writes intact batches from another replica to the file that will replace the damaged segment. The first batch
    /// must have the Raft index [`Self::next_index`].
    ///
    /// - Fails with [`StorageError::Refused`] if the batches do not fit: a wrong CRC, offset, epoch or total size.
    ///   Nothing is written in that case. Ask another replica then.
    /// - Fails with [`StorageError::DiskFull`] if there is no disk space for another copy of the segment.
    /// - After any other failure, drop the repair and start again.
    pub fn append(&mut self, batches: Bytes) -> Result<(), StorageError> {
        let (mut index, mut offset, mut epoch) = (self.next_index, self.offset, self.epoch);
        for split in split_batches(batches.clone()) {
            let refused = |detail: String| StorageError::Refused { index, detail };
            let (header, batch) = split.map_err(|error| refused(error.to_string()))?;
            let checked = check(&batch, &header, offset, index, epoch);
            checked.map(|_| ()).or_else(|wrong| wrong.unless_newer()).map_err(refused)?;
            (index, offset, epoch) = (index.next(), header.next_offset(), Some(header.leader_epoch));
        }
        let end = self.position + batches.len() as u64;
        let must_end = self.rotten.position + self.rotten.bytes;
        let all = self.rotten.last_index.next();
        if index > all || end > must_end || (index == all) != (end == must_end) {
            let left = must_end - self.position;
            let detail = format!(
                "received {} bytes up to entry {index}, expected {left} bytes up to entry {all}",
                batches.len()
            );
            return Err(StorageError::Refused { index: self.next_index, detail });
        }
        let file = self.new_file()?;
        let path = temporary_path(&self.files.log_path());
        file.write_at(&batches, self.position).map_err(StorageError::io("write", &path))?;
        (self.position, self.next_index, self.offset, self.epoch) = (end, index, offset, epoch);
        Ok(())
    }

    /// Completes the new segment file and replaces the damaged file with it. First copies the batches that follow the
    /// damage into the new file. Then checks and flushes the new file, and renames it over the damaged file. The
    /// replacement is durable on return.
    pub fn finish(mut self) -> RepairDone {
        let repaired = self.replace();
        RepairDone { segment: self.rotten.segment, repaired }
    }

    /// Returns the temporary file that will replace the damaged segment. The first call creates it and copies the
    /// batches before the damage.
    fn new_file(&mut self) -> Result<Arc<dyn DiskFile>, StorageError> {
        if let Some(file) = &self.new {
            return Ok(Arc::clone(file));
        }
        let path = temporary_path(&self.files.log_path());
        let disk = self.files.disk();
        let dir = self.files.dir();
        check_disk_space(&**disk, dir, self.view.end, self.headroom_bytes)?;
        match disk.remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(StorageError::io("remove", &path)(error));
            }
            _ => {}
        }
        let file = disk.open(&path, OpenMode::CreateNew).map_err(StorageError::io("create", &path))?;
        self.new = Some(Arc::clone(&file));
        self.copy(&file, 0, self.rotten.position)?;
        Ok(file)
    }

    /// Copies bytes from the damaged segment file to the same position in its replacement. Unreadable bytes are written
    /// as zeros. Zeros are not a valid batch, so the next scrub finds the damage again.
    fn copy(&self, new: &Arc<dyn DiskFile>, from: u64, to: u64) -> Result<(), StorageError> {
        if from >= to {
            return Ok(());
        }
        let old = self.files.log()?;
        let path = self.files.log_path();
        let mut buffer = Vec::new();
        let mut copy_piece = |at: u64, count: u64| -> Result<bool, StorageError> {
            buffer.resize(count as usize, 0);
            match old.read_exact_at(&mut buffer, at) {
                Ok(()) => {
                    new.write_at(&buffer, at).map(|()| true).map_err(StorageError::io("write", &temporary_path(&path)))
                }
                Err(error) if is_unreadable(&error) => Ok(false),
                Err(error) => Err(StorageError::io("read", &path)(error)),
            }
        };
        let mut at = from;
        while at < to {
            let count = COPY_BYTES.min(to - at);
            if !copy_piece(at, count)? {
                let mut within = at;
                while within < at + count {
                    let small = COPY_UNREADABLE_BYTES.min(at + count - within);
                    if !copy_piece(within, small)? {
                        let written = new.write_at(&ZEROS[..small as usize], within);
                        written.map_err(StorageError::io("write", &temporary_path(&path)))?;
                    }
                    within += small;
                }
            }
            at += count;
        }
        Ok(())
    }

    fn replace(&mut self) -> Result<Outcome, StorageError> {
        if !self.has_all() {
            let detail = format!("the entries from there to {} were not received", self.rotten.last_index);
            return Err(StorageError::Refused { index: self.next_index, detail });
        }
        let file = self.new_file()?;
        self.copy(&file, self.rotten.position + self.rotten.bytes, self.view.end)?;
        let path: PathBuf = temporary_path(&self.files.log_path());
        let is_whole = self.check(&file)?;
        file.sync_data().map_err(StorageError::io("flush", &path))?;
        // Close the file before the rename, since the disk may close it and open it again by its old name.
        drop(file);
        self.new = None;
        let renamed = self.files.replace_log(&path).map_err(StorageError::io("rename", &path));
        if !matches!(renamed, Ok(true)) {
            self.remove_new();
            return renamed.map(|_| Outcome::Deleted);
        }
        let dir = self.files.dir();
        self.files.disk().sync_dir(dir).map_err(StorageError::io("flush", dir))?;
        Ok(Outcome::Replaced { is_whole })
    }

    /// Reads back and validates a repaired segment file. The file combines batches from another replica with batches
    /// from the damaged local file. Fails if a batch from the other replica is invalid. Returns whether the local
    /// batches are valid too.
    fn check(&self, file: &Arc<dyn DiskFile>) -> Result<bool, StorageError> {
        let path = temporary_path(&self.files.log_path());
        let DamagedRange { segment: name, first_index, position, first_offset, .. } = self.rotten;
        let walk = |walker: &mut Walker, behind: RaftIndex| -> Result<bool, StorageError> {
            while walker.index < behind {
                match walker.step().map_err(StorageError::io("read", &path))? {
                    Step::Batch { .. } => {}
                    // A newer program wrote this batch, and it is whole. This version cannot read on from here.
                    Step::Newer { .. } => return Ok(true),
                    Step::Clean | Step::Bad { .. } => return Ok(false),
                }
            }
            Ok(true)
        };
        let end = position + self.rotten.bytes;
        let epoch = self.rotten.epoch_before;
        let mut pulled = Walker::new(Arc::clone(file), end, position, first_offset, first_index, epoch);
        if !walk(&mut pulled, self.rotten.last_index.next())? {
            let (position, offset) = (pulled.position, pulled.offset);
            let detail = "the bytes just written cannot be read back".to_owned();
            return Err(StorageError::Corrupt { segment: name.log_file(), position, offset, detail });
        }
        let epoch = self.files.epoch_before();
        let mut all = Walker::new(Arc::clone(file), self.view.end, 0, name.base_offset, name.first_index, epoch);
        let behind = name.first_index.plus(self.view.batches as u64);
        walk(&mut all, behind)
    }

    fn remove_new(&self) {
        // Ignore failures: the next opening removes the file.
        let _ = self.files.disk().remove_file(&temporary_path(&self.files.log_path()));
    }
}

impl Drop for Repair {
    fn drop(&mut self) {
        if self.new.take().is_some() {
            self.remove_new();
        }
    }
}
