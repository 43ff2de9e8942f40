//! Copies ranges of a leader's log into objects, and adds these to the catalog.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, Error, ErrorCode, Offset, Term};
use flowstone_replication::ArchiveState;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{Catalog, CatalogChange, CatalogCleaning, Cleanness};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::due::{self, Limits, Pending};
use super::leader::Leader;
use super::partition::{Copied, Noted, Partition};
use super::transfer::Reserved;
use super::{UploadSettings, Uploader};
use crate::env::blocking;
use crate::object::{ObjectWriter, Written};

/// Number of a partition's objects that are on their way at once, if the memory allows it.
const OBJECTS_AT_ONCE: usize = 4;
/// Number of objects after which a partition with a backlog lets other partitions have their turn.
const OBJECTS_PER_TURN: usize = 16;
/// Number of bytes that are read from the log at once.
pub(super) const PIECE_BYTES: u64 = 2 << 20;

/// A leader's work on one partition.
#[derive(Clone, Debug)]
pub(super) struct Work {
    pub(super) uploader: Arc<Uploader>,
    pub(super) leader: Leader,
    pub(super) partition: Arc<Partition>,
}

/// What a turn of a partition has found and done.
#[derive(Clone, Copy, Debug)]
pub(super) struct Turn {
    pub(super) limits: Limits,
    /// Whether a backup has kept the turn from doing anything.
    pub(super) was_held_back: bool,
    pub(super) has_uploaded: bool,
    pub(super) is_pass_due: bool,
}

/// Returns the error for work that another change of the partition has made useless. The next attempt may succeed.
pub(super) fn overtaken(by: &str) -> Error {
    Error::new(ErrorCode::Overloaded, format!("{by} has overtaken the upload; try again"))
}

/// Returns the size to plan for an object that gets about `pending_bytes`, which is an estimate.
pub(super) fn planned_bytes(pending_bytes: u64, limits: &Limits, settings: &UploadSettings) -> u64 {
    (pending_bytes + pending_bytes / 8 + settings.block_bytes / 4).clamp(1, limits.object_bytes)
}

impl Work {
    /// Uploads the objects that are due.
    pub(super) async fn turn(&self) -> Result<Turn, Error> {
        let (settings, now) = (&self.uploader.settings, self.uploader.env.now());
        let _writing = self.partition.writing.lock().await;
        let state = self.leader.0.archive_state().await?;
        let limits = Limits::of(&state.config, settings);
        // If no cut is open now, every later one is at or above the high watermark in `state`.
        let mut turn = Turn { limits, was_held_back: self.is_held_back(), has_uploaded: false, is_pass_due: false };
        turn.is_pass_due = state.erasures.is_archive_behind();
        if state.config.archive.is_none() || turn.was_held_back {
            return Ok(turn);
        }
        if due::must_replace(state.cleanness, &state.catalog, state.log_start) {
            self.replace_catalog(&state).await?;
            return Ok(Turn { has_uploaded: true, ..turn });
        }
        turn.is_pass_due |= self.pass_inputs(&state, state.last_stable_offset).is_some();
        let tails = self.partition.tails_size().0;
        let pending = Pending { bytes: state.pending_bytes, since: state.pending_since, tails };
        let is_wanted = state.pending_bytes > 0 && state.wants_clean_to.is_some_and(|to| to > state.upload_from);
        let count = limits.objects_due(pending, now).max(usize::from(is_wanted)).min(OBJECTS_PER_TURN);
        if count > 0 {
            let bytes = planned_bytes(state.pending_bytes, &limits, settings);
            turn.has_uploaded = self.append(&state, state.high_watermark, bytes, count).await?;
        }
        Ok(turn)
    }

    /// Returns whether a backup needs the catalog to stay as it is.
    pub(super) fn is_held_back(&self) -> bool {
        self.partition.is_cut_open() && !is_injected(Bug::CompactDuringBackup)
    }

    /// Continues the catalog of `state` with up to `count` objects of `bytes` each, which end at or below `to`. Returns
    /// whether it has added any. The caller has held `writing` since before it got `state`.
    pub(super) async fn append(
        &self,
        state: &ArchiveState,
        to: Offset,
        bytes: u64,
        count: usize,
    ) -> Result<bool, Error> {
        let count = count.min(Catalog::OBJECTS_MAX.saturating_sub(state.catalog.objects().len()));
        let mut held = due::cleaning_of(&state.catalog);
        let mut has_added = false;
        // They continue the catalog as it is now. Until it changes, the next backup can use them.
        let forget_tails = || self.partition.set_tails(state.term, Vec::new());
        if state.upload_from >= to {
            forget_tails();
        }
        let mut copies = self.copy(state.upload_from..to, bytes, count);
        while let Some((copied, _noted)) = copies.try_next().await? {
            let cleaning = Self::continued(held, &copied, state.log_start)?;
            self.commit(state.term, CatalogChange::Append { object: copied.object, cleaning }).await?;
            forget_tails();
            (held, has_added) = (Some(cleaning), true);
        }
        Ok(has_added)
    }

    /// Uploads the whole log, and replaces the catalog in one entry.
    async fn replace_catalog(&self, state: &ArchiveState) -> Result<(), Error> {
        let tp = self.leader.0.tp();
        if state.local_start > state.log_start {
            let message = "this replica is compacted further than the archive, and lacks the start of the log; move \
                           the leadership to another replica";
            return Err(Error::new(ErrorCode::CorruptLog, message));
        }
        tracing::info!(%tp, "uploading a partition again, because this replica is compacted further than the archive");
        let bytes = self.uploader.settings.object_bytes_max;
        let copies = self.copy(state.first_batch..state.high_watermark, bytes, Catalog::OBJECTS_MAX);
        let copies: Vec<(Copied, Noted)> = copies.try_collect().await?;
        let mut held = None;
        for (copied, _) in &copies {
            held = Some(Self::continued(held, copied, state.log_start)?);
        }
        let objects = copies.iter().map(|(copied, _)| copied.object).collect();
        self.commit(state.term, CatalogChange::ReplaceAll { objects, cleaning: held.unwrap_or_default() }).await?;
        self.partition.set_tails(state.term, Vec::new());
        Ok(())
    }

    pub(super) fn continued(
        held: Option<CatalogCleaning>,
        copied: &Copied,
        log_start: Offset,
    ) -> Result<CatalogCleaning, Error> {
        due::continued(held, copied, log_start).ok_or_else(|| overtaken("the compaction of the log"))
    }

    /// Proposes a change in `term`, the term in which the upload of its objects began, and waits until it is applied.
    pub(super) async fn commit(&self, mut term: Term, change: CatalogChange) -> Result<(), Error> {
        if is_injected(Bug::ProposeInLaterTerm) {
            term = self.leader.0.archive_state().await?.term;
        }
        let is_applied = self.leader.0.change_catalog(term, change).await?;
        if is_applied { Ok(()) } else { Err(overtaken("another change of the catalog")) }
    }

    /// Uploads the start of `offsets` as up to `count` objects of `bytes` each, and returns them in order. One object
    /// is read while the ones before it are put.
    pub(super) fn copy(
        &self,
        offsets: Range<Offset>,
        bytes: u64,
        count: usize,
    ) -> BoxStream<'_, Result<(Copied, Noted), Error>> {
        let to = offsets.end;
        let reads = stream::try_unfold(offsets.start, move |from| async move {
            if from >= to {
                return Ok::<_, Error>(None);
            }
            let memory = self.uploader.transfers.reserve(bytes).await;
            let (written, source, next) = self.read(from..to, bytes, add_with_offsets).await?;
            Ok(Some(((written, source, memory), next)))
        });
        let put = move |(written, source, memory): (Written, Cleanness, Reserved)| async move {
            let now = self.uploader.env.now();
            let (object, noted) = self.uploader.transfers.put(&self.partition, written, memory, now).await?;
            Ok((Copied { object, source }, noted))
        };
        reads.take(count).map_ok(put).try_buffered(OBJECTS_AT_ONCE).boxed()
    }

    /// Makes an object of about `bytes` from the start of `offsets`. Also returns how far the log is compacted, and the
    /// object's end.
    pub(super) async fn read(
        &self,
        offsets: Range<Offset>,
        bytes: u64,
        add: Add,
    ) -> Result<(Written, Cleanness, Offset), Error> {
        let invalid = |why| Error::new(ErrorCode::CorruptLog, format!("cannot make an object of the log: {why}"));
        let mut writer = ObjectWriter::new(self.leader.0.tp(), offsets.start, self.uploader.settings.block_bytes);
        let mut source: Option<Cleanness> = None;
        while writer.end() < offsets.end && writer.bytes() < bytes {
            let (from, piece_bytes) = (writer.end(), PIECE_BYTES.min(bytes - writer.bytes()));
            let piece = self.leader.0.read_offsets(from, offsets.end, piece_bytes as usize).await?;
            let (before, clean_to) = (source.replace(piece.cleanness), piece.cleanness.clean_to);
            if before.is_some_and(|before| before.clean_to != clean_to && before.clean_to.max(clean_to) > offsets.start)
            {
                return Err(overtaken("the compaction of the log"));
            }
            let added = blocking(&*self.uploader.env, move || add(&mut writer, piece.bytes).map(|()| writer)).await;
            writer = added.map_err(invalid)?;
            if writer.end() == from {
                return Err(invalid(format!("it returns no batch at offset {from}")));
            }
        }
        let end = writer.end();
        let (written, source) = writer.finish().zip(source).expect("the range has an offset, so the loop has run");
        Ok((written, source, end))
    }
}

/// Adds batches of a log to an object.
pub(super) type Add = fn(&mut ObjectWriter, Bytes) -> Result<(), String>;

/// Adds the batches that take an offset. Whether a read returns the others depends on where the replica's segments end.
/// Without them, every replica makes the same bytes of a range of offsets, and so can put a lost object again.
pub(super) fn add_with_offsets(writer: &mut ObjectWriter, batches: Bytes) -> Result<(), String> {
    let (mut start, mut at) = (0, 0);
    // The writer reports a malformed batch.
    while let Some(header) = BatchHeader::parse(&batches[at..]).ok().filter(|it| it.total_bytes() <= batches.len() - at)
    {
        let end = at + header.total_bytes();
        if !header.takes_offsets() {
            if start < at {
                writer.add(batches.slice(start..at))?;
            }
            start = end;
        }
        at = end;
    }
    if start < batches.len() { writer.add(batches.slice(start..)) } else { Ok(()) }
}
