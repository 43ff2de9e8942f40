//! Removes the records of erased keys from a partition's objects.
//!
//! The log leaves such records out when it is read for an upload. So only the objects that exist when the erasure is
//! applied can have any: those in the catalog are replaced, and tail objects are not used again.

use std::collections::BTreeSet;

use flowstone_protocol::{Error, ErrorCode, Offset};
use flowstone_replication::ArchiveState;
use flowstone_storage::compaction::Cleaner;
use flowstone_storage::{ArchivedObject, ErasureChange};

use super::append::Work;
use super::compaction::damaged;
use crate::erasures::Step;

impl Work {
    /// Rewrites the objects that have erased records, and commits how far the catalog is erased. The caller holds the
    /// lock `rewriting`. Uploads go on meanwhile.
    pub(super) async fn erase(&self) -> Result<(), Error> {
        let state = {
            let _writing = self.partition.writing.lock().await;
            // Unlike the plain state, a cut waits for a change that an abandoned upload has proposed.
            let state = self.leader.0.cut().await?.state;
            self.partition.set_tails(state.term, Vec::new());
            state
        };
        let Some(offsets) = state.erasures.unfinished(state.erasures.archived_to()) else { return Ok(()) };
        self.uploader.ledger.record(self.leader.0.tp(), state.term, &state.erasures).await?;
        let mut unreadable = None;
        for object in state.catalog.objects_from(offsets.start).iter().take_while(|it| it.first() < offsets.end) {
            match self.erase_from(object, &state).await {
                // The other objects need not wait for its repair.
                Err(error) if error.code == ErrorCode::CorruptLog => unreadable = Some(error),
                erased => erased?,
            }
        }
        unreadable.map_or(Ok(()), Err)?;
        self.note_replaced(&state, offsets.end).await?;
        self.leader.0.change_erasures(ErasureChange::Archived(state.erasures.last_index())).await
    }

    /// Stores the names of all objects below `end` that the partition no longer uses. Besides the replaced ones, these
    /// are old tails, and what retention, compaction and failed uploads have left.
    async fn note_replaced(&self, before: &ArchiveState, end: Offset) -> Result<(), Error> {
        let (ledger, tp) = (&self.uploader.ledger, self.leader.0.tp());
        let mut objects = ledger.objects_below(tp, end).await?;
        if objects.is_empty() {
            return Ok(());
        }
        // In this order, as for a backup: an object loses its note only when a cut would have it.
        let mut used = BTreeSet::from_iter(self.partition.noted());
        used.extend(self.leader.0.cut().await?.state.catalog.objects().iter().map(|object| object.name));
        objects.retain(|name| !used.contains(name));
        // A successor's objects would look unused.
        self.leader.0.confirm(before.term).await?;
        ledger.note_replaced(tp, Step::new(before.term, before.erasures.archived_to()), &objects).await
    }

    async fn erase_from(&self, object: &ArchivedObject, state: &ArchiveState) -> Result<(), Error> {
        let (transfers, old) = (&self.uploader.transfers, std::slice::from_ref(object));
        let memory = transfers.reserve(object.bytes).await;
        let cleaner = Cleaner::erasing(state.catalog.cleanness(), state.erasures.clone());
        let (rewrite, _) = self.rewrite(cleaner, old, object.bytes).await?;
        let (cleaner, written, is_changed) = rewrite.finish().map_err(|why| damaged(object, &why))?;
        if !is_changed {
            return Ok(());
        }
        let (new, _noted) = transfers.put(&self.partition, written, memory, object.uploaded_at).await?;
        self.replace(state.term, old, Some(new), &cleaner, false).await
    }
}
