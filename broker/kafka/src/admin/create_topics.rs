//! `CreateTopics`: creates topics, and waits until their partitions have leaders.

use std::time::Instant;

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::admin::creation::{Created, Layout, NewTopic, create_topic, wait_for_leaders};
use flowstone_broker_node::admin::describe::well_named;
use flowstone_broker_node::admin::mutations::Mutation;
use flowstone_coordination::metadata::commands::default_replicas;
use flowstone_coordination::metadata::table::METADATA_TOPIC_ID;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use flowstone_protocol::peer::AssignedBrokers;
use flowstone_protocol::{Error, ErrorCode as Failure};
use uuid::Uuid;

use super::items::{ITEMS_MAX, Items, timeout};
use super::mutation_quota;
use super::refusal::{Refusal, error_fields, permitted, wording};
use super::settings::new_topic;
use crate::call::Call;

/// Value that a client sends as the partition count or replication factor to get the broker's default.
const DEFAULT: i32 = -1;

pub(super) async fn create_topics(call: &Call, request: CreateTopicsRequest) -> CreateTopicsResponse {
    let (began, timeout, validate_only) = (Instant::now(), timeout(request.timeout_ms), request.validate_only);
    // The checks and the response need the newest topics and defaults.
    call.node.control.caught_up_soon().await;
    let items = Items::new(request.topics.into_iter().map(|topic| (topic.name.clone(), topic)));
    let results = items.run(timeout, |_, topic| create(call, topic, validate_only)).await;
    if !validate_only {
        let created = results.iter().filter_map(|(_, result)| Some(result.as_ref().ok()?.0)).collect();
        wait_for_leaders(&call.node, created, timeout.saturating_sub(began.elapsed())).await;
    }
    let throttle_time_ms = mutation_quota::throttle_time_ms(call, &results);
    let topics = results.into_iter().map(|(name, result)| {
        let (error_code, error_message) = error_fields(call, &result);
        let refused = CreatableTopicResult { configs: Some(Vec::new()), ..CreatableTopicResult::default() };
        CreatableTopicResult { name, error_code, error_message, ..result.map_or(refused, |(_, shown)| shown) }
    });
    CreateTopicsResponse { throttle_time_ms, topics: topics.collect() }
}

async fn create(
    call: &Call,
    topic: CreatableTopic,
    validate_only: bool,
) -> Result<(Created, CreatableTopicResult), Refusal> {
    // The checks have the same order as in Kafka, which reports a taken name before all other faults.
    let name = topic.name;
    well_named(&name)?;
    permitted(call, Operation::Create, Resource::Topic(&name))?;
    let unless_taken = |refusal| taken(call, &name).unwrap_or(refusal);
    let configs = new_topic::to_store(&call.node, topic.configs).map_err(unless_taken)?;
    let layout =
        layout(topic.num_partitions, topic.replication_factor.into(), topic.assignments).map_err(unless_taken)?;
    let counts =
        if let Layout::Counted { partitions, replicas } = layout { Some((partitions, replicas)) } else { None };
    let partitions = match &layout {
        Layout::Counted { partitions, .. } => *partitions,
        Layout::Assigned(assigned) => assigned.len() as i32,
    };
    let charge = mutation_quota::charge(call, Mutation::Create { name: &name, partitions }, validate_only)?;
    let topic = NewTopic { name: name.to_string(), layout, configs: configs.clone(), validate_only };
    let topic = charge.settle(call.audited(create_topic(&call.node, &call.caller, topic)).await);
    let topic = topic.map_err(|error| match error.code {
        Failure::InternalTopic => unless_taken(error.into()),
        _ => refusal(call, error, counts),
    })?;
    let created = Created::of(&topic)?;
    let may_see_configs = call.caller.may(Operation::DescribeConfigs, Resource::Topic(&topic.name));
    let shown = CreatableTopicResult {
        topic_id: Uuid::from_bytes(created.id.to_bytes()),
        num_partitions: created.partitions as i32,
        replication_factor: i16::try_from(topic.replication_factor).unwrap_or(i16::MAX),
        topic_config_error_code: if may_see_configs { ErrorCode::NONE } else { ErrorCode::TOPIC_AUTHORIZATION_FAILED },
        configs: Some(if may_see_configs { new_topic::to_show(&call.node, configs) } else { Vec::new() }),
        ..CreatableTopicResult::default()
    };
    Ok((created, shown))
}

/// Returns the refusal for a name that a topic has already, according to this broker's metadata.
fn taken(call: &Call, name: &str) -> Option<Refusal> {
    Some(match call.node.table.with(|table| table.topic_named(name).map(|topic| topic.id))? {
        METADATA_TOPIC_ID => Refusal::invalid_request(format!("Creation of internal topic {name} is prohibited.")),
        _ => Refusal::new(ErrorCode::TOPIC_ALREADY_EXISTS, wording::already_exists(name)),
    })
}

/// Converts the controller's error. `counts` holds the requested partitions and replicas; `None` if they were assigned.
fn refusal(call: &Call, error: Error, counts: Option<(i32, i32)>) -> Refusal {
    let Some((partitions, replicas)) = counts else { return Refusal::of_placement(error, true) };
    let (default, brokers) = call.node.table.with(|table| (default_replicas(table), table.brokers().count()));
    let replicas = if replicas == 0 { default } else { replicas.unsigned_abs() };
    match error.code {
        Failure::InvalidPartitions if partitions as usize > ITEMS_MAX => Refusal::new(
            ErrorCode::POLICY_VIOLATION,
            format!("Excessively large number of partitions: {}", error.message),
        ),
        Failure::InvalidReplicationFactor if replicas as usize > brokers => {
            let text = wording::too_many_replicas(replicas, brokers, &error.message);
            Refusal::new(ErrorCode::INVALID_REPLICATION_FACTOR, text)
        }
        _ => error.into(),
    }
}

fn layout(partitions: i32, replicas: i32, mut assigned: Vec<CreatableReplicaAssignment>) -> Result<Layout, Refusal> {
    if assigned.is_empty() {
        let count = |asked: i32, code, what: &str| match asked {
            DEFAULT => Ok(0),
            1.. => Ok(asked),
            _ => {
                Err(Refusal::new(code, format!("{what} must be larger than 0, or -1 for the default, but is {asked}")))
            }
        };
        return Ok(Layout::Counted {
            replicas: count(replicas, ErrorCode::INVALID_REPLICATION_FACTOR, "Replication factor")?,
            partitions: count(partitions, ErrorCode::INVALID_PARTITIONS, "Number of partitions")?,
        });
    }
    if (partitions, replicas) != (DEFAULT, DEFAULT) {
        return Err(Refusal::invalid_request("with assignments, the numbers of partitions and replicas must be -1"));
    }
    assigned.sort_unstable_by_key(|partition| partition.partition_index);
    if assigned.iter().zip(0..).any(|(partition, index)| partition.partition_index != index) {
        return Err(Refusal::invalid_assignment("partitions must be numbered from 0, without gaps or repetitions"));
    }
    let assigned = assigned.into_iter().map(|partition| AssignedBrokers { broker_ids: partition.broker_ids });
    Ok(Layout::Assigned(assigned.collect()))
}
