//! The records that partitions are known to have lost, and their acknowledgement.

use flowstone_protocol::{Offset, lost, pb};
use serde::Serialize;

use super::Admin;
use crate::error::Result;

/// Offsets whose records a partition has lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LostRange {
    /// Number of the partition.
    pub partition: i32,
    /// First lost offset.
    pub first_offset: i64,
    /// Offset after the last lost one. `None` if the number of records is unknown: after a lost end, new records take
    /// the offsets from `first_offset` on.
    pub end_offset: Option<i64>,
    /// `restore`, `recovery`, `aborted` (transactions, by a recovery), `promotion`, `skip` (by a copier), `source` (of a
    /// mirror), or `merged` (several losses, with records between them). Later releases may add causes.
    pub cause: String,
    /// When the loss was stored, in milliseconds since 1970.
    pub at_ms: i64,
    /// Whether an operator has [acknowledged](Admin::acknowledge_loss) the loss.
    pub acknowledged: bool,
    /// Whether the log start is known to have passed the range. It then has no effect any more.
    pub expired: bool,
    /// For people: what is lost, such as `offsets 3 to 7`.
    pub text: String,
}

impl LostRange {
    pub(super) fn from_pb(partition: i32, ranges: Vec<pb::LostRange>, log_start: i64) -> Vec<Self> {
        let convert = |range: pb::LostRange| {
            let parsed = lost::LostRange::from_pb(&range);
            Self {
                partition,
                first_offset: range.first_offset,
                end_offset: range.end_offset,
                cause: range.cause,
                at_ms: range.at_ms,
                acknowledged: range.acknowledged,
                expired: parsed.is_some_and(|parsed| parsed.is_expired(Offset::new(log_start))),
                text: parsed.map_or_else(|| "records".to_owned(), |parsed| parsed.to_string()),
            }
        };
        ranges.into_iter().map(convert).collect()
    }
}

impl Admin {
    /// Accepts what a partition has lost so far; all partitions of the topic if `partition` is `None`. **This cannot be
    /// undone.** Keys without a record count as absent again, and [`Keys::update`](crate::Keys::update) decides on the
    /// records that are left. Histories stay incomplete, and mirrors keep the keys that may be lost.
    ///
    /// Returns the ranges that were not acknowledged before. Changes nothing with `validate_only`. Needs the permission
    /// `alter` on the topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`.
    pub async fn acknowledge_loss(
        &self,
        topic: &str,
        partition: Option<i32>,
        validate_only: bool,
    ) -> Result<Vec<LostRange>> {
        let request = pb::AcknowledgeLossRequest { topic: topic.to_owned(), partition, validate_only };
        let partitions = self.cluster.call_admin(&request).await?.partitions.into_iter();
        let ranges = partitions.flat_map(|lost| LostRange::from_pb(lost.partition, lost.ranges, 0));
        Ok(ranges.map(|range| LostRange { acknowledged: !validate_only, ..range }).collect())
    }
}
