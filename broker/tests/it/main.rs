//! Tests against a single broker, which listens on unused ports and has its own data directory. The tests call it
//! through the generated gRPC code only.

mod admin_port;
mod audit;
mod bad_input;
mod compaction;
mod damage;
mod groups;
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
mod secured;
mod stalled;
mod start_stop;
mod timestamps;
mod tls;
mod topics;
mod wire;
mod world;
