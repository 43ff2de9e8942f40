//! Decodes fetch responses into record batches. The records are slices of the received bytes.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::batch::{BatchError, split_batches, verify_crc};
use flowstone_protocol::erased::is_erasure;
use flowstone_protocol::record::{headers_at, records};
use flowstone_protocol::{BatchHeader, pb};

use crate::error::{Error, ErrorCode};
use crate::group::member::Member;

/// Size of decoded records at which decoding pauses. A small response can hold many batches that each decompress to a
/// large size.
const DECODED_BYTES_MAX: usize = 16 << 20;

/// A record that can outlive its batch. It shares the batch's memory without copying.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerRecord {
    /// Topic of the record.
    pub topic: Arc<str>,
    /// Partition of the record.
    pub partition: i32,
    /// Offset of the record.
    pub offset: i64,
    /// Timestamp of the record, in milliseconds since 1970.
    pub timestamp: i64,
    /// Key of the record; `None` for null.
    pub key: Option<Bytes>,
    /// Value of the record; `None` for null.
    pub value: Option<Bytes>,
    /// The record's headers as (key, value) pairs, in order. A key may occur more than once.
    pub headers: Vec<(Bytes, Option<Bytes>)>,
}

impl ConsumerRecord {
    /// Returns the bytes of the record's key; `None` for null.
    pub fn key_bytes(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// Returns the bytes of the record's value; `None` for null.
    pub fn value_bytes(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }

    /// Returns whether this is the tombstone of an erasure: drop all that you keep of its key. No producer can write one.
    pub fn is_erasure(&self) -> bool {
        is_erasure(self.value_bytes(), self.headers.iter().map(|(name, _)| name))
    }
}

/// The records of one partition from one fetch response, in order. Records borrow from the batch, so nothing is copied.
#[derive(Clone, Debug)]
pub struct RecordBatch {
    topic: Arc<str>,
    topic_id: Bytes,
    partition: i32,
    high_watermark: i64,
    start_offset: i64,
    next_offset: i64,
    /// Buffers that hold the record data: slices of the fetch response, or decompressed copies of compressed batches.
    chunks: Vec<Bytes>,
    places: Vec<RecordLocation>,
    /// The group member that received the batch; `None` if the batch was read without a consumer group.
    member: Option<Member>,
}

/// Location of one record's key, value and headers within one of the batch's buffers (`chunks`), as byte positions and
/// lengths. Positions and lengths are below 2 GiB. A length of -1 means null.
#[derive(Clone, Copy, Debug)]
struct RecordLocation {
    offset: i64,
    timestamp: i64,
    chunk: u32,
    key_at: u32,
    key_bytes: i32,
    value_at: u32,
    value_bytes: i32,
    headers_at: u32,
    header_count: u32,
    is_transactional: bool,
    is_aborted: bool,
}

/// A record borrowed from its [`RecordBatch`].
#[derive(Clone, Copy)]
pub struct RecordRef<'a> {
    batch: &'a RecordBatch,
    place: &'a RecordLocation,
}

impl RecordBatch {
    /// Returns the topic of the records.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    pub(crate) fn topic_id(&self) -> &Bytes {
        &self.topic_id
    }

    /// Returns the partition of the records.
    pub fn partition(&self) -> i32 {
        self.partition
    }

    /// Returns the number of records in the batch.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Returns whether the batch has no records. Only a [`Reader`](crate::Reader) returns such batches.
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// Returns about how much memory the batch keeps allocated, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum::<usize>() + size_of_val(self.places.as_slice())
    }

    /// Copies the records into memory of their own. Until then, however few they are, they may keep a connection's buffer
    /// of about 2 MiB allocated, which [`memory_bytes`](Self::memory_bytes) does not show.
    #[doc(hidden)]
    pub fn detach(&mut self) {
        self.chunks.iter_mut().for_each(|chunk| *chunk = Bytes::copy_from_slice(chunk));
        self.places.shrink_to_fit();
    }

    /// Returns the partition's high watermark at the time the broker sent this batch.
    pub fn high_watermark(&self) -> i64 {
        self.high_watermark
    }

    /// Returns the offset from which the consumer fetched this batch. The batch's first record may have a higher
    /// offset, but no record visible to this consumer lies in between.
    pub fn start_offset(&self) -> i64 {
        self.start_offset
    }

    /// Returns the offset at which reading continues: after the last record and any control records that follow it.
    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }

    /// Returns an iterator over the records.
    pub fn iter(&self) -> Records<'_> {
        Records { batch: self, places: self.places.iter() }
    }

    /// Returns the record at this index; `None` if the batch has fewer records.
    #[inline]
    pub fn get(&self, index: usize) -> Option<RecordRef<'_>> {
        self.places.get(index).map(|place| RecordRef { batch: self, place })
    }

    #[inline]
    fn slice(&self, chunk: u32, at: u32, bytes: i32) -> Option<&[u8]> {
        let bytes = usize::try_from(bytes).ok()?;
        self.chunks[chunk as usize].get(at as usize..at as usize + bytes)
    }

    fn share(&self, chunk: u32, at: u32, bytes: i32) -> Option<Bytes> {
        let bytes = usize::try_from(bytes).ok()?;
        Some(self.chunks[chunk as usize].slice(at as usize..at as usize + bytes))
    }

    /// Removes the records before `index` from the batch.
    pub(crate) fn skip_to(&mut self, index: usize) {
        self.places.drain(..index.min(self.places.len()));
    }

    pub(crate) fn set_member(&mut self, member: Member) {
        self.member = Some(member);
    }

    pub(crate) fn member(&self) -> Option<&Member> {
        self.member.as_ref()
    }

    pub(crate) fn offset_at(&self, index: usize) -> Option<i64> {
        self.places.get(index).map(|place| place.offset)
    }
}

impl<'a> RecordRef<'a> {
    /// Returns the record's topic.
    pub fn topic(&self) -> &'a str {
        &self.batch.topic
    }

    /// Returns the record's partition.
    pub fn partition(&self) -> i32 {
        self.batch.partition
    }

    /// Returns the record's offset.
    #[inline]
    pub fn offset(&self) -> i64 {
        self.place.offset
    }

    /// Returns the record's timestamp, in milliseconds since 1970.
    #[inline]
    pub fn timestamp(&self) -> i64 {
        self.place.timestamp
    }

    /// Returns the bytes of the record's key; `None` for null.
    #[inline]
    pub fn key_bytes(&self) -> Option<&'a [u8]> {
        self.batch.slice(self.place.chunk, self.place.key_at, self.place.key_bytes)
    }

    /// Returns the bytes of the record's value; `None` for null.
    #[inline]
    pub fn value_bytes(&self) -> Option<&'a [u8]> {
        self.batch.slice(self.place.chunk, self.place.value_at, self.place.value_bytes)
    }

    /// Returns whether the record was written in a transaction.
    pub fn is_transactional(&self) -> bool {
        self.place.is_transactional
    }

    /// Returns whether the record is known to be aborted. Only a reader that
    /// [keeps aborted records](crate::Reader::keep_aborted) knows that.
    pub fn is_aborted(&self) -> bool {
        self.place.is_aborted
    }

    /// Returns whether this is the tombstone of an erasure: drop all that you keep of its key. No producer can write one.
    pub fn is_erasure(&self) -> bool {
        is_erasure(self.value_bytes(), self.headers().map(|(name, _)| name))
    }

    /// Returns the record's headers as (key, value) pairs, in order. A key may occur more than once.
    #[inline]
    pub fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        let chunk = &self.batch.chunks[self.place.chunk as usize];
        headers_at(chunk, self.place.headers_at as usize, self.place.header_count as usize)
    }

    /// Returns a record that can outlive the batch. The record shares the batch's memory instead of copying it, and so
    /// keeps all of that memory allocated.
    pub fn to_record(&self) -> ConsumerRecord {
        let Self { batch, place } = self;
        let chunk = &batch.chunks[place.chunk as usize];
        ConsumerRecord {
            topic: batch.topic.clone(),
            partition: batch.partition,
            offset: place.offset,
            timestamp: place.timestamp,
            key: batch.share(place.chunk, place.key_at, place.key_bytes),
            value: batch.share(place.chunk, place.value_at, place.value_bytes),
            headers: self
                .headers()
                .map(|(key, value)| (chunk.slice_ref(key), value.map(|v| chunk.slice_ref(v))))
                .collect(),
        }
    }
}

impl std::fmt::Debug for RecordRef<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecordRef")
            .field("topic", &self.topic())
            .field("partition", &self.partition())
            .field("offset", &self.offset())
            .field("key", &self.key_bytes())
            .field("value", &self.value_bytes())
            .finish_non_exhaustive()
    }
}

/// Iterator over the records of a [`RecordBatch`].
#[derive(Clone, Debug)]
pub struct Records<'a> {
    batch: &'a RecordBatch,
    places: std::slice::Iter<'a, RecordLocation>,
}

impl<'a> Iterator for Records<'a> {
    type Item = RecordRef<'a>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.places.next().map(|place| RecordRef { batch: self.batch, place })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.places.size_hint()
    }
}

impl ExactSizeIterator for Records<'_> {}

impl<'a> IntoIterator for &'a RecordBatch {
    type Item = RecordRef<'a>;
    type IntoIter = Records<'a>;

    fn into_iter(self) -> Records<'a> {
        self.iter()
    }
}

/// Limits for decoding a fetch response: the range of offsets to keep, and the maximum size of a decompressed batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WantedOffsets {
    /// First offset to keep. A fetched batch may start earlier.
    pub(crate) from: i64,
    /// First offset to drop. Decoding discards the fetched records at or above this offset.
    pub(crate) until: i64,
    /// Whether a batch that has some of these offsets keeps all of its records.
    pub(crate) has_whole_batches: bool,
    /// Largest size of one batch after decompression, in bytes.
    pub(crate) decompressed_bytes_max: usize,
}

/// Tracks aborted transactions while a fetch response is decoded, so that their batches can be skipped. An aborted
/// transaction begins at the offset that the broker lists for it, and ends at the next abort marker of its producer.
#[derive(Debug, Default)]
pub(crate) struct Aborted {
    /// Aborted transactions that begin after the offset being decoded, as (first offset, producer id). The one with the
    /// lowest offset is last.
    ahead: Vec<(i64, i64)>,
    /// Ids of the producers whose aborted transaction spans the offset being decoded.
    within: Vec<i64>,
    /// Whether aborted records are marked instead of skipped.
    are_kept: bool,
}

impl Aborted {
    pub(crate) fn new(told: &[pb::AbortedTransaction]) -> Self {
        let mut ahead: Vec<_> = told.iter().map(|aborted| (aborted.first_offset, aborted.producer_id)).collect();
        ahead.sort_unstable_by(|a, b| b.cmp(a));
        Self { ahead, ..Self::default() }
    }

    pub(crate) fn kept(self, are_kept: bool) -> Self {
        Self { are_kept, ..self }
    }

    /// Returns whether this batch is part of an aborted transaction. Must be called for all batches in the order of the
    /// log.
    fn has(&mut self, header: &BatchHeader) -> bool {
        while let Some((_, producer)) = self.ahead.pop_if(|(first, _)| *first < header.next_offset().get()) {
            if !self.within.contains(&producer) {
                self.within.push(producer);
            }
        }
        header.attributes.is_transactional() && self.within.contains(&header.producer_id.get())
    }

    /// Handles an abort marker in a fetch response: stops treating the batches of `producer` as aborted.
    fn ended(&mut self, producer: i64) {
        self.within.retain(|within| *within != producer);
    }
}

/// Returns whether the control batch in `bytes` is an abort marker. The key of a control record consists of two `i16`
/// values: a version and a type. Type 0 is an abort marker, type 1 a commit marker.
fn is_abort_marker(bytes: Bytes, decompressed_bytes_max: usize) -> std::result::Result<bool, BatchError> {
    let Some(record) = records(bytes, decompressed_bytes_max)?.next() else { return Ok(false) };
    Ok(record?.key.is_some_and(|key| key.get(2..4) == Some(&[0, 0])))
}

/// Result of decoding a fetch response.
#[derive(Debug)]
pub(crate) struct Decoded {
    pub(crate) batch: RecordBatch,
    /// Leader epoch of the last batch decoded from the fetch response; -1 if there was none.
    pub(crate) last_epoch: i32,
    /// Error that ended the decoding early. Records before the error are still valid.
    pub(crate) failure: Option<Error>,
    /// Batches that are left to decode because `batch` is large enough, with the transactions that span them.
    pub(crate) rest: Option<(Bytes, Aborted)>,
}

/// Decodes `bytes`, the batches of a fetch response, into one `RecordBatch` that has the records in the `wanted` offset
/// range. Verifies each batch's CRC, and skips control batches and `aborted` transactions.
pub(crate) fn decode(
    topic: &Arc<str>,
    (topic_id, partition): (&Bytes, i32),
    bytes: Bytes,
    high_watermark: i64,
    wanted: WantedOffsets,
    mut aborted: Aborted,
) -> Decoded {
    let mut batch = RecordBatch {
        topic: topic.clone(),
        topic_id: topic_id.clone(),
        partition,
        high_watermark,
        start_offset: wanted.from,
        next_offset: wanted.from,
        chunks: Vec::new(),
        places: Vec::new(),
        member: None,
    };
    let mut last_epoch = -1;
    let mut failure = None;
    let (mut taken_bytes, mut decoded_bytes) = (0, 0);
    for item in split_batches(bytes.clone()) {
        if decoded_bytes >= DECODED_BYTES_MAX {
            return Decoded { batch, last_epoch, failure, rest: Some((bytes.slice(taken_bytes..), aborted)) };
        }
        let mut behind = None;
        match item.and_then(|(header, bytes)| {
            taken_bytes += bytes.len();
            behind = Some(header.next_offset().get());
            if header.next_offset().get() <= batch.next_offset || batch.next_offset >= wanted.until {
                return Ok(());
            }
            verify_crc(&bytes)?;
            let is_aborted = aborted.has(&header);
            if header.attributes.is_control() {
                if is_aborted && is_abort_marker(bytes, wanted.decompressed_bytes_max)? {
                    aborted.ended(header.producer_id.get());
                }
            } else if !is_aborted || aborted.are_kept {
                add_records(&mut batch, bytes, wanted, is_aborted)?;
                decoded_bytes += batch.chunks.last().map_or(0, Bytes::len);
            }
            if wanted.has_whole_batches {
                batch.start_offset = batch.start_offset.min(header.base_offset.get());
            }
            last_epoch = header.leader_epoch.get();
            batch.next_offset = header.next_offset().get();
            Ok(())
        }) {
            Ok(()) => {}
            Err(error) => {
                failure = Some(broken(topic, partition, batch.next_offset, behind, error));
                break;
            }
        }
    }
    Decoded { batch, last_epoch, failure, rest: None }
}

fn add_records(
    into: &mut RecordBatch,
    bytes: Bytes,
    wanted: WantedOffsets,
    is_aborted: bool,
) -> std::result::Result<(), BatchError> {
    let mut iter = records(bytes, wanted.decompressed_bytes_max)?;
    let is_transactional = iter.header().attributes.is_transactional();
    let chunk = into.chunks.len() as u32;
    let first = into.places.len();
    // A record has at least 7 bytes. This limits the reserved memory if the record count is wrong.
    let most = (iter.header().record_count.max(0) as usize).min(iter.record_bytes().len() / 7);
    into.places.reserve(most);
    // Positions fit into 32 bits, because a batch's length and the limit of its decompressed size are i32.
    let span = |span: Option<(usize, usize)>| span.map_or((0, -1), |(at, bytes)| (at as u32, bytes as i32));
    while let Some(layout) = iter.next_layout() {
        let layout = match layout {
            Ok(layout) => layout,
            Err(error) => {
                into.places.truncate(first);
                return Err(error);
            }
        };
        let offset = layout.offset.get();
        if (offset < wanted.from || offset >= wanted.until) && !wanted.has_whole_batches {
            continue;
        }
        let (key_at, key_bytes) = span(layout.key);
        let (value_at, value_bytes) = span(layout.value);
        into.places.push(RecordLocation {
            offset,
            timestamp: layout.timestamp.get(),
            chunk,
            key_at,
            key_bytes,
            value_at,
            value_bytes,
            headers_at: layout.headers_at as u32,
            header_count: layout.header_count as u32,
            is_transactional,
            is_aborted,
        });
    }
    into.chunks.push(iter.record_bytes().clone());
    Ok(())
}

/// Returns the error for an unreadable record batch. `behind` is the first offset after the batch, if its header could
/// be read.
fn broken(topic: &str, partition: i32, offset: i64, behind: Option<i64>, error: BatchError) -> Error {
    let past = behind.map_or_else(|| "seek past it".to_owned(), |behind| format!("seek past it, to offset {behind}"));
    let told = match &error {
        BatchError::DecompressedTooLarge { bytes_max } => Error::new(
            ErrorCode::BatchTooLarge,
            format!(
                "the record batch at offset {offset} decompresses to more than {bytes_max} bytes; raise the consumer's \
                 decompressed_bytes_max, or {past}"
            ),
        ),
        _ => Error::new(
            ErrorCode::CorruptBatch,
            format!("the record batch at offset {offset} is damaged: {error}; read it again, or {past}"),
        ),
    };
    told.at(topic, partition).caused_by(error)
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::batch::{crc_of, stamped_prefix};
    use flowstone_protocol::{
        Compression, LeaderEpoch, Offset, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, Timestamp,
    };

    use super::*;

    fn stamped(base: i64, epoch: i32, batch: &[u8]) -> Vec<u8> {
        let mut bytes = batch.to_vec();
        let prefix = stamped_prefix(batch, Offset::new(base), LeaderEpoch::new(epoch));
        bytes[..16].copy_from_slice(&prefix);
        bytes
    }

    fn values(base: i64, values: &[&str], compression: Compression) -> Vec<u8> {
        let mut builder = RecordBatchBuilder::new(compression);
        for (value, step) in values.iter().zip(0..) {
            let headers = [(&b"h"[..], Some(value.as_bytes())), (&b"h"[..], None)];
            builder.append(Timestamp::new(1000 + step), None, Some(value.as_bytes()), headers).unwrap();
        }
        stamped(base, 3, &builder.build())
    }

    fn control(base: i64) -> Vec<u8> {
        use flowstone_protocol::{ControlType, RaftIndex, Term, control};
        let no_op = control::encode_control(
            ControlType::NoOp,
            Term::new(4),
            RaftIndex::new(base as u64),
            Offset::new(base),
            &[],
            control::ControlFormat::WithOffset,
        );
        no_op.to_vec()
    }

    fn wanted(from: i64, until: i64) -> WantedOffsets {
        WantedOffsets { from, until, has_whole_batches: false, decompressed_bytes_max: 1 << 20 }
    }

    fn read(bytes: Vec<u8>, wanted: WantedOffsets) -> Decoded {
        decode(&"t".into(), (&Bytes::new(), 5), bytes.into(), 100, wanted, Aborted::default())
    }

    fn texts(batch: &RecordBatch) -> Vec<(i64, String)> {
        let text = |record: RecordRef<'_>| String::from_utf8(record.value_bytes().unwrap().to_vec()).unwrap();
        batch.iter().map(|record| (record.offset(), text(record))).collect()
    }

    #[test]
    fn batches_of_all_codecs_are_merged_without_control_batches() {
        let mut bytes = Vec::new();
        let mut base = 0;
        for codec in Compression::ALL {
            bytes.extend(values(base, &["a", "b"], codec));
            bytes.extend(control(base + 2));
            base += 3;
        }
        let decoded = read(bytes, wanted(0, i64::MAX));
        assert!(decoded.failure.is_none());
        assert_eq!(decoded.batch.len(), 10);
        assert_eq!((decoded.batch.next_offset(), decoded.last_epoch), (15, 4));
        for (index, (offset, text)) in texts(&decoded.batch).into_iter().enumerate() {
            assert_eq!(offset, (index / 2 * 3 + index % 2) as i64);
            assert_eq!(text, ["a", "b"][index % 2]);
        }
        let record = decoded.batch.get(3).unwrap().to_record();
        assert_eq!((record.topic.as_ref(), record.partition, record.timestamp, record.key), ("t", 5, 1001, None));
        assert_eq!(record.headers, [("h".into(), Some("b".into())), ("h".into(), None)]);
    }

    #[test]
    fn records_outside_wanted_offsets_are_dropped() {
        let mut bytes = values(0, &["a", "b", "c"], Compression::None);
        bytes.extend(values(3, &["d", "e", "f"], Compression::Lz4));
        bytes.extend(values(6, &["g"], Compression::None));
        let whole = read(bytes.clone(), WantedOffsets { has_whole_batches: true, ..wanted(2, 5) }).batch;
        assert_eq!((whole.start_offset(), whole.len(), whole.next_offset()), (0, 6, 6));
        let decoded = read(bytes, wanted(2, 5));
        assert_eq!(texts(&decoded.batch), [(2, "c".into()), (3, "d".into()), (4, "e".into())]);
        assert!(decoded.batch.next_offset() >= 5);
    }

    #[test]
    fn flipped_bit_reports_offset_and_keeps_earlier_records() {
        let mut bytes = values(0, &["a", "b"], Compression::None);
        let at = bytes.len() + 70;
        bytes.extend(values(2, &["c", "d"], Compression::None));
        bytes[at] ^= 4;
        let decoded = read(bytes, wanted(0, i64::MAX));
        assert_eq!(texts(&decoded.batch), [(0, "a".into()), (1, "b".into())]);
        assert_eq!(decoded.batch.next_offset(), 2);
        let error = decoded.failure.unwrap();
        assert_eq!((error.code(), error.partition()), (ErrorCode::CorruptBatch, Some(5)));
        let text = error.to_string();
        assert!(text.contains("batch at offset 2 is damaged") && text.contains("seek past it, to offset 4"), "{text}");
    }

    #[test]
    fn batch_above_decompressed_limit_is_refused() {
        let mut builder = RecordBatchBuilder::new(Compression::Zstd);
        builder.append(Timestamp::new(1), None, Some(&vec![0; 3 << 20]), []).unwrap();
        let decoded = read(stamped(0, 1, &builder.build()), wanted(0, i64::MAX));
        assert!(decoded.failure.is_some() && decoded.batch.is_empty());
    }

    #[test]
    fn records_share_memory_of_message() {
        let bytes = Bytes::from(values(0, &["abc"], Compression::None));
        let range = bytes.as_ptr_range();
        let decoded = decode(&"t".into(), (&Bytes::new(), 0), bytes, 1, wanted(0, i64::MAX), Aborted::default());
        let value = decoded.batch.get(0).unwrap().to_record().value.unwrap();
        assert!(range.contains(&value.as_ptr()));
    }

    fn transactional(base: i64, producer: i64, text: &str) -> Vec<u8> {
        let mut builder = RecordBatchBuilder::new(Compression::None)
            .producer(ProducerId::new(producer), ProducerEpoch::new(0), Sequence::new(0))
            .transactional();
        builder.append(Timestamp::new(1), None, Some(text.as_bytes()), []).unwrap();
        stamped(base, 3, &builder.build())
    }

    fn marker(base: i64, producer: i64, commit: bool) -> Vec<u8> {
        let mut builder = RecordBatchBuilder::new(Compression::None)
            .producer(ProducerId::new(producer), ProducerEpoch::new(1), Sequence::new(-1))
            .transactional();
        let key = [0, 0, 0, u8::from(commit)];
        builder.append(Timestamp::new(1), Some(&key), Some(&[0; 6]), []).unwrap();
        let mut batch = builder.build().to_vec();
        // Set the control bit, which the builder does not.
        batch[22] |= 0x20;
        let crc = crc_of(&batch).to_be_bytes();
        batch[17..21].copy_from_slice(&crc);
        stamped(base, 3, &batch)
    }

    #[test]
    fn aborted_records_are_skipped_up_to_abort_marker() {
        let log = [
            transactional(0, 7, "a"),
            transactional(1, 8, "b"),
            values(2, &["plain"], Compression::None),
            transactional(3, 7, "c"),
            marker(4, 7, false),
            transactional(5, 7, "d"),
            marker(6, 8, true),
            marker(7, 7, true),
            transactional(8, 7, "e"),
            marker(9, 7, false),
        ];
        let aborted = |told: &[(i64, i64)]| {
            let one = |&(producer_id, first_offset): &(i64, i64)| pb::AbortedTransaction { producer_id, first_offset };
            Aborted::new(&told.iter().map(one).collect::<Vec<_>>())
        };
        let read = |from: usize, aborted: Aborted| {
            let bytes: Vec<u8> = log[from..].concat();
            let decoded =
                decode(&"t".into(), (&Bytes::new(), 0), bytes.into(), 10, wanted(from as i64, i64::MAX), aborted);
            assert!(decoded.failure.is_none());
            assert_eq!(decoded.batch.next_offset(), 10);
            texts(&decoded.batch).into_iter().map(|(_, text)| text).collect::<Vec<_>>()
        };
        assert_eq!(read(0, aborted(&[(7, 0), (7, 8)])), ["b", "plain", "d"]);
        assert_eq!(read(0, aborted(&[(7, 8), (7, 0), (8, 1)])), ["plain", "d"], "in any order");
        assert_eq!(read(3, aborted(&[(7, 0), (7, 8)])), ["d"], "one that began before");
        assert_eq!(read(0, Aborted::default()), ["a", "b", "plain", "c", "d", "e"]);
    }
}
