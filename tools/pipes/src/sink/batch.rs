//! The translated records that one database transaction writes.

use std::sync::Arc;

use flowstone_client::{Cursor, RecordBatch, RecordRef};

use super::changes::Change;
use super::ledger::Position;
use super::table::Table;

/// A batch takes no further fetch once it has this much memory. One is written, one waits, and one is being filled.
const BYTES_MAX: usize = 12 << 20;

#[derive(Default)]
pub(super) struct Batch {
    /// The lines that the changes refer to.
    pub(super) text: Vec<u8>,
    pub(super) entries: Vec<Entry>,
    pub(super) fetches: Vec<Fetch>,
    fetched_bytes: usize,
}

/// Records of one partition.
pub(super) struct Fetch {
    pub(super) records: RecordBatch,
    pub(super) table: Arc<Table>,
    /// The position after all of them.
    pub(super) end: Position,
}

pub(super) struct Entry {
    pub(super) fetch: usize,
    /// The record's place in its fetch. `None` for the fetch's end, which only moves the position.
    pub(super) record: Option<usize>,
    pub(super) change: Change,
}

impl Batch {
    pub(super) fn is_full(&self) -> bool {
        self.fetched_bytes + self.text.len() + self.entries.len() * size_of::<Entry>() >= BYTES_MAX
    }

    /// Adds the fetch whose entries were added last.
    pub(super) fn push(&mut self, fetch: Fetch) {
        self.fetched_bytes += fetch.records.memory_bytes() + size_of::<Fetch>();
        self.fetches.push(fetch);
    }

    pub(super) fn record(&self, entry: &Entry) -> Option<RecordRef<'_>> {
        self.fetches[entry.fetch].records.get(entry.record?)
    }

    /// Returns the partition of `entry`, and the position after it.
    pub(super) fn position_after(&self, entry: &Entry) -> ((String, i32), Position) {
        let Fetch { records, end, .. } = &self.fetches[entry.fetch];
        let next =
            self.record(entry).map_or(end.next, |record| Cursor { offset: record.offset() + 1, leader_epoch: -1 });
        ((records.topic().to_owned(), records.partition()), Position { next, ..end.clone() })
    }
}
