//! Reads a damaged log, decides which batches the new log keeps, and applies those after the checkpoint.
//!
//! | lost | decision |
//! |---|---|
//! | offsets that the checkpoint covers | a gap, with the abort markers that the checkpoint knows |
//! | the same, below the end of a needed catalog | the new log begins after them, and readers use the archive |
//! | later offsets | a gap, with an abort marker for each open transaction |
//! | the same, if the state tolerates no gap | the log ends before them |
//! | the end | the log ends at the highest offset that a batch, a checkpoint or a file's name proves |
//! | all checkpoints | all batches are applied to the empty state |

use std::cmp::Reverse;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{
    ControlFormat, ControlRecord, ControlType, LeaderEpoch, Marker, Offset, ProducerEpoch, RaftIndex, Timestamp,
};

use super::intact_batches::{Intact, IntactBatches};
use super::{Content, Piece, Rebuild, Replay, Survey, stored_marker};
use crate::catalog::CatalogChange;
use crate::checkpoint::{self, CREATION_INDEX, CREATION_TERM, Checkpoint, EpochStart, Found, ReplicaIdentity};
use crate::compaction::{COMPACTED_NAME, Cleaning};
use crate::disk::Disk;
use crate::erasure::ErasureChange;
use crate::error::OpenError;
use crate::log::epochs::Epochs;
use crate::log::log_start::LogStart;
use crate::recovery::first_needed;
use crate::repair::scrub::is_unreadable;
use crate::segment::segment_name::SegmentName;

impl Rebuild {
    /// Reads the whole log in `dir`, and plans a new one for the replica `identity`. Changes no file. `flushed` is the
    /// flushed index of the old replica's hard state, if that is known. The journal must be settled for the log.
    ///
    /// Fails if a newer release wrote the files, if they belong to another partition, if the state cannot be rebuilt,
    /// or if a file operation fails for another reason than an unreadable sector.
    pub fn plan(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        identity: ReplicaIdentity,
        flushed: Option<RaftIndex>,
        replay: &mut dyn Replay,
        now: Timestamp,
    ) -> Result<Self, OpenError> {
        check_identity(disk, dir, &identity)?;
        let Files { checkpoint, newest_checkpoint, cleaning, segments, damaged } = Files::list(disk, dir)?;
        let first = segments.first().copied();
        let is_state_lost =
            checkpoint.is_none() && first != Some(SegmentName::of_raft(Offset::ZERO, CREATION_INDEX.next()));
        if is_state_lost && !replay.tolerates_gaps() {
            return Err(refused(dir, "it has neither a valid checkpoint nor its first entries".to_owned()));
        }
        let checkpoint = checkpoint.unwrap_or_else(|| {
            let start = first.map_or(Offset::ZERO, |first| first.base_offset);
            Checkpoint { log_start: start, end_offset_at_applied: start, ..Checkpoint::creation(Bytes::new()) }
        });
        replay.restore(&checkpoint.machine).map_err(|detail| refused(dir, detail))?;
        let cleaning = cleaning.unwrap_or_else(|| {
            let clean_to = replay.aborts_forgotten_to();
            Cleaning { clean_to, dropped_to: clean_to, ..Cleaning::nothing() }
        });
        let needed = segments.get(first_needed(&segments, checkpoint.log_start, checkpoint.applied));
        let needed_from = needed.map(|needed| needed.base_offset);
        let segments = &segments[segments.partition_point(|it| Some(it.base_offset) < needed_from)..];
        let mut scan = Scan {
            replay,
            format: identity.control_format,
            now,
            durable: flushed.unwrap_or_default().max(newest_checkpoint),
            covered_offset: checkpoint.end_offset_at_applied,
            covered_index: checkpoint.applied,
            end: segments.first().map_or(checkpoint.log_start, |first| first.base_offset.min(checkpoint.log_start)),
            proven_end: checkpoint.end_offset_at_applied,
            next_index: checkpoint.applied.next(),
            exact_next: Some(checkpoint.applied.next()),
            checkpoint,
            pieces: Vec::new(),
            has_all_entries: !is_state_lost,
            has_stopped: false,
            survey: Survey { is_state_lost, damaged_files: damaged, ..Survey::default() },
        };
        for (number, &name) in segments.iter().enumerate() {
            let mut later_bases = segments[number..].iter().map(|next| next.base_offset);
            let next_base = later_bases.find(|base| *base > name.base_offset);
            scan.read(name, IntactBatches::open(disk, dir, name, next_base)?)?;
        }
        scan.end_log(flushed.is_some());
        scan.drop_unneeded(&cleaning);
        let Scan { replay, checkpoint, pieces, end, next_index, exact_next, mut survey, .. } = scan;
        let checkpoint = Checkpoint {
            applied: RaftIndex::new(next_index.get() - 1),
            term: checkpoint.epochs.last().and_then(|start| start.epoch.term()).unwrap_or(CREATION_TERM),
            end_offset_at_applied: end,
            machine: replay.state().map_err(|detail| refused(dir, detail))?,
            ..checkpoint
        };
        if let Err(problem) = checkpoint.check() {
            return Err(refused(dir, format!("its files contradict each other: {problem:?}")));
        }
        (survey.log_start, survey.end_offset) = (checkpoint.log_start, end);
        survey.last_term = checkpoint.term;
        survey.last_index = RaftIndex::new(exact_next.unwrap_or(next_index).get().saturating_sub(1));
        survey.gaps = gaps_of(&pieces);
        let (clean_to, dropped_to) = (cleaning.clean_to.min(end), cleaning.dropped_to.min(end));
        let erased_to = cleaning.erased_to.min(checkpoint.erasures.last_index());
        let cleaning = Cleaning { clean_to, dropped_to, erased_to, segments: Vec::new(), ..cleaning };
        Ok(Self { disk: Arc::clone(disk), dir: dir.to_owned(), identity, now, survey, checkpoint, cleaning, pieces })
    }
}

fn refused(dir: &Path, detail: String) -> OpenError {
    let remedy = "these files cannot be recovered; use another replica or a backup".to_owned();
    OpenError::Quarantine { path: dir.to_owned(), offset: Offset::ZERO, detail, remedy }
}

/// Returns whether a file could not be read because it is damaged or missing.
fn is_lost(error: &OpenError) -> bool {
    match error {
        OpenError::Quarantine { .. } => true,
        OpenError::Io { source, .. } => {
            is_unreadable(source) || matches!(source.kind(), io::ErrorKind::NotFound | io::ErrorKind::InvalidData)
        }
        OpenError::NewerFormat { .. } => false,
    }
}

fn check_identity(disk: &Arc<dyn Disk>, dir: &Path, new: &ReplicaIdentity) -> Result<(), OpenError> {
    match ReplicaIdentity::read(disk, dir) {
        Ok(old) if (old.topic_partition, old.control_format) != (new.topic_partition, new.control_format) => {
            Err(refused(dir, format!("it belongs to {}, or has other offsets than its topic", old.topic_partition)))
        }
        Err(error) if !is_lost(&error) => Err(error),
        _ => Ok(()),
    }
}

/// The usable files in a replica's directory.
struct Files {
    /// The newest valid checkpoint.
    checkpoint: Option<Checkpoint>,
    /// Index in the name of the newest checkpoint, valid or not.
    newest_checkpoint: RaftIndex,
    /// `None` if the file `compacted` is damaged or missing, although there may be cleaned segments.
    cleaning: Option<Cleaning>,
    /// Sorted by offset. Files overlap only if `cleaning` is `None`: the original comes first, then the newest pass.
    segments: Vec<SegmentName>,
    damaged: Vec<String>,
}

impl Files {
    fn list(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, OpenError> {
        let names = match disk.read_dir(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            names => names.map_err(OpenError::io("read", dir))?,
        };
        let mut damaged = Vec::new();
        let mut indexes: Vec<RaftIndex> = names.iter().filter_map(|name| Checkpoint::index_of_name(name)).collect();
        indexes.sort_unstable_by_key(|index| Reverse(*index));
        let mut newest_valid = None;
        for &applied in &indexes {
            match checkpoint::read(disk, dir, applied) {
                Ok(Found::Valid(valid)) => {
                    newest_valid = Some(*valid);
                    break;
                }
                Err(error) if !is_lost(&error) => return Err(error),
                Ok(Found::DamagedRange(_)) | Err(_) => damaged.push(Checkpoint::file_name(applied)),
            }
        }
        let cleaning = match Cleaning::read(disk, dir) {
            Ok(cleaning) => Some(cleaning).filter(|cleaning| *cleaning != Cleaning::nothing()),
            Err(error) if !is_lost(&error) => return Err(error),
            Err(_) => {
                damaged.push(COMPACTED_NAME.to_owned());
                None
            }
        };
        let counts = |name: &SegmentName| match &cleaning {
            Some(cleaning) if name.is_cleaned() => cleaning.segments.iter().any(|listed| listed.name == *name),
            Some(cleaning) => cleaning.end().is_none_or(|(_, index)| name.first_index >= index),
            None => true,
        };
        let mut segments: Vec<_> =
            names.iter().filter_map(|name| SegmentName::of_log_file(name)).filter(counts).collect();
        segments.sort_unstable_by_key(|it| (it.base_offset, it.is_cleaned(), Reverse(it.cleaned), it.first_index));
        let newest_checkpoint = indexes.first().copied().unwrap_or(CREATION_INDEX);
        Ok(Self { checkpoint: newest_valid, newest_checkpoint, cleaning, segments, damaged })
    }
}

struct Scan<'a> {
    replay: &'a mut dyn Replay,
    format: ControlFormat,
    now: Timestamp,
    /// Index up to which entries are known to have been flushed.
    durable: RaftIndex,
    /// End offset and last index of the checkpoint with which the scan began.
    covered_offset: Offset,
    covered_index: RaftIndex,
    /// Log start, epochs, catalog and erased keys after the batches so far.
    checkpoint: Checkpoint,
    pieces: Vec<Piece>,
    /// Offset after the last piece.
    end: Offset,
    /// Offset up to which the old log is known to have reached.
    proven_end: Offset,
    /// Index for the next batch that is applied. It rises with each, whatever the batch's index was in the old log.
    next_index: RaftIndex,
    /// Index after the last entry that was found; `None` if it is unknown.
    exact_next: Option<RaftIndex>,
    /// Whether the state has the effects of all entries so far.
    has_all_entries: bool,
    /// Whether the log ends at a gap that its state does not tolerate.
    has_stopped: bool,
    survey: Survey,
}

impl Scan<'_> {
    fn read(&mut self, name: SegmentName, mut batches: IntactBatches) -> Result<(), OpenError> {
        if name.base_offset >= self.end && self.replay.tolerates_gaps() {
            self.proven_end = self.proven_end.max(name.base_offset);
            if !name.is_cleaned() && name.first_index > self.covered_index {
                self.exact_next = Some(name.first_index);
            }
        }
        let (mut keeps_all, mut is_flushed) = (true, true);
        while let Some(batch) = batches.next_batch(&self.checkpoint.epochs)? {
            if batch.control.as_ref().is_some_and(|control| control.format != self.format) || !self.admit(&batch) {
                keeps_all = false;
                continue;
            }
            // Later entries may be only in the page cache, so they are written again.
            is_flushed &= name.is_cleaned() || batch.index.is_some_and(|index| index <= self.durable);
            let bytes = batches.bytes_of(&batch)?;
            self.keep(name, &batch, bytes);
        }
        self.survey.is_end_lost = batches.is_end_damaged;
        if !keeps_all || batches.is_damaged() {
            self.survey.damaged_files.push(name.log_file());
        } else if let Some(Piece { content: Content::Batches { file, is_linked, .. }, .. }) = self.pieces.last_mut()
            && *file == name
        {
            *is_linked = is_flushed && batches.is_indexed();
        }
        Ok(())
    }

    /// Returns whether the state lacks the effect of `batch`.
    fn is_uncovered(&self, batch: &Intact) -> bool {
        batch.header.base_offset >= self.covered_offset
            && batch.control.as_ref().is_none_or(|control| control.index > self.covered_index)
    }

    /// Returns whether the new log keeps `batch`. If so, fills the offsets before it with a gap.
    fn admit(&mut self, batch: &Intact) -> bool {
        let (offset, epoch) = (batch.header.base_offset, batch.header.leader_epoch);
        let last_epoch = self.checkpoint.epochs.last().map(|start| start.epoch);
        // A file that Raft had removed can return after a power failure.
        let is_of_this_log = match self.is_uncovered(batch) {
            true => last_epoch <= Some(epoch),
            false if !batch.header.takes_offsets() => true,
            false => Epochs::at_offset(&self.checkpoint.epochs, offset).is_none_or(|known| known == epoch),
        };
        if self.has_stopped || offset < self.end || !is_of_this_log {
            return false;
        }
        if !self.is_uncovered(batch) {
            self.fill_to(offset, Vec::new());
            return true;
        }
        let uncovered_from = self.end.max(self.covered_offset);
        let follows_loss = offset > uncovered_from;
        if follows_loss && !self.replay.tolerates_gaps() {
            self.has_stopped = true;
            return false;
        }
        self.has_all_entries &= !follows_loss;
        self.exact_next = batch.index.map(RaftIndex::next);
        self.proven_end = self.proven_end.max(batch.header.next_offset());
        // Otherwise the marker of the producer's next transaction could commit records that were aborted.
        let aborts = if follows_loss { self.replay.orphan_transactions(offset) } else { Vec::new() };
        let lacks_no_op = self.format == ControlFormat::WithOffset
            && !batch.is_no_op()
            && last_epoch.map_or(follows_loss, |last| epoch > last);
        // If the gap has too few offsets for these batches, it grows.
        if uncovered_from.plus(aborts.len() as i64 + i64::from(lacks_no_op)) > offset {
            return false;
        }
        self.fill_to(offset, aborts);
        if lacks_no_op {
            let index = self.take_index(None);
            self.note_epoch(epoch, index, offset.plus(-1));
        }
        true
    }

    fn keep(&mut self, name: SegmentName, batch: &Intact, bytes: &[u8]) {
        let Intact { header, position, control, .. } = batch;
        self.end = header.next_offset();
        match self.pieces.last_mut() {
            Some(Piece { offsets, content: Content::Batches { file, positions, .. } })
                if *file == name && positions.end == *position =>
            {
                (offsets.end, positions.end) = (self.end, batch.end_position());
            }
            _ => self.pieces.push(Piece {
                offsets: header.base_offset..self.end,
                content: Content::Batches { file: name, positions: *position..batch.end_position(), is_linked: false },
            }),
        }
        if self.is_uncovered(batch) {
            let index = self.take_index(batch.index);
            self.note_epoch(header.leader_epoch, index, header.base_offset);
            self.replay.apply(index, header, bytes, control.as_ref());
            if let Some(control) = control {
                self.apply_control(control);
            }
        }
    }

    /// Changes log start, catalog and erased keys as an open log does.
    fn apply_control(&mut self, control: &ControlRecord) {
        let Checkpoint { log_start, catalog, erasures, .. } = &mut self.checkpoint;
        match control.ctype {
            ControlType::LogStart => {
                if let Ok(start) = LogStart::decode(&control.payload) {
                    *log_start = (*log_start).max(start.offset.min(self.end));
                    catalog.trim(*log_start);
                }
            }
            // An object with lost offsets may have records of aborted transactions that the state does not know.
            ControlType::Archived if self.has_all_entries => {
                if let Ok(change) = CatalogChange::decode(&control.payload)
                    && change.end().is_none_or(|end| end <= self.end)
                {
                    catalog.apply(&change, *log_start);
                }
            }
            ControlType::Erasure => {
                if let Ok(change) = ErasureChange::decode(&control.payload) {
                    erasures.apply(change, control.index, *log_start);
                }
            }
            _ => {}
        }
    }

    /// Adds a gap up to the offset `to`, and applies `aborts` at its first offsets after the checkpoint.
    fn fill_to(&mut self, to: Offset, aborts: Vec<Marker>) {
        let offsets = self.end..to;
        if offsets.is_empty() {
            return;
        }
        let epoch = self.last_epoch();
        // A reader skips a producer's batches until it sees the abort marker.
        let known = self.replay.aborted(offsets.clone()).into_iter().filter(|it| offsets.contains(&it.marker));
        let abort_of = |producer_id| Marker {
            producer_id,
            producer_epoch: ProducerEpoch::new(0),
            number: None,
            commit: false,
            coordinator_epoch: LeaderEpoch::new(0),
        };
        let mut all: Vec<(Offset, Marker)> = known.map(|it| (it.marker, abort_of(it.producer))).collect();
        self.survey.aborted_transactions += aborts.len();
        for (number, marker) in (0..).zip(aborts) {
            let offset = offsets.start.max(self.covered_offset).plus(number);
            let (header, batch) = stored_marker(&marker, offset, epoch, self.now);
            let index = self.take_index(None);
            self.replay.apply(index, &header, &batch, None);
            all.push((offset, marker));
        }
        all.sort_unstable_by_key(|(offset, _)| *offset);
        self.pieces.push(Piece { offsets, content: Content::Gap { aborts: all } });
        self.end = to;
    }

    /// Returns the newest epoch. If none is known, the group's first one begins at the current end.
    fn last_epoch(&mut self) -> LeaderEpoch {
        if let Some(last) = self.checkpoint.epochs.last() {
            return last.epoch;
        }
        let (epoch, index) = (LeaderEpoch::from_term(CREATION_TERM).expect("a small term"), self.take_index(None));
        self.note_epoch(epoch, index, self.end);
        epoch
    }

    fn note_epoch(&mut self, epoch: LeaderEpoch, index: RaftIndex, offset: Offset) {
        if self.checkpoint.epochs.last().is_none_or(|last| epoch > last.epoch) {
            self.checkpoint.epochs.push(EpochStart { epoch, index, offset });
        }
    }

    /// Returns the index for the next batch: `original`, unless that is unknown or already taken.
    fn take_index(&mut self, original: Option<RaftIndex>) -> RaftIndex {
        let index = self.next_index.max(original.unwrap_or_default());
        self.next_index = index.next();
        index
    }

    fn end_log(&mut self, is_flushed_known: bool) {
        let loses_uncovered = self.proven_end > self.end.max(self.covered_offset);
        self.fill_to(self.proven_end, Vec::new());
        if self.end > Offset::ZERO {
            self.last_epoch();
        }
        let missing = self.exact_next.map(|next| self.durable.next().get().saturating_sub(next.get()));
        self.survey.missing_entries = missing.filter(|missing| is_flushed_known || *missing > 0);
        self.survey.is_end_lost |= self.has_stopped || missing > Some(0);
        if self.survey.is_end_lost || loses_uncovered {
            // No coordinator writes a lost marker again.
            self.survey.aborted_transactions += self.replay.orphan_transactions(self.end).len();
        }
    }

    /// Drops the pieces below the log start, and those up to the last gap that the archive fills.
    fn drop_unneeded(&mut self, cleaning: &Cleaning) {
        let Checkpoint { log_start, catalog, .. } = &self.checkpoint;
        let archived_to = self.checkpoint.offloadable_to();
        // Objects that are less compacted than the segments would bring deleted records back.
        let may_offload = cleaning.clean_to <= catalog.clean_to().max(*log_start);
        let mut start = *log_start;
        for Piece { offsets, content } in &self.pieces {
            if matches!(content, Content::Gap { .. })
                && offsets.start < archived_to
                && (may_offload || offsets.start <= start)
            {
                start = start.max(offsets.end.min(archived_to));
            }
        }
        self.pieces.retain(|piece| piece.offsets.end > start && !piece.offsets.is_empty());
        if let Some(Piece { offsets, content: Content::Gap { aborts } }) = self.pieces.first_mut() {
            offsets.start = offsets.start.max(start);
            aborts.retain(|(offset, _)| *offset >= start);
        }
    }
}

fn gaps_of(pieces: &[Piece]) -> Vec<Range<Offset>> {
    let mut gaps: Vec<Range<Offset>> = Vec::new();
    for Piece { offsets, .. } in pieces.iter().filter(|piece| matches!(piece.content, Content::Gap { .. })) {
        match gaps.last_mut() {
            Some(last) if last.end == offsets.start => last.end = offsets.end,
            _ => gaps.push(offsets.clone()),
        }
    }
    gaps
}
