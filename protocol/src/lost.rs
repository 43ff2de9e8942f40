//! The offsets whose records a partition is known to have lost. `docs/internals/lost-records.md` has the design.
//!
//! ```text
//!   a hole:      | records | first ... end | records       the offsets stay empty
//!   a lost end:  | records | first: new records            an unknown number of records was there before
//! ```

mod range;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use self::range::{LossCause, LostRange};
use crate::{Offset, PartitionId, Timestamp, pb};

/// Maximum number of ranges of a partition. Beyond it, the lowest ones become one of the cause [`LossCause::Merged`].
pub const RANGES_MAX: usize = 64;
/// With a partition's number, the name of the read-only topic setting that shows its ranges to Kafka's clients.
pub const SETTING_PREFIX: &str = "flowstone.lost.offsets.";

/// The lost ranges of one partition, sorted by their first offsets. Those of different losses may overlap. Cheap to
/// clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostRanges(Arc<[LostRange]>);

impl LostRanges {
    /// Returns the ranges in order.
    pub fn iter(&self) -> impl Iterator<Item = LostRange> + '_ {
        self.0.iter().copied()
    }

    /// Returns whether the partition has no known loss.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether `offset` is in a hole.
    pub fn contains(&self, offset: Offset) -> bool {
        self.iter().any(|range| range.offsets().contains(&offset))
    }

    /// Returns whether adding `range` would change nothing.
    pub fn has(&self, range: LostRange) -> bool {
        self.iter().any(|known| known.covers(range)) && !self.iter().any(|known| range.acknowledges(known))
    }

    /// Adds ranges. A range that is known already only passes its acknowledgement on.
    #[must_use]
    pub fn with(&self, ranges: impl IntoIterator<Item = LostRange>) -> Self {
        let mut all = self.0.to_vec();
        for mut new in ranges {
            for known in &mut all {
                known.is_acknowledged |= new.acknowledges(*known);
            }
            if all.iter().any(|known| known.covers(new)) {
                continue;
            }
            while let Some(position) = all.iter().position(|known| known.continues(new)) {
                new = new.spanning(all.remove(position));
            }
            all.insert(all.partition_point(|known| known.first <= new.first), new);
            if all.len() > RANGES_MAX {
                let lowest = all.remove(0);
                all[0] = LostRange { cause: LossCause::Merged, ..lowest.spanning(all[0]) };
            }
        }
        Self(all.into())
    }

    /// Returns the ranges of a log that now ends at `end`.
    #[must_use]
    pub fn up_to(&self, end: Offset) -> Self {
        Self(self.iter().filter_map(|range| range.within(Offset::ZERO..end)).collect())
    }

    /// Returns the same ranges, all acknowledged.
    #[must_use]
    pub fn acknowledged(&self) -> Self {
        Self(self.iter().map(|range| LostRange { is_acknowledged: true, ..range }).collect())
    }

    /// Returns the ranges that a mirror must store before it appends a copier's request.
    pub fn news_in(&self, request: &pb::AppendCopiedRequest, high_watermark: Offset, now: Timestamp) -> Vec<LostRange> {
        let expected = Offset::new(request.expected_offset);
        // The append will be refused. Another copier may have brought the records before the source lost them.
        if expected < high_watermark {
            return Vec::new();
        }
        let skipped = LostRange::hole(expected..Offset::new(request.skipped_to), LossCause::Skip, now);
        let told = request.lost.iter().take(RANGES_MAX).filter_map(LostRange::from_pb);
        told.chain(skipped.filter(|_| !request.batches.is_empty())).filter(|range| !self.has(*range)).collect()
    }

    /// Converts the ranges for a message.
    pub fn to_pb(&self) -> Vec<pb::LostRange> {
        self.iter().map(LostRange::to_pb).collect()
    }

    /// Reverses [`Self::to_pb`]. Returns `None` if a range is malformed, or if they are too many or out of order.
    pub fn from_pb(ranges: &[pb::LostRange]) -> Option<Self> {
        Self::checked(ranges.iter().map(LostRange::from_pb))
    }

    /// Returns the name and the value of the setting that shows the ranges. The value has
    /// `FIRST/END/CAUSE/TIME_MS/IS_ACKNOWLEDGED` for each, separated by `;`. `END` is empty for a lost end.
    pub fn setting(&self, partition: PartitionId) -> (String, String) {
        let ranges: Vec<String> = self.iter().map(LostRange::to_text).collect();
        (format!("{SETTING_PREFIX}{partition}"), ranges.join(";"))
    }

    /// Parses the value of [`Self::setting`]. Returns `None` if it is malformed.
    pub fn from_setting(value: &str) -> Option<Self> {
        Self::checked(value.split_terminator(';').map(LostRange::from_text))
    }

    fn checked(ranges: impl Iterator<Item = Option<LostRange>>) -> Option<Self> {
        let all: Arc<[LostRange]> = ranges.take(RANGES_MAX + 1).collect::<Option<_>>()?;
        (all.len() <= RANGES_MAX && all.is_sorted_by_key(|range| range.first)).then_some(Self(all))
    }
}
