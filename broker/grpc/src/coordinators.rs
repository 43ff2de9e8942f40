//! `flowstone.v1.Coordinators`: tells clients which broker coordinates a group, a transactional id or the schema
//! registry.

use std::sync::Arc;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::coordinator_routing::locate;
use flowstone_broker_node::coordinator_topics::ensured;
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::node::Node;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_protocol::{Error, ErrorCode, pb};

use crate::calls::{Call, unary_calls};

/// Maximum number of keys (group names or transactional ids) in one `FindCoordinators` call.
const KEYS_MAX: usize = 1000;

pub(crate) const CALLS: &[Call] = unary_calls! {
    Api::FindCoordinators, node:
    FindCoordinatorsRequest => find_coordinators,
};

async fn find_coordinators(
    node: &Arc<Node>,
    caller: &Caller,
    request: pb::FindCoordinatorsRequest,
) -> Result<pb::FindCoordinatorsResponse, Error> {
    let Some(kind) = InternalTopic::of_kind(request.kind()) else {
        let what = "`kind` is not set; set it to specify whether the keys are groups, transactional ids or subjects";
        return Err(Error::new(ErrorCode::InvalidRequest, what));
    };
    if request.keys.len() > KEYS_MAX {
        let what = format!(
            "{} keys in one call exceed the limit of {KEYS_MAX}; split them into several calls",
            request.keys.len()
        );
        return Err(Error::new(ErrorCode::InvalidRequest, what));
    }
    // The permission comes first, so that a denied client neither starts the creation of the topic nor waits for it.
    let is_missing = node.table.with(|table| table.internal_topic(kind).is_none());
    if is_missing && let Some(coordinators) = all_denied(caller, kind, &request.keys) {
        return Ok(pb::FindCoordinatorsResponse { coordinators });
    }
    let topic = ensured(node, kind).await?;
    let coordinators = request.keys.into_iter().map(|key| {
        let (partition, found) = locate(node, caller, kind, topic, &key);
        let (broker, error) = match found {
            Ok((broker, address)) => (Some(pb::BrokerAddress { broker_id: broker.get(), address }), None),
            Err(error) => (None, Some(error.to_detail())),
        };
        pb::CoordinatorFound { key, broker, partition: partition.get(), error }
    });
    Ok(pb::FindCoordinatorsResponse { coordinators: coordinators.collect() })
}

/// Returns the refusal of each key, if there are keys and the caller may describe none.
fn all_denied(caller: &Caller, kind: InternalTopic, keys: &[String]) -> Option<Vec<pb::CoordinatorFound>> {
    let resource = |at: usize| match kind {
        InternalTopic::Groups => Some(Resource::Group(&keys[at])),
        InternalTopic::Transactions => Some(Resource::TransactionalId(&keys[at])),
        InternalTopic::Schemas => None,
    };
    let is_denied = |at: usize| resource(at).is_some_and(|it| !caller.may(Operation::Describe, it));
    if keys.is_empty() || !(0..keys.len()).all(is_denied) {
        return None;
    }
    let refusal = |at: usize| {
        let error = Some(caller.check(Operation::Describe, resource(at)?).err()?.to_detail());
        Some(pb::CoordinatorFound { key: keys[at].clone(), broker: None, partition: -1, error })
    };
    (0..keys.len()).map(refusal).collect()
}
