//! The result of one read of the log, parsed into the records that a queue delivers.

use std::any::Any;
use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::control::{decode_marker, is_marker};
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::murmur2::murmur2;
use flowstone_protocol::record::{headers_at, records};
use flowstone_protocol::{BatchError, BatchHeader, Error, ErrorCode, Offset, ProducerId, Timestamp};

/// Header with the time before which a queue does not deliver a record: milliseconds since 1970, as text.
pub const DELIVER_AT_HEADER: &str = flowstone_protocol::record::delay::DELIVER_AT_HEADER;

/// Times of ten digits, which are in seconds by mistake. As milliseconds they would lie in 1970, and delay nothing.
const SECONDS: Range<i64> = 1_000_000_000..10_000_000_000;

/// How to parse a [`Block`].
#[derive(Clone, Copy, Debug)]
pub struct Parsing<'a> {
    /// Producer and first offset of each aborted transaction whose records are left out.
    pub aborted: &'a [(ProducerId, Offset)],
    /// Whether the keys are hashed, for an ordered queue.
    pub hashes_keys: bool,
    /// Memory after which the block ends. It has at least one batch.
    pub bytes_max: usize,
    /// Maximum size of one batch after decompression.
    pub decompressed_bytes_max: usize,
}

/// All deliverable records of a range of offsets. Markers, aborted records and gaps are left out.
#[derive(Debug)]
pub struct Block {
    pub(crate) offsets: Range<Offset>,
    pub(crate) batches: Vec<Batch>,
    /// By offset.
    pub(crate) records: Vec<Entry>,
    /// Whether records of aborted transactions were left out.
    pub(crate) has_aborted: bool,
    lost: LostRanges,
    bytes: usize,
    charge: Option<Box<dyn Any + Send + Sync>>,
}

#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) header: BatchHeader,
    /// The batch as it is in the log.
    pub(crate) stored: Bytes,
    /// Its decompressed records.
    pub(crate) records: Bytes,
}

/// One record of a block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) offset: Offset,
    /// Index in [`Block::batches`].
    pub(crate) batch: u32,
    /// Position and length in [`Batch::records`].
    pub(crate) at: u32,
    pub(crate) bytes: u32,
    pub(crate) key: Option<u32>,
    pub(crate) due: Due,
    pub(crate) value: Value,
}

/// Whether a record has a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Present,
    Null,
    /// It is a tombstone with the mark of an erasure.
    Erasure,
}

/// What a record's delay header says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Now,
    At(Timestamp),
    Malformed,
}

impl Block {
    /// Parses the batches that a read of `offsets` has returned. Their checksums must be verified. The block ends earlier
    /// if it reaches `bytes_max`, or before a batch that cannot be parsed.
    ///
    /// # Errors
    /// `CORRUPT_LOG` if the first batch cannot be parsed.
    pub fn parse(offsets: Range<Offset>, chunks: &[Bytes], parsing: Parsing<'_>) -> Result<Self, Error> {
        let read_bytes = size_of::<Self>() + chunks.iter().map(Bytes::len).sum::<usize>();
        let mut block = Self {
            offsets,
            batches: Vec::new(),
            records: Vec::new(),
            has_aborted: false,
            lost: LostRanges::default(),
            bytes: read_bytes,
            charge: None,
        };
        let mut aborts = Aborts::new(parsing.aborted);
        let mut parsed_to = block.offsets.start;
        for batch in chunks.iter().cloned().flat_map(split_batches) {
            let has_progress = parsed_to > block.offsets.start;
            // The read has its own limit, so only what parsing adds counts here.
            if has_progress && block.bytes - read_bytes >= parsing.bytes_max {
                block.offsets.end = parsed_to;
                break;
            }
            let added = batch.and_then(|(header, stored)| {
                if aborts.skips(&header, &stored) {
                    block.has_aborted |= header.data_records() > 0;
                } else {
                    block.add(header, stored, parsing)?;
                }
                Ok(header.next_offset())
            });
            match added {
                Ok(next) => parsed_to = parsed_to.max(next),
                Err(_) if has_progress => {
                    // The damaged batch may have added records before it failed. The next read reports its error.
                    let good_batches = block.batches.len();
                    block.records.retain(|entry| entry.offset < parsed_to && (entry.batch as usize) < good_batches);
                    block.offsets.end = parsed_to;
                    break;
                }
                Err(error) => return Err(unreadable(parsed_to, &error)),
            }
        }
        block.records.shrink_to_fit();
        block.batches.shrink_to_fit();
        Ok(block)
    }

    /// Returns the offsets that the block covers.
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    /// Returns the memory that the block keeps.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps `charge`, such as a share of a memory budget, as long as the block or a delivery from it exists.
    pub fn hold(&mut self, charge: impl Any + Send + Sync) {
        self.charge = Some(Box::new(charge));
    }

    /// Tells the block what its partition has lost, so that the queue counts those jobs.
    pub fn note_losses(&mut self, lost: LostRanges) {
        self.lost = lost;
    }

    /// Returns where the first loss within `offsets` is, and the number of lost offsets there. A lost end adds none.
    pub(crate) fn lost_in(&self, offsets: Range<Offset>) -> Option<(Offset, u64)> {
        let mut first_loss = None;
        let mut total = 0;
        let mut counted_to = offsets.start;
        let ranges = self.lost.iter().filter_map(|range| range.within(offsets.clone()));
        for range in ranges.filter(|range| range.first < offsets.end) {
            // Ranges may overlap, and a merged one has records.
            let first = range.first.max(counted_to);
            let end = range.offsets().end.max(counted_to);
            let surviving = (self.index_from(end) - self.index_from(first)) as u64;
            let count = end.get().abs_diff(first.get()) - surviving;
            if count > 0 || range.end.is_none() {
                first_loss.get_or_insert(range.first);
                total += count;
            }
            counted_to = end;
        }
        Some((first_loss?, total))
    }

    /// Returns the index of the first record at or after `offset`.
    pub(crate) fn index_from(&self, offset: Offset) -> usize {
        self.records.partition_point(|entry| entry.offset < offset)
    }

    fn add(&mut self, header: BatchHeader, stored: Bytes, parsing: Parsing<'_>) -> Result<(), BatchError> {
        let mut iter = records(stored.clone(), parsing.decompressed_bytes_max)?;
        let batch = self.batches.len() as u32;
        let records_before = self.records.len();
        let mut at = 0;
        while let Some(layout) = iter.next_layout() {
            let layout = layout?;
            let bytes = iter.record_bytes();
            let ascends = self.records.last().is_none_or(|last| last.offset < layout.offset);
            if self.offsets.contains(&layout.offset) && ascends {
                let key = layout.key.filter(|_| parsing.hashes_keys).map(|(at, len)| murmur2(&bytes[at..at + len]));
                let due = match layout.header_count {
                    0 => Due::Now,
                    count => due(headers_at(bytes, layout.headers_at, count)),
                };
                let value = match layout.value {
                    Some(_) => Value::Present,
                    None if layout.is_erasure(bytes) => Value::Erasure,
                    None => Value::Null,
                };
                let offset = layout.offset;
                let bytes = (iter.position() - at) as u32;
                self.records.push(Entry { offset, batch, at: at as u32, bytes, key, due, value });
            }
            at = iter.position();
        }
        let records = iter.record_bytes().clone();
        let is_compressed = header.attributes.compression()? != flowstone_protocol::Compression::None;
        // Uncompressed records share the memory of the read, which is counted already.
        let decompressed_bytes = if is_compressed { records.len() } else { 0 };
        let entry_bytes = (self.records.len() - records_before) * size_of::<Entry>();
        self.bytes += size_of::<Batch>() + entry_bytes + decompressed_bytes;
        self.batches.push(Batch { header, stored, records });
        Ok(())
    }
}

/// Follows the aborted transactions through the batches of a read.
struct Aborts {
    /// The transactions that have not begun yet, the earliest last.
    ahead: Vec<(ProducerId, Offset)>,
    running: BTreeSet<ProducerId>,
}

impl Aborts {
    fn new(aborted: &[(ProducerId, Offset)]) -> Self {
        let mut ahead = aborted.to_vec();
        ahead.sort_unstable_by_key(|(_, first)| std::cmp::Reverse(*first));
        Self { ahead, running: BTreeSet::new() }
    }

    /// Returns whether the batch has nothing to deliver.
    fn skips(&mut self, header: &BatchHeader, stored: &Bytes) -> bool {
        while let Some((producer, _)) = self.ahead.pop_if(|(_, first)| *first < header.next_offset()) {
            self.running.insert(producer);
        }
        if is_marker(header) && decode_marker(stored).is_ok_and(|marker| !marker.commit) {
            self.running.remove(&header.producer_id);
        }
        let is_aborted = header.attributes.is_transactional() && self.running.contains(&header.producer_id);
        header.data_records() == 0 || is_aborted
    }
}

/// Reads the last delay header, as Kafka's clients do with a repeated name.
fn due<'a>(headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>) -> Due {
    let Some((_, value)) = headers.filter(|(name, _)| *name == DELIVER_AT_HEADER.as_bytes()).last() else {
        return Due::Now;
    };
    let millis: Option<i64> = value.and_then(|bytes| str::from_utf8(bytes).ok()?.trim().parse().ok());
    millis.filter(|millis| !SECONDS.contains(millis)).map_or(Due::Malformed, |millis| Due::At(Timestamp::new(millis)))
}

fn unreadable(offset: Offset, error: &BatchError) -> Error {
    let message = format!("the batch at offset {offset} cannot be parsed: {error}; `flowstone queue seek` can skip it");
    Error::new(ErrorCode::CorruptLog, message)
}
