//! In-memory buffer of a log's uncommitted entries. These entries are read from the buffer instead of the file, because
//! the file may still be truncated.

use std::collections::VecDeque;

use flowstone_protocol::{BatchHeader, Offset, RaftIndex, Term};

use super::EntryBody;

/// Capacity, in entries, that the buffer of uncommitted entries keeps when it is empty.
const CAPACITY_KEPT: usize = 16;

/// An uncommitted log entry, buffered in memory.
#[derive(Debug)]
pub(crate) struct TailEntry {
    pub(crate) term: Term,
    /// Offset after the entry's last record.
    pub(crate) end_offset: Offset,
    pub(crate) body: EntryBody,
}

/// In-memory buffer of the uncommitted log entries that were appended since the log was opened.
#[derive(Debug)]
pub(crate) struct Tail {
    /// Raft index of the first buffered entry. If the buffer is empty, the index after the log's last entry.
    first: RaftIndex,
    entries: VecDeque<TailEntry>,
    /// `None` once these entries are committed.
    found: Option<Box<FoundHeaders>>,
}

/// Headers of the entries that opening has read and checked after the checkpoint. With them, applying these entries
/// does not read each batch a second time.
#[derive(Debug)]
struct FoundHeaders {
    first: RaftIndex,
    headers: Vec<BatchHeader>,
}

impl Tail {
    /// Creates an empty buffer for a log whose next entry has the index `next`. `headers` are those of the stored
    /// entries from the index `first` on.
    pub(crate) fn opened(next: RaftIndex, first: RaftIndex, headers: Vec<BatchHeader>) -> Self {
        let found = (!headers.is_empty()).then(|| Box::new(FoundHeaders { first, headers }));
        Self { first: next, entries: VecDeque::new(), found }
    }

    /// Returns the header of an uncommitted entry that was there when the log was opened, if it is still known.
    pub(crate) fn found_header(&self, index: RaftIndex) -> Option<BatchHeader> {
        let found = self.found.as_ref()?;
        found.headers.get(index.get().checked_sub(found.first.get())? as usize).copied()
    }

    pub(crate) fn get(&self, index: RaftIndex) -> Option<&TailEntry> {
        self.entries.get(index.get().checked_sub(self.first.get())? as usize)
    }

    pub(super) fn push(&mut self, entry: TailEntry) {
        self.entries.push_back(entry);
    }

    /// Drops newly committed entries from this buffer, which holds the log's uncommitted entries. `committed` is the
    /// commit index. `next` is the index after the log's last entry.
    pub(super) fn commit(&mut self, committed: RaftIndex, next: RaftIndex) {
        self.found.take_if(|found| found.first.plus(found.headers.len() as u64) <= committed.next());
        while self.first <= committed && self.entries.pop_front().is_some() {
            self.first = self.first.next();
        }
        if self.entries.is_empty() {
            self.first = next;
            if self.entries.capacity() > CAPACITY_KEPT {
                self.entries.shrink_to(CAPACITY_KEPT);
            }
        }
    }

    /// Removes the entry `from` and all entries after it.
    pub(super) fn truncate_from(&mut self, from: RaftIndex) {
        if let Some(found) = &mut self.found {
            found.headers.truncate(from.get().saturating_sub(found.first.get()) as usize);
        }
        self.entries.truncate(from.get().saturating_sub(self.first.get()) as usize);
        self.first = self.first.min(from);
    }

    pub(super) fn shrink_memory(&mut self) {
        self.entries.shrink_to_fit();
    }
}
