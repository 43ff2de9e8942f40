//! Erasures in the archive, apart from the backups: a restore applies them, and a status asks who still has the records.
//!
//! ```text
//!   <cluster>/erasures/<topic>/<partition>/<history>-<index>-<random>   erasures up to that index
//!   <cluster>/replaced/<topic>/<partition>/<history>-<index>-<random>   unused objects, erased only up to that index
//! ```
//!
//! | module | job |
//! |---|---|
//! | `files` | the names and contents of both kinds of files |
//! | `ledger` | writes them, on a partition's leader |
//! | `keepers` | finds the backups, holds and objects that may have erased records |

pub(crate) mod files;
pub(crate) mod keepers;
pub(crate) mod ledger;
#[cfg(test)]
mod tests;

use flowstone_coordination::metadata::archive::Origin;
use flowstone_coordination::metadata::table::{MetadataTable, Topic};
use flowstone_protocol::{RaftIndex, Term, Timestamp};
use flowstone_replication::RECOVERED_TERMS;
use flowstone_storage::ErasedKey;

pub use self::files::{parse_erasure, show_erasure};
pub use self::keepers::{Keeper, Keepers, Kept};
pub use self::ledger::Ledger;

/// A place in the order of a partition's erasures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Step {
    /// See [`history`].
    pub history: u64,
    /// A Raft index.
    pub index: u64,
}

impl Step {
    /// Returns the step of the entry at `index`, as a replica in `term` knows it.
    pub fn new(term: Term, index: RaftIndex) -> Self {
        Self { history: history(term), index: index.get() }
    }
}

/// Returns a number that rises with each recovery or restore of a partition. These use offsets and indexes again.
pub fn history(term: Term) -> u64 {
    term.get() / RECOVERED_TERMS
}

/// Returns `erased` as a copy of its log begins it at `now`. A list soon forgets an erasure that found nothing. The copy
/// may have records that the log had lost, so it needs that time anew.
pub fn for_copy(mut erased: ErasedKey, now: Timestamp) -> ErasedKey {
    if erased.finding.is_nothing() {
        erased.finding.at = Some(now);
    }
    erased
}

/// Returns the topics whose place `topic` has taken: it was restored from them, and this cluster does not have them.
/// A topic that still exists has erasures of its own, and takes none from its copies.
pub(crate) fn predecessors(table: &MetadataTable, topic: &Topic) -> Vec<Origin> {
    topic.origins.iter().take_while(|origin| table.topic(origin.topic).is_none()).cloned().collect()
}
