//! The broker's own configuration under Kafka's names. Clients can read these settings, but not change them.

use std::time::Duration;

use flowstone_broker_config::{KEYS, Origin};
use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::protection::{DELETE_TOPIC_ENABLE, is_deletion_disabled};
use flowstone_coordination::limits::Limit;
use flowstone_coordination::metadata::commands::automatic_replicas;

use super::entry::{Entry, Source, entry, synonym};
use super::listeners;
use super::value::ValueType::{self, Boolean, Int, List, Long, Short, Text};
use crate::admin::log_dirs::log_dir;
use crate::admin::refusal::Refusal;

/// Kafka version that the broker reports. Admin consoles use it to decide which features to offer.
const KAFKA_RELEASE: &str = "4.3";

struct BrokerKey {
    name: &'static str,
    value_type: ValueType,
    /// Name of the equivalent Flowstone configuration key; `None` if the value is fixed.
    own_name: Option<&'static str>,
    /// Function that returns the current value of this broker setting, or an empty string if it has no value.
    value: fn(&Node) -> String,
}

const fn own(name: &'static str, value_type: ValueType, own: &'static str, value: fn(&Node) -> String) -> BrokerKey {
    BrokerKey { name, value_type, own_name: Some(own), value }
}

const fn fixed(name: &'static str, value_type: ValueType, value: fn(&Node) -> String) -> BrokerKey {
    BrokerKey { name, value_type, own_name: None, value }
}

const BROKER_KEYS: &[BrokerKey] = &[
    own("advertised.listeners", List, "advertise.kafka", listeners::advertised),
    own("auto.create.topics.enable", Boolean, "kafka.auto_create_topics", |node| {
        node.config.kafka.auto_create_topics.to_string()
    }),
    own("auto.leader.rebalance.enable", Boolean, "cluster.preferred_leaders", |node| {
        node.config.cluster.preferred_leaders.to_string()
    }),
    own("broker.id", Int, "node.id", |node| node.id.to_string()),
    own("broker.rack", Text, "node.rack", |node| node.config.node.rack.clone()),
    own("connections.max.idle.ms", Long, "limits.idle_timeout", |node| ms(node.config.limits.idle_timeout)),
    own("group.initial.rebalance.delay.ms", Int, "group.initial_delay", |node| ms(node.config.group.initial_delay)),
    own("group.max.session.timeout.ms", Int, "group.session_timeout_max", |node| {
        ms(node.config.group.session_timeout_max)
    }),
    own("group.max.size", Int, "group.members", |node| {
        node.limits.overrides.or(Limit::GroupMembers, node.config.group.members).to_string()
    }),
    own("group.min.session.timeout.ms", Int, "group.session_timeout_min", |node| {
        ms(node.config.group.session_timeout_min)
    }),
    fixed("inter.broker.protocol.version", Text, |_| KAFKA_RELEASE.to_owned()),
    fixed("listener.security.protocol.map", Text, listeners::protocols),
    own("listeners", List, "listen.kafka", listeners::listening),
    own("log.dirs", List, "node.data_dir", log_dir),
    own("max.connections", Int, "limits.kafka_connections", |node| {
        node.config.connection_limits().kafka.under(&node.limits.overrides).total.value.to_string()
    }),
    own("max.connections.per.ip", Int, "limits.kafka_connections_per_address", |node| {
        node.config.connection_limits().kafka.under(&node.limits.overrides).per_address.value.to_string()
    }),
    own("node.id", Int, "node.id", |node| node.id.to_string()),
    own("offsets.retention.minutes", Int, "group.offsets_retention", |node| {
        node.config.group.offsets_retention.as_secs().div_ceil(60).to_string()
    }),
    own("offsets.topic.num.partitions", Int, "cluster.internal_partitions", internal_partitions),
    fixed("offsets.topic.replication.factor", Short, replicas),
    own("producer.id.expiration.ms", Int, "producer.id.expiration.ms", |node| ms(node.config.producer.id_expiration)),
    own("transaction.max.timeout.ms", Int, "transaction.max_timeout", |node| ms(node.config.transaction.max_timeout)),
    own("transaction.state.log.num.partitions", Int, "cluster.internal_partitions", internal_partitions),
    fixed("transaction.state.log.replication.factor", Short, replicas),
    own("transactional.id.expiration.ms", Int, "transaction.id_expiration", |node| {
        ms(node.config.transaction.id_expiration)
    }),
];

fn ms(duration: Duration) -> String {
    duration.as_millis().to_string()
}

fn replicas(node: &Node) -> String {
    node.table.with(automatic_replicas).to_string()
}

fn internal_partitions(node: &Node) -> String {
    node.config.cluster.internal_partitions.to_string()
}

pub(super) fn entries(node: &Node) -> impl Iterator<Item = Entry> {
    let explained = node.config.explain();
    let of_broker = BROKER_KEYS.iter().map(move |key| {
        let is_set = explained.iter().any(|own| Some(&*own.key) == key.own_name && own.origin != Origin::Default);
        let source = if is_set { Source::BrokerFile } else { Source::Default };
        let doc = KEYS.iter().find(|own| Some(own.name) == key.own_name).map_or("Not configurable.", |own| own.doc);
        let value = Some(key.value_type.fit(&(key.value)(node))).filter(|value| !value.is_empty());
        let synonyms = value.iter().map(|value| synonym(source, key.name, value)).collect();
        entry(key.name, key.value_type, doc, value, synonyms)
    });
    of_broker.chain([delete_topic_enable(node)])
}

/// Returns the entry of a setting that Flowstone stores for the whole cluster. As in Kafka, clients cannot change it.
fn delete_topic_enable(node: &Node) -> Entry {
    let config = node.table.with(|table| table.config().clone());
    let source = if config.settings().contains_key(DELETE_TOPIC_ENABLE) { Source::Cluster } else { Source::Default };
    let value = (!is_deletion_disabled(config.settings())).to_string();
    let synonyms = vec![synonym(source, DELETE_TOPIC_ENABLE, &value)];
    entry(DELETE_TOPIC_ENABLE, Boolean, "Whether topics can be deleted.", Some(value), synonyms)
}

/// Returns the error for an attempt to change a read-only or unknown broker setting. The message names the
/// configuration key to edit instead, if there is one.
pub(super) fn unchangeable(node: &Node, name: &str) -> Refusal {
    if name == DELETE_TOPIC_ENABLE {
        return Refusal::invalid_request(format!(
            "Cannot update these configs dynamically: [{name}]; use `flowstone cluster config set {name}=VALUE`"
        ));
    }
    let Some(key) = BROKER_KEYS.iter().find(|key| key.name == name) else {
        let text = format!("unknown broker config `{}`; describe the broker's configs for a list", repeated(name));
        return Refusal::invalid_config(text);
    };
    let remedy = key.own_name.map_or_else(
        || "it is not configurable".to_owned(),
        |own| {
            let mut origins = node.config.explain().into_iter().map(|key| key.origin);
            let file = origins.find(|origin| matches!(origin, Origin::File(_)));
            let file = file.map_or_else(|| "configuration".to_owned(), |file| file.to_string());
            format!("set `{own}` in the broker's {file}, and restart it")
        },
    );
    Refusal::invalid_request(format!("Cannot update these configs dynamically: [{name}]; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_names_exist_in_the_configuration() {
        for name in BROKER_KEYS.iter().filter_map(|key| key.own_name) {
            assert!(KEYS.iter().any(|key| key.name == name), "{name}");
        }
    }
}
