//! Parsing reads, and cutting deliveries from them.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::control::encode_marker;
use flowstone_protocol::{
    Compression, ErrorCode, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence,
    Timestamp,
};

use super::rig::*;
use crate::delivery::Place;
use crate::*;

fn batch(mut builder: RecordBatchBuilder, offsets: std::ops::Range<i64>) -> Bytes {
    for offset in offsets.clone() {
        let headers = [(DELIVER_AT_HEADER.as_bytes(), Some(&b"1"[..]))];
        builder.append(Timestamp::new(offset), Some(b"k"), Some(offset.to_string().as_bytes()), headers).unwrap();
    }
    at(offsets.start, &builder.build())
}

fn zstd(offsets: std::ops::Range<i64>) -> Bytes {
    batch(RecordBatchBuilder::new(Compression::Zstd), offsets)
}

fn parse(from: i64, end: i64, chunks: &[Bytes], parsing: Parsing<'_>) -> Block {
    Block::parse(Offset::new(from)..Offset::new(end), chunks, parsing).unwrap()
}

fn offsets_of(block: &Block) -> Vec<i64> {
    block.records.iter().map(|entry| entry.offset.get()).collect()
}

fn delivery(block: &Arc<Block>, indexes: std::ops::Range<usize>, lock: u64) -> Delivery {
    let job = |index| Job { place: Place { block: Arc::clone(block), index }, lock: LockId(lock), deliveries: 1 };
    Delivery { tp: tp(0), is_alone: false, jobs: indexes.map(job).collect(), bytes: 0, must_copy: false }
}

#[test]
fn markers_and_aborted_records_are_left_out() {
    let (producer_id, producer_epoch) = (ProducerId::new(9), ProducerEpoch::new(0));
    let builder = || RecordBatchBuilder::new(Compression::None).producer(producer_id, producer_epoch, Sequence::new(0));
    let marker = |offset, commit| {
        let marker =
            Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch: LeaderEpoch::new(1) };
        at(offset, &encode_marker(&marker, Timestamp::new(0)))
    };
    let of = |offset| batch(builder().transactional(), offset..offset + 1);
    let chunks = [zstd(0..2), of(2), marker(3, true), of(4), zstd(5..6), marker(6, false), of(7), marker(8, true)];
    let aborted = [(producer_id, Offset::new(4))];
    assert_eq!(offsets_of(&parse(1, 9, &chunks, Parsing { aborted: &aborted, ..PARSING })), [1, 2, 5, 7]);
    assert_eq!(offsets_of(&parse(1, 9, &chunks, PARSING)), [1, 2, 4, 5, 7]);
}

#[test]
fn block_ends_at_its_size_and_before_a_batch_that_cannot_be_parsed() {
    let chunks = [zstd(0..2), zstd(2..400), zstd(400..402)];
    for parsing in [Parsing { bytes_max: 1, ..PARSING }, Parsing { decompressed_bytes_max: 1000, ..PARSING }] {
        let block = parse(0, 402, &chunks, parsing);
        assert_eq!((block.offsets().end.get(), offsets_of(&block)), (2, vec![0, 1]));
    }
    let parsing = Parsing { decompressed_bytes_max: 1000, ..PARSING };
    let error = Block::parse(Offset::new(2)..Offset::new(402), &chunks[1..], parsing).unwrap_err();
    assert_eq!(error.code, ErrorCode::CorruptLog);
}

#[test]
fn batch_is_sent_as_stored_only_if_most_of_it_is_locked() {
    let stored = zstd(10..20);
    let block = Arc::new(parse(10, 20, std::slice::from_ref(&stored), PARSING));
    assert_eq!(delivery(&block, 2..8, 1).batches(), [stored]);
    let few = delivery(&block, 2..4, 1);
    assert_eq!(sent_offsets(&few), [12, 13]);
    assert_eq!(few.jobs()[1].record().timestamp, Timestamp::new(13));
}

#[test]
fn merged_deliveries_from_two_reads_of_a_batch_have_each_record_once() {
    let read = || Arc::new(parse(0, 10, &[zstd(0..10)], PARSING));
    let mut merged = delivery(&read(), 3..10, 1);
    merged.merge(delivery(&read(), 1..4, 2));
    assert_eq!(sent_offsets(&merged), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    let ranges: Vec<_> = merged.ranges().iter().map(|it| (it.first.get(), it.count, it.lock.0)).collect();
    assert_eq!(ranges, [(1, 3, 2), (4, 6, 1)]);
}

#[test]
fn mutated_batches_give_an_error_or_a_block_whose_records_can_be_sent() {
    let intact = [batch(RecordBatchBuilder::new(Compression::None), 0..5), zstd(5..9)].concat();
    let (mut random, mut parsed) = (Random::from_seed(64), 0);
    for _ in 0..5000 {
        let mut bytes = intact.clone();
        for _ in 0..random.within(1, 3) {
            let at = random.index(bytes.len());
            bytes[at] = random.bits() as u8;
        }
        let parsing = Parsing { hashes_keys: true, ..PARSING };
        let Ok(block) = Block::parse(Offset::ZERO..Offset::new(9), &[bytes.into()], parsing) else { continue };
        assert!(offsets_of(&block).is_sorted_by(|a, b| a < b));
        let count = block.records.len();
        let delivery = delivery(&Arc::new(block), 0..count, 1);
        assert!(delivery.jobs().iter().all(|job| job.record().offset == job.offset()));
        assert_eq!(delivery.batches().is_empty(), count == 0);
        parsed += 1;
    }
    assert!(parsed > 500, "{parsed}");
}
