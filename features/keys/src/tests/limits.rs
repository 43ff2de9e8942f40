//! Memory, disk space, the number of runs, and the cost of a lookup.

use std::sync::atomic::Ordering::Relaxed;

use flowstone_protocol::{Compression, ErrorCode, Offset};
use futures::FutureExt;

use super::world::{ALL, World, files, new_disk};
use crate::entry::OFFSET_MAX;
use crate::merge::first_to_merge;
use crate::{Budget, PageRequest};

const LIMIT: usize = 6000;

fn with_small_budget() -> World {
    World::with(1, |parts| (parts.budget, parts.settings.table_log_bytes) = (Budget::new(LIMIT, 0), u64::MAX))
}

#[test]
fn tables_of_all_indexes_stay_within_the_budget() {
    let world = with_small_budget();
    let mut indexes: Vec<_> = (0..5).map(|seed| world.start_other(&new_disk(seed))).collect();
    indexes.push(world.index.clone());
    world.partition.change(|log| (0..500).for_each(|number| _ = log.put(&format!("k{number}"))));
    while indexes.iter().any(|index| index.status().lag > 0) {
        world.pass(1);
        let tables: usize = indexes.iter().map(|index| index.0.state.lock().usage().tables).sum();
        // One read has up to five entries.
        assert!(tables <= LIMIT + 5 * 48, "{tables}");
    }
    world.check_keys(500);
}

#[test]
fn full_disk_stops_the_index_at_its_memory_limit_until_there_is_space() {
    let world = with_small_budget();
    world.disk.set_bytes_max(Some(100));
    world.fill(100, 100);
    world.check_keys(100);
    world.fill(100, 100);
    let error = world.wait(world.index.get(b"k99")).unwrap_err();
    assert!(error.code == ErrorCode::IndexNotReady && error.message.contains("no space"), "{error}");
    assert!(world.parts.budget.bytes() < LIMIT + 500);
    world.disk.set_bytes_max(None);
    world.check_keys(100);
}

#[test]
fn retention_and_compaction_shrink_the_index() {
    let world = World::with(1, |parts| parts.topic.is_compacted = true);
    for _ in 0..20 {
        world.fill(50, 10);
        world.partition.change(|log| log.compact_all());
    }
    assert!(world.index.status().entries < 200, "{:?}", world.index.status());

    let world = World::new(1);
    for _ in 0..20 {
        world.fill(50, 10);
        world.partition.change(|log| log.start = log.end.plus(-20));
    }
    assert!(world.index.status().entries < 200, "{:?}", world.index.status());
    assert_eq!(world.history("k0").complete_from, Offset::new(980));
    world.partition.change(|log| log.start = log.end);
    world.pass(100);
    assert_eq!((files(&world.disk).len(), world.index.status().rebuilds), (0, 0));
}

#[test]
fn runs_stay_few_and_entries_are_rewritten_rarely_whatever_the_tables_sizes() {
    for sizes in [&[300_000][..], &[1, 300_000], &[0, 5, 70_000, 900, 300_000, 300_000, 12]] {
        let (mut runs, mut most, mut written) = (Vec::<u64>::new(), 0, 0);
        for size in sizes.iter().cycle() {
            runs.push(*size);
            while let Some(first) = first_to_merge(&runs) {
                let merged = runs.drain(first..).sum();
                runs.push(merged);
                written += merged;
            }
            most = most.max(runs.len());
            if runs.iter().sum::<u64>() >= 1_000_000_000 {
                break;
            }
        }
        assert!(most <= 20 && written <= 8_000_000_000, "{sizes:?}: {most} runs, {written} entries rewritten");
    }
}

#[test]
fn cached_get_sends_two_requests_and_needs_no_other_thread() {
    let world = World::new(1);
    world.fill(100, 100);
    let counts = || (world.partition.requests.load(Relaxed), world.partition.clock.jobs.load(Relaxed));
    let before = counts();
    assert_eq!(world.get("k3"), Some(3));
    assert_eq!(counts(), (before.0 + 2, before.1));
    world.disk.set_cold(true);
    assert_eq!(world.get("k3"), Some(3));
    assert_eq!(counts(), (before.0 + 4, before.1 + 1));
}

#[test]
fn suspended_reads_of_compressed_batches_take_few_threads_and_hold_up_no_other() {
    let world = World::new(1);
    world.partition.change(|log| {
        log.compression = Compression::Snappy;
        log.write(&[("k", true); 50], "", false);
    });
    world.pass(1000);
    let mut suspended: Vec<_> = (0..100).map(|_| Box::pin(world.index.get(b"k"))).collect();
    let jobs = world.partition.clock.jobs.load(Relaxed);
    for _ in 0..2 {
        world.pass(1000);
        assert!(suspended.iter_mut().all(|read| read.now_or_never().is_none()));
    }
    assert_eq!(world.partition.clock.jobs.load(Relaxed) - jobs, 4);
    assert_eq!(world.get("k"), Some(49));
}

#[test]
fn page_with_extreme_bounds_is_empty_or_whole() {
    let world = World::new(1);
    world.fill(30, 1);
    let (least, most) = (Offset::new(i64::MIN), OFFSET_MAX);
    for (from, until, records) in [(least, most, 30), (most, most, 0), (most, least, 0), (least, least, 0)] {
        for is_newest_first in [false, true] {
            let request = PageRequest { from, until: Some(until), is_newest_first, ..ALL };
            let page = world.wait(world.index.history(b"k0", request)).unwrap();
            assert_eq!((page.records.len(), page.next), (records, None));
        }
    }
}
