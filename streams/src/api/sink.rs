//! Sinks: what copies a topic into a database.

use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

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
    /// By default, `row` goes to [`write`](Self::write), which is right for upserts, and a withdrawal is ignored.
    fn correct(
        &mut self,
        _earlier: Row<K, V>,
        row: Option<Row<K, V>>,
    ) -> impl Future<Output = Result<(), BoxError>> + Send
    where
        K: Send + Sync,
        V: Send + Sync,
    {
        async move {
            match row {
                Some(row) => self.write(&[row]).await,
                None => {
                    ignored_withdrawal(std::any::type_name::<Self>());
                    Ok(())
                }
            }
        }
    }

    /// Handles tombstones, as [`write`](Self::write) handles values. By default it ignores them.
    fn delete(&mut self, _rows: &[Row<K, ()>]) -> impl Future<Output = Result<(), BoxError>> + Send {
        async { Ok(()) }
    }
}

/// Tells the log that a sink keeps a result which no longer counts, at most once a minute.
fn ignored_withdrawal(sink: &str) {
    static TOLD_AT: AtomicI64 = AtomicI64::new(0);
    let now = Timestamp::now().0;
    if TOLD_AT.try_update(Relaxed, Relaxed, |told_at| (now - told_at >= 60_000).then_some(now)).is_ok() {
        tracing::warn!("the sink `{sink}` keeps a result that was withdrawn; implement `Sink::correct`");
    }
}
