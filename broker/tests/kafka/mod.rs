//! Tests the Kafka listener, using in-process brokers and a client built on `flowstone-kafka`. Tests with real Kafka
//! clients are in `tests/kafka-clients`.

mod access_rules;
pub(crate) mod client;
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
mod schemas;
mod secured_client;
mod shares;
mod spaces;
mod topics;
mod transactions;
mod undeleting;
mod usage;

use flowstone_test_worlds::{cluster, secured, single as world};
