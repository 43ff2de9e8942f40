//! Tests that a read or a scrub (integrity check) finds damage in segments, and that data from another replica
//! repairs the damage.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use flowstone_basics::random::Random;
use flowstone_protocol::RaftIndex;
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{
    DamagedRange, Log, LogConfig, NoRepair, Read, ReadError, ScrubPosition, Scrubbed, SimDisk, StorageError,
};

use crate::source::{self, DIR, append_some, batches, created, filled, open, range, trim};

/// Creates two replicas with the same log entries. Returns the first replica's disk, its log, and the second replica's
/// log. The first log has many small segments; the second has a single segment.
fn replicas(seed: u64) -> (SimDisk, Log, Log) {
    source::choose_format(seed);
    let (sim, log) = filled(1, 2_000, seed, 120);
    let (_peer_sim, peer) = filled(2, 1 << 20, seed, 120);
    assert_eq!(log.last_index(), peer.last_index());
    (sim, log, peer)
}

fn segments(sim: &SimDisk, suffix: &str) -> Vec<PathBuf> {
    let mut names = sim.shared().read_dir(Path::new(DIR)).expect("the folder");
    names.sort_unstable();
    names.into_iter().filter(|name| name.ends_with(suffix)).map(|name| Path::new(DIR).join(name)).collect()
}

/// Returns the path of the first sealed segment file that is larger than 1,700 bytes.
fn large_segment(sim: &SimDisk) -> PathBuf {
    let mut files = segments(sim, ".log");
    files.pop();
    files.into_iter().find(|path| sim.bytes(path).is_some_and(|bytes| bytes.len() > 1_700)).expect("a large one")
}

/// Checks all segments of the log for damage, in steps of about `max_bytes`. Returns the number of bytes
/// checked, and the damaged ranges.
fn scrub(log: &Log, max_bytes: u64) -> (u64, Vec<DamagedRange>) {
    let (mut bytes, mut rotten) = (0, Vec::new());
    let mut at = Some(ScrubPosition::START);
    while let Some(job) = at.and_then(|at| log.scrub_job(at, max_bytes)) {
        let found = job.run().expect("the disk is readable");
        assert!(found.bytes > 0 || found.rotten.is_some(), "scrubbing makes progress");
        assert!(found.rotten.is_some() || found.bytes < max_bytes + 3_000, "{} of {max_bytes}", found.bytes);
        bytes += found.bytes;
        rotten.extend(found.rotten);
        at = found.next;
    }
    (bytes, rotten)
}

/// Repairs the damaged range `rotten` with batches from the replica `peer`, in pieces of about `max_bytes`. Returns
/// false if the segment has further damage.
fn repair(log: &mut Log, peer: &Log, rotten: &DamagedRange, max_bytes: usize) -> Result<bool, StorageError> {
    let mut repair = log.repair(rotten).expect("to be repaired");
    while !repair.has_all() {
        let found = range(peer, repair.next_index(), rotten.last_index, max_bytes).expect("the peer has it");
        repair.append(found.bytes)?;
    }
    log.repaired(repair.finish())
}

/// Scrubs the log and repairs the damage, repeatedly, until a scrub finds none. Returns the number of scrubs that found
/// damage.
fn repair_all(log: &mut Log, peer: &Log) -> usize {
    for rounds in 0.. {
        let (_, rotten) = scrub(log, 1 << 20);
        if rotten.is_empty() {
            return rounds;
        }
        for run in rotten {
            repair(log, peer, &run, 700).expect("repaired");
        }
        assert!(rounds < 10, "still damaged");
    }
    unreachable!("the loop above ends")
}

/// Reads a log entry by its offset, as a consumer does. An entry that occupies no offset is read by its Raft index
/// instead.
fn read_at(log: &mut Log, index: RaftIndex) -> Result<(), ReadError> {
    let meta = log.entry_meta(index).expect("held");
    if meta.last_offset < meta.base_offset {
        return log.stored_batch(index).map(|_| ()).map_err(ReadError::from);
    }
    let offset = meta.base_offset;
    let mut bytes = match log.read(offset, 1)? {
        Read::Bytes(bytes) => bytes,
        Read::Ticket(ticket) => ticket.run()?,
        Read::Archived(read) => panic!("no segment is offloaded: {read:?}"),
    };
    bytes.verify()
}

fn check_same(log: &mut Log, peer: &mut Log) {
    let (first, last) = (log.first_index(), log.last_index());
    assert_eq!(batches(log, first, last), batches(peer, first, last));
    for index in first.get()..=last.get() {
        read_at(log, RaftIndex::new(index)).expect("readable");
    }
}

#[test]
fn scrub_round_reads_every_byte_once() {
    for max_bytes in [1, 1_000, 1 << 20] {
        let (sim, log) = filled(1, 20_000, 1, 400);
        assert!(segments(&sim, ".log").len() > 5, "several segments");
        assert_eq!(scrub(&log, max_bytes), (log.size_bytes(), Vec::new()), "{max_bytes} at a time");
    }
}

#[test]
fn active_segment_is_scrubbed_as_far_as_it_is_committed_and_flushed() {
    let (_sim, mut log) = filled(1, 1 << 20, 1, 40);
    let mut random = Random::from_seed(1);
    let committed = log.size_bytes();
    append_some(&mut log, &mut random, 10);
    log.flush().expect("flushed");
    assert_eq!(scrub(&log, 1_000), (committed, Vec::new()));
    let flushed = log.size_bytes();
    append_some(&mut log, &mut random, 10);
    log.commit_to(log.last_index());
    assert_eq!(scrub(&log, 1_000), (flushed, Vec::new()));
}

#[test]
fn pass_ends_although_the_log_grows_faster_than_it_is_read() {
    let (_sim, mut log) = filled(1, 20_000, 1, 40);
    let (mut random, mut at) = (Random::from_seed(1), Some(ScrubPosition::START));
    for _ in 0..log.last_index().get() {
        let Some(from) = at else { break };
        at = log.scrub_job(from, 1).expect("a batch is left").run().expect("the disk is readable").next;
        append_some(&mut log, &mut random, 2);
        source::settle(&mut log);
    }
    assert_eq!(at, None);
}

#[test]
fn noted_damage_is_recalled_until_it_is_repaired() {
    for segment_bytes in [2_000, 1 << 20] {
        let (sim, mut log) = filled(1, segment_bytes, 7, 60);
        let (_peer_sim, peer) = filled(2, 1 << 20, 7, 60);
        source::checkpoint(&mut log);
        let reopened = |log: Log| {
            let last = log.close().expect("closed");
            open(&sim.shared(), segment_bytes, last)
        };
        sim.flip_bit(&segments(&sim, ".log")[0], 30, 1);
        let job = log.scrub_job(ScrubPosition::START, 1 << 20).expect("committed").leaving_notes();
        let found = job.run().expect("the disk is readable").rotten.expect("rotten");
        let mut log = reopened(reopened(log));
        assert_eq!(log.recalled_damage(), std::slice::from_ref(&found));
        log.seal().expect("sealed");
        assert!(repair(&mut log, &peer, &found, 1 << 20).expect("repaired"));
        assert_eq!(reopened(log).recalled_damage(), []);
        assert!(segments(&sim, ".damage").is_empty());
    }
}

#[test]
fn missing_first_segment_is_still_known_after_a_checkpoint_and_a_restart() {
    let (sim, mut log) = filled(1, 2_000, 7, 60);
    let (disk, last) = (sim.shared(), log.last_index());
    assert!(!Log::begins_late(&disk, Path::new(DIR)).expect("read"));
    drop(log);
    disk.remove_file(&segments(&sim, ".log")[0]).expect("removed");
    assert!(Log::begins_late(&disk, Path::new(DIR)).expect("read"));
    log = open(&disk, 2_000, last);
    for is_accepted in [false, true] {
        if is_accepted {
            log.set_log_start(log.log_start());
        }
        append_some(&mut log, &mut Random::from_seed(1), 3);
        source::settle(&mut log);
        source::checkpoint(&mut log);
        let last = log.close().expect("closed");
        log = open(&disk, 2_000, last);
        assert_eq!(log.lacks_first_segments(), !is_accepted);
    }
}

#[test]
fn uncommitted_entries_are_not_scrubbed() {
    let (_sim, mut log) = created(1, 1_000);
    assert!(log.scrub_job(ScrubPosition::START, 1).is_none());
    append_some(&mut log, &mut Random::from_seed(1), 40);
    log.flush().expect("flushed");
    assert!(log.scrub_job(ScrubPosition::START, 1).is_none(), "nothing is committed");
    assert!(log.scrub_must_wait());
    assert!(log.scrub_job_at(flowstone_protocol::Offset::ZERO).is_none());
    log.commit_to(RaftIndex::new(20));
    let (some, _) = scrub(&log, 1 << 20);
    log.commit_to(log.last_index());
    let (all, _) = scrub(&log, 1 << 20);
    assert!(some > 0 && some < all, "{some} of {all}");
}

#[test]
fn damage_is_found_by_offset_of_damaged_batch() {
    for seed in [2, 3] {
        let (sim, log, _peer) = replicas(seed);
        let mut files = segments(&sim, ".log");
        files.pop();
        for path in files {
            let bytes = sim.bytes(&path).expect("there").len();
            for at in (0..bytes).rev().step_by(97) {
                sim.flip_bit(&path, at as u64, 1);
                let (_, rotten) = scrub(&log, 1 << 20);
                let [run] = &rotten[..] else { panic!("{at}: {rotten:?}") };
                let job =
                    log.scrub_job_at(run.first_offset).unwrap_or_else(|| panic!("seed {seed}: no job for {run:?}"));
                let found = job.run().expect("the disk is readable").rotten;
                assert_eq!(found.map(|found| found.first_index), Some(run.first_index), "seed {seed}: {run:?}");
                sim.flip_bit(&path, at as u64, 1);
            }
        }
    }
}

#[test]
fn flipped_bit_is_located_and_repaired() {
    let (sim, mut log, mut peer) = replicas(2);
    let path = segments(&sim, ".log")[1].clone();
    let right = sim.bytes(&path).expect("there");
    for at in (0..right.len()).step_by(53) {
        // The change must also be visible through files that are already open.
        sim.flip_bit(&path, at as u64, (at % 8) as u8);
        let (_, rotten) = scrub(&log, 1 << 20);
        let [run] = &rotten[..] else { panic!("{at}: {rotten:?}") };
        assert!((run.position..run.position + run.bytes).contains(&(at as u64)), "{at}: {run:?}");
        assert_eq!(run.first_index, run.last_index, "{at}: one batch");
        assert!(read_at(&mut log, run.first_index).is_err(), "{at}");
        let found = range(&peer, run.first_index, run.last_index, 1 << 20).expect("the peer has it");
        let mut repair = log.repair(run).expect("to be repaired");
        repair.append(found.bytes).expect("as it was");
        assert!(log.repaired(repair.finish()).expect("repaired"), "{at}: intact again");
        assert_eq!(sim.bytes(&path).expect("there"), right, "{at}");
        read_at(&mut log, run.first_index).expect("readable again");
    }
    check_same(&mut log, &mut peer);
    assert!(segments(&sim, ".new").is_empty());
}

#[test]
fn repaired_log_opens_after_power_failure() {
    let (sim, mut log, mut peer) = replicas(3);
    let path = segments(&sim, ".log")[2].clone();
    sim.flip_bit(&path, 100, 3);
    repair_all(&mut log, &peer);
    let last = log.last_index();
    drop(log);
    sim.restart(Crash::Power);
    let mut log = open(&sim.shared(), 2_000, last);
    log.commit_to(last);
    assert_eq!(scrub(&log, 1 << 20).1, []);
    check_same(&mut log, &mut peer);
}

#[test]
fn damage_of_every_kind_is_repaired() {
    type Damage = fn(&SimDisk, &Path);
    let damages: [(&str, Damage); 11] = [
        ("zeros over several batches", |sim, path| {
            let mut bytes = sim.bytes(path).expect("there");
            bytes[300..1_100].fill(0);
            sim.set_bytes(path, bytes);
        }),
        ("two runs apart", |sim, path| {
            let len = sim.bytes(path).expect("there").len() as u64;
            sim.flip_bit(path, 70, 1);
            sim.flip_bit(path, len - 20, 1);
        }),
        ("the first batch", |sim, path| sim.flip_bit(path, 0, 1)),
        ("the end is cut off", |sim, path| {
            let mut bytes = sim.bytes(path).expect("there");
            bytes.truncate(bytes.len() / 2);
            sim.set_bytes(path, bytes);
        }),
        ("all of it is zeros", |sim, path| {
            let len = sim.bytes(path).expect("there").len();
            sim.set_bytes(path, vec![0; len]);
        }),
        ("it is empty", |sim, path| sim.set_bytes(path, Vec::new())),
        ("a bad sector", |sim, path| sim.set_unreadable(path, 512..513)),
        ("a bad sector, and no index", |sim, path| {
            sim.set_unreadable(path, 512..513);
            sim.shared().remove_file(&path.with_extension("index")).expect("removed");
        }),
        ("the file is gone", |sim, path| sim.shared().remove_file(path).expect("removed")),
        ("the index as well", |sim, path| {
            sim.flip_bit(path, 400, 1);
            sim.shared().remove_file(&path.with_extension("index")).expect("removed");
        }),
        ("file and index are gone", |sim, path| {
            sim.shared().remove_file(path).expect("removed");
            sim.shared().remove_file(&path.with_extension("index")).expect("removed");
        }),
    ];
    for (what, damage) in damages {
        for number in [0, 1, 4] {
            let (sim, mut log, mut peer) = replicas(4);
            source::checkpoint(&mut log);
            let last = log.last_index();
            drop(log);
            let path = segments(&sim, ".log")[number].clone();
            let right = sim.bytes(&path).expect("there");
            // Opens the log before the damage, with a checkpoint, so that no segment is open or in memory.
            let mut log = open(&sim.shared(), 2_000, last);
            log.commit_to(last);
            damage(&sim, &path);
            repair_all(&mut log, &peer);
            assert_eq!(sim.bytes(&path).expect("there"), right, "{what}, segment {number}");
            let first = log.first_index();
            assert_eq!(batches(&mut log, first, last), batches(&mut peer, first, last), "{what}");
        }
    }
}

#[test]
fn bad_sector_damages_only_its_batches() {
    let (sim, mut log) = filled(1, 20_000, 5, 120);
    let (_peer_sim, mut peer) = filled(2, 1 << 20, 5, 120);
    let path = segments(&sim, ".log")[0].clone();
    let right = sim.bytes(&path).expect("there");
    let end = right.len() as u64;
    sim.set_unreadable(&path, end - 600..end - 500);
    let (_, rotten) = scrub(&log, 1 << 20);
    let [run] = &rotten[..] else { panic!("{rotten:?}") };
    for index in (log.first_index().get()..=log.last_index().get()).map(RaftIndex::new) {
        let is_damaged = (run.first_index..=run.last_index).contains(&index);
        assert_eq!(log.stored_batch(index).is_err(), is_damaged, "{index} of {run:?}");
    }
    assert!(repair(&mut log, &peer, run, 1 << 20).expect("repaired"));
    assert_eq!(sim.bytes(&path).expect("there"), right);
    check_same(&mut log, &mut peer);
}

#[test]
fn second_bad_sector_is_found_after_first_repair() {
    let (sim, mut log, mut peer) = replicas(5);
    let path = large_segment(&sim);
    sim.flip_bit(&path, 20, 1);
    let (_, rotten) = scrub(&log, 1 << 20);
    let end = sim.bytes(&path).expect("there").len() as u64;
    sim.set_unreadable(&path, end - 10..end);
    assert!(!repair(&mut log, &peer, &rotten[0], 1 << 20).expect("repaired"), "but not whole");
    assert_eq!(repair_all(&mut log, &peer), 1);
    check_same(&mut log, &mut peer);
}

#[test]
fn missing_descriptors_are_not_reported_as_damage() {
    let (sim, log, _) = replicas(5);
    let last = log.last_index();
    drop(log);
    let mut log = open(&sim.shared(), 2_000, last);
    log.commit_to(last);
    // The process has no free descriptors: first for the log file, then for its index.
    for go_well in [0, 1] {
        let job = log.scrub_job(ScrubPosition::START, 1 << 20).expect("something is sealed");
        sim.fail(Operation::Open, go_well);
        match job.run() {
            Err(ReadError::Io { .. }) => {}
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(scrub(&log, 1 << 20).1, []);
}

#[test]
fn scrub_after_corrupt_read_finds_whole_damaged_run() {
    let (sim, mut log, mut peer) = replicas(6);
    let path = segments(&sim, ".log")[1].clone();
    let mut bytes = sim.bytes(&path).expect("there");
    bytes[200..1_600].fill(0xee);
    sim.set_bytes(&path, bytes);
    let bad: Vec<RaftIndex> = (log.first_index().get()..=log.last_index().get())
        .map(RaftIndex::new)
        .filter(|index| read_at(&mut log, *index).is_err())
        .collect();
    assert!(bad.len() > 2, "a run: {bad:?}");
    for asked in &bad {
        let Err(ReadError::Corrupt { offset, .. }) = read_at(&mut log, *asked) else { panic!("{asked} is damaged") };
        let job = log.scrub_job_at(offset).expect("it is sealed");
        let Scrubbed { rotten: Some(run), .. } = job.run().expect("the disk is readable") else { panic!("{asked}") };
        assert_eq!((run.first_index, run.last_index), (bad[0], bad[bad.len() - 1]), "from {asked}");
    }
    let fine = log.entry_meta(bad[0]).expect("held").base_offset.plus(-1);
    let job = log.scrub_job_at(fine).expect("it is sealed");
    assert_eq!(job.run().expect("the disk is readable").rotten, None);
    repair_all(&mut log, &peer);
    check_same(&mut log, &mut peer);
}

#[test]
fn trimmed_offset_is_not_scrubbed() {
    let (_sim, mut log) = filled(1, 2_000, 6, 120);
    log.commit_to(log.last_index());
    assert!(log.seal().expect("sealed"));
    let all = log.high_watermark();
    trim(&mut log, all);
    assert!(log.scrub_job_at(flowstone_protocol::Offset::ZERO).is_none());
}

#[test]
fn mapped_segment_is_read_again_after_repair() {
    let (sim, mut log, mut peer) = replicas(6);
    let files = segments(&sim, ".log");
    let newest = files[files.len() - 2].clone();
    sim.flip_bit(&newest, 100, 1);
    let run = scrub(&log, 1 << 20).1.remove(0);
    assert!(read_at(&mut log, run.first_index).is_err(), "from the map");
    assert!(repair(&mut log, &peer, &run, 1 << 20).expect("repaired"));
    check_same(&mut log, &mut peer);
}

#[test]
fn damage_in_active_segment_is_repaired_after_sealing() {
    let (sim, mut log) = filled(1, 1 << 20, 7, 60);
    let (_peer_sim, mut peer) = filled(2, 1 << 20, 7, 60);
    let path = segments(&sim, ".log")[0].clone();
    sim.flip_bit(&path, 500, 1);
    let offset = log.entry_meta(RaftIndex::new(5)).expect("held").base_offset;
    assert!(log.scrub_job_at(offset).is_none(), "not sealed");
    let run = scrub(&log, 1_000).1.remove(0);
    assert!(log.repair_must_wait(&run));
    assert!(log.seal().expect("sealed"));
    assert!(!log.seal().expect("nothing to seal"));
    assert!(!log.repair_must_wait(&run));
    assert!(repair(&mut log, &peer, &run, 1 << 20).expect("repaired"));
    log.flush().expect("flushed");
    check_same(&mut log, &mut peer);
    append_some(&mut log, &mut Random::from_seed(5), 5);
}

#[test]
fn wrong_repair_batches_are_refused_and_old_file_stays() {
    let (sim, mut log, peer) = replicas(8);
    let path = segments(&sim, ".log")[1].clone();
    let mut bytes = sim.bytes(&path).expect("there");
    bytes[200..900].fill(0xee);
    sim.set_bytes(&path, bytes.clone());
    let run = scrub(&log, 1 << 20).1.remove(0);
    let (first, last) = (run.first_index, run.last_index);
    let right = range(&peer, first, last, 1 << 20).expect("the peer has it").bytes;
    let later = range(&peer, first.next(), last.next(), 1 << 20).expect("the peer has it").bytes;
    let more = range(&peer, first, last.next(), 1 << 20).expect("the peer has it").bytes;
    let mut flipped = right.to_vec();
    flipped[80] ^= 1;
    let wrong = [
        ("later ones", later),
        ("more than is damaged", more),
        ("a piece", right.slice(..right.len() - 1)),
        ("a flipped bit", flipped.into()),
    ];
    for (what, batches) in wrong {
        let mut repair = log.repair(&run).expect("to be repaired");
        match repair.append(batches) {
            Err(StorageError::Refused { .. }) => assert_eq!(repair.next_index(), first, "{what}"),
            other => panic!("{what}: {other:?}"),
        }
        repair.append(right.clone()).expect("valid batches are still accepted");
    }
    let done = log.repair(&run).expect("to be repaired").finish();
    match log.repaired(done) {
        Err(StorageError::Refused { index, .. }) => assert_eq!(index, first, "nothing was received"),
        other => panic!("{other:?}"),
    }
    assert_eq!(sim.bytes(&path).expect("there"), bytes);
    assert!(segments(&sim, ".new").is_empty(), "swept");
}

#[test]
fn repair_on_full_disk_is_refused_before_writing() {
    let (sim, mut log, peer) = replicas(8);
    sim.flip_bit(&segments(&sim, ".log")[1], 300, 1);
    let run = scrub(&log, 1 << 20).1.remove(0);
    log.set_config(LogConfig { headroom_bytes: 50_000, ..log.config().clone() });
    // First there is no space for a copy. Then there is, but only in the reserve.
    for free_bytes in [500, 40_000] {
        sim.set_bytes_max(Some(sim.used_bytes() + free_bytes));
        match repair(&mut log, &peer, &run, 1 << 20) {
            Err(error) if error.is_disk_full() => {}
            other => panic!("{free_bytes}: {other:?}"),
        }
    }
    assert!(segments(&sim, ".new").is_empty());
    assert!(!log.is_poisoned());
    sim.set_bytes_max(None);
    assert!(repair(&mut log, &peer, &run, 1 << 20).expect("there is disk space again"));
}

#[test]
fn segment_deleted_during_repair_does_not_return() {
    let (sim, mut log, peer) = replicas(9);
    let path = segments(&sim, ".log")[0].clone();
    sim.flip_bit(&path, 300, 1);
    let run = scrub(&log, 1 << 20).1.remove(0);
    let found = range(&peer, run.first_index, run.last_index, 1 << 20).expect("the peer has it");
    let mut repair = log.repair(&run).expect("to be repaired");
    let scrubbing = log.scrub_job(ScrubPosition::START, 1 << 20).expect("sealed");
    let middle = log.entry_meta(RaftIndex::new(60)).expect("held").base_offset;
    trim(&mut log, middle);
    assert!(!sim.shared().exists(&path).expect("asked"));
    repair.append(found.bytes).expect("as it was");
    let done = repair.finish();
    log.repaired(done).expect("nothing to do any more");
    assert!(!sim.shared().exists(&path).expect("asked"), "the segment stays deleted");
    assert!(segments(&sim, ".new").is_empty());
    match log.repair(&run) {
        Err(NoRepair::Gone) => {}
        other => panic!("{other:?}"),
    }
    // Damage in a deleted segment must not matter either.
    let _ = scrubbing.run();
    assert_eq!(scrub(&log, 1 << 20).1, []);
}

#[test]
fn segment_with_uncommitted_entries_is_not_repaired() {
    let (sim, mut log) = created(1, 1_000);
    append_some(&mut log, &mut Random::from_seed(1), 40);
    source::settle(&mut log);
    let last = log.last_index();
    let path = segments(&sim, ".log")[1].clone();
    sim.flip_bit(&path, 300, 1);
    let run = scrub(&log, 1 << 20).1.remove(0);
    // A log that was just opened does not know the commit index yet.
    sim.flip_bit(&path, 300, 1);
    drop(log);
    let mut log = open(&sim.shared(), 1_000, last);
    match log.repair(&run) {
        Err(NoRepair::Gone) => {}
        other => panic!("{other:?}"),
    }
    log.commit_to(last);
    log.repair(&run).expect("to be repaired now");
}

#[test]
fn crash_during_repair_leaves_old_or_new_file() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..120 {
        let mut random = Random::from_seed(seed);
        let (sim, mut log, mut peer) = replicas(20 + seed % 7);
        let files = segments(&sim, ".log");
        let path = files[random.below(files.len() as u64 - 1) as usize].clone();
        let right = sim.bytes(&path).expect("there");
        for _ in 0..=random.below(3) {
            sim.flip_bit(&path, random.below(right.len() as u64), 3);
        }
        let damaged_bytes = sim.bytes(&path).expect("there");
        let last = log.last_index();
        source::checkpoint(&mut log);
        let runs = scrub(&log, 1 << 20).1;
        // Opening cannot handle damage together with a lost index, so the indexes are made durable.
        for path in segments(&sim, ".index") {
            sim.set_bytes(&path, sim.bytes(&path).expect("there"));
        }
        sim.crash_after(random.below(12));
        let crash = if random.one_in(2) { Crash::Power } else { Crash::Process };
        let is_done = runs.iter().all(|run| repair(&mut log, &peer, run, 600).is_ok());
        assert!(is_done || sim.is_crashed());
        drop(log);
        sim.cancel_crash();
        sim.restart(crash);
        let found = sim.bytes(&path).expect("there");
        if is_done {
            assert_eq!(found, right, "seed {seed}: what was repaired stays so");
        }
        assert_eq!(found.len(), right.len(), "seed {seed}");
        outcomes.insert(match () {
            () if found == right => "new",
            () if found == damaged_bytes => "old",
            // Only some of several damaged ranges were repaired.
            () => "between",
        });
        let mut log = open(&sim.shared(), 2_000, last);
        log.commit_to(last);
        assert!(segments(&sim, ".new").is_empty(), "seed {seed}: swept");
        repair_all(&mut log, &peer);
        check_same(&mut log, &mut peer);
    }
    assert_eq!(outcomes.into_iter().collect::<Vec<_>>(), ["between", "new", "old"], "the run is vacuous");
}
