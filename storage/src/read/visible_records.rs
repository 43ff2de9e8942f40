//! Counts the records that readers receive. Records of aborted transactions are in the log, but readers skip them.
//!
//! A segment's index counts all data records, aborted or not. The number of records in an aborted transaction is not
//! stored. Only the transaction's producer, first offset and abort marker offset are known. To count its records, this
//! code reads the batch headers between these two offsets. The reads run on a thread pool.
//!
//! One count reads at most [`WALKED_BATCHES_MAX`] headers. A count that would need more uses only the index, and so
//! includes the records of aborted transactions.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::verify_crc;
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchError, BatchHeader, HEADER_BYTES, Offset};

use crate::compaction::{AbortedTransaction, Settled};
use crate::error::ReadError;
use crate::log::Log;
use crate::read::lookup::Which;
use crate::read::{FoundRecord, Lookup, Source};
use crate::segment::DECOMPRESSED_BYTES_MAX;
use crate::segment::slots::{ActiveSlots, SealedFiles, Slots, View, WaitingSlots};

/// Maximum number of batch headers that are read to count aborted records. Reading this many takes a few tenths of a
/// second, on a thread pool that also serves reads for consumers and followers.
pub const WALKED_BATCHES_MAX: usize = 100_000;

/// Maximum number of separate offset ranges that are scanned to count aborted records. If there are more, they are all
/// merged into one range.
const STRETCHES_MAX: usize = 1_000;

/// The batches of one segment that overlap the offset range `from..to`.
#[derive(Debug)]
struct Stretch {
    place: BatchLocation,
    from: Offset,
    to: Offset,
}

#[derive(Debug)]
enum BatchLocation {
    /// The batches are in a sealed segment. They are located later through the segment's index, on a thread pool.
    Sealed { files: Arc<SealedFiles>, view: View },
    /// The batches are in the active segment. There are `count` consecutive batches. The first begins at byte
    /// `position`, has the base offset `offset`, and contains the start of the offset range to scan.
    Active { source: Source, position: u64, offset: Offset, count: usize },
}

/// Consecutive batches of a segment file, starting at the byte `position`.
#[derive(Debug)]
struct Batches {
    source: Source,
    position: u64,
    offset: Offset,
    count: usize,
    /// First offset of the range in which records are counted. The field `to` is the range's exclusive end.
    from: Offset,
    to: Offset,
    /// Whether these batches cover the whole offset range `from..to`. False if older batches of that range were left
    /// out to limit how many are read.
    is_all: bool,
}

/// Job that counts the records of aborted transactions in an offset range. It runs on a thread pool.
#[derive(Debug)]
pub struct AbortedRecords {
    stretches: Vec<Stretch>,
    aborted: Vec<AbortedTransaction>,
    end: Offset,
    batches_max: usize,
}

/// Search for the `n`th record counted backwards from a given offset. Control records and records of aborted
/// transactions are not counted.
#[derive(Debug)]
pub struct VisibleFromEnd {
    n: u64,
    /// First local offset. The search for the `n`th record from the end returns it if there are fewer than `n` records.
    start: Offset,
    all: AbortedRecords,
    /// Whether the search skips older batches of the active segment to stay within its limit on batches read.
    is_cut: bool,
    /// Fallback for finding the `n`th record from the end of the log, used if too many batches would have to be read.
    /// It uses only the segment indexes, and so counts records of aborted transactions too.
    by_index: Lookup,
}

impl Log {
    /// Returns a job that counts the records of the `aborted` transactions in `from..to`. The job gives up and returns
    /// 0 if the number of transactions, or the number of batches to read, exceeds `batches_max`.
    pub fn aborted_records(
        &self,
        from: Offset,
        to: Offset,
        mut aborted: Vec<AbortedTransaction>,
        batches_max: usize,
    ) -> AbortedRecords {
        if aborted.len() > batches_max {
            aborted.clear();
        }
        let mut spans: Vec<_> = aborted.iter().map(|it| (it.first.max(from), it.marker.min(to))).collect();
        spans.retain(|(from, to)| from < to);
        spans.sort_unstable();
        // Merge overlapping ranges.
        spans.dedup_by(|next, before| {
            let is_one = next.0 <= before.1;
            if is_one {
                before.1 = before.1.max(next.1);
            }
            is_one
        });
        if spans.len() > STRETCHES_MAX {
            spans = vec![(spans[0].0, spans[spans.len() - 1].1)];
        }
        let stretches = spans.into_iter().flat_map(|(from, to)| self.stretches(from, to)).collect();
        AbortedRecords { stretches, aborted, end: to, batches_max }
    }

    /// Prepares a search for the `n`th visible record, counting backwards from the offset `end`. Control records and
    /// records of aborted transactions are not visible. With fewer local records, it yields the first local offset.
    ///
    /// `from` is the lowest offset to scan. It must be the log start, or so low that `from..end` has at least `n`
    /// records that belong to no transaction in `aborted`. `aborted` must list all aborted transactions after `from`;
    /// if there are more than `batches_max`, the last `batches_max` are enough.
    ///
    /// The search reads only the last `batches_max` batches. If these batches have fewer than `n` visible records, the
    /// result comes from the segment indexes, which count records of aborted transactions too.
    ///
    /// # Errors
    /// The index cannot be read.
    pub fn find_visible_from_end(
        &mut self,
        n: u64,
        from: Offset,
        end: Offset,
        aborted: Vec<AbortedTransaction>,
        batches_max: usize,
    ) -> Result<VisibleFromEnd, ReadError> {
        let by_index = self.find_records_from_end(n, end)?;
        let (base_offset, slots) = (self.active.name.base_offset, &self.active.slots);
        let below = slots.partition_point(|slot| slot.base_offset(base_offset) < end);
        let cut = below.checked_sub(batches_max).and_then(|first| slots.get(first));
        let cut = cut.map(|slot| slot.base_offset(base_offset)).filter(|cut| *cut > from);
        let stretches = self.stretches(cut.unwrap_or(from), end);
        let all = AbortedRecords { stretches, aborted, end, batches_max };
        Ok(VisibleFromEnd { n, start: self.first_local_offset(), all, is_cut: cut.is_some(), by_index })
    }

    /// Returns an offset that lies at least `n` records before `end`, not counting control records. The offset is the
    /// start of a batch. Returns the first local offset if fewer than `n` records precede `end`. To avoid disk I/O, an
    /// offset in a sealed segment is rounded down to the start of a segment.
    pub fn offset_before_records(&self, n: u64, end: Offset) -> Offset {
        let mut records = 0;
        if end > self.active.name.base_offset {
            let slots = &self.active.slots;
            let below = slots.partition_point(|slot| slot.base_offset(self.active.name.base_offset) < end);
            records = below.checked_sub(1).map_or(0, |last| u64::from(slots[last].records));
            if records >= n {
                let before = records - n;
                let batch = slots.partition_point(|slot| u64::from(slot.records) <= before);
                return slots[batch.min(below - 1)].base_offset(self.active.name.base_offset).max(self.log_start);
            }
        }
        // Skip the segment that contains `end`: only its index could tell how many records lie before `end`.
        for segment in self.sealed.iter().rev().filter(|segment| segment.end_offset <= end) {
            records += segment.records;
            if records >= n {
                return segment.name.base_offset.max(self.log_start);
            }
        }
        self.first_local_offset()
    }

    /// Returns the committed batches that overlap the offsets `from..to`, grouped by segment.
    fn stretches(&self, from: Offset, to: Offset) -> Vec<Stretch> {
        let mut stretches = Vec::new();
        let first = match self.segment_of_offset(from) {
            Which::Sealed(number) => number,
            Which::Active => self.sealed.len(),
        };
        for number in first..=self.sealed.len() {
            let which = if number == self.sealed.len() { Which::Active } else { Which::Sealed(number) };
            let view = self.view(which);
            if view.base_offset >= to {
                break;
            }
            let (from, to) = (from.max(view.base_offset), to.min(view.end_offset));
            if from >= to {
                continue;
            }
            let place = match which {
                Which::Sealed(number) => BatchLocation::Sealed { files: Arc::clone(&self.sealed[number].files), view },
                Which::Active => {
                    let slots = &mut ActiveSlots(&self.active.slots);
                    let Ok((first, slot)) = view.batch_of(slots, from) else { continue };
                    let Ok((last, _)) = view.batch_of(slots, to.plus(-1)) else { continue };
                    let (position, offset) = (u64::from(slot.position), slot.base_offset(view.base_offset));
                    BatchLocation::Active { source: self.source_of(which), position, offset, count: last + 1 - first }
                }
            };
            stretches.push(Stretch { place, from, to });
        }
        stretches
    }
}

impl Stretch {
    /// Locates the last `count_max` batches in this offset range, which lies within one segment.
    ///
    /// Returns `None` if the range is in the active segment and has more than `count_max` batches. Skipping the earlier
    /// batches would need the active segment's index. This function runs on a thread pool, where that index is not
    /// available.
    fn last_batches(self, count_max: usize) -> Result<Option<Batches>, ReadError> {
        let Self { place, from, to } = self;
        match place {
            BatchLocation::Active { source, position, offset, count } => {
                let batches = Batches { source, position, offset, count, from, to, is_all: true };
                Ok((count <= count_max).then_some(batches))
            }
            BatchLocation::Sealed { files, view } => {
                let (slot, count, is_all) = {
                    let slots = &mut WaitingSlots::of(&files);
                    let (first, slot) = view.batch_of(slots, from)?;
                    let (last, _) = view.batch_of(slots, to.plus(-1))?;
                    let count = last + 1 - first;
                    if count <= count_max {
                        (slot, count, true)
                    } else {
                        (slots.slot(last + 1 - count_max)?, count_max, false)
                    }
                };
                let (position, offset) = (u64::from(slot.position), slot.base_offset(view.base_offset));
                Ok(Some(Batches { source: Source::Sealed(files), position, offset, count, from, to, is_all }))
            }
        }
    }
}

/// Locates the newest `count_max` batches in `stretches`, a list of offset ranges that each lie in one segment. Returns
/// those batches oldest first, and a flag that is true if no older batch was left out.
fn last_batches(stretches: Vec<Stretch>, count_max: usize) -> Result<(Vec<Batches>, bool), ReadError> {
    let mut found = Vec::new();
    let mut left = count_max;
    let mut is_all = true;
    for stretch in stretches.into_iter().rev() {
        let batches = if left > 0 { stretch.last_batches(left)? } else { None };
        is_all = batches.as_ref().is_some_and(|batches| batches.is_all);
        if let Some(batches) = batches {
            left -= batches.count;
            found.push(batches);
        }
        if !is_all {
            break;
        }
    }
    found.reverse();
    Ok((found, is_all))
}

impl Batches {
    /// Reads the header of each of these consecutive batches. For each batch, calls the closure `give` with the segment
    /// file, the batch's byte position and its header.
    fn walk(self, mut give: impl FnMut(&Source, u64, &BatchHeader) -> Result<(), ReadError>) -> Result<(), ReadError> {
        let Self { source, mut position, mut offset, to, .. } = self;
        let file = source.file()?;
        while offset < to {
            let mut head = [0; HEADER_BYTES];
            source.read(&*file, &mut head, position, offset)?;
            let header =
                BatchHeader::parse(&head).map_err(|error| source.corrupt(position, offset, error.to_string()))?;
            if header.base_offset != offset {
                let detail = format!("a batch has the unexpected base offset {}", header.base_offset);
                return Err(source.corrupt(position, offset, detail));
            }
            give(&source, position, &header)?;
            position += header.total_bytes() as u64;
            offset = header.next_offset();
        }
        Ok(())
    }
}

fn is_aborted(aborted: &Settled, header: &BatchHeader) -> bool {
    header.attributes.is_transactional() && aborted.is_aborted(header.producer_id, header.base_offset)
}

impl AbortedRecords {
    /// Returns whether there are no batches to search for records of aborted transactions.
    pub fn is_empty(&self) -> bool {
        self.stretches.is_empty()
    }

    /// Counts the records of aborted transactions in this offset range. Gives up and returns 0 if that would take
    /// reading more than `batches_max` batches. Blocks on disk I/O.
    pub fn count(self) -> Result<u64, ReadError> {
        let Self { stretches, aborted, end, batches_max } = self;
        let (found, is_all) = last_batches(stretches, batches_max)?;
        if !is_all {
            return Ok(0);
        }
        let aborted = Settled::new(end, aborted);
        let mut counted = 0;
        for batches in found {
            let (from, to) = (batches.from, batches.to);
            batches.walk(|_, _, header| {
                if is_aborted(&aborted, header) {
                    // If a batch reaches beyond the range, count only the part inside.
                    let within = header.next_offset().min(to).get() - header.base_offset.max(from).get();
                    counted += header.data_records().min(within.max(0) as u64);
                }
                Ok(())
            })?;
        }
        Ok(counted)
    }
}

impl VisibleFromEnd {
    /// Finds the `n`th record, counting backwards from the search's end offset and skipping control records and aborted
    /// transactions. Returns the first local offset if there are fewer. Blocks on disk I/O.
    pub fn run(self) -> Result<Option<FoundRecord>, ReadError> {
        let Self { n, start, all: AbortedRecords { stretches, aborted, end, batches_max }, is_cut, by_index } = self;
        let (found, is_all) = last_batches(stretches, batches_max)?;
        let aborted = Settled::new(end, aborted);
        // Newest batches that the reader gets, at most `batches_max`. Together they have at least `n` records, if there
        // are so many.
        let mut newest: VecDeque<(Source, u64, BatchHeader)> = VecDeque::new();
        let mut held = 0;
        for batches in found {
            batches.walk(|source, position, header| {
                if header.data_records() == 0 || is_aborted(&aborted, header) {
                    return Ok(());
                }
                newest.push_back((source.clone(), position, *header));
                held += header.data_records();
                while let Some((_, _, oldest)) = newest.front()
                    && held - oldest.data_records() >= n
                {
                    held -= oldest.data_records();
                    newest.pop_front();
                }
                Ok(())
            })?;
        }
        let Some((source, position, header)) = newest.front().filter(|_| held >= n) else {
            if is_all && !is_cut {
                return Ok(Some(FoundRecord::at(start)));
            }
            return match by_index {
                Lookup::Found(found) => Ok(found),
                Lookup::Ticket(ticket) => ticket.run(),
            };
        };
        let offset = offset_of(source, *position, header, held - n)?;
        Ok(Some(FoundRecord::at(offset.max(start))))
    }
}

/// Returns the offset of one record in a batch. `before` is the number of records that precede it in the batch. The
/// batch begins at byte `position` of the file `source`.
fn offset_of(source: &Source, position: u64, header: &BatchHeader, before: u64) -> Result<Offset, ReadError> {
    if header.data_records() == header.offsets() as u64 {
        return Ok(header.base_offset.plus(before as i64));
    }
    // Compaction removed some of its records.
    let mut batch = vec![0; header.total_bytes()];
    source.read(&*source.file()?, &mut batch, position, header.base_offset)?;
    let find = || -> Result<Option<Offset>, BatchError> {
        verify_crc(&batch)?;
        let mut records = records(Bytes::copy_from_slice(&batch), DECOMPRESSED_BYTES_MAX)?;
        records.nth(before as usize).map(|record| Ok(record?.offset)).transpose()
    };
    let found = find().map_err(|error| source.corrupt(position, header.base_offset, error.to_string()))?;
    Ok(found.unwrap_or(header.base_offset))
}
