//! Tests with several brokers in one process. Each broker has free ports and its own data directory. The tests' clients
//! use only the generated gRPC code.

mod added_replicas;
mod address_changes;
mod audit;
mod autopilot;
mod bootstrap;
mod broker_failures;
mod controller;
mod equality;
mod groups;
mod lag;
mod metadata_recovery;
mod operations;
mod producer_expiry;
mod rack_traffic;
mod refused_connections;
mod schema_validation;
mod schemas;
mod security;
pub(crate) mod shared_limits;
mod tls;
mod topic_defaults;
mod transactions;
pub(crate) mod transactor;
mod unreachable;
mod upgrades;
mod usage;

use flowstone_test_worlds::{cluster as world, secured};
