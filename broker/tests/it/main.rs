//! Tests with one broker, which has free ports and its own data directory. The tests' clients use only the generated
//! gRPC code.

mod admin_port;
mod bad_input;
mod compaction;
mod damage;
mod groups;
mod hostile;
mod http;
mod http2;
mod idempotence;
mod limits;
mod log_end;
mod metadata_log;
mod records;
mod reference;
mod stalled;
mod start_stop;
mod timestamps;
mod topics;
mod wire;
mod world;
