//! [`Store`]: the operations on a directory or a bucket.

pub(crate) mod deletions;
pub mod retries;

use std::fmt::Debug;
use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode};
use futures::future::BoxFuture;

/// The result of a request to a [`Store`], which arrives later.
pub type Request<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// Files that are written once and as a whole. A key is a path with `/` between its parts; see [`names`](crate::names).
///
/// A store repeats a request that fails for a passing cause, as [`retries`] permits. A request may hang: callers bring
/// their own timeouts. An attempt to put or delete that has failed, or whose future was dropped, may still take effect
/// later.
pub trait Store: Send + Sync + Debug {
    /// Stores `parts`, one after another, under `key`. Readers find all of the file or none. Once this has succeeded,
    /// the file is durable, and every get and list finds it.
    fn put<'a>(&'a self, key: &'a str, parts: Vec<Bytes>) -> Request<'a, ()>;
    /// Returns a whole file. Fails if it has more than [`FILE_BYTES_MAX`].
    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes>;
    /// Returns exactly the bytes `range` of a file. The range is not empty.
    fn get_range<'a>(&'a self, key: &'a str, range: Range<u64>) -> Request<'a, Bytes>;
    /// Returns all files below `prefix`, at any depth, sorted by key. The prefix ends with `/`.
    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<Listed>>;
    /// Returns the names of the folders directly below `prefix`, sorted and without any `/`. The prefix is empty or
    /// ends with `/`. A folder may turn out to have no files.
    fn folders<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>>;
    /// Deletes a file. Succeeds if it does not exist.
    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()>;
    /// Returns the deleted files below `prefix` that the store can still bring back, in any order. The prefix ends with
    /// `/`. Google's buckets keep each for a week, unless that is turned off.
    fn soft_deleted<'a>(&'a self, _prefix: &'a str) -> Request<'a, Vec<SoftDeleted>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// Returns how often this store itself has repeated a request.
    fn retries(&self) -> u64 {
        0
    }
}

/// Maximum size of a file that [`Store::get`] returns.
pub const FILE_BYTES_MAX: u64 = 1 << 30;

/// A file that a [`Store`] has.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Listed {
    /// The whole key, including the prefix that was listed.
    pub key: String,
    /// Size of the file.
    pub bytes: u64,
}

/// A deleted file that a [`Store`] can still bring back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SoftDeleted {
    /// The whole key, including the prefix that was listed.
    pub key: String,
    /// When it is gone for good, in milliseconds since 1970.
    pub until_ms: i64,
}

/// Why a request to a [`Store`] has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store works, and does not have the file with this key.
    #[error("the archive has no file {0}")]
    NotFound(String),
    /// The file with this key ends before the requested range does.
    #[error("the archive's file {0} is shorter than it was written")]
    TooShort(String),
    /// The file exists, and cannot be read until an operator brings it back from a cold storage class. The text says so.
    #[error("{0}")]
    Cold(String),
    /// Any other failure, which may pass. The text says what failed and why.
    #[error("{0}")]
    Failed(String),
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        let code = match error {
            StoreError::NotFound(_) | StoreError::TooShort(_) | StoreError::Cold(_) => ErrorCode::CorruptLog,
            StoreError::Failed(_) => ErrorCode::StorageFailed,
        };
        Self::new(code, error.to_string())
    }
}
