//! Decides whether a `Work` stream may go on, and which topics it reads.

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::commands::unknown_queue;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};
use flowstone_queues::Reach;

/// What a stream's caller may work on.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Grant(pub(super) pb::JoinedQueue);

impl Grant {
    /// Checks the caller against the present state of the queue `joined`. `before` is the stream's last grant.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `PERMISSION_DENIED`, and `UNKNOWN_TOPIC` if a topic of `before` was deleted or none exists.
    pub(super) fn check(node: &Node, caller: &Caller, joined: &Queue, before: Option<&Self>) -> Result<Self, Error> {
        let (queue, topics, deleted) = node.table.with(|table| {
            let queue = table.queue_table().with_id(joined.id).ok_or_else(|| unknown_queue(&joined.name))?;
            let topics = queue.topics_in(table).map(|topic| pb::QueueTopicName {
                name: topic.name.clone(),
                topic_id: topic.id.to_bytes().to_vec().into(),
            });
            Ok::<_, Error>((queue.clone(), topics.collect::<Vec<_>>(), before.and_then(|it| it.deleted_topic(table))))
        })?;
        caller.check(Operation::Read, Resource::Group(&queue.name))?;
        queue.topics.keys().try_for_each(|name| caller.check(Operation::Read, Resource::Topic(name)))?;
        if let Some(name) = deleted.or(queue.topics.keys().next().filter(|_| topics.is_empty())) {
            let message = format!(
                "topic `{name}` of queue `{}` was deleted; try `flowstone topic undelete`, create it again, or remove it \
                 with `flowstone queue alter`",
                queue.name
            );
            return Err(Error::new(ErrorCode::UnknownTopic, message).with_topic(name));
        }
        Ok(Self(pb::JoinedQueue {
            queue_id: queue.id.0,
            lock_ms: u32::try_from(queue.settings.lock.as_millis()).unwrap_or(u32::MAX),
            topics,
            is_ordered: queue.settings.is_ordered,
            deliveries_max: queue.settings.deliveries_max,
        }))
    }

    pub(super) fn reach(&self) -> Reach {
        Reach::Topics(self.0.topics.iter().filter_map(|topic| TopicId::from_slice(&topic.topic_id)).collect())
    }

    fn deleted_topic(&self, table: &MetadataTable) -> Option<&String> {
        let exists = |id: &[u8]| TopicId::from_slice(id).is_some_and(|id| table.topic(id).is_some());
        self.0.topics.iter().find(|topic| !exists(&topic.topic_id)).map(|topic| &topic.name)
    }
}
