//! Decides which offsets a partition skips after it has lost the end of its log.
//!
//! ```text
//!   before   0 ... kept end ..... known offset ..... unknown end
//!   after    | kept | a lost hole | new records
//! ```

use flowstone_basics::levels::gates;
use flowstone_protocol::lost::{LossCause, LostRange};
use flowstone_protocol::{Offset, Timestamp};

use super::table::{MetadataTable, Topic};
use crate::producers::SKIPPED_OFFSETS_MAX;

/// Returns whether new records of `topic` get offsets behind those of lost ones in the cluster `table`. An internal
/// topic has no lost ranges, and a mirror gets the same records at the same offsets again.
pub fn skips_lost_offsets(table: &MetadataTable, topic: &Topic) -> bool {
    gates::SKIPPED_OFFSETS.is_open_at(table.feature_level()) && !topic.internal && topic.live_mirror().is_none()
}

/// Returns the offset at which a log continues that ends at `end`, although it is known to have reached `known`.
pub fn continues_at(end: Offset, known: Offset) -> Offset {
    known.clamp(end, end.plus(SKIPPED_OFFSETS_MAX))
}

/// Returns what a recovery loses at the end of such a log. It may have been longer than anybody knows, so a lost end
/// follows the hole.
pub fn lost_end(end: Offset, known: Offset, now: Timestamp) -> Vec<LostRange> {
    let next = continues_at(end, known);
    let hole = LostRange::hole(end..next, LossCause::Recovery, now);
    hole.into_iter().chain([LostRange::end_at(next, LossCause::Recovery, now)]).collect()
}
