//! Results of log reads and offset lookups. A result is either ready, or a "ticket": a deferred disk read that the
//! caller runs on a thread pool.

pub(crate) mod archived;
pub(crate) mod excerpt;
mod hidden;
pub(crate) mod lookup;
pub mod range;
pub(crate) mod visible_records;

use std::cmp::Reverse;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::{split_batches, verify_crc};
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchError, BatchHeader, HEADER_BYTES, LeaderEpoch, Offset, RaftIndex, Timestamp};

use self::archived::ArchivedRead;
use self::hidden::Hidden;
use crate::disk::DiskFile;
use crate::error::ReadError;
use crate::segment::DECOMPRESSED_BYTES_MAX;
use crate::segment::segment_name::SegmentName;
use crate::segment::slots::{Extent, SealedFiles, Slots, View, WaitingSlots};
use crate::testing::injected_bugs::{Bug, is_injected};

/// Result of [`Log::read`](crate::log::Log::read).
#[derive(Debug)]
pub enum Read {
    /// The read is complete. Holds the whole record batches that were read. Holds no batches if the read began at the
    /// high watermark.
    Bytes(ReadBytes),
    /// The bytes are not in the page cache, or copying them would hold up small writes. The variant holds a deferred
    /// read, which the caller must run on a thread pool.
    Ticket(ReadTicket),
    /// The segment is offloaded. The caller must load the batches from the archive.
    Archived(Box<ArchivedRead>),
}

/// Result of a lookup of an offset, by timestamp or by number of records.
#[derive(Debug)]
pub enum Lookup {
    /// The offset lookup is complete. Holds the matching record, or `None` if no record matches.
    Found(Option<FoundRecord>),
    /// The lookup is deferred because it must read from the disk, possibly a large amount of data. The caller must run
    /// the enclosed `LookupTicket` on the thread pool for reads.
    Ticket(LookupTicket),
}

/// A record that a lookup has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    /// Offset of the record.
    pub offset: Offset,
    /// Timestamp of the record; [`Timestamp::NONE`] if the lookup was not by timestamp.
    pub timestamp: Timestamp,
    /// Leader epoch of the record's batch; [`LeaderEpoch::NONE`] if the lookup was not by timestamp.
    pub epoch: LeaderEpoch,
}

impl FoundRecord {
    pub(crate) fn at(offset: Offset) -> Self {
        Self { offset, timestamp: Timestamp::NONE, epoch: LeaderEpoch::NONE }
    }
}

/// Committed batches of one segment, as read from the log.
#[derive(Clone, Debug)]
pub struct ReadBytes {
    /// The bytes of the batches. Each chunk contains whole batches. The first batch may begin before the requested
    /// offset.
    pub chunks: Vec<Bytes>,
    /// Base offset of the first record batch that the log read returned.
    pub first: Offset,
    /// Offset after the last record batch that the log read returned. The next read continues at this offset.
    pub next: Offset,
    place: FilePosition,
    /// Whether the thread that read the batches has found all their CRCs right. The next verification relies on it.
    has_right_crcs: bool,
}

/// Position of bytes in a segment's file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FilePosition {
    pub(crate) segment: SegmentName,
    pub(crate) position: u64,
}

impl ReadBytes {
    pub(crate) fn new(chunks: Vec<Bytes>, first: Offset, next: Offset, place: FilePosition) -> Self {
        Self { chunks, first, next, place, has_right_crcs: false }
    }

    /// Wraps batches that are in no local segment, such as those from the archive. A [`ReadError::Corrupt`] of their
    /// [`Self::verify`] names no segment that exists.
    pub fn archived(chunks: Vec<Bytes>, first: Offset, next: Offset) -> Self {
        let segment = SegmentName::of_raft(first, RaftIndex::new(0));
        Self::new(chunks, first, next, FilePosition { segment, position: 0 })
    }

    pub(crate) fn of_extent(segment: SegmentName, extent: Extent, bytes: Bytes) -> Self {
        Self::new(vec![bytes], extent.first, extent.next, FilePosition { segment, position: extent.position })
    }

    /// Returns the total size in bytes of the record batches that were read.
    pub fn len(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
    }

    /// Returns whether the read returned no batches, which happens if it started at the high watermark.
    pub fn is_empty(&self) -> bool {
        self.chunks.iter().all(Bytes::is_empty)
    }

    /// Checks every batch's CRC, and that offsets are continuous from `first` to `next`. Removes control batches that
    /// take no offset, and replaces each run of `Deliveries` entries by one control batch, as readers must not get them.
    ///
    /// This reads all bytes, so do not call it on the thread that owns the log. Fails with [`ReadError::Corrupt`] if a
    /// check fails.
    pub fn verify(&mut self) -> Result<(), ReadError> {
        self.verify_hiding(Hidden::is_deliveries)
    }

    /// Like [`Self::verify`], but keeps every batch that takes an offset as it is stored.
    pub(crate) fn verify_for_copy(&mut self) -> Result<(), ReadError> {
        self.verify_hiding(|_, _| false)
    }

    fn verify_hiding(&mut self, is_hidden: impl Fn(&BatchHeader, &[u8]) -> bool) -> Result<(), ReadError> {
        let mut position = self.place.position;
        let mut offset = self.first;
        let mut hidden = Hidden::default();
        let has_right_crcs = std::mem::take(&mut self.has_right_crcs);
        for (number, chunk) in self.chunks.iter().enumerate() {
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let checked = BatchHeader::parse(rest)
                    .and_then(|header| match has_right_crcs && header.total_bytes() <= rest.len() {
                        true => Ok(header),
                        false => verify_crc(rest).map(|()| header),
                    })
                    .map_err(|error| error.to_string())
                    .and_then(|header| match header.base_offset {
                        found if found == offset => Ok(header),
                        found => Err(format!("a batch with base offset {found}")),
                    });
                let header = checked.map_err(|detail| self.corrupt(position, offset, detail))?;
                // The batch is complete, or the check above has failed.
                let (batch, later) = rest.split_at(header.total_bytes());
                if (!header.takes_offsets() || is_hidden(&header, batch)) && !is_injected(Bug::GiveControlBatches) {
                    hidden.add(number, chunk.len() - rest.len(), &header);
                }
                rest = later;
                position += header.total_bytes() as u64;
                offset = header.next_offset();
            }
        }
        if offset != self.next {
            return Err(self.corrupt(position, offset, "batches are missing".to_owned()));
        }
        hidden.remove_from(&mut self.chunks);
        self.chunks.retain(|chunk| !chunk.is_empty());
        Ok(())
    }

    fn corrupt(&self, position: u64, offset: Offset, detail: String) -> ReadError {
        ReadError::Corrupt { segment: self.place.segment.log_file(), position, offset, detail }
    }
}

/// A deferred log read, to run on a thread pool. It is safe to run even if the log has changed since, but fails if the
/// data was deleted.
#[derive(Debug)]
pub struct ReadTicket(Ticket);

#[derive(Debug)]
enum Ticket {
    /// A read at a known position in the segment file.
    Bytes { source: Source, extent: Extent },
    /// Look up the position of the requested batches in the segment's index, then read them.
    Search { files: Arc<SealedFiles>, view: View, from: Offset, bytes_max: usize, below: Offset },
}

/// The file from which batches are read: that of a sealed segment, or that of the active segment.
#[derive(Clone, Debug)]
pub(crate) enum Source {
    Sealed(Arc<SealedFiles>),
    Active { name: SegmentName, dir: Arc<Path>, file: Arc<dyn DiskFile> },
}

impl Source {
    fn name(&self) -> SegmentName {
        match self {
            Self::Sealed(files) => files.name,
            Self::Active { name, .. } => *name,
        }
    }

    fn path(&self) -> PathBuf {
        match self {
            Self::Sealed(files) => files.log_path(),
            Self::Active { name, dir, .. } => name.log_path(dir),
        }
    }

    pub(crate) fn file(&self) -> Result<Arc<dyn DiskFile>, ReadError> {
        match self {
            Self::Sealed(files) => files.log().map_err(ReadError::from),
            Self::Active { file, .. } => Ok(Arc::clone(file)),
        }
    }

    fn file_now(&self) -> Option<Arc<dyn DiskFile>> {
        match self {
            Self::Sealed(files) => files.log_now(),
            Self::Active { file, .. } => Some(Arc::clone(file)),
        }
    }

    pub(crate) fn read(
        &self,
        file: &dyn DiskFile,
        buffer: &mut [u8],
        position: u64,
        offset: Offset,
    ) -> Result<(), ReadError> {
        file.read_exact_yielding(buffer, position).map_err(|source| match source.kind() {
            io::ErrorKind::UnexpectedEof => self.corrupt(position, offset, "the file ends too early".to_owned()),
            _ => ReadError::Io { path: self.path(), source },
        })
    }

    pub(crate) fn corrupt(&self, position: u64, offset: Offset, detail: String) -> ReadError {
        ReadError::Corrupt { segment: self.name().log_file(), position, offset, detail }
    }
}

impl ReadTicket {
    pub(crate) fn search(files: Arc<SealedFiles>, view: View, from: Offset, bytes_max: usize, below: Offset) -> Self {
        Self(Ticket::Search { files, view, from, bytes_max, below })
    }

    pub(crate) fn extent(source: Source, extent: Extent) -> Self {
        Self(Ticket::Bytes { source, extent })
    }

    /// Returns an upper bound for this deferred log read: every batch that the read can return starts below this
    /// offset.
    pub fn end_offset_max(&self) -> Offset {
        match &self.0 {
            Ticket::Bytes { extent, .. } => extent.next,
            Ticket::Search { view, below, .. } => view.end_offset.min(*below),
        }
    }

    /// Performs this deferred log read and returns the batches. Blocks on disk I/O.
    pub fn run(self) -> Result<ReadBytes, ReadError> {
        let (source, extent) = match self.0 {
            Ticket::Bytes { source, extent } => (source, extent),
            Ticket::Search { files, view, from, bytes_max, below } => {
                let extent = view.extent(&mut WaitingSlots::of(&files), from, bytes_max, below)?;
                (Source::Sealed(files), extent)
            }
        };
        let file = source.file()?;
        if let Some(bytes) = file.read_directly(extent.position, extent.bytes) {
            // Small writes need the caller's thread, so this one checks the CRCs. The caller finds any damage again.
            let is_right = |(_, batch): (BatchHeader, Bytes)| verify_crc(&batch).is_ok();
            let has_right_crcs = split_batches(bytes.clone()).all(|split| split.is_ok_and(is_right));
            return Ok(ReadBytes { has_right_crcs, ..ReadBytes::of_extent(source.name(), extent, bytes) });
        }
        let mut buffer = vec![0; extent.bytes];
        source.read(&*file, &mut buffer, extent.position, extent.first)?;
        Ok(ReadBytes::of_extent(source.name(), extent, Bytes::from(buffer)))
    }
}

/// Reads the byte range `extent` of a segment if it is in the page cache. Otherwise returns a deferred read, as
/// it does for a large range while small writes come first.
pub(crate) fn read_now(source: Source, extent: Extent) -> Read {
    if let Some(file) = source.file_now().filter(|file| !file.must_yield(extent.bytes)) {
        let mut buffer = vec![0; extent.bytes];
        if matches!(file.read_at_nowait(&mut buffer, extent.position), Ok(Some(read)) if read == extent.bytes) {
            return Read::Bytes(ReadBytes::of_extent(source.name(), extent, Bytes::from(buffer)));
        }
    }
    // Not cached, or an error. The ticket waits for the disk and reports errors.
    Read::Ticket(ReadTicket(Ticket::Bytes { source, extent }))
}

/// A deferred offset lookup, to run on a thread pool. It is safe to run even if the log has changed since, but fails if
/// the data was deleted.
#[derive(Debug)]
pub struct LookupTicket(pub(crate) Question);

#[derive(Debug)]
pub(crate) enum Question {
    /// Find the first record that has an offset of at least `from` and a timestamp of at least `timestamp`. `spans`
    /// lists the parts of segments to search.
    Timestamp { timestamp: Timestamp, from: Offset, spans: Vec<Span> },
    /// Among the records from offset `from` on, find the one with the highest timestamp (the first, if several tie).
    /// `spans` lists the segment ranges to search, each with an upper bound on its timestamps.
    MaxTimestamp { from: Offset, spans: Vec<(Timestamp, Span)> },
    /// Find the `n`th record before the offset `to`, counting backwards. The search stops at the offset `from`. Control
    /// records are not counted. `segments` lists the sealed segments to search, each with its number of records. `to`
    /// lies in the last of these segments, or at its end.
    RecordsFromEnd { n: u64, from: Offset, to: Offset, segments: Vec<(Arc<SealedFiles>, View, u64)> },
}

/// Part of a segment to search for a timestamp.
#[derive(Debug)]
pub(crate) enum Span {
    /// A sealed segment. The search uses the segment's index to skip batches whose timestamps are too early.
    Sealed { files: Arc<SealedFiles>, view: View },
    /// The active segment, from byte `position` to byte `end`, where the committed batches end. `offset` is the base
    /// offset of the batch at `position`.
    Active { source: Source, position: u64, offset: Offset, end: u64 },
}

impl LookupTicket {
    /// Performs this deferred offset lookup. Blocks on disk I/O.
    pub fn run(self) -> Result<Option<FoundRecord>, ReadError> {
        match self.0 {
            Question::Timestamp { timestamp, from, spans } => {
                for span in spans {
                    if let Some(scan) = span.scan(timestamp, from)?
                        && let Some(found) = scan.first_record(timestamp)?
                    {
                        return Ok(Some(found));
                    }
                }
                Ok(None)
            }
            Question::MaxTimestamp { from, mut spans } => {
                // The first span has the record, unless its highest timestamp is deleted or not committed.
                spans.sort_by_key(|(limit, _)| Reverse(*limit));
                let mut best: Option<FoundRecord> = None;
                for (mut limit, span) in spans {
                    if best.is_some_and(|best| best.timestamp > limit) {
                        break;
                    }
                    if let Span::Sealed { files, view } = &span {
                        limit = WaitingSlots::of(files).slot(view.readable - 1)?.max_timestamp;
                    }
                    let Some(scan) = span.scan(limit, from)? else { continue };
                    let found = scan.latest_record(limit)?;
                    best = best.into_iter().chain(found).min_by_key(latest_first);
                }
                Ok(best)
            }
            Question::RecordsFromEnd { n, from, to, segments } => {
                let mut before = 0;
                if let Some(((files, view, _), earlier)) = segments.split_last() {
                    before = earlier.iter().map(|(_, _, records)| records).sum::<u64>();
                    before += view.records_before(&mut WaitingSlots::of(files), to, Some(files))?;
                }
                let Some(mut before) = before.checked_sub(n) else { return Ok(Some(FoundRecord::at(from))) };
                for (files, view, records) in &segments {
                    if before < *records {
                        let offset = view.offset_of_record(&mut WaitingSlots::of(files), before, Some(files))?;
                        return Ok(Some(FoundRecord::at(offset.max(from))));
                    }
                    before -= records;
                }
                Ok(Some(FoundRecord::at(to)))
            }
        }
    }
}

/// Number of records between two offsets, without control records.
#[derive(Debug)]
pub enum RecordCount {
    /// The exact number of records in the requested offset range. No disk read was needed to count them.
    Exact(u64),
    /// An estimate of the number of records, and a job that computes the exact number. Returned if a segment's index is
    /// not in memory. The estimate assumes that the segment's records are spread evenly over its offsets.
    About(u64, CountTicket),
}

impl RecordCount {
    /// Returns the exact number of records. If only an estimate is known so far, blocks on disk I/O to count them.
    pub fn wait(self) -> Result<u64, ReadError> {
        match self {
            Self::Exact(records) => Ok(records),
            Self::About(_, ticket) => ticket.run(),
        }
    }
}

/// Job that counts the records between two offsets, to run on a thread pool. It is safe to run even if the log has
/// changed since.
#[derive(Debug)]
pub struct CountTicket {
    /// Number of records that the catalog has counted. They lie before `from`.
    pub(crate) archived: u64,
    pub(crate) until: RecordsBefore,
    pub(crate) from: RecordsBefore,
}

/// Number of records in a log before a given offset. Control records are not counted.
#[derive(Debug)]
pub(crate) enum RecordsBefore {
    Known(u64),
    /// An incomplete count of the records before `offset`, which lies in a sealed segment. `in_earlier` is the number
    /// of records in all earlier segments. The sealed segment's own records before `offset` must still be added. That
    /// requires reading the segment's index.
    Sealed {
        in_earlier: u64,
        files: Arc<SealedFiles>,
        view: View,
        offset: Offset,
    },
}

impl CountTicket {
    /// Returns the exact number of records in the offset range for which this ticket was created. Blocks on disk I/O.
    pub fn run(self) -> Result<u64, ReadError> {
        Ok(self.archived + self.until.count()?.saturating_sub(self.from.count()?))
    }
}

impl RecordsBefore {
    fn count(self) -> Result<u64, ReadError> {
        match self {
            Self::Known(records) => Ok(records),
            Self::Sealed { in_earlier, files, view, offset } => {
                Ok(in_earlier + view.records_before(&mut WaitingSlots::of(&files), offset, Some(&files))?)
            }
        }
    }
}

/// Sort key that puts the highest timestamp first, and the lowest offset among equal timestamps.
fn latest_first(record: &FoundRecord) -> (Reverse<Timestamp>, Offset) {
    (Reverse(record.timestamp), record.offset)
}

impl Span {
    /// Starts a timestamp search in this part of a segment, at the first batch that may have a record at or after
    /// `timestamp`. The search ignores records below the offset `from`. Returns `None` if there is no such batch.
    fn scan(self, timestamp: Timestamp, from: Offset) -> Result<Option<Scan>, ReadError> {
        let (source, position, offset, end) = match self {
            Self::Active { source, position, offset, end } => (source, position, offset, end),
            Self::Sealed { files, view } => {
                let slots = &mut WaitingSlots::of(&files);
                let Some((position, offset)) = view.first_reaching(slots, timestamp, from)? else { return Ok(None) };
                let end = view.readable_end(slots)?;
                (Source::Sealed(files), position, offset, end)
            }
        };
        Ok(Some(Scan { file: source.file()?, source, position, offset, end, from }))
    }
}

/// State of a search for a record by timestamp, within a byte range of one segment file. For batches that cannot match,
/// only the header is read.
struct Scan {
    source: Source,
    file: Arc<dyn DiskFile>,
    position: u64,
    /// Base offset of the next batch to scan, which begins at the byte `position` of the segment file.
    offset: Offset,
    end: u64,
    /// Lowest offset to consider. The search ignores earlier records.
    from: Offset,
}

impl Scan {
    /// Returns the first record whose timestamp is at least `timestamp`.
    fn first_record(mut self, timestamp: Timestamp) -> Result<Option<FoundRecord>, ReadError> {
        while let Some((position, header)) = self.next_batch()? {
            if header.max_timestamp >= timestamp
                && let Some(found) = self.records(position, &header)?.into_iter().find(|it| it.timestamp >= timestamp)
            {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Returns the record with the highest timestamp, or the first such record if several tie. `limit` is a known upper
    /// bound on the timestamps, so the scan stops early on reaching it.
    fn latest_record(mut self, limit: Timestamp) -> Result<Option<FoundRecord>, ReadError> {
        let (mut highest, mut batch) = (Timestamp::NONE, None);
        while highest < limit
            && let Some((position, header)) = self.next_batch()?
        {
            let timestamp = if header.base_offset < self.from {
                // The timestamp in the header may belong to a deleted record.
                self.records(position, &header)?.iter().map(|it| it.timestamp).max().unwrap_or(Timestamp::NONE)
            } else {
                header.max_timestamp
            };
            if timestamp > highest {
                (highest, batch) = (timestamp, Some((position, header)));
            }
        }
        let Some((position, header)) = batch else { return Ok(None) };
        Ok(self.records(position, &header)?.into_iter().min_by_key(latest_first))
    }

    /// Returns the byte position and header of the next data batch, skipping batches that lie entirely below the scan's
    /// start offset.
    fn next_batch(&mut self) -> Result<Option<(u64, BatchHeader)>, ReadError> {
        while self.position < self.end {
            let (position, offset) = (self.position, self.offset);
            let mut head = [0; HEADER_BYTES];
            self.source.read(&*self.file, &mut head, position, offset)?;
            let corrupt = |detail| self.source.corrupt(position, offset, detail);
            let header = BatchHeader::parse(&head).map_err(|error| corrupt(error.to_string()))?;
            let bytes = header.total_bytes() as u64;
            if header.base_offset != offset || bytes > self.end - position {
                return Err(corrupt(format!("a batch with base offset {} and {bytes} bytes", header.base_offset)));
            }
            (self.position, self.offset) = (position + bytes, header.next_offset());
            if self.offset > self.from && !header.attributes.is_control() {
                return Ok(Some((position, header)));
            }
        }
        Ok(None)
    }

    /// Reads the batch at byte `position` of the segment, and returns its records, except those before the scan's start
    /// offset.
    fn records(&self, position: u64, header: &BatchHeader) -> Result<Vec<FoundRecord>, ReadError> {
        let corrupt = |error: BatchError| self.source.corrupt(position, header.base_offset, error.to_string());
        let mut batch = vec![0; header.total_bytes()];
        self.source.read(&*self.file, &mut batch, position, header.base_offset)?;
        verify_crc(&batch).map_err(corrupt)?;
        let mut found = Vec::new();
        for record in records(Bytes::from(batch), DECOMPRESSED_BYTES_MAX).map_err(corrupt)? {
            let record = record.map_err(corrupt)?;
            if record.offset >= self.from {
                let epoch = header.leader_epoch;
                found.push(FoundRecord { offset: record.offset, timestamp: record.timestamp, epoch });
            }
        }
        Ok(found)
    }
}
