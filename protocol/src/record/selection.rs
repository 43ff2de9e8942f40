//! Makes a batch of some records of another batch.

use bytes::Bytes;

use super::seal;
use crate::batch::header::{Attributes, BatchHeader, HEADER_BYTES, LOG_OVERHEAD};
use crate::ids::Offset;

/// The bits of a batch's attributes that name its codec.
const CODEC_BITS: i16 = 0b111;

/// Returns an uncompressed batch of `count` records of the batch with `header`. They keep their offsets and timestamps.
///
/// `parts` are the decompressed bytes of whole records, in their order. `last` is the offset of the last record.
pub fn batch_of(header: &BatchHeader, parts: &[&[u8]], count: usize, last: Offset) -> Bytes {
    let mut batch = Vec::with_capacity(HEADER_BYTES + parts.iter().map(|part| part.len()).sum::<usize>());
    batch.resize(HEADER_BYTES, 0);
    for part in parts {
        batch.extend_from_slice(part);
    }
    let header = BatchHeader {
        batch_length: (batch.len() - LOG_OVERHEAD) as i32,
        attributes: Attributes::new(header.attributes.bits() & !CODEC_BITS),
        last_offset_delta: (last.get() - header.base_offset.get()) as i32,
        record_count: count as i32,
        ..*header
    };
    seal(batch, &header)
}
