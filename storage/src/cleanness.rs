//! [`Cleanness`]: how far the records of a log, a copy or an archive are compacted.

use flowstone_protocol::Offset;

/// The offsets up to which a log, or a part of a log, is compacted.
///
/// Combining parts of two replicas' logs could bring back a deleted record. This happens if one part still has the
/// record, and the other part has already dropped the record's tombstone. Combining is safe if each part's `dropped_to`
/// is at most the other part's `clean_to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cleanness {
    /// Offset up to which the log is compacted. Below it, compaction has removed all superseded records. A record is
    /// superseded if a later record or tombstone has the same key.
    pub clean_to: Offset,
    /// Offset below which tombstones and transaction markers may have been removed because of their age.
    pub dropped_to: Offset,
}

impl Cleanness {
    /// Returns the compaction progress to assume for a log range without records: compacted up to the offset `end`,
    /// with no tombstones removed.
    pub(crate) fn of_nothing(end: Offset) -> Self {
        Self { clean_to: end, dropped_to: Offset::ZERO }
    }

    /// Returns the compaction progress of a log that is assembled from two ranges. `self` is the progress of the first
    /// range. `other` is the progress of the second range, which ends at the offset `end`.
    pub(crate) fn and(self, other: Self, end: Offset) -> Self {
        Self { clean_to: self.clean_to.min(other.clean_to), dropped_to: self.dropped_to.max(other.dropped_to.min(end)) }
    }
}
