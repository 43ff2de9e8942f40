//! The sockets of a broker: connections of clients, TLS, and the network between brokers.
//!
//! This crate must not know users, topics, or what a message means.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

pub mod beat;
pub mod peer;
pub mod sockets;
pub mod tls;
