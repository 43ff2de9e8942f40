//! Lists all settings that Kafka's clients can change, and gives Flowstone's own settings Kafka's names and types.

use std::sync::LazyLock;

use flowstone_coordination::config::archive::{ENABLE, LOCAL_BYTES, LOCAL_MS};
use flowstone_coordination::config::cluster::{NUM_PARTITIONS, REPLICATION_FACTOR};
use flowstone_coordination::config::guards::{self, Guard};
use flowstone_coordination::config::parcels::REPLICATION;
use flowstone_coordination::config::topic::OVERDUE_BYTES;
use flowstone_coordination::config::topic::{KEY_INDEX, TOPIC_KEYS, TopicKey, is_listed_if_set};
use flowstone_coordination::config::validation::{self, CONFLUENT_KEY, CONFLUENT_VALUE};
use flowstone_protocol::partitioner::KEY_PARTITIONER;
use flowstone_protocol::protection::PROTECTED;

use super::ignored_keys::IGNORED_KEYS;
use super::key::{Effect, Key, Place};
use super::value::ValueType::{Boolean, Double, Int, List, Long, Text};

static WITH_EFFECT: LazyLock<Vec<Key>> = LazyLock::new(|| {
    let sizes = [
        size(NUM_PARTITIONS, Some("1"), "Partitions of a topic that is created without a number."),
        size(REPLICATION_FACTOR, None, "Replicas of a topic that is created without a number."),
    ];
    TOPIC_KEYS.iter().map(of_topics).chain(sizes).collect()
});

pub(super) fn all() -> impl Iterator<Item = &'static Key> {
    WITH_EFFECT.iter().chain(&IGNORED_KEYS)
}

pub(super) fn named(place: Place, name: &str) -> Option<&'static Key> {
    all().find(|key| key.name(place) == Some(name))
}

fn size(name: &'static str, default: Option<&'static str>, doc: &'static str) -> Key {
    Key { in_topic: None, in_broker: Some(name), value_type: Int, default, doc, effect: Effect::Cluster(name) }
}

fn of_guard(key: &'static TopicKey, guard: &Guard) -> Key {
    Key {
        in_topic: Some(key.name),
        in_broker: guard.in_broker,
        value_type: if key.name == guards::COPY_DISABLE { Boolean } else { Long },
        // Kafka 4 has dropped this one, but tools for Kafka 3 send it.
        default: (key.name != guards::DIFFERENCE_MAX).then_some(key.default),
        doc: key.doc,
        effect: Effect::Topic(key),
    }
}

fn of_topics(key: &'static TopicKey) -> Key {
    if let Some(guard) = Guard::named(key.name) {
        return of_guard(key, guard);
    }
    let (in_broker, value_type) = match key.name {
        "cleanup.policy" => ("log.cleanup.policy", List),
        "delete.retention.ms" => ("log.cleaner.delete.retention.ms", Long),
        LOCAL_BYTES => ("log.local.retention.bytes", Long),
        LOCAL_MS => ("log.local.retention.ms", Long),
        ENABLE | KEY_INDEX | PROTECTED | CONFLUENT_KEY | CONFLUENT_VALUE => (key.name, Boolean),
        "max.compaction.lag.ms" => ("log.cleaner.max.compaction.lag.ms", Long),
        "max.message.bytes" => ("message.max.bytes", Int),
        "message.timestamp.after.max.ms" => ("log.message.timestamp.after.max.ms", Long),
        "message.timestamp.type" => ("log.message.timestamp.type", Text),
        "min.cleanable.dirty.ratio" => ("log.cleaner.min.cleanable.ratio", Double),
        "min.compaction.lag.ms" => ("log.cleaner.min.compaction.lag.ms", Long),
        "min.insync.replicas" => ("min.insync.replicas", Int),
        "retention.bytes" => ("log.retention.bytes", Long),
        "retention.ms" => ("log.retention.ms", Long),
        "segment.bytes" => ("log.segment.bytes", Int),
        "segment.ms" => ("log.roll.ms", Long),
        same => (same, Text),
    };
    let is_own = [ENABLE, KEY_INDEX, KEY_PARTITIONER, OVERDUE_BYTES, PROTECTED, REPLICATION].contains(&key.name)
        || validation::is_key(key.name);
    Key {
        in_topic: Some(key.name),
        // Kafka has no default of brokers for archiving, and a client that replaces their settings must not stop it.
        in_broker: (!is_own).then_some(in_broker),
        value_type,
        default: (!is_listed_if_set(key.name)).then_some(key.default),
        doc: key.doc,
        effect: Effect::Topic(key),
    }
}
