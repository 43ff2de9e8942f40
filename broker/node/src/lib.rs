//! The state of a broker, the operations that clients ask of it, and its background tasks. It acknowledges a batch only
//! after the partition's replica on this broker has appended, flushed and committed the batch.
//!
//! This crate must not know the protocol of a client, how clients batch records, or how bytes are stored on disk.
//!
//! The table lists the layers of this crate on the left, and their modules or tasks on the right. The "caller" is the
//! user who sent a request.
//!
//! ```text
//!   core              records, groups, transactions, cluster_view, admin. Each function gets the caller as an argument
//!   lookups           routing (leader of a partition), coordinator_routing (coordinator of a group or transactional
//!                     id), schemas_routing (the schema registry's), access (permissions)
//!   shared data       node, readiness, partitions::open, cluster::controller_client
//!   background tasks  drivers of groups, transactions and memberships, the reconciler, heartbeats: they change the
//!                     shared data, and no module above imports them
//! ```
//!
//! No two files import each other in a circle.
//!
//! Rust compiles an `async fn` in each crate that awaits it. Background tasks and the calls of administration therefore
//! return boxed futures. The functions on the path of a record do not.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

pub mod access;
pub mod admin;
pub mod clock;
pub mod cluster;
pub mod cluster_view;
pub mod coordinator_routing;
pub mod coordinator_topics;
pub mod disk_space;
pub mod disk_watch;
pub mod groups;
pub mod health_notes;
pub mod lag_trend;
pub mod limit_uses;
pub mod log_names;
mod log_output;
pub mod metrics;
pub mod named_partitions;
pub mod names;
pub mod node;
pub mod partitions;
pub mod producer_ids;
pub mod readiness;
pub mod records;
pub mod routing;
pub mod schemas_routing;
pub mod shared_limits;
pub mod topic_creations;
pub mod transactions;
pub mod vanished;

pub use flowstone_broker_net::beat;
