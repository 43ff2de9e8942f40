//! Tests against a single broker, which listens on unused ports and has its own data directory. The tests call it
//! through the generated gRPC code only.
//!
//! A new test goes into the module of its subject. A new subject gets a file here and a line below. Tests of several
//! brokers are in `../cluster`, and tests of the Kafka listener in `../kafka`.

mod bad_input;
mod compaction;
mod connections;
mod damage;
mod feature_level;
mod groups;
mod history;
mod http;
mod idempotence;
mod inventory;
mod log_end;
mod metadata_log;
mod records;
mod reference;
mod schemas;
mod security;
mod settings;
mod spaces;
mod start_stop;
mod timestamps;
mod topics;
mod undeleting;

use flowstone_test_worlds::{secured, single as world};
