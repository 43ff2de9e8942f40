//! Keeps how far a mirror's source has come, so that no new record takes those offsets after a promotion. A reader that
//! had read the source's record at such an offset would skip the new one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::groups::calls::furthest::furthest_groups;
use flowstone_coordination::metadata::commands::MirrorCommand;
use flowstone_coordination::metadata::mirror::MirrorProgress;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{Error, Offset, PartitionId, TopicId, TopicPartition, pb};
use futures::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::Mirrors;
use crate::heard::Heard;

/// Time for which a promotion asks the groups. A failover must not wait for a broker that hangs.
const GROUPS_MAX: Duration = Duration::from_secs(2);
/// Number of partitions whose groups are asked for at once.
const ASKED_AT_ONCE: usize = 64;

/// Returns the source's ends in those partitions of `report` that have not reached the end in an earlier report.
///
/// A mirror that keeps up stores none: they change all the time, and each stored report costs a flush on every broker.
pub(crate) fn of_backlogs(
    heard: &Heard,
    topic: TopicId,
    report: &pb::MirrorTopicReport,
) -> BTreeMap<PartitionId, Offset> {
    let mut ends = BTreeMap::new();
    for reported in report.partitions.iter().filter(|reported| reported.lag_offsets > 0) {
        let (partition, end) = (PartitionId::new(reported.partition), reported.source_end_offset);
        let copied_to = Offset::new(end.saturating_sub(reported.lag_offsets));
        if copied_to < heard.source_end(TopicPartition::new(topic, partition)) {
            ends.insert(partition, Offset::new(end));
        }
    }
    ends
}

/// Stores all that the reports and the groups know of the sources of `topics`. The controller calls this before it
/// promotes those topics of `mirror`.
pub(crate) async fn store(mirrors: &Mirrors, mirror: &str, topics: &[String]) -> Result<(), Error> {
    let node = &*mirrors.node;
    let is_part = |topic: &&Arc<Topic>| topic.live_mirror().is_some_and(|its| its.name == mirror);
    let partitions: Vec<TopicPartition> = node.table.with(|table| {
        let topics = topics.iter().filter_map(|name| table.topic_named(name)).filter(is_part);
        topics.flat_map(|topic| topic.entries().map(|(tp, _)| tp)).collect()
    });

    // A group is beyond the mirror's end if the mirror itself has lost records since the group's offset was copied.
    let deadline = Instant::now() + GROUPS_MAX;
    let mut committed = BTreeMap::new();
    for some in partitions.chunks(ASKED_AT_ONCE) {
        let questions: Vec<_> = some.iter().map(|tp| furthest_groups(node, *tp)).collect();
        let Ok(answers) = timeout_at(deadline, join_all(questions)).await else {
            tracing::warn!(
                mirror,
                "not all groups have answered in time; one may be beyond a promoted partition's end"
            );
            break;
        };
        for (tp, answers) in some.iter().zip(answers) {
            committed.insert(*tp, Offset::new(answers.iter().map(|answer| answer.offset).max().unwrap_or(0)));
        }
    }

    let mut reports = BTreeMap::<TopicId, MirrorProgress>::new();
    for tp in partitions {
        let end = mirrors.heard().source_end(tp).max(committed.get(&tp).copied().unwrap_or(Offset::ZERO));
        reports.entry(tp.topic).or_default().source_ends.insert(tp.partition, end);
    }
    mirrors.decide(MirrorCommand::Report(Vec::from_iter(reports))).await.map(drop)
}
