//! Tests the listener for Kafka's protocol: real brokers in this process, and the project's codec as their client.
//! `tests/kafka-clients` runs the clients that people use.

#[allow(dead_code, reason = "shared with the tests of clusters, which use the rest")]
#[path = "../cluster/world.rs"]
mod cluster;
#[allow(dead_code, reason = "shared with the tests of one broker, which use the rest")]
#[path = "../it/world.rs"]
mod world;

mod client;
mod configs;
mod connections;
mod fetch;
mod groups;
mod list_offsets;
mod membership;
mod metadata;
mod produce;
mod replicas;
mod topics;
mod transactions;
