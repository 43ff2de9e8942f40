//! The rows of a table whose topic may say that it was truncated, for a query that runs once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use flowstone_streams::{App, BoxError, Record, Table, Topic};

use super::reader::{Reader, Truncated};
use crate::value::packing::{Key, Tuple};

/// Returns the rows that are newer than the last truncation in their partition. That is known only at the end, so each
/// row is stored with its place, and the remaining ones are then copied to a second store.
pub(crate) fn remaining_rows(
    app: &App,
    name: &str,
    topic: Topic<Vec<u8>, Vec<u8>>,
    reader: Reader,
) -> Table<Key, Tuple> {
    let last_offsets = Arc::new(Mutex::new(BTreeMap::<i32, i64>::new()));
    let noted = last_offsets.clone();
    let read = move |record: Record<'_>| match reader.change(&record) {
        Ok(change) => Ok(change.map(|(key, row)| (key, row.map(|row| (record.partition, record.offset, row))))),
        Err(error) if error.is::<Truncated>() => {
            noted.lock().unwrap_or_else(PoisonError::into_inner).insert(record.partition, record.offset);
            Ok(None)
        }
        Err(error) => Err::<_, BoxError>(error),
    };
    let remaining = move |(partition, offset, row): (i32, i64, Tuple)| {
        let last = last_offsets.lock().unwrap_or_else(PoisonError::into_inner).get(&partition).copied();
        last.is_none_or(|last| last < offset).then_some(row)
    };
    app.table_of(&format!("{name}-all"), topic, read).at_end().flat_map(remaining).to_table(name)
}
