//! Which runs are merged, and which entries a merge drops.

use std::sync::Arc;

use flowstone_protocol::Offset;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{Cleanness, Erasures};

use crate::entry::Entry;
use crate::purge::is_erased;
use crate::run::{Cursor, Failed, Run};
use crate::span::Span;

/// Minimum number of runs in a merge.
const RUNS_MIN: usize = 4;

/// Returns the position of the run from which on all runs should be merged, given their numbers of entries.
///
/// A run is merged once the later ones are together twice its size. So sizes fall geometrically, whatever sizes the
/// tables have, and an entry is rewritten about once each time that the index triples.
pub(crate) fn first_to_merge(entries: &[u64]) -> Option<usize> {
    let mut later: u64 = entries.iter().map(|entries| entries + 1).sum();
    entries.iter().take(entries.len().saturating_sub(RUNS_MIN - 1)).position(|entries| {
        later -= entries + 1;
        2 * (entries + 1) <= later
    })
}

/// The entries of several cursors, in order.
#[derive(Debug)]
pub(crate) struct Merged(pub(crate) Vec<Cursor>);

impl Merged {
    /// Returns the next entry, and the entry after it if that has the same key. Blocks on disk I/O.
    pub(crate) fn next(&mut self) -> Result<Option<(Entry, Option<Entry>)>, Failed> {
        let Some((entry, at)) = self.lowest()? else { return Ok(None) };
        self.0[at].advance();
        let later = self.lowest()?.map(|(later, _)| later).filter(|later| later.hash() == entry.hash());
        Ok(Some((entry, later)))
    }

    fn lowest(&mut self) -> Result<Option<(Entry, usize)>, Failed> {
        let mut lowest: Option<(Entry, usize)> = None;
        for (at, cursor) in self.0.iter_mut().enumerate() {
            if let Some(entry) = cursor.peek()?
                && lowest.is_none_or(|(lowest, _)| entry < lowest)
            {
                lowest = Some((entry, at));
            }
        }
        Ok(lowest)
    }
}

/// Drops the entries whose records the log no longer has, and notes that in the merged run's span. Entries of erased
/// keys need no note: no history lacks them.
#[derive(Debug)]
pub(crate) struct Sieve {
    pub(crate) span: Span,
    clean_to: Offset,
    dropped_to: Offset,
    erasures: Erasures,
}

impl Sieve {
    /// Prepares a merge of `runs`. `has_oldest` says that no other run is older, `log` how far the log is compacted.
    pub(crate) fn new(runs: &[Arc<Run>], has_oldest: bool, log: Cleanness, erasures: Erasures) -> Self {
        let span = runs.iter().map(|run| run.span).reduce(Span::and).expect("a merge has runs");
        // Without its tombstone, an older run's entry would become the key's newest.
        let drops_tombstones = has_oldest || is_injected(Bug::MergeDropsTombstones);
        let dropped_to = if drops_tombstones { log.dropped_to } else { Offset::ZERO };
        Self { span, clean_to: log.clean_to.max(dropped_to), dropped_to, erasures }
    }

    /// Returns whether `entry` is kept. `later` is the next entry of its key.
    pub(crate) fn keeps(&mut self, entry: Entry, later: Option<Entry>) -> bool {
        let offset = entry.offset();
        let lost_to = match later {
            _ if offset < self.span.start || is_erased(entry, &self.erasures) => return false,
            Some(later) if later.offset() < self.clean_to => &mut self.span.thinned_to,
            None if entry.is_tombstone() && offset < self.dropped_to => &mut self.span.dropped_to,
            _ => return true,
        };
        *lost_to = offset.next().max(*lost_to);
        false
    }
}
