//! What an index remembers of the ids in its records' headers, so that a search for an earlier attempt of a write need
//! not read the key's history again.
//!
//! All of it only rules offsets out. The caller compares the records that remain.

use std::collections::HashMap;
use std::ops::Range;

use flowstone_protocol::{Offset, Record};

/// Name of the header that has an append's id, on its last record.
pub const APPEND_ID_HEADER: &str = "flowstone-append-id";
/// Name of the header that begins with the id of an HTTP request.
pub(crate) const REQUEST_HEADER: &str = "flowstone-request";
/// Memory of an id in its table, whose capacity is counted.
const ID_BYTES: usize = 20;

/// The last 8 bytes of a request's id and of an append's id.
pub type SoughtIds = [u64; 2];

/// Returns the last 8 bytes of the id in a header; `None` for other headers.
pub(crate) fn id_in(name: &[u8], value: Option<&[u8]>) -> Option<u64> {
    let value = value.filter(|_| name == APPEND_ID_HEADER.as_bytes() || name == REQUEST_HEADER.as_bytes())?;
    u64::from_str_radix(str::from_utf8(value.get(16..32)?).ok()?, 16).ok()
}

/// The ids in all records that one key has within a range of offsets.
#[derive(Debug, Default)]
pub(crate) struct Searched {
    offsets: Range<Offset>,
    records: usize,
    /// The lowest offset of each id.
    ids: HashMap<u64, Offset>,
}

impl Searched {
    /// Adds `records`, which are all that the key has within `offsets`. If a gap would remain, the larger part stays.
    pub(crate) fn add(&mut self, offsets: Range<Offset>, records: &[Record]) {
        if self.records == 0 || offsets.end < self.offsets.start || self.offsets.end < offsets.start {
            if records.len() < self.records {
                return;
            }
            *self = Self { offsets: offsets.start..offsets.start, ..Self::default() };
        }
        for record in records.iter().filter(|record| !self.offsets.contains(&record.offset)) {
            self.records += 1;
            for id in record.headers.iter().filter_map(|(name, value)| id_in(name, value.as_deref())) {
                let lowest = self.ids.entry(id).or_insert(record.offset);
                *lowest = record.offset.min(*lowest);
            }
        }
        self.offsets = self.offsets.start.min(offsets.start)..self.offsets.end.max(offsets.end);
    }

    /// Returns an offset below which none of the key's newest `records_max` records within `offsets` has a sought id.
    pub(crate) fn rules_out_to(&self, sought: SoughtIds, offsets: &Range<Offset>, records_max: usize) -> Offset {
        let has_oldest = self.offsets.start <= offsets.start;
        let has_enough = self.records >= records_max && self.offsets.end <= offsets.end;
        if !has_oldest && !has_enough {
            return offsets.start;
        }
        sought.iter().filter_map(|id| self.ids.get(id).copied()).fold(self.offsets.end, Offset::min)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.ids.capacity() * ID_BYTES
    }
}
