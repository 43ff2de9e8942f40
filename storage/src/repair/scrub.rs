//! Scrubbing: reads and checks the batches of sealed segments, so that damage is found while other replicas still have
//! the data. It also determines which batches are damaged, so that `repair.rs` can replace them.
//!
//! ```text
//! a sealed segment:  | good | good | damaged | damaged | good | good |
//!                                  ^ position          ^ position + bytes
//!                                  first_index ..= last_index
//! ```
//! Each cell is a batch. The labels are fields of the `DamagedRange` that scrubbing reports.
//!
//! If the segment's index is damaged as well, the start of the next good batch is unknown. Then everything up to the
//! segment's end counts as damaged.

use std::io;
use std::sync::Arc;

use flowstone_protocol::{BatchHeader, ControlFormat, LeaderEpoch, Offset, RaftIndex};

use crate::disk::DiskFile;
use crate::error::{ReadError, StorageError};
use crate::log::Log;
use crate::read::lookup::Which;
use crate::segment::batch_index::Slot;
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::{NoSlot, SealedFiles, Slots, View, WaitingSlots};
use crate::segment::walk::{Step, check_placed};

/// Number of bytes that scrubbing reads at once, unless a batch is larger.
const WINDOW_BYTES: u64 = 256 << 10;

/// Position in a log at which scrubbing continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubPosition(RaftIndex);

impl ScrubPosition {
    /// Position at the start of the oldest segment.
    pub const START: Self = Self(RaftIndex::new(0));
}

/// Consecutive damaged batches in a sealed segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// Name of the segment that contains the damaged batches.
    pub segment: SegmentName,
    /// Raft index of the first damaged entry.
    pub first_index: RaftIndex,
    /// Raft index of the last damaged entry.
    pub last_index: RaftIndex,
    /// Byte position of the first damaged batch in the segment's file.
    pub position: u64,
    /// Total size of the damaged batches in bytes.
    pub bytes: u64,
    /// Offset of the first damaged batch.
    pub first_offset: Offset,
    /// Description of what is wrong with the first batch of the damaged range.
    pub detail: String,
    /// Leader epoch of the entry before the damaged ones, if known.
    pub(crate) epoch_before: Option<LeaderEpoch>,
}

/// Result of checking part of a segment for damage with a [`ScrubJob`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scrubbed {
    /// Number of bytes read and checked.
    pub bytes: u64,
    /// Position at which the next job should continue to check the log for corruption; `None` if this job reached the
    /// end of the sealed segments.
    pub next: Option<ScrubPosition>,
    /// The first damaged batches that the job found, if any. The next job begins after them.
    pub rotten: Option<DamagedRange>,
}

/// A job that checks part of a sealed segment for corruption. Run it on a thread pool.
#[derive(Debug)]
pub struct ScrubJob {
    files: Arc<SealedFiles>,
    view: View,
    from: From,
    bytes_max: u64,
    /// Raft index at which the next segment begins. The search for damage continues there after this job's segment.
    /// `None` if the next segment cannot be checked yet.
    behind: Option<RaftIndex>,
    /// Follow-up job that checks the next segment, and runs only if this job finds no damage. Set if a read reported
    /// damage at an offset on the boundary between the two segments.
    then: Option<Box<ScrubJob>>,
}

#[derive(Clone, Copy, Debug)]
enum From {
    /// Start checking for damage at the segment's nth batch, counted from 0.
    Batch(usize),
    /// Start scrubbing at the batch that contains this offset. If control batches that occupy no offset directly
    /// precede that batch, start at the first of them.
    Offset(Offset),
}

impl Log {
    /// Returns a job that checks a part of one sealed, committed segment for corruption. The job starts at `from` and
    /// checks about `max_bytes`, but at least one batch. Returns `None` if no such segment is left to check.
    pub fn scrub_job(&self, from: ScrubPosition, max_bytes: u64) -> Option<ScrubJob> {
        let at = self.sealed.partition_point(|segment| segment.end_index <= from.0);
        let first = self.sealed.get(at)?.name.first_index;
        self.scrub(at, From::Batch(from.0.get().saturating_sub(first.get()) as usize), max_bytes)
    }

    /// Returns a job that checks the batch at `offset` and determines which batches around it are damaged. Used after a
    /// read found corrupt bytes. Returns `None` if the offset is not in a sealed segment with committed entries. To
    /// check an offset in the active segment, call [`Self::seal`] first.
    pub fn scrub_job_at(&self, offset: Offset) -> Option<ScrubJob> {
        // A segment may end with control batches that take no offset. They lie at the offset at which the next segment
        // begins.
        let shares_ends = self.control_format() == ControlFormat::WithoutOffset;
        let first = self
            .sealed
            .partition_point(|segment| segment.end_offset < offset || (segment.end_offset == offset && !shares_ends));
        let end = self.sealed.partition_point(|segment| segment.name.base_offset <= offset);
        let mut next = None;
        for at in (first..end).rev() {
            if let Some(mut job) = self.scrub(at, From::Offset(offset), 0) {
                job.then = next.take().map(Box::new);
                next = Some(job);
            }
        }
        next
    }

    /// Returns whether `offset` is in or after the active segment. Damage in the active segment can be repaired once
    /// [`Self::seal`] has closed that segment.
    pub fn is_in_active_segment(&self, offset: Offset) -> bool {
        matches!(self.segment_of_offset(offset), Which::Active)
    }

    fn scrub(&self, at: usize, from: From, bytes_max: u64) -> Option<ScrubJob> {
        let segment = self.sealed.get(at).filter(|segment| self.is_scrubbable(segment.end_index))?;
        let behind = self.sealed.get(at + 1).filter(|next| self.is_scrubbable(next.end_index));
        Some(ScrubJob {
            files: Arc::clone(&segment.files),
            view: self.view(Which::Sealed(at)),
            from,
            bytes_max,
            behind: behind.map(|next| next.name.first_index),
            then: None,
        })
    }

    /// Returns whether a segment may be checked for damage, which requires all its entries to be committed. `end_index`
    /// is the Raft index after its last entry. Uncommitted entries may still be truncated, and other replicas may not
    /// have them.
    fn is_scrubbable(&self, end_index: RaftIndex) -> bool {
        end_index <= self.committed.next()
    }
}

impl ScrubJob {
    /// Reads and checks the batches. Blocks on disk I/O. Damage and unreadable bytes are part of the result; other
    /// failures of the file system are errors.
    pub fn run(mut self) -> Result<Scrubbed, ReadError> {
        let then = self.then.take();
        let scrubbed = self.run_alone()?;
        match then {
            Some(next) if scrubbed.rotten.is_none() => next.run(),
            _ => Ok(scrubbed),
        }
    }

    fn run_alone(self) -> Result<Scrubbed, ReadError> {
        let name = self.files.name;
        let file = match self.files.log() {
            Ok(file) => file,
            Err(StorageError::Io { source, .. })
                if source.kind() == io::ErrorKind::NotFound && !self.files.is_retired() =>
            {
                let run = DamagedRange {
                    segment: name,
                    first_index: name.first_index,
                    last_index: name.first_index.plus(self.view.batches as u64 - 1),
                    position: 0,
                    bytes: self.view.end,
                    first_offset: name.base_offset,
                    detail: "the file is missing".to_owned(),
                    epoch_before: self.files.epoch_before(),
                };
                return Ok(Scrubbed { bytes: 0, next: self.behind.map(ScrubPosition), rotten: Some(run) });
            }
            Err(error) => return Err(error.into()),
        };
        let mut reader = BatchReader { file, end: self.view.end, window: Vec::new(), window_at: 0 };
        match self.by_index(&mut reader) {
            Ok(scrubbed) => Ok(scrubbed),
            Err(NoSlot::Failed(StorageError::Corrupt { .. })) => self.without_index(),
            Err(NoSlot::Failed(StorageError::Io { source, .. })) if is_unreadable(&source) => self.without_index(),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks the segment's batches for damage one by one, using the segment's index to locate them.
    fn by_index(&self, reader: &mut BatchReader) -> Result<Scrubbed, NoSlot> {
        let slots = &mut WaitingSlots::of(&self.files);
        let mut number = match self.from {
            From::Batch(number) => number,
            From::Offset(offset) => self.view.first_at(slots, offset)?,
        };
        let began = number;
        let mut bytes = 0;
        let mut first_bad = None;
        while number < self.view.batches {
            let slot = slots.slot(number)?;
            if let Err(detail) = self.check_batch(reader, slots, number, &slot)? {
                first_bad = Some((number, detail));
                break;
            }
            bytes += u64::from(slot.batch_bytes);
            number += 1;
            let is_before_offset = matches!(self.from, From::Offset(_)) && !slot.takes_offsets();
            if bytes >= self.bytes_max && !is_before_offset {
                break;
            }
        }
        let Some((mut first, detail)) = first_bad else {
            return Ok(Scrubbed { bytes, next: self.position_of(number), rotten: None });
        };
        // A read may have found the middle of a damaged run: search for its start.
        if matches!(self.from, From::Offset(_)) && first == began {
            while first > 0 {
                let slot = slots.slot(first - 1)?;
                if self.check_batch(reader, slots, first - 1, &slot)?.is_ok() {
                    break;
                }
                first -= 1;
            }
        }
        while number < self.view.batches {
            let slot = slots.slot(number)?;
            bytes += u64::from(slot.batch_bytes);
            number += 1;
            if number < self.view.batches {
                let slot = slots.slot(number)?;
                if self.check_batch(reader, slots, number, &slot)?.is_ok() {
                    break;
                }
            }
        }
        let (from, to) = (slots.slot(first)?, slots.slot(number - 1)?);
        let name = self.files.name;
        let rotten = DamagedRange {
            segment: name,
            first_index: name.first_index.plus(first as u64),
            last_index: name.first_index.plus(number as u64 - 1),
            position: u64::from(from.position),
            bytes: to.end_position() - u64::from(from.position),
            first_offset: from.base_offset(name.base_offset),
            detail,
            epoch_before: self.epoch_before(slots, first)?,
        };
        Ok(Scrubbed { bytes, next: self.position_of(number), rotten: Some(rotten) })
    }

    /// Checks that a batch of the segment is valid and matches its index entry `slot`. `number` is the batch's 0-based
    /// number in the segment. Returns `Ok(Err(description))` if the batch is damaged.
    fn check_batch(
        &self,
        reader: &mut BatchReader,
        slots: &mut dyn Slots,
        number: usize,
        slot: &Slot,
    ) -> Result<Result<(), String>, NoSlot> {
        let name = self.files.name;
        let epoch = self.epoch_before(slots, number)?;
        let batch = match reader.batch(slot) {
            Ok(batch) => batch,
            Err(error) if is_unreadable(&error) => return Ok(Err(error.to_string())),
            Err(error) => return Err(StorageError::io("read", &self.files.log_path())(error).into()),
        };
        let offset = slot.base_offset(name.base_offset);
        let index = (!name.is_cleaned()).then(|| name.first_index.plus(number as u64));
        Ok(match BatchHeader::parse(batch) {
            Ok(header) if header.total_bytes() == batch.len() => {
                check_placed(batch, &header, offset, index, epoch).map(|_| ()).or_else(|wrong| wrong.unless_newer())
            }
            Ok(header) => Err(format!("a batch of {} bytes, expected {}", header.total_bytes(), batch.len())),
            Err(error) => Err(error.to_string()),
        })
    }

    fn epoch_before(&self, slots: &mut dyn Slots, number: usize) -> Result<Option<LeaderEpoch>, NoSlot> {
        match number.checked_sub(1) {
            Some(before) => Ok(Some(slots.slot(before)?.epoch)),
            None => Ok(self.files.epoch_before()),
        }
    }

    /// Checks a segment for damage without using the segment's index. Used when the index cannot be rebuilt because the
    /// segment's batches are damaged. This check finds where the damage starts, but not where it ends.
    fn without_index(&self) -> Result<Scrubbed, ReadError> {
        let name = self.files.name;
        let mut walker = self.files.walker(0, name.base_offset, self.files.epoch_before())?;
        let behind = name.first_index.plus(self.view.batches as u64);
        let next = self.behind.map(ScrubPosition);
        while walker.index < behind {
            let detail = match walker.step() {
                Ok(Step::Batch { .. }) => continue,
                Ok(Step::Clean) => "zeros".to_owned(),
                Ok(Step::Bad { detail }) => detail,
                Ok(Step::Newer { ctype }) => format!("a control batch of unknown type {ctype}"),
                Err(error) if is_unreadable(&error) => error.to_string(),
                Err(source) => return Err(ReadError::Io { path: self.files.log_path(), source }),
            };
            let rotten = DamagedRange {
                segment: name,
                first_index: walker.index,
                last_index: RaftIndex::new(behind.get() - 1),
                position: walker.position,
                bytes: self.view.end - walker.position,
                first_offset: walker.offset,
                detail,
                epoch_before: walker.epoch,
            };
            return Ok(Scrubbed { bytes: self.view.end, next, rotten: Some(rotten) });
        }
        Ok(Scrubbed { bytes: self.view.end, next, rotten: None })
    }

    /// Returns the log position at which the scan for damage continues after checking this segment's first `number`
    /// batches. Returns `None` if the segment has no more batches and the next segment cannot be checked yet.
    fn position_of(&self, number: usize) -> Option<ScrubPosition> {
        if number < self.view.batches {
            return Some(ScrubPosition(self.files.name.first_index.plus(number as u64)));
        }
        self.behind.map(ScrubPosition)
    }
}

/// Returns whether an error means that bytes are lost, and not just unavailable for the moment.
pub(crate) fn is_unreadable(error: &io::Error) -> bool {
    const EIO: i32 = rustix::io::Errno::IO.raw_os_error();
    error.kind() == io::ErrorKind::UnexpectedEof || error.raw_os_error() == Some(EIO)
}

/// Reads consecutive batches of a segment, many at a time.
#[derive(Debug)]
struct BatchReader {
    file: Arc<dyn DiskFile>,
    /// Position after the segment's last batch in the file.
    end: u64,
    window: Vec<u8>,
    window_at: u64,
}

impl BatchReader {
    fn batch(&mut self, slot: &Slot) -> io::Result<&[u8]> {
        let (at, end) = (u64::from(slot.position), slot.end_position());
        if at < self.window_at || end > self.window_at + self.window.len() as u64 {
            let exactly = end - at;
            let many = exactly.max(WINDOW_BYTES.min(self.end.saturating_sub(at)));
            // The unreadable part may lie after this batch: read the batch alone.
            if self.read(at, many).is_err() {
                self.read(at, exactly)?;
            }
        }
        let from = (at - self.window_at) as usize;
        Ok(&self.window[from..from + slot.batch_bytes as usize])
    }

    fn read(&mut self, at: u64, count: u64) -> io::Result<()> {
        self.window.resize(usize::try_from(count).map_err(io::Error::other)?, 0);
        self.window_at = at;
        let read = self.file.read_exact_yielding(&mut self.window, at);
        if read.is_err() {
            self.window.clear();
        }
        read
    }
}
