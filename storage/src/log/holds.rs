//! Holds: the queues for which retention waits, and the size of what they keep.

use flowstone_protocol::Offset;

use super::Log;
use crate::catalog::ArchivedObject;
use crate::read::RecordCount;

/// A queue whose unfinished records retention must not delete. The replica enforces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueHold {
    /// Id of the queue.
    pub queue: u64,
    /// Name of the queue, for errors.
    pub name: String,
    /// Generation of `start`. A stored state of the queue with a lower one is about to be replaced.
    pub generation: u64,
    /// Where the queue begins; `None` for the log start.
    pub start: Option<Offset>,
    /// Size of the held part of the log at which producers are refused.
    pub bytes_max: u64,
}

impl Log {
    /// Returns whether the log may have a record at `from` or later. Never blocks on the disk.
    pub fn may_have_records_from(&mut self, from: Offset) -> bool {
        let (from, end) = (from.max(self.log_start), self.end_offset);
        // The count of a part of an object is an estimate.
        let is_archived = || self.catalog.objects_from(from).iter().any(|it| it.records > 0 && it.records_end > from);
        from < end && (is_archived() || !matches!(self.records_between(from, end), Ok(RecordCount::Exact(0))))
    }

    /// Returns the size of the log from `from` to its end, also of offloaded batches. Returns 0 if that part has no
    /// record. Never blocks on the disk, so the share of the first object or sealed segment may be an estimate.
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
}

/// Returns the size of an object's batches from `from` on, assuming that all its offsets have equal sizes.
fn share_from(object: &ArchivedObject, from: Offset) -> u64 {
    if from <= object.first() {
        return object.index_position;
    }
    let offsets = |first: Offset| u128::from(object.end.get().abs_diff(first.get()));
    (u128::from(object.index_position) * offsets(from) / offsets(object.first()).max(1)) as u64
}
