//! Sinks: what copies a topic into a database.

use std::fmt;

use crate::error::BoxError;
use crate::timestamp::Timestamp;

/// A committed record, for a [`Sink`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row<K, V> {
    /// The record's key.
    pub key: K,
    /// The record's value.
    pub value: V,
    /// The record's timestamp.
    pub time: Timestamp,
    /// The record's partition.
    pub partition: i32,
    /// The record's offset.
    pub offset: i64,
}

/// Writes the records of a topic somewhere else; see [`App::sink`](crate::App::sink).
///
/// A call that fails is logged and repeated, without a limit, while the rest of the app goes on. Rows are also written
/// again after a crash, which upserts make harmless. A sink that keeps its [`position`](Self::position) in the same
/// transaction as its rows writes each exactly once.
pub trait Sink<K, V>: Send + 'static {
    /// Returns the offset after the last row of this partition that the database has, if the database keeps that. By
    /// default it does not, and the position of the sink's consumer group counts.
    ///
    /// It is called before the first write of a partition, after the group has changed, and after each failure.
    fn position(&mut self, _partition: i32) -> impl Future<Output = Result<Option<i64>, BoxError>> + Send {
        async { Ok(None) }
    }

    /// Writes 1 to 1000 rows of one partition, in their order.
    fn write(&mut self, rows: &[Row<K, V>]) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Handles the [correction](crate::RecordInfo::is_correction) of a result. `earlier` has the value that was written
    /// before, with the place of the correction. `row` is `None` if nothing takes the place of that value.
    ///
    /// By default the app stops, because [`write`](Self::write) may count the result twice, and cannot take one back.
    /// A sink that upserts passes `row` to `write`, and deletes `earlier` if there is none.
    fn correct(
        &mut self,
        _earlier: Row<K, V>,
        _row: Option<Row<K, V>>,
    ) -> impl Future<Output = Result<(), BoxError>> + Send
    where
        K: Send + Sync,
        V: Send + Sync,
    {
        async { Err(Unhandled { record: "a correction", method: "correct" }.into()) }
    }

    /// Handles tombstones, as [`write`](Self::write) handles values. By default the app stops, because the database
    /// would keep what was deleted. A sink that must keep such rows returns `Ok(())`.
    fn delete(&mut self, _rows: &[Row<K, ()>]) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Err(Unhandled { record: "a tombstone", method: "delete" }.into()) }
    }
}

/// The error of a method that a sink does not implement. The call is not repeated: the app stops before the record.
#[derive(Debug)]
pub(crate) struct Unhandled {
    record: &'static str,
    method: &'static str,
}

impl fmt::Display for Unhandled {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it is {}. Implement `Sink::{}`; the sink then continues with this record", self.record, self.method)
    }
}

impl std::error::Error for Unhandled {}
