//! Makes the notes in the cluster's health and the log about queues that near the bound of their hold.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_broker_node::health_notes::Concerned;
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::units::show_bytes;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{PartitionId, advice, pb, shell};
use flowstone_queues::QueueId;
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
                let bound = table.queue_table().with_id(QueueId(hold.queue))?.settings.hold_bytes?;
                hold_note(table, hold).filter(|_| hold.bytes >= bound)
            };
            if let Some(note) = node.table.with(if_full).filter(|_| !self.0.contains_key(&hold.queue)) {
                self.0.insert(hold.queue, now);
                tracing::warn!("{}: {} (logged once a minute for each queue)", note.what, note.remedy);
            }
        }
    }
}

/// Returns one note for each queue, about its fullest partition.
pub(super) fn hold_notes<'a>(
    table: &MetadataTable,
    holds: impl Iterator<Item = &'a FilledHold>,
) -> Vec<pb::HealthNote> {
    let mut fullest = BTreeMap::new();
    for hold in holds {
        let known = fullest.entry(hold.queue).or_insert(hold);
        *known = std::cmp::max_by_key(*known, hold, |it| it.bytes);
    }
    fullest.into_values().filter_map(|hold| hold_note(table, hold)).collect()
}

/// Returns a note if `hold` is near the present bound of its queue.
pub(super) fn hold_note(table: &MetadataTable, hold: &FilledHold) -> Option<pb::HealthNote> {
    let queue = table.queue_table().with_id(QueueId(hold.queue))?;
    let bound = queue.settings.hold_bytes?;
    let percent = u128::from(hold.bytes) * 100 / u128::from(bound);
    let result = match percent {
        ..NOTED_PERCENT => return None,
        NOTED_PERCENT..100 => "at 100% producers are refused",
        100.. => "it is full, so producers are refused",
    };
    let oldest = hold.oldest.map(|offset| format!(", from its oldest job at offset {offset} on")).unwrap_or_default();
    let name = &queue.name;
    let bound = show_bytes(bound);
    let what =
        |place: &str| format!("queue `{name}` holds {percent}% of its bound of {bound} in {place}{oldest}; {result}");
    let mut concerned = Concerned::default();
    concerned.add(&hold.topic, PartitionId::new(hold.partition));
    let remedy = advice!(
        stalled_and_full_queue_goes_on,
        "add workers, run or drop the oldest job, or raise the bound with `flowstone queue alter {name} --hold SIZE`",
        name = shell::quoted(name)
    );
    Some(concerned.note(KIND, what, remedy))
}
