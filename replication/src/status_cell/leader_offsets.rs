//! [`LeaderOffsets`]: the offsets with which other threads answer the most frequent lookups in place of the leader.

use flowstone_protocol::{LeaderEpoch, Offset, Timestamp};

use crate::request::{FoundOffset, OffsetQuery};

/// Offsets of a leader that serves requests, all of one moment. They are published before any answer that depends on
/// them is sent, so they cover every record that this leader has acknowledged or returned to a reader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaderOffsets {
    /// Epoch in which the replica leads.
    pub leader_epoch: LeaderEpoch,
    /// First offset that can be read.
    /// Offset of the first record that can be read.
    pub log_start: Offset,
    /// Leader epoch of the log start; [`LeaderEpoch::NONE`] if it is unknown.
    pub log_start_epoch: LeaderEpoch,
    /// First offset of the oldest open transaction; the high watermark if none is open.
    /// Offset below which all transactions have ended.
    pub last_stable_offset: Offset,
    /// Exclusive end of the committed records.
    /// Offset after the last committed record.
    pub high_watermark: Offset,
    /// Whether the leader is the only voter. No other replica can then have replaced it, so these offsets are
    /// linearizable without a confirmation.
    pub is_only_voter: bool,
}

impl LeaderOffsets {
    /// Returns what the replica would answer to `query`; `None` if the answer needs the log.
    pub fn find(&self, query: OffsetQuery) -> Option<FoundOffset> {
        let end = FoundOffset {
            offset: self.high_watermark,
            timestamp: Timestamp::NONE,
            leader_epoch: self.leader_epoch,
            records: None,
            bytes: None,
        };
        match query {
            OffsetQuery::Start => {
                Some(FoundOffset { offset: self.log_start, leader_epoch: self.log_start_epoch, ..end })
            }
            OffsetQuery::End => Some(end),
            OffsetQuery::RecordsFrom(from) | OffsetQuery::UncommittedFrom(from) if from >= self.high_watermark => {
                Some(FoundOffset { records: Some(0), ..end })
            }
            _ => None,
        }
    }
}
