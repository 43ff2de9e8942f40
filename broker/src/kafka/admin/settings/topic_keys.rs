//! Describes topic settings, and maps each to the Kafka broker setting that supplies its default.

use flowstone_coordination::config::topic::{TOPIC_KEYS, TopicKey, TopicOverrides};

use super::entry::ValueType::{self, Double, Int, List, Long, Text};
use super::entry::{Entry, Source, entry};
use super::ignored_keys;

/// Returns the name and type of the Kafka broker setting that supplies the default for the topic setting `key`.
pub(super) fn in_kafka(key: &TopicKey) -> (&'static str, ValueType) {
    match key.name {
        "cleanup.policy" => ("log.cleanup.policy", List),
        "delete.retention.ms" => ("log.cleaner.delete.retention.ms", Long),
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
    }
}

/// Returns the topic setting that takes its default from the Kafka broker setting `name`, such as `retention.ms` for
/// `log.retention.ms`.
pub(super) fn with_default_named(name: &str) -> Option<&'static TopicKey> {
    TOPIC_KEYS.iter().find(|key| in_kafka(key).0 == name)
}

/// Returns the `DescribeConfigs` entries for all settings of a topic. `own` holds the values set on the topic itself,
/// and `inherited` holds the cluster's defaults for topics.
pub(in crate::kafka::admin) fn topic_settings(own: &TopicOverrides, inherited: &TopicOverrides) -> Vec<Entry> {
    let settings = TOPIC_KEYS.iter().map(|key| describe(key.name, key, own.get(key.name), inherited));
    settings.chain(ignored_keys::topic_entries()).collect()
}

/// Returns the cluster's topic defaults under the names of Kafka's broker settings, such as `log.retention.ms`.
pub(super) fn default_settings(defaults: &TopicOverrides) -> impl Iterator<Item = Entry> {
    TOPIC_KEYS.iter().map(|key| describe(in_kafka(key).0, key, None, defaults))
}

fn describe(name: &'static str, key: &TopicKey, own: Option<&String>, inherited: &TopicOverrides) -> Entry {
    let (default_name, value_type) = in_kafka(key);
    let sources = [
        (Source::Topic, key.name, own.map(String::as_str)),
        (Source::Cluster, default_name, inherited.get(key.name).map(String::as_str)),
        (Source::Default, default_name, Some(key.default)),
    ];
    entry(name, value_type, key.doc, &sources)
}
