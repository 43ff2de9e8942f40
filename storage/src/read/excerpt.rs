//! [`Excerpt`]: a piece of a log that is read to be compared with another replica, and the [`Fingerprints`] of its
//! records.
//!
//! A fingerprint covers what a reader gets of a record, and nothing that compaction or an erasure may change in the
//! record's batch. Whether a record may be missing is for the judge to say, in `replication/src/comparison.rs`.

use std::hash::Hasher;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchError, BatchHeader, HEADER_BYTES, Offset, RaftIndex, Record};
use siphasher::sip::SipHasher13;

use super::ReadTicket;
use super::lookup::Which;
use crate::compaction::{AbortedTransaction, Settled};
use crate::erasure::Erasures;
use crate::error::ReadError;
use crate::log::Log;
use crate::segment::DECOMPRESSED_BYTES_MAX;
use crate::testing::injected_bugs::{Bug, is_injected};

/// Maximum number of fingerprints of one excerpt. A compressed batch may have millions of records.
const FINGERPRINTS_MAX: usize = 32 << 10;

/// What a log may do with a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordKind {
    /// Compaction removes the record once a later one has the key with this hash.
    Value(u64),
    /// The record deletes the key with this hash. Compaction removes it after a time.
    Tombstone(u64),
    /// The record has no key, and stays.
    Keyless,
    /// The record is a transaction's marker, or part of an aborted transaction. Compaction may remove it.
    Transient,
    /// The record is erased, and the log takes it for removed.
    Erased,
}

/// The place and the hash of one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// Offset of the record.
    pub offset: Offset,
    /// Hash of the record's producer, timestamp, key, value and headers.
    pub content: u64,
    /// What the log may do with the record.
    pub kind: RecordKind,
}

/// The state of a log at the time when an excerpt was taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    /// Whether the excerpt is from a segment that compaction, an erasure or a copy by offset has written.
    pub is_cleaned: bool,
    /// Last stable offset. No later record has made this log's compaction remove an earlier one.
    pub stable_end: Offset,
    /// A number that changes whenever the log replaces segments by cleaned ones.
    pub cleaned_files: u64,
    /// Index of the latest step of the log's erasures.
    pub erasures_at: RaftIndex,
}

/// What one replica tells another about a range of offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fingerprints {
    /// The offsets that were read.
    pub offsets: Range<Offset>,
    /// The state of the log.
    pub log: LogState,
    /// All records at these offsets, in order; `None` if the batches are the same as the asker's.
    pub records: Option<Vec<Fingerprint>>,
}

/// Deferred read of an [`Excerpt`], to run on a thread pool. It is safe to run even if the log has changed since.
#[derive(Debug)]
pub struct ExcerptTicket {
    read: Option<ReadTicket>,
    aborted: Vec<AbortedTransaction>,
    excerpt: Excerpt,
}

/// Verified batches of one segment, without those that only fill offsets.
#[derive(Debug)]
pub struct Excerpt {
    offsets: Range<Offset>,
    log: LogState,
    batches: Vec<(BatchHeader, Bytes)>,
    settled: Settled,
    erasures: Erasures,
    /// Whether the log has done all steps of its erasures. Until then, reads hide the erased records.
    is_erased: bool,
}

impl Log {
    /// Prepares a read of about `max_bytes` at those of `offsets` that are local and below `stable_end`, the last stable
    /// offset. The read ends with its segment. `aborted` returns the aborted transactions in a range.
    pub fn excerpt(
        &self,
        offsets: Range<Offset>,
        max_bytes: usize,
        stable_end: Offset,
        aborted: impl FnOnce(Range<Offset>) -> Vec<AbortedTransaction>,
    ) -> Result<ExcerptTicket, ReadError> {
        let start = offsets.start.max(self.first_local_offset());
        let end = offsets.end.min(stable_end).min(self.high_watermark).max(start);
        let read = (start < end).then(|| self.read_by_offset(start, end, max_bytes)).transpose()?;
        let cleaning = &self.compaction.cleaning;
        let mut cleaned_files = SipHasher13::new();
        cleaned_files.write_u64(cleaning.next_number);
        cleaned_files.write_i64(cleaning.clean_to.get());
        cleaned_files.write_i64(cleaning.dropped_to.get());
        let log = LogState {
            is_cleaned: matches!(self.segment_of_offset(start), Which::Sealed(at) if self.sealed[at].name.is_cleaned()),
            stable_end,
            cleaned_files: cleaned_files.finish(),
            erasures_at: self.erasures.last_index(),
        };
        let aborted = read.as_ref().map_or_else(Vec::new, |read| aborted(start..read.end_offset_max()));
        let excerpt = Excerpt {
            offsets: start..end,
            log,
            batches: Vec::new(),
            settled: Settled::new(stable_end, Vec::new()),
            erasures: self.erasures.clone(),
            is_erased: !self.must_erase(),
        };
        Ok(ExcerptTicket { read, aborted, excerpt })
    }
}

impl ExcerptTicket {
    /// Reads the batches, and verifies their checksums. Blocks on disk I/O.
    pub fn run(self) -> Result<Excerpt, ReadError> {
        let Self { read, aborted, mut excerpt } = self;
        let Some(read) = read else { return Ok(excerpt) };
        let mut read = read.run()?;
        read.verify_for_copy()?;
        excerpt.offsets.end = excerpt.offsets.end.min(read.next);
        let batches = read.chunks.into_iter().flat_map(split_batches).map(|split| split.expect("verified just now"));
        excerpt.batches = batches.filter(|(header, _)| !header.is_gap()).collect();
        excerpt.settled = Settled::new(excerpt.log.stable_end, aborted);
        Ok(excerpt)
    }
}

impl Excerpt {
    /// Returns the offsets that were read. They are none if the log has nothing to compare yet.
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    /// Returns the size of the batches.
    pub fn bytes(&self) -> u64 {
        self.batches.iter().map(|(_, batch)| batch.len() as u64).sum()
    }

    /// Returns a hash of the offsets and of the batches' headers, which have the checksums of their records.
    pub fn sum(&self) -> u64 {
        let mut hasher = SipHasher13::new();
        hasher.write(&self.offsets.start.get().to_le_bytes());
        hasher.write(&self.offsets.end.get().to_le_bytes());
        if !is_injected(Bug::CompareOnlyOffsets) {
            self.batches.iter().for_each(|(_, batch)| hasher.write(&batch[..HEADER_BYTES]));
        }
        hasher.finish()
    }

    /// Returns the description of the excerpt without its records, for a replica that has the same batches.
    pub fn without_records(&self) -> Fingerprints {
        Fingerprints { offsets: self.offsets(), log: self.log, records: None }
    }

    /// Returns the fingerprints of the records. Their offsets end early if there are many. Decompresses the batches.
    pub fn fingerprints(&self) -> Fingerprints {
        let (mut offsets, mut all) = (self.offsets(), Vec::new());
        for (header, batch) in &self.batches {
            let before = all.len();
            if self.add_batch(header, batch, &mut all).is_err() {
                // No pass can have rewritten a batch that cannot be decoded, so its checksum stands for its records.
                all.truncate(before);
                let offset = header.base_offset.max(offsets.start);
                all.push(Fingerprint { offset, content: header.crc.into(), kind: RecordKind::Keyless });
            }
            if let Some(first_left) = all.get(FINGERPRINTS_MAX) {
                offsets.end = first_left.offset;
                all.truncate(FINGERPRINTS_MAX);
                break;
            }
        }
        Fingerprints { offsets, log: self.log, records: Some(all) }
    }

    /// Adds the fingerprints of a batch to `all`, until that has one too many.
    fn add_batch(&self, header: &BatchHeader, batch: &Bytes, all: &mut Vec<Fingerprint>) -> Result<(), BatchError> {
        let is_marker = header.attributes.is_control();
        let is_aborted =
            header.attributes.is_transactional() && self.settled.is_aborted(header.producer_id, header.base_offset);
        for record in records(batch.clone(), DECOMPRESSED_BYTES_MAX)? {
            let record = record?;
            let key = record.key.as_deref().filter(|_| !is_marker);
            let is_hidden = key.is_some_and(|key| self.erasures.hides(key, record.offset));
            if !self.offsets.contains(&record.offset) || (is_hidden && !self.is_erased) {
                continue;
            }
            let kind = match key.map(|key| SipHasher13::new().hash(key)) {
                _ if is_hidden => RecordKind::Erased,
                _ if is_marker || is_aborted => RecordKind::Transient,
                Some(key) if record.value.is_some() => RecordKind::Value(key),
                Some(key) => RecordKind::Tombstone(key),
                None => RecordKind::Keyless,
            };
            all.push(Fingerprint { offset: record.offset, content: content_of(header, &record), kind });
            if all.len() > FINGERPRINTS_MAX {
                break;
            }
        }
        Ok(())
    }
}

fn content_of(header: &BatchHeader, record: &Record) -> u64 {
    let mut hasher = SipHasher13::new();
    hasher.write(&header.producer_id.get().to_le_bytes());
    hasher.write(&[header.attributes.is_transactional().into(), header.attributes.is_control().into()]);
    hasher.write(&record.timestamp.get().to_le_bytes());
    let headers = record.headers.iter().flat_map(|(key, value)| [Some(key), value.as_ref()]);
    for part in [record.key.as_ref(), record.value.as_ref()].into_iter().chain(headers) {
        hasher.write(&part.map_or(u64::MAX, |part| part.len() as u64).to_le_bytes());
        hasher.write(part.map_or(&[][..], |part| &part[..]));
    }
    hasher.finish()
}

impl Fingerprints {
    /// Returns the bytes in which a broker sends these fingerprints.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::new();
        for offset in [self.offsets.start, self.offsets.end, self.log.stable_end] {
            bytes.put_i64_le(offset.get());
        }
        bytes.put_u64_le(self.log.cleaned_files);
        bytes.put_u64_le(self.log.erasures_at.get());
        bytes.put_u8(self.log.is_cleaned.into());
        bytes.put_u8(self.records.is_some().into());
        for record in self.records.iter().flatten() {
            let (tag, key) = match record.kind {
                RecordKind::Value(key) => (0, key),
                RecordKind::Tombstone(key) => (1, key),
                RecordKind::Keyless => (2, 0),
                RecordKind::Transient => (3, 0),
                RecordKind::Erased => (4, 0),
            };
            bytes.put_i64_le(record.offset.get());
            bytes.put_u64_le(record.content);
            bytes.put_u64_le(key);
            bytes.put_u8(tag);
        }
        bytes.freeze()
    }

    /// Reads what [`Self::encode`] has written. Returns `None` for any other bytes.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let offset = |bytes: &mut &[u8]| bytes.try_get_i64_le().ok().map(Offset::new);
        let offsets = offset(&mut bytes)?..offset(&mut bytes)?;
        let log = LogState {
            stable_end: offset(&mut bytes)?,
            cleaned_files: bytes.try_get_u64_le().ok()?,
            erasures_at: RaftIndex::new(bytes.try_get_u64_le().ok()?),
            is_cleaned: bytes.try_get_u8().ok()? != 0,
        };
        let mut records = (bytes.try_get_u8().ok()? != 0).then(Vec::new);
        while !bytes.is_empty() {
            let at = offset(&mut bytes)?;
            let (content, key) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
            let kind = match bytes.try_get_u8().ok()? {
                0 => RecordKind::Value(key),
                1 => RecordKind::Tombstone(key),
                2 => RecordKind::Keyless,
                3 => RecordKind::Transient,
                4 => RecordKind::Erased,
                _ => return None,
            };
            records.as_mut()?.push(Fingerprint { offset: at, content, kind });
        }
        Some(Self { offsets, log, records })
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean};
    use flowstone_protocol::{Compression, RecordBatchBuilder, Timestamp};

    use super::*;

    /// Returns a batch whose records have their numbers as keys. Every fifth is a tombstone.
    fn batch(count: u32) -> Bytes {
        let mut builder = RecordBatchBuilder::new(Compression::Lz4);
        for number in 0..count {
            let value = (number % 5 != 0).then_some(&b"value"[..]);
            builder.append(Timestamp::new(number.into()), Some(&number.to_le_bytes()), value, []).expect("small");
        }
        builder.build()
    }

    fn excerpt(batch: Bytes, from: i64) -> Excerpt {
        let header = BatchHeader::parse(&batch).expect("a batch");
        Excerpt {
            offsets: Offset::new(from)..header.next_offset(),
            log: LogState { is_cleaned: true, stable_end: Offset::new(7), cleaned_files: 8, ..LogState::default() },
            batches: vec![(header, batch)],
            settled: Settled::new(Offset::ZERO, Vec::new()),
            erasures: Erasures::default(),
            is_erased: true,
        }
    }

    #[test]
    fn compaction_changes_the_sum_but_no_fingerprint_of_a_kept_record() {
        let horizon = Horizon::OfTombstones(Timestamp::new(5_000));
        let Ok(Cleaned::Changed(thinned)) = clean(&batch(20), 1 << 20, horizon, |it| it.offset.get() >= 10) else {
            panic!("some records are removed");
        };
        let (whole, thinned) = (excerpt(batch(20), 10), excerpt(thinned, 10));
        assert_ne!(whole.sum(), thinned.sum());
        assert_eq!(whole.fingerprints(), thinned.fingerprints());
        assert_eq!(whole.fingerprints().records.map(|records| records.len()), Some(10));
    }

    #[test]
    fn fingerprints_of_a_large_batch_come_in_parts() {
        let large = batch(FINGERPRINTS_MAX as u32 + 3);
        let end = excerpt(large.clone(), 0).fingerprints().offsets.end;
        assert_eq!(end.get(), FINGERPRINTS_MAX as i64);
        assert_eq!(excerpt(large, end.get()).fingerprints().records.map(|records| records.len()), Some(3));
    }

    #[test]
    fn fingerprints_are_decoded_as_encoded_and_cut_ones_are_refused() {
        let excerpt = excerpt(batch(6), 0);
        for sent in [excerpt.fingerprints(), excerpt.without_records()] {
            let bytes = sent.encode();
            assert_eq!(Fingerprints::decode(&bytes), Some(sent));
            assert_eq!(Fingerprints::decode(&bytes[..bytes.len() - 1]), None);
        }
    }
}
