//! Keeps the leaders' reports of stalled partitions at the controller, and makes the queues' notes in the cluster's health.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::health_notes::{Concerned, note};
use flowstone_coordination::metadata::queues::Queue;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, PartitionId, advice, pb, shell};
use flowstone_queues::QueueId;
use parking_lot::Mutex;

use super::hold_notes::{KIND, hold_notes};
use super::watch::PAUSE_MAX;
use crate::Queues;
use crate::broker_calls::{ReportStalls, StallReport};

/// Time for which a report counts, unless its broker sends the next one.
const VALID_FOR: Duration = PAUSE_MAX.saturating_mul(3);
/// Maximum number of notes about single queues.
const NOTES_MAX: usize = 20;

/// The latest report of each broker, with the time of its arrival. The lock is never held across an `await`.
#[derive(Debug, Default)]
pub(super) struct Reports(Mutex<BTreeMap<BrokerId, (Instant, StallReport)>>);

impl Runs<ReportStalls> for Queues {
    fn run<'a>(&'a self, _caller: &'a Caller, ReportStalls(report): ReportStalls) -> Running<'a, ReportStalls> {
        Box::pin(async move {
            if !self.node.control.leads() {
                return Err(self.node.control.not_controller());
            }
            self.admin.stalls.0.lock().insert(BrokerId::new(report.broker), (Instant::now(), report));
            Ok(())
        })
    }
}

impl Reports {
    pub(super) fn notes(&self, table: &MetadataTable) -> Vec<pb::HealthNote> {
        let mut notes = self.reported_notes(table);
        notes.extend(table.queues().filter_map(|queue| missing_topic_note(table, queue)));
        notes.extend(missing_dead_letter_notes(table));
        if notes.len() > NOTES_MAX {
            let what = format!("{} more notes about queues are left out", notes.len() - NOTES_MAX);
            notes.truncate(NOTES_MAX);
            notes.push(note(
                KIND,
                what,
                advice!(queues_get_their_topics_back, "`flowstone queue list` shows all queues"),
            ));
        }
        notes
    }

    /// Returns one note for each queue that nears its bound, and one for each queue with stalled partitions.
    fn reported_notes(&self, table: &MetadataTable) -> Vec<pb::HealthNote> {
        let mut reports = self.0.lock();
        reports.retain(|id, (at, _)| at.elapsed() < VALID_FOR && table.broker(*id).is_some_and(|it| !it.fenced));
        let mut by_queue = BTreeMap::<&str, (&str, BTreeSet<(&str, i32)>)>::new();
        for stall in reports.values().flat_map(|(_, report)| &report.stalls) {
            let Some(queue) = table.queue_table().with_id(QueueId(stall.queue)) else { continue };
            let (_, partitions) = by_queue.entry(&queue.name).or_insert((&stall.why, BTreeSet::new()));
            partitions.extend(stall.partitions.iter().map(|partition| (stall.topic.as_str(), *partition)));
        }
        let notes = by_queue.into_iter().map(|(name, (why, partitions))| {
            let mut concerned = Concerned::default();
            partitions.into_iter().for_each(|(topic, partition)| concerned.add(topic, PartitionId::new(partition)));
            let what = |partitions: &str| format!("queue `{name}` is stalled in {partitions}: {why}");
            concerned.note(
                KIND,
                what,
                advice!(
                    stalled_and_full_queue_goes_on,
                    "`flowstone queue describe {name}` shows the cause in each partition",
                    name = shell::quoted(name)
                ),
            )
        });
        let mut all = hold_notes(table, reports.values().flat_map(|(_, report)| &report.holds));
        all.extend(notes);
        all
    }
}

/// Returns a note if a topic of `queue` does not exist, or if it has none. Such a queue has no lag, as if it were done.
fn missing_topic_note(table: &MetadataTable, queue: &Queue) -> Option<pb::HealthNote> {
    let name = &queue.name;
    let mut missing = queue.topics.keys().filter(|topic| table.topic_named(topic).is_none());
    if queue.topics.is_empty() {
        let remedy = advice!(
            queues_get_their_topics_back,
            "add one with `flowstone queue alter {name} --add-topic TOPIC`, or delete the queue",
            name = shell::quoted(name)
        );
        return Some(note(KIND, format!("queue `{name}` reads no topic"), remedy));
    }
    let first = missing.next()?;
    let kept = table.deleted_topics().named(first).next();
    let renamed = queue.topics_in(table).find(|topic| topic.had_name(first));
    let topics = match missing.count() {
        0 => format!("the topic `{first}` of queue `{name}` was"),
        more => format!("the topic `{first}` and {more} more of queue `{name}` were"),
    };
    if kept.is_some() {
        let remedy = advice!(
            queues_get_their_topics_back,
            "`flowstone topic undelete {first}` brings it back, with its unfinished records"
        );
        return Some(note(KIND, format!("{topics} deleted"), remedy));
    }
    if let Some(renamed) = renamed {
        let what = format!("queue `{name}` still has the name `{first}` of its topic `{}`", renamed.name);
        let remedy = advice!(
            queues_get_their_topics_back,
            "remove the old name with `flowstone queue alter {name} --remove-topic {first}`",
            name = shell::quoted(name)
        );
        return Some(note(KIND, what, remedy));
    }
    let remedy = advice!(
        queues_get_their_topics_back,
        "restore or create the topic, or remove it with `flowstone queue alter {name} --remove-topic {first}`",
        name = shell::quoted(name)
    );
    Some(note(KIND, format!("{topics} deleted, with any unfinished records"), remedy))
}

/// Returns a note for each queue whose dead-letter topic does not exist. The copy of a queue in a mirror needs none yet.
fn missing_dead_letter_notes(table: &MetadataTable) -> impl Iterator<Item = pb::HealthNote> {
    table.queues().filter_map(|queue| {
        let topic = queue.settings.dead_letter_topic.as_deref().filter(|name| table.topic_named(name).is_none())?;
        let what = format!(
            "the dead-letter topic `{topic}` of queue `{}` does not exist, so records that are given up stay open",
            queue.name
        );
        let remedy = match table.deleted_topics().named(topic).next() {
            Some(_) => {
                advice!(queues_get_their_topics_back, "`flowstone topic undelete {topic}` brings its letters back")
            }
            None => advice!(
                stalled_and_full_queue_goes_on,
                "create the topic, or name another one with `flowstone queue alter {} --dead-letters TOPIC`",
                shell::quoted(&queue.name)
            ),
        };
        queue.live_mirror(table).is_none().then(|| note(KIND, what, remedy))
    })
}
