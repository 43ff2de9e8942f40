//! Finds the ways in which a queue's settings and topics will lose jobs.

use flowstone_coordination::config::queue::COPIES_DEAD_RECORDS;
use flowstone_coordination::config::topic::TopicConfig;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_coordination::metadata::table::MetadataTable;

/// Returns sentences for the user who has created or changed `queue`.
pub(super) fn of(table: &MetadataTable, queue: &Queue) -> Vec<String> {
    let mut warnings = Vec::new();
    for topic in queue.topics_in(table) {
        if TopicConfig::resolve(&table.inherited(topic), &topic.overrides).is_ok_and(|it| it.compaction.is_some()) {
            warnings.push(format!(
                "topic `{}` is compacted, so a job can be removed before it runs if a later record has its key; a hold \
                 does not prevent that, and unread jobs are not counted as removed; use `cleanup.policy=delete` if \
                 every job must run",
                topic.name
            ));
        }
    }
    if queue.settings.dead_letter_topic.is_some() && !queue.settings.copies_dead_records {
        warnings.push(format!(
            "dead letters only say where their record is, so they cannot be tried again once retention has deleted it; \
             set `{COPIES_DEAD_RECORDS}=true` to copy the record"
        ));
    }
    warnings
}

/// Returns a sentence if the change from `before` to `after` ends a hold.
pub(super) fn of_ended_hold(before: &Queue, after: &Queue) -> Option<String> {
    let text =
        "without its hold, the queue loses the unfinished jobs that are beyond their topic's retention within a minute";
    (before.settings.hold_bytes.is_some() && after.settings.hold_bytes.is_none()).then(|| text.to_owned())
}
