//! Serves clients that speak Kafka's protocol.
//!
//! This module decodes requests, calls the broker's protocol-independent functions and encodes their results. The
//! module `grpc` does the same for Flowstone's own protocol. Neither decides anything about records, groups or
//! transactions, so clients of both protocols see the same state. The crate `flowstone-kafka` defines the wire format.
//!
//! The diagram shows the submodules that a request passes through. Each arrow is labelled with what is passed on. The
//! "caller" is the user on whose behalf the connection's requests run.
//!
//! ```text
//!   listener --socket--> connection --frames--> dispatch --request--> records, cluster, admin, groups, membership,
//!                             |                                        transactions: one handler for each API
//!                             +-- Produce --> records/produce: appends in the order of arrival
//!                             +-- SaslHandshake --> sasl: replaces the connection's caller
//! ```
//!
//! Responses leave in the order of their requests, as clients expect. To add an API, write its handler and add it to
//! the `handlers!` list in the `mod.rs` of the matching submodule, such as `records`.

#[macro_use]
mod dispatch;

mod admin;
mod api_versions;
mod call;
mod closed;
mod cluster;
mod connection;
mod errors;
mod frames;
mod groups;
pub(crate) mod listener;
mod membership;
pub(crate) mod metrics;
mod permissions;
mod records;
mod sasl;
pub(crate) mod server;
mod session;
mod throttle;
mod topic_names;
mod transactions;
