//! Gives replicas the holds that the metadata has for them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::metadata::queues::QueueTable;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{TopicId, TopicPartition};
use flowstone_storage::QueueHolds;

/// The holds that this broker's replicas have. Followers have them too, because each replica compacts by itself.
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
        table.topics_with_other_holds(&self.queues)
    }

    /// Returns the holds that a replica must get now, and whether they differ from those that it has.
    pub(super) fn give(
        &mut self,
        table: &Published<MetadataTable>,
        topic: &Topic,
        tp: TopicPartition,
    ) -> (QueueHolds, bool) {
        let holds = QueueHolds::from(table.with(|table| table.holds_in(topic, tp.partition)));
        let before = if holds.is_empty() { self.given.remove(&tp) } else { self.given.insert(tp, holds.clone()) };
        let have_changed = before.unwrap_or_default() != holds;
        (holds, have_changed)
    }

    pub(super) fn forget(&mut self, tp: TopicPartition) {
        self.given.remove(&tp);
    }
}
