//! [`Ledger`]: what the cluster has committed and when, to judge backups by.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_checker::TransactionId;
use flowstone_protocol::{BatchHeader, Offset, TopicPartition};

use crate::machine::CommittedEntry;

#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Base offset and checksum of each committed batch with records, also of those that a forced recovery has lost.
    batches: BTreeSet<(TopicPartition, Offset, u32)>,
    /// For each partition, the end of each such batch and the time at which a replica first applied it.
    ends: BTreeMap<TopicPartition, Vec<(Duration, Offset)>>,
    /// Partitions with an entry that no replica has reported, because they all crashed right after applying it.
    with_gaps: BTreeSet<TopicPartition>,
    /// When the commit of each transaction was acknowledged.
    pub(crate) commits: BTreeMap<TransactionId, Duration>,
    /// The consumer group's offsets, each with the time at which its commit was acknowledged.
    pub(crate) offsets: Vec<(Duration, TopicPartition, Offset)>,
}

impl Ledger {
    /// Records that a replica has applied `entry`. `has_gap` says that no replica has reported the entry before it.
    pub(crate) fn note(&mut self, tp: TopicPartition, entry: &CommittedEntry, now: Duration, has_gap: bool) {
        self.with_gaps.extend(has_gap.then_some(tp));
        if entry.header.data_records() > 0 && self.batches.insert((tp, entry.base_offset, entry.header.crc)) {
            self.ends.entry(tp).or_default().push((now, entry.next_offset()));
        }
    }

    pub(super) fn has(&self, tp: TopicPartition, header: &BatchHeader) -> bool {
        self.batches.contains(&(tp, header.base_offset, header.crc)) || self.with_gaps.contains(&tp)
    }

    /// Returns the end of the records that were committed before `time`.
    pub(super) fn end_before(&self, tp: TopicPartition, time: Duration) -> Offset {
        let before = self.ends.get(&tp).into_iter().flatten().take_while(|(at, _)| *at < time);
        before.map(|(_, end)| *end).max().unwrap_or_default()
    }
}
