use flowstone_protocol::control::encode_control;
use flowstone_protocol::{ControlFormat, ControlType};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::testing::batch;

const TP: TopicPartition =
    TopicPartition::new(flowstone_protocol::TopicId::new(7), flowstone_protocol::PartitionId::new(2));

fn no_op(offset: i64, format: ControlFormat) -> Bytes {
    encode_control(ControlType::NoOp, 1.into(), 1.into(), offset.into(), &[], format)
}

/// Returns an object with the offsets 10..17, whose blocks have about two batches.
fn sample() -> (ArchivedObject, Bytes) {
    let pair = |first: i64, time: i64| batch(first.into(), time.into(), &[("a", Some("1")), ("b", None)]);
    let mut writer = ObjectWriter::new(TP, 10.into(), 2 * pair(0, 0).len() as u64);
    writer.add(pair(10, 500)).unwrap();
    let rest =
        [pair(12, 300), no_op(14, ControlFormat::WithoutOffset), pair(14, 900), no_op(16, ControlFormat::WithOffset)];
    writer.add(rest.concat().into()).unwrap();
    let written = writer.finish().unwrap();
    (written.entry(1.into(), 9, 1_000.into()), [written.parts.concat().into(), written.encoded_index].concat().into())
}

#[test]
fn index_describes_the_batches() {
    let (object, file) = sample();
    assert_eq!((object.offsets(), object.records_end), (10.into()..17.into(), 16.into()));
    assert_eq!((object.records, object.max_timestamp, object.bytes), (6, 900.into(), file.len() as u64));
    let index = Index::decode(&object, &file[object.index_position as usize..]).unwrap();
    assert_eq!(Index::of_file(&file).as_ref(), Ok(&index));
    let blocks: Vec<_> = index.blocks.iter().map(|at| (at.first.get(), at.records, at.max_timestamp.get())).collect();
    assert_eq!(blocks[..2], [(10, 4, 500), (14, 6, 900)]);
    assert_eq!([9, 10, 13, 14].map(|offset| index.block_of(offset.into())), [0, 0, 0, 1]);

    let other = ArchivedObject { end: 18.into(), ..object };
    assert!(matches!(Index::decode(&other, &file[object.index_position as usize..]), Err(Damage::Index(_))));
    assert_eq!(Index::decode(&object, &small_file::frame(MAGIC, 2, &[])), Err(Damage::Newer(2)));
}

#[test]
fn any_flipped_bit_is_detected() {
    let is_intact = |file: &[u8]| {
        let index = Index::of_file(file)?;
        (0..index.blocks.len()).try_for_each(|block| {
            let range = index.range(block);
            index.check(block, &file[range.start as usize..range.end as usize])
        })
    };
    let mut file = sample().1.to_vec();
    assert_eq!(is_intact(&file), Ok(()));
    for bit in 0..file.len() * 8 {
        file[bit / 8] ^= 1 << (bit % 8);
        assert!(is_intact(&file).is_err(), "bit {bit}");
        file[bit / 8] ^= 1 << (bit % 8);
    }
}

#[test]
fn gap_or_cut_batch_is_refused() {
    let at = |first: i64| batch(first.into(), 0.into(), &[("a", None)]);
    assert!(ObjectWriter::new(TP, 0.into(), 100).add(at(1)).is_err());
    assert!(ObjectWriter::new(TP, 0.into(), 100).add(at(0).slice(..at(0).len() - 1)).is_err());
    assert!(ObjectWriter::new(TP, 0.into(), 100).finish().is_none());
}

#[test]
fn mutated_index_with_valid_checksum_is_refused_or_consistent() {
    let (object, file) = sample();
    let body = small_file::unframe(MAGIC, VERSION, &file[object.index_position as usize..]).unwrap();
    let mut random = StdRng::seed_from_u64(0);
    for _ in 0..20_000 {
        let mut body = body.to_vec();
        for _ in 0..random.random_range(1..4) {
            let at = random.random_range(0..body.len());
            body.splice(at..=at, random.random::<bool>().then(|| random.random()));
        }
        if let Ok(index) = Index::decode(&object, &small_file::frame(MAGIC, VERSION, &body)) {
            let ranges = (0..index.blocks.len()).map(|block| index.range(block));
            assert_eq!(ranges.map(|range| range.end - range.start).sum::<u64>(), object.index_position);
            assert!(object.offsets().contains(&index.offsets(index.block_of(12.into())).start));
        }
    }
}
