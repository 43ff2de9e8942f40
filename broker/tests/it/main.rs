//! Tests against a single broker, which listens on unused ports and has its own data directory. The tests call it
//! through the generated gRPC code only. Run one with `cargo t --test broker NAME`.
//!
//! A new test goes into the module of its subject. A new subject gets a file here and a line below. Tests of several
//! brokers are in `../cluster`, and tests of the Kafka listener in `../kafka`.

mod admin_port;
mod audit;
mod bad_input;
mod compaction;
mod damage;
mod groups;
mod history;
mod hostile;
mod http;
mod http2;
mod idempotence;
mod imports;
mod limits;
mod log_end;
mod logins;
mod metadata_log;
mod oidc;
mod permissions;
mod quotas;
mod readable_patterns;
mod records;
mod reference;
mod stalled;
mod start_stop;
mod timestamps;
mod tls;
mod topics;
mod wire;

use flowstone_test_worlds::{secured, single as world};
