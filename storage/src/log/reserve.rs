//! Reserves disk space for new log entries before they are proposed to Raft.

use std::sync::atomic::Ordering;

use super::Log;
use super::config::SEGMENT_OFFSETS_MAX;
use crate::disk::is_disk_full;
use crate::error::{StorageError, names_full_disk};
use crate::segment::SEGMENT_BYTES_MAX;

/// Minimum number of zero bytes that a log writes to its segment file ahead of future appends. The value is small, so
/// that a log with few appends uses little disk space.
pub(super) const ZERO_AHEAD_BYTES_MIN: u64 = 16 << 10;
/// Maximum number of bytes of disk space that a log preallocates in one step.
const ALLOCATE_BYTES_MAX: u64 = 8 << 20;
/// All logs together preallocate about this part of the free disk space. A log that goes idle keeps what it has, so
/// the part is too small to matter.
const FREE_PARTS: u64 = 32;

impl Log {
    /// Reserves disk space for appending `bytes` bytes. Reservations made since the last append add up.
    ///
    /// Fails with [`StorageError::DiskFull`] if the disk's free space would fall below the minimum given by
    /// [`headroom_on`](super::LogConfig::headroom_on). The log still accepts later writes after this failure.
    pub fn reserve(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.reserve_leaving(bytes, self.config.headroom_on(&*self.disk))
    }

    /// Reserves disk space like [`Self::reserve`], but may use the emergency reserve that is normally kept free. Used
    /// for control batches and internal topics, because these must be writable in order to free space on a full disk.
    pub fn reserve_privileged(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.reserve_leaving(bytes, 0)
    }

    /// Returns whether the log refuses writes because a write or a flush found no disk space in spite of a reservation.
    pub fn ran_out_of_space(&self) -> bool {
        self.poison.as_deref().is_some_and(|cause| names_full_disk(cause))
    }

    fn reserve_leaving(&mut self, bytes: usize, headroom: u64) -> Result<(), StorageError> {
        self.check_writable()?;
        let reserved = self.reserved_bytes + bytes as u64;
        let too_long = self.active.end + reserved > self.segment_bytes()
            || self.active.slots.len() >= self.config.segment_batches_max as usize
            || self.end_offset.get() - self.active.name.base_offset.get() >= SEGMENT_OFFSETS_MAX as i64;
        if !self.active.slots.is_empty() && too_long {
            // Begin a new segment now: a failure here is harmless, while a failure in the append is not.
            self.roll(0).map_err(|error| self.as_disk_full(error, reserved))?;
        }
        if self.active.log.is_copy_on_write() {
            // Overwriting the zeros after the log's end takes new space, so every reservation checks the free space.
            self.active.allocated_to = self.active.end;
        }
        let need_to = self.active.end + reserved;
        if need_to > self.active.allocated_to {
            self.allocate_disk_space(need_to, headroom)?;
        }
        self.reserved_bytes = reserved;
        Ok(())
    }

    pub(super) fn allocate_disk_space(&mut self, need_to: u64, headroom: u64) -> Result<(), StorageError> {
        let needed = need_to - self.active.end;
        let full = |available| StorageError::DiskFull {
            path: self.dir.to_path_buf(),
            needed_bytes: needed + headroom,
            available_bytes: available,
        };
        let available =
            self.disk.available_bytes(&self.dir).map_err(StorageError::io("get free space of", &self.dir))?;
        // Disk space that was allocated before does not count as available.
        let new = need_to - self.active.allocated_to.max(self.active.end);
        if available < new.saturating_add(headroom) {
            return Err(full(available));
        }
        // Allocate more than needed, so that this happens rarely: as much as the segment holds already, so that small
        // logs stay small.
        let spare = need_to.clamp(ZERO_AHEAD_BYTES_MIN, ALLOCATE_BYTES_MAX).min(self.share_of(available));
        let from = self.active.allocated_to.max(self.active.zeroed_to);
        // The extra part must not use the space kept free, even if the needed part may.
        let unkept = available.saturating_sub(self.config.headroom_on(&*self.disk));
        let generous = (need_to + spare).min(self.segment_bytes()).min(from.saturating_add(unkept)).max(need_to);
        for target in [generous, need_to] {
            if target <= from {
                self.active.allocated_to = from;
                return Ok(());
            }
            match self.active.log.allocate(from, target - from) {
                Ok(true) => {
                    self.active.allocated_to = target;
                    return Ok(());
                }
                // This file system cannot allocate ahead. The check of available space above has to be enough.
                Ok(false) => return Ok(()),
                Err(error) if is_disk_full(&error) => {}
                Err(error) => {
                    return Err(StorageError::io("allocate space for", &self.active.name.log_path(&self.dir))(error));
                }
            }
        }
        Err(full(available))
    }

    /// Returns how many bytes this log may preallocate on a disk with `available` free bytes.
    pub(super) fn share_of(&self, available: u64) -> u64 {
        available / FREE_PARTS / self.disk.open_logs().load(Ordering::Relaxed).max(1) as u64
    }

    pub(super) fn as_disk_full(&self, error: StorageError, needed_bytes: u64) -> StorageError {
        if !error.is_disk_full() {
            return error;
        }
        let available_bytes = self.disk.available_bytes(&self.dir).unwrap_or(0);
        StorageError::DiskFull { path: self.dir.to_path_buf(), needed_bytes, available_bytes }
    }

    pub(super) fn segment_bytes(&self) -> u64 {
        self.config.segment_bytes.min(SEGMENT_BYTES_MAX)
    }
}
