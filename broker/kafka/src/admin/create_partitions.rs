//! `CreatePartitions`: adds partitions to topics, and waits until they have leaders.

use std::time::Instant;

use flowstone_broker_node::access::Operation;
use flowstone_broker_node::admin::creation::{Created, add_partitions, wait_for_leaders};
use flowstone_broker_node::admin::mutations::Mutation;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreatePartitionsTopic, CreatePartitionsTopicResult,
};
use flowstone_protocol::ErrorCode as Failure;
use flowstone_protocol::peer::{AddTopicPartitionsRequest, AssignedBrokers};

use super::items::{Items, timeout};
use super::refusal::{Refusal, error_fields, wording};
use super::{lookup, mutation_quota};
use crate::call::Call;

pub(super) async fn create_partitions(call: &Call, request: CreatePartitionsRequest) -> CreatePartitionsResponse {
    let (began, timeout, validate_only) = (Instant::now(), timeout(request.timeout_ms), request.validate_only);
    let items = Items::new(request.topics.into_iter().map(|topic| (topic.name.clone(), topic)));
    let results = items.run(timeout, |_, topic| add(call, topic, validate_only)).await;
    if !validate_only {
        let created = results.iter().filter_map(|(_, result)| result.as_ref().ok().copied()).collect();
        wait_for_leaders(&call.node, created, timeout.saturating_sub(began.elapsed())).await;
    }
    let throttle_time_ms = mutation_quota::throttle_time_ms(call, &results);
    let results = results.into_iter().map(|(name, result)| {
        let (error_code, error_message) = error_fields(call, &result);
        CreatePartitionsTopicResult { name, error_code, error_message }
    });
    CreatePartitionsResponse { throttle_time_ms, results: results.collect() }
}

async fn add(call: &Call, topic: CreatePartitionsTopic, validate_only: bool) -> Result<Created, Refusal> {
    let CreatePartitionsTopic { name, count, assignments } = topic;
    lookup::may_exist(call, Operation::Alter, &name)?;
    let is_assigned = assignments.is_some();
    // The controller takes an empty list for no assignment, so it may only check the rest of such a request.
    let is_empty = assignments.as_ref().is_some_and(Vec::is_empty);
    let request = AddTopicPartitionsRequest {
        name: name.to_string(),
        total: count,
        partitions: assignments
            .into_iter()
            .flatten()
            .map(|new| AssignedBrokers { broker_ids: new.broker_ids })
            .collect(),
        validate_only: validate_only || is_empty,
    };
    let charge = mutation_quota::charge(call, Mutation::Grow { name: &name, total: count }, request.validate_only)?;
    match charge.settle(call.audited(add_partitions(&call.node, &call.caller, request)).await) {
        Ok(_) if is_empty => Err(Refusal::invalid_assignment("the list is empty; give one for each new partition")),
        Ok(topic) => Ok(Created::of(&topic)?),
        Err(error) if error.code == Failure::InvalidPartitions => {
            call.node.control.caught_up_soon().await;
            let has = lookup::topic(call, &name).map_or(0, |topic| topic.partitions.len());
            if usize::try_from(count).is_ok_and(|count| count > has) {
                return Err(error.into());
            }
            Err(Refusal::new(ErrorCode::INVALID_PARTITIONS, wording::no_more_partitions(&name, has, count)))
        }
        Err(error) => Err(Refusal::of_placement(error, is_assigned)),
    }
}
