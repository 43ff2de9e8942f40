//! Offloading: deletes local segments whose records are in the archive. Each replica decides alone.
//!
//! A segment may go once the durable checkpoint covers its entries and lists objects for all its offsets. Nothing
//! records which segments went: the local log begins where its files begin. The removals are not flushed, so a power
//! failure may keep an older segment and lose a newer one. Opening then removes the segments before the gap.

use flowstone_protocol::{Offset, RaftIndex, Timestamp};

use super::Log;
use super::age::age;
use super::retention::RetentionConfig;
use crate::catalog::{Catalog, CatalogChange};
use crate::checkpoint::Checkpoint;
use crate::error::StorageError;
use crate::segment::segment_name::SegmentName;
use crate::testing::injected_bugs::{Bug, is_injected};

/// Settings of a log whose records are copied to the archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ArchiveConfig {
    /// Limits for the local segments. Archived segments beyond them are offloaded.
    pub local: RetentionConfig,
}

impl ArchiveConfig {
    /// Returns whether segments are offloaded. If not, the archive is only a backup.
    pub fn has_local_limit(&self) -> bool {
        self.local.time.is_some() || self.local.bytes.is_some()
    }
}

/// The part of a log that is safe in a checkpoint and its objects.
#[derive(Clone, Copy, Debug)]
struct Covered {
    end_offset: Offset,
    applied: RaftIndex,
}

impl Log {
    /// Returns the catalog after all applied changes.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Applies an `Archived` entry, and returns false if the change was ignored. The log must be committed up to the
    /// entry, and must have the log start of all earlier entries. Otherwise replicas could decide differently.
    pub fn change_catalog(&mut self, change: &CatalogChange) -> bool {
        change.end().is_none_or(|end| end <= self.high_watermark) && self.catalog.apply(change, self.log_start)
    }

    /// Returns the first offset that can be read without the archive.
    pub fn first_local_offset(&self) -> Offset {
        self.log_start.max(self.oldest_segment().base_offset)
    }

    /// Returns whether some offsets at or above the log start can be read only from the archive.
    pub fn is_offloaded(&self) -> bool {
        self.oldest_segment().base_offset > self.log_start
    }

    /// Deletes the archived segments that exceed the local limits, and returns their number. With `is_disk_short`, a
    /// log that has a local limit deletes all archived segments. The active segment is closed for that if necessary.
    ///
    /// If the call fails, the next call deletes the remaining segments.
    pub fn offload(&mut self, now: Timestamp, is_disk_short: bool) -> Result<usize, StorageError> {
        let Some(local) = self.local_limits(is_disk_short) else { return Ok(0) };
        let covered = if is_injected(Bug::OffloadBeforeCheckpoint) {
            Covered { applied: self.checkpoint.applied, ..self.covered_by_next_checkpoint() }
        } else {
            self.covered()
        };
        let is_active_due = self.active.records() > 0 && (is_disk_short || self.is_active_expired(&local, now));
        if is_active_due && self.end_offset <= covered.end_offset {
            self.seal()?;
        }
        let count = self.segments_due(&local, covered, now);
        self.offload_oldest(count)?;
        Ok(count)
    }

    /// Returns whether [`Self::offload`] would delete more if the log had a newer checkpoint.
    pub fn offload_awaits_checkpoint(&self, now: Timestamp, is_disk_short: bool) -> bool {
        self.local_limits(is_disk_short).is_some_and(|local| {
            self.segments_due(&local, self.covered_by_next_checkpoint(), now)
                > self.segments_due(&local, self.covered(), now)
        })
    }

    /// Offloads the damaged `segment` and all segments before it, whatever the local limits are. Returns false, and
    /// deletes nothing, if the archive cannot replace them.
    pub fn offload_through(&mut self, segment: SegmentName) -> Result<bool, StorageError> {
        let covered = self.segments_within(self.covered());
        let at = self.sealed.iter().take(covered).position(|other| other.name == segment);
        let Some(at) = at.filter(|_| self.may_offload(&self.checkpoint.catalog)) else { return Ok(false) };
        self.offload_oldest(at + 1)?;
        Ok(true)
    }

    /// Returns whether the offsets below `offset` may be offloaded once a checkpoint has the present catalog.
    pub(crate) fn may_offload_below(&self, offset: Offset) -> bool {
        self.may_offload(&self.catalog) && offset <= self.covered_by_next_checkpoint().end_offset
    }

    /// Returns the offset and index at which a copy of this replica may begin, because the objects of the durable
    /// checkpoint have all earlier records. Returns `None` if the copy needs all segments. May wait for the disk.
    pub fn tail_start(&mut self) -> Result<Option<(Offset, RaftIndex)>, StorageError> {
        let Checkpoint { applied, end_offset_at_applied, ref catalog, .. } = *self.checkpoint;
        let is_allowed = self.config.archive.is_some_and(|it| it.has_local_limit()) && self.may_offload(catalog);
        let Some(end) = catalog.end().filter(|_| is_allowed) else { return Ok(None) };
        if end == end_offset_at_applied {
            return Ok(Some((end, applied.next())));
        }
        let (offset, index) = self.batch_at(end)?;
        Ok(index.map(|index| (offset, index)))
    }

    /// Returns whether [`Self::offload`] or retention may have work although the log has no sealed segment.
    pub(super) fn has_archived_work(&self) -> bool {
        let is_active_archived = self.active.records() > 0 && self.catalog.end() == Some(self.end_offset);
        self.is_offloaded() || (is_active_archived && self.catalog.is_needed())
    }

    /// Returns the limits by which segments are offloaded; `None` if none may be offloaded now.
    fn local_limits(&self, is_disk_short: bool) -> Option<RetentionConfig> {
        let archive = self.config.archive.filter(|it| it.has_local_limit() && self.may_offload(&self.catalog))?;
        Some(RetentionConfig { bytes: if is_disk_short { Some(0) } else { archive.local.bytes }, ..archive.local })
    }

    fn may_offload(&self, catalog: &Catalog) -> bool {
        catalog.is_needed() && !self.is_poisoned() && self.is_archive_as_clean()
    }

    fn covered(&self) -> Covered {
        Covered { end_offset: self.checkpoint.offloadable_to(), applied: self.checkpoint.applied }
    }

    fn covered_by_next_checkpoint(&self) -> Covered {
        Covered { end_offset: self.catalog.end().unwrap_or(self.log_start), applied: self.committed }
    }

    /// Returns the number of sealed segments that lie entirely in the `covered` part.
    fn segments_within(&self, covered: Covered) -> usize {
        self.sealed.partition_point(|it| it.end_offset <= covered.end_offset && it.end_index <= covered.applied.next())
    }

    /// Returns how many of the oldest segments are covered and exceed the limits.
    fn segments_due(&self, local: &RetentionConfig, covered: Covered, now: Timestamp) -> usize {
        let mut bytes = self.size_bytes();
        let mut count = 0;
        for (at, segment) in self.sealed.iter().take(self.segments_within(covered)).enumerate() {
            bytes -= segment.bytes;
            if segment.records > 0 && !local.allows_deleting(age(segment.max_timestamp, segment.ahead_for, now), bytes)
            {
                break;
            }
            // Segments without records are not worth making readers depend on the archive.
            if segment.records > 0 || count > 0 || self.is_offloaded() {
                count = at + 1;
            }
        }
        count
    }

    fn offload_oldest(&mut self, count: usize) -> Result<(), StorageError> {
        if count > 0 {
            self.remove_checkpoints_without_catalog()?;
        }
        self.delete_oldest(count)
    }

    /// Must be called before anything is offloaded.
    pub(crate) fn remove_checkpoints_without_catalog(&mut self) -> Result<(), StorageError> {
        if self.may_have_checkpoint_without_catalog && !self.is_offloaded() {
            // 1. The newest checkpoint gets damaged, and the log is opened from an older one without a catalog.
            // 2. The first segments are missing, so the log assumes that retention has deleted them.
            // 3. It raises its log start, and ignores the entries that add their objects.
            // So older checkpoints must be gone for good before the first segment is offloaded.
            self.spare_checkpoint = None;
            self.remove_older_checkpoints()?;
            self.disk.sync_dir(&self.dir).map_err(StorageError::io("flush", &self.dir))?;
            self.may_have_checkpoint_without_catalog = false;
        }
        Ok(())
    }
}
