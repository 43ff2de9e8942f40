//! `CreateTopics`: creates topics, and waits until their partitions have leaders.

use std::time::Instant;

use flowstone_coordination::config::topic::TopicOverrides;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfigs, CreatableTopicResult, CreateTopicsRequest,
    CreateTopicsResponse,
};
use flowstone_protocol::pb;
use flowstone_protocol::peer::AssignedBrokers;
use uuid::Uuid;

use super::items::{Items, timeout};
use super::refusal::{Refusal, error_fields};
use super::settings::{changes, topic_settings};
use crate::access::{Operation, Resource};
use crate::admin::creation::{Created, Layout, NewTopic, create_topic, wait_for_leaders};
use crate::kafka::call::Call;

/// Value that a client sends as the partition count or replication factor to get the broker's default.
const DEFAULT: i32 = -1;

pub(super) async fn create_topics(call: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let (began, timeout, validate_only) = (Instant::now(), timeout(request.timeout_ms), request.validate_only);
    let items = Items::new(request.topics.into_iter().map(|topic| (topic.name.clone(), topic)));
    let results = items.run(timeout, |_, topic| create(call, topic, validate_only)).await;
    if !validate_only {
        let created = results.iter().filter_map(|(_, result)| Some(result.as_ref().ok()?.0)).collect();
        wait_for_leaders(&call.node, created, timeout.saturating_sub(began.elapsed())).await;
    }
    let topics = results.into_iter().map(|(name, result)| {
        let (error_code, error_message) = error_fields(call, &result);
        CreatableTopicResult { name, error_code, error_message, ..result.map(|(_, shown)| shown).unwrap_or_default() }
    });
    CreateTopicsResponse { topics: topics.collect(), ..CreateTopicsResponse::default() }
}

async fn create(
    call: &Call,
    topic: CreatableTopic,
    validate_only: bool,
) -> Result<(Created, CreatableTopicResult), Refusal> {
    let layout = layout(topic.num_partitions, topic.replication_factor.into(), topic.assignments)?;
    let is_assigned = matches!(layout, Layout::Assigned(_));
    let configs = changes::of_new_topic(topic.configs)?;
    let topic = NewTopic { name: topic.name.to_string(), layout, configs, validate_only };
    let topic = create_topic(&call.node, &call.caller, topic).await;
    let topic = topic.map_err(|error| Refusal::of_placement(error, is_assigned))?;
    let created = Created::of(&topic)?;
    let may_see_configs = call.caller.may(Operation::DescribeConfigs, Resource::Topic(&topic.name));
    let shown = CreatableTopicResult {
        topic_id: if validate_only { Uuid::nil() } else { Uuid::from_bytes(created.id.to_bytes()) },
        num_partitions: created.partitions as i32,
        replication_factor: i16::try_from(topic.replication_factor).unwrap_or(i16::MAX),
        topic_config_error_code: if may_see_configs { ErrorCode::NONE } else { ErrorCode::TOPIC_AUTHORIZATION_FAILED },
        configs: Some(if may_see_configs { show_configs(&topic.configs) } else { Vec::new() }),
        ..CreatableTopicResult::default()
    };
    Ok((created, shown))
}

fn layout(partitions: i32, replicas: i32, mut assigned: Vec<CreatableReplicaAssignment>) -> Result<Layout, Refusal> {
    if assigned.is_empty() {
        let count = |asked: i32, code, what: &str| match asked {
            DEFAULT => Ok(0),
            1.. => Ok(asked),
            _ => Err(Refusal::new(code, format!("{asked} {what}; ask for 1 or more, or -1 for the default"))),
        };
        return Ok(Layout::Counted {
            partitions: count(partitions, ErrorCode::INVALID_PARTITIONS, "partitions")?,
            replicas: count(replicas, ErrorCode::INVALID_REPLICATION_FACTOR, "replicas")?,
        });
    }
    if (partitions, replicas) != (DEFAULT, DEFAULT) {
        return Err(Refusal::invalid_request("with assignments, the numbers of partitions and replicas must be -1"));
    }
    assigned.sort_unstable_by_key(|partition| partition.partition_index);
    if assigned.iter().zip(0..).any(|(partition, index)| partition.partition_index != index) {
        let text = "assigned partitions must be numbered from 0, without gaps or repetitions";
        return Err(Refusal::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, text));
    }
    let assigned = assigned.into_iter().map(|partition| AssignedBrokers { broker_ids: partition.broker_ids });
    Ok(Layout::Assigned(assigned.collect()))
}

fn show_configs(configs: &[pb::ConfigValue]) -> Vec<CreatableTopicConfigs> {
    let from = |source| -> TopicOverrides {
        let configs = configs.iter().filter(|config| config.source() == source);
        configs.map(|config| (config.key.clone(), config.value.clone())).collect()
    };
    let settings = topic_settings(&from(pb::ConfigSource::Topic), &from(pb::ConfigSource::Cluster));
    let shown = settings.into_iter().map(|setting| CreatableTopicConfigs {
        name: setting.name,
        value: setting.value,
        read_only: setting.read_only,
        config_source: setting.config_source,
        is_sensitive: setting.is_sensitive,
    });
    shown.collect()
}
