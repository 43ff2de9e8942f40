//! Reads and decodes ranges of log entries that are sent to a lagging replica.
//!
//! One entry is exactly one stored batch, and its bytes are the same on every replica. So a range is sent as it is
//! stored in the file. The sender validates the range first, so that damage does not spread, and the receiver validates
//! it again.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::{split_batches, verify_crc};
use flowstone_protocol::control::{ControlFormat, decode_control, encode_control};
use flowstone_protocol::{BatchHeader, LeaderEpoch, Offset, RaftIndex, Timestamp};

use crate::checkpoint::EpochStart;
use crate::error::{ReadError, StorageError};
use crate::log::{Appended, EntryBody, Log, LogEntry};
use crate::read::Source;
use crate::read::lookup::Which;
use crate::segment::slots::{ActiveSlots, SealedFiles, Slots, View, WaitingSlots};

/// Consecutive Raft entries read from a log, each as one CRC-checked record batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// Raft index of the first log entry in this range.
    pub first: RaftIndex,
    /// The range's record batches, concatenated, with base offsets and leader epochs already set. There is at least one
    /// batch.
    pub bytes: Bytes,
    /// Raft index after the last entry in this range. A further read continues there.
    pub next: RaftIndex,
}

/// Deferred read of a range of log entries, to run on a thread pool. It is safe to run after the log has changed: if
/// the entries were deleted or overwritten, the read fails.
#[derive(Debug)]
pub struct RangeTicket {
    place: RangePlace,
    first: RaftIndex,
    /// Leader epochs of the entries to read, beginning with the epoch of the first entry.
    epochs: Box<[EpochStart]>,
}

#[derive(Debug)]
enum RangePlace {
    /// The batches to read are in a sealed segment. Looking up their position in the segment's index may block, so the
    /// lookup is deferred until the read runs on a thread pool.
    Sealed { files: Arc<SealedFiles>, view: View, numbers: std::ops::Range<usize>, bytes_max: usize },
    /// The batches to read are in the active segment. That segment may change before the read runs on a thread pool, so
    /// their position in the file is looked up in advance.
    Active { source: Source, extent: RangeExtent },
}

/// Position and size of a sequence of consecutive batches in a segment file.
#[derive(Clone, Copy, Debug)]
struct RangeExtent {
    position: u64,
    bytes: usize,
    batches: usize,
    first_offset: Offset,
}

impl RangeExtent {
    /// Finds the byte range of consecutive batches in a segment file. `numbers` selects the batches by their ordinal
    /// within the segment. Includes as many as fit in `bytes_max`, but at least one.
    fn find(
        slots: &mut dyn Slots,
        view: &View,
        numbers: &std::ops::Range<usize>,
        bytes_max: usize,
    ) -> Result<Self, StorageError> {
        let first = slots.slot(numbers.start)?;
        let position = u64::from(first.position);
        let limit = position.saturating_add(bytes_max as u64);
        let end = View::search(slots, numbers.start + 1, numbers.end, |slot| slot.end_position() <= limit)?;
        let bytes = (slots.slot(end - 1)?.end_position() - position) as usize;
        let first_offset = first.base_offset(view.base_offset);
        Ok(Self { position, bytes, batches: end - numbers.start, first_offset })
    }
}

impl Log {
    /// Prepares a deferred read of the entries `first..=last`, without accessing the disk. The read returns at least
    /// one batch and stops at `max_bytes` or at the end of the segment. Continue at [`Range::next`].
    ///
    /// Only a leader may send entries above [`Self::committed_index`]; other replicas may send only committed ones.
    /// Fails with [`StorageError::NoEntry`] if `first` is not in the log (any more), or if `last` is not written yet.
    pub fn range(&self, first: RaftIndex, last: RaftIndex, max_bytes: usize) -> Result<RangeTicket, StorageError> {
        if last < first || last > self.last_index() {
            return Err(StorageError::NoEntry { index: last, first: self.first_index(), last: self.last_index() });
        }
        let (which, number) = self.segment_of_index(first)?;
        let view = self.view(which);
        let after_last = number + (last.get() - first.get()) as usize + 1;
        let numbers = number..after_last.min(view.batches);
        let place = match which {
            Which::Sealed(at) => {
                let files = Arc::clone(&self.sealed[at].files);
                RangePlace::Sealed { files, view, numbers, bytes_max: max_bytes }
            }
            Which::Active => {
                let extent = RangeExtent::find(&mut ActiveSlots(&self.active.slots), &view, &numbers, max_bytes)?;
                RangePlace::Active { source: self.source_of(which), extent }
            }
        };
        let kept_from = self.epochs.partition_point(|start| start.index <= first).saturating_sub(1);
        let epochs = self.epochs[kept_from..].iter().copied().take_while(|start| start.index <= last).collect();
        Ok(RangeTicket { place, first, epochs })
    }

    /// Appends raw batches read from another replica's log by [`RangeTicket::run`]. Decodes them and passes them to
    /// [`Self::append_stamped`].
    ///
    /// Fails with [`StorageError::Refused`] if a batch has an unexpected offset or a wrong CRC, or is incomplete.
    /// Nothing is written in that case.
    pub fn append_copied(&mut self, batches: Bytes, now: Timestamp) -> Result<Vec<Appended>, StorageError> {
        let first = self.last_index().next();
        let offset = BatchHeader::parse(&batches)
            .map_err(|error| StorageError::Refused { index: first, detail: error.to_string() })?
            .base_offset;
        if offset != self.end_offset {
            let detail = format!("it has offset {offset}, expected {}", self.end_offset);
            return Err(StorageError::Refused { index: first, detail });
        }
        let entries = entries_of(batches, first, true, Some(self.control_format()))?;
        self.append_stamped(&entries, now)
    }
}

impl RangeTicket {
    /// Reads this range of log entries from the segment file, and validates its batches. Blocks on disk I/O.
    pub fn run(self) -> Result<Range, ReadError> {
        let Self { place, first, epochs } = self;
        let (source, extent) = match place {
            RangePlace::Active { source, extent } => (source, extent),
            RangePlace::Sealed { files, view, numbers, bytes_max } => {
                let extent = RangeExtent::find(&mut WaitingSlots::of(&files), &view, &numbers, bytes_max)?;
                (Source::Sealed(files), extent)
            }
        };
        let file = source.file()?;
        let bytes = match file.read_directly(extent.position, extent.bytes) {
            Some(bytes) => bytes,
            None => {
                let mut buffer = vec![0; extent.bytes];
                source.read(&*file, &mut buffer, extent.position, extent.first_offset)?;
                Bytes::from(buffer)
            }
        };
        let range = Range { first, bytes, next: first.plus(extent.batches as u64) };
        range
            .check(&epochs, extent.first_offset)
            .map_err(|(at, offset, detail)| source.corrupt(extent.position + at as u64, offset, detail))?;
        Ok(range)
    }

    /// Reads and validates the range, and returns it as Raft entries for the leader to send to a follower. Blocks on
    /// disk I/O.
    pub fn run_entries(self) -> Result<Vec<LogEntry>, ReadError> {
        let range = self.run()?;
        // The bytes were checked just now. If they are no entries, a newer version wrote them, or there is a bug.
        let entries = entries_of(range.bytes, range.first, false, None);
        entries.map_err(|error| ReadError::from(StorageError::from(error)))
    }
}

impl Range {
    /// Checks that every batch of this range is complete and has the expected offset and leader epoch. The first batch
    /// must begin at `first_offset`, and `epochs` lists where each epoch begins. The error has the byte position and
    /// offset of the first wrong batch, and a description of the problem.
    fn check(&self, epochs: &[EpochStart], first_offset: Offset) -> Result<(), (usize, Offset, String)> {
        let (mut at, mut offset, mut index) = (0, first_offset, self.first);
        while at < self.bytes.len() {
            let batch = &self.bytes[at..];
            let checked = BatchHeader::parse(batch).and_then(|header| verify_crc(batch).map(|()| header));
            let header = checked.map_err(|error| (at, offset, error.to_string()))?;
            let epoch = epochs.iter().rev().find(|start| start.index <= index).map(|start| start.epoch);
            if header.base_offset != offset || epoch.is_some_and(|epoch| epoch != header.leader_epoch) {
                let detail = format!(
                    "an unexpected batch with base offset {}, epoch {}",
                    header.base_offset, header.leader_epoch
                );
                return Err((at, offset, detail));
            }
            at += header.total_bytes();
            offset = header.next_offset();
            index = index.next();
        }
        if index == self.next { Ok(()) } else { Err((at, offset, "batches are missing".to_owned())) }
    }
}

/// Error for a stored batch that is not a valid log entry at the expected index.
#[derive(Debug)]
struct NotAnEntry {
    index: RaftIndex,
    detail: String,
}

impl From<NotAnEntry> for StorageError {
    fn from(NotAnEntry { index, detail }: NotAnEntry) -> Self {
        Self::Refused { index, detail }
    }
}

impl LogEntry {
    /// Decodes stored batches into log entries. The first entry gets the Raft index `first`. Checks every CRC, and that
    /// offsets and epochs continue from one batch to the next. The entries share the memory of `batches`; no data is
    /// copied.
    ///
    /// Fails with [`StorageError::Refused`] if a batch is invalid.
    pub fn decode_range(batches: Bytes, first: RaftIndex) -> Result<Vec<Self>, StorageError> {
        Ok(entries_of(batches, first, true, None)?)
    }
}

/// Decodes stored batches to log entries. If `format` is given, control batches in another format are refused.
fn entries_of(
    batches: Bytes,
    first: RaftIndex,
    check_crc: bool,
    format: Option<ControlFormat>,
) -> Result<Vec<LogEntry>, NotAnEntry> {
    let mut entries = Vec::new();
    let mut index = first;
    let mut behind: Option<(Offset, LeaderEpoch)> = None;
    for split in split_batches(batches) {
        let refused = |detail: String| NotAnEntry { index, detail };
        let (header, batch) = split.map_err(|error| refused(error.to_string()))?;
        if check_crc {
            verify_crc(&batch).map_err(|error| refused(error.to_string()))?;
        }
        if let Some((offset, epoch)) = behind
            && (header.base_offset != offset || header.leader_epoch < epoch)
        {
            return Err(refused(format!(
                "it has offset {} and epoch {}, expected offset {offset} and at least epoch {epoch}",
                header.base_offset, header.leader_epoch
            )));
        }
        behind = Some((header.next_offset(), header.leader_epoch));
        let Some(term) = header.leader_epoch.term() else {
            return Err(refused("its epoch is negative".to_owned()));
        };
        let body = if header.attributes.is_own_control() {
            let record = decode_control(&batch).map_err(|error| refused(error.to_string()))?;
            // The batch will be encoded again from type and payload. That must give the same bytes, including entry and
            // offset.
            let (ctype, format) = (record.ctype, format.unwrap_or(record.format));
            if encode_control(ctype, term, index, header.base_offset, &record.payload, format) != batch {
                return Err(refused(format!(
                    "the control batch (of entry {}) has the wrong index or format",
                    record.index
                )));
            }
            EntryBody::Control { ctype, payload: record.payload }
        } else {
            EntryBody::Batch(batch)
        };
        entries.push(LogEntry { index, term, body });
        index = index.next();
    }
    Ok(entries)
}
