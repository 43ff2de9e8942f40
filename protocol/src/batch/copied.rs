//! Validates the batches that a copier has read from another cluster's log.

use bytes::Bytes;

use super::{BatchError, BatchHeader, HEADER_BYTES, ValidationLimits, checked_header, split_batches};
use crate::control::decode_marker;
use crate::ids::{Offset, Timestamp};
use crate::record::walk;

/// Maximum number of offsets that the batches of one request may span. A log begins a new segment every 2^31 offsets,
/// so this limits the files that a few empty batches can create.
pub const COPIED_OFFSETS_MAX: i64 = 1 << 44;

/// Limits for each copied batch.
#[derive(Clone, Copy, Debug)]
pub struct CopyLimits {
    /// Maximum size of the batch in bytes, including the header.
    pub max_bytes: usize,
    /// Maximum size of the batch's records after decompression, in bytes.
    pub max_decompressed_bytes: usize,
}

/// Validates one batch of another log completely, so that replicas and consumers can read it.
///
/// Unlike [`validate_produced`](super::validate_produced), it accepts all that a log can have: offsets without records,
/// empty batches, transaction markers, delete horizons, `LogAppendTime`, any timestamp and any producer. It refuses all
/// other control batches, because a log would take them for its own.
pub fn validate_copied(batch: &Bytes, max_decompressed_bytes: usize) -> Result<BatchHeader, BatchError> {
    let header = checked_header(batch)?;
    let attributes = header.attributes;
    if attributes.is_own_control() {
        return Err(BatchError::NotCopied { what: "it is a control batch, but no transaction marker" });
    }
    if attributes.unknown_bits() != 0 {
        return Err(BatchError::NotCopied { what: "it has an unknown attribute bit" });
    }
    let limits = ValidationLimits {
        max_decompressed_bytes,
        any_timestamp: true,
        ..ValidationLimits::new(batch.len(), Timestamp::NONE)
    };
    walk(&header, attributes.compression()?, &batch[HEADER_BYTES..], &limits)?;
    // Kafka's compaction may leave the header of a marker without its record.
    if attributes.is_control() && header.record_count > 0 && decode_marker(batch).is_err() {
        return Err(BatchError::NotCopied { what: "it is a control batch, but no transaction marker" });
    }
    Ok(header)
}

/// Splits consecutive batches, and validates each with [`validate_copied`]. The first must begin at the offset `first`,
/// and each further one where the one before ends.
pub fn split_copied(
    batches: Bytes,
    first: Offset,
    limits: CopyLimits,
) -> Result<Vec<(BatchHeader, Bytes)>, BatchError> {
    let (mut split, mut expected) = (Vec::new(), first);
    for batch in split_batches(batches) {
        let (_, batch) = batch?;
        if batch.len() > limits.max_bytes {
            return Err(BatchError::CopyTooLarge { bytes: batch.len(), bytes_max: limits.max_bytes });
        }
        let header = validate_copied(&batch, limits.max_decompressed_bytes)?;
        if header.base_offset != expected {
            return Err(BatchError::BaseOffset { found: header.base_offset, expected });
        }
        expected = header.next_offset();
        if expected > first.plus(COPIED_OFFSETS_MAX) {
            return Err(BatchError::NotCopied { what: "the request spans more than 2^44 offsets" });
        }
        split.push((header, batch));
    }
    Ok(split)
}
