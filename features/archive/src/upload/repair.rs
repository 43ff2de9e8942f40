//! Uploads the records of a lost object again, from one replica's disk.
//!
//! Any replica can put the same bytes under the same name, which also mends the backups that name the object. If the
//! log no longer gives these bytes, because it was trimmed or compacted, only the leader can help: it replaces the
//! object in the catalog, and only later backups gain from that.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp};
use flowstone_replication::ArchiveState;
use flowstone_storage::{ArchivedObject, CatalogChange, CatalogCleaning, Cleanness, Settled};
use futures::TryStreamExt;
use prost::Enumeration;

use super::append::{Add, PIECE_BYTES, Work, add_with_offsets, overtaken};
use super::partition::{Copied, Noted};
use super::{Leader, Uploads, due};
use crate::object::ObjectWriter;

/// What a replica has done about a lost object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub(crate) enum Repair {
    /// Nothing, although it may have the object's offsets.
    Nothing = 0,
    /// Nothing, because its disk lacks some of the offsets.
    NotLocal = 1,
    /// The object exists again.
    PutAgain = 2,
    /// The partition no longer uses the object.
    Replaced = 3,
}

/// The kinds of repair that a replica may try.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ways {
    pub(crate) puts_again: bool,
    pub(crate) replaces: bool,
}

impl Uploads {
    /// Repairs `object` from the disk of `replica`, which need not lead.
    pub(crate) async fn repair(&self, replica: Leader, object: ArchivedObject, ways: Ways) -> Result<Repair, Error> {
        let partition = self.0.partition(replica.0.tp());
        let work = Work { uploader: Arc::clone(&self.0), leader: replica, partition };
        let otherwise = match ways.puts_again {
            false => Repair::Nothing,
            true => match work.put_again(&object).await {
                Ok(true) => return Ok(Repair::PutAgain),
                Ok(false) => Repair::Nothing,
                Err(error) if error.code == ErrorCode::OffsetOutOfRange => Repair::NotLocal,
                Err(error) => return Err(error),
            },
        };
        let leads = ways.replaces && work.leader.0.archive_state().await.is_ok();
        Ok(if leads && work.replace_lost(&object).await? { Repair::Replaced } else { otherwise })
    }
}

impl Work {
    /// Puts `object` again, and returns true, if the log still gives it.
    async fn put_again(&self, object: &ArchivedObject) -> Result<bool, Error> {
        // STORED(0.2.0): Its objects also have the batches without an offset.
        for add in [add_with_offsets as Add, ObjectWriter::add as Add] {
            let memory = self.uploader.transfers.reserve(object.bytes).await;
            let (written, source, _) = self.read(object.offsets(), object.bytes + PIECE_BYTES, add).await?;
            // After compaction, equal sizes and counts do not show that the records are the same.
            if source.clean_to > object.first() {
                break;
            }
            if written.entry(object.name.cluster, object.name.random, object.uploaded_at) == *object {
                return self.uploader.transfers.put_again(object, written, memory).await.map(|()| true);
            }
        }
        Ok(false)
    }

    /// Makes the partition do without `lost`. Returns false if it does not use that object, or lacks the records.
    async fn replace_lost(&self, lost: &ArchivedObject) -> Result<bool, Error> {
        let _rewriting = self.uploader.rewriting.lock().await;
        let (_writing, state, settled) = loop {
            let writing = self.partition.writing.lock().await;
            let term = self.leader.0.archive_state().await?.term;
            // The state comes second, so that it shows if the replica has forgotten too many aborts for `settled`.
            let settled = self.leader.0.settled(term).await?;
            let state = self.leader.state_in(term).await?;
            if !self.is_held_back() {
                break (writing, state, settled);
            }
            drop(writing);
            self.uploader.env.sleep(self.uploader.settings.backoff_min).await;
        };
        let catalog = &state.catalog;
        if catalog.object_at(lost.first()) != Some(lost) {
            return Ok(self.partition.forget_tail(&lost.name));
        }
        let from = lost.first().max(state.first_batch);
        let is_dirty = from >= catalog.cleanness().clean_to;
        let needed_from = if is_dirty { lost.first().max(state.log_start) } else { state.log_start };
        // A log that is cleaner than the catalog replaces all objects in its next turn.
        if state.local_start > needed_from || due::must_replace(state.cleanness, catalog, state.log_start) {
            return Ok(false);
        }
        let mut notes = Vec::new();
        let (new, cleaning) = if is_dirty {
            let held = Some(catalog.cleaning());
            (self.copy_all(&state, from..lost.end, held, &mut notes).await?.0, catalog.cleaning())
        } else {
            self.copy_cleaned(&state, settled, &mut notes).await?
        };
        let change = if is_dirty && from == lost.first() {
            CatalogChange::Replace { old: vec![lost.name], new, cleaning }
        } else {
            let later = catalog.objects_from(new.last().map_or(from, |object| object.end));
            CatalogChange::ReplaceAll { objects: [&new[..], later].concat(), cleaning }
        };
        self.commit(state.term, change).await.map(|()| true)
    }

    /// Uploads `offsets` to follow objects with the state `held`. Returns the new objects, and the state of all.
    async fn copy_all(
        &self,
        state: &ArchiveState,
        offsets: Range<Offset>,
        mut held: Option<CatalogCleaning>,
        notes: &mut Vec<Noted>,
    ) -> Result<(Vec<ArchivedObject>, Cleanness), Error> {
        let copies = self.copy(offsets, self.uploader.settings.object_bytes_max, usize::MAX);
        let (copies, mut objects): (Vec<(Copied, Noted)>, _) = (copies.try_collect().await?, Vec::new());
        for (copied, noted) in copies {
            held = Some(Self::continued(held, &copied, state.log_start)?);
            objects.push(copied.object);
            notes.push(noted);
        }
        Ok((objects, held.unwrap_or_default().cleanness))
    }

    /// Uploads the offsets of all compacted objects, and compacts the copies as far as the catalog is compacted. A copy
    /// of only one object could have a record whose tombstone a later object has dropped.
    async fn copy_cleaned(
        &self,
        state: &ArchiveState,
        settled: Settled,
        notes: &mut Vec<Noted>,
    ) -> Result<(Vec<ArchivedObject>, CatalogCleaning), Error> {
        let (held, clean_to) = (state.catalog.cleanness(), state.catalog.clean_to());
        let end = state.catalog.object_at(clean_to.plus(-1)).map_or(clean_to, |object| object.end);
        if end > settled.last_stable() {
            return Err(overtaken("an open transaction"));
        }
        let tombstones_kept = state.config.compaction.map_or(Duration::ZERO, |config| config.tombstones_kept);
        let (mut objects, mut cleanness) = self.copy_all(state, state.first_batch..end, None, notes).await?;
        while cleanness.clean_to < clean_to {
            let before = cleanness;
            (objects, cleanness) =
                self.compact_copies((&objects[..], before), (settled.clone(), tombstones_kept), notes).await?;
            if cleanness.clean_to <= before.clean_to {
                let text = "a compaction pass has no memory for keys; raise `limits.archive_upload_bytes`";
                return Err(Error::new(ErrorCode::InvalidConfig, text));
            }
        }
        // With the horizon 0, the next pass finds out when the tombstones may go.
        let cleanness = Cleanness { dropped_to: held.dropped_to.max(cleanness.dropped_to), ..held };
        Ok((objects, CatalogCleaning { cleanness, horizon: Timestamp::new(0) }))
    }
}
