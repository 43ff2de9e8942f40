//! Tests of records by key, with brokers in one process and the client crate.

mod access;
mod archived;
mod bad_input;
mod calls;
mod erasing_many;
mod erasure;
mod placement;
mod protection;
mod restarts;
pub(crate) mod support;
mod transactions;
mod undeleted;
mod writers;

use flowstone_test_worlds::cluster as world;
