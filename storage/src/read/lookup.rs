//! Reads from a log: by offset, by Raft index, by timestamp, and by number of records.
//!
//! The active segment's index is in memory. Index blocks of sealed segments (4 KiB each) are read when needed, and the
//! last few are kept. The newest two segments are accessed through memory maps, and older segments with read calls.
//! Small reads of the active segment use read calls too.
//!
//! Reads for consumers never wait for the disk here: if anything they need is not cached, they return a ticket (a
//! deferred read to run on a thread pool). Reads of entries for replication do wait for the disk.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::{stamped_prefix, verify_crc};
use flowstone_protocol::control::{decode_control, encode_control};
use flowstone_protocol::{BatchHeader, ControlType, LeaderEpoch, Offset, RaftIndex, Timestamp};

use crate::disk::DiskFile;
use crate::error::{ReadError, StorageError};
use crate::log::epochs::Epochs;
use crate::log::{EntryBody, EntryMeta, Log, LogEntry};
use crate::read::hidden::stand_in;
use crate::read::{
    CountTicket, FilePosition, FoundRecord, Lookup, LookupTicket, Question, Read, ReadBytes, ReadTicket, RecordCount,
    RecordsBefore, Source, Span, read_now,
};
use crate::segment::SegmentMap;
use crate::segment::batch_index::Slot;
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::{ActiveBatches, ActiveSlots, Batches, Extent, KeptSlots, NoSlot, Slots, View};

/// Size up to which a read of the active segment is copied instead of mapped. The copy costs no more than checking
/// the map's pages, and far less than mapping a file again that has grown.
const COPY_BYTES_MAX: usize = 16 << 10;

/// Identifies a segment of a log: either a position in the list of sealed segments, or the active segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Which {
    Sealed(usize),
    Active,
}

impl Log {
    /// Reads committed batches, beginning with the batch that contains `from`. Returns whole batches of one segment: at
    /// least one, and as many as fit in `max_bytes`. Returns no batches if `from` equals the high watermark. If the
    /// segment is offloaded, returns the object that has `from`.
    ///
    /// Fails with [`ReadError::OutOfRange`] if `from` is below the log start or above the high watermark. CRCs are not
    /// checked here: the caller must call [`ReadBytes::verify`].
    pub fn read(&mut self, from: Offset, max_bytes: usize) -> Result<Read, ReadError> {
        self.read_below(from, max_bytes, self.high_watermark)
    }

    /// Reads like [`Log::read`], but only batches that begin before `below`. Returns no batches if `from` is not before
    /// `below`.
    ///
    /// # Errors
    /// Fails in the same cases as [`Log::read`]. An offset `from` that is out of range is an error whatever `below` is.
    pub fn read_below(&mut self, from: Offset, max_bytes: usize, below: Offset) -> Result<Read, ReadError> {
        if from < self.log_start || from > self.high_watermark {
            return Err(ReadError::OutOfRange {
                offset: from,
                log_start: self.log_start,
                high_watermark: self.high_watermark,
            });
        }
        let which = self.segment_of_offset(from);
        let name = self.name_of(which);
        if from >= below.min(self.high_watermark) {
            let place = FilePosition { segment: name, position: 0 };
            return Ok(Read::Bytes(ReadBytes::new(Vec::new(), from, from, place)));
        }
        if from < name.base_offset {
            return Ok(Read::Archived(Box::new(self.read_archived(from, below))));
        }
        match self.with_slots(which, false, |slots, view| view.extent(slots, from, max_bytes, below)) {
            Ok(extent) if extent.begins_with_deliveries => {
                match self.with_slots(which, false, |slots, view| view.deliveries_end(slots, from, below)) {
                    // The read would have only such entries, so the index is enough.
                    Ok((next, epoch)) if next >= extent.next => {
                        let bytes = stand_in(from..next, epoch);
                        Ok(Read::Bytes(ReadBytes::of_extent(name, Extent { next, ..extent }, bytes)))
                    }
                    _ => Ok(self.give(which, extent)),
                }
            }
            Ok(extent) => Ok(self.give(which, extent)),
            Err(NoSlot::NotCached) => {
                let Which::Sealed(number) = which else { unreachable!("the active segment's index is in memory") };
                let files = Arc::clone(&self.sealed[number].files);
                Ok(Read::Ticket(ReadTicket::search(files, self.view(which), from, max_bytes, below)))
            }
            Err(NoSlot::Failed(error)) => Err(error.into()),
        }
    }

    fn give(&mut self, which: Which, extent: Extent) -> Read {
        // A file system that cannot read without waiting still gets the map below.
        if which == Which::Active
            && extent.bytes <= COPY_BYTES_MAX
            && let read @ Read::Bytes(_) = read_now(self.source_of(which), extent)
        {
            return read;
        }
        // Use a map only for bytes that this process wrote and that are still in memory. A bad sector under a map ends
        // the process, while in a read it is an error and can be repaired.
        let own_from = match which {
            Which::Active => self.active.own_from,
            Which::Sealed(number) if number + 1 == self.sealed.len() => self.sealed[number].own_from,
            Which::Sealed(_) => u64::MAX,
        };
        if extent.position >= own_from
            && let Some(map) = self.map_of(which, extent.position + extent.bytes as u64)
        {
            let from = extent.position as usize;
            let bytes = map.slice(from..from + extent.bytes);
            if self.disk.is_in_memory(&bytes) {
                return Read::Bytes(ReadBytes::of_extent(self.name_of(which), extent, bytes));
            }
            // The map is given up for everything written so far. Read calls bring the next pages back by reading
            // ahead, and a thread that touched those through the map would start the next read from the disk.
            match which {
                Which::Active => self.active.own_from = self.active.end,
                Which::Sealed(number) => self.sealed[number].own_from = u64::MAX,
            }
        }
        // The bytes may be in the page cache, even if no map is available.
        read_now(self.source_of(which), extent)
    }

    pub(crate) fn source_of(&self, which: Which) -> Source {
        match which {
            Which::Sealed(number) => Source::Sealed(Arc::clone(&self.sealed[number].files)),
            Which::Active => {
                let file = Arc::clone(&self.active.log);
                Source::Active { name: self.active.name, dir: Arc::clone(&self.dir), file }
            }
        }
    }

    /// Returns a memory map of at least the first `needed` bytes of the segment `which`. Returns `None` if the
    /// segment's file cannot be opened or mapped.
    fn map_of(&mut self, which: Which, needed: u64) -> Option<Bytes> {
        let (map, written, len) = match which {
            Which::Active => (&self.active.map, self.active.end, self.active.zeroed_to),
            Which::Sealed(number) => {
                let segment = &self.sealed[number];
                (&segment.map, segment.bytes, segment.bytes)
            }
        };
        if let Some(map) = map
            && map.current_to >= needed
        {
            return Some(map.bytes.clone());
        }
        let file = self.file_of(which).ok()?;
        let bytes = match file.map(len) {
            Ok(bytes) => bytes,
            Err(error) => {
                tracing::debug!(path = %self.path_of(which).display(), %error, "cannot map a segment, reading it instead");
                return None;
            }
        };
        let current_to = if file.map_is_live() { len } else { written };
        let map = Some(Box::new(SegmentMap { bytes: bytes.clone(), current_to }));
        match which {
            Which::Active => self.active.map = map,
            Which::Sealed(number) => self.sealed[number].map = map,
        }
        Some(bytes)
    }

    // ---- entries ----

    /// Returns an entry with its data. Uncommitted entries come from memory. Other entries come from the file, and
    /// their CRC is checked.
    pub fn entry(&mut self, index: RaftIndex) -> Result<LogEntry, StorageError> {
        if let Some(entry) = self.tail.get(index) {
            return Ok(LogEntry { index, term: entry.term, body: entry.body.clone() });
        }
        let batch = self.stored_batch(index)?;
        let header = BatchHeader::parse(&batch).map_err(|error| self.corrupt_entry(index, error.to_string()))?;
        let Some(term) = header.leader_epoch.term() else {
            return Err(self.corrupt_entry(index, "its epoch is negative".to_owned()));
        };
        let body = if header.attributes.is_own_control() {
            let record = decode_control(&batch).map_err(|error| self.corrupt_entry(index, error.to_string()))?;
            EntryBody::Control { ctype: record.ctype, payload: record.payload }
        } else {
            EntryBody::Batch(batch)
        };
        Ok(LogEntry { index, term, body })
    }

    /// Returns an entry's term, offsets, size and control type from the segment index, without reading its batch.
    pub fn entry_meta(&mut self, index: RaftIndex) -> Result<EntryMeta, StorageError> {
        let (which, number) = self.segment_of_index(index)?;
        let (slot, next) =
            self.with_slots(which, true, |slots, view| Ok((slots.slot(number)?, view.offset_after(slots, number)?)))?;
        let base_offset = slot.base_offset(self.name_of(which).base_offset);
        let Some(term) = slot.epoch.term() else {
            return Err(self.corrupt_entry(index, "its epoch is negative".to_owned()));
        };
        Ok(EntryMeta {
            index,
            term,
            base_offset,
            last_offset: next.plus(-1),
            batch_bytes: slot.batch_bytes,
            control: slot.control().and_then(ControlType::from_id),
        })
    }

    /// Returns the header of an entry's batch as it is stored. If the batch comes from the file, its CRC is checked.
    pub fn header(&mut self, index: RaftIndex) -> Result<BatchHeader, StorageError> {
        if let Some(header) = self.tail.found_header(index).or_else(|| self.uncommitted_header(index)) {
            return Ok(header);
        }
        let meta = self.entry_meta(index)?;
        let parsed = match self.tail.get(index).map(|entry| &entry.body) {
            Some(EntryBody::Batch(batch)) => BatchHeader::parse(batch),
            Some(EntryBody::Control { ctype, payload }) => BatchHeader::parse(&encode_control(
                *ctype,
                meta.term,
                index,
                meta.base_offset,
                payload,
                self.control_format(),
            )),
            // Read the whole batch to check its CRC: a damaged header must not reach a state machine.
            None => BatchHeader::parse(&self.stored_batch(index)?),
        };
        let mut header = parsed.map_err(|error| self.corrupt_entry(index, error.to_string()))?;
        header.base_offset = meta.base_offset;
        header.leader_epoch = LeaderEpoch::from_term(meta.term).unwrap_or(LeaderEpoch::NONE);
        Ok(header)
    }

    /// Returns the record batch of the Raft entry `index`, in its on-disk form. The batch's CRC is checked if it has to
    /// be read from the segment file.
    pub fn stored_batch(&mut self, index: RaftIndex) -> Result<Bytes, StorageError> {
        let (which, number) = self.segment_of_index(index)?;
        let slot = self.slot(which, number)?;
        let offset = slot.base_offset(self.name_of(which).base_offset);
        if let Some(entry) = self.tail.get(index) {
            return Ok(match &entry.body {
                EntryBody::Batch(batch) => {
                    let mut stamped = batch.to_vec();
                    stamped[..16].copy_from_slice(&stamped_prefix(batch, offset, slot.epoch));
                    Bytes::from(stamped)
                }
                EntryBody::Control { ctype, payload } => {
                    encode_control(*ctype, entry.term, index, offset, payload, self.control_format())
                }
            });
        }
        let file = self.file_of(which)?;
        let mut batch = vec![0; slot.batch_bytes as usize];
        let read = file.read_exact_at(&mut batch, u64::from(slot.position));
        read.map_err(StorageError::io_at("read", || self.path_of(which)))?;
        let stamp = stamped_prefix(&batch, offset, slot.epoch);
        let checked = verify_crc(&batch).map_err(|error| error.to_string()).and_then(|()| {
            if batch[..16] == stamp { Ok(()) } else { Err("its offset or epoch does not match the index".to_owned()) }
        });
        match checked {
            Ok(()) => Ok(Bytes::from(batch)),
            Err(detail) => Err(self.corrupt_entry(index, detail)),
        }
    }

    fn corrupt_entry(&mut self, index: RaftIndex, detail: String) -> StorageError {
        match self.segment_of_index(index).and_then(|(which, number)| Ok((which, self.slot(which, number)?))) {
            Ok((which, slot)) => {
                let name = self.name_of(which);
                StorageError::Corrupt {
                    segment: name.log_file(),
                    position: u64::from(slot.position),
                    offset: slot.base_offset(name.base_offset),
                    detail,
                }
            }
            Err(error) => error,
        }
    }

    // ---- lookups: they search the segments, from the first local offset on, and not the archive ----

    /// Finds the first committed local record whose timestamp is at least `timestamp`. The result has the timestamp of
    /// that record. Finding the exact record requires reading and decompressing a batch, so that work is returned as a
    /// job that the caller runs on a thread pool.
    pub fn find_timestamp(&mut self, timestamp: Timestamp) -> Result<Lookup, ReadError> {
        let from = self.first_local_offset();
        let mut spans = Vec::new();
        let first = match self.segment_of_offset(from) {
            Which::Sealed(number) => number,
            Which::Active => self.sealed.len(),
        };
        let segments = (first..self.sealed.len()).map(Which::Sealed).chain([Which::Active]);
        for which in segments.take_while(|which| self.name_of(*which).base_offset < self.high_watermark) {
            let view = self.view(which);
            match which {
                Which::Sealed(number) => {
                    let segment = &self.sealed[number];
                    if segment.max_timestamp < timestamp || segment.records == 0 {
                        continue;
                    }
                    spans.push(Span::Sealed { files: Arc::clone(&segment.files), view });
                    // All batches of this segment are committed, so it contains such a record. Later segments are not
                    // needed.
                    if view.base_offset >= from && view.readable == view.batches {
                        break;
                    }
                }
                Which::Active => {
                    let slots = &mut ActiveSlots(&self.active.slots);
                    if let Some((position, offset)) = view.first_reaching(slots, timestamp, from)? {
                        let end = view.readable_end(slots)?;
                        spans.push(Span::Active { source: self.source_of(which), position, offset, end });
                    }
                }
            }
        }
        if spans.is_empty() {
            return Ok(Lookup::Found(None));
        }
        Ok(Lookup::Ticket(LookupTicket(Question::Timestamp { timestamp, from, spans })))
    }

    /// Finds the committed local record with the highest timestamp. If several records have that
    /// timestamp, finds the first. Records without a timestamp do not count.
    pub fn find_max_timestamp(&self) -> Result<Lookup, ReadError> {
        let from = self.first_local_offset();
        let mut spans = Vec::new();
        for which in (0..self.sealed.len()).map(Which::Sealed).chain([Which::Active]) {
            let view = self.view(which);
            if view.readable == 0 || view.end_offset <= from {
                continue;
            }
            match which {
                Which::Sealed(number) => {
                    let segment = &self.sealed[number];
                    spans.push((segment.max_timestamp, Span::Sealed { files: Arc::clone(&segment.files), view }));
                }
                Which::Active => {
                    let slots = &mut ActiveSlots(&self.active.slots);
                    let limit = slots.slot(view.readable - 1)?.max_timestamp;
                    if let Some((position, offset)) = view.first_reaching(slots, limit, from)? {
                        let end = view.readable_end(slots)?;
                        spans.push((limit, Span::Active { source: self.source_of(which), position, offset, end }));
                    }
                }
            }
        }
        spans.retain(|(limit, _)| *limit > Timestamp::NONE);
        if spans.is_empty() {
            return Ok(Lookup::Found(None));
        }
        Ok(Lookup::Ticket(LookupTicket(Question::MaxTimestamp { from, spans })))
    }

    /// Returns the leader epoch in which `offset` was written; `None` if it is unknown. For the log end offset, returns
    /// the newest epoch.
    pub fn epoch_of_offset(&self, offset: Offset) -> Option<LeaderEpoch> {
        Epochs::at_offset(self.epochs(), offset)
    }

    /// Finds the `n`th record before the offset `to`, which may be at most the high watermark. Control records are not
    /// counted. Returns the first local offset if there are fewer local records. The result has no timestamp.
    pub fn find_records_from_end(&mut self, n: u64, to: Offset) -> Result<Lookup, ReadError> {
        let from = self.first_local_offset();
        let found = |offset| Ok(Lookup::Found(Some(FoundRecord::at(offset))));
        if n == 0 {
            return found(to);
        }
        match self.records_from_end_now(n, to) {
            Ok(offset) => found(offset),
            Err(NoSlot::Failed(error)) => Err(error.into()),
            Err(NoSlot::NotCached) => {
                // Only slots of sealed segments can be missing, so the record lies in a sealed segment.
                let mut segments: Vec<_> = (0..self.sealed.len())
                    .map(|number| (number, self.view(Which::Sealed(number))))
                    .filter(|(_, view)| view.base_offset < to)
                    .map(|(number, view)| (Arc::clone(&self.sealed[number].files), view, self.sealed[number].records))
                    .collect();
                let mut n = n;
                let mut end = to;
                if to > self.active.name.base_offset {
                    n -= self.records_before(to).map_err(ReadError::from)? - self.sealed_records();
                    end = self.active.name.base_offset;
                }
                // Keep only the segments that hold the last `n` records: a log may have thousands.
                let mut held = segments.pop().map_or(Vec::new(), |last| vec![last]);
                let mut records = 0;
                while records < n
                    && let Some(segment) = segments.pop()
                {
                    records += segment.2;
                    held.push(segment);
                }
                held.reverse();
                Ok(Lookup::Ticket(LookupTicket(Question::RecordsFromEnd { n, from, to: end, segments: held })))
            }
        }
    }

    fn records_from_end_now(&mut self, n: u64, to: Offset) -> Result<Offset, NoSlot> {
        let Some(mut before) = self.records_before(to)?.checked_sub(n) else {
            return Ok(self.first_local_offset());
        };
        let mut which = Which::Active;
        for (number, segment) in self.sealed.iter().enumerate() {
            if before < segment.records {
                which = Which::Sealed(number);
                break;
            }
            before -= segment.records;
        }
        let offset = self.count_in(which, |slots, view, batches| view.offset_of_record(slots, before, batches))?;
        Ok(offset.max(self.log_start))
    }

    /// Returns the number of records in sealed segments. Records below the log start are included, control records are
    /// not.
    pub fn sealed_records(&self) -> u64 {
        self.sealed.iter().map(|segment| segment.records).sum()
    }

    /// Counts the records from the offset `from` up to, but not including, `to`. Control records are not counted. Both
    /// offsets must be in the log.
    ///
    /// Never blocks on the disk. If a needed segment index is not in memory, returns an estimate and a job that
    /// computes the exact count. If `from` is offloaded, the catalog supplies the count up to its end. The share of the
    /// object that contains `from` is then always an estimate.
    pub fn records_between(&mut self, from: Offset, to: Offset) -> Result<RecordCount, ReadError> {
        let (archived, from) = match self.catalog.end().filter(|_| from < self.oldest_segment().base_offset) {
            Some(end) if to <= end => return Ok(RecordCount::Exact(self.catalog.records_between(from, to))),
            Some(end) => (self.catalog.records_between(from, end), end),
            None => (0, from),
        };
        let mut before = |offset| match self.records_before(offset) {
            Ok(records) => Ok((records, RecordsBefore::Known(records))),
            Err(NoSlot::NotCached) => Ok((self.records_before_about(offset), self.records_before_later(offset))),
            Err(NoSlot::Failed(error)) => Err(ReadError::from(error)),
        };
        let (until, from) = (before(to)?, before(from)?);
        let about = archived + until.0.saturating_sub(from.0);
        Ok(match (until.1, from.1) {
            (RecordsBefore::Known(_), RecordsBefore::Known(_)) => RecordCount::Exact(about),
            (until, from) => RecordCount::About(about, CountTicket { archived, until, from }),
        })
    }

    /// Returns the offset after the last record between the log start and `offset`; `None` if there is no record.
    /// Control records do not count. Waits for the disk if an index is not cached.
    pub fn records_end_below(&mut self, offset: Offset) -> Result<Option<Offset>, StorageError> {
        let last = match self.segment_of_offset(offset) {
            Which::Sealed(number) => number,
            Which::Active => self.sealed.len(),
        };
        for number in (0..=last).rev() {
            let which = if number == self.sealed.len() { Which::Active } else { Which::Sealed(number) };
            if self.end_offset_of_segment(which) <= self.log_start || offset < self.name_of(which).base_offset {
                break;
            }
            let end = match which {
                Which::Sealed(number) if self.sealed[number].end_offset <= offset => self.records_end(number)?,
                _ => self.with_slots(which, true, |slots, view| view.records_end_below(slots, offset))?,
            };
            if let Some(end) = end {
                return Ok(Some(end).filter(|end| *end > self.log_start));
            }
        }
        Ok(if self.is_offloaded() { self.archived_records_end_below(offset) } else { None })
    }

    /// Returns the offset after the last record of a sealed segment; `None` if the segment has only control batches.
    /// `number` is the segment's position in the list of sealed segments. The first call may wait for the disk.
    fn records_end(&mut self, number: usize) -> Result<Option<Offset>, StorageError> {
        if let Some(end) = self.sealed[number].records_end.get() {
            return Ok(*end);
        }
        let end = self.sealed[number].end_offset;
        let end = self.with_slots(Which::Sealed(number), true, |slots, view| view.records_end_below(slots, end))?;
        Ok(*self.sealed[number].records_end.get_or_init(|| end))
    }

    /// Returns whether a sealed segment has records and all of them are below the log start offset. `number` is the
    /// segment's position in the list of sealed segments. May block on disk I/O if the log start is inside the segment.
    pub(crate) fn is_spent(&mut self, number: usize) -> bool {
        let log_start = self.log_start;
        self.sealed[number].name.base_offset < log_start
            && matches!(self.records_end(number), Ok(Some(end)) if end <= log_start)
    }

    /// Returns the total bytes of the entries `first..=last`, ignoring any that are not in the log. Never blocks on the
    /// disk: if a sealed segment's index is not in memory, uses that segment's average entry size.
    pub fn bytes_between(&mut self, first: RaftIndex, last: RaftIndex) -> u64 {
        let until = self.bytes_before(last.next());
        until.saturating_sub(self.bytes_before(first))
    }

    /// Returns how many bytes opening the log would check after a crash. A sealed segment counts as a whole.
    pub fn bytes_after_checkpoint(&self) -> u64 {
        let first = self.checkpoint.applied.next();
        let covered = first.get().saturating_sub(self.active.name.first_index.get()) as usize;
        let active = self.active.slots.get(covered).map_or(0, |slot| self.active.end - u64::from(slot.position));
        let sealed = self.sealed.iter().rev().take_while(|segment| segment.end_index > first);
        active + sealed.map(|segment| segment.bytes).sum::<u64>()
    }

    /// Returns the total size of the local batches from `offset` to the end of the log. Never blocks on the disk: if a
    /// sealed segment's index is not in memory, assumes that its offsets have equal sizes.
    pub fn bytes_from(&mut self, offset: Offset) -> u64 {
        if offset >= self.end_offset {
            return 0;
        }
        let which = self.segment_of_offset(offset);
        let (view, later) = (self.view(which), self.sealed.iter().rev().take_while(|it| it.end_offset > offset));
        let bytes = later.map(|segment| segment.bytes).sum::<u64>() + self.active.end;
        if offset <= view.base_offset {
            return bytes;
        }
        let offsets = |to: Offset| u128::from(to.get().abs_diff(view.base_offset.get()));
        let share = || (u128::from(view.end) * offsets(offset) / offsets(view.end_offset)) as u64;
        let before = self.with_slots(which, false, |slots, view| Ok(view.batch_of(slots, offset)?.1.position));
        bytes - before.map_or_else(|_| share(), u64::from)
    }

    /// Returns the base offset and Raft index of the batch that contains `offset`, or of the first of the control
    /// batches without an offset before it. A compacted batch has no index. An offset outside of the segments gives
    /// their start or their end. Waits for the disk if an index is not cached.
    pub fn batch_at(&mut self, offset: Offset) -> Result<(Offset, Option<RaftIndex>), StorageError> {
        let offset = offset.max(self.oldest_segment().base_offset);
        if offset >= self.end_offset {
            return Ok((self.end_offset, Some(self.last_index().next())));
        }
        let which = self.segment_of_offset(offset);
        let number = self.with_slots(which, true, |slots, view| view.first_at(slots, offset))?;
        let name = self.name_of(which);
        let index = (!name.is_cleaned()).then(|| name.first_index.plus(number as u64));
        Ok((self.slot(which, number)?.base_offset(name.base_offset), index))
    }

    /// Returns the total size in bytes of the log's entries before the Raft index `index`. The result is an estimate if
    /// the segment's index would have to be read from the disk.
    fn bytes_before(&mut self, index: RaftIndex) -> u64 {
        let index = index.max(self.first_index());
        let Ok((which, number)) = self.segment_of_index(index) else { return self.size_bytes() };
        let earlier = match which {
            Which::Sealed(at) => at,
            Which::Active => self.sealed.len(),
        };
        let earlier: u64 = self.sealed.iter().take(earlier).map(|segment| segment.bytes).sum();
        let view = self.view(which);
        let share = || (u128::from(view.end) * number as u128 / view.batches.max(1) as u128) as u64;
        let within = self.with_slots(which, false, |slots, _| Ok(u64::from(slots.slot(number)?.position)));
        earlier + within.unwrap_or_else(|_| share())
    }

    /// Returns the number of records before `offset`, without control records.
    fn records_before(&mut self, offset: Offset) -> Result<u64, NoSlot> {
        let which = self.segment_of_offset(offset);
        let (in_earlier, in_this) = self.records_of(which);
        if offset >= self.end_offset_of_segment(which) {
            return Ok(in_earlier + in_this);
        }
        Ok(in_earlier + self.count_in(which, |slots, view, batches| view.records_before(slots, offset, batches))?)
    }

    fn records_before_about(&self, offset: Offset) -> u64 {
        let which = self.segment_of_offset(offset);
        let (in_earlier, in_this) = self.records_of(which);
        let (base, end) = (self.name_of(which).base_offset.get(), self.end_offset_of_segment(which).get());
        let share = (offset.get() - base).max(0) as f64 / (end - base).max(1) as f64;
        in_earlier + (in_this as f64 * share.min(1.0)) as u64
    }

    /// Returns a job that counts the records before `offset` exactly, to run on a thread pool.
    fn records_before_later(&self, offset: Offset) -> RecordsBefore {
        let which = self.segment_of_offset(offset);
        let (in_earlier, in_this) = self.records_of(which);
        match which {
            Which::Active => RecordsBefore::Known(in_earlier + in_this),
            Which::Sealed(number) => RecordsBefore::Sealed {
                in_earlier,
                files: Arc::clone(&self.sealed[number].files),
                view: self.view(which),
                offset,
            },
        }
    }

    /// Returns the number of records in all segments before the given segment, and the number of records in the given
    /// segment. Control records are not counted.
    fn records_of(&self, which: Which) -> (u64, u64) {
        match which {
            Which::Active => (self.sealed_records(), self.active.records()),
            Which::Sealed(number) => {
                let earlier = self.sealed.iter().take(number).map(|segment| segment.records).sum();
                (earlier, self.sealed[number].records)
            }
        }
    }

    // ---- segments and slots ----

    fn name_of(&self, which: Which) -> SegmentName {
        match which {
            Which::Sealed(number) => self.sealed[number].name,
            Which::Active => self.active.name,
        }
    }

    fn batches(&self, which: Which) -> usize {
        match which {
            Which::Sealed(number) => self.sealed[number].batches(),
            Which::Active => self.active.slots.len(),
        }
    }

    fn committed_batches(&self, which: Which) -> usize {
        let committed = self.committed.next().get().saturating_sub(self.name_of(which).first_index.get());
        self.batches(which).min(committed as usize)
    }

    fn end_offset_of_segment(&self, which: Which) -> Offset {
        match which {
            Which::Sealed(number) => self.sealed[number].end_offset,
            Which::Active => self.end_offset,
        }
    }

    fn path_of(&self, which: Which) -> PathBuf {
        self.name_of(which).log_path(&self.dir)
    }

    fn file_of(&mut self, which: Which) -> Result<Arc<dyn DiskFile>, StorageError> {
        let number = match which {
            Which::Active => return Ok(Arc::clone(&self.active.log)),
            Which::Sealed(number) => number,
        };
        self.sealed[number].files.log()
    }

    /// Returns the segment that contains `offset`. If no segment contains it, returns the nearest one.
    pub(crate) fn segment_of_offset(&self, offset: Offset) -> Which {
        if offset >= self.active.name.base_offset || self.sealed.is_empty() {
            return Which::Active;
        }
        let after = self.sealed.partition_point(|segment| segment.name.base_offset <= offset);
        Which::Sealed(after.saturating_sub(1))
    }

    pub(crate) fn segment_of_index(&self, index: RaftIndex) -> Result<(Which, usize), StorageError> {
        let (first, last) = (self.first_index(), self.last_index());
        if index < first || index > last {
            return Err(StorageError::NoEntry { index, first, last });
        }
        let which = if index >= self.active.name.first_index {
            Which::Active
        } else {
            Which::Sealed(self.sealed.partition_point(|segment| segment.name.first_index <= index) - 1)
        };
        Ok((which, (index.get() - self.name_of(which).first_index.get()) as usize))
    }

    pub(crate) fn view(&self, which: Which) -> View {
        let end = match which {
            Which::Sealed(number) => self.sealed[number].bytes,
            Which::Active => self.active.end,
        };
        View {
            base_offset: self.name_of(which).base_offset,
            batches: self.batches(which),
            readable: self.committed_batches(which),
            end_offset: self.end_offset_of_segment(which),
            end,
        }
    }

    /// Calls the closure `ask` with the index of the segment `which`. The index has one entry per batch.
    ///
    /// If `waits` is false, lookups in the index never read the disk. They fail with `NoSlot::NotCached` if they need
    /// an index block that is neither in memory nor in the page cache.
    fn with_slots<T>(
        &mut self,
        which: Which,
        waits: bool,
        ask: impl FnOnce(&mut dyn Slots, &View) -> Result<T, NoSlot>,
    ) -> Result<T, NoSlot> {
        let view = self.view(which);
        match which {
            Which::Active => ask(&mut ActiveSlots(&self.active.slots), &view),
            Which::Sealed(number) => {
                let files = &self.sealed[number].files;
                ask(&mut KeptSlots { kept: &mut self.index_blocks, files, waits }, &view)
            }
        }
    }

    /// Like [`Self::with_slots`] without waiting, for a count of records. The count may need a thinned batch. In a
    /// sealed segment, that is left to a job. The active segment has such batches only in a mirror, and reads them at
    /// once, because no job can use its index.
    fn count_in<T>(
        &mut self,
        which: Which,
        ask: impl FnOnce(&mut dyn Slots, &View, Option<&dyn Batches>) -> Result<T, NoSlot>,
    ) -> Result<T, NoSlot> {
        if which != Which::Active {
            return self.with_slots(which, false, |slots, view| ask(slots, view, None));
        }
        let batches = ActiveBatches { file: &*self.active.log, name: self.active.name, dir: &self.dir };
        ask(&mut ActiveSlots(&self.active.slots), &self.view(which), Some(&batches))
    }

    /// Returns the segment index's entry for the batch at position `number` in the given segment. Waits for the disk if
    /// necessary.
    fn slot(&mut self, which: Which, number: usize) -> Result<Slot, StorageError> {
        Ok(self.with_slots(which, true, |slots, _| slots.slot(number))?)
    }

    /// Returns all entries of the newest sealed segment's index, one per batch. Called when that segment is about to
    /// become the active segment again.
    pub(crate) fn all_slots_of_newest_sealed(&mut self) -> Result<Vec<Slot>, StorageError> {
        let Some(number) = self.sealed.len().checked_sub(1) else { return Ok(Vec::new()) };
        let batches = self.sealed[number].batches();
        let all = |slots: &mut dyn Slots, _: &View| (0..batches).map(|number| slots.slot(number)).collect();
        Ok(self.with_slots(Which::Sealed(number), true, all)?)
    }
}
