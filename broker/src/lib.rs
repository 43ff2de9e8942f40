//! The Flowstone broker: listeners, gRPC services, the coordinators behind them, configuration and metrics.
//!
//! A program builds a [`Config`], calls [`Broker::start`], and later [`RunningBroker::shutdown`]. The broker
//! acknowledges a batch only after the partition's replica on this broker has appended, flushed and committed the
//! batch.
//!
//! This crate must not depend on how clients batch records, or on how bytes are stored on disk.
//!
//! The table lists the layers of this crate on the left, and their modules or tasks on the right. The "caller" is the
//! user who sent a request.
//!
//! ```text
//!   start, running    start and stop everything below
//!   front ends        grpc, kafka, admin_http: decode a request, call the core, encode the result. They take no decisions
//!   core              records, groups, transactions, cluster_view, admin. Each function gets the caller as an argument
//!   lookups           routing (leader of a partition), coordinator_routing (coordinator of a group or transactional
//!                     id), access (permissions)
//!   shared data       node, readiness, partitions::open, cluster::controller_client
//!   background tasks  drivers of groups, transactions and memberships, the reconciler, heartbeats: they change the
//!                     shared data, and no module above imports them
//!   other brokers     peer
//!   sockets           net
//! ```
//!
//! No two files import each other in a circle.

#![forbid(unsafe_code)]

pub mod config;
#[doc(hidden)]
pub mod peer;
pub mod telemetry;

mod access;
mod admin;
mod admin_http;
mod clock;
mod cluster;
mod cluster_view;
mod coordinator_routing;
mod coordinator_topics;
mod disk_space;
mod groups;
mod grpc;
mod hand_over;
mod kafka;
mod metrics;
mod named_partitions;
mod names;
mod net;
mod node;
mod partitions;
mod producer_ids;
mod readiness;
mod records;
mod routing;
mod running;
mod start;
mod tls;
mod topic_creations;
mod transactions;

pub use config::{Config, ConfigError, Explained, Origin};
/// The storage crate, re-exported for tools that inspect the files of a data directory.
pub use flowstone_storage as storage;
pub use running::{RunningBroker, ShutdownReport};
pub use start::{Broker, Listeners, StartError};
