//! Applies the quota `controller_mutation_rate` in the way that a request's version asks for (KIP-599).

use flowstone_broker_node::admin::mutations::{Charge, Excess, Mutation, owed};
use flowstone_kafka::{ApiKey, ErrorCode};

use super::refusal::Refusal;
use crate::call::Call;
use crate::throttle::throttle_ms;

/// Charges a change, unless it is a dry run.
///
/// # Errors
/// `THROTTLING_QUOTA_EXCEEDED`.
pub(super) fn charge(call: &Call, mutation: Mutation<'_>, validate_only: bool) -> Result<Charge, Refusal> {
    if validate_only {
        return Ok(Charge::default());
    }
    let charged = mutation.charge(&call.node, &call.caller, excess(call));
    charged.map_err(|error| Refusal::new(ErrorCode::THROTTLING_QUOTA_EXCEEDED, error.message))
}

/// Returns the `throttle_time_ms` of a response with these `results`. A client that can be refused pauses only then.
pub(super) fn throttle_time_ms<K, T>(call: &Call, results: &[(K, Result<T, Refusal>)]) -> i32 {
    let must_pause = results.iter().any(|(_, result)| match result {
        Ok(_) => excess(call) == Excess::Allowed,
        Err(Refusal::Kafka(code, _)) => *code == ErrorCode::THROTTLING_QUOTA_EXCEEDED,
        Err(Refusal::Broker(_)) => false,
    });
    if must_pause { throttle_ms(owed(&call.caller)) } else { 0 }
}

/// Older versions do not know `THROTTLING_QUOTA_EXCEEDED`.
fn excess(call: &Call) -> Excess {
    match (call.api, call.version) {
        (ApiKey::CreateTopics, ..6) | (ApiKey::CreatePartitions, ..3) | (ApiKey::DeleteTopics, ..5) => Excess::Allowed,
        _ => Excess::Refused,
    }
}
