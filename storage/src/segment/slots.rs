//! Lookups in a segment's index. A lookup either uses only index blocks that are in memory or in the page cache, or
//! waits for the disk.
//!
//! The thread that owns a log must not wait for the disk. Its lookups fail with [`NoSlot::NotCached`] if a needed index
//! block is not in memory. A background job then repeats the lookup on a thread pool, where waiting is allowed.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, TryLockError};

use bytes::Bytes;
use flowstone_protocol::batch::verify_crc;
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchError, ControlType, LeaderEpoch, Offset, Timestamp};

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{ReadError, StorageError};
use crate::segment::DECOMPRESSED_BYTES_MAX;
use crate::segment::batch_index::{BLOCK_BYTES, BLOCK_SLOTS, IndexBlock, Slot, blocks_of, decode_block, write_blocks};
use crate::segment::segment_name::SegmentName;
use crate::segment::walk::{Step, Walker};

/// Maximum number of index blocks of sealed segments that a log keeps in memory (4 KiB each). A binary search uses
/// about a dozen.
const INDEX_BLOCKS_KEPT: usize = 16;

/// Maximum number of `Deliveries` entries that one read skips. It looks at the index entry of each.
const SKIPPED_ENTRIES_MAX: usize = 1 << 14;

/// Why an index entry is not available.
#[derive(Debug)]
pub(crate) enum NoSlot {
    /// The index block is not in memory: it must be read from the disk, or rebuilt.
    NotCached,
    /// Reading the segment's index failed with this error.
    Failed(StorageError),
}

impl From<StorageError> for NoSlot {
    fn from(error: StorageError) -> Self {
        Self::Failed(error)
    }
}

/// Converts the error of a segment index lookup that was allowed to wait for the disk. Such a lookup never fails with
/// [`NoSlot::NotCached`].
impl From<NoSlot> for ReadError {
    fn from(error: NoSlot) -> Self {
        StorageError::from(error).into()
    }
}

impl From<NoSlot> for StorageError {
    fn from(error: NoSlot) -> Self {
        match error {
            NoSlot::Failed(error) => error,
            NoSlot::NotCached => unreachable!("a blocking lookup never reports that it would block"),
        }
    }
}

/// Access to the index entries of one segment.
pub(crate) trait Slots {
    fn slot(&mut self, number: usize) -> Result<Slot, NoSlot>;
}

/// Access to the batches of one segment. Needed for a batch with fewer records than offsets, which compaction has
/// thinned: in this log, or at the source of a mirror.
pub(crate) trait Batches {
    /// Returns the offsets of a batch's records in ascending order. Blocks on disk I/O.
    fn offsets_of(&self, slot: &Slot) -> Result<Vec<Offset>, StorageError>;
}

/// A segment's offset range, size and batch counts, which are known without reading its index.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View {
    pub(crate) base_offset: Offset,
    pub(crate) batches: usize,
    /// Number of committed batches in the segment.
    pub(crate) readable: usize,
    /// Offset after the segment's last record.
    pub(crate) end_offset: Offset,
    /// Position in the segment's file after the last byte of the last batch.
    pub(crate) end: u64,
}

/// Byte range and offset range of the batches that a read returns.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub(crate) position: u64,
    pub(crate) bytes: usize,
    pub(crate) first: Offset,
    pub(crate) next: Offset,
    /// Whether the first batch is a `Deliveries` entry.
    pub(crate) begins_with_deliveries: bool,
}

fn is_deliveries(slot: &Slot) -> bool {
    slot.control() == Some(ControlType::Deliveries.id())
}

impl View {
    /// Binary search in a segment's index: returns the number of the first entry in `from..to` for which `is_before` is
    /// false, or `to` if there is none.
    pub(crate) fn search(
        slots: &mut dyn Slots,
        from: usize,
        to: usize,
        is_before: impl Fn(&Slot) -> bool,
    ) -> Result<usize, NoSlot> {
        let (mut from, mut to) = (from, to.max(from));
        while from < to {
            let middle = from + (to - from) / 2;
            if is_before(&slots.slot(middle)?) {
                from = middle + 1;
            } else {
                to = middle;
            }
        }
        Ok(from)
    }

    /// Like [`Self::search`], but begins at `guess` and moves away from it in doubling steps. With a good guess it reads
    /// one block of the index, where a binary search of a full segment reads ten.
    pub(crate) fn search_near(
        slots: &mut dyn Slots,
        Range { start: mut from, end: mut to }: Range<usize>,
        guess: usize,
        is_before: impl Fn(&Slot) -> bool,
    ) -> Result<usize, NoSlot> {
        let (mut at, mut step) = (guess.min(to.saturating_sub(1)).max(from), 1);
        while (from..to).contains(&at) {
            if is_before(&slots.slot(at)?) {
                (from, at) = (at + 1, at + step);
            } else {
                (to, at) = (at, at.wrapping_sub(step));
            }
            step *= 2;
        }
        Self::search(slots, from, to, is_before)
    }

    /// Returns the number of the batch that would contain `offset` if all batches had equally many offsets. The estimate
    /// is corrected once, by the offset that is found there.
    fn guess_batch_of(&self, slots: &mut dyn Slots, offset: Offset) -> Result<usize, NoSlot> {
        let Some(last) = self.batches.checked_sub(1) else { return Ok(0) };
        let offsets = i128::from(self.end_offset.get() - self.base_offset.get()).max(1);
        let moved = |number: usize, found: Offset| {
            let distance = (i128::from(offset.get()) - i128::from(found.get())) * self.batches as i128 / offsets;
            (number as i128 + distance).clamp(0, last as i128) as usize
        };
        let first = moved(0, self.base_offset);
        Ok(moved(first, slots.slot(first)?.base_offset(self.base_offset)))
    }

    /// Finds the batch that contains `offset`. Returns its 0-based number within the segment, and its index entry.
    /// Skips control batches that occupy no offset, although they can have the same base offset as that batch.
    pub(crate) fn batch_of(&self, slots: &mut dyn Slots, offset: Offset) -> Result<(usize, Slot), NoSlot> {
        let guess = self.guess_batch_of(slots, offset)?;
        let after =
            Self::search_near(slots, 0..self.batches, guess, |slot| slot.base_offset(self.base_offset) <= offset)?;
        let number = after.saturating_sub(1);
        Ok((number, slots.slot(number)?))
    }

    /// Returns the 0-based number, within the segment, of the batch at which a read of `offset` starts. Normally that
    /// is the batch that contains `offset`. But control batches that occupy no offset can precede that batch with the
    /// same base offset; the read then starts at the first of them.
    pub(crate) fn first_at(&self, slots: &mut dyn Slots, offset: Offset) -> Result<usize, NoSlot> {
        let (containing, _) = self.batch_of(slots, offset)?;
        let first = Self::search(slots, 0, containing, |slot| slot.base_offset(self.base_offset) < offset)?;
        Ok(first.min(containing))
    }

    /// Returns the offset after the segment's `number`th batch, counted from 0.
    pub(crate) fn offset_after(&self, slots: &mut dyn Slots, number: usize) -> Result<Offset, NoSlot> {
        if number + 1 < self.batches {
            Ok(slots.slot(number + 1)?.base_offset(self.base_offset))
        } else {
            Ok(self.end_offset)
        }
    }

    /// Returns the position in the segment's file at which the committed batches end.
    pub(crate) fn readable_end(&self, slots: &mut dyn Slots) -> Result<u64, NoSlot> {
        if self.readable < self.batches { Ok(u64::from(slots.slot(self.readable)?.position)) } else { Ok(self.end) }
    }

    /// Locates the committed batches that a read returns, starting with the one that contains offset `from`. Further
    /// batches are included if they begin before the offset `below` and the total size stays within `bytes_max`. The
    /// result does not end with a control batch that occupies no offset.
    pub(crate) fn extent(
        &self,
        slots: &mut dyn Slots,
        from: Offset,
        bytes_max: usize,
        below: Offset,
    ) -> Result<Extent, NoSlot> {
        let (number, first) = self.batch_of(slots, from)?;
        let position = u64::from(first.position);
        let limit = position.saturating_add(bytes_max as u64);
        // Most reads are at the log's end and take everything there: then one comparison replaces the search.
        let mut end = if self.readable == self.batches && self.end <= limit && self.end_offset <= below {
            self.readable
        } else {
            let fits = |slot: &Slot| slot.end_position() <= limit && slot.base_offset(self.base_offset) < below;
            let guess = number.saturating_add(bytes_max / (first.batch_bytes as usize).max(1));
            Self::search_near(slots, number + 1..self.readable, guess, fits)?
        };
        let last = slots.slot(end - 1)?;
        if !last.takes_offsets() {
            // All batches that it follows without an offset have its base offset.
            end =
                Self::search_near(slots, number + 1..end, end - 1, |slot| slot.relative_offset < last.relative_offset)?;
        }
        let bytes = (slots.slot(end - 1)?.end_position() - position) as usize;
        let next = self.offset_after(slots, end - 1)?;
        let begins_with_deliveries = is_deliveries(&first);
        Ok(Extent { position, bytes, first: first.base_offset(self.base_offset), next, begins_with_deliveries })
    }

    /// Follows the committed `Deliveries` entries from the one that takes the offset `from`, at most up to `below`.
    /// Returns the offset after the last of them, and their epoch. May stop early in a long run.
    pub(crate) fn deliveries_end(
        &self,
        slots: &mut dyn Slots,
        from: Offset,
        below: Offset,
    ) -> Result<(Offset, LeaderEpoch), NoSlot> {
        let (number, first) = self.batch_of(slots, from)?;
        let later = (number + 1..self.readable).take(SKIPPED_ENTRIES_MAX - 1);
        let count = later.take_while(|number| slots.slot(*number).is_ok_and(|slot| is_deliveries(&slot))).count();
        Ok((from.plus(count as i64 + 1).min(below), first.epoch))
    }

    /// Finds the first committed batch, at or after offset `from`, whose `max_timestamp` in the segment's index is at
    /// least `timestamp`. Returns the batch's file position and base offset.
    pub(crate) fn first_reaching(
        &self,
        slots: &mut dyn Slots,
        timestamp: Timestamp,
        from: Offset,
    ) -> Result<Option<(u64, Offset)>, NoSlot> {
        let first = if self.base_offset < from { self.batch_of(slots, from)?.0 } else { 0 };
        let found = Self::search(slots, first, self.readable, |slot| slot.max_timestamp < timestamp)?;
        if found >= self.readable {
            return Ok(None);
        }
        let slot = slots.slot(found)?;
        Ok(Some((u64::from(slot.position), slot.base_offset(self.base_offset))))
    }

    /// Counts the segment's records before `offset`. Control records do not count. `offset` must be in the segment.
    ///
    /// The segment's index is usually enough. But if compaction has removed records from the batch at `offset`, the
    /// function must read that batch from `files`. If that read is needed and `files` is `None`, the function fails
    /// with [`NoSlot::NotCached`].
    pub(crate) fn records_before(
        &self,
        slots: &mut dyn Slots,
        offset: Offset,
        files: Option<&dyn Batches>,
    ) -> Result<u64, NoSlot> {
        if offset <= self.base_offset {
            return Ok(0);
        }
        let (number, slot) = self.batch_of(slots, offset)?;
        let in_batches_before = self.records_of_batches(slots, number)?;
        // Within a batch each offset is one record, unless compaction removed some.
        let into_batch = (offset.get() - slot.base_offset(self.base_offset).get()).max(0) as u64;
        let records = u64::from(slot.records) - in_batches_before;
        if into_batch > 0 && records > 0 && self.is_thinned(slots, number, &slot, records)? {
            let offsets = files.ok_or(NoSlot::NotCached)?.offsets_of(&slot)?;
            return Ok(in_batches_before + offsets.partition_point(|at| *at < offset) as u64);
        }
        Ok(in_batches_before + into_batch.min(records))
    }

    /// Returns whether compaction has removed records from the segment's `number`th batch. `records` is the number of
    /// records that the batch has now.
    fn is_thinned(&self, slots: &mut dyn Slots, number: usize, slot: &Slot, records: u64) -> Result<bool, NoSlot> {
        let offsets = self.offset_after(slots, number)?.get() - slot.base_offset(self.base_offset).get();
        Ok(records < offsets as u64)
    }

    /// Returns the offset of one record of the segment. `before` is the number of records that precede it in the
    /// segment, not counting control records. If compaction has removed records from the batch that holds the record,
    /// the function reads that batch from `files`, as [`Self::records_before`] does.
    pub(crate) fn offset_of_record(
        &self,
        slots: &mut dyn Slots,
        before: u64,
        files: Option<&dyn Batches>,
    ) -> Result<Offset, NoSlot> {
        let number = Self::search(slots, 0, self.batches, |slot| u64::from(slot.records) <= before)?;
        let slot = slots.slot(number)?;
        let in_batches_before = self.records_of_batches(slots, number)?;
        let into_batch = before - in_batches_before;
        let records = u64::from(slot.records) - in_batches_before;
        if self.is_thinned(slots, number, &slot, records)? {
            let offsets = files.ok_or(NoSlot::NotCached)?.offsets_of(&slot)?;
            if let Some(offset) = offsets.get(into_batch as usize) {
                return Ok(*offset);
            }
        }
        Ok(slot.base_offset(self.base_offset).plus(into_batch as i64))
    }

    /// Returns the offset after the segment's last record below `offset`; `None` if there is no such record. Control
    /// records do not count.
    pub(crate) fn records_end_below(&self, slots: &mut dyn Slots, offset: Offset) -> Result<Option<Offset>, NoSlot> {
        let below = Self::search(slots, 0, self.batches, |slot| slot.base_offset(self.base_offset) < offset)?;
        let Some(mut last) = below.checked_sub(1) else { return Ok(None) };
        let records = slots.slot(last)?.records;
        if records == 0 {
            return Ok(None);
        }
        // Most runs of control batches are short. Search near slots first, which are usually in the same block.
        let mut step = 1;
        while last > 0 && slots.slot(last.saturating_sub(step))?.records == records {
            (last, step) = (last.saturating_sub(step), 2 * step);
        }
        let last = Self::search(slots, last.saturating_sub(step), last, |slot| slot.records < records)?;
        Ok(Some(self.offset_after(slots, last)?.min(offset)))
    }

    /// Returns the number of records in the segment's first `batches` batches, without control records.
    fn records_of_batches(&self, slots: &mut dyn Slots, batches: usize) -> Result<u64, NoSlot> {
        match batches.checked_sub(1) {
            Some(last) => Ok(u64::from(slots.slot(last)?.records)),
            None => Ok(0),
        }
    }
}

/// Index entries of the active segment, which are all in memory.
pub(crate) struct ActiveSlots<'a>(pub(crate) &'a [Slot]);

impl Slots for ActiveSlots<'_> {
    fn slot(&mut self, number: usize) -> Result<Slot, NoSlot> {
        Ok(self.0[number])
    }
}

/// The batches of the active segment, whose file is in the directory `dir`.
pub(crate) struct ActiveBatches<'a> {
    pub(crate) file: &'a dyn DiskFile,
    pub(crate) name: SegmentName,
    pub(crate) dir: &'a Path,
}

impl Batches for ActiveBatches<'_> {
    fn offsets_of(&self, slot: &Slot) -> Result<Vec<Offset>, StorageError> {
        read_offsets(self.file, self.name, self.dir, slot)
    }
}

impl Batches for Arc<SealedFiles> {
    fn offsets_of(&self, slot: &Slot) -> Result<Vec<Offset>, StorageError> {
        read_offsets(&*self.log()?, self.name, &self.dir, slot)
    }
}

fn read_offsets(file: &dyn DiskFile, name: SegmentName, dir: &Path, slot: &Slot) -> Result<Vec<Offset>, StorageError> {
    let mut batch = vec![0; slot.batch_bytes as usize];
    let (position, offset) = (u64::from(slot.position), slot.base_offset(name.base_offset));
    file.read_exact_at(&mut batch, position).map_err(StorageError::io_at("read", || name.log_path(dir)))?;
    let read = || -> Result<Vec<Offset>, BatchError> {
        verify_crc(&batch)?;
        records(Bytes::from(batch), DECOMPRESSED_BYTES_MAX)?.map(|record| Ok(record?.offset)).collect()
    };
    read().map_err(|error| StorageError::Corrupt {
        segment: name.log_file(),
        position,
        offset,
        detail: error.to_string(),
    })
}

/// Reads a sealed segment's index entries through the log's cache of index blocks.
pub(crate) struct KeptSlots<'a> {
    pub(crate) kept: &'a mut VecDeque<IndexBlock>,
    pub(crate) files: &'a SealedFiles,
    /// Whether a lookup waits for the disk if an index block is neither in memory nor in the page cache.
    pub(crate) waits: bool,
}

impl Slots for KeptSlots<'_> {
    fn slot(&mut self, number: usize) -> Result<Slot, NoSlot> {
        let block = (number / BLOCK_SLOTS) as u32;
        let key = (self.files.name.first_index, block);
        // The block at the front was used last.
        match self.kept.iter().position(|(at, _)| *at == key) {
            Some(0) => {}
            Some(at) => {
                if let Some(found) = self.kept.remove(at) {
                    self.kept.push_front(found);
                }
            }
            None => {
                let slots = if self.waits {
                    self.files.block(block)?
                } else {
                    self.files.block_now(block)?.ok_or(NoSlot::NotCached)?
                };
                self.kept.truncate(INDEX_BLOCKS_KEPT - 1);
                self.kept.push_front((key, slots));
            }
        }
        Ok(self.kept[0].1[number % BLOCK_SLOTS])
    }
}

/// Reads a sealed segment's index entries with blocking I/O, caching the last block. For use on a thread pool.
pub(crate) struct WaitingSlots<'a> {
    files: &'a SealedFiles,
    block: Option<(u32, Box<[Slot]>)>,
}

impl<'a> WaitingSlots<'a> {
    pub(crate) fn of(files: &'a SealedFiles) -> Self {
        Self { files, block: None }
    }
}

impl Slots for WaitingSlots<'_> {
    fn slot(&mut self, number: usize) -> Result<Slot, NoSlot> {
        let wanted = (number / BLOCK_SLOTS) as u32;
        let slots = match self.block.take() {
            Some((block, slots)) if block == wanted => slots,
            _ => self.files.block(wanted)?,
        };
        let slot = slots[number % BLOCK_SLOTS];
        self.block = Some((wanted, slots));
        Ok(slot)
    }
}

/// Files of a sealed segment, shared between the log and its background reads.
#[derive(Debug)]
pub(crate) struct SealedFiles {
    disk: Arc<dyn Disk>,
    dir: Arc<Path>,
    pub(crate) name: SegmentName,
    /// Total size of the segment's batches.
    bytes: u64,
    batches: usize,
    /// Leader epoch of the last log entry before this segment, if known.
    epoch_before: Option<LeaderEpoch>,
    /// The segment's open files and rebuilt index. Locked to open a file or to write an index, never while the whole
    /// segment is read. The thread that owns the log waits for this lock only to truncate or delete the segment.
    state: Mutex<FilesState>,
    /// Lock that is held while the segment's index is rebuilt. Other pool threads that need the index wait on this lock
    /// for the result.
    rebuilding: Mutex<()>,
}

#[derive(Debug, Default)]
struct FilesState {
    log: Option<Arc<dyn DiskFile>>,
    index: Option<Arc<dyn DiskFile>>,
    /// The segment's rebuilt index, kept in memory because it could not be written to the index file.
    rebuilt: Option<Box<[Slot]>>,
    /// File position, offset and description of the corruption that made a rebuild of the segment's index fail. Cached
    /// so that later lookups do not scan the segment again.
    rot: Option<(u64, Offset, String)>,
    /// Whether the segment is no longer a sealed segment of the log: it was deleted, or a truncation made it the active
    /// segment again. If so, a rebuilt index must not be written to the segment's files.
    is_retired: bool,
}

impl SealedFiles {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        dir: Arc<Path>,
        name: SegmentName,
        bytes: u64,
        batches: usize,
        epoch_before: Option<LeaderEpoch>,
        log: Option<Arc<dyn DiskFile>>,
    ) -> Self {
        let state = Mutex::new(FilesState { log, ..FilesState::default() });
        Self { disk, dir, name, bytes, batches, epoch_before, state, rebuilding: Mutex::new(()) }
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        self.name.log_path(&self.dir)
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the leader epoch of the last log entry before this segment; `None` if it is unknown.
    pub(crate) fn epoch_before(&self) -> Option<LeaderEpoch> {
        self.epoch_before
    }

    /// Returns the segment's log file without blocking. Returns `None` if the file is not open, or if another thread
    /// holds the lock on the segment's files.
    pub(crate) fn log_now(&self) -> Option<Arc<dyn DiskFile>> {
        self.state_now()?.log.clone()
    }

    /// Returns the segment's log file if it is open.
    pub(crate) fn log_if_open(&self) -> Option<Arc<dyn DiskFile>> {
        self.state().log.clone()
    }

    /// Returns the segment's log file, and opens it if necessary.
    pub(crate) fn log(&self) -> Result<Arc<dyn DiskFile>, StorageError> {
        let mut state = self.state();
        if let Some(file) = &state.log {
            return Ok(Arc::clone(file));
        }
        let path = self.log_path();
        let file = self.disk.open(&path, OpenMode::Read).map_err(StorageError::io("open", &path))?;
        Ok(Arc::clone(state.log.insert(file)))
    }

    /// Records that the segment is no longer a sealed segment of the log: it was deleted, or a truncation made it the
    /// active segment again. From then on, lookups do not write a rebuilt index to the segment's files.
    pub(crate) fn retire(&self) {
        self.state().is_retired = true;
    }

    /// Returns whether the sealed segment was deleted, or has become active again after a truncation.
    pub(crate) fn is_retired(&self) -> bool {
        self.state().is_retired
    }

    /// Replaces the sealed segment's log file by renaming the file at path `new` over it. Returns false without
    /// renaming if the segment was deleted, or if a truncation has made it the active segment again. The rename is not
    /// durable yet.
    pub(crate) fn replace_log(&self, new: &Path) -> io::Result<bool> {
        // Keep the lock during the rename: the segment is retired before it is deleted.
        let state = self.state();
        if state.is_retired {
            return Ok(false);
        }
        self.disk.rename(new, &self.log_path())?;
        Ok(true)
    }

    /// Returns a block of the segment's index without waiting for the disk. Returns `None` if the block is invalid, or
    /// if it is neither in memory nor in the page cache.
    fn block_now(&self, block: u32) -> Result<Option<Box<[Slot]>>, StorageError> {
        let Some(state) = self.state_now() else { return Ok(None) };
        if let Some(known) = self.known(&state, block)? {
            return Ok(Some(known));
        }
        let Some(index) = &state.index else { return Ok(None) };
        let mut bytes = vec![0; BLOCK_BYTES];
        match index.read_at_nowait(&mut bytes, u64::from(block) * BLOCK_BYTES as u64) {
            Ok(Some(BLOCK_BYTES)) => Ok(self.decode(block, &bytes)),
            // The caller that may wait finds out what is wrong.
            _ => Ok(None),
        }
    }

    /// Returns a block of the index. Rebuilds the index from the log if its file is missing or damaged.
    pub(crate) fn block(&self, block: u32) -> Result<Box<[Slot]>, StorageError> {
        if let Some(slots) = self.block_in_file(block)? {
            return Ok(slots);
        }
        let one_at_a_time = self.rebuilding.lock().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have rebuilt it meanwhile.
        if let Some(slots) = self.block_in_file(block)? {
            return Ok(slots);
        }
        let slots = self.rebuild()?;
        drop(one_at_a_time);
        Ok(slots_of_block(&slots, block))
    }

    fn block_in_file(&self, block: u32) -> Result<Option<Box<[Slot]>>, StorageError> {
        let mut state = self.state();
        if let Some(known) = self.known(&state, block)? {
            return Ok(Some(known));
        }
        let index = match &state.index {
            Some(index) => Arc::clone(index),
            None => {
                let path = self.name.index_path(&self.dir);
                match self.disk.open(&path, OpenMode::Read) {
                    Ok(index) => Arc::clone(state.index.insert(index)),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                    // Rebuilding the index would need a descriptor, too.
                    Err(error) => return Err(StorageError::io("open", &path)(error)),
                }
            }
        };
        drop(state);
        let mut bytes = vec![0; BLOCK_BYTES];
        match index.read_exact_at(&mut bytes, u64::from(block) * BLOCK_BYTES as u64) {
            Ok(()) => Ok(self.decode(block, &bytes)),
            Err(_) => Ok(None),
        }
    }

    /// Returns a block of the segment's rebuilt index; `None` if no rebuilt index is in memory. Fails if an earlier
    /// rebuild found damage in the segment.
    fn known(&self, state: &FilesState, block: u32) -> Result<Option<Box<[Slot]>>, StorageError> {
        if let Some((position, offset, detail)) = &state.rot {
            let (position, offset, detail) = (*position, *offset, detail.clone());
            return Err(StorageError::Corrupt { segment: self.name.log_file(), position, offset, detail });
        }
        Ok(state.rebuilt.as_deref().map(|slots| slots_of_block(slots, block)))
    }

    fn decode(&self, block: u32, bytes: &[u8]) -> Option<Box<[Slot]>> {
        let slots = decode_block(self.name, block, bytes)?;
        let expected = (self.batches - block as usize * BLOCK_SLOTS).min(BLOCK_SLOTS);
        (slots.len() == expected).then(|| slots.into_boxed_slice())
    }

    /// Reads the whole segment and writes its index file again.
    fn rebuild(&self) -> Result<Vec<Slot>, StorageError> {
        let path = self.log_path();
        tracing::warn!(path = %path.display(), "a segment's index is missing or wrong: rebuilding it");
        let name = self.name;
        let mut walker = self.walker(0, name.base_offset, self.epoch_before)?;
        let mut slots: Vec<Slot> = Vec::with_capacity(self.batches);
        while slots.len() < self.batches {
            let detail = match walker.step().map_err(StorageError::io("read", &path))? {
                Step::Batch { header, position, control } => {
                    slots.push(Slot::of(&header, control, position as u32, name.base_offset, slots.last()));
                    continue;
                }
                Step::Bad { detail } => detail,
                Step::Newer { ctype } => format!("a control batch of unknown type {ctype}"),
                Step::Clean => "batches are missing".to_owned(),
            };
            let (position, offset) = (walker.position, walker.offset);
            self.state().rot = Some((position, offset, detail.clone()));
            return Err(StorageError::Corrupt { segment: name.log_file(), position, offset, detail });
        }
        let mut state = self.state();
        state.index = None;
        if state.is_retired || !replace_index_file(&*self.disk, &self.dir, name, &slots) {
            state.rebuilt = Some(slots.clone().into_boxed_slice());
        }
        Ok(slots)
    }

    /// Returns a batch reader that starts at byte `position` and expects base offset `offset` there. `epoch` is the
    /// leader epoch of the preceding batch, if known.
    pub(crate) fn walker(
        &self,
        position: u64,
        offset: Offset,
        epoch: Option<LeaderEpoch>,
    ) -> Result<Walker, StorageError> {
        let walker = Walker::new(self.log()?, self.bytes, position, offset, self.name.first_index, epoch);
        Ok(if self.name.is_cleaned() { walker.of_cleaned() } else { walker })
    }

    fn state(&self) -> MutexGuard<'_, FilesState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tries to lock the state of the segment's files. Returns `None` instead of waiting, because the thread that holds
    /// the lock may be blocked on disk I/O.
    fn state_now(&self) -> Option<MutexGuard<'_, FilesState>> {
        match self.state.try_lock() {
            Ok(state) => Some(state),
            Err(TryLockError::Poisoned(state)) => Some(state.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }
}

fn slots_of_block(slots: &[Slot], block: u32) -> Box<[Slot]> {
    let from = block as usize * BLOCK_SLOTS;
    Box::from(&slots[from..slots.len().min(from + BLOCK_SLOTS)])
}

/// Replaces a sealed segment's index file. Returns whether that succeeded. After a failure the index must be rebuilt
/// when it is needed.
pub(crate) fn replace_index_file(disk: &dyn Disk, dir: &Path, name: SegmentName, slots: &[Slot]) -> bool {
    let path = name.index_path(dir);
    // Ignore failures: the file may not exist.
    let _ = disk.remove_file(&path);
    let written = disk
        .open(&path, OpenMode::CreateNew)
        .and_then(|file| write_blocks(&*file, name, slots, 0..blocks_of(slots.len())));
    if let Err(error) = &written {
        tracing::warn!(path = %path.display(), %error, "cannot write a rebuilt index");
    }
    written.is_ok()
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{BatchHeader, Compression, RecordBatchBuilder};

    use super::*;

    /// Index entries, and the blocks of them that were used.
    struct Counting(Vec<Slot>, std::collections::BTreeSet<usize>);

    impl Slots for Counting {
        fn slot(&mut self, number: usize) -> Result<Slot, NoSlot> {
            self.1.insert(number / BLOCK_SLOTS);
            Ok(self.0[number])
        }
    }

    /// Returns a segment whose batches have these numbers of offsets.
    fn segment(sizes: impl Iterator<Item = i64>) -> (View, Counting) {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.append(Timestamp::new(1), None, None, []).expect("a small record");
        let mut header = BatchHeader::parse(&builder.build()).expect("a batch");
        let (base_offset, mut end, mut slots) = (Offset::new(1000), 0, Vec::new());
        header.base_offset = base_offset;
        for size in sizes {
            slots.push(Slot::of(&header, None, end as u32, base_offset, None));
            (header.base_offset, end) = (header.base_offset.plus(size), end + header.total_bytes() as u64);
        }
        let view =
            View { base_offset, batches: slots.len(), readable: slots.len(), end_offset: header.base_offset, end };
        (view, Counting(slots, Default::default()))
    }

    #[test]
    fn search_has_the_same_result_from_every_guess() {
        let (_, mut slots) = segment(std::iter::repeat_n(1, 20));
        for (from, to, goal) in
            (0..4).flat_map(|from| (0..=20).flat_map(move |to| (0..22).map(move |goal| (from, to, goal))))
        {
            let is_before = |slot: &Slot| slot.relative_offset < goal;
            let expected = View::search(&mut slots, from, to, is_before).expect("in memory");
            for guess in (0..22).chain([usize::MAX]) {
                let found = View::search_near(&mut slots, from..to, guess, is_before).expect("in memory");
                assert_eq!(found, expected, "{goal} in {from}..{to} from {guess}");
            }
        }
    }

    #[test]
    fn read_of_one_batch_needs_few_blocks_of_the_index() {
        let (view, mut slots) = segment((0..60_000).map(|number| 60 + number * 7919 % 29));
        for offset in (view.base_offset.get()..view.end_offset.get()).step_by(100_003).map(Offset::new) {
            slots.1.clear();
            let extent = view.extent(&mut slots, offset, 1, view.end_offset).expect("in memory");
            assert!(extent.first <= offset && offset < extent.next && extent.next <= extent.first.plus(89));
            assert!(slots.1.len() <= 2, "{offset}: {:?}", slots.1);
        }
    }
}
