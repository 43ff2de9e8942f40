//! The broker's gRPC services. Each service's file has a table of its calls, and `services.rs` joins the tables.
//!
//! The generated servers are not used. They would compile tonic's machinery again for each call, and copy record
//! batches.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "only the broker's other crates use this one")]

mod admin;
mod archive;
mod auth;
mod autopilot;
mod bodies;
mod bundles;
mod call_timeout;
mod callers;
mod calls;
mod coordinators;
mod copies;
mod early;
mod fetch;
mod fetch_body;
mod groups;
mod keys;
mod log;
mod metadata;
mod mirrors;
mod produce;
mod produce_requests;
mod queues;
mod rehearsals;
mod schemas;
mod security;
pub mod server;
mod services;
mod spaces;
mod standard;
mod stream_guard;
mod stream_requests;
mod throttle;
mod transactions;
mod usage;

pub use calls::Parts;
