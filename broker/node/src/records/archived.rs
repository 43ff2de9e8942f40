//! Reads and offset lookups below a partition's local start, where only the archive has the records.
//!
//! A replica never waits for the archive. It answers a read with the catalog's entry, and a lookup for its own files.

use std::fmt::Debug;
use std::ops::Range;

use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp};
use flowstone_replication::ReadAnswer;
use flowstone_storage::read::FoundRecord;
use flowstone_storage::{Catalog, Settled};
use futures::future::BoxFuture;

/// Completes when a read that found its block missing is worth repeating. Dropping it does not end the load.
pub type Loading = BoxFuture<'static, ()>;

/// Loads offloaded records. The crate that runs the archive implements it.
pub trait ArchivedReads: Debug + Send + Sync {
    /// Puts up to `bytes_max` bytes of batches, and at least one batch, into an answer whose field `archived` is set.
    /// Never waits: if the batches are not in memory, starts to load them, and leaves the answer as it is.
    fn complete(&self, answer: &mut ReadAnswer, bytes_max: usize) -> Result<Option<Loading>, Error>;

    /// Looks for a record, and waits for the blocks that this takes.
    fn find(&self, search: Search) -> BoxFuture<'_, Result<Option<FoundRecord>, Error>>;
}

/// A lookup among the offloaded records of a partition.
#[derive(Debug)]
pub struct Search {
    pub catalog: Catalog,
    /// From the log start to the local start.
    pub offsets: Range<Offset>,
    pub wanted: Wanted,
}

/// The record that a [`Search`] looks for.
#[derive(Debug)]
pub enum Wanted {
    /// The first one with at least this timestamp.
    Timestamp(Timestamp),
    /// The first one with the highest timestamp, if that is not below `at_least`.
    MaxTimestamp { at_least: Timestamp },
    /// The one that is `records` before the local start, or the first. With `settled`, aborted records do not count.
    FromEnd { records: u64, settled: Option<Settled> },
}

/// Returns the error of a broker without an archive, for a client that reads offloaded records.
pub fn no_archive() -> Error {
    let message = "these records are only in the archive, and this broker has no `archive.url`; set it as on the \
                   other brokers, and restart this one";
    Error::new(ErrorCode::StorageFailed, message)
}
