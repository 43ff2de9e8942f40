//! Serves clients that speak Kafka's protocol.
//!
//! This crate decodes requests, calls the broker's protocol-independent functions and encodes their results. The
//! crate `flowstone-broker-grpc` does the same for Flowstone's own protocol. Neither decides anything about records,
//! groups or transactions, so clients of both protocols see the same state. `flowstone-kafka` defines the wire format.
//!
//! The diagram shows the submodules that a request passes through. Each arrow is labelled with what is passed on. The
//! "caller" is the user on whose behalf the connection's requests run.
//!
//! ```text
//!   listener --socket--> connection --frames--> dispatch --request--> records, cluster, admin, groups, membership,
//!                             |                                        share_groups, transactions: a handler per API
//!                             +-- Produce --> records/produce: appends in the order of arrival
//!                             +-- SaslHandshake --> sasl: replaces the connection's caller
//! ```
//!
//! Responses leave in the order of their requests, as clients expect. To add an API, write its handler and add it to
//! the `handlers!` list in the `mod.rs` of the matching submodule, such as `records`.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

#[macro_use]
mod dispatch;

mod admin;
mod api_versions;
mod backlog;
mod call;
mod closed;
mod cluster;
pub mod connection;
mod each_group;
mod errors;
pub mod fetch_sessions;
mod frames;
mod groups;
pub mod listener;
mod membership;
pub mod metrics;
mod permissions;
mod records;
mod sasl;
pub mod server;
mod session;
pub mod share;
mod share_groups;
mod throttle;
mod topic_names;
mod transactions;
