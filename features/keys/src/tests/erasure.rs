//! Erasures between random writes, transactions, crashes and calls. The log loses the records at a later time.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_protocol::{ErrorCode, Offset};
use flowstone_storage::sim_disk::Crash;

use super::world::{ALL, World, files, new_disk};
use crate::PageRequest;
use crate::entry::KeyHash;

const KEYS: u64 = 8;

/// Returns whether a file of the index has the hash of `key`.
fn is_in_a_file(world: &World, key: &str) -> bool {
    let hash = KeyHash::of(key.as_bytes()).0;
    files(&world.disk).iter().any(|file| world.disk.bytes(file).unwrap().windows(16).any(|it| it == hash))
}

/// Checks that the history of `key` is complete, and has exactly the stable records from `erased_to` on.
fn check_history(world: &World, key: &str, erased_to: Offset) {
    let (mut request, mut found) = (PageRequest { records_max: 3, ..ALL }, Vec::new());
    loop {
        let page = world.wait(world.index.history(key.as_bytes(), request)).unwrap();
        assert_eq!((page.complete_from, page.erased_to), (Offset::ZERO, erased_to), "{key}");
        found.extend(page.records.into_iter().map(|record| (record.offset, record.value)));
        let Some(next) = page.next else { break };
        request.from = next;
    }
    let newest = world.get(key);
    let log = world.partition.log.lock();
    let written = log.written.iter().filter(|it| it.key == key && (erased_to..log.stable()).contains(&it.offset));
    assert_eq!(found, written.map(|it| (it.offset, it.value.clone())).collect::<Vec<_>>(), "{key}");
    assert_eq!(newest, log.newest(key, erased_to, log.stable()).map(|record| record.offset.get()), "{key}");
}

fn run(seed: u64) {
    let mut world = World::with(seed, |parts| parts.settings.table_log_bytes = 100 + seed % 7 * 200);
    let (partition, peer_disk) = (Arc::clone(&world.partition), new_disk(seed));
    let below = |end: u64| partition.clock.below(end);
    let key = || format!("k{}", below(KEYS));
    let mut ends = BTreeMap::new();
    for _ in 0..200 {
        match below(40) {
            0..20 => partition.change(|log| {
                let records: Vec<_> = (0..=below(3)).map(|_| key()).collect();
                log.write(&records.iter().map(|key| (key.as_str(), true)).collect::<Vec<_>>(), "", below(12) == 0);
            }),
            20..24 => partition.change(|log| log.end_transaction(below(2) == 0)),
            24..27 => {
                let key = key();
                let old = world.version(&key);
                ends.insert(key.clone(), partition.erase(&key));
                assert_eq!(world.get(&key), None);
                assert_eq!(world.append(&key, old, "old").unwrap_err().code, ErrorCode::KeyChanged);
                assert_eq!(world.append(&key, old, "again old").unwrap_err().code, ErrorCode::TimedOut);
                // A version that is read behind an open transaction is not outdated.
                let new = world.version(&key);
                partition.change(|log| log.end_transaction(true));
                if below(2) == 0 {
                    world.append(&key, new, "new").unwrap();
                }
            }
            27..29 => partition.change(|log| log.remove_erased(Offset::new(below(log.end.get() as u64 + 1) as i64))),
            29 => {
                let loses_files = below(2) == 0;
                world.crash(Crash::Power, |world| {
                    if loses_files {
                        crate::remove_files(&world.disk, super::world::DIR.as_ref()).unwrap();
                    }
                });
                peer_disk.restart(Crash::Power);
                *world.peer.0.lock() = seed.is_multiple_of(2).then(|| world.start_other(&peer_disk));
                world.pass(3000);
            }
            _ => {
                let key = key();
                check_history(&world, &key, ends.get(&key).copied().unwrap_or_default());
            }
        }
        world.pass(below(30));
    }
    partition.change(|log| log.end_transaction(true));
    world.pass(20_000);
    assert_eq!(world.verify().problems, Vec::<String>::new());
    (0..KEYS).for_each(|number| _ = partition.erase(&format!("k{number}")));
    world.pass(20_000);
    assert_eq!(world.index.erased_to(), partition.log.lock().erasures.last_index());
    assert_eq!((world.index.status().entries, world.index.status().rebuilds), (0, 0));
    assert!((0..KEYS).all(|number| !is_in_a_file(&world, &format!("k{number}"))));
}

#[test]
fn erased_keys_are_hidden_at_once_and_other_histories_stay_complete() {
    for seed in 0..24 {
        eprintln!("seed {seed}");
        run(seed);
    }
}

#[test]
fn index_is_not_erased_while_a_file_has_the_key() {
    let world = World::new(1);
    world.fill(40, 2);
    assert!(is_in_a_file(&world, "k0"));
    world.disk.set_read_only(true);
    let end = world.partition.erase("k0");
    world.pass(5000);
    assert!(is_in_a_file(&world, "k0") && world.index.erased_to().get() == 0);
    check_history(&world, "k0", end);
    assert_eq!(world.verify().problems, Vec::<String>::new());

    world.disk.set_read_only(false);
    world.pass(5000);
    assert!(!is_in_a_file(&world, "k0") && is_in_a_file(&world, "k1") && world.index.erased_to().get() > 0);
    let continued = world.wait(world.index.history(b"k0", PageRequest { from: Offset::new(7), ..ALL })).unwrap();
    assert_eq!(continued.complete_from, end, "a reader with an earlier part must begin again");
}

#[test]
fn current_read_waits_only_if_a_transaction_hides_a_record_of_its_key() {
    let world = World::new(1);
    world.fill(2, 2);
    let hidden = world.partition.change(|log| {
        log.write(&[("other", true)], "", true);
        log.put("k0")
    });
    let current = |key: &str| world.wait(world.index.newest(key.as_bytes(), true)).map(|newest| newest.version.last);
    assert_eq!((world.get("k0"), current("k1").unwrap()), (Some(0), Some(Offset::new(1))));
    assert_eq!(current("k0").unwrap_err().code, ErrorCode::IndexNotReady);
    world.partition.change(|log| log.end_transaction(false));
    assert_eq!(current("k0").unwrap(), Some(hidden));
}
