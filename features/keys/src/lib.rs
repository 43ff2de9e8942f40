//! The index of a partition's keys: a key's newest record, its history, and conditional appends.
//!
//! Guarantees:
//! - An answer is never wrong. An index that lags, is damaged or belongs to another log refuses, and mends itself.
//! - An append that was stored is never reported as a conflict when it is sent again.
//! - No answer has a record of an erased key from before its erasure.
//! - The index is derived from the log. Its files can be deleted at any time.
//!
//! This crate must not depend on a runtime, sockets, threads or clocks. It reaches the outside through [`Replica`],
//! [`Remote`], the `Disk` trait and the archive's `Env`, so the simulator runs the same code as a broker.
//!
//! Reading order: `entry` and `span` (what is stored), `run` (the files), `state` (one replica's runs and tables),
//! `follow` and `upkeep` (the task), `lookup`, `history` and `append` (the calls). `docs/internals/keys.md` explains
//! the design.

#![forbid(unsafe_code)]

mod append;
mod batches;
mod budget;
mod cache;
mod copy;
mod entry;
mod erase;
pub mod erasing;
mod folder;
mod follow;
mod history;
mod index;
mod lookup;
mod losses;
mod merge;
mod opened;
mod parts;
mod pool;
mod purge;
mod requests;
mod run;
mod shared;
mod span;
mod state;
mod strays;
mod table;
#[cfg(test)]
mod tests;
mod upkeep;
mod verify;

pub use append::{Append, Appended, Submit};
pub use batches::is_quick_to_parse;
pub use budget::Budget;
pub use erase::Remains;
pub use folder::remove_files;
pub use history::{PAGE_BYTES_MAX, Page, PageRequest};
pub use index::{Index, Status};
pub use lookup::{Newest, Version};
pub use losses::KeyLosses;
pub use parts::{Parts, Remote, Replica, Settings, Topic};
pub use requests::{APPEND_ID_HEADER, SoughtIds};
pub use state::Stop;
pub use verify::Verified;
