//! Tests the Kafka listener, using in-process brokers and a client built on `flowstone-kafka`. Tests with real Kafka
//! clients are in `tests/kafka-clients`.

#[allow(dead_code, reason = "shared with the tests of clusters, which use the rest")]
#[path = "../cluster/world.rs"]
mod cluster;
#[path = "../it/secured.rs"]
mod secured;
#[allow(dead_code, reason = "shared with the tests of one broker, which use the rest")]
#[path = "../it/world.rs"]
mod world;

mod access_rules;
mod client;
mod configs;
mod connections;
mod fetch;
mod groups;
mod list_offsets;
mod logins;
mod membership;
mod metadata;
mod permission_table;
mod permissions;
mod produce;
mod quotas;
mod replicas;
mod secured_client;
mod topics;
mod transactions;
