//! Transactions that this broker coordinates, and its calls to coordinators on other brokers. The state machine of
//! transactions is in `flowstone_coordination::transactions`.
//!
//! [`calls`] has the functions that producers and operators call. [`add_partitions`] adds a partition to a transaction
//! before the first write to it. The [`driver`] aborts transactions that exceed their timeout. It uses [`markers`] to
//! end transactions in all their partitions. Producers that use transaction protocol version 1 (before KIP-890) add
//! their partitions themselves, with [`announce`]. An operator who knows only a partition and a producer id aborts a
//! transaction with [`abort_in_partition`]. [`accepts`] has what queues need for the jobs that are accepted in
//! transactions. [`owed`] keeps the markers for deleted topics that may come back.

pub mod abort_in_partition;
pub mod accepts;
pub(crate) mod add_partitions;
mod additions;
pub mod announce;
pub mod calls;
pub mod driver;
mod early_additions;
pub mod forget;
mod led;
pub(crate) mod markers;
pub mod owed;
pub mod producers;
pub mod progress;
