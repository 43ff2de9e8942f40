//! Lookups in random objects, against a list of their records.

use std::cmp::Reverse;

use flowstone_protocol::control::encode_marker;
use flowstone_protocol::{Compression, LeaderEpoch, Marker, ProducerEpoch, RecordBatchBuilder, Sequence};
use flowstone_storage::{AbortedTransaction, Catalog, CatalogChange, Settled};

use super::*;

#[derive(Clone, Copy, Debug)]
struct Record {
    offset: Offset,
    timestamp: Timestamp,
    is_aborted: bool,
}

/// Adds objects with at most 16 blocks in all. Returns their records, the aborted transactions, and all batches' ends.
fn fill_randomly(bench: &mut Bench, random: &mut StdRng) -> (Vec<Record>, Vec<AbortedTransaction>, Vec<Offset>) {
    let (mut records, mut aborted, mut ends, mut next) = (Vec::new(), Vec::new(), Vec::new(), Offset::ZERO);
    let (producer, producer_epoch) = (ProducerId::new(5), ProducerEpoch::new(0));
    for _ in 0..random.random_range(1..=4) {
        let mut batches = Vec::new();
        for _ in 0..random.random_range(1..=4) {
            let (first, is_aborted) = (next, random.random_bool(0.3));
            let mut builder = RecordBatchBuilder::new(Compression::None);
            if is_aborted {
                builder = builder.producer(producer, producer_epoch, Sequence::new(0)).transactional();
            }
            for _ in 0..random.random_range(1..4) {
                let timestamp = Timestamp::new(next.get() / 2 + random.random_range(0..12));
                builder.append(timestamp, None, None, []).unwrap();
                records.push(Record { offset: next, timestamp, is_aborted });
                next = next.next();
            }
            batches.push(stamped(&builder.build(), first));
            ends.push(next);
            if is_aborted {
                let coordinator_epoch = LeaderEpoch::new(1);
                let marker =
                    Marker { producer_id: producer, producer_epoch, number: None, commit: false, coordinator_epoch };
                batches.push(stamped(&encode_marker(&marker, Timestamp::new(999)), next));
                aborted.push(AbortedTransaction { producer, first, marker: next });
                next = next.next();
            }
        }
        bench.add(batches, 200);
    }
    (records, aborted, ends)
}

fn catalog(bench: &Bench) -> Catalog {
    let mut catalog = Catalog::default();
    for object in &bench.objects {
        assert!(
            catalog.apply(&CatalogChange::Append { object: *object, cleaning: CatalogCleaning::NONE }, Offset::ZERO)
        );
    }
    catalog
}

#[test]
fn lookups_agree_with_a_list_of_the_records() {
    for seed in 0..150 {
        let (mut bench, random) = (Bench::new(CacheSettings::new(4 << 10)), &mut StdRng::seed_from_u64(seed));
        let (all, aborted, ends) = fill_randomly(&mut bench, random);
        let end = ends[random.random_range(0..ends.len())];
        let start = Offset::new(random.random_range(0..end.get()));
        let (part, cache) = (Offloaded { catalog: catalog(&bench), offsets: start..end }, &bench.cache);
        let within = |offsets: Range<Offset>| all.iter().filter(move |record| offsets.contains(&record.offset));

        for timestamp in (0..40).map(Timestamp::new) {
            let found = bench.run(cache.find_timestamp(&part, timestamp)).unwrap();
            let expected = within(start..end).find(|record| record.timestamp >= timestamp);
            assert_eq!(
                found.map(|it| (it.offset, it.timestamp)),
                expected.map(|it| (it.offset, it.timestamp)),
                "{seed}"
            );
        }
        let last_object = bench.objects.iter().find(|object| object.end >= end).unwrap();
        let highest = within(start..last_object.end).max_by_key(|record| (record.timestamp, Reverse(record.offset)));
        for at_least in (0..40).map(Timestamp::new) {
            let found = bench.run(cache.find_max_timestamp(&part, at_least)).unwrap();
            let expected = highest.filter(|record| record.timestamp >= at_least);
            assert_eq!(found.map(|it| it.offset), expected.map(|it| it.offset), "{seed}");
        }
        for settled in [None, Some(Settled::new(end, aborted))] {
            let counted: Vec<_> = within(start..end).filter(|it| settled.is_none() || !it.is_aborted).collect();
            for n in 1..counted.len() + 3 {
                let found = bench.run(cache.find_from_end(&part, n as u64, settled.clone())).unwrap();
                assert_eq!(found, counted.len().checked_sub(n).map_or(start, |at| counted[at].offset), "{seed}, {n}");
            }
        }
    }
}

#[test]
fn count_from_the_end_loads_one_index_and_one_block() {
    let bench = Bench::filled(32, 5, 10);
    let part = Offloaded { catalog: catalog(&bench), offsets: Offset::ZERO..Offset::new(200) };
    assert_eq!(bench.run(bench.cache.find_from_end(&part, 133, None)), Ok(Offset::new(67)));
    assert_eq!(bench.store.count("get"), 2);
}
