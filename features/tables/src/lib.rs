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
mod committing;
mod error;
mod folder;
mod injected_bugs;
mod manifest;
pub mod metadata;
mod names;
mod new_table;
mod partition;
mod period;
mod places;
mod progress;
mod snapshot;
mod store;
mod sweep;
mod table;
#[cfg(test)]
mod tests;
pub mod update;
pub mod upkeep;
mod version;

pub use change::{Advance, Change, Edit, Expiry, NewSchema, Refusal};
pub use committing::{Attempt, Draft};
pub use error::{Error, ErrorKind, Result};
pub use folder::Folder;
pub use manifest::{Bounds, DataFile, is_manifest};
pub use new_table::NewTable;
pub use partition::Partition;
pub use period::Period;
pub use places::OpenFolder;
pub use progress::{ErasedTo, Jump, Position, Progress};
pub use store::{BucketAdvice, BucketKeys, Buckets, Catalog, Files, Request, Unsigned};
pub use table::{Contents, Table};
pub use version::{Schema, Version};
