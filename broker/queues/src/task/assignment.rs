//! What the metadata and the replicas want one queue to serve at this broker.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::{LocalReplica, OpenPartition};
use flowstone_coordination::config::queue::QueueSettings;
use flowstone_coordination::metadata::queues::{Queue, QueueStart};
use flowstone_protocol::{Offset, Term, TopicId, TopicPartition};
use flowstone_queues::{QueueId, Rules};

pub(super) struct Assignment {
    pub(super) queue: Arc<Queue>,
    /// The queue's topics that exist.
    pub(super) topics: Vec<TopicId>,
    /// Their partitions that this broker leads.
    pub(super) partitions: BTreeMap<TopicPartition, Wanted>,
    pub(super) rules: Rules,
}

/// A partition to serve. If a field changes, the partition is loaded again.
pub(super) struct Wanted {
    pub(super) partition: Arc<OpenPartition>,
    pub(super) term: Term,
    pub(super) start: QueueStart,
    /// The offset below which the queue has the same jobs in another topic.
    pub(super) duplicated_to: Offset,
    /// Whether the queue follows a mirror's source here. Its dead letters then wait for the promotion.
    pub(super) is_standby: bool,
}

impl Assignment {
    /// Returns `None` if the metadata lacks the queue.
    pub(super) fn of(node: &Node, id: QueueId) -> Option<Self> {
        let (queue, topics) = node.table.with(|table| {
            let queue = table.queue_table().with_id(id)?;
            Some((Arc::clone(queue), queue.topics_in(table).cloned().collect::<Vec<_>>()))
        })?;
        let mut partitions = BTreeMap::new();
        for topic in &topics {
            let is_standby = topic.live_mirror().is_some_and(|mirror| queue.mirror.as_ref() == Some(&mirror.name));
            for (tp, _) in topic.entries() {
                let Some(LocalReplica::Open(partition)) = node.replicas.get(tp) else { continue };
                let status = partition.replica.status();
                if let Some(start) = queue.start_in(topic, tp.partition).filter(|_| status.is_ready()) {
                    let duplicated_to = node.table.with(|table| queue.duplicated_to(table, topic, tp.partition));
                    partitions.insert(tp, Wanted { partition, term: status.term, start, duplicated_to, is_standby });
                }
            }
        }
        let rules = Rules {
            has_other_leaders: partitions.len() < topics.iter().map(|topic| topic.partitions.len()).sum(),
            ..rules(&queue.settings)
        };
        Some(Self { queue, topics: topics.iter().map(|topic| topic.id).collect(), partitions, rules })
    }
}

impl PartialEq for Wanted {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.partition, &other.partition)
            && (self.term, self.start, self.is_standby) == (other.term, other.start, other.is_standby)
            && self.duplicated_to == other.duplicated_to
    }
}

/// Returns the rules as far as the settings decide them.
pub(super) fn rules(settings: &QueueSettings) -> Rules {
    let &QueueSettings { lock, deliveries_max, locks_max, backoff, is_ordered, is_paused, delivers_erasures, .. } =
        settings;
    let has_dead_letters = settings.dead_letter_topic.is_some();
    Rules {
        lock,
        deliveries_max,
        locks_max,
        backoff,
        is_ordered,
        has_dead_letters,
        drops_failed: settings.drops_failed,
        is_paused,
        delivers_erasures,
        has_other_leaders: true,
    }
}
