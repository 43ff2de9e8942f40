//! A topic's table in Apache Iceberg's format, version 2: its metadata, the rule for commits, and upkeep.
//!
//! However many writers commit, and wherever they are paused or killed, each record becomes one row, and no file that
//! a snapshot uses is deleted. `docs/internals/tables.md` has the reasons.
//!
//! The procedures of [`Table`] reach the world only through [`Files`] and [`Catalog`], so that a model runs them too.
//! The crate never knows a runtime, a socket, a clock, or the content of a data file.
#![forbid(unsafe_code)]

mod avro;
mod change;
mod error;
mod folder;
mod injected_bugs;
mod manifest;
pub mod metadata;
mod names;
mod progress;
mod snapshot;
mod store;
mod table;
#[cfg(test)]
mod tests;
pub mod update;
pub mod upkeep;
mod version;

pub use change::{Advance, Change, Edit, Expiry, NewSchema, Refusal};
pub use error::{Error, ErrorKind, Result};
pub use folder::Folder;
pub use manifest::{Bounds, DataFile};
pub use progress::{Jump, Position, Progress};
pub use store::{Catalog, Files, Request};
pub use table::{Attempt, Contents, Table};
pub use version::{Schema, Version};
