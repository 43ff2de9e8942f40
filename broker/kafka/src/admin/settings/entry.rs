//! Builds the entries that describe settings in responses to `DescribeConfigs` and `CreateTopics`.

use bytestring::ByteString;
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::cluster::REPLICATION_FACTOR;
use flowstone_coordination::metadata::commands::automatic_replicas;
use flowstone_kafka::messages::{DescribeConfigsResourceResult, DescribeConfigsSynonym};

use super::ignored_keys::LONG_MAX;
use super::key::{Key, Place};
use super::stored::Stored;
use super::topic_keys;
use super::value::{ValueType, elements};

pub(super) type Entry = DescribeConfigsResourceResult;

/// Where a setting's value comes from. Each variant's number is its config source code in Kafka's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    Topic = 1,
    Broker = 2,
    Cluster = 3,
    BrokerFile = 4,
    Default = 5,
    Group = 8,
}

/// How a response shows values. Kafka uses both forms, depending on the request and the resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Given,
    /// Parsed and printed again, see [`ValueType::printed`].
    Printed,
}

/// Returns the entries of all changeable settings of a resource. Like Kafka, lists only set ones for the cluster.
pub(super) fn entries(node: &Node, stored: &Stored, form: Form) -> Vec<Entry> {
    let replicas = node.table.with(automatic_replicas).to_string();
    let default = |key: &Key| if key.in_broker == Some(REPLICATION_FACTOR) { Some(&*replicas) } else { key.default };
    let default = |key| default(key).filter(|_| stored.place != Place::Cluster);
    topic_keys::all().filter_map(|key| describe(key, stored, default(key), form)).collect()
}

fn describe(key: &Key, stored: &Stored, default: Option<&str>, form: Form) -> Option<Entry> {
    let name = key.name(stored.place)?;
    let values: Vec<(Place, &str)> = stored.values(key).collect();
    let text = values.first().map(|(_, text)| *text).or(default)?;
    let value = if form == Form::Given { key.value_type.fit(text) } else { printed(key, text) };
    let mut synonyms = Vec::new();
    for (place, text) in &values {
        synonyms.push(match place {
            Place::Topic => synonym(Source::Topic, name, &value),
            Place::Broker(_) => synonym(Source::Broker, key.in_broker?, &key.value_type.fit(text)),
            Place::Cluster => synonym(Source::Cluster, key.in_broker.unwrap_or(name), &key.value_type.fit(text)),
        });
    }
    if let (Some(in_broker), Some(default)) = (key.in_broker, default) {
        let is_set_for_brokers = values.iter().any(|(place, _)| *place != Place::Topic);
        synonyms.extend(match fallback(in_broker) {
            Some((name, value)) => is_set_for_brokers.then(|| synonym(Source::Default, name, value)),
            None => Some(synonym(Source::Default, in_broker, default)),
        });
    }
    // A setting with effect is the same on all brokers. One broker still takes a guard that no record needs.
    let read_only = matches!(stored.place, Place::Broker(_)) && key.has_effect() && key.guard().is_none();
    Some(Entry { read_only, ..entry(name, key.value_type, key.doc, Some(value), synonyms) })
}

fn printed(key: &Key, text: &str) -> String {
    let text = key.value_type.fit(text);
    if key.value_type == ValueType::List && key.has_effect() {
        // Kafka drops repeated cleanup policies.
        let all: Vec<&str> = elements(&text).collect();
        let first = all.iter().enumerate().filter(|(index, element)| !all[..*index].contains(element));
        return first.map(|(_, element)| *element).collect::<Vec<_>>().join(",");
    }
    key.value_type.printed(&text).unwrap_or(text)
}

/// Returns the setting and its default that Kafka names as the last synonym of a broker setting without a default of
/// its own. Kafka lists that synonym only if the broker setting is set.
fn fallback(in_broker: &str) -> Option<(&'static str, &'static str)> {
    match in_broker {
        "log.flush.interval.ms" => Some(("log.flush.scheduler.interval.ms", LONG_MAX)),
        "log.retention.ms" => Some(("log.retention.hours", "168")),
        "log.roll.jitter.ms" => Some(("log.roll.jitter.hours", "0")),
        "log.roll.ms" => Some(("log.roll.hours", "168")),
        _ => None,
    }
}

pub(super) fn synonym(source: Source, name: &'static str, value: &str) -> DescribeConfigsSynonym {
    DescribeConfigsSynonym { name: ByteString::from_static(name), value: Some(value.into()), source: source as i8 }
}

/// Builds the entry of a read-only setting. `synonyms` lists the places that set it, highest precedence first.
pub(super) fn entry(
    name: &'static str,
    value_type: ValueType,
    doc: &'static str,
    value: Option<String>,
    synonyms: Vec<DescribeConfigsSynonym>,
) -> Entry {
    Entry {
        name: ByteString::from_static(name),
        value: value.map(Into::into),
        read_only: true,
        config_source: synonyms.first().map_or(Source::Default as i8, |first| first.source),
        is_sensitive: false,
        synonyms,
        config_type: value_type as i8,
        documentation: Some(ByteString::from_static(doc)),
        ..Entry::default()
    }
}
