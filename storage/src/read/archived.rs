//! Reads of offsets whose segments are offloaded. The log only names the object: the caller loads it from the archive.

use flowstone_protocol::Offset;

use crate::catalog::ArchivedObject;
use crate::cleanness::Cleanness;
use crate::log::Log;

/// Maximum number of later objects that a read names.
const FOLLOWING_MAX: usize = 4;

/// A read that the archive must serve.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchivedRead {
    /// The object that contains `from`.
    pub object: ArchivedObject,
    /// The next few objects that a sequential reader will need, for reading ahead.
    pub following: Vec<ArchivedObject>,
    /// The requested offset.
    pub from: Offset,
    /// Only batches that begin before this offset may be returned. It is above `from`, and at most the object's end.
    pub below: Offset,
    /// How far the objects were compacted when `object` was one of them.
    pub cleanness: Cleanness,
}

impl Log {
    /// Describes the read of `from..below`, where `from` is at or above the log start and below the first segment.
    pub(super) fn read_archived(&self, from: Offset, below: Offset) -> ArchivedRead {
        let Some((object, later)) = self.catalog.objects_from(from).split_first() else {
            panic!("offset {from} of {} is neither in a segment nor in an object", self.dir.display());
        };
        let first_local = self.first_local_offset();
        let following = later.iter().take(FOLLOWING_MAX).take_while(|it| it.first() < first_local).copied().collect();
        let end = later.last().unwrap_or(object).end;
        let cleanness =
            Cleanness { clean_to: self.catalog.clean_to(), dropped_to: self.catalog.cleanness().dropped_to.min(end) };
        ArchivedRead { object: *object, following, from, below: below.min(object.end), cleanness }
    }

    /// Returns the offset after the last archived record between the log start and `offset`; `None` if there is none.
    /// The result may be too high if `offset` lies inside an object.
    pub(super) fn archived_records_end_below(&self, offset: Offset) -> Option<Offset> {
        let last = self.catalog.objects().iter().rfind(|object| object.first() < offset && object.records > 0)?;
        Some(last.records_end.min(offset)).filter(|end| *end > self.log_start)
    }
}
