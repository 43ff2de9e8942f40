//! Compaction of a stored batch: removes records without changing the offsets of the others.
//!
//! A compacted batch keeps its base offset, last offset delta, epoch and producer fields. The remaining records keep
//! their offset deltas and timestamps. The batch keeps its codec, unless compression would no longer make it smaller.
//!
//! If tombstones remain, the header's base timestamp is replaced by the delete horizon: the time after which the
//! tombstones may be removed. Bit 6 of the attributes marks such a batch, as in Kafka's KIP-534. The timestamp deltas
//! are then recomputed, so that readers get the same timestamps.

use bytes::Bytes;

use super::parser::{Slice, Source, SourceError, varint, varlong};
use super::{RecordView, records, seal};
use crate::batch::error::BatchError;
use crate::batch::header::{Attributes, BatchHeader, HEADER_BYTES, LOG_OVERHEAD, MAGIC, TimestampType};
use crate::compression::Compression;
use crate::ids::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence, Timestamp};
use crate::varint::{push_varint, varint_bytes};

/// Result of removing records from a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cleaned {
    /// No record was removed, and the batch is unchanged.
    Same,
    /// Compaction removed some of the batch's records, or changed its delete horizon (the time after which its
    /// tombstones or marker may be removed). Holds the rewritten batch.
    Changed(Bytes),
    /// All records of the batch were removed.
    Nothing,
}

/// Delete horizon that a batch should have: the time after which its tombstones, or its transaction marker, may be
/// removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Horizon {
    /// Use this time as the delete horizon, after which the batch's tombstones may be removed. Applies only if the
    /// batch still contains tombstones and has no delete horizon yet. If no tombstones remain, the batch loses any
    /// delete horizon that it had.
    OfTombstones(Timestamp),
    /// Set the batch's delete horizon (the time after which its transaction marker may be removed) to this time, unless
    /// the batch already has one.
    Always(Timestamp),
    /// Leave the batch's delete horizon unchanged.
    Untouched,
}

/// Compacts a stored batch: removes the records for which `keep` returns false. The remaining records keep their
/// offsets and timestamps. `horizon` says how to set the batch's delete horizon, the time after which its tombstones or
/// transaction marker may be removed.
///
/// Returns an error if the batch is invalid or decompresses to more than `max_decompressed` bytes. CRCs are not
/// checked.
pub fn clean(
    batch: &Bytes,
    max_decompressed: usize,
    horizon: Horizon,
    mut keep: impl FnMut(&RecordView<'_>) -> bool,
) -> Result<Cleaned, BatchError> {
    let mut iter = records(batch.clone(), max_decompressed)?;
    let header = *iter.header();
    let compression = header.attributes.compression()?;
    let mut kept: Vec<(usize, usize)> = Vec::new();
    let (mut count, mut max_timestamp, mut has_tombstones) = (0, i64::MIN, false);
    loop {
        let start = iter.at;
        let (timestamp, is_tombstone, stays) = match iter.next_view() {
            None => break,
            Some(view) => {
                let view = view?;
                (view.timestamp.get(), view.value.is_none(), keep(&view))
            }
        };
        if stays {
            count += 1;
            max_timestamp = max_timestamp.max(timestamp);
            has_tombstones |= is_tombstone;
            kept.push((start, iter.at));
        }
    }
    if count == 0 {
        return Ok(Cleaned::Nothing);
    }
    let has_horizon = header.attributes.has_delete_horizon();
    let (carries, base) = match horizon {
        Horizon::Untouched => (has_horizon, header.base_timestamp),
        Horizon::OfTombstones(_) if !has_tombstones => (false, header.base_timestamp),
        Horizon::OfTombstones(_) | Horizon::Always(_) if has_horizon => (true, header.base_timestamp),
        Horizon::OfTombstones(at) | Horizon::Always(at) => (true, at),
    };
    if count == header.record_count && carries == has_horizon {
        return Ok(Cleaned::Same);
    }
    let bytes = iter.record_bytes();
    let mut plain = Vec::with_capacity(HEADER_BYTES + bytes.len());
    plain.resize(HEADER_BYTES, 0);
    for (start, end) in kept {
        if base == header.base_timestamp {
            plain.extend_from_slice(&bytes[start..end]);
        } else {
            let shift = header.base_timestamp.get().wrapping_sub(base.get());
            shifted(&bytes[start..end], shift, &mut plain).map_err(|error| error.of_record(count))?;
        }
    }
    let mut attributes = header.attributes.bits() & !(Attributes::COMPRESSION | Attributes::DELETE_HORIZON);
    if carries {
        attributes |= Attributes::DELETE_HORIZON;
    }
    let mut stored = plain;
    if compression != Compression::None {
        let mut compressed = Vec::with_capacity(HEADER_BYTES + stored.len() / 2);
        compressed.resize(HEADER_BYTES, 0);
        let done = compression.compress(None, &stored[HEADER_BYTES..], &mut compressed);
        if done.is_ok() && compressed.len() < stored.len() {
            stored = compressed;
            attributes |= i16::from(compression.id());
        }
    }
    // With `LogAppendTime` all records have the header's timestamp, whichever remain.
    let max_timestamp = match header.attributes.timestamp_type() {
        TimestampType::CreateTime => Timestamp::new(max_timestamp),
        TimestampType::LogAppendTime => header.max_timestamp,
    };
    let header = BatchHeader {
        batch_length: (stored.len() - LOG_OVERHEAD) as i32,
        crc: 0,
        attributes: Attributes::new(attributes),
        base_timestamp: base,
        max_timestamp,
        record_count: count,
        ..header
    };
    Ok(Cleaned::Changed(seal(stored, &header)))
}

/// Appends a copy of the encoded `record` to `into`, with `shift` added to the record's timestamp delta.
fn shifted(record: &[u8], shift: i64, into: &mut Vec<u8>) -> Result<(), SourceError> {
    let mut source = Slice { bytes: record, at: 0 };
    varint(&mut source)?;
    let attributes = source.byte()?;
    let delta = varlong(&mut source)?.wrapping_add(shift);
    let rest = &record[source.position()..];
    let length = (1 + varint_bytes(delta) + rest.len()) as i64;
    push_varint(into, length);
    into.push(attributes);
    push_varint(into, delta);
    into.extend_from_slice(rest);
    Ok(())
}

/// Creates an empty batch that covers `base_offset..next_offset`, a range from which compaction has removed all
/// records.
///
/// # Panics
/// If the range is empty, or has more offsets than one batch can span.
pub fn empty_batch(base_offset: Offset, next_offset: Offset, epoch: LeaderEpoch) -> Bytes {
    let offsets = next_offset.get() - base_offset.get();
    assert!(offsets > 0, "invalid offset range for a batch: {base_offset} to {next_offset}");
    let header = BatchHeader {
        base_offset,
        batch_length: (HEADER_BYTES - LOG_OVERHEAD) as i32,
        leader_epoch: epoch,
        magic: MAGIC,
        crc: 0,
        attributes: Attributes::default(),
        last_offset_delta: i32::try_from(offsets - 1).expect("a batch covers at most 2^31 offsets"),
        base_timestamp: Timestamp::NONE,
        max_timestamp: Timestamp::NONE,
        producer_id: ProducerId::NONE,
        producer_epoch: ProducerEpoch::NONE,
        base_sequence: Sequence::NONE,
        record_count: 0,
    };
    seal(vec![0; HEADER_BYTES], &header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::header::verify_crc;
    use crate::record::{Record, RecordBatchBuilder};

    const MAX: usize = 1 << 20;

    fn batch(compression: Compression) -> Bytes {
        let mut builder = RecordBatchBuilder::new(compression);
        for number in 0..20_u8 {
            let value = [number; 50];
            let value = (number % 5 != 0).then_some(&value[..]);
            let time = Timestamp::new(1_000 + i64::from(number) * 7);
            builder.append(time, Some(&[number]), value, [(&b"h"[..], None)]).expect("small");
        }
        builder.build()
    }

    fn all(batch: &Bytes) -> Vec<Record> {
        records(batch.clone(), MAX).expect("a batch").collect::<Result<_, _>>().expect("records")
    }

    #[test]
    fn compaction_keeps_remaining_records_unchanged() {
        for compression in Compression::ALL {
            let whole = batch(compression);
            for horizon in [Timestamp::new(1), Timestamp::new(5_000_000_000_000)] {
                let keep = |view: &RecordView<'_>| view.offset.get() % 3 != 1;
                let Ok(Cleaned::Changed(cleaned)) = clean(&whole, MAX, Horizon::OfTombstones(horizon), keep) else {
                    panic!("some records are removed");
                };
                verify_crc(&cleaned).expect("a valid CRC");
                let (before, after) = (BatchHeader::parse(&whole).expect("whole"), BatchHeader::parse(&cleaned));
                let after = after.expect("a batch");
                let expected: Vec<_> = all(&whole).into_iter().filter(|record| record.offset.get() % 3 != 1).collect();
                assert_eq!(all(&cleaned), expected, "{compression:?}");
                assert_eq!((after.base_offset, after.last_offset()), (before.base_offset, before.last_offset()));
                assert!(after.attributes.has_delete_horizon());
                assert_eq!(after.base_timestamp, horizon);
                // An existing horizon is kept and does not change.
                let later = Horizon::OfTombstones(Timestamp::new(9_000_000_000_000));
                assert_eq!(clean(&cleaned, MAX, later, |_| true), Ok(Cleaned::Same));
                // The horizon is removed with the last tombstone.
                let Ok(Cleaned::Changed(bare)) = clean(&cleaned, MAX, later, |view| view.value.is_some()) else {
                    panic!("tombstones are removed");
                };
                assert!(!BatchHeader::parse(&bare).expect("a batch").attributes.has_delete_horizon());
                let expected: Vec<_> = expected.into_iter().filter(|record| record.value.is_some()).collect();
                assert_eq!(all(&bare), expected);
                assert_eq!(
                    BatchHeader::parse(&bare).expect("a batch").max_timestamp,
                    expected.iter().map(|record| record.timestamp).max().expect("some")
                );
            }
            assert_eq!(clean(&whole, MAX, Horizon::Untouched, |_| true), Ok(Cleaned::Same));
            assert_eq!(clean(&whole, MAX, Horizon::Untouched, |_| false), Ok(Cleaned::Nothing));
        }
    }

    #[test]
    fn empty_batch_covers_its_offsets() {
        let empty = empty_batch(Offset::new(7), Offset::new(1_000), LeaderEpoch::new(3));
        verify_crc(&empty).expect("a valid CRC");
        let header = BatchHeader::parse(&empty).expect("a header");
        assert_eq!((header.base_offset.get(), header.next_offset().get(), header.data_records()), (7, 1_000, 0));
        assert_eq!(all(&empty), []);
    }
}
