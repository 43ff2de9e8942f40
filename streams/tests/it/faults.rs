//! Faults and bad input, against real brokers. A test checks the error's kind and words, that nothing is half committed,
//! and that the way out which the error names works.

mod access;
mod brokers;
mod child;
mod local_state;
mod metrics;
mod pauses;
mod positions;
mod processes;
mod read_only;
mod records;
mod restores;
mod scene;
mod schemas;
mod topics;
mod upgrades;
