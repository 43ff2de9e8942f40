//! Flowstone's gRPC services: the generated clients and servers, [calls over encoded messages](unary), and
//! [errors as a status](ErrorStatus).
//!
//! The messages are in `flowstone-protocol`. So storage, replication and coordination do not wait for gRPC's code.

#![forbid(unsafe_code)]

#[doc(hidden)]
pub mod fuzz_targets;
mod status;
pub mod unary;

// Generated code: its documentation is in the .proto files, and its style is the generator's.
#[allow(missing_docs, unreachable_pub, rust_2018_idioms, clippy::all)]
mod services {
    include!(concat!(env!("OUT_DIR"), "/flowstone.v1.rs"));
    include!(concat!(env!("OUT_DIR"), "/flowstone.peer.v1.rs"));
}

pub use services::*;
pub use status::{ErrorStatus, STATUS_MESSAGE_BYTES_MAX, STATUS_NAME_BYTES_MAX};

/// Encoded `FileDescriptorSet` of the public services, for server reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/flowstone.v1.bin"));
