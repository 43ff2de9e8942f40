//! Finds the ways in which a queue's settings and topics will lose jobs, or stop producers.

use std::sync::Arc;

use flowstone_broker_node::node::Node;
use flowstone_coordination::config::queue::{COPIES_DEAD_RECORDS, DEAD_LETTER_TOPIC, DROPS_FAILED, QueueSettings};
use flowstone_coordination::config::topic::TopicConfig;
use flowstone_coordination::config::units::show_bytes;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_coordination::metadata::table::MetadataTable;

use super::calls::Wanted;
use super::controller::find;
use super::gather;

/// A smaller bound of a hold probably lacks its unit.
const USUAL_BOUND_MIN: u64 = 1 << 20;
const HOLD_ENDS: &str =
    "without its hold, the queue loses the unfinished jobs that are beyond their topic's retention within a minute";

/// Returns sentences for the user who has created or changed `queue`.
pub(super) fn of(table: &MetadataTable, queue: &Queue) -> Vec<String> {
    let mut warnings = Vec::new();
    for topic in queue.topics_in(table) {
        let config = TopicConfig::resolve(&table.inherited(topic), &topic.overrides);
        if queue.bound_in(table, topic).is_none() && config.is_ok_and(|it| it.compaction.is_some()) {
            warnings.push(format!(
                "topic `{}` is compacted, and the queue does not hold its jobs there, so one can be removed before it \
                 runs if a later record has its key",
                topic.name
            ));
        }
    }
    if queue.settings.deliveries_max == 1 && queue.settings.dead_letter_topic.is_none() && queue.settings.drops_failed {
        warnings.push(format!(
            "with one attempt and `{DROPS_FAILED}`, a crash of a worker or a change of leader can drop jobs, even \
             ones that have not begun; keep them with `--dead-letters TOPIC`, which sets `{DEAD_LETTER_TOPIC}`"
        ));
    }
    if queue.settings.dead_letter_topic.is_some() && !queue.settings.copies_dead_records {
        warnings.push(format!(
            "dead letters only say where their record is, so they cannot be tried again once retention has deleted it; \
             set `{COPIES_DEAD_RECORDS}=true` to copy the record"
        ));
    }
    warnings
}

/// Returns a sentence if a new bound of a hold loses jobs or stops producers. `before` are the earlier settings.
pub(super) async fn of_bound(node: &Node, before: Option<&QueueSettings>, queue: &Arc<Queue>) -> Option<String> {
    let bound = match queue.settings.hold_bytes {
        None if !queue.settings.holds_jobs() && before.is_some_and(QueueSettings::holds_jobs) => {
            return Some(HOLD_ENDS.to_owned());
        }
        None => return None,
        bound if bound == before.and_then(|before| before.hold_bytes) => return None,
        Some(bound) => bound,
    };
    let shown = if bound.is_multiple_of(1 << 10) { show_bytes(bound) } else { format!("{bound} bytes") };
    // Leaders measure only a bound that is stored, and so none that a dry run would begin.
    if find(node, &queue.name).is_ok_and(|stored| stored.settings.hold_bytes.is_some()) {
        let rows = gather::one(node, queue, Wanted { jobs_max: 0, with_lag: true }).await.partitions;
        if let Some(full) = rows.iter().find(|row| row.held_bytes >= Some(bound)) {
            return Some(format!(
                "the queue already holds {shown} or more of {}/{}, so this bound refuses producers there at once",
                full.topic, full.partition
            ));
        }
    }
    (bound < USUAL_BOUND_MIN)
        .then(|| format!("the bound is only {shown}, so a few waiting jobs can stop the producers"))
}
