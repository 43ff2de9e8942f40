//! Decodes the subscriptions and assignments that the members of a classic consumer group exchange.
//!
//! The broker needs them to describe groups, compute lag and delete offsets. Members receive the original bytes.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_coordination::groups::state::{Generation, Group, Member};
use flowstone_kafka::messages::{CONSUMER_PROTOCOL_TYPE, ConsumerProtocolAssignment, ConsumerProtocolSubscription};
use flowstone_protocol::{PartitionId, TopicId, TopicPartition};

use crate::node::Node;

/// Members of a group, keyed by member id.
type Members = BTreeMap<Arc<str>, Arc<Member>>;

/// Returns the members of a group with their topics and partitions. For classic groups, the topics and partitions are
/// decoded from the members' opaque metadata and assignments. A classic group whose protocol type is not `consumer`
/// cannot be decoded, so its members are returned unchanged.
pub fn readable_members(node: &Node, group: &Group) -> Members {
    match &group.classic {
        Some(generation) if generation.protocol_type == CONSUMER_PROTOCOL_TYPE => {
            let members = group.members.iter();
            members.map(|(id, member)| (Arc::clone(id), Arc::new(readable(node, generation, member)))).collect()
        }
        _ => group.members.clone(),
    }
}

/// Returns the ids of the existing topics that a group consumes. A group consumes a topic if a member subscribes to the
/// topic or is assigned one of its partitions. Returns `None` if the group is not a consumer group, or if a member's
/// subscription is malformed.
pub(super) fn read_topics(node: &Node, group: &Group) -> Option<HashSet<TopicId>> {
    let mut read = HashSet::new();
    let mut add = |name: &str| read.extend(node.table.with(|table| table.topic_named(name).map(|topic| topic.id)));
    for member in group.members.values() {
        match &group.classic {
            Some(generation) if generation.protocol_type != CONSUMER_PROTOCOL_TYPE => return None,
            Some(_) => subscription(&member.metadata)?.topics.iter().for_each(|name| add(name)),
            None => member.topics.iter().for_each(|name| add(name)),
        }
    }
    let partitions = group.members.values().flat_map(|member| member.held().chain(member.target.iter().copied()));
    read.extend(partitions.map(|tp| tp.topic));
    Some(read)
}

pub(super) fn subscription(metadata: &Bytes) -> Option<ConsumerProtocolSubscription> {
    ConsumerProtocolSubscription::decode(metadata.clone()).ok().or_else(|| {
        // Some clients send the version of their assignor, followed by the fields of version 0.
        let fields = metadata.get(size_of::<i16>()..)?;
        ConsumerProtocolSubscription::decode([&0i16.to_be_bytes(), fields].concat().into()).ok()
    })
}

fn readable(node: &Node, generation: &Generation, member: &Member) -> Member {
    let subscription = subscription(&member.metadata).unwrap_or_default();
    let mut topics: Vec<String> = subscription.topics.iter().map(|topic| topic.to_string()).collect();
    topics.sort_unstable();
    // A member without partitions may have an empty assignment.
    let assigned = ConsumerProtocolAssignment::decode(member.assignment.clone()).unwrap_or_default();
    let mut owned = Vec::new();
    node.table.with(|table| {
        for assigned in &assigned.assigned_partitions {
            let Some(topic) = table.topic_named(&assigned.topic) else { continue };
            let partitions = assigned.partitions.iter().map(|number| PartitionId::new(*number));
            let partitions = partitions.filter(|partition| topic.partition(*partition).is_some());
            owned.extend(partitions.map(|partition| TopicPartition { topic: topic.id, partition }));
        }
    });
    owned.sort_unstable();
    owned.dedup();
    let rack = subscription.rack_id.unwrap_or_default().to_string();
    Member { epoch: generation.id, rack, topics, target: owned.clone(), owned, ..member.clone() }
}
