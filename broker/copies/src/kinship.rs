//! Says which other topics have copies of a topic's records.

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::TopicId;
use flowstone_protocol::pb::KnownMirror;

/// Returns the mirrors of `topic`. After a reversal, its former mirror is its source, and does not count.
pub(crate) fn mirrors<'a>(table: &'a MetadataTable, topic: &Topic) -> impl Iterator<Item = &'a KnownMirror> + use<'a> {
    let source = topic.live_mirror().map(|mirror| mirror.source.topic_id);
    table.known_mirrors().of(topic.id).filter(move |mirror| TopicId::from_slice(&mirror.mirror_topic_id) != source)
}

/// Returns a topic's `name`, unless `caller` may not know it.
pub(crate) fn shown(name: &str, caller: &Caller) -> String {
    match caller.may(Operation::Describe, Resource::Topic(name)) {
        true => name.to_owned(),
        false => "(a topic that this user may not describe)".to_owned(),
    }
}

/// Returns whether two topics have the same origin, or one is the origin of the other.
pub(crate) fn shares_records(topic: &Topic, other: &Topic) -> bool {
    let continues = |topic: &Topic, id| topic.id == id || topic.origins.iter().any(|origin| origin.topic == id);
    continues(other, topic.id) || topic.origins.iter().any(|origin| continues(other, origin.topic))
}
