//! The tests with brokers in the test's process, as one program: `cargo t --test broker NAME`. Each further program
//! would compile the generic code of tokio and tonic again, and link the whole broker.

mod archive;
mod cluster;
mod kafka;
mod keys;
mod parcels;
mod queues;
mod single;
mod stores;
