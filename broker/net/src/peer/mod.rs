//! The network between brokers. Each broker has links to each other broker, which carry the messages of all Raft
//! groups. The network also carries snapshot transfers and gRPC calls. See `docs/internals/network.md`.
//!
//! What the network guarantees:
//!
//! - Sending never blocks.
//! - Every queue has a maximum size. Messages that do not fit are dropped, and the shards (the threads that run the
//!   replicas) are notified.
//! - Messages of one Raft group and kind arrive in order, but any of them may be lost.
//! - A slow or silent broker does not delay messages to other brokers.
//! - The sender does not copy a large record batch between the log and the socket, nor the receiver between the socket
//!   and the replica.
//! - Received bytes can neither cause a panic nor take unlimited memory.
//! - A link is accepted only if the sender's data directory id matches the sender's registration.
//! - With TLS, a call or link is accepted only if the sender's certificate is valid for the host of the broker that
//!   the sender claims to be.
//!
//! This module does not depend on what messages mean to Raft, or what calls mean to the controller.
//!
//! Reading order: [`PeerNetwork`] (the connections of one broker), `peer_links`, `link` and `sending` (links to other
//! brokers), `inbound` (links from other brokers), `frames` (their protocol), `streams` (links from release 0.5.0),
//! `wire` (encoding), `references` (batches that come from parcels), `identity` and `tls` (checks of other brokers), `server`
//! and `client` (calls), `pull` (snapshot transfers), `relay` (connections of HTTP users).

mod absence;
mod book;
mod calls;
mod channels;
mod chunks;
mod client;
mod clock;
mod config;
mod counters;
mod end;
mod frames;
#[doc(hidden)]
pub mod fuzz_targets;
mod generations;
mod identity;
mod inbound;
pub mod link;
mod link_tally;
mod network;
mod packer;
mod peer_links;
pub mod pull;
mod queue;
mod reach;
mod references;
mod relay;
mod sending;
mod server;
mod shared;
mod slowness;
mod sorting;
mod stream_kind;
mod streams;
#[cfg(test)]
mod tests;
mod tls;
mod wire;
pub mod wrong_port;

pub use book::{PeerBook, PeerEntry};
pub use calls::{PeerCalls, PeerEvents};
pub use client::{PeerClient, is_unanswered};
pub use config::{PeerConfig, QueueLimits};
pub use counters::PeerStats;
pub use identity::{PROTOCOL_VERSION, PeerIdentity, is_misdirected};
pub use network::PeerNetwork;
pub use pull::limits::CopyLimit;
pub use pull::pace::PACE_STEP;
pub use references::ParcelMemory;
pub use slowness::Slowness;
