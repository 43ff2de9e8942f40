//! Errors for individual topics, partitions or resources in an admin request.

pub(super) mod wording;

use bytestring::ByteString;
use flowstone_broker_node::access::audit::Outcome;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_kafka::ErrorCode;
use flowstone_protocol::Error;

use crate::call::Call;
use crate::permissions::denied_code;

/// Reason why one topic, partition or resource of a request was refused.
#[derive(Clone, Debug)]
pub(super) enum Refusal {
    /// A Flowstone error. The Kafka error code that it maps to depends on the API.
    Broker(Box<Error>),
    /// A Kafka error code and message, for an error that has no Flowstone error code.
    Kafka(ErrorCode, ByteString),
}

impl Refusal {
    pub(super) fn new(code: ErrorCode, message: impl Into<ByteString>) -> Self {
        Self::Kafka(code, message.into())
    }

    /// Returns what the audit log says of a change that has ended like this.
    pub(super) fn outcome(&self) -> Outcome {
        match self {
            Self::Broker(error) => Outcome::of(error),
            Self::Kafka(..) => Outcome::Failed(None),
        }
    }

    pub(super) fn invalid_request(message: impl Into<ByteString>) -> Self {
        Self::new(ErrorCode::INVALID_REQUEST, message)
    }

    pub(super) fn invalid_config(message: impl Into<ByteString>) -> Self {
        Self::new(ErrorCode::INVALID_CONFIG, message)
    }

    pub(super) fn invalid_assignment(why: &str) -> Self {
        Self::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, format!("The manual partition assignment is invalid: {why}"))
    }

    /// Converts an error from creating partitions. If the client chose the replicas (`is_assigned`), an invalid
    /// replication factor becomes `INVALID_REPLICA_ASSIGNMENT`.
    pub(super) fn of_placement(error: Error, is_assigned: bool) -> Self {
        if is_assigned && error.code == flowstone_protocol::ErrorCode::InvalidReplicationFactor {
            return Self::invalid_assignment(&error.message);
        }
        error.into()
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Broker(Box::new(error))
    }
}

/// Checks that the caller may perform `operation` on `resource`. Call this before any other check of that resource. A
/// refusal has Kafka's authorization error code for the type of the resource.
pub(super) fn permitted(call: &Call, operation: Operation, resource: Resource<'_>) -> Result<(), Refusal> {
    call.check_early(operation, resource)
        .map_err(|error| Refusal::new(denied_code(resource), wording::message(call.api, &error)))
}

/// Converts a result to the values of `error_code` and `error_message` in a Kafka response.
pub(super) fn error_fields<T>(call: &Call, result: &Result<T, Refusal>) -> (ErrorCode, Option<ByteString>) {
    match result {
        Ok(_) => (ErrorCode::NONE, None),
        Err(Refusal::Broker(error)) => (call.code(error), Some(wording::message(call.api, error).into())),
        Err(Refusal::Kafka(code, message)) => (*code, Some(message.clone())),
    }
}
