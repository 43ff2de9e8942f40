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
pub(crate) mod error;
pub(crate) mod header;
pub(crate) mod limits;

use bytes::Bytes;

pub use self::copied::{COPIED_OFFSETS_MAX, CopyLimits, split_copied, validate_copied};
pub use self::error::BatchError;
pub use self::header::{Attributes, BatchHeader, HEADER_BYTES, LOG_OVERHEAD, MAGIC, TimestampType, crc_of, verify_crc};
pub use self::limits::ValidationLimits;
use crate::ids::{LeaderEpoch, Offset, ProducerId};
use crate::record::walk;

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
///
/// [`Compression`]: crate::compression::Compression
pub fn validate_produced(batch: &[u8], limits: &ValidationLimits) -> Result<BatchHeader, BatchError> {
    validate_noting_marks(batch, limits).map(|(header, _)| header)
}

/// Validates like [`validate_produced`]. Also returns whether a record may have the [mark of an erasure](crate::erased).
pub fn validate_noting_marks(batch: &[u8], limits: &ValidationLimits) -> Result<(BatchHeader, bool), BatchError> {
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
    let is_request = limits.requests
        && header.is_of_request()
        && !attributes.is_transactional()
        && header.base_sequence.get().checked_add(header.record_count).is_some();
    let has_epoch = header.producer_epoch.get() >= 0 || is_request;
    if !no_producer && (header.producer_id.get() < 0 || !has_epoch || header.base_sequence.get() < 0) {
        return Err(BatchError::Producer {
            id: header.producer_id,
            epoch: header.producer_epoch,
            sequence: header.base_sequence,
        });
    }
    let (max_timestamp, may_be_marked) = walk(&header, compression, &batch[HEADER_BYTES..], limits)?;
    Ok((if limits.any_timestamp { header } else { BatchHeader { max_timestamp, ..header } }, may_be_marked))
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
