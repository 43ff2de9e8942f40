//! Retention: how long records are kept. The leader proposes a new log start, and every replica applies it. Each
//! replica removes its own files once its durable checkpoint no longer needs them.

use std::time::Duration;

use flowstone_protocol::{Offset, RaftIndex, Timestamp};

use crate::checkpoint::Checkpoint;
use crate::error::StorageError;
use crate::log::Log;
use crate::log::age::age;
use crate::segment::Sealed;

/// Grace period after the last append, during which retention does not expire the active segment. If the retention time
/// is shorter, that time is used instead. The grace period lets consumers read records with old timestamps whose
/// arrival is not known, as at feature level 6. The value equals Kafka's retention check interval.
const READABLE_FOR_MIN: Duration = Duration::from_secs(5 * 60);

/// Retention limits of a topic. A limit that is `None` does not apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetentionConfig {
    /// Age after which records may be deleted. It is counted from a record's timestamp, or from its arrival if that is
    /// later. Only whole segments are deleted.
    pub time: Option<Duration>,
    /// Retention size in bytes. The oldest segment may be deleted if the rest of the log is at least this large.
    pub bytes: Option<u64>,
}

impl RetentionConfig {
    /// Returns whether the oldest records may be deleted, given their age and the size of all that would remain.
    pub(super) fn allows_deleting(&self, age: Duration, remaining_bytes: u64) -> bool {
        self.time.is_some_and(|time| age > time) || self.bytes.is_some_and(|kept| remaining_bytes >= kept)
    }
}

impl Log {
    /// Returns the new log start offset that retention requires; `None` if the log start need not advance. Retention
    /// deletes only whole sealed segments whose entries are committed. In an offloaded log it begins with whole
    /// objects.
    ///
    /// The caller proposes the new log start to the Raft group in a control batch. This way all replicas use the same
    /// log start, whatever their own clocks say.
    ///
    /// The log start is not moved just to delete control batches. Each move writes another control batch, so the moves
    /// would never end.
    ///
    /// A segment whose records are all below the log start is deleted regardless of its age and size.
    pub fn retention_target(&mut self, retention: &RetentionConfig, now: Timestamp) -> Option<Offset> {
        let mut target = None;
        let mut from = self.log_start;
        if let Some(end) = self.catalog.end().filter(|_| self.is_offloaded()) {
            // Each byte counts once: in its object, or else in its segment.
            let above = self.bytes_from(end);
            let objects = self.catalog.objects();
            let mut bytes = objects.iter().map(|object| object.index_position).fold(above, u64::saturating_add);
            for object in objects {
                bytes = bytes.saturating_sub(object.index_position);
                let age = age(object.max_timestamp, Some(age(object.uploaded_at, None, now)), now)
                    .min(self.arrivals.age(object.offsets(), now));
                if object.records > 0 && !retention.allows_deleting(age, bytes) {
                    return target;
                }
                if object.records > 0 || target.is_some() {
                    target = Some(object.end);
                }
            }
            from = end;
        }
        let first = self.sealed.partition_point(|segment| segment.end_offset <= from);
        let mut bytes = self.sealed.iter().skip(first).map(|segment| segment.bytes).sum::<u64>() + self.active.end;
        for number in first..self.sealed.len() {
            let segment = &self.sealed[number];
            let (end_offset, segment_bytes, records) = (segment.end_offset, segment.bytes, segment.records);
            if end_offset > self.high_watermark {
                return target;
            }
            let age = self.age_of(segment, now);
            let may_go = retention.allows_deleting(age, bytes - segment_bytes) || self.is_spent(number);
            if records > 0 && !may_go {
                return target;
            }
            bytes -= segment_bytes;
            if records > 0 || target.is_some() {
                target = Some(end_offset);
            }
        }
        let is_all_committed = self.end_offset == self.high_watermark;
        let is_spent = is_all_committed && self.is_active_spent();
        if is_spent && self.end_offset > self.log_start { Some(self.end_offset) } else { target }
    }

    /// Returns whether retention or offloading may have work to do: the log has sealed or offloaded segments, or its
    /// active segment may be due to roll or expire.
    pub fn may_retain(&self, retention: &RetentionConfig, now: Timestamp) -> bool {
        let is_due = |born: Timestamp| {
            // If the clock was ahead, closing the segment corrects `born`.
            born > now || self.config.segment_age.is_some_and(|age| born.after(age) <= now)
        };
        !self.sealed.is_empty()
            || self.active.born.is_some_and(is_due)
            || self.active.max_timestamp() > now
            || self.arrivals.is_ahead(now)
            || self.is_active_expired(retention, now)
            || self.is_active_spent()
            || self.has_archived_work()
    }

    /// Returns whether the active segment has expired. All its records must be older than the retention time. Its last
    /// append must be older than the retention time or `READABLE_FOR_MIN`, whichever is shorter.
    pub(crate) fn is_active_expired(&self, retention: &RetentionConfig, now: Timestamp) -> bool {
        self.is_active_expired_by(retention, now, now)
    }

    /// Like [`Self::is_active_expired`], but takes the records' age at the time `earliest`.
    pub(crate) fn is_active_expired_by(
        &self,
        retention: &RetentionConfig,
        now: Timestamp,
        earliest: Timestamp,
    ) -> bool {
        let ahead_for = self.ahead.as_ref().and_then(|ahead| ahead.active_for);
        let since_arrival = self.arrivals.age(self.active.name.base_offset..self.end_offset, earliest);
        let record_age = age(self.active.max_timestamp(), ahead_for, earliest).min(since_arrival);
        let there_for = age(self.active.written_at, None, now);
        let is_expired = |time: Duration| record_age > time && there_for > time.min(READABLE_FOR_MIN);
        self.active.records() > 0 && retention.time.is_some_and(is_expired)
    }

    /// Returns whether the active segment has records and all of them are below the log start.
    pub(crate) fn is_active_spent(&self) -> bool {
        self.active.name.base_offset < self.log_start
            && self.active.records_end(self.end_offset).is_some_and(|end| end <= self.log_start)
    }

    /// Applies a log-start control batch: readers get no records below `offset` from now on. Never moves the log start
    /// back, nor beyond the high watermark. Objects below it leave the catalog.
    pub fn set_log_start(&mut self, offset: Offset) {
        self.lacks_first_segments &= offset < self.log_start;
        self.log_start = self.log_start.max(offset.min(self.high_watermark));
        self.catalog.trim(self.log_start);
        self.arrivals.trim(self.log_start);
    }

    /// Returns whether segments below the log start were missing when the log was opened, although no entry is known
    /// to have deleted their records. An entry that sets this log start, or a higher one, ends that.
    pub fn lacks_first_segments(&self) -> bool {
        self.lacks_first_segments
    }

    /// Deletes the old segments that the newest durable checkpoint no longer needs, and returns how many were deleted.
    /// A segment is not needed if all its offsets are below the checkpoint's log start and the checkpoint covers all
    /// its entries.
    ///
    /// The log may keep an older checkpoint as a fallback. The fallback is deleted too if it needs one of the deleted
    /// segments. If the call fails, the next call deletes the remaining segments.
    pub fn delete_segments_below_checkpoint(&mut self) -> Result<usize, StorageError> {
        let is_unneeded = |segment: &&Sealed| {
            segment.end_offset <= self.checkpoint.log_start
                && segment.end_index <= self.checkpoint.applied.next()
                && !self.flushes.needs(segment.name)
        };
        let count = self.sealed.iter().take_while(is_unneeded).count();
        self.delete_oldest(count)?;
        Ok(count)
    }

    /// Deletes the first `count` sealed segments, which the durable checkpoint must cover.
    pub(super) fn delete_oldest(&mut self, count: usize) -> Result<(), StorageError> {
        let Some(last) = count.checked_sub(1).map(|last| &self.sealed[last]) else { return Ok(()) };
        // A checkpoint with a catalog is refused if segments are missing that it does not know to be gone.
        let is_useless = |spare: &mut RaftIndex| last.end_index > spare.next() || self.checkpoint.catalog.is_in_use();
        if let Some(spare) = self.spare_checkpoint.take_if(is_useless) {
            // Ignore failures: the next opening finds that the file is not usable.
            let _ = self.disk.remove_file(&self.dir.join(Checkpoint::file_name(spare)));
        }
        // A segment with a flushed entry has a durable name. That is the usual case, and the shard need not wait then.
        let is_successor_durable = last.end_index <= self.flushed_index();
        if !is_successor_durable && self.flushes.is_dir_unsure() {
            // Without this flush, a power failure could keep these removals and lose newer segments.
            self.disk.sync_dir(&self.dir).map_err(StorageError::io("flush", &self.dir))?;
        }
        for _ in 0..count {
            let name = self.sealed[0].name;
            // Retire the files first, so that no repair and no rebuilt index creates files with these names again.
            self.sealed[0].files.retire();
            self.flushes.forget(|other| other == name);
            self.remove_segment_files(name)?;
            self.compaction.cleaned_segments -= usize::from(name.is_cleaned());
            self.sealed.pop_front();
        }
        self.forget_deleted_epochs();
        let first = self.oldest_segment().first_index;
        self.index_blocks.retain(|((segment, _), _)| *segment >= first);
        Ok(())
    }

    /// Forgets the epochs of which neither a segment nor an object has a readable offset.
    pub(crate) fn forget_deleted_epochs(&mut self) {
        let archived_from = (!self.checkpoint.catalog.is_empty()).then_some(self.checkpoint.log_start);
        self.epochs.forget_before(self.oldest_segment().first_index, archived_from);
    }
}
