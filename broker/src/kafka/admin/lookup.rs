//! Looks up the topics and partitions named in an admin request. Hides the metadata log's topic from Kafka clients.

use std::collections::HashSet;
use std::sync::Arc;

use flowstone_coordination::metadata::commands::unknown_topic;
use flowstone_coordination::metadata::table::{METADATA_TOPIC_ID, Topic};
use flowstone_protocol::{Error, PartitionId, TopicPartition};

use crate::access::{Operation, Resource};
use crate::admin::describe::well_named;
use crate::kafka::call::Call;

/// Returns the topic with this name, according to this broker's metadata.
pub(super) fn topic(call: &Call, name: &str) -> Result<Arc<Topic>, Error> {
    well_named(name)?;
    call.caller.check(Operation::Describe, Resource::Topic(name))?;
    let topic = call.node.table.with(|table| table.topic_named(name).cloned());
    topic.filter(|topic| topic.id != METADATA_TOPIC_ID).ok_or_else(|| unknown_topic(name))
}

/// Returns all topics that the client may see, sorted by name.
pub(super) fn all_topics(call: &Call) -> Vec<Arc<Topic>> {
    let mut topics: Vec<Arc<Topic>> = call.node.table.with(|table| table.topics().cloned().collect());
    topics.retain(|topic| {
        topic.id != METADATA_TOPIC_ID && call.caller.check(Operation::Describe, Resource::Topic(&topic.name)).is_ok()
    });
    topics
}

/// Resolves topic names and partition numbers to ids, skipping partitions that do not exist.
pub(super) fn partitions<'a>(
    call: &Call,
    named: impl Iterator<Item = (&'a str, &'a [i32])>,
) -> HashSet<TopicPartition> {
    let mut found = HashSet::new();
    for (name, partitions) in named {
        let Ok(topic) = topic(call, name) else { continue };
        let existing = partitions.iter().copied().map(PartitionId::new).filter(|id| topic.partition(*id).is_some());
        found.extend(existing.map(|partition| TopicPartition { topic: topic.id, partition }));
    }
    found
}
