//! `CreatePartitions`: adds partitions to topics, and waits until they have leaders.

use std::time::Instant;

use flowstone_kafka::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
};
use flowstone_protocol::peer::{AddTopicPartitionsRequest, AssignedBrokers};

use super::items::{Items, timeout};
use super::refusal::{Refusal, error_fields};
use crate::admin::creation::{Created, add_partitions, wait_for_leaders};
use crate::kafka::call::Call;

pub(super) async fn create_partitions(call: &Call, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
    let (began, timeout, validate_only) = (Instant::now(), timeout(request.timeout_ms), request.validate_only);
    let items = Items::new(request.topics.into_iter().map(|topic| (topic.name.clone(), topic)));
    let results = items.run(timeout, |_, topic| add(call, topic, validate_only)).await;
    if !validate_only {
        let created = results.iter().filter_map(|(_, result)| result.as_ref().ok().copied()).collect();
        wait_for_leaders(&call.node, created, timeout.saturating_sub(began.elapsed())).await;
    }
    let results = results.into_iter().map(|(name, result)| {
        let (error_code, error_message) = error_fields(call, &result);
        CreatePartitionsTopicResult { name, error_code, error_message }
    });
    CreatePartitionsResponse { results: results.collect(), ..CreatePartitionsResponse::default() }
}

async fn add(call: &Call, topic: CreatePartitionsTopic, validate_only: bool) -> Result<Created, Refusal> {
    let assigned = topic.assignments.unwrap_or_default();
    let is_assigned = !assigned.is_empty();
    let request = AddTopicPartitionsRequest {
        name: topic.name.to_string(),
        total: topic.count,
        partitions: assigned.into_iter().map(|new| AssignedBrokers { broker_ids: new.broker_ids }).collect(),
        validate_only,
    };
    let topic = add_partitions(&call.node, &call.caller, request).await;
    topic.and_then(|topic| Created::of(&topic)).map_err(|error| Refusal::of_placement(error, is_assigned))
}
