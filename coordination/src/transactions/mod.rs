//! Transactions: a table of transactional ids, the commands that change it, and what the coordinator does on its own.
//!
//! [`state`] holds the table, and [`commands`] decides how it changes. For the coordinator's background work,
//! [`endings`] is the queue of transactions whose markers are being written, [`open_times`] measures how long
//! transactions have been open, and [`upkeep`] returns the commands that are due. A backup holds back commit markers
//! with [`pause`].

pub mod commands;
pub mod endings;
pub mod open_times;
pub mod pause;
pub mod records;
pub mod state;
pub mod upkeep;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod table_tests;
