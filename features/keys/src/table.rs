//! [`Table`]: the entries that are in memory only.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::entry::{Entry, Wanted};
use crate::span::Span;

/// Memory that an entry takes in a B-tree whose nodes are little more than half full.
const ENTRY_MEMORY_BYTES: usize = 48;

/// The entries of the newest part of the log. A tree, unlike a hash table, stays fast whichever keys clients choose.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) entries: BTreeSet<Entry>,
    pub(crate) span: Span,
    /// Size of the batches that were read.
    pub(crate) log_bytes: u64,
    /// Time at which the first entry was added.
    pub(crate) begun_at: Option<Duration>,
}

impl Table {
    pub(crate) fn new(span: Span) -> Self {
        Self { entries: BTreeSet::new(), span, log_bytes: 0, begun_at: None }
    }

    /// Adds the entries of `span`, which must follow the table's own.
    pub(crate) fn add(&mut self, entries: &[Entry], span: Span, log_bytes: u64, now: Duration) {
        self.span = self.span.and(span);
        self.log_bytes += log_bytes;
        self.entries.extend(entries);
        if !entries.is_empty() {
            self.begun_at.get_or_insert(now);
        }
    }

    pub(crate) fn search(&self, wanted: &Wanted, found: &mut Vec<Entry>) {
        if found.len() < wanted.count_max {
            wanted.take(self.entries.range(wanted.entries()).copied(), found);
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.entries.len() * ENTRY_MEMORY_BYTES
    }
}
