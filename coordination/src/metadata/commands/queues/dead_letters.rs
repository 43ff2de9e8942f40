//! Rules for dead-letter topics: they keep every record, and no dead letter returns to a queue that has given it up.

use std::collections::BTreeSet;

use flowstone_protocol::{Error, ErrorCode};

use crate::config::queue::DEAD_LETTER_TOPIC;
use crate::config::topic::{TopicOverrides, effective, has_key_index};
use crate::metadata::queues::Queue;
use crate::metadata::table::MetadataTable;

/// Checks the dead-letter topic of a new or changed queue. The topic need not exist.
pub(in crate::metadata::commands) fn check(table: &MetadataTable, queue: &Queue) -> Result<(), Error> {
    let Some(name) = queue.settings.dead_letter_topic.as_deref() else { return Ok(()) };
    let defaults = table.config().topic_defaults();
    let why = if table.access().is_internal_topic(name) {
        "is one of the cluster's own topics".to_owned()
    } else if let Some(why) = table.topic_named(name).and_then(|topic| unfitness(defaults, &topic.overrides)) {
        why.to_owned()
    } else if queue.topics.contains_key(name) {
        "is read by the queue itself, so its dead letters would come again without end".to_owned()
    } else if let Some(other) = closing_cycle(table, queue, name) {
        let other = other.name.escape_debug();
        format!(
            "leads back to this queue through the dead letters of queue `{other}`, so they would circle without end"
        )
    } else {
        return Ok(());
    };
    let text = format!("the dead-letter topic `{name}` {why}; set another `{DEAD_LETTER_TOPIC}`");
    Err(Error::new(ErrorCode::InvalidConfig, text).with_topic(name))
}

/// Refuses settings for the topic `name` that a queue's dead-letter topic must not have.
pub(in crate::metadata::commands) fn check_stays_dead_letter_topic(
    table: &MetadataTable,
    name: &str,
    defaults: &TopicOverrides,
    overrides: &TopicOverrides,
) -> Result<(), Error> {
    let Some(why) = unfitness(defaults, overrides).filter(|_| !table.archive().is_restoring()) else { return Ok(()) };
    let user = table.queues().find(|queue| queue.settings.dead_letter_topic.as_deref() == Some(name));
    user.map_or(Ok(()), |queue| Err(in_use(queue, name, why)))
}

/// Refuses defaults of all topics that a queue's dead-letter topic must not inherit.
pub(in crate::metadata::commands) fn check_dead_letter_defaults(
    table: &MetadataTable,
    defaults: &TopicOverrides,
) -> Result<(), Error> {
    for queue in table.queues() {
        let topic = queue.settings.dead_letter_topic.as_deref().and_then(|name| table.topic_named(name));
        if let Some(topic) = topic
            && let Some(why) = unfitness(defaults, &topic.overrides)
        {
            return Err(in_use(queue, &topic.name, why));
        }
    }
    Ok(())
}

/// Returns why a topic with these settings cannot take dead letters.
fn unfitness(defaults: &TopicOverrides, overrides: &TopicOverrides) -> Option<&'static str> {
    if effective(defaults, overrides, "cleanup.policy").contains("compact") {
        Some("is compacted, which refuses dead letters without a key and deletes others")
    } else if has_key_index(overrides) {
        Some("has an index of its keys, which refuses dead letters without a key")
    } else {
        None
    }
}

fn in_use(queue: &Queue, topic: &str, why: &str) -> Error {
    let text = format!(
        "queue `{}` writes its dead letters to `{topic}`, so that must not be a topic that {why}; change the queue's \
         `{DEAD_LETTER_TOPIC}` first",
        queue.name.escape_debug()
    );
    Error::new(ErrorCode::InvalidConfig, text).with_topic(topic)
}

/// Follows dead letters from the topic `first`, and returns a queue that would write them into a topic of `queue`.
fn closing_cycle<'a>(table: &'a MetadataTable, queue: &Queue, first: &'a str) -> Option<&'a Queue> {
    let (mut seen, mut pending) = (BTreeSet::from([first]), vec![first]);
    while let Some(topic) = pending.pop() {
        for reader in table.queue_table().reading(topic).filter(|reader| reader.name != queue.name) {
            let Some(next) = reader.settings.dead_letter_topic.as_deref() else { continue };
            if queue.topics.contains_key(next) {
                return Some(reader);
            }
            if seen.insert(next) {
                pending.push(next);
            }
        }
    }
    None
}
