//! Tests the HTTP API of the program `flowstone`, against real brokers.

mod admin;
mod contract;
mod history;
mod permissions;
mod port;
mod queues;
mod records;
mod registry;
mod relay;
mod support;
