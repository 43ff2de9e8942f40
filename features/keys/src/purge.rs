//! Removes the entries of erased keys from the table, and finds the runs that a merge must free of them.
//!
//! No answer depends on this: every call hides such entries. Nothing is stored about the progress, so an index that is
//! opened, rebuilt or copied searches for all erased keys again.

use std::io;
use std::sync::Arc;

use flowstone_protocol::{Offset, RaftIndex};
use flowstone_storage::Erasures;

use crate::entry::{Entry, Wanted};
use crate::run::{Failed, Run};
use crate::shared::Shared;

/// Returns whether `entry` names an erased record.
pub(crate) fn is_erased(entry: Entry, erasures: &Erasures) -> bool {
    entry.offset() < erasures.end_of(entry.hash())
}

impl Shared {
    /// Returns the index up to which no table and no run has an entry that an erasure hides.
    pub(crate) fn purged_to(&self) -> RaftIndex {
        let (generation, to) = *self.purged.lock();
        if generation == self.state.lock().generation { to } else { RaftIndex::default() }
    }

    pub(crate) fn must_purge(&self) -> bool {
        self.parts.replica.erasures().last_index() > self.purged_to()
    }

    /// Purges the cache and the table, and returns the oldest run that has entries of erased keys. If there is none,
    /// notes that the index is purged. No table may be frozen. Blocks on disk I/O.
    pub(crate) fn purge(&self) -> io::Result<Option<Arc<Run>>> {
        let (erasures, generation) = (self.parts.replica.erasures(), self.state.lock().generation);
        let done = self.purged_to();
        if erasures.last_index() <= done {
            return Ok(None);
        }
        self.cache.forget();
        let begun = erasures.all().iter().filter(|erasure| erasure.index > done);
        let searches: Vec<_> = begun.map(|erasure| Wanted::first_in(erasure.key, Offset::ZERO..erasure.end)).collect();
        let runs = self.change(|state| {
            for wanted in &searches {
                state.table.entries.extract_if(wanted.entries(), |_| true).for_each(drop);
            }
            Arc::clone(&state.runs)
        });
        let mut found = Vec::new();
        for run in runs.iter() {
            let searched = searches.iter().try_for_each(|wanted| run.search(wanted, true, &mut found));
            searched.map_err(|fault| io::Error::other(self.handle(Failed { run: Arc::clone(run), fault })))?;
            if !found.is_empty() {
                return Ok(Some(Arc::clone(run)));
            }
        }
        *self.purged.lock() = (generation, erasures.last_index());
        Ok(None)
    }
}
