//! Writes and reads the records of partitions. Does not depend on the protocol of the client's connection.

pub mod archived;
pub mod batch_rules;
pub mod conditional;
pub mod copied;
pub mod first_batch;
pub mod leader_epoch;
pub mod list_offsets;
mod lookup;
pub mod offsets;
pub mod own;
pub mod parcel_wait;
pub mod poll;
pub mod preferred_replica;
pub mod published;
mod queue_rules;
pub mod read;
pub mod refusals;
pub mod resent;
pub mod schema_rules;
mod stored_before;
pub mod write;
