//! The two doors to the world: the files of a table, and the catalog that knows its newest version.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde_json::Value;

use crate::error::Result;
use crate::metadata::Metadata;
use crate::update::Update;

/// The answer to a request, which arrives later.
pub type Request<'a, T> = BoxFuture<'a, Result<T>>;

/// The files in one table's folder. A key is a path below that folder, such as `metadata/v1.metadata.json`.
///
/// Readers find all of a file or none. A write that has succeeded is durable. One that has failed may take effect later.
pub trait Files: Send + Sync {
    /// Writes or replaces a file.
    fn put<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, ()>;
    /// Writes a file unless it exists, in one atomic step. Returns false if it exists.
    fn put_new<'a>(&'a self, key: &'a str, bytes: Bytes) -> Request<'a, bool>;
    /// Returns a whole file, or fails with [`NoFile`](crate::ErrorKind::NoFile).
    fn get<'a>(&'a self, key: &'a str) -> Request<'a, Bytes>;
    /// Returns the keys that begin with `prefix`, at any depth and in any order. The prefix may end inside a name.
    fn list<'a>(&'a self, prefix: &'a str) -> Request<'a, Vec<String>>;
    /// Deletes a file. Succeeds if it does not exist.
    fn delete<'a>(&'a self, key: &'a str) -> Request<'a, ()>;
}

/// Keeps the newest metadata of one table.
pub trait Catalog: Send + Sync {
    /// Returns the newest metadata; `None` if the table does not exist.
    fn load(&self) -> Request<'_, Option<Metadata>>;
    /// Creates the table, unless it exists. The catalog may choose another `uuid`, and other ids for the columns.
    fn create(&self, uuid: String, schema: Value, properties: BTreeMap<String, String>, now_ms: i64)
    -> Request<'_, ()>;
    /// Applies `updates` if the table is still at `base`, and else does nothing. Only a later load shows which it was.
    fn propose<'a>(&'a self, base: &'a Metadata, updates: &'a [Update]) -> Request<'a, ()>;
    /// Makes sure that other programs find the newest version.
    fn publish(&self) -> Request<'_, ()>;
}
