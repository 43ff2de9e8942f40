//! Tests the program `flowstone` as users run it: with real processes, files and signals.

mod admin;
mod bad_input;
mod brokers;
mod commands;
mod completion;
mod compose;
mod daemon;
mod dev_addresses;
mod dev_cluster;
mod docs;
mod from_kafka;
mod packaging;
mod parcels;
mod profiles;
mod queues;
mod records;
mod running;
mod spellings;
mod stores;
mod tables;
mod terminal;
mod waiting;
