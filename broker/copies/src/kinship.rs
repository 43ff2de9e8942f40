//! Says which other topics have copies of a topic's records.

use std::collections::BTreeSet;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::TopicId;
use flowstone_protocol::pb::{KnownMirror, SuccessorTopic};

/// A topic of another cluster that has copied a topic of this one.
#[derive(Clone, Copy)]
pub(crate) struct MirrorCopy<'a> {
    /// The copied topic.
    pub(crate) topic: TopicId,
    pub(crate) mirror: &'a KnownMirror,
    /// Whether this cluster no longer has the copied topic among its living ones.
    pub(crate) is_orphaned: bool,
}

impl MirrorCopy<'_> {
    /// Returns whether the mirror may have records that no partition of this cluster knows of.
    pub(crate) fn has_parted(&self) -> bool {
        self.is_orphaned || self.mirror.has_parted()
    }
}

/// Returns the mirrors of `topic`, and those of the deleted topics whose name or records it has.
pub(crate) fn mirrors<'a>(table: &'a MetadataTable, topic: &Topic) -> Vec<MirrorCopy<'a>> {
    let mut copies = Vec::new();
    for mirror in table.known_mirrors().of(topic.id) {
        copies.push(MirrorCopy { topic: topic.id, mirror, is_orphaned: false });
    }
    for orphan in orphans(table) {
        if continues(topic, orphan.topic) || topic.had_name(table.copied_name(orphan.topic, orphan.mirror)) {
            copies.push(orphan);
        }
    }

    // After a reversal, the topic's former mirror is its source.
    if let Some(own) = topic.live_mirror() {
        copies.retain(|copy| TopicId::from_slice(&copy.mirror.mirror_topic_id) != Some(own.source.topic_id));
    }
    copies
}

/// Returns the mirrors of the deleted topics that were copied under the name `name`.
pub(crate) fn mirrors_of_gone<'a>(table: &'a MetadataTable, name: &str) -> Vec<MirrorCopy<'a>> {
    orphans(table).filter(|orphan| table.copied_name(orphan.topic, orphan.mirror) == name).collect()
}

/// Returns the mirrors of all deleted topics.
pub(crate) fn orphans(table: &MetadataTable) -> impl Iterator<Item = MirrorCopy<'_>> {
    table.orphaned_mirrors().map(|(topic, mirror)| MirrorCopy { topic, mirror, is_orphaned: true })
}

/// Returns the living topics that were restored from a topic of another name, or undeleted under another name.
pub(crate) fn successors(table: &MetadataTable, may_describe: impl Fn(&str) -> bool) -> Vec<SuccessorTopic> {
    let mut successors = Vec::new();
    for topic in table.topics() {
        let mut names: BTreeSet<&String> = topic.former_names.iter().collect();
        for origin in topic.origins.iter() {
            let deleted = || table.deleted_topics().get(origin.topic).map(|deleted| &deleted.topic);
            if let Some(original) = table.topic(origin.topic).or_else(deleted) {
                names.insert(&original.name);
                names.extend(original.former_names.iter());
            }
        }

        for of in names.into_iter().filter(|of| **of != topic.name && may_describe(of)) {
            let name = if may_describe(&topic.name) { topic.name.clone() } else { String::new() };
            successors.push(SuccessorTopic { name, of: of.clone() });
        }
    }
    successors
}

/// Returns a topic's `name`, unless `caller` may not know it.
pub(crate) fn shown(name: &str, caller: &Caller) -> String {
    if caller.may(Operation::Describe, Resource::Topic(name)) {
        name.to_owned()
    } else {
        "(a topic that this user may not describe)".to_owned()
    }
}

/// Returns whether two topics have the same origin, or one is the origin of the other.
pub(crate) fn shares_records(topic: &Topic, other: &Topic) -> bool {
    continues(other, topic.id) || topic.origins.iter().any(|origin| continues(other, origin.topic))
}

/// Returns whether `topic` is the one with the id `id`, or was restored from it.
pub(crate) fn continues(topic: &Topic, id: TopicId) -> bool {
    topic.id == id || topic.origins.iter().any(|origin| origin.topic == id)
}
