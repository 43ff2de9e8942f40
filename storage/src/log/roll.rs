//! Closes the active segment and begins the next one.

use std::sync::{Arc, OnceLock};

use flowstone_protocol::Timestamp;

use super::Log;
use crate::disk::{DiskFile, OpenMode};
use crate::error::StorageError;
use crate::log::retention::RetentionConfig;
use crate::segment::batch_index::{BLOCK_SLOTS, blocks_of, write_blocks};
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::SealedFiles;
use crate::segment::{Active, IndexFile, Sealed, first_timestamp};

impl Log {
    pub(super) fn is_old(&mut self, now: Timestamp) -> bool {
        let Some(born) = &mut self.active.born else { return false };
        // If the clock was ahead and is right again, the segment would stay open for as long as the clock was ahead.
        *born = (*born).min(now);
        let born = *born;
        self.config.segment_age.is_some_and(|age| !self.active.slots.is_empty() && born.after(age) <= now)
    }

    /// Rolls the active segment if it is older than `LogConfig::segment_age`, so that retention works on an idle log.
    /// Also rolls a segment whose records have all expired. Returns whether the segment was rolled. A failed roll, for
    /// example on a full disk, is retried by the next call.
    pub fn roll_if_due(&mut self, retention: &RetentionConfig, now: Timestamp) -> Result<bool, StorageError> {
        self.roll_if_due_by(retention, now, now)
    }

    /// Like [`Self::roll_if_due`], but records expire by `earliest`, the time on the earliest clock of the cluster.
    pub fn roll_if_due_by(
        &mut self,
        retention: &RetentionConfig,
        now: Timestamp,
        earliest: Timestamp,
    ) -> Result<bool, StorageError> {
        self.check_writable()?;
        // If nothing lies above the log start, it need not move for the segment to be deleted.
        let is_spent = self.log_start == self.end_offset && self.is_active_spent();
        let is_expired = is_spent || self.is_active_expired_by(retention, now, earliest);
        if !self.is_old(now) && !is_expired {
            return Ok(false);
        }
        self.roll_unless_it_fails(0)
    }

    /// Rolls the active segment regardless of its size, unless it is empty. Used before a repair or a requested
    /// compaction, because both work only on sealed segments. Returns whether the segment was closed. After a failure,
    /// for example on a full disk, this can be called again.
    pub fn seal(&mut self) -> Result<bool, StorageError> {
        self.check_writable()?;
        if self.active.slots.is_empty() {
            return Ok(false);
        }
        self.roll_unless_it_fails(0)
    }

    /// Tries to roll to a new segment, and returns whether that succeeded. `bytes` is the disk space to preallocate for
    /// the new segment. After a failed roll the old segment stays active. Returns an error only if the failure left the
    /// log unwritable.
    pub(super) fn roll_unless_it_fails(&mut self, bytes: u64) -> Result<bool, StorageError> {
        let Err(error) = self.roll(bytes) else {
            self.is_roll_overdue = false;
            return Ok(true);
        };
        if self.is_poisoned() {
            return Err(error);
        }
        if !std::mem::replace(&mut self.is_roll_overdue, true) {
            let segment = self.active.name.log_path(&self.dir);
            tracing::warn!(path = %segment.display(), %error, "cannot roll to a new segment: the old one stays active");
        }
        Ok(false)
    }

    /// Seals the active segment and starts a new one, preallocating `bytes` for pending appends. After a failure the
    /// new segment's file is removed, so that the log is unchanged. If that removal fails too, the log refuses further
    /// writes.
    pub(super) fn roll(&mut self, bytes: u64) -> Result<(), StorageError> {
        if self.active.zeroed_to > self.active.end || self.active.allocated_to > self.active.end {
            let path = self.active.name.log_path(&self.dir);
            self.active.log.set_len(self.active.end).map_err(StorageError::io("cut", &path))?;
            self.active.zeroed_to = self.active.end;
            self.active.allocated_to = self.active.end;
        }
        // Creating the file must be the last step that may fail: a file of a new segment means that nothing more was
        // appended to the one before.
        let name = SegmentName::of_raft(self.end_offset, self.active.end_index());
        let mut next = self.create_segment(name)?;
        // Allocate before the index takes disk space. If the file system cannot allocate, a later write will fail
        // instead.
        if matches!(next.log.allocate(0, bytes), Ok(true)) {
            next.allocated_to = bytes;
        }
        self.write_index_blocks(true);
        let closed = std::mem::replace(&mut self.active, next);
        self.flushes.note_sealed(closed.name, Arc::clone(&closed.log));
        self.journaled.drop_copy();
        if let Some(previous) = self.sealed.back_mut() {
            previous.map = None;
        }
        let files = self.sealed_files(closed.name, closed.end, closed.slots.len(), Some(Arc::clone(&closed.log)));
        self.sealed.push_back(Sealed {
            name: closed.name,
            end_offset: self.end_offset,
            end_index: closed.end_index(),
            bytes: closed.end,
            batches: closed.slots.len(),
            records: closed.records(),
            max_timestamp: closed.max_timestamp(),
            records_end: OnceLock::from(closed.records_end(self.end_offset)),
            first_timestamp: OnceLock::from(first_timestamp(&closed.slots).unwrap_or(closed.max_timestamp())),
            ahead_for: self.ahead.as_mut().and_then(|ahead| ahead.active_for.take()),
            files,
            own_from: closed.own_from,
            map: closed.map,
        });
        Ok(())
    }

    pub(crate) fn sealed_files(
        &self,
        name: SegmentName,
        bytes: u64,
        batches: usize,
        log: Option<Arc<dyn DiskFile>>,
    ) -> Arc<SealedFiles> {
        let epoch_before = self.epochs.before(name.first_index);
        let (disk, dir) = (Arc::clone(&self.disk), Arc::clone(&self.dir));
        Arc::new(SealedFiles::new(disk, dir, name, bytes, batches, epoch_before, log))
    }

    /// Creates an empty segment. An existing file with the same name is removed first: it is a leftover of a failed
    /// attempt and holds no entry of this log.
    fn create_segment(&mut self, name: SegmentName) -> Result<Active, StorageError> {
        let path = name.log_path(&self.dir);
        self.remove_segment_files(name)?;
        let log = match self.disk.open(&path, OpenMode::CreateNew) {
            Ok(log) => log,
            Err(error) => {
                // Remove the file, whether it was created or not. Otherwise a later opening could find it while the
                // active segment holds batches with the same indexes. Flush the directory too, since a power failure
                // could keep the creation and lose the removal.
                self.flushes.note_dir_changed();
                self.remove_segment_files(name).map_err(|error| self.poisoned_by(error))?;
                return Err(StorageError::io("create", &path)(error));
            }
        };
        Ok(Active {
            name,
            log,
            index_file: IndexFile::None,
            slots: Vec::new(),
            end: 0,
            zeroed_to: 0,
            allocated_to: 0,
            born: None,
            written_at: Timestamp::NONE,
            own_from: 0,
            map: None,
        })
    }

    pub(super) fn index_blocks_written(&self) -> usize {
        match &self.active.index_file {
            IndexFile::None => 0,
            IndexFile::Written { blocks } => *blocks,
            IndexFile::Off => usize::MAX,
        }
    }

    /// Writes the full index blocks of the active segment that are not in its index file yet. If `all` is set, also
    /// writes the last, partial block. A failed write is only logged: the index is rebuilt when the log is next opened.
    pub(crate) fn write_index_blocks(&mut self, all: bool) {
        let written = self.index_blocks_written();
        let slots = &self.active.slots;
        let want = if all { blocks_of(slots.len()) } else { slots.len() / BLOCK_SLOTS };
        if written >= want {
            return;
        }
        let path = self.active.name.index_path(&self.dir);
        let write = || {
            let mode = match self.active.index_file {
                IndexFile::Written { .. } => OpenMode::ReadWrite,
                IndexFile::None | IndexFile::Off => OpenMode::CreateNew,
            };
            write_blocks(&*self.disk.open(&path, mode)?, self.active.name, slots, written..want)
        };
        self.active.index_file = match write() {
            // A partial block is written again once it is full.
            Ok(()) => IndexFile::Written { blocks: want.min(slots.len() / BLOCK_SLOTS) },
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot write an index: it will be rebuilt when opened");
                IndexFile::Off
            }
        };
    }
}
