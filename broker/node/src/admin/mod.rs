//! Handles admin requests, which manage topics, settings, users, brokers and the placement of partitions.
//!
//! Clients may send these calls to any broker. Calls that the controller must decide are declared in
//! [`crate::cluster::broker_calls`]. The broker that receives the request checks it and forwards it. The controller
//! then runs the call's implementation of [`crate::cluster::broker_calls::Runs`], which is in the same file as the
//! function that checks the request.
//!
//! Most functions take and return protobuf messages, because brokers forward these to each other.

pub mod archive_health;
pub mod balancer;
pub mod brokers;
mod causes;
pub mod config;
pub mod copied_access;
pub mod copy_pace;
pub mod copy_watch;
pub mod creation;
pub mod deleted;
pub mod describe;
pub mod elections;
pub mod ended_waits;
pub mod found_losses;
pub mod give_way;
pub mod health;
mod keeping;
pub mod lost_ranges;
mod mirror_health;
pub mod move_list;
pub mod moves;
pub mod mutations;
pub mod ownership;
mod parcels_unused;
pub mod partitions;
mod protection;
pub mod reassignments;
mod recovery;
pub mod rehearsal;
pub mod replica_sizes;
pub mod security;
pub mod spaces;
mod spread;
pub mod topics;
pub mod undelete;
pub mod upgrade;

use flowstone_protocol::{Error, ErrorCode};

/// Returns the internal error for a controller reply of an unexpected type.
pub fn odd_answer() -> Error {
    Error::new(ErrorCode::Internal, "unexpected reply from the controller; report this bug")
}
