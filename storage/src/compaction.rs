//! Compaction of a log: keeps only the last record of each key. Only sealed, committed segments below the newest
//! checkpoint are compacted. Records keep their offsets. Where whole batches are removed, empty batches fill the gap
//! in the offsets.
//!
//! ```text
//!   | cleaned ............ | dirty, sealed ........ | too new to be cleaned | active |
//!   ^ log start            ^ clean to               ^ newest checkpoint, last stable offset, minimum age
//! ```
//! A segment is cleaned if a compaction pass has removed its outdated records, and dirty before that. "Clean to" is the
//! offset up to which the log is compacted. The dirty part ends at the earliest of the three limits on the right. The
//! steps of a pass are:
//!
//! 1. Collect the newest offset of each key in the dirty part, for as many keys as fit in memory.
//! 2. Copy all segments, beginning with the first, without their outdated records. Several segments may go into one new
//!    file.
//! 3. Read each new file again, flush it and add its name to the file `compacted`. Then remove the old files.
//!
//! A cleaned segment is no longer part of the Raft log: its batches have offsets and epochs, but no indexes. So the
//! log's first index moves up to the end of the cleaned part. Cleaned batches are still validated: their offsets must
//! follow each other without gaps, and a no-op must begin each term.
//!
//! A [`Compaction`] runs on a thread pool, in steps, so that its rate can be limited. After each step the thread that
//! owns the log switches to the new file. Current readers continue with the old files, which are removed after the last
//! reader. A crash leaves either the old or the new files. See `docs/internals/compaction.md`.
//!
//! A pass of another kind removes the records of erased keys: see `erasing.rs`.

mod archived;
mod cleaner;
pub(crate) mod copying;
mod erasing;
mod held;
mod manifest;
mod offset_map;
pub(crate) mod state;
pub(crate) mod writer;

use std::path::Path;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{BatchHeader, LeaderEpoch, Offset, RaftIndex, Timestamp};

pub use self::cleaner::{AbortedTransaction, Cleaner, Fate, Settled};
use self::erasing::Erasing;
pub use self::manifest::COMPACTED_FORMAT_VERSION;
pub(crate) use self::manifest::{COMPACTED_NAME, CleanedSegment, Cleaning};
pub(crate) use self::state::Busy;
use self::writer::{Writer, Written, remove_files};
use crate::checkpoint::Checkpoint;
use crate::disk::Disk;
use crate::disk::disk_space::check_disk_space;
use crate::error::StorageError;
use crate::log::age::age;
use crate::log::{CompactionConfig, Log};
use crate::read::lookup::Which;
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::{SealedFiles, View, WaitingSlots};
use crate::segment::walk::{Step, Walker};
use crate::segment::{SEGMENT_BYTES_MAX, Sealed};

/// Maximum number of offsets in a segment. Offsets relative to the start of a segment must fit in 32 bits. The limit
/// leaves room for one more batch, which may span up to `i32::MAX` offsets.
const SEGMENT_OFFSETS_MAX: i64 = 1 << 31;

/// Limits of a compaction pass.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactionLimits {
    /// Index of the last Raft entry that may be compacted. Later entries may still have to be sent to followers.
    pub up_to: RaftIndex,
    /// Memory limit in bytes for the map from keys to their newest offsets. Each key takes 24 bytes, and the map is
    /// filled to at most three quarters.
    pub memory_bytes: u64,
    /// Seed for hashing the records' keys.
    pub seed: u64,
    /// Current time, used to compute the age of records.
    pub now: Timestamp,
}

impl CleanedSegment {
    pub(crate) fn sealed(&self, disk: &Arc<dyn Disk>, dir: &Arc<Path>) -> Sealed {
        let epoch_before = Some(self.epoch_before).filter(|epoch| *epoch != LeaderEpoch::NONE);
        let (disk, dir, batches) = (Arc::clone(disk), Arc::clone(dir), self.batches as usize);
        Sealed {
            name: self.name,
            end_offset: self.end_offset,
            end_index: self.end_index,
            bytes: self.bytes,
            batches,
            records: self.records,
            max_timestamp: self.max_timestamp,
            records_end: OnceLock::new(),
            first_timestamp: OnceLock::new(),
            ahead_for: None,
            files: Arc::new(SealedFiles::new(disk, dir, self.name, self.bytes, batches, epoch_before, None)),
            own_from: u64::MAX,
            map: None,
        }
    }
}

/// A segment that a compaction pass reads.
#[derive(Debug)]
struct Input {
    name: SegmentName,
    files: Arc<SealedFiles>,
    view: View,
    end_offset: Offset,
    end_index: RaftIndex,
    bytes: u64,
    batches: usize,
    records: u64,
    epoch_before: Option<LeaderEpoch>,
    /// Whether a pass that erases must rewrite the segment.
    is_due: bool,
}

/// Replacement of consecutive old segments by one or more consecutive, newly compacted segments.
#[derive(Debug)]
pub(crate) struct Swap {
    pub(crate) replaced: Vec<SegmentName>,
    pub(crate) segments: Vec<CleanedSegment>,
}

/// A compaction pass over a log. Run [`Self::step`] on a thread pool and call [`Log::compacted`] after each step. If
/// the pass is dropped, the segments that it has already replaced stay replaced.
#[derive(Debug)]
pub struct Compaction {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    segment_bytes: u64,
    segment_batches_max: usize,
    headroom_bytes: u64,
    limits: CompactionLimits,
    cleaner: Cleaner,
    erasing: Option<Erasing>,
    inputs: Vec<Input>,
    /// Base offset of the log's oldest segment when the pass began.
    oldest: Offset,
    /// Compaction state of the log: the list of compacted segments, and how far the log is compacted. Includes the
    /// changes that this compaction pass has made so far.
    cleaning: Cleaning,
    control_format: ControlFormat,
    phase: Phase,
    /// Index of the segment that the compaction pass is reading, in its list of input segments (`inputs`).
    at: usize,
    walker: Option<Walker>,
    output: Option<Output>,
    swap: Option<Swap>,
    totals: CompactionTotals,
    busy: Arc<Busy>,
}

#[derive(Debug)]
struct Output {
    writer: Writer,
    /// Index of the first input segment that is compacted into this output segment. It refers to the compaction pass's
    /// list of input segments.
    from: usize,
    is_changed: bool,
}

#[derive(Debug)]
enum Phase {
    Noting,
    Searching,
    Cleaning,
    Verifying { written: Box<Written>, inputs: std::ops::Range<usize>, is_changed: bool },
    Ended,
}

/// Result of one step of a compaction pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionStep {
    /// Number of bytes that this step of the compaction pass read and wrote.
    pub bytes: u64,
    /// Whether the compaction pass is finished.
    pub is_done: bool,
}

/// Totals of a compaction pass.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompactionTotals {
    /// Size of the segments before compaction, in bytes.
    pub bytes_before: u64,
    /// Size of the segments after compaction, in bytes.
    pub bytes_after: u64,
    /// Number of times that the compaction pass has replaced input segment files with their compacted versions.
    pub swaps: u64,
}

impl Log {
    /// Begins a compaction pass if one is due. Returns `None` if the topic is not compacted, if a pass is running, or
    /// if there is too little to clean. The pass does not change the active segment, nor entries above the newest
    /// checkpoint, the last stable offset or the commit index.
    pub fn begin_compaction(&mut self, settled: Settled, limits: CompactionLimits) -> Option<Compaction> {
        self.remove_replaced();
        let (config, inputs) = self.due(settled.last_stable(), &limits)?;
        let cleaning = &self.compaction.cleaning;
        let keys = inputs.iter().filter(|input| input.end_offset > cleaning.clean_to).map(|input| input.records).sum();
        // Its memory is allocated when the first step runs.
        let cleaner = Cleaner::new(cleaning.cleanness(), settled, config.tombstones_kept, limits.now);
        let limits = CompactionLimits { memory_bytes: limits.memory_bytes.min(Cleaner::bytes_for(keys)), ..limits };
        Some(self.pass(cleaner, limits, inputs))
    }

    fn pass(&self, cleaner: Cleaner, limits: CompactionLimits, inputs: Vec<Input>) -> Compaction {
        Compaction {
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            segment_bytes: self.config.segment_bytes.min(SEGMENT_BYTES_MAX),
            segment_batches_max: self.config.segment_batches_max as usize,
            headroom_bytes: self.config.headroom_on(&*self.disk),
            cleaning: self.compaction.cleaning.clone(),
            control_format: self.control_format(),
            cleaner,
            erasing: None,
            limits,
            inputs,
            oldest: self.local_start().0,
            phase: Phase::Noting,
            at: 0,
            walker: None,
            output: None,
            swap: None,
            totals: CompactionTotals::default(),
            busy: Arc::clone(&self.compaction.busy),
        }
    }

    /// Returns whether [`Self::begin_compaction`] would begin a compaction pass. Call this first: it is cheap, while
    /// collecting the aborted transactions for a pass may be expensive.
    pub fn is_compaction_due(&self, last_stable: Offset, limits: &CompactionLimits) -> bool {
        self.due(last_stable, limits).is_some()
    }

    /// Returns whether a compaction pass would be due if the log had a newer checkpoint. Compaction covers only entries
    /// up to the newest checkpoint. If the result is true, the caller should write a checkpoint: a log with little
    /// traffic does not reach the threshold that normally triggers a checkpoint.
    pub fn awaits_checkpoint(&self, last_stable: Offset, limits: &CompactionLimits) -> bool {
        self.checkpoint.applied < self.committed
            && self.due(last_stable, limits).is_none()
            && self.due_at(self.committed, last_stable, limits).is_some()
    }

    /// Returns the settings and input segments for a compaction pass, or `None` if no pass is due.
    fn due(&self, last_stable: Offset, limits: &CompactionLimits) -> Option<(CompactionConfig, Vec<Input>)> {
        self.due_at(self.checkpoint.applied, last_stable, limits)
    }

    /// Returns the settings and input segments for a compaction pass, assuming that the newest checkpoint is at index
    /// `applied`. Returns `None` if no pass would be due.
    fn due_at(
        &self,
        applied: RaftIndex,
        last_stable: Offset,
        limits: &CompactionLimits,
    ) -> Option<(CompactionConfig, Vec<Input>)> {
        let config = self.config.compaction?;
        if self.is_poisoned() || self.is_compacting() {
            return None;
        }
        let limits = &CompactionLimits { up_to: limits.up_to.min(applied), ..*limits };
        let inputs = self.inputs(config.lag_min, last_stable.min(self.compactable_to()), limits);
        let cleaning = &self.compaction.cleaning;
        let is_dirty = |input: &&Input| self.is_dirty(input.name, input.end_offset);
        let total: u64 = inputs.iter().map(|input| input.bytes).sum();
        let dirty: u64 = inputs.iter().filter(is_dirty).map(|input| input.bytes).sum();
        let is_overdue = config.lag_max.is_some_and(|lag| {
            let first = inputs.iter().position(|input| is_dirty(&input) && input.records > 0);
            first.map(|at| &self.sealed[at]).is_some_and(|segment| {
                // Use the first records: they have waited longest.
                age(segment.first_timestamp(), segment.ahead_for, limits.now) >= lag
            })
        });
        let is_much = dirty > 0 && dirty * 1_000 >= total * u64::from(config.dirty_per_mille_min.min(1_000));
        let are_tombstones_due =
            !inputs.is_empty() && cleaning.horizon != Timestamp::NONE && cleaning.horizon <= limits.now;
        // Another replica needs this pass: until it is done, no part of this log can be combined with a part of another
        // log.
        let is_wanted = dirty > 0 && self.wanted_clean_to().max(cleaning.dropped_to) > cleaning.clean_to;
        // A reader may change from this log to the archive, so both should lose a deleted record at about the same time.
        let lags_archive = dirty > 0 && self.archive_clean_to() > cleaning.clean_to;
        (is_overdue || is_much || are_tombstones_due || is_wanted || lags_archive).then_some((config, inputs))
    }

    /// Returns whether a pass has yet to clean a sealed segment. One that has only entries without an offset ends at
    /// the same offset as the segment before it, which takes its place.
    fn is_dirty(&self, segment: SegmentName, end_offset: Offset) -> bool {
        end_offset > self.clean_to() || (end_offset == segment.base_offset && end_offset > self.local_start().0)
    }

    /// Returns whether compacted segments are being written, either by a compaction pass or by a repair.
    pub fn is_compacting(&self) -> bool {
        let is_busy = Arc::strong_count(&self.compaction.busy) > 1;
        // The count is read without ordering. Whoever finds the writer gone must also see its `Busy::is_unsure`.
        fence(Ordering::Acquire);
        is_busy
    }

    /// Returns whether `compaction` was started by this `Log` instance. Returns false if the log was reopened after the
    /// compaction started.
    pub fn has_begun(&self, compaction: &Compaction) -> bool {
        Arc::ptr_eq(&self.compaction.busy, &compaction.busy)
    }

    pub(crate) fn busy(&self) -> Arc<Busy> {
        Arc::clone(&self.compaction.busy)
    }

    /// Returns two sizes: that of the sealed segments that are not compacted yet, and that of all sealed segments.
    pub fn dirty_bytes(&self) -> (u64, u64) {
        let dirty = self.sealed.iter().filter(|segment| self.is_dirty(segment.name, segment.end_offset));
        (dirty.map(|segment| segment.bytes).sum(), self.sealed.iter().map(|segment| segment.bytes).sum())
    }

    /// Returns the offset up to which the log is compacted. Below it, each key occurs only once.
    pub fn clean_to(&self) -> Offset {
        self.compaction.cleaning.clean_to
    }

    /// Requests compaction up to `offset`. A compaction pass becomes due even if only a small share of the log is
    /// uncompacted. Used when another replica can copy from this log only after the log is compacted that far.
    pub fn want_clean_to(&mut self, offset: Offset) {
        if offset > self.wanted_clean_to() {
            self.compaction.pending_mut().wanted_to = offset;
        }
    }

    /// Returns the segments that a pass may rewrite: those that end at or below `end`, and are at least `lag_min` old.
    fn inputs(&self, lag_min: Duration, end: Offset, limits: &CompactionLimits) -> Vec<Input> {
        let up_to = limits.up_to.min(self.committed);
        let (end, now) = (end.min(self.high_watermark), limits.now);
        let may_be = |segment: &&Sealed| {
            // An erasure rewrites young segments too.
            let was_compacted =
                segment.name.is_cleaned() && (self.erasures.is_empty() || segment.name.base_offset < self.clean_to());
            let is_old = was_compacted || lag_min.is_zero() || self.age_of(segment, now) >= lag_min;
            let is_flushed = !self.flushes.needs(segment.name);
            segment.end_index <= up_to.next() && segment.end_offset <= end && is_old && is_flushed
        };
        let cleanable = self.sealed.iter().take_while(may_be).enumerate();
        cleanable
            .map(|(at, segment)| Input {
                name: segment.name,
                files: Arc::clone(&segment.files),
                view: self.view(Which::Sealed(at)),
                end_offset: segment.end_offset,
                end_index: segment.end_index,
                bytes: segment.bytes,
                batches: segment.batches,
                records: segment.records,
                epoch_before: segment.files.epoch_before(),
                is_due: !segment.name.is_cleaned(),
            })
            .collect()
    }

    /// Replaces old segments of the log with the compacted segments that the latest step of `compaction` has finished,
    /// if any. The log's first Raft index moves past the compacted segments, because they are not part of the Raft log.
    pub fn compacted(&mut self, compaction: &mut Compaction) {
        if let Some(swap) = compaction.swap.take() {
            self.swap_in(swap, &compaction.cleaning);
        } else if matches!(compaction.phase, Phase::Ended) && self.compaction.cleaning != compaction.cleaning {
            self.compaction.cleaning = compaction.cleaning.clone();
            self.compaction.busy.mark_applied();
        }
    }

    pub(crate) fn swap_in(&mut self, swap: Swap, cleaning: &Cleaning) {
        self.compaction.cleaning = cleaning.clone();
        self.compaction.busy.mark_applied();
        let is_replaced = |segment: &Sealed| swap.replaced.contains(&segment.name);
        let from = self.sealed.iter().position(is_replaced);
        // Retention may have deleted some of the segments meanwhile. New segments that end before the oldest one lie
        // below the log start.
        let oldest = from.map_or(Offset::new(i64::MAX), |from| self.sealed[from].name.base_offset);
        let (trimmed, segments): (Vec<_>, Vec<_>) =
            swap.segments.into_iter().partition(|segment| segment.end_offset <= oldest);
        for segment in trimmed {
            let _ = remove_files(&*self.disk, &self.dir, segment.name);
        }
        // The replaced segments need no flush any more.
        self.flushes.forget(|name| swap.replaced.contains(&name));
        let (Some(from), Some(last)) = (from, segments.last()) else { return };
        let count = self.sealed.iter().skip(from).take_while(|segment| is_replaced(segment)).count();
        let end_index = last.end_index;
        for segment in self.sealed.drain(from..from + count) {
            segment.files.retire();
            self.compaction.pending_mut().replaced.push(segment.files);
        }
        for (at, segment) in segments.iter().enumerate() {
            self.sealed.insert(from + at, segment.sealed(&self.disk, &self.dir));
        }
        self.compaction.cleaned_segments = self.sealed.iter().take_while(|segment| segment.name.is_cleaned()).count();
        self.index_blocks.clear();
        if let Some(spare) = self.spare_checkpoint.take_if(|spare| end_index > spare.next()) {
            // Ignore failures: the next opening finds that the file is not usable.
            let _ = self.disk.remove_file(&self.dir.join(Checkpoint::file_name(spare)));
        }
        self.remove_replaced();
    }

    /// Deletes the segment files that compaction has replaced, except those that are still being read.
    pub fn remove_replaced(&mut self) {
        let Self { disk, dir, compaction, .. } = self;
        let Some(pending) = &mut compaction.pending else { return };
        // A file that cannot be removed stays listed. So the next call tries again, and no erasure counts as done.
        pending
            .replaced
            .retain(|files| Arc::strong_count(files) > 1 || remove_files(&**disk, dir, files.name).is_err());
    }
}

/// A batch that a compaction pass has read.
struct Stepped {
    header: BatchHeader,
    position: u64,
    /// Type of the batch if it is an internal control batch, such as a Raft no-op; `None` for other batches.
    control: Option<i16>,
}

impl Compaction {
    /// See [`Cleaner::keep_tombstones_from`]. Call this before the first step.
    pub fn keep_tombstones_from(&mut self, stamp: Timestamp) {
        self.cleaner.keep_tombstones_from(stamp);
    }

    /// Advances the compaction pass by about `bytes_max` bytes of blocking I/O, and by at least one batch. Call
    /// [`Log::compacted`] before the next step.
    ///
    /// After a failure, drop the pass. The log is then either unchanged or partly compacted. A half-written output file
    /// stays on disk until the log is reopened or the next pass reuses the file name.
    pub fn step(&mut self, bytes_max: u64) -> Result<CompactionStep, StorageError> {
        assert!(self.swap.is_none(), "the log in {} has not applied the previous segment swap", self.dir.display());
        let mut bytes = 0;
        while bytes < bytes_max && self.swap.is_none() {
            let stepped = match self.phase {
                Phase::Noting => self.note(bytes_max - bytes),
                Phase::Searching => self.search(bytes_max - bytes),
                Phase::Cleaning => self.clean(bytes_max - bytes),
                Phase::Verifying { .. } => self.verify(bytes_max - bytes),
                Phase::Ended => break,
            };
            match stepped {
                Ok(stepped) => bytes += stepped,
                Err(error) => {
                    self.abandon();
                    return Err(error);
                }
            }
        }
        Ok(CompactionStep { bytes, is_done: matches!(self.phase, Phase::Ended) })
    }

    /// Returns the statistics of this compaction pass so far, such as the sizes before and after compaction.
    pub fn totals(&self) -> CompactionTotals {
        self.totals
    }

    fn abandon(&mut self) {
        if let Some(output) = self.output.take() {
            output.writer.abandon();
        }
        if let Phase::Verifying { written, .. } = std::mem::replace(&mut self.phase, Phase::Ended) {
            written.abandon();
        }
    }

    /// Reads the next batch of the current input segment. Returns `None` at the end of the segment. Also returns the
    /// segment's reader (`Walker`), which the caller must put back into `self.walker` to continue after this batch.
    fn next_batch(&mut self) -> Result<Option<(Walker, Stepped)>, StorageError> {
        let input = &self.inputs[self.at];
        let mut walker = match self.walker.take() {
            Some(walker) => walker,
            // An earlier pass collected the keys below this offset: start after them.
            None if matches!(self.phase, Phase::Noting) && self.cleaner.noted_to() > input.name.base_offset => {
                let slots = &mut WaitingSlots::of(&input.files);
                let (_, slot) = input.view.batch_of(slots, self.cleaner.noted_to())?;
                input.files.walker(u64::from(slot.position), slot.base_offset(input.name.base_offset), None)?
            }
            None => input.files.walker(0, input.name.base_offset, input.epoch_before)?,
        };
        if walker.position >= input.bytes {
            return Ok(None);
        }
        let stepped = walker.step().map_err(StorageError::io_at("read", || input.files.log_path()))?;
        let detail = match stepped {
            Step::Batch { header, position, control } => {
                return Ok(Some((walker, Stepped { header, position, control })));
            }
            Step::Bad { detail } => detail,
            Step::Clean => "batches are missing".to_owned(),
            // The batch is not damaged, and a newer program needs it unchanged.
            Step::Newer { ctype } => {
                let (dir, offset) = (self.dir.to_path_buf(), walker.offset);
                return Err(StorageError::NewerBatch { path: dir, offset, ctype });
            }
        };
        Err(self.corrupt(walker.position, walker.offset, detail))
    }

    fn corrupt(&self, position: u64, offset: Offset, detail: String) -> StorageError {
        StorageError::Corrupt { segment: self.inputs[self.at].name.log_file(), position, offset, detail }
    }

    /// Reads about `bytes_max` bytes of uncompacted batches, and records the newest offset of each key in the
    /// compaction pass's key map. Returns the number of bytes read.
    fn note(&mut self, bytes_max: u64) -> Result<u64, StorageError> {
        if self.at == 0 && self.walker.is_none() {
            self.cleaner.allocate(self.limits.memory_bytes, self.limits.seed);
        }
        let mut bytes = 0;
        while bytes < bytes_max {
            let Some(input) = self.inputs.get(self.at) else {
                self.begin_cleaning();
                break;
            };
            if input.end_offset <= self.cleaner.noted_to() {
                self.at += 1;
                continue;
            }
            let end_offset = input.end_offset;
            let Some((mut walker, Stepped { header, position, .. })) = self.next_batch()? else {
                self.at += 1;
                self.cleaner.mark_noted(end_offset);
                continue;
            };
            let batch_bytes = header.total_bytes();
            bytes += batch_bytes as u64;
            if self.cleaner.needs_keys_of(&header) {
                let read = walker.batch_at(position, batch_bytes);
                let read = read.map_err(StorageError::io_at("read", || self.inputs[self.at].files.log_path()))?;
                let fits = self.cleaner.note(Bytes::copy_from_slice(read));
                if !fits.map_err(|error| self.corrupt(position, header.base_offset, error.to_string()))? {
                    // The memory is full. The next pass cleans the rest.
                    self.inputs.truncate(self.at + 1);
                    self.begin_cleaning();
                    break;
                }
            }
            self.walker = Some(walker);
        }
        Ok(bytes)
    }

    fn begin_cleaning(&mut self) {
        (self.phase, self.at, self.walker) = (Phase::Cleaning, 0, None);
    }

    /// Copies the next batches to the current output segment, leaving out the records that compaction removes. Stops
    /// after about `bytes_max` bytes of I/O. Returns an estimate of the bytes read and written.
    fn clean(&mut self, bytes_max: u64) -> Result<u64, StorageError> {
        let mut bytes = 0;
        while bytes < bytes_max {
            if self.at >= self.inputs.len() {
                self.end_pass()?;
                break;
            }
            if self.output.is_none() {
                if self.may_skip() {
                    self.at += 1;
                    continue;
                }
                self.begin_output()?;
            }
            let Some((mut walker, Stepped { header, position, control })) = self.next_batch()? else {
                self.at += 1;
                if self.is_output_full() {
                    self.end_output()?;
                    break;
                }
                continue;
            };
            if !header.takes_offsets() {
                // The writer marks by itself where epochs begin.
                bytes += header.total_bytes() as u64;
                self.walker = Some(walker);
                continue;
            }
            let batch = walker.batch_at(position, header.total_bytes());
            let batch = batch.map_err(StorageError::io_at("read", || self.inputs[self.at].files.log_path()))?;
            bytes += 2 * batch.len() as u64;
            let fate = self
                .cleaner
                .fate_of(&header, control, batch)
                .map_err(|error| self.corrupt(position, header.base_offset, error.to_string()))?;
            let Some(output) = &mut self.output else { break };
            match fate {
                Fate::Stays => output.writer.put(&header, control, batch)?,
                Fate::Becomes(batch) => {
                    output.is_changed = true;
                    let header = BatchHeader::parse(&batch).expect("created above");
                    output.writer.put(&header, control, &batch)?;
                }
                Fate::Goes => {
                    // Removing a batch without records does not count as a change.
                    output.is_changed |= header.record_count > 0;
                    output.writer.skip(header.next_offset(), header.leader_epoch)?;
                }
            }
            self.walker = Some(walker);
        }
        Ok(bytes)
    }

    fn begin_output(&mut self) -> Result<(), StorageError> {
        let input = &self.inputs[self.at];
        let rest: u64 = self.inputs[self.at..].iter().map(|input| input.bytes).sum();
        let bytes = rest.min(self.segment_bytes.max(input.bytes));
        check_disk_space(&*self.disk, &self.dir, bytes, self.headroom_bytes)?;
        self.busy.rewrite_if_unsure(&self.cleaning, &self.disk, &self.dir)?;
        let name = SegmentName { cleaned: self.cleaning.next_number, ..input.name };
        let writer = Writer::begin(&self.disk, &self.dir, name, self.control_format, input.epoch_before)?;
        self.output = Some(Output { writer, from: self.at, is_changed: false });
        Ok(())
    }

    /// Returns whether adding the next input segment could push the current output segment over a size limit. Also
    /// returns true if there is no next input segment or no output segment.
    fn is_output_full(&self) -> bool {
        let (Some(output), Some(next)) = (&self.output, self.inputs.get(self.at)) else { return true };
        let writer = &output.writer;
        // A cleaned segment must have a batch. The inputs so far may have only control batches without an offset.
        // If the next input has only those, it adds nothing.
        !writer.is_empty()
            && next.end_offset > next.name.base_offset
            && (writer.bytes() + next.bytes > self.segment_bytes
                || self.erasing.as_ref().is_some_and(|erasing| !erasing.joins(next))
                || writer.batches() + next.batches > self.segment_batches_max
                || next.end_offset.get() - writer.name().base_offset.get() > SEGMENT_OFFSETS_MAX)
    }

    fn end_output(&mut self) -> Result<(), StorageError> {
        let Some(Output { writer, from, is_changed }) = self.output.take() else { return Ok(()) };
        let last = &self.inputs[self.at - 1];
        assert_eq!(writer.next(), last.end_offset, "{} is written completely", writer.name().log_file());
        if writer.is_empty() {
            // These segments stay in the Raft log until records follow them.
            writer.abandon();
            return Ok(());
        }
        let written = Box::new(writer.end(last.end_index)?);
        // A segment that was cleaned before is kept if this pass has removed nothing from it.
        let is_changed = is_changed || self.at - from > 1 || !last.name.is_cleaned();
        self.phase = Phase::Verifying { written, inputs: from..self.at, is_changed };
        Ok(())
    }

    fn verify(&mut self, bytes_max: u64) -> Result<u64, StorageError> {
        let Phase::Verifying { written, is_changed, .. } = &mut self.phase else { return Ok(0) };
        let (bytes, is_all) = if *is_changed { written.verify(bytes_max)? } else { (0, true) };
        if is_all
            && let Phase::Verifying { written, inputs, is_changed } =
                std::mem::replace(&mut self.phase, Phase::Cleaning)
        {
            if is_changed {
                self.put_in_place(*written, inputs)?;
            } else {
                written.abandon();
            }
        }
        Ok(bytes)
    }

    fn put_in_place(&mut self, written: Written, inputs: std::ops::Range<usize>) -> Result<(), StorageError> {
        let segment = written.flush()?;
        // Flush the directory first: otherwise a power failure could keep the file `compacted` and lose a segment that
        // it names.
        self.disk.sync_dir(&self.dir).map_err(StorageError::io("flush", &self.dir))?;
        let mut cleaning = self.cleaning.clone();
        cleaning.put(&[segment], self.oldest);
        cleaning.horizon = cleaning.horizon.max(self.cleaner.horizon());
        cleaning.dropped_to = self.cleaner.dropped_to();
        self.busy.write(&cleaning, &self.disk, &self.dir)?;
        self.cleaning = cleaning;
        self.totals.bytes_before += self.inputs[inputs.clone()].iter().map(|input| input.bytes).sum::<u64>();
        self.totals.bytes_after += segment.bytes;
        self.totals.swaps += 1;
        let replaced = self.inputs[inputs.clone()].iter().map(|input| input.name).collect();
        if self.erasing.is_some() {
            // The inputs keep their files on the disk. This pass hardly shrinks a log, which would need twice its space.
            self.inputs.drain(..inputs.end);
            self.at -= inputs.end;
        }
        self.swap = Some(Swap { replaced, segments: vec![segment] });
        Ok(())
    }

    fn end_pass(&mut self) -> Result<(), StorageError> {
        let mut cleaning = self.cleaning.clone();
        match self.end_erasing()? {
            Some(erased_to) => cleaning.erased_to = erased_to,
            None => {
                cleaning.clean_to = cleaning.clean_to.max(self.cleaner.noted_to());
                cleaning.horizon = self.cleaner.horizon();
            }
        }
        if cleaning != self.cleaning {
            self.busy.write(&cleaning, &self.disk, &self.dir)?;
            self.cleaning = cleaning;
        }
        self.phase = Phase::Ended;
        Ok(())
    }
}
