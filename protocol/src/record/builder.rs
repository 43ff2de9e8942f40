//! Builds a batch: encodes each record into the batch's buffer, then compresses the records and writes the header.

use bytes::Bytes;

use crate::batch::error::BatchError;
use crate::batch::header::{Attributes, BatchHeader, CRC_AT, HEADER_BYTES, LOG_OVERHEAD, MAGIC, crc_of};
use crate::compression::Compression;
use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use crate::varint::{push_varint, varint_bytes};

/// Maximum size of an uncompressed batch, in bytes: its length is an `i32`.
const BATCH_BYTES_MAX: usize = i32::MAX as usize;
/// Maximum size of a record without its key, value and headers, in bytes: length, attributes, timestamp delta, offset
/// delta, key length, value length (5 + 1 + 10 + 5 + 5 + 5).
const RECORD_LEAD_BYTES_MAX: usize = 31;

/// Builds one batch. Each record is encoded immediately into the batch's buffer.
///
/// ```
/// use flowstone_protocol::record::{RecordBatchBuilder, records};
/// use flowstone_protocol::{BatchError, Compression, Timestamp};
///
/// let now = Timestamp::new(1_700_000_000_000);
/// let mut builder = RecordBatchBuilder::new(Compression::Zstd);
/// builder.append(now, Some(b"order-1"), Some(b"paid"), [])?;
/// builder.append(now, Some(b"order-2"), None, [(&b"trace"[..], Some(&b"4bf9"[..]))])?;
/// let batch = builder.build();
///
/// for record in records(batch, 1 << 20)? {
///     let record = record?;
///     println!("{}: {:?}", record.offset, record.value);
/// }
/// # Ok::<(), BatchError>(())
/// ```
#[derive(Debug)]
pub struct RecordBatchBuilder {
    compression: Compression,
    level: Option<i32>,
    attributes: i16,
    producer_id: ProducerId,
    producer_epoch: ProducerEpoch,
    base_sequence: Sequence,
    base_timestamp: i64,
    max_timestamp: i64,
    record_count: i32,
    /// Bytes of the batch being built: space reserved for the batch header, followed by the uncompressed records.
    buffer: Vec<u8>,
}

impl RecordBatchBuilder {
    /// Creates an empty batch whose records will be compressed with this codec.
    pub fn new(compression: Compression) -> Self {
        Self::with_capacity(compression, 0)
    }

    /// Creates an empty batch like [`Self::new`], with memory reserved for an uncompressed size of `bytes`.
    pub fn with_capacity(compression: Compression, bytes: usize) -> Self {
        let mut buffer = Vec::with_capacity(bytes.max(HEADER_BYTES));
        buffer.resize(HEADER_BYTES, 0);
        Self {
            compression,
            level: None,
            attributes: 0,
            producer_id: ProducerId::NONE,
            producer_epoch: ProducerEpoch::NONE,
            base_sequence: Sequence::NONE,
            base_timestamp: 0,
            max_timestamp: i64::MIN,
            record_count: 0,
            buffer,
        }
    }

    /// Sets the compression level; see [`Compression::compress`].
    #[must_use]
    pub fn level(mut self, level: Option<i32>) -> Self {
        self.level = level;
        self
    }

    /// Sets the id and epoch of the idempotent producer that sends the batch, and the sequence number of the batch's
    /// first record.
    #[must_use]
    pub fn producer(mut self, id: ProducerId, epoch: ProducerEpoch, base_sequence: Sequence) -> Self {
        self.set_producer(id, epoch, base_sequence);
        self
    }

    /// Sets the batch's producer id, epoch and base sequence. Unlike [`Self::producer`], this takes the builder by
    /// reference. Useful when the sequence number is known only after the records were added.
    pub fn set_producer(&mut self, id: ProducerId, epoch: ProducerEpoch, base_sequence: Sequence) {
        self.producer_id = id;
        self.producer_epoch = epoch;
        self.base_sequence = base_sequence;
    }

    /// Marks the batch as part of a transaction.
    #[must_use]
    pub fn transactional(mut self) -> Self {
        self.attributes |= Attributes::TRANSACTIONAL;
        self
    }

    /// Marks the batch as a control batch, which readers skip.
    #[must_use]
    pub(crate) fn control(mut self) -> Self {
        self.attributes |= Attributes::CONTROL;
        self
    }

    /// Adds a record. Returns an error and adds nothing if the batch would exceed 2 GiB.
    ///
    /// `headers` are (key, value) pairs in order; `[]` for none.
    #[inline]
    pub fn append<'h>(
        &mut self,
        timestamp: Timestamp,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl IntoIterator<Item = (&'h [u8], Option<&'h [u8]>), IntoIter: Clone>,
    ) -> Result<(), BatchError> {
        let headers = headers.into_iter();
        if self.record_count == 0 {
            self.base_timestamp = timestamp.get();
        }
        // Wrapping arithmetic here and when reading preserves every timestamp.
        let timestamp_delta = timestamp.get().wrapping_sub(self.base_timestamp);
        let offset_delta = i64::from(self.record_count);
        let key_length = key.map_or(-1, |key| key.len() as i64);
        let value_length = value.map_or(-1, |value| value.len() as i64);

        let (mut header_count, mut header_bytes) = (0_i64, 0);
        for (key, value) in headers.clone() {
            let value_length = value.map_or(-1, |value| value.len() as i64);
            header_count += 1;
            header_bytes += varint_bytes(key.len() as i64) + key.len();
            header_bytes += varint_bytes(value_length) + value.map_or(0, <[u8]>::len);
        }
        let key_bytes = key.map_or(0, <[u8]>::len);
        let value_bytes = value.map_or(0, <[u8]>::len);
        let length = 1
            + varint_bytes(timestamp_delta)
            + varint_bytes(offset_delta)
            + varint_bytes(key_length)
            + key_bytes
            + varint_bytes(value_length)
            + value_bytes
            + varint_bytes(header_count)
            + header_bytes;
        let bytes = self.buffer.len() + RECORD_LEAD_BYTES_MAX + length;
        if bytes > BATCH_BYTES_MAX || self.record_count == i32::MAX {
            return Err(BatchError::TooLarge { bytes, bytes_max: BATCH_BYTES_MAX });
        }
        self.buffer.reserve(varint_bytes(length as i64) + length);
        let buffer = &mut self.buffer;
        push_varint(buffer, length as i64);
        // Attributes byte: no bits are set.
        buffer.push(0);
        push_varint(buffer, timestamp_delta);
        push_varint(buffer, offset_delta);
        push_nullable(buffer, key);
        push_nullable(buffer, value);
        push_varint(buffer, header_count);
        for (key, value) in headers {
            push_nullable(buffer, Some(key));
            push_nullable(buffer, value);
        }
        self.max_timestamp = self.max_timestamp.max(timestamp.get());
        self.record_count += 1;
        Ok(())
    }

    /// Returns the uncompressed size of the batch in bytes. The compressed batch is usually smaller.
    #[inline]
    pub fn estimated_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the number of records added to the batch so far.
    #[inline]
    pub fn record_count(&self) -> i32 {
        self.record_count
    }

    /// Returns whether there are no records.
    pub fn is_empty(&self) -> bool {
        self.record_count == 0
    }

    /// Returns the maximum size that a record with this key, value and headers adds to a batch before compression.
    pub fn record_bytes_max<'h>(
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: impl IntoIterator<Item = (&'h [u8], Option<&'h [u8]>)>,
    ) -> usize {
        let headers: usize =
            headers.into_iter().map(|(key, value)| 10 + key.len() + value.map_or(0, <[u8]>::len)).sum();
        RECORD_LEAD_BYTES_MAX + 5 + key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len) + headers
    }

    /// Returns the batch with its CRC. Base offset is 0 and leader epoch -1 until storage sets them.
    ///
    /// Records are stored uncompressed if compression does not make them smaller.
    ///
    /// # Panics
    /// If there is no record: every reader refuses an empty batch.
    pub fn build(self) -> Bytes {
        assert!(self.record_count > 0, "a batch has at least one record");
        let mut compression = self.compression;
        let mut batch = self.buffer;
        if compression != Compression::None {
            let records = &batch[HEADER_BYTES..];
            let mut compressed = Vec::with_capacity(HEADER_BYTES + records.len() / 2);
            compressed.resize(HEADER_BYTES, 0);
            let done = compression.compress(self.level, records, &mut compressed);
            if done.is_ok() && compressed.len() < batch.len() {
                batch = compressed;
            } else {
                compression = Compression::None;
            }
        }
        let header = BatchHeader {
            base_offset: Offset::ZERO,
            batch_length: (batch.len() - LOG_OVERHEAD) as i32,
            leader_epoch: LeaderEpoch::NONE,
            magic: MAGIC,
            crc: 0,
            attributes: Attributes::new(self.attributes | i16::from(compression.id())),
            last_offset_delta: self.record_count - 1,
            base_timestamp: Timestamp::new(self.base_timestamp),
            max_timestamp: Timestamp::new(self.max_timestamp),
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            base_sequence: self.base_sequence,
            record_count: self.record_count,
        };
        seal(batch, &header)
    }
}

/// Appends a field that may be null, such as a record's key: its length and its bytes.
#[inline(always)]
fn push_nullable(into: &mut Vec<u8>, field: Option<&[u8]>) {
    match field {
        None => push_varint(into, -1),
        Some(bytes) => {
            push_varint(into, bytes.len() as i64);
            into.extend_from_slice(bytes);
        }
    }
}

/// Writes `header` to the start of `batch`, sets the CRC, and converts the buffer into shared bytes.
pub(crate) fn seal(mut batch: Vec<u8>, header: &BatchHeader) -> Bytes {
    if let Some(into) = batch.first_chunk_mut::<HEADER_BYTES>() {
        header.write(into);
    }
    let crc = crc_of(&batch);
    batch[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_be_bytes());
    Bytes::from(batch)
}
