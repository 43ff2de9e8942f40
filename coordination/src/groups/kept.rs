//! Decides which old offsets a consumer group keeps, because their partitions still have records.
//!
//! A consumer without an offset starts at the end or at the start. So it would skip the records that it has not read,
//! or get those again that it has.

use std::collections::{HashMap, HashSet};

use flowstone_protocol::{Offset, Timestamp, TopicPartition};

use super::state::{CommittedOffset, GroupTable};

/// What a partition's leader has said about its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stock {
    pub log_start: Offset,
    pub has_records: bool,
}

/// For each partition, the lowest committed offset that does not expire. Other partitions keep no offset.
#[derive(Debug, Default)]
pub struct KeptOffsets(HashMap<TopicPartition, Offset>);

impl KeptOffsets {
    /// Returns the partitions that have an offset which is old enough to expire at `now`.
    pub fn in_question(table: &GroupTable, now: Timestamp) -> HashSet<TopicPartition> {
        let before = now.before(table.rules().offsets_retention);
        let offsets = table.groups().flat_map(|(_, group)| group.offsets.iter());
        offsets.filter(|(_, committed)| committed.at < before).map(|(tp, _)| *tp).collect()
    }

    /// Decides by the partitions' `stocks`. A partition that has not answered has `None`, and keeps all offsets.
    ///
    /// An offset below the log start stays too: it tells the consumer that it has missed records. But abandoned groups
    /// of a busy topic must not use up the limit on groups, so such offsets go once half of it is used.
    pub fn decide(table: &GroupTable, stocks: impl IntoIterator<Item = (TopicPartition, Option<Stock>)>) -> Self {
        let is_crowded = table.group_count() > table.rules().groups_allowed() / 2;
        let lowest = |stock: Option<Stock>| match stock {
            Some(Stock { has_records: false, .. }) => None,
            Some(Stock { log_start, .. }) if is_crowded => Some(log_start),
            _ => Some(CommittedOffset::EARLIEST),
        };
        Self(stocks.into_iter().filter_map(|(tp, stock)| Some((tp, lowest(stock)?))).collect())
    }

    pub(super) fn keeps(&self, tp: TopicPartition, committed: &CommittedOffset) -> bool {
        // `EARLIEST` points to the log start, wherever that is.
        let is_readable =
            |lowest: &Offset| committed.offset >= *lowest || committed.offset == CommittedOffset::EARLIEST;
        committed.is_position() && self.0.get(&tp).is_some_and(is_readable)
    }
}
