//! Tests which batches of another log a mirror accepts, and which keys a topic with a key index accepts.

use bytes::Bytes;
use flowstone_protocol::batch::{COPIED_OFFSETS_MAX, CopyLimits, crc_of, split_copied, validate_copied};
use flowstone_protocol::control::{encode_control, encode_marker};
use flowstone_protocol::murmur2::{murmur2, partition_for_key};
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean, empty_batch};
use flowstone_protocol::record::{RecordError, records};
use flowstone_protocol::rewrite::{with_last_offset_delta, with_log_append_time};
use flowstone_protocol::{
    BatchError, Compression, ControlFormat, ControlType, HEADER_BYTES, LeaderEpoch, Marker, Offset, PartitionId,
    ProducerEpoch, ProducerId, RaftIndex, RecordBatchBuilder, Sequence, Term, Timestamp, Writers, WritersState,
};

const MAX: usize = 1 << 20;
const LIMITS: CopyLimits = CopyLimits { max_bytes: 1_000, max_decompressed_bytes: MAX };
const ATTRIBUTES: usize = 21;

/// Returns a transactional batch of five tombstones, with timestamps that no producer may send.
fn whole(compression: Compression) -> Bytes {
    let (id, epoch) = (ProducerId::new(7), ProducerEpoch::new(2));
    let mut batch = RecordBatchBuilder::new(compression).producer(id, epoch, Sequence::new(40)).transactional();
    for (key, time) in [-5, 0, 1 << 50, -1, 9].into_iter().enumerate() {
        batch.append(Timestamp::new(time), Some(&[key as u8; 40]), None, []).expect("small");
    }
    batch.build()
}

/// Returns that batch with only the offsets 1 and 3, and with a delete horizon.
fn thinned(compression: Compression) -> Bytes {
    let horizon = Horizon::OfTombstones(Timestamp::new(1_000));
    match clean(&whole(compression), MAX, horizon, |record| record.offset.get() % 2 == 1) {
        Ok(Cleaned::Changed(batch)) => batch,
        other => panic!("{other:?}"),
    }
}

fn marker() -> Bytes {
    let (producer_id, producer_epoch) = (ProducerId::new(7), ProducerEpoch::new(2));
    let marker =
        Marker { producer_id, producer_epoch, number: None, commit: false, coordinator_epoch: LeaderEpoch::new(1) };
    encode_marker(&marker, Timestamp::new(1))
}

fn empty(from: i64, to: i64) -> Bytes {
    empty_batch(Offset::new(from), Offset::new(to), LeaderEpoch::NONE)
}

/// Returns the batch with the byte at `at` replaced, and with a correct CRC.
fn patched(batch: &[u8], at: usize, byte: u8) -> Bytes {
    let mut batch = batch.to_vec();
    batch[at] = byte;
    let crc = crc_of(&batch);
    batch[17..ATTRIBUTES].copy_from_slice(&crc.to_be_bytes());
    batch.into()
}

#[test]
fn every_kind_of_stored_batch_can_be_copied() {
    let mut batches = vec![marker(), empty(0, 1 << 31), patched(&empty(0, 1), ATTRIBUTES + 1, 0x30)];
    for compression in Compression::ALL {
        let stamped = with_log_append_time(&whole(compression), Timestamp::new(5)).expect("a batch");
        batches.extend([whole(compression), thinned(compression), stamped]);
    }
    for batch in batches {
        assert_eq!(validate_copied(&batch, MAX).map(|header| header.total_bytes()), Ok(batch.len()));
    }
}

#[test]
fn control_batch_that_is_no_marker_is_not_copied() {
    let (term, index) = (Term::new(1), RaftIndex::new(1));
    let payload = WritersState::default().encode();
    let own = |format| encode_control(ControlType::Writers, term, index, Offset::ZERO, &payload, format);
    // The type is the last byte of the marker's key.
    let other_type = patched(&marker(), HEADER_BYTES + 8, 7);
    let unknown_bit = patched(&whole(Compression::None), ATTRIBUTES, 1);
    for batch in [own(ControlFormat::WithOffset), own(ControlFormat::WithoutOffset), other_type, unknown_bit] {
        assert!(matches!(validate_copied(&batch, MAX), Err(BatchError::NotCopied { .. })), "{batch:?}");
    }
}

#[test]
fn copied_record_outside_its_batch_is_refused() {
    let with_delta = |delta| with_last_offset_delta(&thinned(Compression::None), delta).expect("a batch");
    assert!(validate_copied(&with_delta(3), MAX).is_ok());
    let problem = RecordError::OffsetDelta;
    assert_eq!(validate_copied(&with_delta(2), MAX), Err(BatchError::Record { record: 1, problem }));
}

#[test]
fn changed_copy_is_refused_or_reads_in_order_within_its_offsets() {
    for batch in [thinned(Compression::None), thinned(Compression::Lz4), marker(), empty(0, 9)] {
        for at in ATTRIBUTES..batch.len() {
            assert!(validate_copied(&batch.slice(..at), MAX).is_err());
            let mut damaged = batch.to_vec();
            damaged[at] ^= 1;
            assert!(validate_copied(&damaged.into(), MAX).is_err());
            for byte in [0, 1, 2, 3, 4, 6, 8, 10, 0x10, 0x20, 0x30, 0x7f, 0x80, 0xff] {
                let changed = patched(&batch, at, byte);
                let Ok(header) = validate_copied(&changed, MAX) else { continue };
                let read = records(changed, MAX).expect("a batch").map(|record| record.expect("valid").offset);
                let offsets: Vec<_> = [Offset::new(-1)].into_iter().chain(read).chain([header.next_offset()]).collect();
                assert!(offsets.is_sorted_by(|one, next| one < next), "byte {at} = {byte}: {offsets:?}");
                assert!(!header.attributes.is_own_control());
            }
        }
    }
}

#[test]
fn copied_batches_must_continue_each_other_within_the_limits() {
    let split = |batches: &[Bytes], first, limits| {
        split_copied(batches.concat().into(), Offset::new(first), limits).map(|split| split.len())
    };
    let misplaced =
        |found, expected| Err(BatchError::BaseOffset { found: Offset::new(found), expected: Offset::new(expected) });
    assert_eq!(split(&[], -1, LIMITS), Ok(0));
    assert_eq!(split(&[whole(Compression::None), empty(5, 9)], 0, LIMITS), Ok(2));
    assert_eq!(split(&[whole(Compression::None)], 2, LIMITS), misplaced(0, 2), "it straddles the end");
    assert_eq!(split(&[whole(Compression::None), empty(6, 9)], 0, LIMITS), misplaced(6, 5));
    assert!(matches!(split(&[empty(0, 1), marker().slice(..70)], 0, LIMITS), Err(BatchError::NeedMore { .. })));
    let small = CopyLimits { max_bytes: 200, max_decompressed_bytes: 100 };
    assert!(matches!(split(&[whole(Compression::None)], 0, small), Err(BatchError::CopyTooLarge { .. })));
    assert!(matches!(split(&[whole(Compression::Zstd)], 0, small), Err(BatchError::DecompressedTooLarge { .. })));

    let mut gap: Vec<_> = (0..COPIED_OFFSETS_MAX >> 31).map(|at| empty(at << 31, (at + 1) << 31)).collect();
    assert_eq!(split(&gap, 0, LIMITS), Ok(gap.len()));
    gap.push(empty(COPIED_OFFSETS_MAX, COPIED_OFFSETS_MAX + 1));
    assert!(matches!(split(&gap, 0, LIMITS), Err(BatchError::NotCopied { .. })));
}

#[test]
fn entry_about_writers_keeps_its_encoding() {
    let (source_epoch, skipped_to) = (LeaderEpoch::new(3), Offset::new(5));
    let state = WritersState {
        writers: Writers::Copier,
        version: 2,
        source_epoch,
        skipped_offsets: 4,
        skipped_to,
        copied_to: None,
        continues_at: Offset::ZERO,
    };
    assert_eq!(state.encode()[..], [8, 1, 16, 2, 24, 3, 32, 4, 40, 5]);
    let promoted =
        WritersState { writers: Writers::Clients, copied_to: Some(Offset::ZERO), continues_at: skipped_to, ..state };
    for state in [state, promoted, WritersState::default(), WritersState { writers: Writers::Nobody, ..state }] {
        assert_eq!(WritersState::decode(&state.encode()), Ok(state));
    }
    assert_eq!(WritersState::decode(&[8, 9]).map(|state| state.writers), Ok(Writers::Nobody), "an unknown value");
    assert!(WritersState::decode(&[8]).is_err());
}

#[test]
fn null_key_and_key_of_another_partition_are_named() {
    let hashes = |keys: &[Option<&[u8]>], partition, partitions| {
        let mut batch = RecordBatchBuilder::new(Compression::Gzip);
        keys.iter().for_each(|key| batch.append(Timestamp::new(1), *key, None, []).expect("small"));
        KeyPartitioner::Murmur2.placed_key_hashes(batch.build(), MAX, partition, partitions)
    };
    let (ada, empty, first) = (&b"ada"[..], &b""[..], PartitionId::new(0));
    assert_eq!(hashes(&[Some(ada), Some(ada), Some(empty)], first, 1), Ok(vec![murmur2(ada), murmur2(empty)]));
    assert_eq!(hashes(&[Some(ada), None], first, 1), Err(BatchError::UnkeyedRecord { record: 1 }));
    let misplaced = BatchError::MisplacedKey {
        record: 1,
        partition: partition_for_key(empty, 1_000),
        partitioner: KeyPartitioner::Murmur2,
    };
    assert_eq!(hashes(&[Some(ada), Some(empty)], partition_for_key(ada, 1_000), 1_000), Err(misplaced));
}
