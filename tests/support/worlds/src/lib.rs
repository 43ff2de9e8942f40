//! Brokers that run inside a test's process, and gRPC clients for them. The tests of the broker, the client
//! and the copier share these.
//!
//! Each edit in the broker compiles this crate again. Keep it small: a helper that only one program needs belongs into
//! that program.

#![allow(missing_docs, reason = "only tests use this crate")]

pub mod cluster;
pub mod registry;
pub mod secured;
pub mod single;
