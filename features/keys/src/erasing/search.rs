//! Counts the records of keys in batches of a log.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::{headers_at, records};
use flowstone_protocol::{BatchError, Offset, pb};
use flowstone_storage::{DECOMPRESSED_BYTES_MAX, Erasures, KeyHash};

/// The header in which a serializer may name the schema of a key.
const SCHEMA_HEADER: &[u8] = b"__key_schema_id";
/// Size of the found keys at which a search should answer.
const FOUND_BYTES_MAX: usize = 1 << 20;
/// What a found key takes in an answer besides its own bytes.
const OVERHEAD_BYTES: usize = 24;

/// The keys that one request looks for, and what it has found.
#[derive(Debug)]
pub struct Search {
    sought: HashSet<Bytes>,
    lists_encoded: bool,
    /// By key and schema header.
    found: BTreeMap<(Bytes, Option<Bytes>), pb::FoundKey>,
    found_bytes: usize,
}

impl Search {
    /// Begins a search for `keys`. With `lists_encoded`, it also finds all keys that a client may have to decode.
    pub fn new(keys: Vec<Bytes>, lists_encoded: bool) -> Self {
        Self { sought: keys.into_iter().collect(), lists_encoded, found: BTreeMap::new(), found_bytes: 0 }
    }

    /// Counts the records of `chunks` at `offsets`, whether or not their transactions have committed. Leaves out what
    /// `erasures` cover. Returns the offset at which to go on, which is earlier than the end if the search is full.
    pub fn count(
        &mut self,
        chunks: &[Bytes],
        offsets: Range<Offset>,
        erasures: &Erasures,
    ) -> Result<Offset, BatchError> {
        for split in chunks.iter().cloned().flat_map(split_batches) {
            let (header, batch) = split?;
            if header.data_records() == 0 {
                continue;
            }
            let mut records = records(batch, DECOMPRESSED_BYTES_MAX)?;
            let bytes = records.record_bytes().clone();
            while let Some(record) = records.next_layout().transpose()? {
                let Some((at, length)) = record.key.filter(|_| offsets.contains(&record.offset)) else { continue };
                let key = &bytes[at..at + length];
                let headers =
                    headers_at(&bytes, record.headers_at, if self.lists_encoded { record.header_count } else { 0 });
                let schema = headers.filter(|(name, _)| *name == SCHEMA_HEADER).last().and_then(|(_, value)| value);
                let is_sought =
                    schema.is_some() || (self.lists_encoded && looks_encoded(key)) || self.sought.contains(key);
                if is_sought && record.offset >= erasures.end_of(KeyHash::of(key)) {
                    self.add(key, schema, record.value.is_none().then_some(record.offset));
                    if self.is_full() {
                        return Ok(record.offset.next());
                    }
                }
            }
        }
        Ok(offsets.end)
    }

    /// Returns whether the found keys fill an answer.
    pub fn is_full(&self) -> bool {
        self.found_bytes >= FOUND_BYTES_MAX
    }

    /// Returns the keys that have records, in ascending order.
    pub fn found(self) -> Vec<pb::FoundKey> {
        self.found.into_values().collect()
    }

    fn add(&mut self, key: &[u8], schema: Option<&[u8]>, tombstone: Option<Offset>) {
        // Copied, because slices would keep whole reads in memory.
        let entry = self.found.entry((Bytes::copy_from_slice(key), schema.map(Bytes::copy_from_slice)));
        let found = entry.or_insert_with_key(|(key, schema)| {
            self.found_bytes += OVERHEAD_BYTES + key.len() + schema.as_ref().map_or(0, Bytes::len);
            pb::FoundKey { key: key.clone(), schema_header: schema.clone(), ..Default::default() }
        });
        found.records += 1;
        found.last_tombstone = found.last_tombstone.max(tombstone.map(Offset::get));
    }
}

/// Returns whether `key` begins like the id of a schema, or like JSON that can be spelled in several ways.
fn looks_encoded(key: &[u8]) -> bool {
    matches!(key, [0 | 1, ..]) || matches!(key.trim_ascii_start(), [b'{' | b'[' | b'"', ..])
}
