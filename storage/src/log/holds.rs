//! Measures the part of a log that a queue keeps from retention and compaction.

use flowstone_protocol::{Offset, Timestamp};

use super::Log;
use super::retention::RetentionConfig;
use crate::catalog::ArchivedObject;

impl Log {
    /// Returns whether the log has a record at `from` or later; true if an index cannot be read. An estimate could keep
    /// an empty queue full, so this may wait for the disk, once for each sealed segment.
    pub fn may_have_records_from(&mut self, from: Offset) -> bool {
        from < self.end_offset && !self.records_end_below(self.end_offset).is_ok_and(|end| end <= Some(from))
    }

    /// Returns the size of the log from `from` to its end, also of offloaded batches. Returns 0 if that part has no
    /// record. The share of the first object or sealed segment may be an estimate.
    pub fn held_bytes(&mut self, from: Offset) -> u64 {
        if !self.may_have_records_from(from) {
            return 0;
        }
        let from = from.max(self.log_start);
        let Some(archived_to) = self.catalog.end().filter(|_| from < self.oldest_segment().base_offset) else {
            return self.bytes_from(from);
        };
        let local = self.bytes_from(archived_to);
        self.catalog.objects_from(from).iter().map(|object| share_from(object, from)).fold(local, u64::saturating_add)
    }

    /// Returns how many of the bytes from `from` on retention would delete at `now`.
    pub fn expired_bytes(&mut self, from: Offset, retention: &RetentionConfig, now: Timestamp) -> u64 {
        let target = self.retention_target(retention, now).filter(|target| *target > from);
        target.map_or(0, |target| self.held_bytes(from).saturating_sub(self.held_bytes(target)))
    }

    /// Returns by how many bytes the uncompacted part has grown beyond the share at which a pass is due. Only the bytes
    /// from `from` on count.
    pub fn uncompacted_excess(&mut self, from: Offset) -> u64 {
        let Some(config) = self.config.compaction else { return 0 };
        let dirty = self.held_bytes(self.clean_to().max(self.catalog.clean_to()));
        let clean = self.held_bytes(self.log_start).saturating_sub(dirty);
        let per_mille = u64::from(config.dirty_per_mille_min.min(999));
        let usual = clean.saturating_mul(per_mille) / (1_000 - per_mille);
        dirty.saturating_sub(usual).min(self.held_bytes(from))
    }
}

/// Returns the size of an object's batches from `from` on, assuming that all its offsets have equal sizes.
fn share_from(object: &ArchivedObject, from: Offset) -> u64 {
    if from <= object.first() {
        return object.index_position;
    }
    let offsets = |first: Offset| u128::from(object.end.get().abs_diff(first.get()));
    (u128::from(object.index_position) * offsets(from) / offsets(object.first()).max(1)) as u64
}
