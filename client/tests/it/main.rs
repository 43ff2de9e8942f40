//! The tests of the client's public API, as one program: `cargo t --test client NAME`.
//!
//! A new test goes into the module of its subject. A new subject gets a file here and a line below. A test that needs
//! a fault at a certain moment uses the fake broker or the proxy of `support`. Other tests use a real `TestBroker`.

mod support;
// The code of the feature `testkit`, without the feature: `Cargo.toml` has the reason. It uses the names below.
#[allow(unreachable_pub, reason = "it is public in the library")]
#[path = "../../src/testkit.rs"]
mod testkit;

// Mostly against fake brokers.
mod consuming;
mod producing;
mod routing;
mod waiting;

// Mostly against a real broker in the same process.
mod bundles;
mod counting;
mod groups;
mod leases;
mod queues;
mod reader;
mod real_broker;
mod schemas;
mod security;
mod transactions;
mod undeleting;
mod usage;

// The examples of `docs/build/rust-client.md`, and the check that all public futures are `Send`.
mod client_page;
mod send;

use flowstone_client::{Client, Error, Result};
