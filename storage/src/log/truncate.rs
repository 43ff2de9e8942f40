//! Truncates a log: removes entries that a new leader has replaced by others.

use std::io;
use std::sync::Arc;

use flowstone_protocol::{RaftIndex, Timestamp};

use super::Log;
use crate::disk::OpenMode;
use crate::error::StorageError;
use crate::segment::batch_index::{BLOCK_BYTES, BLOCK_SLOTS};
use crate::segment::segment_name::SegmentName;
use crate::segment::{Active, IndexFile};

impl Log {
    /// Removes the entry `from` and all entries after it. The truncation is flushed on return, so that later appends
    /// cannot be mixed with the removed entries. After any failure the log accepts no more writes.
    ///
    /// The caller must first lower the flushed index in the hard state to below `from`, and make that durable. Without
    /// this, a crash in this function would make log recovery report the removed entries as lost.
    ///
    /// ```text
    /// before: | segment A | segment B        | segment C (active) |
    ///                          ^ from
    /// after:  | segment A | B  |     B is cut at `from` and is active again; C is removed
    /// ```
    ///
    /// # Panics
    /// Panics if the entry `from` is committed, or is not in the log. The index right after the last entry is allowed,
    /// and removes nothing.
    pub fn truncate_from(&mut self, from: RaftIndex) -> Result<(), StorageError> {
        self.check_writable()?;
        if from == self.active.end_index() {
            return Ok(());
        }
        self.cut_from(from)?;
        self.flush_cut().map_err(|error| self.poisoned_by(error))
    }

    /// Makes a flush due after which [`Self::cut_from`] does not wait for the disk, if the log needs one.
    pub fn prepare_cut(&mut self) {
        if self.depends_on_journal() || self.flushes.active_bytes() > 0 {
            self.flushes.want_own_files();
        }
    }

    /// Does what [`Self::truncate_from`] does, but leaves its flush to the next [`Self::flush_job`]. The log must be
    /// flushed before this call, and nothing may be appended until that job is done.
    ///
    /// # Panics
    /// Panics if the entry `from` is committed, or is not in the log.
    pub fn cut_from(&mut self, from: RaftIndex) -> Result<(), StorageError> {
        self.check_writable()?;
        assert!(
            from > self.committed && from >= self.first_index() && from <= self.last_index(),
            "cannot truncate from {from}: committed {}, first {}, last {}",
            self.committed,
            self.first_index(),
            self.last_index(),
        );
        self.cut_files(from).map_err(|error| self.poisoned_by(error))?;
        self.assert_boundaries();
        Ok(())
    }

    fn cut_files(&mut self, from: RaftIndex) -> Result<(), StorageError> {
        self.end_key()?;
        while self.active.name.first_index > from {
            // The previous segment becomes active again.
            let slots = self.all_slots_of_newest_sealed()?;
            let Some(before) = self.sealed.pop_back() else { break };
            before.files.retire();
            // The handle that readers use is read-only, so it cannot be written.
            let log = match self.flushes.written(before.name) {
                Some(log) => Arc::clone(log),
                None => {
                    let path = before.name.log_path(&self.dir);
                    self.disk.open(&path, OpenMode::ReadWrite).map_err(StorageError::io("open", &path))?
                }
            };
            let reopened = Active {
                name: before.name,
                log,
                // Set by `cut_index` below, once it is known how much of the segment stays.
                index_file: IndexFile::Off,
                end: before.bytes,
                zeroed_to: before.bytes,
                allocated_to: before.bytes,
                born: None,
                // The time is unknown now: retention uses the records' timestamps alone.
                written_at: Timestamp::NONE,
                slots,
                own_from: before.own_from,
                map: before.map,
            };
            let gone = std::mem::replace(&mut self.active, reopened);
            self.flushes.forget(|name| name == before.name);
            // The removal must be durable, too.
            self.flushes.note_dir_changed();
            self.remove_segment_files(gone.name)?;
        }
        let keep = (from.get() - self.active.name.first_index.get()) as usize;
        let cut = self.active.slots[keep];
        let path = self.active.name.log_path(&self.dir);
        let end = u64::from(cut.position);
        self.active.log.set_len(end).map_err(StorageError::io("cut", &path))?;
        self.flushes.want_own_files();
        self.cut_index(keep)?;
        self.end_offset = cut.base_offset(self.active.name.base_offset);
        self.active.slots.truncate(keep);
        self.active.end = end;
        self.active.zeroed_to = end;
        self.active.allocated_to = end;
        self.active.map = None;
        self.reserved_bytes = 0;
        self.index_blocks.clear();
        self.epochs.truncate_from(from);
        self.tail.truncate_from(from);
        self.flushes.note_truncated(from);
        Ok(())
    }

    /// Truncates the active segment's index file. Keeps the first `keep` index entries, rounded down to
    /// whole blocks. If the later entries stayed in the file, recovery would trust them although their batches were
    /// truncated.
    fn cut_index(&mut self, keep: usize) -> Result<(), StorageError> {
        let path = self.active.name.index_path(&self.dir);
        self.active.index_file = match self.disk.open(&path, OpenMode::ReadWrite) {
            Ok(file) => {
                let blocks = keep / BLOCK_SLOTS;
                let mut cut = || {
                    let len = file.len()?;
                    let kept = (blocks * BLOCK_BYTES) as u64;
                    if len > kept {
                        file.set_len(kept)?;
                        self.flushes.note_index_cut();
                    }
                    Ok(len.min(kept) as usize / BLOCK_BYTES)
                };
                let blocks = cut().map_err(StorageError::io("cut", &path))?;
                IndexFile::Written { blocks }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => IndexFile::None,
            Err(error) => return Err(StorageError::io("open", &path)(error)),
        };
        Ok(())
    }

    pub(crate) fn remove_segment_files(&self, name: SegmentName) -> Result<(), StorageError> {
        for path in [name.log_path(&self.dir), name.index_path(&self.dir)] {
            match self.disk.remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(StorageError::io("remove", &path)(error));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
