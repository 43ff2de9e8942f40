//! Reads and changes the settings of the cluster and of topics.

use flowstone_coordination::config::archive::Interval;
use flowstone_coordination::config::autopilot;
use flowstone_coordination::config::cluster::{ClusterConfig, REPLICATION_FACTOR, SECURITY_ACCESS, TOPIC, check_key};
use flowstone_coordination::config::protection::DELETE_TOPIC_ENABLE;
use flowstone_coordination::config::topic::{TopicOverrides, topic_key};
use flowstone_coordination::config::units::show_duration;
use flowstone_coordination::config::{given, parcels, queue_defaults, undelete};
use flowstone_coordination::metadata::commands::{AlterClusterConfig, MetadataCommand, MetadataReply};
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::future::BoxFuture;

use super::odd_answer;
use super::protection::{allows_deletions, check_settings_change};
use super::spread::spread_rules;
use super::topics::entries;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::node::Node;

pub async fn describe(
    node: &Node,
    caller: &Caller,
    _request: pb::DescribeClusterConfigRequest,
) -> Result<pb::DescribeClusterConfigResponse, Error> {
    caller.check(Operation::DescribeConfigs, Resource::Cluster)?;
    Ok(pb::DescribeClusterConfigResponse { configs: node.table.with(|table| show(table.config(), table)) })
}

#[inline(never)]
pub fn alter<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::AlterClusterConfigRequest,
) -> BoxFuture<'a, Result<pb::AlterClusterConfigResponse, Error>> {
    Box::pin(async move {
        // The controller would store given texts unchecked, so their keys are refused here as unknown.
        keys(&request).filter(|key| given::is_key(key)).try_for_each(|key| check_key(key, &[]))?;
        if caller.may(Operation::AlterConfigs, Resource::Cluster) {
            check_default_replicas(node, &request)?;
        }
        change(node, caller, request).await
    })
}

/// Refuses a default with which no topic could be created. Kafka's protocol takes one, as Kafka does.
fn check_default_replicas(node: &Node, request: &pb::AlterClusterConfigRequest) -> Result<(), Error> {
    let brokers = node.table.with(|table| table.brokers().filter(|broker| !broker.draining).count());
    let mut values = request.set.iter().filter(|entry| entry.key == REPLICATION_FACTOR);
    let Some(replicas) = values.find_map(|entry| entry.value.trim().parse::<usize>().ok()) else { return Ok(()) };
    if replicas <= brokers {
        return Ok(());
    }
    let text = format!(
        "`{REPLICATION_FACTOR}`: each of {replicas} replicas needs its own broker, and the cluster has {brokers}; add \
         brokers first"
    );
    Err(Error::new(ErrorCode::InvalidConfig, text))
}

fn keys(request: &pb::AlterClusterConfigRequest) -> impl Iterator<Item = &String> {
    request.set.iter().map(|entry| &entry.key).chain(&request.unset)
}

async fn change(
    node: &Node,
    caller: &Caller,
    request: pb::AlterClusterConfigRequest,
) -> Result<pb::AlterClusterConfigResponse, Error> {
    let changes_access = keys(&request).any(|key| key == SECURITY_ACCESS);
    if changes_access || allows_deletions(&request) {
        caller.check(Operation::AlterConfigs, Resource::Cluster)?;
        caller.record_change(Operation::AlterConfigs, Resource::Cluster, format!("{request:?}"));
    } else {
        caller.check_change(Operation::AlterConfigs, Resource::Cluster, &request)?;
    }
    let response = node.control.run(node, caller, calls::AlterClusterConfig(request)).await?;
    if changes_access {
        spread_rules(node).await;
    } else {
        // Waits briefly, so that the client's next call to this broker sees the change.
        node.control.caught_up_soon().await;
    }
    Ok(response)
}

impl Runs<calls::AlterClusterConfig> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::AlterClusterConfig(request): calls::AlterClusterConfig,
    ) -> BoxFuture<'a, Result<pb::AlterClusterConfigResponse, Error>> {
        Box::pin(async move {
            let command = AlterClusterConfig {
                set: entries(request.set),
                unset: request.unset,
                validate_only: request.validate_only,
                authority: caller.authority(),
            };
            let MetadataReply::ClusterConfig(config) =
                self.control.command(MetadataCommand::AlterClusterConfig(command)).await?
            else {
                return Err(odd_answer());
            };
            Ok(pb::AlterClusterConfigResponse { configs: self.table.with(|table| show(&config, table)) })
        })
    }
}

/// Requested changes to the settings of a topic or of the cluster. They may contain given texts (see [`given`]).
#[derive(Debug, Default)]
pub struct Changes {
    pub set: TopicOverrides,
    pub unset: Vec<String>,
}

/// Returns the cluster's configuration, if the caller may read the settings of `resource`, which inherits from it.
pub fn inherited_by(node: &Node, caller: &Caller, resource: Resource<'_>) -> Result<ClusterConfig, Error> {
    caller.check(Operation::DescribeConfigs, resource)?;
    Ok(node.table.with(|table| table.config().clone()))
}

/// Changes a topic's settings. Unlike [`super::topics::alter`], does not wait for the leaders of the topic's
/// partitions, and returns no description of the topic.
pub async fn alter_topic(
    node: &Node,
    caller: &Caller,
    topic: &Topic,
    Changes { set, unset }: Changes,
    validate_only: bool,
) -> Result<(), Error> {
    // Kafka's tools clear throttles after a move, also of internal topics. That changes nothing, and must not fail.
    if set.is_empty() && unset.is_empty() {
        return Ok(());
    }
    let set = set.into_iter().map(|(key, value)| pb::ConfigEntry { key, value }).collect();
    let request = pb::AlterTopicRequest { name: topic.name.clone(), set, unset, validate_only, ..Default::default() };
    check_settings_change(caller, &request, &request)?;
    node.control.run(node, caller, calls::AlterTopic(request)).await?;
    node.control.caught_up_soon().await;
    Ok(())
}

/// Changes the cluster's settings. Unlike [`alter`], accepts given texts.
pub async fn alter_cluster(
    node: &Node,
    caller: &Caller,
    Changes { set, unset }: Changes,
    validate_only: bool,
) -> Result<(), Error> {
    if set.is_empty() && unset.is_empty() {
        return caller.check(Operation::AlterConfigs, Resource::Cluster);
    }
    let set = set.into_iter().map(|(key, value)| pb::ConfigEntry { key, value }).collect();
    change(node, caller, pb::AlterClusterConfigRequest { set, unset, validate_only }).await.map(drop)
}

/// Lists the settings in `config`. Some defaults depend on how the cluster in `table` was formed.
fn show(config: &ClusterConfig, table: &MetadataTable) -> Vec<pb::ConfigValue> {
    let default_window = show_duration(table.default_undelete_window().unwrap_or_default());
    let configs = config.entries().map(|(key, value, is_set)| {
        let source = if is_set { pb::ConfigSource::Cluster } else { pb::ConfigSource::Default };
        let (default, help) = about(&key);
        let own_default = match key.as_str() {
            autopilot::MODE => Some(table.autopilot_default_mode().as_str()),
            undelete::WINDOW_KEY => Some(default_window.as_str()),
            _ => None,
        };
        let value = own_default.filter(|_| !is_set).unwrap_or(value);
        let default = own_default.unwrap_or(default);
        let (default_value, help) = (default.to_owned(), help.to_owned());
        pb::ConfigValue { key, value: value.to_owned(), source: source.into(), default_value, help }
    });
    configs.collect()
}

/// Returns the default and the description of a setting. Some that are listed only while they are set have neither.
fn about(key: &str) -> (&'static str, &'static str) {
    if let Some(setting) = autopilot::Key::named(key) {
        return (setting.default, setting.doc);
    }
    if let Some(setting) = queue_defaults::key_of(key) {
        return (setting.default, setting.doc);
    }
    if let Some(interval) = Interval::named(key).or_else(|| parcels::interval(key)) {
        return (interval.default, interval.doc);
    }
    match key {
        DELETE_TOPIC_ENABLE => ("true", "With `false`, no topic can be deleted."),
        undelete::WINDOW_KEY => (undelete::WINDOW.default, undelete::WINDOW.doc),
        "log.level" => ("", "Log level of all brokers. If unset, each broker uses its own setting."),
        _ => key.strip_prefix(TOPIC).and_then(topic_key).map_or(("", ""), |key| (key.default, key.doc)),
    }
}
