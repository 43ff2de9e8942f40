//! The record batch in Kafka's format v2: header, CRC, and validation of produced and copied batches.
//!
//! ```text
//!  0         8        12        16      17    21      23       27       35       43       51     53       57       61
//!  | base    | batch   | leader  | magic | crc | attri- | last   | base    | max     | pro-   | pro-  | base   | record  | records...
//!  | offset  | length  | epoch   | = 2   |     | butes  | offset | time-   | time-   | ducer  | ducer | se-    | count   |
//!  | i64     | i32     | i32     | i8    | u32 | i16    | delta  | stamp   | stamp   | id     | epoch | quence | i32     |
//!  |<- stamped by storage when appended ->|     |<------------------- covered by the CRC-32C -------------------------------->|
//!            |         |<------------------------------- batch length -------------------------------------------------------->|
//! ```
//! All integers are big-endian. "Stamped" means that storage overwrites the first 16 bytes when it appends the batch.
//! This sets the base offset and the leader epoch; the batch length between them keeps its value.

mod copied;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;

pub use self::copied::{COPIED_OFFSETS_MAX, CopyLimits, split_copied, validate_copied};
use crate::compression::{Compression, CompressionError};
use crate::error::{Error, ErrorCode};
use crate::ids::{LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Timestamp};
use crate::record::{RecordError, walk};

/// Size of a batch's header, in bytes. The records follow the header.
pub const HEADER_BYTES: usize = 61;
/// Size of the fields that the batch length does not count, in bytes: base offset and batch length.
pub const LOG_OVERHEAD: usize = 12;
/// Magic byte of format v2.
pub const MAGIC: i8 = 2;

const LEADER_EPOCH_AT: usize = 12;
const MAGIC_AT: usize = 16;
pub(crate) const CRC_AT: usize = 17;
pub(crate) const ATTRIBUTES_AT: usize = 21;
const LAST_OFFSET_DELTA_AT: usize = 23;
const BASE_TIMESTAMP_AT: usize = 27;
pub(crate) const MAX_TIMESTAMP_AT: usize = 35;
const PRODUCER_ID_AT: usize = 43;
const PRODUCER_EPOCH_AT: usize = 51;
const BASE_SEQUENCE_AT: usize = 53;
const RECORD_COUNT_AT: usize = 57;
const _: () = assert!(RECORD_COUNT_AT + size_of::<i32>() == HEADER_BYTES);
const _: () = assert!(LOG_OVERHEAD == size_of::<i64>() + size_of::<i32>());

/// Source of a batch's timestamps: the producer or the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimestampType {
    /// The producer set a separate timestamp for each record.
    CreateTime,
    /// The leader set one timestamp when it appended the batch: all records have the header's maximum timestamp.
    LogAppendTime,
}

/// The attribute bits of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes(pub(crate) i16);

impl Attributes {
    pub(crate) const COMPRESSION: i16 = 0b111;
    pub(crate) const LOG_APPEND_TIME: i16 = 1 << 3;
    pub(crate) const TRANSACTIONAL: i16 = 1 << 4;
    pub(crate) const CONTROL: i16 = 1 << 5;
    pub(crate) const DELETE_HORIZON: i16 = 1 << 6;
    const KNOWN: i16 = 0x7f;

    /// Creates attributes from their bits.
    pub const fn new(bits: i16) -> Self {
        Self(bits)
    }

    /// Returns the raw value of the batch header's `attributes` field.
    pub const fn bits(self) -> i16 {
        self.0
    }

    /// Returns the codec of the records, or an error if its number is unknown.
    pub fn compression(self) -> Result<Compression, BatchError> {
        let id = (self.0 & Self::COMPRESSION) as u8;
        Compression::from_id(id).ok_or(BatchError::UnknownCompression { id })
    }

    /// Returns whether the batch's timestamps were set by the producer (`CreateTime`) or by the broker
    /// (`LogAppendTime`).
    #[inline]
    pub const fn timestamp_type(self) -> TimestampType {
        if self.0 & Self::LOG_APPEND_TIME == 0 { TimestampType::CreateTime } else { TimestampType::LogAppendTime }
    }

    /// Returns whether the batch is part of a transaction.
    pub const fn is_transactional(self) -> bool {
        self.0 & Self::TRANSACTIONAL != 0
    }

    /// Returns whether the batch is a control batch, which consumers skip.
    pub const fn is_control(self) -> bool {
        self.0 & Self::CONTROL != 0
    }

    /// Returns whether this is an internal control batch, such as a Raft no-op. Returns false for transaction markers.
    pub const fn is_own_control(self) -> bool {
        self.is_control() && !self.is_transactional()
    }

    /// Returns whether the batch's base timestamp field holds a delete horizon: the time after which compaction may
    /// remove the batch's tombstones. Only batches in compacted logs have one.
    pub const fn has_delete_horizon(self) -> bool {
        self.0 & Self::DELETE_HORIZON != 0
    }

    /// Returns the bits that are set in these attributes but have no meaning in any version of the batch format.
    pub const fn unknown_bits(self) -> i16 {
        self.0 & !Self::KNOWN
    }
}

/// The decoded header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Offset of the first record. Storage sets it when the batch is appended.
    pub base_offset: Offset,
    /// Number of bytes in the batch after this field; at least 49.
    pub batch_length: i32,
    /// Term of the leader that appended the batch. Storage sets it when the batch is appended.
    pub leader_epoch: LeaderEpoch,
    /// Format version, always 2.
    pub magic: i8,
    /// CRC-32C of all bytes from the attributes on.
    pub crc: u32,
    /// Codec of the records, and flags of the batch.
    pub attributes: Attributes,
    /// Offset of the batch's last record minus the base offset. -1 for an internal control batch that takes no offset
    /// ([`ControlFormat::WithoutOffset`](crate::control::ControlFormat::WithoutOffset)).
    pub last_offset_delta: i32,
    /// Timestamp of the batch's first record. Each record stores its timestamp as a difference from this value.
    pub base_timestamp: Timestamp,
    /// Latest timestamp of any record.
    pub max_timestamp: Timestamp,
    /// Id of the idempotent producer; -1 if there is none.
    pub producer_id: ProducerId,
    /// Epoch of the idempotent producer; -1 if there is none.
    pub producer_epoch: ProducerEpoch,
    /// Sequence number of the first record; -1 without an idempotent producer.
    pub base_sequence: Sequence,
    /// Number of records, including control records; not negative.
    pub record_count: i32,
}

impl BatchHeader {
    /// Decodes the header at the start of `bytes`. The rest of the batch may be missing.
    ///
    /// Returns [`BatchError::NeedMore`] for fewer than [`HEADER_BYTES`], and other errors for fields that no batch can
    /// have: a wrong magic byte, a length shorter than the header, a negative count or offset delta. Only internal
    /// control batches may have the offset delta -1.
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        let Some(bytes) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(BatchError::NeedMore { bytes: HEADER_BYTES });
        };
        let header = Self {
            base_offset: Offset::new(i64::from_be_bytes(field(bytes, 0))),
            batch_length: i32::from_be_bytes(field(bytes, 8)),
            leader_epoch: LeaderEpoch::new(i32::from_be_bytes(field(bytes, LEADER_EPOCH_AT))),
            magic: bytes[MAGIC_AT] as i8,
            crc: u32::from_be_bytes(field(bytes, CRC_AT)),
            attributes: Attributes(i16::from_be_bytes(field(bytes, ATTRIBUTES_AT))),
            last_offset_delta: i32::from_be_bytes(field(bytes, LAST_OFFSET_DELTA_AT)),
            base_timestamp: Timestamp::new(i64::from_be_bytes(field(bytes, BASE_TIMESTAMP_AT))),
            max_timestamp: Timestamp::new(i64::from_be_bytes(field(bytes, MAX_TIMESTAMP_AT))),
            producer_id: ProducerId::new(i64::from_be_bytes(field(bytes, PRODUCER_ID_AT))),
            producer_epoch: ProducerEpoch::new(i16::from_be_bytes(field(bytes, PRODUCER_EPOCH_AT))),
            base_sequence: Sequence::new(i32::from_be_bytes(field(bytes, BASE_SEQUENCE_AT))),
            record_count: i32::from_be_bytes(field(bytes, RECORD_COUNT_AT)),
        };
        if header.magic != MAGIC {
            return Err(BatchError::Magic { found: header.magic });
        }
        if header.batch_length < (HEADER_BYTES - LOG_OVERHEAD) as i32 {
            return Err(BatchError::Length { header: header.batch_length, found: None });
        }
        if header.record_count < 0 {
            return Err(BatchError::RecordCount { header: header.record_count, found: None });
        }
        let takes_no_offset = header.last_offset_delta == -1 && header.attributes.is_own_control();
        if header.last_offset_delta < 0 && !takes_no_offset {
            return Err(BatchError::LastOffsetDelta { header: header.last_offset_delta, records: header.record_count });
        }
        Ok(header)
    }

    /// Writes the header to `into`.
    pub(crate) fn write(&self, into: &mut [u8; HEADER_BYTES]) {
        into[0..8].copy_from_slice(&self.base_offset.get().to_be_bytes());
        into[8..12].copy_from_slice(&self.batch_length.to_be_bytes());
        into[LEADER_EPOCH_AT..16].copy_from_slice(&self.leader_epoch.get().to_be_bytes());
        into[MAGIC_AT] = self.magic as u8;
        into[CRC_AT..21].copy_from_slice(&self.crc.to_be_bytes());
        into[ATTRIBUTES_AT..23].copy_from_slice(&self.attributes.0.to_be_bytes());
        into[LAST_OFFSET_DELTA_AT..27].copy_from_slice(&self.last_offset_delta.to_be_bytes());
        into[BASE_TIMESTAMP_AT..35].copy_from_slice(&self.base_timestamp.get().to_be_bytes());
        into[MAX_TIMESTAMP_AT..43].copy_from_slice(&self.max_timestamp.get().to_be_bytes());
        into[PRODUCER_ID_AT..51].copy_from_slice(&self.producer_id.get().to_be_bytes());
        into[PRODUCER_EPOCH_AT..53].copy_from_slice(&self.producer_epoch.get().to_be_bytes());
        into[BASE_SEQUENCE_AT..57].copy_from_slice(&self.base_sequence.get().to_be_bytes());
        into[RECORD_COUNT_AT..61].copy_from_slice(&self.record_count.to_be_bytes());
    }

    /// Returns the size of the whole batch in bytes, including the header; at least [`HEADER_BYTES`].
    pub const fn total_bytes(&self) -> usize {
        LOG_OVERHEAD + self.batch_length as usize
    }

    /// Returns whether the batch occupies at least one offset. Only internal control batches, such as Raft no-ops, may
    /// occupy none. Such a batch has the next record's offset as its base offset.
    pub const fn takes_offsets(&self) -> bool {
        self.last_offset_delta >= 0
    }

    /// Returns the offset of the batch's last record. For a control batch that occupies no offset, returns
    /// [`Self::base_offset`] minus one.
    pub const fn last_offset(&self) -> Offset {
        self.base_offset.plus(self.last_offset_delta as i64)
    }

    /// Returns the offset after the last record.
    pub const fn next_offset(&self) -> Offset {
        self.last_offset().next()
    }

    /// Returns the number of offsets that the batch spans. This exceeds the number of records if compaction has removed
    /// some. It is 0 for a control batch that occupies no offset.
    pub const fn offsets(&self) -> i64 {
        self.last_offset_delta as i64 + 1
    }

    /// Returns the number of the batch's records that consumers see. This is 0 for a control batch.
    pub const fn data_records(&self) -> u64 {
        if self.attributes.is_control() { 0 } else { self.record_count as u64 }
    }

    /// Returns whether the batch only fills offsets: compaction has emptied it, or it is an internal control batch.
    pub const fn is_gap(&self) -> bool {
        self.record_count == 0 || self.attributes.is_own_control()
    }

    /// Returns whether an idempotent producer wrote the batch.
    pub const fn has_producer(&self) -> bool {
        self.producer_id.get() >= 0
    }

    /// Returns the sequence number of the last record. The result is meaningless unless an idempotent producer wrote
    /// the batch.
    pub const fn last_sequence(&self) -> Sequence {
        self.base_sequence.plus(self.last_offset_delta)
    }
}

fn field<const N: usize>(bytes: &[u8; HEADER_BYTES], at: usize) -> [u8; N] {
    let mut out = [0; N];
    out.copy_from_slice(&bytes[at..at + N]);
    out
}

/// Computes the CRC-32C of a batch, over all bytes from the attributes on.
///
/// # Panics
/// If `batch` is shorter than a header.
pub fn crc_of(batch: &[u8]) -> u32 {
    assert!(batch.len() >= HEADER_BYTES, "a batch of {} bytes is shorter than its header", batch.len());
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &batch[ATTRIBUTES_AT..]) as u32
}

/// Verifies the CRC of the batch at the start of `batch`, which must be complete. Bytes after it are ignored.
pub fn verify_crc(batch: &[u8]) -> Result<(), BatchError> {
    let header = BatchHeader::parse(batch)?;
    let Some(batch) = batch.get(..header.total_bytes()) else {
        return Err(BatchError::NeedMore { bytes: header.total_bytes() });
    };
    let computed = crc_of(batch);
    if computed == header.crc { Ok(()) } else { Err(BatchError::Crc { header: header.crc, computed }) }
}

/// Returns the 16 bytes that replace the start of `batch` when it is stored: the given base offset, the unchanged batch
/// length, and the given leader epoch.
///
/// # Panics
/// If `batch` is shorter than 16 bytes.
pub fn stamped_prefix(batch: &[u8], base_offset: Offset, epoch: LeaderEpoch) -> [u8; 16] {
    let mut prefix = [0; 16];
    prefix[..8].copy_from_slice(&base_offset.get().to_be_bytes());
    prefix[8..12].copy_from_slice(&batch[8..12]);
    prefix[12..].copy_from_slice(&epoch.get().to_be_bytes());
    prefix
}

/// Splits consecutive batches without copying.
///
/// Each item is a whole batch with its parsed header. The batch's CRC and records are not checked. An invalid header
/// yields an error, and an incomplete batch yields [`BatchError::NeedMore`]. The iteration ends after any error.
pub fn split_batches(bytes: Bytes) -> SplitBatches {
    SplitBatches { rest: bytes }
}

/// Iterator returned by [`split_batches`].
#[derive(Clone, Debug)]
pub struct SplitBatches {
    rest: Bytes,
}

impl Iterator for SplitBatches {
    type Item = Result<(BatchHeader, Bytes), BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let parsed = BatchHeader::parse(&self.rest).and_then(|header| {
            let bytes = header.total_bytes();
            if bytes <= self.rest.len() { Ok((header, bytes)) } else { Err(BatchError::NeedMore { bytes }) }
        });
        Some(match parsed {
            Ok((header, bytes)) => Ok((header, self.rest.split_to(bytes))),
            Err(error) => {
                self.rest = Bytes::new();
                Err(error)
            }
        })
    }
}

/// Limits for a produced batch.
#[derive(Clone, Copy, Debug)]
pub struct ValidationLimits {
    /// Maximum size of the batch as it is sent, in bytes, including the header (`max.message.bytes`).
    pub max_bytes: usize,
    /// Maximum size of the batch's records after decompression, in bytes.
    pub max_decompressed_bytes: usize,
    /// Maximum number of records in the batch.
    pub max_records: i32,
    /// The current time.
    pub now: Timestamp,
    /// Maximum time by which a record's timestamp may be later than the current time.
    pub max_timestamp_ahead: Duration,
    /// Whether to accept any record timestamp. Set if the leader overwrites the timestamps anyway
    /// (`message.timestamp.type=LogAppendTime`).
    pub any_timestamp: bool,
    /// Whether records may have no timestamp (-1).
    pub missing_timestamps: bool,
    /// Whether every record must have a key (compacted topics).
    pub require_keys: bool,
}

impl ValidationLimits {
    /// Default for how far a record's timestamp may be ahead of the current time.
    pub const TIMESTAMP_AHEAD: Duration = Duration::from_secs(60 * 60);

    /// Returns the default limits for a topic whose `max.message.bytes` is `max_bytes`. A batch may decompress to 64
    /// MiB or `max_bytes`, whichever is larger. The record count is unlimited and keys are optional. Each record needs
    /// a timestamp no more than an hour after `now`.
    pub fn new(max_bytes: usize, now: Timestamp) -> Self {
        Self {
            max_bytes,
            max_decompressed_bytes: max_bytes.max(64 << 20),
            max_records: i32::MAX,
            now,
            max_timestamp_ahead: Self::TIMESTAMP_AHEAD,
            any_timestamp: false,
            missing_timestamps: false,
            require_keys: false,
        }
    }
}

/// Validates a produced batch completely, so that replicas and consumers can read every batch that passes.
///
/// `batch` must be exactly one batch. The function checks:
/// - length, magic byte, CRC and codec
/// - attributes: no control, delete horizon, log append time or unknown bit; the transactional bit only in a batch
///   with a producer id
/// - producer id, epoch and sequence
/// - every record, decompressed as a stream: count, offset deltas from 0 without gaps, lengths, and keys if they are
///   required; no bytes after the last record
/// - timestamps from 0 to `now` + `max_timestamp_ahead`, unless `any_timestamp` is set
///
/// The maximum timestamp in the returned header is computed from the records, unless `any_timestamp` is set. Some
/// producers send a wrong maximum timestamp, so correct the batch with
/// [`with_max_timestamp`](crate::rewrite::with_max_timestamp) before it is stored.
///
/// Validation uses only a buffer of about 100 KiB plus the codec's state (at most 16 MiB, see [`Compression`]),
/// whatever sizes the batch declares.
///
/// Base offset and leader epoch are not checked, because storage overwrites them.
pub fn validate_produced(batch: &[u8], limits: &ValidationLimits) -> Result<BatchHeader, BatchError> {
    if batch.len() > limits.max_bytes {
        return Err(BatchError::TooLarge { bytes: batch.len(), bytes_max: limits.max_bytes });
    }
    let header = checked_header(batch)?;
    let attributes = header.attributes;
    if attributes.is_control() {
        return Err(BatchError::NotAllowed { what: "the control bit" });
    }
    if attributes.is_transactional() && header.producer_id == ProducerId::NONE {
        return Err(BatchError::NotAllowed { what: "the transactional bit without a producer" });
    }
    if attributes.has_delete_horizon() {
        return Err(BatchError::NotAllowed { what: "a delete horizon" });
    }
    if attributes.timestamp_type() == TimestampType::LogAppendTime {
        return Err(BatchError::NotAllowed { what: "the log append time bit" });
    }
    if attributes.unknown_bits() != 0 {
        return Err(BatchError::NotAllowed { what: "an unknown attribute bit" });
    }
    let compression = attributes.compression()?;
    if header.record_count == 0 {
        return Err(BatchError::Empty);
    }
    if header.record_count > limits.max_records {
        return Err(BatchError::TooManyRecords { records: header.record_count, records_max: limits.max_records });
    }
    if header.last_offset_delta != header.record_count - 1 {
        return Err(BatchError::LastOffsetDelta { header: header.last_offset_delta, records: header.record_count });
    }
    let no_producer = header.producer_id == ProducerId::NONE;
    if !no_producer
        && (header.producer_id.get() < 0 || header.producer_epoch.get() < 0 || header.base_sequence.get() < 0)
    {
        return Err(BatchError::Producer {
            id: header.producer_id,
            epoch: header.producer_epoch,
            sequence: header.base_sequence,
        });
    }
    let max_timestamp = walk(&header, compression, &batch[HEADER_BYTES..], limits)?;
    Ok(if limits.any_timestamp { header } else { BatchHeader { max_timestamp, ..header } })
}

/// Returns the header of `batch`, if that is exactly one batch with a correct CRC.
#[inline]
fn checked_header(batch: &[u8]) -> Result<BatchHeader, BatchError> {
    let header = BatchHeader::parse(batch)?;
    if header.total_bytes() != batch.len() {
        return Err(BatchError::Length { header: header.batch_length, found: Some(batch.len() - LOG_OVERHEAD) });
    }
    let computed = crc_of(batch);
    if computed != header.crc {
        return Err(BatchError::Crc { header: header.crc, computed });
    }
    Ok(header)
}

/// Reasons why a batch is invalid or refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BatchError {
    /// The input ends before the batch or its header is complete. Parse again once the input is at least as long as the
    /// field `bytes` says.
    #[error("the record batch is truncated: {bytes} bytes are needed")]
    NeedMore {
        /// Number of bytes that must be available to continue parsing, counted from the start of the batch.
        bytes: usize,
    },
    /// The batch does not have format v2.
    #[error("record batch has format {found}, but only format 2 is supported: use a client for Kafka 0.11 or later")]
    Magic {
        /// Magic byte of the batch.
        found: i8,
    },
    /// The length in the batch header does not match the number of bytes received.
    #[error("the record batch header declares a length of {header} bytes{}", Found(.found))]
    Length {
        /// Batch length that the batch header declares, in bytes.
        header: i32,
        /// Batch length that the header should declare, given the number of bytes received; `None` if unknown.
        found: Option<usize>,
    },
    /// The batch is larger than the topic accepts.
    #[error(
        "record batch of {bytes} bytes exceeds the topic's limit of {bytes_max}: send smaller batches or raise \
         `max.message.bytes`"
    )]
    TooLarge {
        /// Size of the batch, in bytes.
        bytes: usize,
        /// Maximum size, in bytes (`max.message.bytes`).
        bytes_max: usize,
    },
    /// The bytes do not match the checksum.
    #[error("record batch has a wrong CRC: {header:08x} in its header, {computed:08x} computed; the batch is damaged")]
    Crc {
        /// CRC that is stored in the batch header.
        header: u32,
        /// CRC that was computed from the batch's bytes.
        computed: u32,
    },
    /// The batch has no records.
    #[error("record batch without records: send at least one")]
    Empty,
    /// The batch has more records than allowed.
    #[error("record batch of {records} records, at most {records_max} are allowed: send smaller batches")]
    TooManyRecords {
        /// Number of records in the batch.
        records: i32,
        /// Maximum number of records that a batch may have.
        records_max: i32,
    },
    /// The record count in the batch header does not match the number of records that the batch contains.
    #[error("the record batch header declares {header} records{}", Found(.found))]
    RecordCount {
        /// Number of records that the batch header declares.
        header: i32,
        /// Number of records that the batch really contains, if known.
        found: Option<usize>,
    },
    /// The batch header is inconsistent: its last offset delta is not its record count minus one.
    #[error("the last offset delta {header} of the record batch does not match its {records} records")]
    LastOffsetDelta {
        /// Last offset delta that the batch header declares.
        header: i32,
        /// Number of records that the batch header declares.
        records: i32,
    },
    /// An attribute is set that producers must not set.
    #[error("record batch with {what} set: a producer outside a transaction must not set it")]
    NotAllowed {
        /// Name of the batch attribute that producers must not set.
        what: &'static str,
    },
    /// The batch has a producer id other than -1, but its producer id, producer epoch or base sequence is negative.
    #[error("record batch has producer id {id}, epoch {epoch}, sequence {sequence}: set all three, or none (-1)")]
    Producer {
        /// Producer id in the batch header.
        id: ProducerId,
        /// Producer epoch in the batch header.
        epoch: ProducerEpoch,
        /// Base sequence number in the batch header.
        sequence: Sequence,
    },
    /// The batch's attributes name an unknown compression codec.
    #[error("record batch with unknown compression {id}: use none, gzip, snappy, lz4 or zstd")]
    UnknownCompression {
        /// Id of the unknown compression codec.
        id: u8,
    },
    /// The records cannot be decompressed.
    #[error("cannot decompress the record batch: {0}")]
    Compression(CompressionError),
    /// The decompressed records are larger than allowed.
    #[error("record batch decompresses to more than {bytes_max} bytes: send smaller batches")]
    DecompressedTooLarge {
        /// Maximum size of the decompressed records, in bytes.
        bytes_max: usize,
    },
    /// A record's timestamp is negative or too far in the future.
    #[error(
        "record {record} has the invalid timestamp {timestamp} (allowed is 0 to {latest}): check the producer's clock"
    )]
    Timestamp {
        /// Index of the record within the batch, from 0.
        record: i32,
        /// Timestamp of the record.
        timestamp: Timestamp,
        /// Latest allowed timestamp.
        latest: Timestamp,
    },
    /// A record has no key although one is required.
    #[error("record {record} has no key: a compacted topic needs one in every record")]
    MissingKey {
        /// Index of the record within the batch, from 0.
        record: i32,
    },
    /// A record has no key, although its topic has a key index.
    #[error("record {record} has no key: a topic with `flowstone.key.index=true` needs one in every record")]
    UnkeyedRecord {
        /// Index of the record within the batch, from 0.
        record: i32,
    },
    /// A record of a topic with a key index is not in the partition of its key.
    #[error(
        "the key of record {record} belongs in partition {partition}, because the topic has \
         `flowstone.key.index=true`: let the producer choose partitions by murmur2 (in librdkafka: \
         `partitioner=murmur2_random`)"
    )]
    MisplacedKey {
        /// Index of the record within the batch, from 0.
        record: i32,
        /// Partition of the record's key.
        partition: PartitionId,
    },
    /// A mirror cannot store a batch of its source.
    #[error("the record batch cannot be copied: {what}")]
    NotCopied {
        /// What is wrong with the batch.
        what: &'static str,
    },
    /// A copied batch is larger than the broker accepts.
    #[error("copied record batch of {bytes} bytes exceeds the limit of {bytes_max}: raise `limits.request_bytes`")]
    CopyTooLarge {
        /// Size of the batch, in bytes.
        bytes: usize,
        /// Maximum size, in bytes.
        bytes_max: usize,
    },
    /// A copied batch would get other offsets than it has at its source.
    #[error("copied record batch begins at offset {found} instead of {expected}: fill gaps with empty batches")]
    BaseOffset {
        /// Base offset in the batch header.
        found: Offset,
        /// Offset that the batch would get.
        expected: Offset,
    },
    /// A record is malformed.
    #[error("record {record} of the batch is malformed: {problem}")]
    Record {
        /// Index of the record within the batch, from 0.
        record: i32,
        /// What is wrong with the record.
        problem: RecordError,
    },
    /// A control batch is malformed.
    #[error("malformed control batch: {problem}")]
    Control {
        /// What is wrong with the control batch.
        problem: &'static str,
    },
    /// The type of a control record, or its format, is unknown to this release of Flowstone.
    #[error("control record of type {ctype} has a format that this release does not support: upgrade this broker")]
    UnknownControlType {
        /// Type number in the key of the unsupported control record.
        ctype: i16,
    },
}

struct Found<'a>(&'a Option<usize>);

impl fmt::Display for Found<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(found) => write!(f, ", but the batch has {found}"),
            None => f.write_str(", which is impossible"),
        }
    }
}

impl BatchError {
    /// Returns the error code to send to the producer.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::NeedMore { .. }
            | Self::Length { .. }
            | Self::Crc { .. }
            | Self::Compression(_)
            | Self::Control { .. } => ErrorCode::CorruptBatch,
            Self::Magic { .. } | Self::UnknownControlType { .. } => ErrorCode::Unsupported,
            Self::TooLarge { .. }
            | Self::CopyTooLarge { .. }
            | Self::TooManyRecords { .. }
            | Self::DecompressedTooLarge { .. } => ErrorCode::BatchTooLarge,
            Self::Empty
            | Self::RecordCount { .. }
            | Self::LastOffsetDelta { .. }
            | Self::NotAllowed { .. }
            | Self::Producer { .. }
            | Self::MissingKey { .. }
            | Self::UnkeyedRecord { .. }
            | Self::MisplacedKey { .. }
            | Self::NotCopied { .. }
            | Self::BaseOffset { .. }
            | Self::Record { .. } => ErrorCode::InvalidRecord,
            Self::UnknownCompression { .. } => ErrorCode::UnsupportedCompression,
            Self::Timestamp { .. } => ErrorCode::InvalidTimestamp,
        }
    }
}

impl From<BatchError> for Error {
    fn from(error: BatchError) -> Self {
        Self::new(error.code(), error.to_string())
    }
}

impl From<CompressionError> for BatchError {
    fn from(error: CompressionError) -> Self {
        match error {
            CompressionError::TooLarge { bytes_max } => Self::DecompressedTooLarge { bytes_max },
            other => Self::Compression(other),
        }
    }
}
