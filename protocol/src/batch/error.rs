//! [`BatchError`], and the error code that a producer gets for it.

use std::fmt;

use crate::compression::CompressionError;
use crate::error::{Error, ErrorCode};
use crate::ids::{Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Timestamp};
use crate::partitioner::KeyPartitioner;
use crate::record::error::RecordError;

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
        "record {record} has the invalid timestamp {timestamp} (allowed is 0 to {latest}): check the producer's \
         clock, and the brokers' with `flowstone doctor`"
    )]
    Timestamp {
        /// Index of the record within the batch, from 0.
        record: i32,
        /// Timestamp of the record.
        timestamp: Timestamp,
        /// Latest allowed timestamp.
        latest: Timestamp,
    },
    /// A record's timestamp is older than its topic allows.
    #[error(
        "record {record} has the timestamp {timestamp}, which is too old for the topic (allowed is {earliest} to \
         {latest}): check that the producer counts in milliseconds, or raise `message.timestamp.before.max.ms`"
    )]
    TooOld {
        /// Index of the record within the batch, from 0.
        record: i32,
        /// Timestamp of the record.
        timestamp: Timestamp,
        /// Earliest allowed timestamp.
        earliest: Timestamp,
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
         `flowstone.key.index=true` and the partitioner {partitioner}: let the producer use that one ({}), or set the \
         topic's `flowstone.key.partitioner` to the producer's (librdkafka: crc32; sarama and kafka-go: fnv1a; Java: \
         murmur2)",
        .partitioner.client_settings()
    )]
    MisplacedKey {
        /// Index of the record within the batch, from 0.
        record: i32,
        /// Partition of the record's key.
        partition: PartitionId,
        /// The topic's partitioner.
        partitioner: KeyPartitioner,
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
            Self::Timestamp { .. } | Self::TooOld { .. } => ErrorCode::InvalidTimestamp,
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
