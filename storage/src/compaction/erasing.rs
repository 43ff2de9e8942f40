//! A pass that removes only the records of [erased keys](crate::erasure), in any topic.
//!
//! It is a [`Compaction`] with another first and last step. It searches the cleaned segments, and rewrites those that
//! have such records. Segments of the Raft log are always rewritten, because cleaned segments must come first. At last
//! it has the journal drop its copies, and stores how far the log is erased. How far it is compacted does not change.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::record::cleaning::Cleaned;
use flowstone_protocol::{Offset, RaftIndex};

use super::writer::remove_files;
use super::{Cleaner, Compaction, CompactionLimits, Input, Phase, Stepped};
use crate::erasure::{ErasureChange, Erasures};
use crate::error::StorageError;
use crate::journal::Journal;
use crate::log::Log;
use crate::segment::segment_name::SegmentName;
use crate::testing::injected_bugs::{Bug, is_injected};

/// What a pass that erases needs besides the state of any pass.
#[derive(Debug)]
pub(super) struct Erasing {
    erasures: Erasures,
    /// Offset below which the log has no record that must go.
    from: Offset,
    /// Index up to which the log is erased after the pass.
    to: RaftIndex,
    /// Whether neighbouring segments may become one. Each erasure closes a segment, so they would pile up otherwise.
    may_join: bool,
    journal: Option<Arc<Journal>>,
    /// The segments that the log knew when the pass began; `None` once all other cleaned ones are removed.
    known: Option<BTreeSet<SegmentName>>,
}

impl Log {
    /// Returns the erased keys after all applied entries.
    pub fn erasures(&self) -> &Erasures {
        &self.erasures
    }

    /// Applies the `Erasure` entry at `index`, and returns whether it has changed anything.
    pub fn change_erasures(&mut self, change: ErasureChange, index: RaftIndex) -> bool {
        self.erasures.apply(change, index, self.log_start)
    }

    /// Returns the index up to which the log's files and the journal have done all steps of the erasures.
    pub fn erased_to(&self) -> RaftIndex {
        // A reader or a failing disk may keep a replaced segment on the disk.
        if self.compaction.pending().replaced.is_empty() {
            self.compaction.cleaning.erased_to
        } else {
            RaftIndex::default()
        }
    }

    /// Returns the index up to which all that a new read can return has done the steps of the erasures.
    pub fn reads_erased_to(&self) -> RaftIndex {
        let local = self.compaction.cleaning.erased_to;
        if self.catalog().is_empty() { local } else { local.min(self.erasures.archived_to()) }
    }

    /// Returns whether a pass must yet erase anything. Takes constant time.
    pub fn must_erase(&self) -> bool {
        self.compaction.cleaning.erased_to < self.erasures.last_index()
    }

    /// Returns the offset up to which the log must be sealed and committed before it can be erased.
    pub fn must_erase_to(&self) -> Option<Offset> {
        self.erasures.unfinished(self.compaction.cleaning.erased_to).map(|offsets| offsets.end)
    }

    /// Returns whether the newest checkpoint keeps a pass from erasing up to `offset`.
    pub fn erasure_awaits_checkpoint(&self, offset: Offset) -> bool {
        let last = self.sealed.iter().take_while(|segment| segment.name.base_offset < offset).last();
        self.checkpoint.erasures.last_index() < self.erasures.last_index()
            || last.is_some_and(|segment| segment.end_index > self.checkpoint.applied.next())
    }

    /// Begins a pass for the erasures of the durable checkpoint, if that finishes at least one step. It has the limits
    /// of [`Self::begin_compaction`], but neither waits for the age of records nor for the archive.
    ///
    /// `expires` says that segments are deleted for their age. They are then not joined, which would delay that.
    pub fn begin_erasure(
        &mut self,
        last_stable: Offset,
        limits: CompactionLimits,
        expires: bool,
    ) -> Option<Compaction> {
        let (erasures, done) = (self.checkpoint.erasures.clone(), self.compaction.cleaning.erased_to);
        let offsets = erasures.unfinished(done).filter(|_| !self.is_poisoned() && !self.is_compacting())?;
        // While erasures keep coming, the two kinds of passes take turns.
        if std::mem::take(&mut self.compaction.pending_mut().has_erased) && self.is_compaction_due(last_stable, &limits)
        {
            return None;
        }
        let up_to = limits.up_to.min(self.checkpoint.applied);
        let mut inputs = self.inputs(Duration::ZERO, last_stable, &CompactionLimits { up_to, ..limits });
        inputs.retain(|input| input.name.base_offset < offsets.end);
        let (reached, next_index) = inputs.last().map_or(self.local_start(), |it| (it.end_offset, it.end_index));
        let to = erasures.done_below(done, reached, next_index);
        let is_finished = |step: RaftIndex| done < step && step <= to;
        if !erasures.all().iter().any(|it| is_finished(it.index) || is_finished(it.last_index)) {
            return None;
        }
        self.compaction.pending_mut().has_erased = true;
        let cleaner = Cleaner::erasing(self.compaction.cleaning.cleanness(), erasures.clone());
        let may_join = !expires && self.config.archive.is_none_or(|archive| archive.local.time.is_none());
        let replaced = self.compaction.pending().replaced.iter().map(|files| files.name);
        let known = Some(self.sealed.iter().map(|segment| segment.name).chain(replaced).collect());
        let erasing = Erasing { erasures, from: offsets.start, to, may_join, journal: self.journal(), known };
        Some(Compaction { erasing: Some(erasing), phase: Phase::Searching, ..self.pass(cleaner, limits, inputs) })
    }
}

impl Erasing {
    /// Returns whether `next` may be added to the output of the segment before it.
    pub(super) fn joins(&self, next: &Input) -> bool {
        self.may_join && next.is_due
    }
}

impl Compaction {
    /// Removes the outputs that failed passes and repairs have left. They would keep their records until the next opening.
    fn remove_leftovers(&mut self) -> Result<(), StorageError> {
        let Some(known) = self.erasing.as_mut().and_then(|erasing| erasing.known.take()) else { return Ok(()) };
        // The file `compacted` may name one of them.
        self.busy.rewrite_if_unsure(&self.cleaning, &self.disk, &self.dir)?;
        let files = self.disk.read_dir(&self.dir).map_err(StorageError::io("list", &self.dir))?;
        let segments = files.iter().filter_map(|file| SegmentName::of_log_file(file));
        for name in segments.filter(|name| name.is_cleaned() && !known.contains(name)) {
            remove_files(&*self.disk, &self.dir, name)?;
        }
        Ok(())
    }

    /// Reads about `bytes_max` bytes of cleaned segments, and marks those that have erased records.
    pub(super) fn search(&mut self, bytes_max: u64) -> Result<u64, StorageError> {
        self.remove_leftovers()?;
        let Some(Erasing { erasures, from, .. }) = &self.erasing else { unreachable!("only an erasure searches") };
        let (erasures, from, mut bytes) = (erasures.clone(), *from, 0);
        while bytes < bytes_max {
            let Some(input) = self.inputs.get(self.at) else {
                self.begin_cleaning();
                break;
            };
            let is_decided = input.is_due || input.end_offset <= from || is_injected(Bug::EraseOnlyNewSegments);
            let next = if is_decided { None } else { self.next_batch()? };
            let Some((mut walker, Stepped { header, position, .. })) = next else {
                (self.at, self.walker) = (self.at + 1, None);
                continue;
            };
            let batch = walker.batch_at(position, header.total_bytes());
            let batch = batch.map_err(StorageError::io_at("read", || self.inputs[self.at].files.log_path()))?;
            bytes += batch.len() as u64;
            let cleaned = erasures.clean(&header, batch);
            let cleaned = cleaned.map_err(|error| self.corrupt(position, header.base_offset, error.to_string()))?;
            (self.inputs[self.at].is_due, self.walker) = (cleaned != Cleaned::Same, Some(walker));
        }
        Ok(bytes)
    }

    /// Returns whether the current input stays as it is: it has nothing to lose, and the next one will not join it.
    pub(super) fn may_skip(&self) -> bool {
        let input = &self.inputs[self.at];
        let next = self.inputs.get(self.at + 1).filter(|next| input.bytes + next.bytes <= self.segment_bytes);
        self.erasing.as_ref().is_some_and(|erasing| !input.is_due && !next.is_some_and(|next| erasing.joins(next)))
    }

    /// Ends a pass that erases. Returns the index up to which the log is now erased; `None` for any other pass.
    pub(super) fn end_erasing(&self) -> Result<Option<RaftIndex>, StorageError> {
        let Some(Erasing { to, journal, .. }) = &self.erasing else { return Ok(None) };
        journal
            .as_ref()
            .filter(|_| !is_injected(Bug::EraseWithoutJournal))
            .map_or(Ok(()), |journal| journal.renew())?;
        Ok(Some(*to))
    }
}
