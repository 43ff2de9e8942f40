//! Handles admin requests, which manage topics, settings, users, brokers and the placement of partitions.
//!
//! Clients may send these calls to any broker. Calls that the controller must decide are declared in
//! [`crate::cluster::broker_calls`]. The broker that receives the request checks it and forwards it. The controller
//! then runs the call's implementation of [`crate::cluster::broker_calls::Runs`], which is in the same file as the
//! function that checks the request.
//!
//! Most functions take and return protobuf messages, because brokers forward these to each other.

pub(crate) mod brokers;
mod causes;
pub(crate) mod config;
pub(crate) mod creation;
pub(crate) mod describe;
pub(crate) mod elections;
pub(crate) mod health;
mod moves;
pub(crate) mod partitions;
pub(crate) mod reassignments;
pub(crate) mod replica_sizes;
pub(crate) mod security;
mod spread;
pub(crate) mod topics;

use flowstone_protocol::{Error, ErrorCode};

/// Returns the internal error for a controller reply of an unexpected type.
pub(crate) fn odd_answer() -> Error {
    Error::new(ErrorCode::Internal, "unexpected reply from the controller; report this bug")
}
