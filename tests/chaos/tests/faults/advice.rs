//! Tests that make a bad state, do what `cluster health` or `doctor` prints, and reach a healthy cluster.
//! `tests/advice.md` lists the test of each piece of advice.

mod brokers;
mod copies;
mod disks;
mod elections;
mod empty;
mod files;
mod links;
mod machines;
mod operator;
mod parcels;
mod queues;
mod reach;
mod settings;
mod upgrades;
