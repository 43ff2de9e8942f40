//! Crashes, failures and damage around offloading. The log start and the catalog must never change through them.

use std::path::Path;

use flowstone_protocol::{Offset, RaftIndex};
use flowstone_storage::segment_name::SegmentName;
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{
    CatalogChange, CompactionConfig, CompactionLimits, Disk, Install, Log, LogConfig, NoRepair, OpenError,
    RetentionConfig, Settled, SimDisk, StorageError,
};

use crate::archived_log::{ArchivedLog, KEEP_NOTHING};
use crate::source::{DIR, NOW, identity};

const KEEP_SOME: RetentionConfig = RetentionConfig { time: None, bytes: Some(2_500) };

fn make_compacted(it: &mut ArchivedLog) {
    let compaction = CompactionConfig { dirty_per_mille_min: 1, ..CompactionConfig::default() };
    it.log.set_config(LogConfig { compaction: Some(compaction), ..it.log.config().clone() });
}

fn compact(log: &mut Log) -> Result<(), StorageError> {
    let limits = CompactionLimits { up_to: RaftIndex::new(u64::MAX), memory_bytes: 1 << 16, seed: 3, now: NOW };
    let Some(mut pass) = log.begin_compaction(Settled::new(log.high_watermark(), Vec::new()), limits) else {
        return Ok(());
    };
    loop {
        let step = pass.step(10_000)?;
        log.compacted(&mut pass);
        if step.is_done {
            return Ok(());
        }
    }
}

/// Does all that removes files.
fn tidy(it: &mut ArchivedLog) -> Result<(), StorageError> {
    it.checkpoint()?;
    it.log.delete_segments_below_checkpoint()?;
    compact(&mut it.log)?;
    let is_disk_short = it.random.one_in(4);
    it.log.offload(NOW, is_disk_short).map(|_| ())
}

/// Restarts, with another crash while the log is opened, and checks that nothing is lost.
#[track_caller]
fn restart_and_check(it: &mut ArchivedLog, what: &str) {
    let before = (it.log.log_start(), it.log.catalog().clone());
    let crash = |it: &mut ArchivedLog| if it.random.one_in(4) { Crash::Process } else { Crash::Power };
    let (first, second) = (crash(it), crash(it));
    it.sim.restart(first);
    it.sim.crash_after(it.random.below(12));
    let opened = Log::open(it.sim.shared(), Path::new(DIR), it.log.config().clone(), it.log.last_index(), NOW);
    assert!(opened.is_ok() || it.sim.is_crashed(), "{what}: {opened:?}");
    drop(opened);
    it.restart(second).unwrap_or_else(|error| panic!("{what}: {error}"));
    assert_eq!((it.log.log_start(), it.log.catalog().clone()), before, "{what}");
    it.assert_complete(what);
}

#[test]
fn crash_at_any_point_of_offloading_loses_nothing() {
    for seed in 0..8 {
        for operations in 0.. {
            let mut it = ArchivedLog::uploaded(seed, KEEP_NOTHING, 1);
            it.write(12, NOW);
            it.upload();
            if seed >= 4 {
                make_compacted(&mut it);
                it.declare_clean();
                it.write(12, NOW);
                it.upload();
            }
            it.sim.crash_after(operations);
            let is_done = tidy(&mut it).is_ok() && !it.sim.is_crashed();
            assert!(!is_done || it.log.is_offloaded());
            let what = format!("seed {seed}, {operations} operations");
            restart_and_check(&mut it, &what);
            tidy(&mut it).expect("no fault");
            assert!(it.log.is_offloaded(), "{what}");
            it.assert_complete(&what);
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn random_uploads_trims_and_crashes_lose_nothing() {
    for seed in 0..60 {
        let mut it = ArchivedLog::uploaded(seed, KEEP_SOME, 1);
        if seed % 2 == 1 {
            make_compacted(&mut it);
        }
        for round in 0..20 {
            let batches = 1 + it.random.below(15);
            it.write(batches, NOW);
            if !it.random.one_in(4) {
                it.upload();
                if it.random.one_in(2) {
                    it.declare_clean();
                }
            }
            if it.random.one_in(8) {
                let offset = it.random.below(it.log.high_watermark().get().unsigned_abs());
                it.trim(Offset::new(offset as i64));
            }
            if it.random.one_in(2) {
                it.sim.crash_after(it.random.below(40));
            }
            let what = format!("seed {seed}, round {round}");
            let tidied = tidy(&mut it);
            assert!(tidied.is_ok() || it.sim.is_crashed(), "{what}: {tidied:?}");
            if it.sim.is_crashed() || it.random.one_in(3) {
                restart_and_check(&mut it, &what);
                it.elect();
            }
            it.sim.cancel_crash();
        }
        it.assert_complete(&format!("seed {seed}"));
    }
}

#[test]
fn failed_removal_is_continued_by_the_next_call() {
    for (operation, go_well) in [(Operation::SyncDir, 0), (Operation::Remove, 0), (Operation::Remove, 4)] {
        let mut it = ArchivedLog::uploaded(0, KEEP_NOTHING, 2);
        it.sim.fail(operation, go_well);
        assert!(it.log.offload(NOW, false).is_err() && !it.log.is_poisoned());
        it.offload();
        assert_eq!(Some(it.log.first_local_offset()), it.log.catalog().end());
        it.assert_complete("continued");
    }
}

#[test]
fn missing_segment_is_accepted_only_if_a_needed_catalog_has_it() {
    for (is_needed, is_uploaded) in [(true, true), (true, false), (false, true)] {
        for missing in 0..2 {
            let mut it = ArchivedLog::new(0, KEEP_NOTHING);
            if is_needed {
                it.change(&CatalogChange::Needed);
            }
            it.write(20, NOW);
            if is_uploaded {
                it.upload();
            }
            it.checkpoint().expect("written");
            it.sim.remove_file(&it.files(".log")[missing]).expect("removed");
            let files = it.files("");
            match it.restart(Crash::Process) {
                Ok(()) if is_needed && is_uploaded => {
                    assert!(it.log.is_offloaded() && it.log.log_start() == Offset::ZERO);
                    it.assert_complete("opened");
                }
                Err(OpenError::Quarantine { .. }) if !is_needed || !is_uploaded => assert_eq!(it.files(""), files),
                other => panic!("needed {is_needed}, uploaded {is_uploaded}, segment {missing}: {other:?}"),
            }
        }
    }
}

#[test]
fn damaged_checkpoint_never_hides_offloaded_records() {
    for seed in 0..20 {
        // The older checkpoint covers the segments that are offloaded, and knows no catalog.
        let mut it = ArchivedLog::new(seed, KEEP_NOTHING);
        it.write(20, NOW);
        it.checkpoint().expect("written");
        it.upload();
        it.change(&CatalogChange::Needed);
        it.checkpoint().expect("written");
        assert!(it.offload() > 0);
        it.sim.restart(Crash::Power);
        it.sim.flip_bit(it.files(".state").last().expect("a checkpoint"), 20, 1);
        assert!(matches!(it.reopen(), Err(OpenError::Quarantine { .. })), "seed {seed}");
    }
}

#[test]
fn offloaded_log_opens_from_its_spare_checkpoint() {
    let mut it = ArchivedLog::uploaded(0, KEEP_NOTHING, 2);
    it.offload();
    it.write(3, NOW);
    it.upload();
    it.checkpoint().expect("written");
    restart_and_check(&mut it, "intact");
    assert!(it.log.spare_checkpoint().is_some());
    it.sim.flip_bit(it.files(".state").last().expect("a checkpoint"), 20, 1);
    restart_and_check(&mut it, "damaged");
}

#[test]
fn log_that_is_cleaner_than_its_objects_keeps_its_segments() {
    let mut it = ArchivedLog::new(2, KEEP_NOTHING);
    let archived = it.log.config().archive;
    it.log.set_config(LogConfig { archive: None, ..it.log.config().clone() });
    make_compacted(&mut it);
    it.write(20, NOW);
    tidy(&mut it).expect("compacted");
    it.log.set_config(LogConfig { archive: archived, ..it.log.config().clone() });
    it.change(&CatalogChange::Needed);
    it.upload();
    tidy(&mut it).expect("no fault");
    assert!(!it.log.is_offloaded() && it.log.tail_start().is_ok_and(|start| start.is_none()));
    it.declare_clean();
    tidy(&mut it).expect("no fault");
    assert!(it.log.is_offloaded());
    restart_and_check(&mut it, "offloaded");
}

#[test]
fn log_goes_ahead_of_the_archive_only_for_a_copy_and_only_with_all_its_segments() {
    for (objects, is_offloaded) in [(0, false), (1, false), (1, true)] {
        let mut it = ArchivedLog::uploaded(2, KEEP_NOTHING, objects);
        if is_offloaded {
            assert!(it.offload() > 0);
        }
        make_compacted(&mut it);
        it.write(12, NOW);
        let needed_to = it.log.high_watermark();
        it.write(12, NOW);
        it.checkpoint().expect("written");
        it.log.want_clean_to(needed_to);
        compact(&mut it.log).expect("no fault");
        assert_eq!(it.log.clean_to(), Offset::ZERO, "{objects} objects");

        it.log.need_clean_to(needed_to);
        compact(&mut it.log).expect("no fault");
        assert_eq!(it.log.clean_to() >= needed_to, !is_offloaded, "{objects} objects");
        tidy(&mut it).expect("no fault");
        assert_eq!(it.log.is_offloaded(), is_offloaded, "{objects} objects");
        restart_and_check(&mut it, "compacted for a copy");
    }
}

#[test]
fn log_opens_whichever_removals_a_power_failure_has_kept() {
    for seed in [0, 2] {
        let build = || {
            let mut it = ArchivedLog::uploaded(seed, KEEP_NOTHING, 1);
            make_compacted(&mut it);
            it.declare_clean();
            it.write(8, NOW);
            it.upload();
            it.checkpoint().expect("written");
            compact(&mut it.log).expect("compacted");
            it.log.seal().expect("sealed");
            it.elect();
            it.checkpoint().expect("written");
            assert!(it.log.first_offset() > Offset::ZERO, "some segments are compacted");
            it
        };
        let mut offloaded = build();
        let mut removable = offloaded.files(".log");
        assert!(offloaded.offload() >= 4);
        removable.retain(|path| !offloaded.files(".log").contains(path));
        for removed in 0..1 << removable.len() {
            let mut it = build();
            for (_, path) in removable.iter().enumerate().filter(|(at, _)| removed >> at & 1 == 1) {
                it.sim.remove_file(path).expect("removed");
            }
            let what = format!("seed {seed}, removed {removed:b}");
            restart_and_check(&mut it, &what);
            assert_eq!(it.log.is_offloaded(), removed != 0, "{what}");
            it.declare_clean();
            it.checkpoint().expect("written");
            compact(&mut it.log).expect("compacted");
            restart_and_check(&mut it, &what);
        }
    }
}

/// Returns an offloaded log whose compacted segments end where its objects end.
fn offloaded_and_compacted(seed: u64) -> ArchivedLog {
    let mut it = ArchivedLog::uploaded(seed, KEEP_NOTHING, 1);
    it.offload();
    make_compacted(&mut it);
    it.write(12, NOW);
    it.upload();
    it.declare_clean();
    it.write(12, NOW);
    it.checkpoint().expect("written");
    compact(&mut it.log).expect("compacted");
    assert!(it.log.is_offloaded() && it.log.first_offset() > it.log.first_local_offset());
    it
}

/// Copies the log to a new disk, from which its next restart opens it. Returns how clean the copy began.
fn copy_by_offset(it: &mut ArchivedLog) -> Option<Offset> {
    let (target, file, config) = (SimDisk::new(9), it.log.checkpoint().encode(), it.log.config().clone());
    let begun =
        Install::begin_by_offset(&target.shared(), Path::new(DIR), identity(2), &file, it.log.start_of_copy(), config);
    let mut install = begun.expect("begun");
    let clean_to = install.held_offsets().map(|held| held.clean_to);
    while let Some((from, to)) = install.wanted_offsets() {
        let range = it.log.offset_range(from, to, 500).expect("local").run().expect("read");
        install.append_offsets(range.bytes, range.cleanness).expect("appended");
    }
    install.finish().expect("installed");
    it.sim = target;
    clean_to
}

#[test]
fn copy_by_offset_of_an_offloaded_log_is_no_cleaner_than_the_objects() {
    for seed in [0, 2] {
        let mut it = offloaded_and_compacted(seed);
        assert_eq!(copy_by_offset(&mut it), Some(it.log.catalog().clean_to()));
        restart_and_check(&mut it, "copied");
        assert!(it.log.is_offloaded());
    }
}

#[test]
fn crash_at_any_point_of_a_repair_that_offloads_loses_nothing() {
    for seed in [0, 2] {
        for operations in 0.. {
            let (mut it, source) = (offloaded_and_compacted(seed), offloaded_and_compacted(seed));
            let files = it.files(".log");
            let name = files[files.len() - 2].file_name().and_then(|name| name.to_str()).expect("a name");
            let damaged = SegmentName::of_log_file(name).expect("a segment");
            let archived_to = it.log.catalog().end().expect("objects");
            let beyond_the_archive = it.log.copy_tail_to(damaged, archived_to.next()).expect("no fault");
            assert_eq!(beyond_the_archive.err(), Some(NoRepair::NotTrimmed));

            let mut copy = it.log.copy_tail_to(damaged, archived_to).expect("no fault").expect("begun");
            assert_eq!(copy.held().clean_to, it.log.catalog().clean_to());
            it.sim.crash_after(operations);
            while let Some((from, to)) = copy.wanted() {
                let range = source.log.offset_range(from, to, 500).expect("local").run().expect("read");
                if copy.append(range.bytes, range.cleanness).is_err() {
                    break;
                }
            }
            it.log.copied(&mut copy);
            drop(copy);
            let is_done = !it.sim.is_crashed();
            restart_and_check(&mut it, &format!("seed {seed}, {operations} operations"));
            if is_done {
                assert_eq!(it.log.first_local_offset(), archived_to);
                break;
            }
        }
    }
}

#[test]
fn log_whose_first_segment_a_repair_has_offloaded_can_be_copied() {
    let written = || {
        let mut it = ArchivedLog::uploaded(0, KEEP_NOTHING, 1);
        it.write(24, NOW);
        it.checkpoint().expect("written");
        it
    };
    let (mut it, source) = (written(), written());
    let files = it.files(".log");
    let name = files[files.len() - 2].file_name().and_then(|name| name.to_str()).expect("a name");
    let (damaged, archived_to) = (SegmentName::of_log_file(name).expect("a segment"), it.log.catalog().end());
    let mut copy = it.log.copy_tail_to(damaged, archived_to.expect("an object")).expect("no fault").expect("begun");
    while let Some((from, to)) = copy.wanted() {
        let range = source.log.offset_range(from, to, 500).expect("local").run().expect("read");
        copy.append(range.bytes, range.cleanness).expect("appended");
    }
    it.log.copied(&mut copy);
    drop(copy);
    restart_and_check(&mut it, "repaired");
    assert_eq!(Some(it.log.first_local_offset()), archived_to);

    copy_by_offset(&mut it);
    restart_and_check(&mut it, "copied");
}

#[test]
fn repair_that_does_not_offload_needs_a_source_with_all_local_offsets() {
    for seed in [0, 2] {
        let (mut it, source) = (offloaded_and_compacted(seed), offloaded_and_compacted(seed));
        let files = it.files(".log");
        let name = files[files.len() - 2].file_name().and_then(|name| name.to_str()).expect("a name");
        let (damaged, first) = (SegmentName::of_log_file(name).expect("a segment"), it.log.first_local_offset());
        assert_eq!(it.log.copy_all_to(damaged, first.next()).err(), Some(NoRepair::NotTrimmed));
        let mut copy = it.log.copy_all_to(damaged, Offset::ZERO).expect("begun");
        assert_eq!(copy.held().clean_to, it.log.catalog().clean_to());
        while let Some((from, to)) = copy.wanted() {
            let range = source.log.offset_range(from, to, 500).expect("local").run().expect("read");
            copy.append(range.bytes, range.cleanness).expect("appended");
        }
        it.log.copied(&mut copy);
        drop(copy);
        restart_and_check(&mut it, "repaired");
        assert_eq!(it.log.first_local_offset(), first);
    }
}
