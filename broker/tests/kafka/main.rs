//! Tests the Kafka listener, using in-process brokers and a client built on `flowstone-kafka`. Tests with real Kafka
//! clients are in `tests/kafka-clients`.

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
