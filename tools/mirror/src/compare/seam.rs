//! Finds the mirror's last records, and compares the source with them up to the mirror's end.
//!
//! Epochs miss a source that has returned from a copy of its disk, because that source uses its old epochs again. The
//! last record alone misses one that has written the same record again, as when a file is replayed.

use std::collections::BTreeMap;
use std::ops::Range;

use flowstone_protocol::{Offset, Record};

use super::{Digest, Step, Verdict};
use crate::batches::Decoded;
use crate::requests::MirrorRecords;

/// Highest factor by which the search for the last records widens. A mirror may end with many markers and empty batches.
const WIDENING: i64 = 16;
/// Size that a record counts besides its key, value and headers. It limits the number of tiny ones.
const RECORD_BYTES: usize = 32;

#[derive(Clone, Debug)]
pub(crate) struct Seam {
    /// From the later of both log starts to the mirror's end.
    shared: Range<Offset>,
    /// Size of the records to compare. The last record is compared in any case.
    wanted_bytes: usize,
    /// The lowest offset of the mirror that the search has asked for.
    searched_from: Offset,
    /// The offsets of the mirror that are read next.
    unread: Range<Offset>,
    /// The mirror's last records with their sizes, and the sum of those.
    records: BTreeMap<Offset, (Digest, usize)>,
    bytes: usize,
    /// The next offset to read at the source, once `records` is final.
    position: Option<Offset>,
}

impl Seam {
    /// Returns `None` if both logs have no offset in common.
    pub(crate) fn new(shared: Range<Offset>, wanted_bytes: usize) -> Option<Self> {
        let searched_from = shared.end.plus(-2).max(shared.start);
        let end = shared.end;
        let unread = searched_from..end;
        let records = BTreeMap::new();
        (!shared.is_empty()).then_some(Self {
            shared,
            wanted_bytes,
            searched_from,
            unread,
            records,
            bytes: 0,
            position: None,
        })
    }

    pub(super) fn step(&self) -> Step {
        self.position.map_or_else(|| Step::Mirror(self.unread.clone()), Step::Source)
    }

    pub(super) fn mirror_read(&mut self, read: &MirrorRecords) -> Option<Verdict> {
        read.records.iter().for_each(|record| self.keep(record));
        if read.offsets.start > self.unread.start {
            self.shared.start = read.offsets.start;
        }
        self.unread.start = read.offsets.end;
        if !self.unread.is_empty() {
            return None;
        }
        if self.bytes >= self.wanted_bytes.max(1) || self.searched_from <= self.shared.start {
            self.position = self.records.keys().next().copied();
            return self.position.is_none().then_some(Verdict::Equal);
        }
        // The records so far suggest how many offsets have the wanted size.
        let factor =
            self.wanted_bytes.checked_div(self.bytes).map_or(WIDENING, |times| (times as i64 + 1).min(WIDENING));
        let width = (self.shared.end.get() - self.searched_from.get()).saturating_mul(factor);
        self.unread = self.shared.end.plus(-width).max(self.shared.start)..self.searched_from;
        self.searched_from = self.unread.start;
        None
    }

    /// Adds a record, and forgets the first ones if the others have the wanted size.
    fn keep(&mut self, record: &Record) {
        let headers = record.headers.iter().flat_map(|(key, value)| [Some(key), value.as_ref()]);
        let parts = headers.chain([record.key.as_ref(), record.value.as_ref()]).flatten();
        let bytes = RECORD_BYTES + parts.map(|part| part.len()).sum::<usize>();
        self.records.insert(record.offset, (Digest::of(record), bytes));
        self.bytes += bytes;
        while let Some(first) = self.records.first_entry()
            && self.bytes - first.get().1 >= self.wanted_bytes.max(1)
        {
            self.bytes -= first.remove().1;
        }
    }

    pub(super) fn source_read(&mut self, read: &Decoded) -> Option<Verdict> {
        let last = *self.records.keys().next_back()?;
        let from = self.position?;
        for (&offset, (digest, _)) in self.records.range(from..read.next.max(from)) {
            let found =
                read.records.binary_search_by_key(&offset, |record| record.offset).ok().map(|at| &read.records[at]);
            if found.is_some_and(|record| digest.matches(record)) {
                continue;
            }
            let is_taken = found.is_some() || read.hidden.iter().any(|offsets| offsets.contains(&offset));
            // `mirror repair` puts tombstones at offsets that another replica of the source may not have compacted.
            let may_be_repair = digest.is_tombstone && found.is_none_or(|record| record.key.is_some());
            if is_taken && !may_be_repair {
                return Some(Verdict::Differs(offset));
            }
            // Compaction removes earlier records all the time, and an equal later one shows that the log is the same.
            if offset == last {
                return Some(Verdict::Unclear);
            }
        }
        let mut later = read.records.iter().filter(|record| record.offset > last);
        match later.next().filter(|record| record.offset < self.shared.end) {
            // The mirror's compaction may have removed a record that has a key.
            Some(record) if record.key.is_some() => Some(Verdict::Unclear),
            Some(record) => Some(Verdict::Differs(record.offset)),
            None => {
                self.position = Some(read.next);
                (read.next >= self.shared.end).then_some(Verdict::Equal)
            }
        }
    }
}
