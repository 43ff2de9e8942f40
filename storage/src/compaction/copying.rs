//! Copies part of a log by offset, for a replica that needs entries which all other replicas have compacted.
//!
//! The source is the replica that sends the batches of an offset range, compacted or not. Compaction creates no new
//! batch boundaries: every boundary also existed between the batches as originally written. So a copy can continue from
//! any offset that it has reached, even if the source was compacted meanwhile, or if the rest comes from another
//! source.
//!
//! ```text
//!   copied so far:  | batch | no records left |
//!   the source:     | batch | no records left, in a larger range | batch |
//!                                             ^ the copy continues here; the range is shortened
//! ```
//! In the diagram, "no records left" is an empty batch that covers the offsets of removed records. The source's empty
//! batch covers more offsets than the copied one, so it is shortened to begin where the copy stopped.
//!
//! Two parts of a log must not be combined if one still has a deleted record and the other has already dropped the
//! record's tombstone. The deleted record would come back. Each replica compacts by its own clock, so this is checked
//! by offsets instead of times: see [`Cleanness`].

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{BatchError, BatchHeader, LeaderEpoch, Offset, RaftIndex, Timestamp};

use super::manifest::{CleanedSegment, Cleaning};
use super::writer::{Writer, remove_files, within};
use super::{Busy, Swap};
use crate::checkpoint::EpochStart;
use crate::cleanness::Cleanness;
use crate::disk::Disk;
use crate::disk::disk_space::check_disk_space;
use crate::erasure::Erasures;
use crate::error::{ReadError, StorageError};
use crate::log::epochs::Epochs;
use crate::log::{Log, LogConfig};
use crate::read::ReadTicket;
use crate::read::lookup::Which;
use crate::repair::NoRepair;
use crate::segment::SEGMENT_BYTES_MAX;
use crate::segment::segment_name::SegmentName;
use crate::segment::walk::check_placed;

/// A record batch that was received from another replica. Its CRC and offsets have been checked.
struct Given {
    header: BatchHeader,
    batch: Bytes,
    /// Type of the internal control batch, such as a Raft no-op. `None` if the batch is not an internal control batch,
    /// or if this release does not know the type.
    control: Option<i16>,
}

/// Why a repair may leave out the offsets below its first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EarlierOffsets {
    /// This log has trimmed or offloaded them. If it has not, the repair is refused.
    MustBeGone,
    /// The objects of the durable checkpoint have them.
    Archived,
}

/// How the leader epochs of received batches are checked.
#[derive(Debug)]
pub(crate) enum EpochCheck {
    /// Require the first received batch of each new leader epoch to be a Raft no-op.
    ByNoOps,
    /// Check the leader epoch of each received batch against this list of the offsets at which epochs start. Used for
    /// logs in which a leader's initial Raft no-op occupies no offset. Such no-ops are not copied, so the received
    /// batches alone do not show where an epoch starts.
    ByStarts(Vec<EpochStart>),
}

impl EpochCheck {
    pub(crate) fn of(format: ControlFormat, epochs: &[EpochStart]) -> Self {
        match format {
            ControlFormat::WithOffset => Self::ByNoOps,
            ControlFormat::WithoutOffset => Self::ByStarts(epochs.to_vec()),
        }
    }

    fn format(&self) -> ControlFormat {
        match self {
            Self::ByNoOps => ControlFormat::WithOffset,
            Self::ByStarts(_) => ControlFormat::WithoutOffset,
        }
    }
}

/// Splits bytes received from another replica into batches and validates them. The batches must be consecutive, begin
/// at the start of the offset range `wanted`, and stay within that range. `epoch` is the leader epoch of the batch
/// before the range. `epochs` selects how the batches' leader epochs are checked.
///
/// # Errors
/// A description of the first invalid batch.
fn given(
    bytes: Bytes,
    wanted: Range<Offset>,
    epoch: Option<LeaderEpoch>,
    epochs: &EpochCheck,
) -> Result<Vec<Given>, String> {
    let mut all = Vec::new();
    let (mut next, mut epoch) = (wanted.start, epoch);
    for split in split_batches(bytes) {
        let (header, batch) = split.map_err(|error| error.to_string())?;
        if !header.takes_offsets() {
            return Err(format!("the control batch at {next} takes no offset"));
        }
        if let EpochCheck::ByStarts(starts) = epochs {
            epoch = Epochs::at_offset(starts, header.base_offset);
        }
        let checked = check_placed(&batch, &header, next, None, epoch);
        let control = checked.or_else(|wrong| wrong.unless_newer().map(|()| None))?;
        (next, epoch) = (header.next_offset(), Some(header.leader_epoch));
        if next > wanted.end {
            return Err(format!("received offsets up to {next}, expected at most up to {}", wanted.end));
        }
        all.push(Given { header, batch, control });
    }
    if all.is_empty() { Err("received no batches".to_owned()) } else { Ok(all) }
}

/// CRC-checked batches of an offset range, read to be sent to another replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetRange {
    /// One or more consecutive record batches, whose offsets and leader epochs are set.
    pub bytes: Bytes,
    /// Offset after the last batch that was read. The next read continues at this offset.
    pub next: Offset,
    /// Compaction progress of the log that the batches were read from.
    pub cleanness: Cleanness,
}

/// Deferred read of an offset range, to run on a thread pool. It is safe to run even if the log has changed since.
#[derive(Debug)]
pub struct OffsetRangeTicket {
    read: ReadTicket,
    from: Offset,
    to: Offset,
    cleanness: Cleanness,
    erasures: Erasures,
}

impl Log {
    /// Prepares a read of the committed batches in the offset range `from..to`, for the caller to run later. The read
    /// returns at least one batch, and stops at `max_bytes` or at the end of the segment. Both offsets must be
    /// boundaries of batches as originally written, before any compaction. They may be below the log start. Erased
    /// records are left out, also if the log still has them.
    ///
    /// Fails with [`ReadError::OutOfRange`] if the log's files begin after `from`, or if `to` is above this log's high
    /// watermark.
    pub fn offset_range(&self, from: Offset, to: Offset, max_bytes: usize) -> Result<OffsetRangeTicket, ReadError> {
        let (start, high_watermark) = (self.local_start().0, self.high_watermark);
        if from < start || from >= to || to > high_watermark {
            return Err(ReadError::OutOfRange { offset: from, log_start: start, high_watermark });
        }
        let read = self.read_by_offset(from, to, max_bytes)?;
        Ok(OffsetRangeTicket { read, from, to, cleanness: self.cleanness(), erasures: self.erasures.clone() })
    }

    /// Prepares a read of the batch with the committed, local offset `from`, and of later ones that begin below `to`.
    pub(crate) fn read_by_offset(&self, from: Offset, to: Offset, max_bytes: usize) -> Result<ReadTicket, ReadError> {
        let which = self.segment_of_offset(from);
        Ok(match which {
            Which::Sealed(number) => {
                let files = Arc::clone(&self.sealed[number].files);
                ReadTicket::search(files, self.view(which), from, max_bytes, to)
            }
            Which::Active => {
                let extent = self.view(which).extent(
                    &mut crate::segment::slots::ActiveSlots(&self.active.slots),
                    from,
                    max_bytes,
                    to,
                );
                ReadTicket::extent(self.source_of(which), extent.map_err(StorageError::from)?)
            }
        })
    }

    /// Returns the log's compaction progress: the offsets below which superseded records are gone, and below which
    /// tombstones may be gone.
    pub fn cleanness(&self) -> Cleanness {
        Cleanness { clean_to: self.aborts_gone_to(), ..self.compaction.cleaning.cleanness() }
    }

    /// Returns whether another replica can safely copy the offsets `from..to` from this compacted log. Copying is
    /// unsafe if that replica would end up with a deleted record but without the record's tombstone.
    ///
    /// `held` describes the data that the other replica has outside `from..to`. In that data, superseded records are
    /// gone below `held.clean_to`, and tombstones may be gone below `held.dropped_to`.
    pub fn is_compatible_with(&self, held: Cleanness, from: Offset, to: Offset) -> bool {
        let own = self.cleanness();
        // What was removed here before `from` does not matter: the other replica copied that part as it is here.
        let is_held_clean = own.dropped_to <= from || own.dropped_to.min(to) <= held.clean_to;
        is_held_clean && held.dropped_to <= own.clean_to
    }
}

impl OffsetRangeTicket {
    /// Reads the batches of the requested offset range from the log, and verifies their checksums. Blocks on disk I/O.
    pub fn run(self) -> Result<OffsetRange, ReadError> {
        let Self { read, from, to, cleanness, erasures } = self;
        let mut read = read.run()?;
        read.verify_for_copy()?;
        let next = read.next.min(to);
        let out_of_range = || ReadError::OutOfRange { offset: from, log_start: read.first, high_watermark: read.next };
        let range = |bytes| -> Result<OffsetRange, ReadError> {
            Ok(OffsetRange { bytes: erasures.clean_all(bytes).map_err(|_| out_of_range())?, next, cleanness })
        };
        if read.first >= from && read.next <= to {
            let bytes = match &read.chunks[..] {
                [chunk] => chunk.clone(),
                chunks => chunks.concat().into(),
            };
            return range(bytes);
        }
        let mut bytes = BytesMut::with_capacity(read.len());
        for split in read.chunks.iter().flat_map(|chunk| split_batches(chunk.clone())) {
            // The bytes were checked just now.
            let (header, batch) = split.map_err(|_: BatchError| out_of_range())?;
            let batch = within(&header, &batch, from, to).ok_or_else(out_of_range)?;
            bytes.extend_from_slice(&batch);
        }
        range(bytes.freeze())
    }
}

/// Limits for the size of a segment. A single batch above the limits is still allowed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentsMax {
    bytes: u64,
    batches: usize,
}

impl SegmentsMax {
    /// Segment size limits that are so high that a whole range copied from another replica fits into one segment file.
    const ONE: Self = Self { bytes: SEGMENT_BYTES_MAX, batches: usize::MAX };

    pub(crate) fn of(config: &LogConfig) -> Self {
        let bytes = config.segment_bytes.min(SEGMENT_BYTES_MAX);
        Self { bytes, batches: config.segment_batches_max as usize }
    }
}

/// Writer that stores batches from another replica in new compacted segments. The batches belong to one offset range.
#[derive(Debug)]
struct Outputs {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    segments_max: SegmentsMax,
    /// Writer of the segment file that is being filled with received batches. `None` if the next batch begins a new
    /// segment.
    writer: Option<Writer>,
    /// Number to put into the file name of the next compacted segment.
    number: u64,
    next: Offset,
    /// Raft index for the file name of the next segment. The copied batches get consecutive indexes, because compaction
    /// does not keep their original Raft indexes.
    next_index: RaftIndex,
    epoch: Option<LeaderEpoch>,
    epochs: EpochCheck,
    /// End offset (exclusive) of the range being copied.
    end: Offset,
    /// Raft index of the first entry after the range being copied.
    end_index: RaftIndex,
}

impl Outputs {
    /// Returns the offset range that has yet to be copied from the other replica; `None` if all batches were written.
    fn wanted(&self) -> Option<(Offset, Offset)> {
        (self.next < self.end).then_some((self.next, self.end))
    }

    /// Validates batches received from another replica, which must start at the first missing offset.
    ///
    /// Fails with [`StorageError::Refused`] if the batches do not continue the data copied so far.
    fn check(&self, bytes: Bytes) -> Result<Vec<Given>, StorageError> {
        let refused = |detail| StorageError::Refused { index: self.next_index, detail };
        given(bytes, self.next..self.end, self.epoch, &self.epochs).map_err(refused)
    }

    /// Appends a batch that was received from another replica. If the current segment is full, first closes it and
    /// starts a new one. Returns the closed segment, if any.
    fn put(&mut self, Given { header, batch, control }: &Given) -> Result<Option<CleanedSegment>, StorageError> {
        let is_full = self.writer.as_ref().is_some_and(|writer| {
            writer.bytes() + batch.len() as u64 > self.segments_max.bytes
                || writer.batches() >= self.segments_max.batches
                || header.next_offset().get() - writer.name().base_offset.get() > super::SEGMENT_OFFSETS_MAX
        });
        let closed = if is_full { self.close()? } else { None };
        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => {
                let name = SegmentName { base_offset: self.next, first_index: self.next_index, cleaned: self.number };
                none.insert(Writer::begin(&self.disk, &self.dir, name, self.epochs.format(), self.epoch)?)
            }
        };
        writer.put(header, *control, batch)?;
        (self.next, self.epoch) = (header.next_offset(), Some(header.leader_epoch));
        Ok(closed)
    }

    /// Closes, flushes and returns the current segment, if there is one. Does not flush the directory.
    fn close(&mut self) -> Result<Option<CleanedSegment>, StorageError> {
        let Some(writer) = self.writer.take() else { return Ok(None) };
        let name = writer.name();
        let closed = self.end_segment(writer);
        match &closed {
            Ok(segment) => {
                self.next_index = segment.end_index;
                self.number += 1;
            }
            Err(_) => self.remove(name),
        }
        closed.map(Some)
    }

    fn end_segment(&self, writer: Writer) -> Result<CleanedSegment, StorageError> {
        let behind_all = self.next_index.plus(writer.batches() as u64);
        if behind_all > self.end_index {
            let detail = format!("received more batches than there are entries up to index {}", self.end_index);
            return Err(StorageError::NotInstallable { path: self.dir.to_path_buf(), detail });
        }
        let is_last = self.next == self.end;
        let mut written = writer.end(if is_last { self.end_index } else { behind_all })?;
        written.verify(u64::MAX)?;
        written.flush()
    }

    fn remove(&self, name: SegmentName) {
        // Ignore failures: the next opening removes the files.
        let _ = remove_files(&*self.disk, &self.dir, name);
    }
}

/// Receiving side of a snapshot transfer of a compacted log. Writes the received batches as compacted segments in a
/// separate directory.
#[derive(Debug)]
pub(crate) struct Copying {
    outputs: Outputs,
    cleaning: Cleaning,
}

impl Copying {
    /// Starts receiving another replica's compacted log into `dir`. The range to copy runs from `start` to `end`
    /// (exclusive). Each of these two bounds is given as an offset and the corresponding Raft index.
    pub(crate) fn begin(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        start: (Offset, RaftIndex),
        end: (Offset, RaftIndex),
        segments_max: SegmentsMax,
        epochs: EpochCheck,
    ) -> Result<Self, StorageError> {
        let Cleanness { clean_to, dropped_to } = Cleanness::of_nothing(end.0);
        // The first pass finds out when the tombstones may go. With this value it is due at once.
        let horizon = Timestamp::new(0);
        let cleaning = Cleaning { next_number: 2, clean_to, dropped_to, horizon, ..Cleaning::nothing() };
        cleaning.write(disk, dir)?;
        Ok(Self::goes_on(disk, dir, cleaning, start, end, segments_max, epochs))
    }

    fn goes_on(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        cleaning: Cleaning,
        (next, next_index): (Offset, RaftIndex),
        (end, end_index): (Offset, RaftIndex),
        segments_max: SegmentsMax,
        epochs: EpochCheck,
    ) -> Self {
        let outputs = Outputs {
            disk: Arc::clone(disk),
            dir: Arc::from(dir),
            segments_max,
            writer: None,
            number: cleaning.next_number,
            next,
            next_index,
            epoch: None,
            epochs,
            end,
            end_index,
        };
        Self { outputs, cleaning }
    }

    /// Resumes receiving a compacted log after a restart. `cleaning` lists the segments flushed so far, and the
    /// transfer continues after the last of them. `end` is the offset and Raft index at which the range to copy ends.
    ///
    /// Returns `None` if no such transfer was started. Returns `Err` if the transfer must start over, for example
    /// because nothing was flushed.
    pub(crate) fn resume(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        cleaning: Cleaning,
        end: (Offset, RaftIndex),
        segments_max: SegmentsMax,
        epochs: EpochCheck,
    ) -> Result<Option<Self>, ()> {
        match cleaning.end() {
            None if cleaning == Cleaning::nothing() => Ok(None),
            Some(at) if at.0 <= end.0 && at.1 <= end.1 => {
                Ok(Some(Self::goes_on(disk, dir, cleaning, at, end, segments_max, epochs)))
            }
            _ => Err(()),
        }
    }

    /// Returns the range of offsets that are still missing; `None` if all data is copied and flushed.
    pub(crate) fn wanted(&self) -> Option<(Offset, Offset)> {
        self.outputs.wanted()
    }

    /// Accepts only sources that are compacted up to `offset` from now on. The requirement is stored with the first
    /// segment.
    pub(crate) fn require_clean_to(&mut self, offset: Offset) {
        self.cleaning.dropped_to = self.cleaning.dropped_to.max(offset);
    }

    /// Notes that readers get the offsets before the copy from objects, which are compacted up to `clean_to`. A source
    /// that has removed tombstones above that offset is refused.
    pub(crate) fn follow_objects(&mut self, clean_to: Offset) {
        self.cleaning.clean_to = self.cleaning.clean_to.min(clean_to);
    }

    /// Returns the compaction progress of the batches received so far, as two offsets. Below the first, superseded
    /// records have been removed. Below the second, tombstones may have been removed.
    pub(crate) fn held(&self) -> Cleanness {
        self.cleaning.cleanness()
    }

    /// Writes batches received from another replica, which must start at the first missing offset. `cleanness` is the
    /// compaction progress of that replica's log.
    ///
    /// Fails with [`StorageError::Refused`] if the batches do not continue the data copied so far. Nothing is written
    /// in that case.
    pub(crate) fn append(&mut self, bytes: Bytes, cleanness: Cleanness) -> Result<(), StorageError> {
        let given = self.outputs.check(bytes)?;
        let next = given.last().map_or(self.outputs.next, |given| given.header.next_offset());
        let Cleanness { clean_to, dropped_to } = self.held().and(cleanness, next);
        (self.cleaning.clean_to, self.cleaning.dropped_to) = (clean_to, dropped_to);
        for given in given {
            if let Some(closed) = self.outputs.put(&given)? {
                self.keep(closed)?;
            }
        }
        if self.wanted().is_none() { self.flush() } else { Ok(()) }
    }

    /// Closes the segment that is being written, and makes all batches received so far durable. After a restart, the
    /// snapshot transfer resumes after these batches.
    pub(crate) fn flush(&mut self) -> Result<(), StorageError> {
        match self.outputs.close()? {
            Some(closed) => self.keep(closed),
            None => Ok(()),
        }
    }

    fn keep(&mut self, segment: CleanedSegment) -> Result<(), StorageError> {
        let Outputs { disk, dir, .. } = &self.outputs;
        disk.sync_dir(dir).map_err(StorageError::io("flush", dir))?;
        let mut cleaning = self.cleaning.clone();
        cleaning.put(&[segment], Offset::ZERO);
        cleaning.write(disk, dir)?;
        self.cleaning = cleaning;
        Ok(())
    }

    /// Returns the size of the copied data in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        let flushed: u64 = self.cleaning.segments.iter().map(|segment| segment.bytes).sum();
        flushed + self.outputs.writer.as_ref().map_or(0, Writer::bytes)
    }
}

/// Repair that replaces damaged segments with compacted segments built from another replica's data for the same
/// offsets. Compaction is paused while it runs. Dropping an unfinished repair deletes the new files.
#[derive(Debug)]
pub struct OffsetCopy {
    outputs: Outputs,
    /// Local segments that the repair replaces.
    replaced: Vec<SegmentName>,
    headroom_bytes: u64,
    /// Replacement segments that this repair of a damaged log has finished writing.
    written: Vec<CleanedSegment>,
    /// Compaction state that the log will have after the repair has replaced the damaged segments. It consists of the
    /// list of compacted segments and the compaction progress.
    cleaning: Cleaning,
    /// Base offset that the log's oldest segment will have once the damaged segments are replaced. The log will hold no
    /// records below this offset.
    oldest: Offset,
    /// Compaction progress of the log under repair, as two offsets. Below one offset, superseded records are gone.
    /// Below the other, tombstones may be gone. Both offsets cover the local segments that the repair keeps, and the
    /// batches that it has copied from another replica so far.
    held: Cleanness,
    swap: Option<Swap>,
    busy: Arc<Busy>,
}

/// Range of a log that a repair replaces with another replica's compacted data.
#[derive(Clone, Copy, Debug)]
struct CopyExtent {
    /// First offset that the repair copies from another replica.
    start: Offset,
    /// Base offset that the log's oldest segment will have once the damaged segments are replaced. The log will hold no
    /// records below this offset.
    oldest: Offset,
    /// Compaction progress of the damaged log before the repair copies any batches. It consists of two offsets. Below
    /// the first, superseded records are gone. Below the second, tombstones may be gone.
    held: Cleanness,
    segments_max: SegmentsMax,
}

impl Log {
    /// Starts repairing the damaged compacted `segment`. The repair replaces the segment with another replica's records
    /// for the same offset range.
    pub fn copy_segment(&self, segment: SegmentName) -> Result<OffsetCopy, NoRepair> {
        let at = self.sealed.iter().position(|other| other.name == segment && segment.is_cleaned());
        let at = at.ok_or(NoRepair::Gone)?;
        // Write a single file: there may be no entry index left to name a second one.
        let (start, oldest) = (segment.base_offset, self.local_start().0);
        self.copy(at..at + 1, CopyExtent { start, oldest, held: self.cleanness(), segments_max: SegmentsMax::ONE })
    }

    /// Starts repairing the damaged `segment` with a copy of another replica's log. The copy reaches from `start`, the
    /// other log's first offset, to the end of `segment`.
    ///
    /// The repair also replaces all local compacted segments, so that old data cannot conflict with the copy. The
    /// replaced range then counts as compacted: its batches can be read by offset, but not as Raft entries.
    pub fn copy_all_to(&self, segment: SegmentName, start: Offset) -> Result<OffsetCopy, NoRepair> {
        self.copy_from(start, segment, EarlierOffsets::MustBeGone)
    }

    /// Starts repairing the damaged `segment` like [`Self::copy_all_to`], from a source that has offloaded the offsets
    /// below `start`. The repair offloads them here too, even if `start` lies inside a segment.
    ///
    /// The outer error is a failure of the disk.
    pub fn copy_tail_to(
        &mut self,
        segment: SegmentName,
        start: Offset,
    ) -> Result<Result<OffsetCopy, NoRepair>, StorageError> {
        if !self.may_offload_below(start) {
            return Ok(Err(NoRepair::NotTrimmed));
        }
        if start > self.checkpoint.offloadable_to() {
            return Ok(Err(NoRepair::NoCheckpoint));
        }
        self.remove_checkpoints_without_catalog()?;
        Ok(self.copy_from(start, segment, EarlierOffsets::Archived))
    }

    fn copy_from(&self, start: Offset, segment: SegmentName, earlier: EarlierOffsets) -> Result<OffsetCopy, NoRepair> {
        let at = self.sealed.iter().position(|other| other.name == segment).ok_or(NoRepair::Gone)?;
        let count = (at + 1).max(self.compaction.cleaned_segments);
        let last = &self.sealed[count - 1];
        let start = start.max(self.local_start().0);
        if last.end_offset <= self.log_start {
            // Nothing in the segment is needed. It is deleted once a checkpoint covers it.
            let is_covered =
                last.end_index <= self.checkpoint.applied.next() && last.end_offset <= self.checkpoint.log_start;
            return Err(if is_covered { NoRepair::Gone } else { NoRepair::NoCheckpoint });
        }
        let offloads = earlier == EarlierOffsets::Archived;
        if (start > self.first_local_offset() && !offloads) || start >= last.end_offset {
            return Err(NoRepair::NotTrimmed);
        }
        // Files below the log start may only be removed if a checkpoint contains that log start. What the checkpoint
        // covers is committed and flushed.
        if last.end_index > self.checkpoint.applied.next()
            || (start > self.checkpoint.log_start.max(self.local_start().0) && !offloads)
        {
            return Err(NoRepair::NoCheckpoint);
        }
        let (mut held, segments_max) = (Cleanness::of_nothing(last.end_offset), SegmentsMax::of(&self.config));
        if self.is_offloaded() || offloads {
            // Readers get the offsets before the copy from objects, which may have records that it has tombstones for.
            held.clean_to = held.clean_to.min(self.checkpoint.catalog.clean_to());
        }
        self.copy(0..count, CopyExtent { start, oldest: start, held, segments_max })
    }

    fn copy(&self, range: Range<usize>, extent: CopyExtent) -> Result<OffsetCopy, NoRepair> {
        if self.is_compacting() {
            return Err(NoRepair::Busy);
        }
        let CopyExtent { start, oldest, held, segments_max } = extent;
        let (first, last) = (&self.sealed[range.start], &self.sealed[range.end - 1]);
        let cleaning = self.compaction.cleaning.clone();
        let outputs = Outputs {
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            segments_max,
            writer: None,
            number: cleaning.next_number,
            next: start,
            next_index: first.name.first_index,
            epoch: first.files.epoch_before().filter(|_| start == first.name.base_offset),
            epochs: EpochCheck::of(self.control_format(), &self.epochs),
            end: last.end_offset,
            end_index: last.end_index,
        };
        Ok(OffsetCopy {
            outputs,
            replaced: self.sealed.range(range).map(|segment| segment.name).collect(),
            headroom_bytes: self.config.headroom_on(&*self.disk),
            written: Vec::new(),
            cleaning,
            oldest,
            held,
            swap: None,
            busy: self.busy(),
        })
    }

    /// Completes the repair `copy`: replaces the log's damaged segments with the segments copied from another replica.
    /// Does nothing if the repair has not copied all data yet.
    pub fn copied(&mut self, copy: &mut OffsetCopy) {
        if let Some(swap) = copy.swap.take().filter(|_| Arc::ptr_eq(&copy.busy, &self.compaction.busy)) {
            self.swap_in(swap, &copy.cleaning);
        }
    }
}

impl OffsetCopy {
    /// Makes a new repair accept only sources that are compacted up to `offset`.
    #[must_use]
    pub fn with_sources_clean_to(mut self, offset: Offset) -> Self {
        self.held.dropped_to = self.held.dropped_to.max(offset);
        self
    }

    /// Returns the range of offsets that are still missing; `None` if all data is copied.
    pub fn wanted(&self) -> Option<(Offset, Offset)> {
        self.outputs.wanted()
    }

    /// Returns the compaction progress of the log under repair, as two offsets. Below one, superseded records are gone.
    /// Below the other, tombstones may be gone.
    ///
    /// The replica that supplies the intact batches compares this progress with its own. Without that check, the
    /// repaired log could keep a deleted record but lose the record's tombstone.
    pub fn held(&self) -> Cleanness {
        self.held
    }

    /// Writes batches received from another replica, which must start at the first missing offset. `cleanness` is the
    /// compaction progress of that replica's log. Once the last batch is written, the new segment files are durable and
    /// have replaced the damaged ones.
    ///
    /// - Fails with [`StorageError::Refused`] if the batches do not continue the data copied so far. Nothing is written
    ///   in that case. Ask another replica.
    /// - Fails with [`StorageError::DiskFull`] if there is no disk space. Nothing is written in that case. Try again
    ///   later.
    /// - After any other failure, the caller must abandon the repair by dropping this `OffsetCopy`.
    pub fn append(&mut self, bytes: Bytes, cleanness: Cleanness) -> Result<(), StorageError> {
        let given = self.outputs.check(bytes)?;
        let bytes: usize = given.iter().map(|given| given.batch.len()).sum();
        let Outputs { disk, dir, writer, .. } = &self.outputs;
        check_disk_space(&**disk, dir, bytes as u64, self.headroom_bytes)?;
        if writer.is_none() && self.written.is_empty() {
            self.busy.rewrite_if_unsure(&self.cleaning, disk, dir)?;
        }
        for given in &given {
            self.written.extend(self.outputs.put(given)?);
        }
        self.held = self.held.and(cleanness, self.outputs.next);
        if self.wanted().is_none() { self.finish() } else { Ok(()) }
    }

    fn finish(&mut self) -> Result<(), StorageError> {
        self.written.extend(self.outputs.close()?);
        let Outputs { disk, dir, .. } = &self.outputs;
        disk.sync_dir(dir).map_err(StorageError::io("flush", dir))?;
        let mut cleaning = self.cleaning.clone();
        cleaning.put(&self.written, self.oldest);
        // The copied part may contain records that are outdated here, and its tombstones may be due at other times.
        (cleaning.clean_to, cleaning.dropped_to) = (self.held.clean_to, self.held.dropped_to);
        cleaning.horizon = Timestamp::new(0);
        // The source may not have applied all erasures.
        cleaning.erased_to = RaftIndex::default();
        self.busy.write(&cleaning, disk, dir)?;
        self.cleaning = cleaning;
        let (replaced, segments) = (std::mem::take(&mut self.replaced), std::mem::take(&mut self.written));
        self.swap = Some(Swap { replaced, segments });
        Ok(())
    }
}

impl Drop for OffsetCopy {
    fn drop(&mut self) {
        if let Some(writer) = self.outputs.writer.take() {
            writer.abandon();
        }
        // Keep the files if the file `compacted` may name them.
        if !self.busy.is_unsure() {
            self.written.iter().for_each(|segment| self.outputs.remove(segment.name));
        }
    }
}
