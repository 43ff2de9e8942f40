//! Serves clients that speak Kafka's protocol.
//!
//! Like `grpc`, this module decodes requests, calls the broker's typed functions and encodes their results. It decides
//! nothing about records, groups or transactions, so both protocols see the same state. The bytes of the protocol are
//! in the crate `flowstone-kafka`.
//!
//! ```text
//!   listener --socket--> connection --frames--> dispatch --request--> records, cluster, admin, groups, membership,
//!                             |                                        transactions: one handler for each API
//!                             +-- Produce --> records/produce: appends in the order of arrival
//!                             +-- SaslHandshake --> sasl: replaces the connection's caller
//! ```
//!
//! Responses leave in the order of their requests, as clients expect. To add an API, write its handler and add it to
//! the table in the `mod.rs` of its family.

#[macro_use]
mod dispatch;

mod admin;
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
