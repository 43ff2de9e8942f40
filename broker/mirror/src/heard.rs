//! The parts of copiers' reports that the controller keeps only in memory, because they change every few seconds.

use std::collections::HashMap;
use std::time::Duration;

use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::internal::CopyOmission;
use flowstone_protocol::{Offset, Term, Timestamp, TopicId, TopicPartition};

/// Time for which a reported lag is shown. A copier reports every few seconds, and leaves out what it does not know.
const LAG_AGE_MAX: Duration = Duration::from_secs(30);
/// Time for which reports may leave a partition out before its lag is unknown. One report may be several requests.
const LEFT_OUT_MAX: Duration = Duration::from_secs(8);

/// The latest reports. It has at most one entry for each mirror topic, and one for each mirror.
#[derive(Debug, Default)]
pub(crate) struct Heard {
    /// The term of the metadata's leader in which the reports arrived.
    term: Option<Term>,
    pub(crate) topics: HashMap<TopicId, HeardTopic>,
    /// By the mirror's name.
    pub(crate) copiers: HashMap<String, HeardCopier>,
}

#[derive(Debug, Default)]
pub(crate) struct HeardTopic {
    pub(crate) synced_at: Option<Timestamp>,
    pub(crate) caught_up_at: Option<Timestamp>,
    pub(crate) synced_alone_at: Option<Timestamp>,
    /// By the partition's number; `None` for one that no report has named.
    pub(crate) partitions: Vec<Option<HeardPartition>>,
}

/// The figures of `MirrorPartition` in `mirror.proto`, and when they were reported.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeardPartition {
    pub(crate) at: Timestamp,
    pub(crate) lag_offsets: i64,
    pub(crate) offsets_before_start: Option<u64>,
    /// The highest in any report.
    pub(crate) source_end: Offset,
}

#[derive(Debug)]
pub(crate) struct HeardCopier {
    pub(crate) at: Timestamp,
    pub(crate) problems: Vec<String>,
    /// The latest list in any report.
    pub(crate) omissions: Option<Vec<CopyOmission>>,
}

impl HeardPartition {
    /// Returns the lag; -1 if it is unknown or old. `reported_at` is the time of the mirror's latest report.
    pub(crate) fn lag(&self, reported_at: Timestamp, now: Timestamp) -> i64 {
        let is_recent = now <= self.at.after(LAG_AGE_MAX) && reported_at <= self.at.after(LEFT_OUT_MAX);
        if is_recent { self.lag_offsets } else { -1 }
    }
}

impl Heard {
    /// Forgets the reports of an earlier term. Another controller may have received later ones.
    pub(crate) fn enter(&mut self, term: Term) {
        if self.term != Some(term) {
            *self = Self { term: Some(term), ..Self::default() };
        }
    }

    /// Returns the highest end of a partition's source that was reported.
    pub(crate) fn source_end(&self, tp: TopicPartition) -> Offset {
        let heard = self.topics.get(&tp.topic).and_then(|topic| *topic.partitions.get(tp.partition.get() as usize)?);
        heard.map_or(Offset::ZERO, |heard| heard.source_end)
    }

    /// Forgets the reports about topics and mirrors that no longer exist.
    pub(crate) fn prune(&mut self, table: &MetadataTable) {
        let mut copiers = HashMap::new();
        self.topics.retain(|id, _| {
            let mirror = table.topic(*id).and_then(|topic| topic.mirror.as_deref());
            copiers.extend(mirror.and_then(|mirror| self.copiers.remove_entry(&mirror.name)));
            mirror.is_some()
        });
        self.copiers = copiers;
    }
}

/// Returns the reported time `at`, unless a partition of the topic was recovered since, and so may have lost records.
pub(crate) fn still_true(table: &MetadataTable, topic: TopicId, at: Option<Timestamp>) -> Option<Timestamp> {
    at.filter(|at| !table.recoveries().any(|recovery| recovery.tp.topic == topic && recovery.at >= *at))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_unknown_if_it_is_old_or_later_reports_leave_it_out() {
        let (at, source_end) = (Timestamp::new(1_000), Offset::ZERO);
        let heard = HeardPartition { at, lag_offsets: 0, offsets_before_start: None, source_end };
        for (reported_at, now, lag) in
            [(1_000, 31_000, 0), (1_000, 31_001, -1), (7_000, 12_000, 0), (11_000, 12_000, -1)]
        {
            assert_eq!(heard.lag(Timestamp::new(reported_at), Timestamp::new(now)), lag, "{reported_at} {now}");
        }
    }
}
