//! Scrubbing: reads and checks a log's committed batches, so that damage is found while other replicas still have the
//! data. It also determines which batches are damaged, so that `repair.rs` can replace them.
//!
//! ```text
//! a segment:         | good | good | damaged | damaged | good | good |
//!                                  ^ position          ^ position + bytes
//!                                  first_index ..= last_index
//! ```
//! Each cell is a batch. The labels are fields of the `DamagedRange` that scrubbing reports.
//!
//! If a sealed segment's index is damaged as well, the start of the next good batch is unknown. Then everything up to
//! the segment's end counts as damaged.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_protocol::{BatchHeader, ControlFormat, LeaderEpoch, Offset, RaftIndex};

pub use super::damage::DamagedRange;
use super::damage::{remove_note, write_note};
use crate::disk::{Disk, DiskFile};
use crate::error::{ReadError, StorageError};
use crate::log::Log;
use crate::read::lookup::Which;
use crate::segment::batch_index::Slot;
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::{NoSlot, SealedFiles, Slots, View, WaitingSlots};
use crate::segment::walk::{Step, check_placed};
use crate::testing::injected_bugs::{Bug, is_injected};

/// Number of bytes that scrubbing reads at once, unless a batch is larger.
const WINDOW_BYTES: u64 = 256 << 10;

/// Progress of one pass over a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubPosition {
    next: RaftIndex,
    /// Index at which the pass ends. Its first job sets it, so that the pass ends even if the log grows faster than it
    /// is read.
    end: Option<RaftIndex>,
}

impl ScrubPosition {
    /// Position at the start of the oldest segment.
    pub const START: Self = Self { next: RaftIndex::new(0), end: None };
}

/// Result of checking part of a segment for damage with a [`ScrubJob`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scrubbed {
    /// Number of bytes read and checked.
    pub bytes: u64,
    /// Position at which the next job should continue to check the log for corruption; `None` if this job reached the
    /// end of the pass.
    pub next: Option<ScrubPosition>,
    /// The first damaged batches that the job found, if any. The next job begins after them.
    pub rotten: Option<DamagedRange>,
}

/// A job that checks part of a segment for corruption. Run it on a thread pool.
#[derive(Debug)]
pub struct ScrubJob {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    name: SegmentName,
    source: Source,
    /// The segment, or the part of the active segment that ends with this job's last batch.
    view: View,
    /// Leader epoch of the entry before the segment, if known.
    epoch_before: Option<LeaderEpoch>,
    from: From,
    bytes_max: u64,
    /// Raft index at which the pass continues after the last batch of `view`.
    behind: RaftIndex,
    /// Raft index at which the pass ends.
    end: RaftIndex,
    leaves_notes: bool,
    /// Follow-up job that checks the next segment, and runs only if this job finds no damage. Set if a read reported
    /// damage at an offset on the boundary between the two segments.
    then: Option<Box<ScrubJob>>,
}

#[derive(Debug)]
enum Source {
    Sealed(Arc<SealedFiles>),
    Active { file: Arc<dyn DiskFile>, slots: CopiedSlots },
}

/// A copy of the active segment's index entries from the one with the number `first` on.
#[derive(Debug)]
struct CopiedSlots {
    first: usize,
    slots: Vec<Slot>,
}

impl Slots for &CopiedSlots {
    fn slot(&mut self, number: usize) -> Result<Slot, NoSlot> {
        Ok(self.slots[number - self.first])
    }
}

#[derive(Clone, Copy, Debug)]
enum From {
    /// Start checking for damage at the segment's nth batch, counted from 0. The bytes are read from the device, because
    /// the page cache may hide their damage.
    Batch(usize),
    /// Start scrubbing at the batch that contains this offset. If control batches that occupy no offset directly
    /// precede that batch, start at the first of them. The bytes are read through the page cache, as by the read that
    /// has found them corrupt.
    Offset(Offset),
}

impl Log {
    /// Returns a job that checks a part of one segment for corruption. The job starts at `from` and checks about
    /// `max_bytes`, but at least one batch. A pass covers the entries that were committed and flushed when it began.
    ///
    /// Returns `None` if the pass is complete, or if it [must wait](Self::scrub_must_wait).
    pub fn scrub_job(&self, from: ScrubPosition, max_bytes: u64) -> Option<ScrubJob> {
        let end = from.end.unwrap_or(self.settled_end());
        let job = self.scrub_from(from.next, max_bytes)?;
        let is_ready = matches!(job.source, Source::Active { .. }) || self.is_scrubbable(job.behind);
        is_ready.then_some(ScrubJob { end, ..job })
    }

    /// Returns whether a pass cannot be completed now, because a sealed segment has uncommitted entries.
    pub fn scrub_must_wait(&self) -> bool {
        self.sealed.back().is_some_and(|segment| !self.is_scrubbable(segment.end_index))
    }

    /// Returns a job that checks the batch at `offset` and determines which batches around it are damaged. Used after a
    /// read found corrupt bytes. Returns `None` if the offset is not in a sealed segment with committed entries.
    pub fn scrub_job_at(&self, offset: Offset) -> Option<ScrubJob> {
        // A segment may end with control batches that take no offset. They lie at the offset at which the next segment
        // begins.
        let shares_ends = self.control_format() == ControlFormat::WithoutOffset;
        let first = self
            .sealed
            .partition_point(|segment| segment.end_offset < offset || (segment.end_offset == offset && !shares_ends));
        let end = self.sealed.partition_point(|segment| segment.name.base_offset <= offset);
        let mut next = None;
        for at in (first..end).rev().filter(|at| self.is_scrubbable(self.sealed[*at].end_index)) {
            next = Some(ScrubJob { then: next.map(Box::new), ..self.scrub_sealed(at, From::Offset(offset), 0) });
        }
        next
    }

    /// Returns a job that checks the active segment's batch at `offset`. Returns `None` if there is no such batch, or
    /// if it is not committed and flushed.
    pub fn scrub_job_in_active(&self, offset: Offset) -> Option<ScrubJob> {
        let base = self.active.name.base_offset;
        let after = self.active.slots.partition_point(|slot| slot.base_offset(base) <= offset);
        self.scrub_active(after.checked_sub(1)?, 0)
    }

    /// Returns the damage that was noted before this log was opened, and that was still there at the opening.
    pub fn recalled_damage(&self) -> &[DamagedRange] {
        &self.recalled_damage
    }

    /// Checks the entries that the directory's [notes](super::damage) name, and removes the notes of intact ones. Part
    /// of opening, which has itself checked all entries after the checkpoint.
    pub(crate) fn recall_damage(&mut self, noted: &[RaftIndex]) {
        let mut recalled = Vec::new();
        for &index in noted {
            let job = self.scrub_from(index, 0).filter(|_| index <= self.committed);
            match job.map_or(Ok(None), |job| job.run().map(|scrubbed| scrubbed.rotten)) {
                Ok(Some(rotten)) => recalled.push(rotten),
                Ok(None) => remove_note(&*self.disk, &self.dir, index),
                Err(error) => tracing::warn!(dir = %self.dir.display(), %error, "cannot check a log for damage"),
            }
        }
        self.recalled_damage = recalled.into();
    }

    /// Returns whether `offset` is in or after the active segment. Damage in the active segment can be repaired once
    /// [`Self::seal`] has closed that segment.
    pub fn is_in_active_segment(&self, offset: Offset) -> bool {
        matches!(self.segment_of_offset(offset), Which::Active)
    }

    /// Returns a job that begins at the entry `index`, or at the oldest entry if that one is deleted.
    fn scrub_from(&self, index: RaftIndex, bytes_max: u64) -> Option<ScrubJob> {
        let number_in = |name: SegmentName| index.get().saturating_sub(name.first_index.get()) as usize;
        let at = self.sealed.partition_point(|segment| segment.end_index <= index);
        match self.sealed.get(at) {
            Some(segment) => Some(self.scrub_sealed(at, From::Batch(number_in(segment.name)), bytes_max)),
            None if is_injected(Bug::ScrubOnlySealed) => None,
            None => self.scrub_active(number_in(self.active.name), bytes_max),
        }
    }

    fn scrub_sealed(&self, at: usize, from: From, bytes_max: u64) -> ScrubJob {
        let files = &self.sealed[at].files;
        ScrubJob {
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            name: files.name,
            source: Source::Sealed(Arc::clone(files)),
            view: self.view(Which::Sealed(at)),
            epoch_before: files.epoch_before(),
            from,
            bytes_max,
            behind: self.sealed.get(at + 1).map_or(self.active.name, |next| next.name).first_index,
            end: self.settled_end(),
            leaves_notes: false,
            then: None,
        }
    }

    /// Returns a job that begins at the active segment's batch `number`; `None` unless that is committed and flushed.
    /// The log never changes the bytes of such batches, so the job can read them while the segment grows.
    fn scrub_active(&self, number: usize, bytes_max: u64) -> Option<ScrubJob> {
        let (name, end) = (self.active.name, self.settled_end());
        let settled = &self.active.slots[..end.get().saturating_sub(name.first_index.get()) as usize];
        let limit = u64::from(settled.get(number)?.position).saturating_add(bytes_max);
        let batches = settled.partition_point(|slot| slot.end_position() <= limit).max(number + 1);
        // The entry before the first batch has the epoch with which that batch is compared.
        let first = number.saturating_sub(1);
        let slots = CopiedSlots { first, slots: settled[first..batches].to_vec() };
        let end_offset = self.active.slots.get(batches).map_or(self.end_offset, |it| it.base_offset(name.base_offset));
        let bytes = settled[batches - 1].end_position();
        Some(ScrubJob {
            disk: Arc::clone(&self.disk),
            dir: Arc::clone(&self.dir),
            name,
            source: Source::Active { file: Arc::clone(&self.active.log), slots },
            view: View { base_offset: name.base_offset, batches, readable: batches, end_offset, end: bytes },
            epoch_before: self.epochs.before(name.first_index),
            from: From::Batch(number),
            bytes_max,
            behind: name.first_index.plus(batches as u64),
            end,
            leaves_notes: false,
            then: None,
        })
    }

    /// Returns the index after the last entry that is both committed and flushed.
    fn settled_end(&self) -> RaftIndex {
        self.committed.min(self.flushed_index()).next()
    }

    /// Returns whether a sealed segment may be checked for damage, which requires all its entries to be committed.
    /// `end_index` is the Raft index after its last entry. Uncommitted entries may still be truncated, and other
    /// replicas may not have them.
    fn is_scrubbable(&self, end_index: RaftIndex) -> bool {
        end_index <= self.committed.next()
    }
}

impl ScrubJob {
    /// Makes the job leave a note of the damage that it finds, so that the next opening of the log
    /// [recalls](Log::recalled_damage) it.
    #[must_use]
    pub fn leaving_notes(self) -> Self {
        Self { leaves_notes: true, ..self }
    }

    /// Reads and checks the batches. Blocks on disk I/O. Damage and unreadable bytes are part of the result; other
    /// failures of the file system are errors.
    pub fn run(self) -> Result<Scrubbed, ReadError> {
        let scrubbed = self.find_damage()?;
        if let Some(rotten) = scrubbed.rotten.as_ref().filter(|_| self.leaves_notes) {
            write_note(&*self.disk, &self.dir, rotten.first_index);
        }
        Ok(scrubbed)
    }

    fn find_damage(&self) -> Result<Scrubbed, ReadError> {
        let scrubbed = match &self.source {
            Source::Sealed(files) => self.check_sealed(files)?,
            Source::Active { file, slots } => self.by_index(Arc::clone(file), &mut &*slots)?,
        };
        match &self.then {
            Some(next) if scrubbed.rotten.is_none() => next.find_damage(),
            _ => Ok(scrubbed),
        }
    }

    fn check_sealed(&self, files: &SealedFiles) -> Result<Scrubbed, ReadError> {
        let name = self.name;
        let file = match files.log() {
            Ok(file) => file,
            Err(StorageError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound && !files.is_retired() => {
                let run = DamagedRange {
                    segment: name,
                    first_index: name.first_index,
                    last_index: name.first_index.plus(self.view.batches as u64 - 1),
                    position: 0,
                    bytes: self.view.end,
                    first_offset: name.base_offset,
                    detail: "the file is missing".to_owned(),
                    epoch_before: self.epoch_before,
                };
                return Ok(Scrubbed { bytes: 0, next: self.position_of(self.view.batches), rotten: Some(run) });
            }
            Err(error) => return Err(error.into()),
        };
        match self.by_index(file, &mut WaitingSlots::of(files)) {
            Ok(scrubbed) => Ok(scrubbed),
            Err(NoSlot::Failed(StorageError::Corrupt { .. })) => self.without_index(files),
            Err(NoSlot::Failed(StorageError::Io { source, .. })) if is_unreadable(&source) => self.without_index(files),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks the segment's batches for damage one by one, using the segment's index to locate them.
    fn by_index(&self, file: Arc<dyn DiskFile>, slots: &mut dyn Slots) -> Result<Scrubbed, NoSlot> {
        let reads_device = matches!(self.from, From::Batch(_));
        let reader = &mut BatchReader { file, reads_device, end: self.view.end, window: Vec::new(), window_at: 0 };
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
        let name = self.name;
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
        let name = self.name;
        let epoch = self.epoch_before(slots, number)?;
        let batch = match reader.batch(slot) {
            Ok(batch) => batch,
            Err(error) if is_unreadable(&error) => return Ok(Err(error.to_string())),
            Err(error) => return Err(StorageError::io("read", &self.path())(error).into()),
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
            None => Ok(self.epoch_before),
        }
    }

    /// Checks a segment for damage without using the segment's index. Used when the index cannot be rebuilt because the
    /// segment's batches are damaged. This check finds where the damage starts, but not where it ends.
    fn without_index(&self, files: &SealedFiles) -> Result<Scrubbed, ReadError> {
        let name = self.name;
        let mut walker = files.walker(0, name.base_offset, self.epoch_before)?;
        let behind = name.first_index.plus(self.view.batches as u64);
        let next = self.position_of(self.view.batches);
        while walker.index < behind {
            let detail = match walker.step() {
                Ok(Step::Batch { .. }) => continue,
                Ok(Step::Clean) => "zeros".to_owned(),
                Ok(Step::Bad { detail }) => detail,
                Ok(Step::Newer { ctype }) => format!("a control batch of unknown type {ctype}"),
                Err(error) if is_unreadable(&error) => error.to_string(),
                Err(source) => return Err(ReadError::Io { path: self.path(), source }),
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
    /// batches. Returns `None` if the pass ends there.
    fn position_of(&self, number: usize) -> Option<ScrubPosition> {
        let next = if number < self.view.batches { self.name.first_index.plus(number as u64) } else { self.behind };
        (next < self.end).then_some(ScrubPosition { next, end: Some(self.end) })
    }

    fn path(&self) -> PathBuf {
        self.name.log_path(&self.dir)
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
    /// Whether reads go past the page cache.
    reads_device: bool,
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
        let read = match self.reads_device {
            true => self.file.read_from_device(&mut self.window, at),
            false => self.file.read_exact_yielding(&mut self.window, at),
        };
        if read.is_err() {
            self.window.clear();
        }
        read
    }
}
