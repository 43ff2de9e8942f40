//! What calls need not read or decompress again, and when the index forgets that.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use flowstone_protocol::{Compression, Offset};
use flowstone_storage::sim_disk::Crash;

use super::world::{ALL, World};
use crate::{Budget, PageRequest, Stop};

/// Writes a record of `key` with the id `id`, and returns its offset.
fn write(world: &World, key: &str, id: u64) -> Offset {
    world.partition.change(|log| log.write(&[(key, true)], &format!("{id:032x}"), false))
}

/// Searches the newest `records_max` records of `key` as a caller does, in small pages. Returns the offset of the newest
/// one with this id, and the number of requests to the replica.
fn search(world: &World, key: &str, id: u64, records_max: usize) -> (Option<Offset>, u64) {
    world.pass(100);
    let (wanted, before) = (format!("{id:032x}"), world.partition.requests.load(Relaxed));
    let mut request = PageRequest { is_newest_first: true, records_max, bytes_max: 4000, sought: Some([0, id]), ..ALL };
    loop {
        let page = world.wait(world.index.history(key.as_bytes(), request)).unwrap();
        let has_id = |value: Option<&[u8]>| value == Some(wanted.as_bytes());
        let found = page.records.iter().find(|record| record.headers.iter().any(|(_, value)| has_id(value.as_deref())));
        (request.records_max, request.until) = (request.records_max - page.records.len(), page.next);
        if found.is_some() || page.next.is_none() || request.records_max == 0 {
            return (found.map(|record| record.offset), world.partition.requests.load(Relaxed) - before);
        }
    }
}

/// Starts an index that keeps its entries in memory.
fn roomy_world() -> World {
    World::with(1, |parts| (parts.settings.table_log_bytes, parts.settings.read_bytes_max) = (u64::MAX, 1 << 20))
}

#[test]
fn search_for_an_id_reads_no_record_twice_and_none_from_before_the_first_id() {
    let world = roomy_world();
    (0..200).for_each(|_| _ = world.partition.change(|log| log.put("k")));
    for id in 1..=50 {
        // One request confirms the leader, and one reads the previous record.
        let (found, requests) = search(&world, "k", id, usize::MAX);
        assert!(found.is_none() && requests <= 2, "{requests} requests for id {id}");
        write(&world, "k", id);
    }
    assert_eq!(search(&world, "k", 50, usize::MAX), (Some(Offset::new(249)), 2));
    assert_eq!(search(&world, "k", 1, usize::MAX).0, Some(Offset::new(200)));
}

#[test]
fn history_with_ids_is_read_once_and_only_as_far_as_the_search_reaches() {
    let world = roomy_world();
    (1..=300).for_each(|id| _ = write(&world, "k", id));
    let (_, first) = search(&world, "k", 999, 100);
    assert!((100..200).contains(&first), "{first} requests");
    assert_eq!(search(&world, "k", 999, 100), (None, 1));
    assert_eq!([200, 201].map(|id| search(&world, "k", id, 100).0), [None, Some(Offset::new(200))]);
    assert_eq!(search(&world, "k", 7, usize::MAX).0, Some(Offset::new(6)));
}

#[test]
fn search_for_an_id_finds_what_the_log_has_after_any_change() {
    for seed in 0..20 {
        let mut world = World::new(seed);
        let partition = Arc::clone(&world.partition);
        let below = |end: u64| partition.clock.below(end);
        let mut erased_to = Offset::ZERO;
        for _ in 0..120 {
            let end = partition.log.lock().end;
            match below(40) {
                0..10 => _ = partition.change(|log| log.put("k")),
                10..18 => _ = write(&world, ["k", "k", "other"][below(3) as usize], 1 + below(30)),
                18 => world.crash(Crash::Power, |_| {}),
                19 if end > erased_to.plus(4) => partition.change(|log| log.lose_from(end.plus(-3))),
                20 if seed % 2 == 0 => erased_to = partition.erase("k"),
                _ => {
                    let (id, records_max) = (1 + below(30), [1, 3, 10, usize::MAX][below(4) as usize]);
                    let (found, _) = search(&world, "k", id, records_max);
                    let log = partition.log.lock();
                    let newest = log.written.iter().rev().filter(|it| it.key == "k" && it.offset >= erased_to);
                    let expected = newest.take(records_max).find(|it| it.id == format!("{id:032x}"));
                    assert_eq!(found, expected.map(|it| it.offset), "seed {seed}, id {id} among {records_max}");
                }
            }
        }
    }
}

/// Writes a batch with one record for each of `count` keys from `k0` on. A record has about 30 bytes.
fn write_batch(world: &World, compression: Compression, count: usize) {
    let keys = Vec::from_iter((0..count).map(|number| format!("k{number}")));
    world.partition.change(|log| {
        log.compression = compression;
        log.write(&Vec::from_iter(keys.iter().map(|key| (key.as_str(), true))), "", false);
    });
    // A call that begins before the index is open adds nothing to the cache.
    world.pass(100);
}

fn write_large_batch(world: &World) {
    write_batch(world, Compression::Zstd, 4000);
}

#[test]
fn newest_record_of_a_kept_batch_needs_no_read() {
    for compression in [Compression::None, Compression::Zstd] {
        let world = roomy_world();
        write_batch(&world, compression, 1000);
        write_batch(&world, compression, 500);
        assert_eq!((world.get("k999"), world.get("k499")), (Some(999), Some(1499)));
        let before = world.partition.requests.load(Relaxed);
        for number in 0..1000 {
            assert_eq!(world.get(&format!("k{number}")), Some(if number < 500 { 1000 + number } else { number }));
        }
        // One request of each call confirms the leader.
        assert_eq!(world.partition.requests.load(Relaxed) - before, 1000);
    }
}

#[test]
fn full_cache_takes_an_uncompressed_batch_only_after_many_reads() {
    let world = World::with(1, |parts| {
        (parts.budget, parts.settings.table_log_bytes) = (Budget::new(1 << 20, 300_000), u64::MAX);
    });
    // Key `k(339 - n)` is newest in batch `n`, which has about 10 kB. Together they are more than the cache takes.
    (0..40).for_each(|batch| write_batch(&world, Compression::None, 340 - batch));
    let is_read = |key: usize| {
        let before = world.partition.requests.load(Relaxed);
        assert!(world.get(&format!("k{key}")).is_some());
        world.partition.requests.load(Relaxed) - before > 1
    };
    let reads = Vec::from_iter((300..340).map(|key| (0..100).take_while(|_| is_read(key)).count()));
    assert!(reads[0] == 1 && (16..100).contains(&reads[39]), "{reads:?}");
}

#[test]
fn history_from_a_kept_batch_has_the_wanted_records_that_the_log_still_has() {
    let world = roomy_world();
    let keys = Vec::from_iter((0..1000).map(|number| format!("k{}", number % 100)));
    world.partition.change(|log| log.write(&Vec::from_iter(keys.iter().map(|key| (key.as_str(), true))), "", false));
    world.pass(100);
    let offsets = |from, until| {
        let request = PageRequest { from: Offset::new(from), until: Some(Offset::new(until)), ..ALL };
        let page = world.wait(world.index.history(b"k31", request)).unwrap();
        Vec::from_iter(page.records.iter().map(|record| record.offset.get()))
    };
    assert!(world.get("k31") == Some(931) && world.parts.budget.cache_bytes() > 0);
    assert_eq!(offsets(0, 1000), Vec::from_iter((31..1000).step_by(100)));
    assert_eq!(offsets(131, 431), [131, 231, 331]);
    world.partition.change(|log| log.compact_all());
    assert_eq!(offsets(0, 1000), [931]);
}

#[test]
fn kept_batch_does_not_answer_for_the_records_that_replace_it() {
    let world = roomy_world();
    let value = || world.wait(world.index.get(b"k7")).unwrap().record.unwrap().value.unwrap();
    write_batch(&world, Compression::None, 1000);
    assert_eq!(value(), "k7 at 7 in 1");
    world.partition.change(|log| log.lose_from(Offset::ZERO));
    write_batch(&world, Compression::None, 1000);
    assert_eq!(value(), "k7 at 7 in 2");
}

#[test]
fn batch_is_decompressed_once_and_only_as_far_as_needed() {
    let world = roomy_world();
    let decompressed = || world.parts.budget.decompressed_bytes();
    write_large_batch(&world);
    assert_eq!((world.get("k100"), world.get("k5")), (Some(100), Some(5)));
    assert!((1..=50_000).contains(&decompressed()), "{} bytes", decompressed());
    assert_eq!(world.get("k3999"), Some(3999));
    let before = decompressed();
    assert_eq!((world.get("k2500"), world.history("k3998").records.len(), decompressed()), (Some(2500), 1, before));
}

#[test]
fn cache_keeps_its_limit() {
    let world = World::with(1, |parts| {
        (parts.budget, parts.settings.table_log_bytes) = (Budget::new(1 << 20, 300_000), u64::MAX);
    });
    (0..4).for_each(|_| write_large_batch(&world));
    assert_eq!(world.history("k3999").records.len(), 4);
    assert!((100_000..=300_000).contains(&world.parts.budget.cache_bytes()));
}

#[test]
fn cache_forgets_erased_keys_trimmed_or_lost_records_and_stopped_indexes() {
    let changes: [fn(&World); 4] = [
        |world| _ = world.partition.erase("k7"),
        |world| world.partition.change(|log| log.start = Offset::new(4000)),
        |world| world.partition.change(|log| log.lose_from(Offset::ZERO)),
        |world| world.index.stop(Stop::Leave),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let world = roomy_world();
        write_large_batch(&world);
        world.partition.change(|log| log.put("later"));
        assert_eq!(world.get("k3999"), Some(3999));
        assert!(world.parts.budget.cache_bytes() > 100_000);
        change(&world);
        world.pass(1000);
        assert_eq!(world.parts.budget.cache_bytes(), 0, "change {number}");
    }
}

#[test]
fn batch_is_not_kept_while_it_has_an_erased_record() {
    let world = roomy_world();
    write_large_batch(&world);
    let end = world.partition.erase("k7");
    world.pass(1000);
    assert_eq!((world.get("k3999"), world.parts.budget.cache_bytes()), (Some(3999), 0));
    world.partition.change(|log| log.remove_erased(end));
    assert_eq!(world.get("k3999"), Some(3999));
    assert!(world.parts.budget.cache_bytes() > 100_000);
}
