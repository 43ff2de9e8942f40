//! A leader's part of a backup: its cut, and the tail objects with the records between the catalog and the cut.
//!
//! ```text
//!   | catalog at the cut | appended since | tails of earlier backups | new tail | not in this backup
//!                                                                               ^ cut
//! ```
//! Tail objects appear only in backups, never in the partition's own catalog.

use std::ops::Range;
use std::sync::Arc;

use flowstone_protocol::{Error, Offset, Term};
use flowstone_replication::{ArchiveState, Cut};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{ArchivedObject, Catalog, CatalogChange, CatalogCleaning, Checkpoint, ObjectName};
use futures::TryStreamExt;
use futures::future::BoxFuture;

use super::Uploader;
use super::append::{Work, overtaken, planned_bytes};
use super::due::{self, Limits};
use super::leader::Leader;
use super::partition::{Copied, OpenCut};
use crate::names;

/// The state of a partition at one moment. While this exists, the partition uploads nothing above that state and
/// commits no compaction, which could remove a record in favour of a later one.
#[derive(Debug)]
pub struct PartitionCut {
    work: Work,
    open: OpenCut,
    noted: Vec<ObjectName>,
    cut: Cut,
}

/// What a backup has of one partition.
#[derive(Clone, Debug)]
pub struct PartitionBackup {
    /// The term in which the replica led, from the cut until the last upload had ended.
    pub term: Term,
    /// The state at the cut. If `is_whole`, its catalog also has the tail objects, and so has all records.
    pub checkpoint: Checkpoint,
    /// Whether the partition is archived.
    pub is_archived: bool,
    /// Whether the records can be restored. If not, the partition is not archived, or has too much left to upload.
    pub is_whole: bool,
    /// Keys of all other objects that may still enter the catalog or a backup. They need not exist.
    pub noted: Vec<String>,
}

impl PartitionCut {
    pub(super) fn take(uploader: Arc<Uploader>, leader: Leader) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let partition = uploader.partition(leader.0.tp());
            let open = partition.open_cut();
            // The names come first. Otherwise an object could enter the catalog after the cut, and lose its note before
            // the names are taken. A sweep would then delete it.
            let mut noted = partition.noted();
            let cut = leader.0.cut().await?;
            if is_injected(Bug::CutBeforeNames) {
                uploader.env.sleep(uploader.settings.round).await;
                noted = partition.noted();
            }
            Ok(Self { work: Work { uploader, leader, partition }, open, noted, cut })
        })
    }

    /// Has a majority confirm the leader, and uploads the records below the cut that the archive lacks. Has no timeout
    /// for the replica. If the future is dropped, the next backup uses the objects that are complete.
    pub fn finish(self) -> BoxFuture<'static, Result<PartitionBackup, Error>> {
        Box::pin(async move {
            let state = &self.cut.state;
            if !is_injected(Bug::CutWithoutQuorum) {
                self.work.leader.0.confirm(state.term).await?;
            }
            let is_archived = state.config.archive.is_some();
            let whole = if is_archived { self.whole_catalog().await? } else { None };
            let (term, is_whole, mut checkpoint) = (state.term, whole.is_some(), self.cut.checkpoint);
            if let Some(whole) = whole {
                checkpoint.catalog = whole;
            }
            let noted = self.noted.iter().map(names::object).collect();
            Ok(PartitionBackup { term, checkpoint, is_archived, is_whole, noted })
        })
    }

    /// Returns a catalog with all records below the cut; `None` if too much would have to be uploaded.
    async fn whole_catalog(&self) -> Result<Option<Catalog>, Error> {
        let (Work { uploader, leader, partition }, cut) = (&self.work, &self.cut.state);
        let (settings, end) = (&uploader.settings, cut.high_watermark);
        if due::must_replace(cut.cleanness, &cut.catalog, cut.log_start)
            || cut.pending_bytes > settings.backlog_bytes_max
        {
            return Ok(None);
        }
        if cut.upload_from >= end {
            return Ok(Some(cut.catalog.clone()));
        }
        let _writing = partition.writing.lock().await;
        let limits = Limits::of(&cut.config, settings);
        let (state, mut chain) = self.chain_now().await?;
        let pending = |chain: &Chain| cut.pending_bytes.saturating_sub(chain.added_bytes);
        // A backlog goes into the partition's own catalog, so that it is uploaded only once.
        let full = (pending(&chain) / limits.object_bytes) as usize;
        let count = full.max(usize::from(partition.tails_size().0 >= settings.tails_max));
        if count > 0 && state.upload_from < end {
            if !self.work.append(&state, end, planned_bytes(pending(&chain), &limits, settings), count).await? {
                return Ok(None);
            }
            chain = self.chain_now().await?.1;
        }

        let (mut tails, mut longer) = (partition.tails(cut.term), chain.clone());
        tails.retain(|tail| longer.push_tail(tail));
        if longer.held.is_some_and(|held| due::is_cleaner(cut.cleanness, held, cut.log_start)) {
            tails.clear();
        } else {
            chain = longer;
        }
        partition.set_tails(cut.term, tails.clone());
        let offsets = chain.end().unwrap_or(cut.upload_from)..end;
        let mut copies = self.work.copy(offsets, planned_bytes(pending(&chain), &limits, settings), usize::MAX);
        while let Some((tail, _noted)) = copies.try_next().await? {
            if !chain.push_tail(&tail) {
                return Err(overtaken("the compaction of the log"));
            }
            tails.push(tail);
            partition.set_tails(cut.term, tails.clone());
        }
        // Under another leader, this log may have been compacted with records above the cut.
        if !is_injected(Bug::KeepCutOfOldTerm) {
            leader.state_in(cut.term).await?;
        }
        self.check_newest()?;
        let mut catalog = cut.catalog.clone();
        let change = CatalogChange::ReplaceAll { objects: chain.objects, cleaning: chain.held.unwrap_or_default() };
        Ok(catalog.apply(&change, cut.log_start).then_some(catalog))
    }

    /// Returns the replica's state, and the catalog of the cut with the objects that were appended since. The replica's
    /// own catalog would not do, because retention may have shortened it.
    async fn chain_now(&self) -> Result<(ArchiveState, Chain), Error> {
        let cut = &self.cut.state;
        let state = self.work.leader.state_in(cut.term).await?;
        self.check_newest()?;
        let mut chain = Chain {
            needed: cut.log_start..cut.high_watermark,
            objects: cut.catalog.objects().to_vec(),
            held: due::cleaning_of(&cut.catalog),
            added_bytes: 0,
        };
        // A pass may have ended just after the cut, and the cut's objects are not as clean as its result.
        let mut cleaning = state.catalog.cleaning();
        if let Some(held) = chain.held {
            cleaning.cleanness.clean_to = cleaning.cleanness.clean_to.min(held.cleanness.clean_to);
            cleaning.horizon = cleaning.horizon.max(held.horizon);
        }
        let appended = state.catalog.objects_from(cut.upload_from);
        if !appended.iter().all(|object| chain.push(*object, cleaning)) {
            return Err(overtaken("retention"));
        }
        Ok((state, chain))
    }

    /// Fails if there is a newer cut, with whose end uploads and compaction may have gone on.
    fn check_newest(&self) -> Result<(), Error> {
        if self.open.is_newest() { Ok(()) } else { Err(overtaken("a newer backup")) }
    }
}

/// The objects of a backup's catalog, while it grows toward the cut.
#[derive(Clone)]
struct Chain {
    /// The offsets from the log start to the cut.
    needed: Range<Offset>,
    objects: Vec<ArchivedObject>,
    /// How far the objects are compacted; `None` if there are none.
    held: Option<CatalogCleaning>,
    /// Size of the batches above the catalog of the cut.
    added_bytes: u64,
}

impl Chain {
    fn end(&self) -> Option<Offset> {
        self.objects.last().map(|object| object.end)
    }

    /// Adds an object, and returns true, if it continues the others and stays below the cut.
    fn push(&mut self, object: ArchivedObject, cleaning: CatalogCleaning) -> bool {
        let continues = self.end().map_or(object.offsets().contains(&self.needed.start), |end| end == object.first());
        let fits = continues && object.end <= self.needed.end;
        if fits {
            self.objects.push(object);
            (self.held, self.added_bytes) = (Some(cleaning), self.added_bytes + object.index_position);
        }
        fits
    }

    fn push_tail(&mut self, tail: &Copied) -> bool {
        due::continued(self.held, tail, self.needed.start).is_some_and(|cleaning| self.push(tail.object, cleaning))
    }
}
