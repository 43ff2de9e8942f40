//! Writes a topic into an Iceberg table, and describes, verifies, erases and resumes that table.
//!
//! It connects a client of the cluster, the commit rule of `flowstone-tables`, and the Parquet files of
//! `flowstone-table-columns`. The table stores all state. The crate never knows the broker's internals.
#![forbid(unsafe_code)]

mod converter;
mod data;
pub mod describe;
mod directory;
pub mod erase;
mod lake;
mod patience;
mod place;
mod rest;
pub mod resume;
mod schema_choice;
mod schemas;
pub mod sql;
mod topic;
pub mod verify;
pub mod writer;

pub use lake::Lake;
pub use patience::Patience;
pub use rest::{CatalogAccess, Signing};
pub use topic::Topic;

use flowstone_tables::{ErrorKind, Result};

/// Runs `work` on a thread that may block.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(|why| ErrorKind::Stopped.because(why))?
}

/// Makes a refused login or permission the inner error, which [`Patience::repeat`] returns at once.
fn unless_denied<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(error) if error.kind() != ErrorKind::Denied => Err(error),
        other => Ok(other),
    }
}
