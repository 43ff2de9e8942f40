//! Makes the notes in the cluster's health and the log about queues, tables and dead letters that near the bound of their hold.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_broker_node::health_notes::Concerned;
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::units::show_bytes;
use flowstone_coordination::metadata::queues::holds::overdue_bytes_max;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{PartitionId, advice, pb, shell};
use flowstone_queues::QueueId;
use flowstone_storage::HoldBound;
use tokio::time::Instant;

use crate::broker_calls::FilledHold;

/// Kind of all notes about queues.
pub(super) const KIND: &str = "queues";
/// Used share of a bound from which there is a note.
const NOTED_PERCENT: u128 = 50;
const LOG_EVERY: Duration = Duration::from_secs(60);

/// When each full queue was logged last. Some Kafka clients show only "Policy violation", without the queue's name.
#[derive(Default)]
pub(super) struct FullLog(BTreeMap<u64, Instant>);

impl FullLog {
    pub(super) fn note(&mut self, node: &Node, holds: &[FilledHold], now: Instant) {
        self.0.retain(|_, at| now < *at + LOG_EVERY);
        for hold in holds {
            let if_full = |table: &MetadataTable| {
                let (bytes_max, _) = bound_of(table, hold)?;
                hold_note(table, hold).filter(|_| hold.bytes >= bytes_max)
            };
            if let Some(note) = node.table.with(if_full).filter(|_| !self.0.contains_key(&hold.queue)) {
                self.0.insert(hold.queue, now);
                tracing::warn!("{}: {} (logged once a minute for each queue)", note.what, note.remedy);
            }
        }
    }
}

/// Returns one note for each holder and topic, about its fullest partition.
pub(super) fn hold_notes<'a>(
    table: &MetadataTable,
    holds: impl Iterator<Item = &'a FilledHold>,
) -> Vec<pb::HealthNote> {
    let mut fullest = BTreeMap::new();
    for hold in holds {
        let known = fullest.entry((hold.queue, &hold.table, &hold.topic)).or_insert(hold);
        *known = std::cmp::max_by_key(*known, hold, |it| it.bytes);
    }
    fullest.into_values().filter_map(|hold| hold_note(table, hold)).collect()
}

/// Returns the present bound of `hold`; `None` if it has ended.
fn bound_of(table: &MetadataTable, hold: &FilledHold) -> Option<(u64, HoldBound)> {
    let topic = table.topic_named(&hold.topic)?;
    match hold.queue {
        0 => Some((overdue_bytes_max(table, topic)?, HoldBound::Yielding)),
        id => table.queue_table().with_id(QueueId(id))?.bound_in(table, topic),
    }
}

/// Returns a note if `hold` is near its present bound.
pub(super) fn hold_note(table: &MetadataTable, hold: &FilledHold) -> Option<pb::HealthNote> {
    let (bytes_max, bound) = bound_of(table, hold)?;
    let percent = u128::from(hold.bytes) * 100 / u128::from(bytes_max);
    if percent < NOTED_PERCENT {
        return None;
    }
    let topic = &hold.topic;
    let (holder, result, remedy) = match table.queue_table().with_id(QueueId(hold.queue)) {
        Some(queue) => {
            let result = match bound {
                HoldBound::Yielding => "at 100% it loses its oldest jobs, since it may not stop this topic's producers",
                _ if percent < 100 => "at 100% producers are refused",
                _ => "it is full, so producers are refused",
            };
            let remedy = match bound {
                HoldBound::Backlog => advice!(
                    stalled_and_full_queue_goes_on,
                    "add workers, run or drop the oldest job, or raise the bound with `flowstone queue alter {name} --hold SIZE`",
                    name = shell::quoted(&queue.name)
                ),
                _ => advice!(
                    overdue_records_get_more_room,
                    "add workers, run or drop the oldest job, or allow more with `flowstone topic alter {topic} -c flowstone.hold.overdue.bytes=SIZE`"
                ),
            };
            (format!("queue `{}`", queue.name), result, remedy)
        }
        None if hold.table.is_empty() => {
            let remedy = advice!(
                overdue_records_get_more_room,
                "say how long the letters stay, with `flowstone topic alter {topic} -c retention.ms=SPAN`"
            );
            (format!("the dead-letter topic `{topic}`"), "at 100% retention deletes its old letters", remedy)
        }
        None => {
            let remedy = advice!(
                overdue_records_get_more_room,
                "start its writers, raise `flowstone.hold.overdue.bytes` of the topic, or give the table up with `flowstone group delete {group}`",
                group = shell::quoted(&hold.table)
            );
            (
                format!("the table of group `{}`", hold.table),
                "at 100% it loses the records that it has not read",
                remedy,
            )
        }
    };
    let oldest = hold.oldest.map(|offset| format!(", from its oldest job at offset {offset} on")).unwrap_or_default();
    let bytes_max = show_bytes(bytes_max);
    let what =
        |place: &str| format!("{holder} holds {percent}% of its bound of {bytes_max} in {place}{oldest}; {result}");
    let mut concerned = Concerned::default();
    concerned.add(topic, PartitionId::new(hold.partition));
    Some(concerned.note(KIND, what, remedy))
}
