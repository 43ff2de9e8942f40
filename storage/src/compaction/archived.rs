//! Keeps the compaction of an archived log behind the compaction of its objects.
//!
//! A reader may get the start of a log from the archive, and the rest from any replica. Suppose that a replica were
//! cleaner than the archive:
//!
//! 1. An object has a record, and the replica has dropped the record's tombstone. The deleted record comes back.
//! 2. An object has the records of an aborted transaction, and the replica has forgotten the abort. They count as
//!    committed.
//!
//! So a log is compacted only as far as its objects are. A log that was compacted further before it was archived keeps
//! its segments until the archive has caught up. Only the catalog of the durable checkpoint counts, because a replica
//! may serve reads with that one after a crash.
//!
//! If such a log leads and is damaged, it can neither be uploaded nor be repaired from logs that wait for the archive.
//! So a follower that has all its segments may be compacted further too, and is then treated in the same way.

use flowstone_protocol::Offset;

use crate::log::Log;
use crate::testing::injected_bugs::{Bug, is_injected};

impl Log {
    /// Returns whether readers may combine the archive's objects with this log's segments.
    pub fn is_archive_as_clean(&self) -> bool {
        // A running pass may have begun before the log was archived.
        let is_as_clean = self.clean_to() <= self.archive_clean_to().max(self.log_start) && !self.is_compacting();
        is_as_clean || is_injected(Bug::OffloadPartOfCleaned)
    }

    /// Returns the offset below which neither the segments nor the objects that this log reads have a superseded record
    /// or a record of an aborted transaction.
    pub fn aborts_gone_to(&self) -> Offset {
        self.clean_to().max(self.archive_clean_to().min(self.local_start().0))
    }

    /// Returns the highest offset that was passed to [`Self::want_clean_to`].
    pub fn wanted_clean_to(&self) -> Offset {
        self.compaction.pending().wanted_to
    }

    /// Lets compaction go ahead of the archive until the log is clean up to `offset`. This has no effect while the log
    /// is offloaded, or once its objects are that clean.
    pub fn need_clean_to(&mut self, offset: Offset) {
        if offset > self.compaction.pending().needed_to {
            self.compaction.pending_mut().needed_to = offset;
        }
    }

    pub(super) fn archive_clean_to(&self) -> Offset {
        self.checkpoint.catalog.clean_to()
    }

    /// Returns the offset at or below which the segments of a compaction pass must end.
    pub(super) fn compactable_to(&self) -> Offset {
        let is_archived = self.config.archive.is_some() || self.catalog().is_needed() || !self.catalog().is_empty();
        if !is_archived || self.must_go_ahead() || is_injected(Bug::CompactAboveCatalog) {
            return Offset::new(i64::MAX);
        }
        self.archive_clean_to().max(self.clean_to())
    }

    fn must_go_ahead(&self) -> bool {
        // A catalog is clean beyond its end while the rest of a cleaner log is yet to be uploaded.
        let objects_clean_to = self.catalog().end().map_or(self.log_start, |end| end.min(self.catalog().clean_to()));
        self.compaction.pending().needed_to > self.clean_to().max(objects_clean_to) && !self.is_offloaded()
    }
}
