//! One fault or one bad input per test.

use std::sync::atomic::Ordering::Relaxed;

use flowstone_protocol::murmur2::partition_for_key;
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::{ErrorCode, ErrorKind, Offset};
use flowstone_replication::Role;
use flowstone_storage::Disk;
use flowstone_storage::sim_disk::Crash;

use super::world::{DIR, World, files};
use crate::entry::{Entry, KeyHash};
use crate::{Stop, Topic, Version, remove_files};

fn compacted(seed: u64) -> World {
    World::with(seed, |parts| parts.topic.is_compacted = true)
}

#[test]
fn power_failure_at_any_point_of_a_merge_loses_no_run() {
    for operations in 0.. {
        let mut world = World::new(operations);
        while world.index.status().runs < 3 {
            world.fill(1, 20);
        }
        let saved = world.index.0.state.lock().runs[2].span.to.get() as u64;
        world.disk.crash_after(operations);
        world.fill(14, 20);
        if !world.disk.is_crashed() {
            return assert!(world.index.status().runs == 1 && operations > 10, "the fourth run was merged");
        }
        world.crash(Crash::Power, |_| {});
        world.check_keys(20);
        world.pass(5000);
        let status = world.index.status();
        assert!(world.partition.offsets_read.load(Relaxed) <= status.end.get() as u64 - saved);
        assert_eq!((status.rebuilds, status.runs), (0, files(&world.disk).len()));
    }
}

#[test]
fn stop_writes_the_table_and_removal_leaves_no_file() {
    let mut world = World::new(1);
    world.fill(5, 5);
    world.index.stop(Stop::Save);
    world.pass(100);
    assert_eq!(world.parts.budget.bytes(), 0);
    world.crash(Crash::Power, |_| {});
    world.check_keys(5);
    assert_eq!(world.partition.offsets_read.load(Relaxed), 0);
    world.index.stop(Stop::Remove);
    world.pass(100);
    assert!(world.disk.read_dir(DIR.as_ref()).unwrap().is_empty());
}

#[test]
fn deleted_replica_folder_is_not_created_again() {
    let world = World::new(1);
    world.disk.remove_dir_all(DIR.as_ref()).unwrap();
    world.fill(30, 5);
    assert!(!world.disk.exists(DIR.as_ref()).unwrap());
}

#[test]
fn damaged_run_and_all_later_ones_are_rebuilt() {
    for position in (0..600).step_by(37) {
        let world = World::new(1);
        world.fill(75, 75);
        let (files, oldest) = (files(&world.disk), world.index.0.state.lock().runs[0].span.to.get() as u64);
        assert!(files.len() >= 3);
        world.partition.offsets_read.store(0, Relaxed);
        let blocks_bytes = 4 * (3 * 24 + 16);
        world.disk.flip_bit(&files[1], position % blocks_bytes, 3);
        world.check_keys(75);
        assert_eq!((world.index.status().rebuilds, world.partition.offsets_read.load(Relaxed)), (1, 75 - oldest));
    }
}

#[test]
fn run_that_is_cut_missing_or_foreign_at_the_start_is_rebuilt() {
    for fault in 0..4 {
        let mut world = World::new(1);
        world.fill(75, 30);
        world.crash(Crash::Process, |world| {
            let (disk, files) = (&world.disk, files(&world.disk));
            match fault {
                0 => disk.set_bytes(&files[1], disk.bytes(&files[1]).unwrap()[..100].to_vec()),
                1 => disk.remove_file(&files[0]).unwrap(),
                2 => disk.remove_file(&files[1]).unwrap(),
                _ => disk.set_bytes(&files[1], disk.bytes(&files[2]).unwrap()),
            }
        });
        world.check_keys(30);
        assert_eq!(world.verify().problems, [""; 0]);
    }
}

#[test]
fn runs_that_vanish_under_a_running_index_are_written_again() {
    let mut world = World::new(1);
    world.fill(60, 30);
    remove_files(&world.disk, DIR.as_ref()).unwrap();
    world.fill(15, 30);
    world.crash(Crash::Power, |_| {});
    world.check_keys(30);
    assert!(world.partition.offsets_read.load(Relaxed) < 15);
}

#[test]
fn index_of_a_log_that_has_lost_records_is_rebuilt() {
    for (rewritten, role) in [(0, Role::Leader), (20, Role::Leader), (30, Role::Leader), (30, Role::Follower)] {
        let world = World::new(1);
        world.fill(75, 75);
        world.partition.offsets_read.store(0, Relaxed);
        world.partition.change(|log| {
            log.lose_from(Offset::new(55));
            log.role = role;
        });
        world.fill(rewritten, 3);
        world.partition.change(|log| log.role = Role::Leader);
        world.check_keys(75);
        assert!(world.partition.offsets_read.load(Relaxed) < 55, "the oldest run is kept");
        assert_eq!(world.verify().problems, [""; 0]);
    }
}

#[test]
fn follower_notices_another_log_of_the_same_length() {
    let world = World::new(1);
    world.fill(75, 75);
    world.pass(1000);
    world.partition.change(|log| {
        log.lose_from(Offset::new(55));
        log.role = Role::Follower;
        (0..20).for_each(|number| _ = log.put(&format!("other{number}")));
    });
    world.pass(1000);
    assert_eq!(world.verify().problems, [""; 0]);
}

#[test]
fn index_does_not_wait_for_lost_records_that_compaction_has_seen() {
    let mut world = compacted(1);
    world.crash(Crash::Process, |world| {
        world.partition.change(|log| {
            (0..60).for_each(|number| _ = log.put(&format!("k{}", number.max(1))));
            log.compact_all();
        });
    });
    world.pass(1000);
    world.partition.change(|log| log.lose_from(Offset::new(55)));
    world.check_keys(60);
}

#[test]
fn tombstone_that_is_removed_before_the_index_reads_it_keeps_the_key_deleted() {
    let mut world = compacted(1);
    world.fill(40, 40);
    let outdated = world.version("k1");
    world.crash(Crash::Process, |world| {
        world.partition.change(|log| {
            log.write(&[("k1", false)], "", false);
            log.compact_all();
            log.compact_all();
        });
    });
    assert_eq!(world.append("k1", outdated, "a").unwrap_err().code, ErrorCode::KeyChanged);
    assert_eq!((world.get("k1"), world.index.status().rebuilds), (None, 1));
}

#[test]
fn merge_without_the_oldest_run_keeps_a_removed_tombstone() {
    let world = compacted(1);
    world.fill(160, 160);
    world.partition.change(|log| log.write(&[("k1", false)], "", false));
    world.pass(100);
    world.partition.change(|log| (0..2).for_each(|_| log.compact_all()));
    world.fill(45, 1);
    assert_eq!((world.get("k1"), world.index.status().rebuilds), (None, 0));
}

#[test]
fn key_that_is_overwritten_and_compacted_during_a_read_is_never_absent() {
    for millis in (0..400).step_by(20) {
        let mut world = compacted(millis);
        world.fill(20, 20);
        world.partition.read_ms.store(50, Relaxed);
        world.crash(Crash::Process, |world| remove_files(&world.disk, DIR.as_ref()).unwrap());
        let index = world.index.clone();
        world.spawn(async move { assert!(index.get(b"k15").await.unwrap().record.is_some()) });
        world.pass(millis);
        world.partition.change(|log| {
            (0..10).for_each(|_| _ = log.put("other"));
            log.put("k15");
            log.compact(log.end, Offset::new(16), false);
        });
        world.pass(5000);
    }
}

#[test]
fn index_that_is_being_built_refuses_with_its_progress() {
    let mut world = World::new(1);
    world.fill(100, 10);
    world.partition.read_ms.store(300, Relaxed);
    world.crash(Crash::Process, |world| remove_files(&world.disk, DIR.as_ref()).unwrap());
    let error = world.wait(world.index.get(b"k1")).unwrap_err();
    assert!(error.code == ErrorCode::IndexNotReady && error.message.contains("% of the log"), "{error}");
    assert!(!world.index.status().is_ready && world.index.status().lag > 0);
    world.pass(10_000);
    assert!(world.index.status().is_ready);
    world.check_keys(10);
}

#[test]
fn damaged_batch_stops_the_index_until_it_is_repaired() {
    let world = World::new(1);
    let intact = world.partition.change(|log| {
        log.put("k0");
        let mut damaged = log.batches[0].1.to_vec();
        damaged[70] ^= 1;
        std::mem::replace(&mut log.batches[0].1, damaged.into())
    });
    let error = world.wait(world.index.get(b"k0")).unwrap_err();
    assert!(error.message.contains("the log is damaged at offset 0"), "{error}");
    world.partition.change(|log| log.batches[0].1 = intact);
    assert_eq!((world.get("k0"), world.index.status().problem), (Some(0), None));
}

#[test]
fn records_outside_their_partition_are_counted_across_restarts() {
    let mut world = World::with(1, |parts| parts.topic.partitions = 2);
    world.fill(60, 60);
    world.crash(Crash::Power, |_| {});
    world.pass(1000);
    let misplaced = (0..60).filter(|key| partition_for_key(format!("k{key}").as_bytes(), 2).get() != 0).count() as u64;
    assert_eq!((world.index.status().misplaced, world.verify().misplaced), (misplaced, misplaced));
    world.index.set_topic(Topic { partitions: 8, partitioner: KeyPartitioner::Murmur2, is_compacted: false });
    world.pass(5000);
    assert!(world.index.status().misplaced > misplaced);
}

#[test]
fn strays_are_judged_again_by_a_new_partitioner_and_not_after_a_restart() {
    let (before, after) = (KeyPartitioner::Murmur2, KeyPartitioner::Crc32);
    let is_placed = |partitioner: KeyPartitioner, partitions| partitioner.partition(b"k0", partitions).get() == 0;
    let partitions = (2..).find(|count| is_placed(after, *count) && !is_placed(before, *count)).unwrap();
    let mut world = World::with(1, |parts| parts.topic.partitions = partitions);
    world.fill(60, 1);
    world.pass(1000);
    assert!(world.index.has_judged_by(before) && world.index.may_have_strays());

    world.parts.topic.partitioner = after;
    world.index.set_topic(world.parts.topic);
    assert!(!world.index.has_judged_by(after) && !world.index.has_judged_by(before));
    world.pass(5000);
    assert!(world.index.has_judged_by(after) && !world.index.may_have_strays() && world.index.status().runs > 0);
    world.crash(Crash::Power, |_| {});
    world.pass(1000);
    assert!(world.index.has_judged_by(after) && !world.index.may_have_strays());
    assert_eq!((world.index.status().rebuilds, world.index.status().misplaced), (0, 0));
}

#[test]
fn history_of_a_mirror_is_complete_only_after_its_last_skipped_offset() {
    let world = World::new(1);
    for (is_skipped, complete_from) in [(false, 0), (true, 12), (false, 12)] {
        world.partition.change(|log| {
            log.put("k");
            log.leave_out(5);
            log.skipped_to = if is_skipped { log.end } else { log.skipped_to };
        });
        let newest = world.wait(world.index.get(b"k")).unwrap();
        assert_eq!([world.history("k").complete_from, newest.complete_from], [Offset::new(complete_from); 2]);
    }
}

#[test]
fn history_stays_complete_behind_the_entries_of_a_queue() {
    let world = compacted(1);
    let last = world.partition.change(|log| {
        log.put("k");
        log.write_deliveries(100);
        log.put("k")
    });
    let page = world.history("k");
    assert_eq!((page.records.len(), page.version.last, page.complete_from), (2, Some(last), Offset::ZERO));
}

#[test]
fn open_transaction_holds_conditions_on_its_keys_and_its_abort_releases_them() {
    let world = World::new(1);
    world.fill(2, 2);
    let versions = [world.version("k0"), world.version("k1")];
    world.partition.change(|log| log.write(&[("k0", true)], "", true));
    let error = world.append("k0", versions[0], "a").unwrap_err();
    assert!(error.code == ErrorCode::IndexNotReady && error.message.contains("open since offset 2"), "{error}");
    assert_eq!(world.append("k1", versions[1], "b").unwrap().last_offset, Offset::new(4));
    assert_eq!((world.get("k0"), world.get("k1")), (Some(0), Some(1)));
    world.partition.change(|log| log.end_transaction(false));
    assert_eq!((world.get("k0"), world.get("k1")), (Some(0), Some(4)));
    world.append("k0", versions[0], "again a").unwrap();
}

#[test]
fn version_that_no_read_has_returned_is_refused() {
    let world = World::new(1);
    world.fill(5, 5);
    for (last, since, code) in [
        (None, 6, ErrorCode::OffsetOutOfRange),
        (None, i64::MAX, ErrorCode::OffsetOutOfRange),
        (None, -1, ErrorCode::InvalidRequest),
        (Some(-1), 5, ErrorCode::InvalidRequest),
        (Some(5), 5, ErrorCode::InvalidRequest),
        (Some(2), 5, ErrorCode::KeyChanged),
        (None, 5, ErrorCode::KeyChanged),
    ] {
        let version = Version { last: last.map(Offset::new), since: Offset::new(since) };
        assert_eq!(world.append("k1", version, "again a").unwrap_err().code, code, "{version:?}");
    }
    assert_eq!(world.partition.log.lock().end, Offset::new(5));
}

#[test]
fn resent_append_gets_its_offset_or_an_unknown_outcome_but_no_conflict() {
    let world = compacted(1);
    let version = world.version("k");
    let first = world.append("k", version, "a").unwrap();
    world.partition.change(|log| log.write(&[("k", false)], "", false));
    let again = world.append("k", version, "again a").unwrap();
    assert_eq!((again.last_offset, again.is_duplicate), (first.last_offset, true));
    assert_eq!(world.append("k", version, "again b").unwrap_err().code, ErrorCode::KeyChanged);
    // First the record is gone, then the tombstone, and at last their entries.
    for batches in [0, 0, 200] {
        world.partition.change(|log| log.compact_all());
        world.fill(batches, 3);
        let error = world.append("k", version, "again a").unwrap_err();
        assert_eq!((error.code, error.kind()), (ErrorCode::TimedOut, ErrorKind::Fatal));
    }
    assert!(world.history("k").complete_from >= Offset::new(3));
    world.append("k", world.version("k"), "c").unwrap();
}

#[test]
fn verify_finds_missing_and_surplus_entries_and_has_them_rebuilt() {
    let entry = |key: &str, offset| Entry::new(KeyHash::of(key.as_bytes()), Offset::new(offset), false);
    for (removed, added, problem) in [
        (Some(entry("k1", 1)), None, "lacks the record at offset 1"),
        (None, Some(entry("stranger", 2)), "has 3 keys with a value"),
        (None, Some(entry("k1", 2)), "has 5 entries"),
    ] {
        let world = World::new(1);
        world.fill(4, 2);
        {
            let entries = &mut world.index.0.state.lock().table.entries;
            entries.retain(|entry| Some(*entry) != removed);
            entries.extend(added);
        }
        let problems = world.verify().problems;
        assert!(problems[0].contains(problem), "{problems:?}");
        let verified = world.verify();
        assert_eq!((verified.entries, verified.keys, verified.problems.len()), (4, 2, 0));
    }
}

#[test]
fn verify_leaves_no_damaged_run_behind() {
    let world = World::new(1);
    world.fill(75, 75);
    files(&world.disk).iter().for_each(|file| world.disk.flip_bit(file, 0, 0));
    assert!(world.verify().problems[0].contains("cannot be read"));
    assert_eq!(world.verify().problems, [""; 0]);
}

#[test]
fn entry_that_names_another_keys_record_gives_no_answer_but_a_rebuild() {
    let world = World::new(1);
    world.fill(4, 2);
    world.index.0.state.lock().table.entries.insert(Entry::new(KeyHash::of(b"k0"), Offset::new(3), false));
    assert_eq!((world.get("k0"), world.index.status().rebuilds), (Some(2), 1));
}
