//! Records on their way from the decoder to the producer, in one buffer that is used again and again.

use std::ops::Range;
use std::sync::Arc;

use flowstone_client::Record;
use flowstone_postgres::Lsn;
use flowstone_schemas::wire::VALUE_HEADER;

/// Where the records of a table go.
#[derive(Debug)]
pub(super) struct Route {
    pub(super) topic: String,
    /// The value of the header that names the values' JSON Schema.
    pub(super) schema: Option<[u8; 5]>,
}

/// One record. Its ranges are those of [`Chunk::bytes`].
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) route: Arc<Route>,
    pub(super) partition: Option<i32>,
    pub(super) key: Option<Range<usize>>,
    pub(super) value: Option<Range<usize>>,
    pub(super) header: Option<(&'static str, Range<usize>)>,
}

#[derive(Debug, Default)]
pub(super) struct Chunk {
    pub(super) bytes: Vec<u8>,
    pub(super) entries: Vec<Entry>,
    /// `None` if the chunk ends within a transaction of the database, or a table without a key.
    pub(super) commit: Option<Commit>,
}

/// What is committed together with the records so far.
#[derive(Debug)]
pub(super) struct Commit {
    /// The slot may drop the WAL before this position afterwards.
    pub(super) lsn: Lsn,
    /// Keys and values for the pipe's own topic.
    pub(super) state: Vec<(&'static str, Vec<u8>)>,
    /// Whether it may be put off, so that the next commit takes its place.
    pub(super) may_wait: bool,
}

impl Chunk {
    pub(super) fn record<'a>(&'a self, entry: &'a Entry) -> Record<'a> {
        let bytes = |range: &Range<usize>| &self.bytes[range.clone()];
        let mut record = Record::to(&entry.route.topic);
        record = record.key(entry.key.as_ref().map(bytes)).value(entry.value.as_ref().map(bytes));
        if let Some(partition) = entry.partition {
            record = record.partition(partition);
        }
        if let Some((name, value)) = &entry.header {
            record = record.header(*name, bytes(value));
        }
        match &entry.route.schema {
            Some(schema) if entry.value.is_some() => record.header(VALUE_HEADER, schema),
            _ => record,
        }
    }

    /// Empties the chunk, and keeps at most `bytes_max` of its memory.
    pub(super) fn clear(&mut self, bytes_max: usize) {
        self.bytes.clear();
        self.bytes.shrink_to(bytes_max);
        self.entries.clear();
        self.commit = None;
    }
}
