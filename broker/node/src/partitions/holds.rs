//! Derives the holds of replicas from the queues in the metadata.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::queues::{Queue, QueueTable};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{PartitionId, TopicId, TopicPartition};
use flowstone_storage::{QueueHold, QueueHolds};

/// The holds that this broker's replicas have. Followers have them too, so a new leader needs no message.
#[derive(Debug, Default)]
pub(super) struct GivenHolds {
    /// The queues at the last reconciliation.
    pub(super) queues: Arc<QueueTable>,
    /// Lacks the replicas without a hold.
    given: HashMap<TopicPartition, QueueHolds>,
}

impl GivenHolds {
    /// Returns the topics whose holds may have changed since the last reconciliation.
    pub(super) fn changed_topics(&self, table: &MetadataTable) -> HashSet<TopicId> {
        if Arc::ptr_eq(&self.queues, table.queue_table()) {
            return HashSet::new();
        }
        let holding = table.queues().filter(|queue| queue.settings.hold_bytes.is_some());
        let held = holding.flat_map(|queue| queue.topics_in(table)).map(|topic| topic.id);
        held.chain(self.given.keys().map(|tp| tp.topic)).collect()
    }

    /// Returns the holds that a replica must get now, and whether they differ from those that it has.
    pub(super) fn give(
        &mut self,
        table: &Published<MetadataTable>,
        topic: &Topic,
        tp: TopicPartition,
    ) -> (QueueHolds, bool) {
        let holds = table.with(|table| holds_of(table.queue_table(), topic, tp.partition));
        let before = if holds.is_empty() { self.given.remove(&tp) } else { self.given.insert(tp, holds.clone()) };
        let have_changed = before.unwrap_or_default() != holds;
        (holds, have_changed)
    }

    pub(super) fn forget(&mut self, tp: TopicPartition) {
        self.given.remove(&tp);
    }
}

/// Returns the holds of one partition.
fn holds_of(queues: &QueueTable, topic: &Topic, partition: PartitionId) -> QueueHolds {
    let hold = |queue: &Arc<Queue>| {
        let (bytes_max, start) = (queue.settings.hold_bytes?, queue.start_in(topic, partition)?);
        let (name, generation) = (queue.name.clone(), start.generation.0);
        Some(QueueHold { queue: queue.id.0, name, generation, start: start.offset, bytes_max })
    };
    let mut holds: Vec<_> = queues.reading(&topic.name).filter_map(hold).collect();
    if topic.live_mirror().is_some_and(|mirror| mirror.awaits_queues) {
        // No queue has the id 0, so this holds the whole log.
        holds.push(QueueHold { queue: 0, name: String::new(), generation: 0, start: None, bytes_max: u64::MAX });
    }
    holds.into()
}
