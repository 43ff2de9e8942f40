//! Removes the records of erased keys from a partition's objects.
//!
//! The log leaves such records out when it is read for an upload. So only the objects that exist when the erasure is
//! applied can have any: those in the catalog are replaced, and tail objects are not used again.

use flowstone_protocol::{Error, ErrorCode};
use flowstone_replication::ArchiveState;
use flowstone_storage::compaction::Cleaner;
use flowstone_storage::{ArchivedObject, ErasureChange};

use super::append::Work;
use super::compaction::damaged;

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
        let mut unreadable = None;
        for object in state.catalog.objects_from(offsets.start).iter().take_while(|it| it.first() < offsets.end) {
            match self.erase_from(object, &state).await {
                // The other objects need not wait for its repair.
                Err(error) if error.code == ErrorCode::CorruptLog => unreadable = Some(error),
                erased => erased?,
            }
        }
        unreadable.map_or(Ok(()), Err)?;
        self.leader.0.change_erasures(ErasureChange::Archived(state.erasures.last_index())).await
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
