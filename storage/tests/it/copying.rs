//! Tests of copying a compacted log to another replica. Compacted batches have no Raft index, so they are requested by
//! offset. During the copy, the receiving replica crashes and the source log is compacted further.
//!
//! Other tests repair a damaged log with data from another replica. A repair replaces a single compacted segment. Or,
//! if the damaged entries are uncompacted but the other replicas have compacted them, it replaces all segments up to
//! and including the damaged one.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::record::{Record, records};
use flowstone_protocol::{Compression, ControlType, Offset, RaftIndex, RecordBatchBuilder, Term, Timestamp};
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{
    Cleanness, CompactionConfig, CompactionLimits, DamagedRange, EntryBody, Install, Log, LogConfig, LogEntry,
    NoRepair, OffsetCopy, OpenError, OpenMode, Read, Settled, SimDisk, StorageError, checkpoint,
};

use crate::source::{self, DIR, NOW, created, identity, settle};

type Records = BTreeMap<i64, (Vec<u8>, Option<Vec<u8>>)>;

fn config(tombstones_kept: Duration) -> LogConfig {
    let compaction = CompactionConfig { tombstones_kept, dirty_per_mille_min: 1, ..CompactionConfig::default() };
    LogConfig { segment_bytes: 3_000, headroom_bytes: 0, compaction: Some(compaction), ..LogConfig::default() }
}

/// Appends `batches` random batches to the log, spread over several Raft terms. The records have keys, and some are
/// tombstones. Also adds each record to `all`.
fn write(log: &mut Log, random: &mut Random, batches: u64, all: &mut Records) {
    for _ in 0..batches {
        let begins_term = log.last_term() == Term::new(1) || random.one_in(20);
        let term = Term::new(log.last_term().get() + u64::from(begins_term));
        let base = log.end_offset().get();
        let body = if begins_term {
            EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() }
        } else {
            let mut builder = RecordBatchBuilder::new(Compression::Lz4);
            for number in 0..=random.below(4) as i64 {
                let key = format!("key {}", random.below(30)).into_bytes();
                let value = (!random.one_in(6)).then(|| vec![random.bits() as u8; random.below(80) as usize]);
                builder.append(NOW, Some(&key), value.as_deref(), []).expect("small");
                all.insert(base + number, (key, value));
            }
            EntryBody::Batch(builder.build())
        };
        log.append(&[LogEntry { index: log.last_index().next(), term, body }], NOW).expect("appended");
    }
    settle(log);
}

fn compact(log: &mut Log, now: Timestamp) {
    let settled = Settled::new(log.high_watermark(), Vec::new());
    let limits = CompactionLimits { up_to: RaftIndex::new(u64::MAX), memory_bytes: 1 << 20, seed: 3, now };
    let Some(mut pass) = log.begin_compaction(settled, limits) else { return };
    loop {
        let step = pass.step(10_000).expect("the copy resumes");
        log.compacted(&mut pass);
        if step.is_done {
            return;
        }
    }
}

fn read_all(log: &mut Log) -> Records {
    read(log, |_| true)
}

fn read(log: &mut Log, wanted: impl Fn(&Record) -> bool) -> Records {
    let mut found = Records::new();
    let mut at = log.log_start();
    while at < log.high_watermark() {
        let mut bytes = match log.read(at, 4_000).expect("in range") {
            Read::Bytes(bytes) => bytes,
            Read::Ticket(ticket) => ticket.run().expect("read"),
            Read::Archived(read) => panic!("no segment is offloaded: {read:?}"),
        };
        bytes.verify().expect("right");
        for batch in bytes.chunks.iter().flat_map(|chunk| flowstone_protocol::batch::split_batches(chunk.clone())) {
            let (header, batch) = batch.expect("whole");
            if header.attributes.is_control() {
                continue;
            }
            for record in records(batch, 1 << 20).expect("a batch") {
                let record = record.expect("a record");
                if !wanted(&record) {
                    continue;
                }
                let (key, value) = (record.key.expect("keyed").to_vec(), record.value.map(|value| value.to_vec()));
                assert!(found.insert(record.offset.get(), (key, value)).is_none());
            }
        }
        at = bytes.next;
    }
    found
}

/// Returns the log's records that have a key. This leaves out the keyless records that the test helper [`source::trim`]
/// writes.
fn keyed(log: &mut Log) -> Records {
    read(log, |record| record.key.is_some())
}

/// Returns the last value of each key, as a consumer sees it after reading the whole log.
fn view(records: &Records) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut view = BTreeMap::new();
    for (key, value) in records.values() {
        match value {
            Some(value) => view.insert(key.clone(), value.clone()),
            None => view.remove(key),
        };
    }
    view
}

fn compacted_source(seed: u64, all: &mut Records) -> (SimDisk, Log, Random) {
    let mut random = Random::from_seed(seed);
    source::choose_format(seed);
    let (sim, mut log) = created(1, 3_000);
    log.set_config(config(Duration::from_secs(60)));
    write(&mut log, &mut random, 120, all);
    source::checkpoint(&mut log);
    compact(&mut log, NOW);
    assert!(log.first_offset() > log.local_start().0, "something is cleaned");
    (sim, log, random)
}

/// Plays the sender of a snapshot transfer: reads each offset range that the receiver `install` asks for from `log`,
/// and passes it on in chunks. Before each chunk, calls the closure `between` with the log and the chunk's number.
fn copy(log: &mut Log, install: &mut Install, mut between: impl FnMut(&mut Log, u64)) -> Result<(), StorageError> {
    let mut piece = 0;
    while let Some((from, to)) = install.wanted_offsets() {
        between(log, piece);
        piece += 1;
        let range = log.offset_range(from, to, 500).expect("held").run().expect("read");
        assert!(range.next > from);
        install.append_offsets(range.bytes, range.cleanness)?;
    }
    Ok(())
}

fn begin(log: &Log, sim: &SimDisk) -> Install {
    let (_, path) = log.newest_checkpoint_file();
    let dir = Path::new(DIR);
    let bytes = checkpoint::read_file(&sim.shared(), &path).expect("a checkpoint");
    let target = SimDisk::new(9);
    let config = config(Duration::from_secs(60));
    Install::begin_by_offset(&target.shared(), dir, identity(2), &bytes, log.local_start(), config).expect("begun")
}

#[test]
fn copy_continues_while_source_is_compacted() {
    for seed in 0..20 {
        let mut all = Records::new();
        let (sim, mut log, mut random) = compacted_source(seed, &mut all);
        let (checkpoint, path) = log.newest_checkpoint_file();
        let (applied, end) = (checkpoint.applied, checkpoint.end_offset_at_applied);
        let bytes = checkpoint::read_file(&sim.shared(), &path).expect("a checkpoint");
        let target = SimDisk::new(seed);
        let dir = Path::new(DIR);
        let settings = config(Duration::from_secs(60));
        let start = log.local_start();
        let disk = target.shared();
        let begun = Install::begin_by_offset(&disk, dir, identity(2), &bytes, start, settings.clone());
        let mut install = begun.expect("begun");
        copy(&mut log, &mut install, |log, piece| {
            if piece % 4 == 3 {
                write(log, &mut random, 20, &mut all);
                source::checkpoint(log);
                compact(log, NOW);
            }
        })
        .expect("copied");
        assert!(install.has_all());
        install.finish().expect("in place");
        let mut copied = Log::open(disk, dir, settings, RaftIndex::new(1), NOW).expect("opens");
        assert_eq!((copied.checkpoint().applied, copied.first_index()), (applied, applied.next()));
        assert_eq!((copied.high_watermark(), copied.first_offset()), (end, end));
        let found = read_all(&mut copied);
        for (offset, record) in &found {
            assert_eq!(all.get(offset), Some(record), "offset {offset}");
        }
        // The rest is copied as entries. After that, both logs must have the same records.
        let mut whole = found;
        whole.extend(read_all(&mut log).range(end.get()..).map(|(offset, record)| (*offset, record.clone())));
        assert_eq!(view(&whole), view(&all), "seed {seed}");
        // It must be possible to compact the copy like any other log.
        compact(&mut copied, NOW);
        for (offset, record) in &read_all(&mut copied) {
            assert_eq!(all.get(offset), Some(record), "offset {offset}");
        }
    }
}

#[test]
fn log_with_segments_of_a_queues_entries_is_copied_and_repaired_by_offset() {
    for seed in 0..8 {
        let filled = |replica, all: &mut Records| {
            source::choose_format(seed);
            let (mut random, (sim, mut log)) = (Random::from_seed(seed), created(replica, 3_000));
            log.set_config(config(Duration::from_secs(60)));
            for _ in 0..3 {
                write(&mut log, &mut random, 40, all);
                source::append_deliveries(&mut log, 150);
            }
            settle(&mut log);
            source::checkpoint(&mut log);
            (sim, log)
        };
        let mut all = Records::new();
        let (sim, mut log) = filled(1, &mut all);
        if seed % 2 == 0 {
            compact(&mut log, NOW);
        }
        let bytes = checkpoint::read_file(&sim.shared(), &log.newest_checkpoint_file().1).expect("a checkpoint");
        let (disk, dir, settings) = (SimDisk::new(seed).shared(), Path::new(DIR), config(Duration::from_secs(60)));
        let begun = Install::begin_by_offset(&disk, dir, identity(2), &bytes, log.local_start(), settings.clone());
        let mut install = begun.expect("begun");
        copy(&mut log, &mut install, |_, _| {}).expect("copied");
        install.finish().expect("in place");
        let mut copied = Log::open(disk, dir, settings.clone(), RaftIndex::new(1), NOW).expect("opens");
        assert_eq!(view(&read_all(&mut copied)), view(&all), "seed {seed}");

        // The last sealed segment has only entries.
        let (sim, mut damaged) = filled(3, &mut Records::new());
        let files = segments(&sim, false);
        let rotten = damage_segment(&sim, &damaged, &files[files.len() - 2]);
        let mut repair = damaged.copy_all_to(rotten.segment, Offset::ZERO).expect("begun");
        give(&log, &mut repair).expect("taken");
        damaged.copied(&mut repair);
        drop((repair, damaged));
        sim.restart(Crash::Power);
        let mut repaired = Log::open(sim.shared(), dir, settings, RaftIndex::new(1), NOW).expect("opens");
        assert!(repaired.first_index() > rotten.last_index);
        assert_eq!(view(&read_all(&mut repaired)), view(&all), "seed {seed}");
    }
}

#[test]
fn copy_for_state_that_forgot_aborts_needs_source_that_is_compacted_that_far() {
    let (sim, mut log, _) = compacted_source(1, &mut Records::new());
    let bytes = checkpoint::read_file(&sim.shared(), &log.newest_checkpoint_file().1).expect("a checkpoint");
    let (clean_to, start) = (log.clean_to(), log.local_start());
    let (disk, dir, settings) = (SimDisk::new(1).shared(), Path::new(DIR), config(Duration::from_secs(60)));
    let begin = |forgotten_to| {
        let install = Install::begin_by_offset(&disk, dir, identity(2), &bytes, start, settings.clone());
        install.expect("begun").with_sources_clean_to(forgotten_to)
    };
    for (forgotten_to, is_served) in [(clean_to.next(), false), (clean_to, true)] {
        let held = begin(forgotten_to).held_offsets().expect("by offset");
        assert_eq!(log.is_compatible_with(held, start.0, clean_to), is_served, "{forgotten_to}");
    }
    let mut install = begin(clean_to);
    copy(&mut log, &mut install, |_, _| {}).expect("copied");
    install.finish().expect("in place");
    let copied = Log::open(Arc::clone(&disk), dir, settings.clone(), RaftIndex::new(1), NOW).expect("opens");
    assert_eq!(copied.cleanness().dropped_to, clean_to);

    let rotten = rot(&sim, &log);
    let repair = log.copy_all_to(rotten.segment, start.0).expect("begun").with_sources_clean_to(clean_to.next());
    assert!(!copied.is_compatible_with(repair.held(), start.0, clean_to));
}

#[test]
fn killed_copy_continues_after_flushed_part() {
    let mut resumed = 0;
    for seed in 0..60 {
        let mut all = Records::new();
        let (sim, mut log, mut random) = compacted_source(seed % 6, &mut all);
        let expected = read_all(&mut log);
        let (checkpoint, path) = log.newest_checkpoint_file();
        let end = checkpoint.end_offset_at_applied;
        let bytes = checkpoint::read_file(&sim.shared(), &path).expect("a checkpoint");
        let target = SimDisk::new(seed);
        let (disk, dir) = (target.shared(), Path::new(DIR));
        let settings = config(Duration::from_secs(60));
        let crash = if seed % 2 == 0 { Crash::Power } else { Crash::Process };
        for life in 0_u64.. {
            if life < 8 {
                target.crash_after(random.below(80));
            }
            let mut go_on = || -> Result<bool, StorageError> {
                if Log::exists(&disk, dir).unwrap_or(false) {
                    return Ok(true);
                }
                let install = match Install::resume(&disk, dir, settings.clone())? {
                    Some(install) => {
                        resumed += u64::from(install.size_bytes() > 0);
                        Some(install)
                    }
                    None if Log::exists(&disk, dir).unwrap_or(false) => None,
                    None => Some(Install::begin_by_offset(
                        &disk,
                        dir,
                        identity(2),
                        &bytes,
                        log.local_start(),
                        settings.clone(),
                    )?),
                };
                let Some(mut install) = install else { return Ok(true) };
                copy(&mut log, &mut install, |_, _| {})?;
                install.finish()?;
                Ok(true)
            };
            let done = go_on();
            let is_crashed = target.is_crashed();
            assert!(done.is_ok() || is_crashed, "{done:?}");
            target.cancel_crash();
            if done.is_ok() && !is_crashed {
                break;
            }
            target.restart(crash);
        }
        let mut copied = Log::open(Arc::clone(&disk), dir, settings, RaftIndex::new(1), NOW).expect("opens");
        let expected: Records = expected.range(..end.get()).map(|(offset, it)| (*offset, it.clone())).collect();
        assert_eq!(read_all(&mut copied), expected, "seed {seed}");
    }
    assert!(resumed > 10, "{resumed} copies resumed after copied data");
}

#[test]
fn wrong_or_damaged_offset_ranges_are_refused() {
    let mut all = Records::new();
    let (sim, log, _) = compacted_source(5, &mut all);
    let mut install = begin(&log, &sim);
    let (from, to) = install.wanted_offsets().expect("wanted");
    let range = log.offset_range(from, to, 2_000).expect("held").run().expect("read");
    let mut damaged = range.bytes.to_vec();
    let last = damaged.len() - 1;
    damaged[last] ^= 1;
    for wrong in [Bytes::from(damaged), range.bytes.slice(..range.bytes.len() - 1)] {
        assert!(matches!(install.append_offsets(wrong, range.cleanness), Err(StorageError::Refused { .. })));
        assert_eq!(install.wanted_offsets(), Some((from, to)));
    }
    let later = log.offset_range(range.next, to, 2_000).expect("held").run().expect("read");
    assert!(matches!(install.append_offsets(later.bytes, later.cleanness), Err(StorageError::Refused { .. })));
    install.append_offsets(range.bytes, range.cleanness).expect("the requested range");
    assert_eq!(install.wanted_offsets(), Some((range.next, to)));
}

/// How far compaction has progressed on the less compacted of a test's two replicas: it has never run, has run once
/// after half of the records were written, or has run once after all of them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Slow {
    Never,
    Half,
    Once,
}

/// Returns two replicas of the same log, and the records that were written to it. Compaction has already removed the
/// tombstones on the first replica, but has made less progress on the second. `how` says how much progress.
fn fast_and_slow(seed: u64, how: Slow) -> (SimDisk, Log, SimDisk, Log, Records) {
    let mut all = Records::new();
    let (fast_sim, mut fast, _) = compacted_source(seed, &mut all);
    // The second compaction pass has nothing to clean, but it removes the replaced files.
    for _ in 0..2 {
        compact(&mut fast, NOW.after(Duration::from_secs(61)));
    }
    let (slow_sim, mut slow) = created(3, 3_000);
    slow.set_config(config(Duration::from_secs(60)));
    let mut random = Random::from_seed(seed);
    write(&mut slow, &mut random, 60, &mut Records::new());
    source::checkpoint(&mut slow);
    if how == Slow::Half {
        compact(&mut slow, NOW);
    }
    write(&mut slow, &mut random, 60, &mut Records::new());
    source::checkpoint(&mut slow);
    if how == Slow::Once {
        compact(&mut slow, NOW);
    }
    slow.remove_replaced();
    (fast_sim, fast, slow_sim, slow, all)
}

/// Asserts that the compacted part of `log` has no tombstone left, and returns whether any was removed for its age. The
/// records of some seeds have none that is the last of its key.
fn has_dropped_tombstones(log: &mut Log) -> bool {
    let clean_to = log.clean_to().get();
    assert!(keyed(log).range(..clean_to).all(|(_, (_, value))| value.is_some()), "tombstones were removed");
    log.cleanness().dropped_to > Offset::ZERO
}

#[test]
fn sources_before_and_after_tombstone_removal_are_not_combined() {
    let (mut refused, mut whole) = (0, 0);
    for seed in 0..60 {
        let (fast_sim, mut fast, _slow_sim, mut slow, all) =
            fast_and_slow(seed, if seed % 2 == 0 { Slow::Never } else { Slow::Once });
        if !has_dropped_tombstones(&mut fast) {
            continue;
        }
        let (checkpoint, path) = fast.newest_checkpoint_file();
        let end = checkpoint.end_offset_at_applied;
        let bytes = checkpoint::read_file(&fast_sim.shared(), &path).expect("a checkpoint");
        let expected =
            view(&read_all(&mut slow).range(..end.get()).map(|(at, record)| (*at, record.clone())).collect());
        let target = SimDisk::new(seed);
        let (disk, dir, settings) = (target.shared(), Path::new(DIR), config(Duration::from_secs(60)));
        let begun = Install::begin_by_offset(&disk, dir, identity(2), &bytes, slow.local_start(), settings.clone());
        let mut install = begun.expect("begun");
        let (mut random, mut is_refused) = (Random::from_seed(seed), false);
        while let Some((from, to)) = install.wanted_offsets() {
            let source = if random.one_in(2) { &fast } else { &slow };
            let held = install.held_offsets().expect("by offset");
            is_refused = !source.is_compatible_with(held, from, to);
            if is_refused {
                break;
            }
            let range = source.offset_range(from, to, 500).expect("held").run().expect("read");
            install.append_offsets(range.bytes, range.cleanness).expect("taken");
        }
        if is_refused {
            refused += 1;
            continue;
        }
        whole += 1;
        install.finish().expect("in place");
        let mut copied = Log::open(disk, dir, settings, RaftIndex::new(1), NOW).expect("opens");
        assert_eq!(view(&read_all(&mut copied)), expected, "seed {seed}");
        // Later compaction must not change the last value of any key.
        for later in [0, 61, 200, 300] {
            compact(&mut copied, NOW.after(Duration::from_secs(later)));
            assert_eq!(view(&read_all(&mut copied)), expected, "seed {seed}");
        }
        assert!(all.len() > read_all(&mut fast).len());
    }
    assert!(refused >= 10 && whole >= 10, "{refused} were refused, {whole} completed");
}

#[test]
fn copied_tombstone_is_kept_until_a_pass_has_seen_it() {
    let mut dropped = 0;
    for seed in 0..20 {
        let mut all = Records::new();
        let (sim, log, _) = compacted_source(seed, &mut all);
        let (_slow_sim, mut slow) = created(3, 3_000);
        write(&mut slow, &mut Random::from_seed(seed), 120, &mut Records::new());
        let expected = view(&read_all(&mut slow));
        let (_, path) = log.newest_checkpoint_file();
        let bytes = checkpoint::read_file(&sim.shared(), &path).expect("a checkpoint");
        let (target, dir, settings) = (SimDisk::new(4), Path::new(DIR), config(Duration::from_secs(60)));
        let disk = target.shared();
        let begun = Install::begin_by_offset(&disk, dir, identity(2), &bytes, log.local_start(), settings.clone());
        let mut install = begun.expect("begun");
        // The copy gets the deleted records from a replica that was never compacted. It gets the tombstones from one
        // that was, with the time from which on they may be removed.
        while let Some((from, to)) = install.wanted_offsets() {
            let source = if from.get() < to.get() / 2 { &slow } else { &log };
            assert!(source.is_compatible_with(install.held_offsets().expect("by offset"), from, to));
            let range = source.offset_range(from, to, 500).expect("held").run().expect("read");
            install.append_offsets(range.bytes, range.cleanness).expect("taken");
        }
        install.finish().expect("in place");
        let mut copied = Log::open(disk, dir, settings, RaftIndex::new(1), NOW).expect("opens");
        for pass in [1, 2] {
            compact(&mut copied, NOW.after(Duration::from_secs(61 * pass)));
            let Cleanness { clean_to, dropped_to } = copied.cleanness();
            assert!(pass == 2 || dropped_to == Offset::ZERO, "seed {seed}");
            dropped += u64::from(dropped_to > Offset::ZERO);
            assert!(dropped_to <= clean_to);
            let end = copied.high_watermark();
            assert!(end <= slow.high_watermark());
            if end == slow.high_watermark() {
                assert_eq!(view(&read_all(&mut copied)), expected);
            }
        }
    }
    assert!(dropped > 5, "tombstones were removed in {dropped} cases");
}

#[test]
fn damaged_segment_waits_for_source_that_is_clean_enough() {
    let (mut refused, mut given) = (0, 0);
    for seed in 0..24 {
        let (sim, mut log, _slow_sim, mut slow, _) =
            fast_and_slow(seed, if seed % 2 == 0 { Slow::Half } else { Slow::Once });
        let expected = view(&read_all(&mut log));
        let rotten = rot(&sim, &log);
        let mut copy = log.copy_segment(rotten.segment).expect("begun");
        while let Some((from, to)) = copy.wanted() {
            if !slow.is_compatible_with(copy.held(), from, to) {
                // The source can be used once its log is compacted as far as the copy.
                assert_eq!(seed % 2, 0, "the copy is compacted equally far");
                refused += 1;
                slow.want_clean_to(copy.held().dropped_to);
                // The request alone must make a compaction pass due.
                let settings = slow.config().clone();
                let alone = settings.compaction.map(|it| CompactionConfig { dirty_per_mille_min: 1_000, ..it });
                slow.set_config(LogConfig { compaction: alone, ..settings });
                compact(&mut slow, NOW);
                assert!(slow.is_compatible_with(copy.held(), from, to));
            }
            let range = slow.offset_range(from, to, 700).expect("held").run().expect("read");
            copy.append(range.bytes, range.cleanness).expect("taken");
            given += 1;
        }
        log.copied(&mut copy);
        drop(copy);
        assert_eq!(view(&read_all(&mut log)), expected, "seed {seed}");
        let Cleanness { clean_to, dropped_to } = log.cleanness();
        assert!(dropped_to <= clean_to);
        compact(&mut log, NOW.after(Duration::from_secs(62)));
        assert_eq!(view(&read_all(&mut log)), expected, "seed {seed}");
    }
    assert!(refused >= 6 && given >= 24, "{refused} refused, {given} given");
}

/// Returns the file names of the compacted segments if `are_cleaned` is set, otherwise of the uncompacted ones. Oldest
/// first.
fn segments(sim: &SimDisk, are_cleaned: bool) -> Vec<String> {
    let names = sim.shared().read_dir(Path::new(DIR)).expect("a folder");
    let is_one = |name: &String| name.ends_with(".log") && (name.matches('-').count() == 2) == are_cleaned;
    let mut names: Vec<_> = names.into_iter().filter(is_one).collect();
    names.sort_unstable();
    names
}

/// Damages the log's first compacted segment. Returns the damaged range as the log's integrity check (scrub) reports
/// it.
fn rot(sim: &SimDisk, log: &Log) -> DamagedRange {
    damage_segment(sim, log, &segments(sim, true)[0])
}

/// Flips a bit in a sealed segment. Returns the damaged range that the log's integrity check (scrub) then reports.
fn damage_segment(sim: &SimDisk, log: &Log, file: &str) -> DamagedRange {
    let path = Path::new(DIR).join(file);
    let bytes = sim.bytes(&path).expect("there").len() as u64;
    sim.flip_bit(&path, 200.min(bytes - 1), 3);
    let mut position = flowstone_storage::ScrubPosition::START;
    loop {
        let scrubbed = log.scrub_job(position, 1 << 20).expect("sealed").run().expect("read");
        if let Some(rotten) = scrubbed.rotten {
            assert_eq!(rotten.segment.log_file(), file);
            return rotten;
        }
        position = scrubbed.next.expect("the damage is found");
    }
}

/// Supplies the data that `copy`, the repair of a damaged log, still needs. Reads each missing offset range from the
/// intact log `source`, and appends the range to `copy`.
fn give(source: &Log, copy: &mut OffsetCopy) -> Result<(), StorageError> {
    while let Some((from, to)) = copy.wanted() {
        assert!(source.is_compatible_with(copy.held(), from, to), "no old data is left");
        let range = source.offset_range(from, to, 700).expect("held").run().expect("read");
        copy.append(range.bytes, range.cleanness)?;
    }
    Ok(())
}

#[test]
fn damaged_entries_compacted_elsewhere_are_replaced_by_offset_copy() {
    let mut went = 0;
    for seed in 0..40 {
        // The damaged log itself was not compacted, or only half of it.
        let how = [Slow::Never, Slow::Half][seed as usize % 2];
        let (_fast_sim, mut fast, sim, mut log, all) = fast_and_slow(seed, how);
        if !has_dropped_tombstones(&mut fast) {
            continue;
        }
        let entries = segments(&sim, false);
        // The last segment is not sealed, so it is not damaged.
        let rotten = damage_segment(&sim, &log, &entries[seed as usize % (entries.len() - 1)]);
        assert!(rotten.first_index < fast.first_index(), "no replica has the original entries");
        let mut copy = log.copy_all_to(rotten.segment, fast.local_start().0).expect("begun");
        assert_eq!(log.copy_all_to(rotten.segment, Offset::ZERO).err(), Some(NoRepair::Busy));
        let before = log.first_index();
        give(&fast, &mut copy).expect("taken");
        log.copied(&mut copy);
        drop(copy);
        assert!(log.first_index() > rotten.last_index && log.first_index() > before);
        assert_eq!(log.copy_all_to(rotten.segment, Offset::ZERO).err(), Some(NoRepair::Gone));
        assert_eq!(view(&read_all(&mut log)), view(&all), "seed {seed}");
        // It must be possible to compact and open the log like any other.
        for later in [0, 61, 200, 300] {
            compact(&mut log, NOW.after(Duration::from_secs(later)));
            assert_eq!(view(&read_all(&mut log)), view(&all), "seed {seed}");
        }
        went += u64::from(log.cleanness().dropped_to > Offset::ZERO);
        drop(log);
        sim.restart(Crash::Power);
        let opened = Log::open(sim.shared(), Path::new(DIR), config(Duration::from_secs(60)), RaftIndex::new(1), NOW);
        let mut log = opened.expect("opens");
        assert_eq!(view(&read_all(&mut log)), view(&all), "seed {seed}");
        assert!(!segments(&sim, true).is_empty() && read_all(&mut log).len() < all.len(), "it is cleaned");
    }
    assert!(went > 10, "tombstones were removed from {went} logs");
}

#[test]
fn power_failure_during_offset_copy_leaves_old_or_new_segments() {
    let (mut old, mut new) = (0, 0);
    for run in 0..80 {
        let (_fast_sim, fast, sim, mut log, all) = fast_and_slow(run % 4, Slow::Half);
        let (flushed, first) = (log.flushed_index(), log.first_index());
        let entries = segments(&sim, false);
        let rotten = damage_segment(&sim, &log, &entries[1]);
        // Reverts the damage, so that the old segment can be read as well.
        sim.flip_bit(&Path::new(DIR).join(&entries[1]), 200, 3);
        let mut copy = log.copy_all_to(rotten.segment, Offset::ZERO).expect("begun");
        sim.crash_after(run);
        if give(&fast, &mut copy).is_ok() {
            log.copied(&mut copy);
        }
        sim.cancel_crash();
        drop((copy, log));
        sim.restart(Crash::Power);
        let opened = Log::open(sim.shared(), Path::new(DIR), config(Duration::from_secs(60)), flushed, NOW);
        let mut log = opened.unwrap_or_else(|error| panic!("run {run}: {error}"));
        if log.first_index() > first {
            new += 1
        } else {
            old += 1
        }
        assert_eq!(view(&read_all(&mut log)), view(&all), "run {run}");
    }
    assert!(old > 10 && new > 10, "{old} had the old, {new} the new");
}

#[test]
fn segments_above_checkpoint_or_not_yet_trimmed_are_not_replaced() {
    let mut random = Random::from_seed(3);
    let (sim, mut log) = created(3, 3_000);
    log.set_config(config(Duration::from_secs(60)));
    write(&mut log, &mut random, 40, &mut Records::new());
    source::checkpoint(&mut log);
    write(&mut log, &mut random, 40, &mut Records::new());
    let entries = segments(&sim, false);
    let rotten = damage_segment(&sim, &log, &entries[entries.len() - 2]);
    assert_eq!(log.copy_all_to(rotten.segment, Offset::ZERO).err(), Some(NoRepair::NoCheckpoint));
    source::checkpoint(&mut log);
    assert_eq!(log.copy_all_to(rotten.segment, Offset::new(1)).err(), Some(NoRepair::NotTrimmed));
    assert!(log.copy_all_to(rotten.segment, Offset::ZERO).is_ok());
    // Another replica has deleted its records up to some batch, and its segments end at other offsets.
    let (_other_sim, mut other) = created(4, 1_000);
    let mut random = Random::from_seed(3);
    write(&mut other, &mut random, 40, &mut Records::new());
    write(&mut other, &mut random, 40, &mut Records::new());
    let log_start = Offset::new(log.high_watermark().get() / 2);
    other.set_log_start(log_start);
    source::checkpoint(&mut other);
    other.delete_segments_below_checkpoint().expect("deleted");
    let start = other.local_start().0;
    assert!(start > log.local_start().0);
    assert_eq!(log.copy_all_to(rotten.segment, start).err(), Some(NoRepair::NotTrimmed));
    log.set_log_start(log_start);
    // Files are deleted only if they are below the log start of a checkpoint.
    assert_eq!(log.copy_all_to(rotten.segment, start).err(), Some(NoRepair::NoCheckpoint));
    for log in [&mut log, &mut other] {
        write(log, &mut Random::from_seed(9), 3, &mut Records::new());
        source::checkpoint(log);
    }
    let mut copy = log.copy_all_to(rotten.segment, start).expect("begun");
    give(&other, &mut copy).expect("taken");
    log.copied(&mut copy);
    drop(copy);
    assert_eq!(log.local_start().0, start);
    let expected = read_all(&mut other);
    assert_eq!(read_all(&mut log), expected);
    let flushed = log.flushed_index();
    drop(log);
    sim.restart(Crash::Power);
    let opened = Log::open(sim.shared(), Path::new(DIR), config(Duration::from_secs(60)), flushed, NOW);
    let mut log = opened.expect("opens");
    assert_eq!(log.local_start().0, start);
    assert_eq!(read_all(&mut log), expected);
}

#[test]
fn offset_copy_on_full_disk_leaves_log_and_files_unchanged() {
    let (mut before_it, mut within, mut whole) = (0, 0, 0);
    for run in 0..40 {
        let (_fast_sim, fast, sim, mut log, all) = fast_and_slow(run % 3, Slow::Half);
        let entries = segments(&sim, false);
        let rotten = damage_segment(&sim, &log, &entries[1]);
        let files = || {
            let mut files = sim.shared().read_dir(Path::new(DIR)).expect("a folder");
            files.sort_unstable();
            files
        };
        let before = files();
        let mut copy = log.copy_all_to(rotten.segment, Offset::ZERO).expect("begun");
        if run % 2 == 0 {
            // The check for disk space succeeds, and the disk fills up later.
            let (from, to) = copy.wanted().expect("all");
            let range = fast.offset_range(from, to, 700).expect("held").run().expect("read");
            copy.append(range.bytes, range.cleanness).expect("taken");
        }
        sim.set_bytes_max(Some(sim.used_bytes() + run * 400));
        match give(&fast, &mut copy) {
            Ok(()) => {
                whole += 1;
                log.copied(&mut copy);
            }
            Err(error) => {
                assert!(error.is_disk_full(), "{error}");
                sim.set_bytes_max(None);
                // If the copy was refused before any data was written, it can continue.
                if matches!(error, StorageError::DiskFull { .. }) {
                    before_it += 1;
                } else {
                    within += 1;
                    drop(copy);
                    // If the disk has filled up at the new list of segments, those that it may name have to stay.
                    let (lists, others): (Vec<_>, Vec<_>) = files().into_iter().partition(|it| it == "compacted.new");
                    let is_kept = |name: &String| lists.is_empty() || before.contains(name);
                    assert_eq!(others.into_iter().filter(is_kept).collect::<Vec<_>>(), before, "run {run}");
                    copy = log.copy_all_to(rotten.segment, Offset::ZERO).expect("begun");
                }
                give(&fast, &mut copy).expect("there is disk space");
                log.copied(&mut copy);
            }
        }
        drop(copy);
        assert_eq!(view(&read_all(&mut log)), view(&all), "run {run}");
        // A copy that is dropped leaves no files either.
        let before = files();
        let newest = segments(&sim, false);
        let Some(sealed) = newest.len().checked_sub(2).map(|at| &newest[at]) else { continue };
        sim.set_bytes_max(None);
        let rotten = damage_segment(&sim, &log, sealed);
        let mut copy = log.copy_all_to(rotten.segment, Offset::ZERO).expect("begun");
        for _ in 0..run {
            let Some((from, to)) = copy.wanted() else { break };
            let range = fast.offset_range(from, to, 700).expect("held").run().expect("read");
            if range.next == to {
                break;
            }
            copy.append(range.bytes, range.cleanness).expect("taken");
        }
        drop(copy);
        assert_eq!(files(), before, "run {run}");
    }
    assert!(
        before_it > 1 && within > 2 && whole > 5,
        "{before_it} and {within} ran out of disk space, {whole} completed"
    );
}

#[test]
fn records_deleted_during_offset_copy_do_not_return() {
    for (seed, share) in [(1, 4), (2, 2), (3, 1)] {
        let (_fast_sim, fast, sim, mut log, all) = fast_and_slow(seed, Slow::Half);
        let entries = segments(&sim, false);
        let rotten = damage_segment(&sim, &log, &entries[entries.len() - 2]);
        let mut copy = log.copy_all_to(rotten.segment, Offset::ZERO).expect("begun");
        give(&fast, &mut copy).expect("taken");
        // Deletes some records of the replaced range, or all of them.
        let log_start = Offset::new(log.high_watermark().get() / share);
        source::trim(&mut log, log_start);
        log.copied(&mut copy);
        drop(copy);
        let expected: Records = all.range(log_start.get()..).map(|(offset, it)| (*offset, it.clone())).collect();
        let records: Records = keyed(&mut log).range(log_start.get()..).map(|(at, it)| (*at, it.clone())).collect();
        assert_eq!(view(&records), view(&expected), "seed {seed}");
        let flushed = log.flushed_index();
        drop(log);
        sim.restart(Crash::Power);
        let opened = Log::open(sim.shared(), Path::new(DIR), config(Duration::from_secs(60)), flushed, NOW);
        let mut log = opened.expect("opens");
        let records: Records = keyed(&mut log).range(log_start.get()..).map(|(at, it)| (*at, it.clone())).collect();
        assert_eq!(view(&records), view(&expected), "seed {seed}");
    }
}

#[test]
fn install_on_full_disk_continues_when_space_is_free() {
    let (mut before, mut within) = (0, 0);
    for run in 0..40 {
        let mut all = Records::new();
        let (sim, mut log, _) = compacted_source(run % 5, &mut all);
        let expected = read_all(&mut log);
        let (checkpoint, path) = log.newest_checkpoint_file();
        let end = checkpoint.end_offset_at_applied;
        let bytes = checkpoint::read_file(&sim.shared(), &path).expect("a checkpoint");
        let (target, dir, settings) = (SimDisk::new(run), Path::new(DIR), config(Duration::from_secs(60)));
        let disk = target.shared();
        let begin = || {
            Install::begin_by_offset(&disk, dir, identity(2), &bytes, log.local_start(), settings.clone())
                .expect("begun")
        };
        let mut install = begin();
        target.set_bytes_max(Some(target.used_bytes() + run * 240));
        loop {
            let copied = (|| {
                while let Some((from, to)) = install.wanted_offsets() {
                    let range = log.offset_range(from, to, 500).expect("held").run().expect("read");
                    install.append_offsets(range.bytes, range.cleanness)?;
                }
                Ok(())
            })();
            let Err(error) = copied else { break };
            let error: StorageError = error;
            assert!(error.is_disk_full(), "{error}");
            target.set_bytes_max(None);
            // If the batches were refused before any data was written, the install can continue.
            if matches!(error, StorageError::DiskFull { .. }) {
                before += 1;
                continue;
            }
            within += 1;
            drop(install);
            install = Install::resume(&disk, dir, settings.clone()).expect("it is looked for").unwrap_or_else(begin);
        }
        target.set_bytes_max(None);
        install.finish().expect("in place");
        let mut copied = Log::open(Arc::clone(&disk), dir, settings, RaftIndex::new(1), NOW).expect("opens");
        let expected: Records = expected.range(..end.get()).map(|(offset, it)| (*offset, it.clone())).collect();
        assert_eq!(read_all(&mut copied), expected, "run {run}");
    }
    assert!(before > 5 && within > 5, "{before} were refused before, {within} failed within");
}

#[test]
fn copy_with_more_batches_than_entries_is_refused() {
    let (mut too_many, mut fit) = (0, 0);
    for seed in 0..20 {
        let mut all = Records::new();
        let (sim, mut log, _) = compacted_source(seed, &mut all);
        let expected = view(&read_all(&mut log));
        let (_, path) = log.newest_checkpoint_file();
        let bytes = checkpoint::read_file(&sim.shared(), &path).expect("a checkpoint");
        let (target, dir) = (SimDisk::new(seed), Path::new(DIR));
        // Each segment of a copy uses as many Raft indexes as it has batches.
        let settings = LogConfig { segment_bytes: 1_000, ..config(Duration::from_secs(60)) };
        let disk = target.shared();
        let begun = Install::begin_by_offset(&disk, dir, identity(2), &bytes, log.local_start(), settings.clone());
        let mut install = begun.expect("begun");
        copy(&mut log, &mut install, |_, _| {}).expect("copied");
        install.finish().expect("in place");
        let mut copied = Log::open(Arc::clone(&disk), dir, settings, RaftIndex::new(1), NOW).expect("opens");
        // Another replica, which was never compacted.
        let (_other_sim, mut other) = created(3, 3_000);
        write(&mut other, &mut Random::from_seed(seed), 120, &mut Records::new());
        let rotten = rot(&target, &copied);
        let mut part = copied.copy_segment(rotten.segment).expect("begun");
        match give(&other, &mut part) {
            Ok(()) => fit += 1,
            Err(error) => {
                too_many += 1;
                assert!(matches!(error, StorageError::NotInstallable { .. }), "{error}");
                drop(part);
                part = copied.copy_all_to(rotten.segment, Offset::ZERO).expect("begun");
                give(&other, &mut part).expect("taken");
            }
        }
        copied.copied(&mut part);
        drop(part);
        assert_eq!(view(&read_all(&mut copied)), expected, "seed {seed}");
    }
    assert!(too_many > 0, "{too_many} had too many batches, {fit} fitted");
}

/// Runs one compaction pass to its end. Stops at the first error and returns it.
fn try_compact(log: &mut Log) -> Result<(), StorageError> {
    let settled = Settled::new(log.high_watermark(), Vec::new());
    let limits = CompactionLimits { up_to: RaftIndex::new(u64::MAX), memory_bytes: 1 << 20, seed: 3, now: NOW };
    let Some(mut pass) = log.begin_compaction(settled, limits) else { return Ok(()) };
    loop {
        let step = pass.step(10_000)?;
        log.compacted(&mut pass);
        if step.is_done {
            return Ok(());
        }
    }
}

#[test]
fn cleaned_segments_are_durable_before_file_that_lists_them() {
    for seed in 0..120 {
        let mut all = Records::new();
        let (sim, mut log) = created(seed, 3_000);
        log.set_config(config(Duration::from_secs(60)));
        write(&mut log, &mut Random::from_seed(4), 60, &mut all);
        source::checkpoint(&mut log);
        let (flushed, expected) = (log.flushed_index(), view(&read_all(&mut log)));
        // Lets the second flush of the directory fail, which follows the renaming of `compacted`.
        sim.fail(Operation::SyncDir, 1);
        try_compact(&mut log).expect_err("the folder is not flushed");
        sim.cancel_faults();
        drop(log);
        sim.restart(Crash::Power);
        let opened = Log::open(sim.shared(), Path::new(DIR), config(Duration::from_secs(60)), flushed, NOW);
        let mut log = opened.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!(view(&read_all(&mut log)), expected, "seed {seed}");
    }
}

#[test]
fn segment_that_may_be_listed_on_disk_is_not_overwritten() {
    for run in 0..200 {
        let mut all = Records::new();
        let (sim, mut log) = created(run, 3_000);
        log.set_config(config(Duration::from_secs(60)));
        write(&mut log, &mut Random::from_seed(4), 60, &mut all);
        source::checkpoint(&mut log);
        let (flushed, expected) = (log.flushed_index(), view(&read_all(&mut log)));
        sim.fail(Operation::SyncDir, 1);
        try_compact(&mut log).expect_err("the folder is not flushed");
        sim.cancel_faults();
        assert_eq!(view(&read_all(&mut log)), expected, "run {run}");
        sim.crash_after(run % 40);
        let again = try_compact(&mut log);
        let crash = if sim.is_crashed() && run % 3 > 0 { Crash::Process } else { Crash::Power };
        assert!(again.is_ok() || sim.is_crashed(), "{again:?}");
        sim.cancel_crash();
        drop(log);
        sim.restart(crash);
        let opened = Log::open(sim.shared(), Path::new(DIR), config(Duration::from_secs(60)), flushed, NOW);
        let mut log = opened.unwrap_or_else(|error| panic!("run {run}: {error}"));
        assert_eq!(view(&read_all(&mut log)), expected, "run {run}");
    }
}

#[test]
fn log_with_cleaned_segments_and_missing_list_is_quarantined() {
    let mut all = Records::new();
    let (sim, mut log, _) = compacted_source(3, &mut all);
    let (expected, flushed) = (read_all(&mut log), log.flushed_index());
    // This compaction pass has nothing to clean, but it removes the replaced files.
    compact(&mut log, NOW);
    drop(log);
    let (disk, dir) = (sim.shared(), Path::new(DIR));
    let file = dir.join("compacted");
    let bytes = sim.bytes(&file).expect("it is there");
    disk.remove_file(&file).expect("removed");
    let opened = Log::open(sim.shared(), dir, config(Duration::from_secs(60)), flushed, NOW);
    assert!(matches!(opened, Err(OpenError::Quarantine { .. })), "{:?}", opened.map(|log| log.log_start()));
    // The failed opening has changed no file: with the missing file the log is complete again.
    let made = disk.open(&file, OpenMode::CreateNew).expect("made");
    made.write_at(&bytes, 0).expect("written");
    let opened = Log::open(sim.shared(), dir, config(Duration::from_secs(60)), flushed, NOW);
    assert_eq!(read_all(&mut opened.expect("opens")), expected);
}

#[test]
fn older_checkpoint_is_usable_after_deletion_of_cleaned_segments() {
    let mut all = Records::new();
    let (sim, mut log, mut random) = compacted_source(3, &mut all);
    let dir = Path::new(DIR);
    write(&mut log, &mut random, 10, &mut all);
    source::checkpoint(&mut log);
    let cleaned = |sim: &SimDisk| {
        let names = sim.shared().read_dir(dir).expect("a folder");
        names.iter().filter(|name| name.ends_with(".log") && name.matches('-').count() == 2).count()
    };
    let before = cleaned(&sim);
    assert!(before > 1, "{before} cleaned segments");
    // Moves the log start into the second segment.
    let first = first_segment_end(&log);
    log.set_log_start(first);
    write(&mut log, &mut random, 3, &mut all);
    let name = {
        source::checkpoint(&mut log);
        log.newest_checkpoint_file().1
    };
    assert_eq!(log.delete_segments_below_checkpoint().expect("removed"), 1);
    assert_eq!(cleaned(&sim), before - 1);
    let (expected, flushed) = (read_all(&mut log), log.flushed_index());
    drop(log);
    sim.flip_bit(&name, 60, 1);
    let opened = Log::open(sim.shared(), dir, config(Duration::from_secs(60)), RaftIndex::new(1), NOW);
    let mut log = opened.expect("opens from the one before");
    assert!(log.checkpoint().applied < flushed);
    log.commit_to(log.last_index());
    assert_eq!(read_all(&mut log), expected);
}

/// Returns the offset at which the log's first segment ends. The function finds it by reading a range from the start of
/// the log, since such a read stops at the end of a segment.
fn first_segment_end(log: &Log) -> Offset {
    let range = log.offset_range(log.local_start().0, log.high_watermark(), 1 << 20).expect("held");
    range.run().expect("read").next
}

#[test]
fn damaged_cleaned_segment_is_replaced_from_other_replica() {
    let mut all = Records::new();
    let (sim, mut log, _) = compacted_source(11, &mut all);
    let expected = read_all(&mut log);
    // Another replica, which was never compacted.
    let mut records = Records::new();
    let mut random = Random::from_seed(11);
    let (_other_sim, mut other) = created(3, 3_000);
    write(&mut other, &mut random, 120, &mut records);
    assert_eq!(records, all);
    let rotten = rot(&sim, &log);
    assert!(log.repair(&rotten).is_err(), "its batches are not Raft entries");
    let mut copy = log.copy_segment(rotten.segment).expect("begun");
    assert!(log.is_compacting(), "nothing else changes it meanwhile");
    while let Some((from, to)) = copy.wanted() {
        let range = other.offset_range(from, to, 700).expect("held").run().expect("read");
        copy.append(range.bytes, range.cleanness).expect("taken");
    }
    log.copied(&mut copy);
    drop(copy);
    assert_eq!(view(&read_all(&mut log)), view(&expected));
    // The segment has outdated records again, and the next compaction pass cleans it.
    assert!(log.clean_to() <= Offset::new(rotten.first_offset.get()));
    compact(&mut log, NOW);
    assert_eq!(view(&read_all(&mut log)), view(&expected));
    drop(log);
    sim.restart(Crash::Power);
    let opened = Log::open(sim.shared(), Path::new(DIR), config(Duration::from_secs(60)), RaftIndex::new(1), NOW);
    assert_eq!(view(&read_all(&mut opened.expect("opens"))), view(&expected));
}

#[test]
fn power_failure_during_compaction_leaves_old_or_new_segments() {
    let mut swapped = 0;
    for run in 0..240 {
        let mut all = Records::new();
        let (sim, mut log) = created(run, 3_000);
        log.set_config(config(Duration::from_secs(60)));
        write(&mut log, &mut Random::from_seed(4), 60, &mut all);
        source::checkpoint(&mut log);
        let flushed = log.flushed_index();
        let expected = view(&read_all(&mut log));
        let settled = Settled::new(log.high_watermark(), Vec::new());
        let limits = CompactionLimits { up_to: RaftIndex::new(u64::MAX), memory_bytes: 1 << 20, seed: 3, now: NOW };
        let mut pass = log.begin_compaction(settled, limits).expect("due");
        sim.crash_after(run % 60);
        while let Ok(step) = pass.step(10_000) {
            log.compacted(&mut pass);
            if step.is_done {
                break;
            }
        }
        sim.cancel_crash();
        drop((pass, log));
        sim.restart(Crash::Power);
        let opened = Log::open(sim.shared(), Path::new(DIR), config(Duration::from_secs(60)), flushed, NOW);
        let mut log = opened.unwrap_or_else(|error| panic!("run {run}: {error}"));
        swapped += u64::from(log.first_offset() > log.local_start().0);
        assert_eq!(view(&read_all(&mut log)), expected, "run {run}");
        for (offset, record) in &read_all(&mut log) {
            assert_eq!(all.get(offset), Some(record), "run {run}, offset {offset}");
        }
    }
    assert!((40..230).contains(&swapped), "{swapped} had new files");
}

#[test]
fn unknown_control_batch_is_not_treated_as_damage() {
    let mut all = Records::new();
    let (sim, mut log) = created(1, 3_000);
    log.set_config(config(Duration::from_secs(60)));
    write(&mut log, &mut Random::from_seed(4), 20, &mut all);
    let (index, term) = (log.last_index().next(), log.last_term());
    let payload = Bytes::from(vec![7; 20]);
    let body = EntryBody::Control { ctype: ControlType::ProducerExpiry, payload };
    log.append(&[LogEntry { index, term, body }], NOW).expect("appended");
    write(&mut log, &mut Random::from_seed(5), 60, &mut all);
    source::checkpoint(&mut log);
    // Key of a control record: its length, version 0, and the type.
    let known = [8, 0, 0, 0, ControlType::ProducerExpiry.id() as u8];
    let dir = Path::new(DIR);
    let mut changed = 0;
    for name in sim.shared().read_dir(dir).expect("a folder").iter().filter(|name| name.ends_with(".log")) {
        let mut bytes = sim.bytes(&dir.join(name)).expect("a file");
        let mut at = 0;
        while let Ok(header) = flowstone_protocol::BatchHeader::parse(&bytes[at..]) {
            let batch = &mut bytes[at..at + header.total_bytes()];
            at += header.total_bytes();
            if let Some(key) = batch.windows(5).position(|window| window == known)
                && header.attributes.is_control()
            {
                batch[key + 3..key + 5].copy_from_slice(&999_i16.to_be_bytes());
                let crc = flowstone_protocol::batch::crc_of(batch).to_be_bytes();
                batch[17..21].copy_from_slice(&crc);
                changed += 1;
            }
        }
        sim.set_bytes(&dir.join(name), bytes);
    }
    assert_eq!(changed, 1);
    let error = try_compact(&mut log).expect_err("a newer release may need it");
    assert!(matches!(error, StorageError::NewerBatch { ctype: 999, .. }), "{error}");
}
