//! Tests two things that the randomized tests rarely reach: what a log must make durable when it is opened, and which
//! batches fit into a segment.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::control::{ControlFormat, encode_control};
use flowstone_protocol::{
    Compression, ControlType, Offset, PartitionId, RaftIndex, RecordBatchBuilder, ReplicaId, Term, Timestamp, TopicId,
    TopicPartition,
};
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{
    Disk, EntryBody, Log, LogConfig, LogEntry, OpenError, OpenMode, Read, ReadError, ReplicaIdentity, SimDisk,
    StorageError,
};

const DIR: &str = "/data/replica";
const NOW: Timestamp = Timestamp::new(1_700_000_000_000);

fn config() -> LogConfig {
    LogConfig { segment_bytes: 2_600, headroom_bytes: 0, ..LogConfig::default() }
}

fn open(disk: &Arc<dyn Disk>, flushed: u64) -> Result<Log, OpenError> {
    Log::open(Arc::clone(disk), Path::new(DIR), config(), RaftIndex::new(flushed), NOW)
}

fn batch(value: u8) -> Bytes {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.append(NOW, None, Some(&[value; 442]), []).expect("a small record");
    let batch = builder.build();
    // The batch fills one sector, so that writing it again leaves the sectors after it unchanged.
    assert_eq!(batch.len(), 512);
    batch
}

fn append(log: &mut Log, value: u8) -> Result<(), StorageError> {
    let body = EntryBody::Batch(batch(value));
    let entry = LogEntry { index: log.last_index().next(), term: log.last_term(), body };
    log.append(&[entry], NOW).map(|_| ())
}

fn create(disk: &Arc<dyn Disk>) -> Log {
    let identity = ReplicaIdentity {
        replica: ReplicaId::new(1),
        topic_partition: TopicPartition::new(TopicId::new(1), PartitionId::new(0)),
        feature_level: 6,
        control_format: ControlFormat::WithOffset,
    };
    Log::create(disk, Path::new(DIR), identity, Bytes::new()).expect("a new log");
    let mut log = open(disk, 1).expect("opens");
    let no_op = EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() };
    log.append(&[LogEntry { index: RaftIndex::new(2), term: Term::new(2), body: no_op }], NOW).expect("appended");
    log
}

fn stored(log: &mut Log) -> Vec<Bytes> {
    let (first, last) = (log.first_index().get(), log.last_index().get());
    (first..=last).map(|index| log.stored_batch(RaftIndex::new(index)).expect("there")).collect()
}

/// If a process is killed while it opens the log, the next process may see file changes that exist only in the page
/// cache. That next process must make the changes durable before it appends entries.
#[test]
fn kill_during_opening_and_later_power_failure_lose_no_flushed_entries() {
    let mut crashed_while_opening = 0;
    for seed in 0..300 {
        for operations in 0..8 {
            let sim = SimDisk::new(seed);
            let disk = sim.shared();
            let mut log = create(&disk);
            // There are two segments, and a third one without flushed entries.
            for value in 0..4 {
                append(&mut log, value).expect("appended");
            }
            log.flush().expect("flushed");
            let flushed = log.last_index().get();
            for value in 10..19 {
                append(&mut log, value).expect("appended");
            }
            drop(log);
            sim.restart(Crash::Power);
            // Some of the data is lost, torn or outdated. Opening truncates and removes it, and is interrupted by a
            // crash.
            sim.crash_after(operations);
            crashed_while_opening += u64::from(open(&disk, flushed).is_err());
            sim.restart(Crash::Process);
            let mut log = open(&disk, flushed).expect("opens");
            // The new batch has the same length and segment as the lost one, but other content.
            log.set_config(LogConfig { segment_bytes: 1 << 20, ..config() });
            let (found, opened_to) = (stored(&mut log).len(), log.last_index().get());
            append(&mut log, 30).expect("appended");
            let is_flushed = seed % 2 == 0;
            if is_flushed {
                log.flush().expect("flushed");
            }
            let (expected, last) = (stored(&mut log), log.last_index().get());
            drop(log);
            sim.restart(Crash::Power);
            let durable = if is_flushed { last } else { opened_to };
            let mut log = open(&disk, durable).unwrap_or_else(|error| panic!("seed {seed}, {operations}: {error}"));
            let after = stored(&mut log);
            let is_right = expected.starts_with(&after) && after.len() >= found && (!is_flushed || after == expected);
            assert!(
                is_right,
                "seed {seed}, killed after {operations} operations: {} of {}",
                after.len(),
                expected.len()
            );
        }
    }
    assert!(crashed_while_opening > 300, "{crashed_while_opening}");
}

#[test]
fn control_batch_of_other_entry_is_cut() {
    let sim = SimDisk::new(1);
    let disk = sim.shared();
    let log = create(&disk);
    log.close().expect("closes");
    let path = Path::new(DIR).join("00000000000000000000-00000000000000000002.log");
    let whole = sim.bytes(&path).expect("there");
    for (term, index, offset, last) in [(2, 3, 1, 3), (2, 4, 1, 2), (2, 3, 2, 2), (3, 3, 1, 2)] {
        let (term, index, offset) = (Term::new(term), RaftIndex::new(index), Offset::new(offset));
        let control = encode_control(ControlType::ProducerExpiry, term, index, offset, &[], ControlFormat::WithOffset);
        sim.set_bytes(&path, [&whole[..], &control].concat());
        let log = open(&disk, 2).expect("opens");
        assert_eq!(log.last_index().get(), last, "term {term}, entry {index}, offset {offset}");
    }
}

#[test]
fn reservations_leave_disk_headroom_free() {
    let sim = SimDisk::new(1);
    let disk = sim.shared();
    let mut log = create(&disk);
    let kept = 50_000;
    log.set_config(LogConfig { segment_bytes: 1 << 20, headroom_bytes: kept, ..config() });
    sim.set_bytes_max(Some(sim.used_bytes() + 200_000));
    let mut reserved = 0;
    while log.reserve(1_000).is_ok() {
        append(&mut log, 1).expect("a reserved write succeeds");
        reserved += 1;
    }
    let available = disk.available_bytes(Path::new(DIR)).expect("known");
    // Index blocks are written without a reservation: 4 KiB for every 127 batches.
    let index_bytes = reserved / 127 * 4_096;
    assert!(reserved > 100 && available + index_bytes >= kept, "{reserved} reserved, {available} left");
    // A privileged reservation may use the reserve, but no more of it than it needs, as other logs need it too.
    let available = disk.available_bytes(Path::new(DIR)).expect("known");
    log.reserve_privileged(20_000).expect("there is disk space");
    let left = disk.available_bytes(Path::new(DIR)).expect("known");
    assert!(available - left <= 20_000, "{available} before, {left} left");
}

#[test]
fn many_logs_fill_a_small_disk_with_records_and_not_with_reservations() {
    let sim = SimDisk::new(1);
    let identity = *create(&sim.shared()).identity();
    let open = |number| {
        let dir = Path::new(DIR).with_file_name(format!("other-{number}"));
        Log::create(&sim.shared(), &dir, identity, Bytes::new()).expect("a new log");
        let config = LogConfig { segment_bytes: 1 << 30, ..config() };
        Log::open(sim.shared(), &dir, config, RaftIndex::new(1), NOW).expect("opens")
    };
    let mut logs: Vec<Log> = (0..20).map(open).collect();
    for disk_bytes in [1_000_000, 1_500_000, 2_000_000] {
        sim.set_bytes_max(Some(disk_bytes));
        while logs.iter_mut().all(|log| log.reserve(512).and_then(|()| append(log, 1)).is_ok()) {}
        let records: u64 = logs.iter().map(Log::size_bytes).sum();
        // The index files take 6 %.
        assert!(records > disk_bytes / 100 * 87, "{disk_bytes} bytes are full with {records} bytes of records");
    }
}

#[test]
fn disk_headroom_grows_with_number_of_open_logs() {
    let sim = SimDisk::new(1);
    let disk = sim.shared();
    let mut log = create(&disk);
    let config = LogConfig { segment_bytes: 1 << 20, headroom_bytes: 100_000, ..config() };
    log.set_config(config.clone());
    sim.set_bytes_max(Some(sim.used_bytes() + 150_000));
    log.reserve(1_000).expect("there is disk space beyond the headroom of one log");
    let others: Vec<_> = (0..256)
        .map(|number| {
            let dir = Path::new(DIR).with_file_name(format!("other-{number}"));
            Log::create(&disk, &dir, *log.identity(), Bytes::new()).expect("a new log");
            Log::open(sim.shared(), &dir, config.clone(), RaftIndex::new(1), NOW).expect("opens")
        })
        .collect();
    assert_eq!(config.headroom_on(&*disk), 200_000);
    match log.reserve(50_000) {
        Err(StorageError::DiskFull { needed_bytes, .. }) => assert!(needed_bytes > 200_000, "{needed_bytes}"),
        other => panic!("{other:?}"),
    }
    drop(others);
    assert_eq!(config.headroom_on(&*disk), 100_000);
    drop(log);
    assert_eq!(disk.open_logs().load(std::sync::atomic::Ordering::Relaxed), 0);
}

/// Old segments may be deleted only after newer segments are durable. If they were deleted earlier, a power failure
/// could undo the creation of the newer segments but keep the deletion. The log would then have no segment.
#[test]
fn segments_are_deleted_after_newer_ones_are_durable() {
    for seed in 0..100 {
        let sim = SimDisk::new(seed);
        let disk = sim.shared();
        let mut log = create(&disk);
        for value in 0..10 {
            append(&mut log, value).expect("appended");
        }
        log.flush().expect("flushed");
        let flushed = log.last_index();
        log.commit_to(flushed);
        let end = log.high_watermark();
        log.set_log_start(end);
        let checkpoint = log.new_checkpoint(flushed, Bytes::new(), Bytes::new());
        log.write_checkpoint(checkpoint).expect("written");
        // The next batch begins a new segment, whose name is not flushed.
        log.set_config(LogConfig { segment_bytes: 1, ..config() });
        append(&mut log, 50).expect("appended");
        let job = log.flush_job().expect("something to flush");
        assert!(log.delete_segments_below_checkpoint().expect("deleted") > 0);
        drop(job);
        drop(log);
        sim.restart(Crash::Power);
        let log = open(&disk, flushed.get()).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert_eq!((log.log_start(), log.high_watermark()), (end, end));
    }
}

/// Replaces a sealed segment's index file with an older version, written when the segment had fewer batches. That index
/// is valid but too short, so the log must rebuild it.
#[test]
fn short_index_of_sealed_segment_is_rebuilt() {
    let sim = SimDisk::new(1);
    let disk = sim.shared();
    let mut log = create(&disk);
    append(&mut log, 1).expect("appended");
    let last = log.close().expect("closes").get();
    let path = Path::new(DIR).join("00000000000000000000-00000000000000000002.index");
    let short = sim.bytes(&path).expect("written at the close");
    let mut log = open(&disk, last).expect("opens");
    for value in 2..12 {
        append(&mut log, value).expect("appended");
    }
    let expected = stored(&mut log);
    log.flush().expect("flushed");
    let last = log.last_index();
    drop(log);
    let mut log = open(&disk, last.get()).expect("opens");
    sim.set_bytes(&path, short);
    assert_eq!(stored(&mut log), expected);
}

#[test]
fn second_flush_covers_entries_written_during_first() {
    let disk = SimDisk::new(1).shared();
    let mut log = create(&disk);
    let first = log.flush_job().expect("something to flush");
    append(&mut log, 1).expect("appended");
    assert!(log.flush_job().is_none(), "one at a time");
    assert_eq!(log.flush_done(first.run()).expect("flushed").get(), 2);
    let second = log.flush_job().expect("entries were appended during the flush");
    assert_eq!(second.covers().get(), 3);
    assert_eq!(log.flush_done(second.run()).expect("flushed").get(), 3);
    assert!(log.flush_job().is_none(), "nothing to flush");
}

#[test]
fn checkpoint_under_wrong_name_is_not_used() {
    let disk = SimDisk::new(1).shared();
    let mut log = create(&disk);
    append(&mut log, 1).expect("appended");
    let last = log.flush().expect("flushed");
    log.commit_to(last);
    let checkpoint = log.new_checkpoint(last, Bytes::new(), Bytes::new());
    log.write_checkpoint(checkpoint).expect("written");
    drop(log);
    let named = |index: u64| Path::new(DIR).join(format!("{index:020}.state"));
    disk.rename(&named(last.get()), &named(2)).expect("renamed");
    for name in disk.read_dir(Path::new(DIR)).expect("the folder") {
        if name.ends_with(".state") && name != "00000000000000000002.state" {
            disk.remove_file(&Path::new(DIR).join(name)).expect("removed");
        }
    }
    let opened = open(&disk, last.get());
    assert!(matches!(opened, Err(OpenError::Quarantine { .. })), "{opened:?}");
}

#[test]
fn read_with_missing_batch_fails_verification() {
    let disk = SimDisk::new(1).shared();
    let mut log = create(&disk);
    for value in 1..4 {
        append(&mut log, value).expect("appended");
    }
    log.commit_to(log.last_index());
    let Ok(Read::Bytes(mut bytes)) = log.read(Offset::ZERO, 1 << 20) else { panic!("readable") };
    bytes.verify().expect("right");
    let first = bytes.len() - batch(3).len();
    bytes.chunks[0].truncate(first);
    assert!(matches!(bytes.verify(), Err(ReadError::Corrupt { .. })));
}

#[test]
fn headers_after_the_checkpoint_are_not_read_again_and_end_with_a_cut() {
    let sim = SimDisk::new(1);
    let mut log = create(&sim.shared());
    (0..9).for_each(|value| append(&mut log, value).expect("appended"));
    let (last, bytes) = (log.last_index(), log.size_bytes());
    let headers = |log: &mut Log| -> Vec<_> {
        (2..=last.get()).map(|index| log.header(RaftIndex::new(index)).expect("a header")).collect()
    };
    let written = headers(&mut log);
    log.close().expect("closes");
    let mut log = open(&sim.shared(), last.get()).expect("opens");
    assert_eq!(log.bytes_after_checkpoint(), bytes);
    sim.fail(Operation::Read, 0);
    assert_eq!(headers(&mut log), written);
    sim.cancel_faults();

    log.truncate_from(last).expect("cut");
    append(&mut log, 99).expect("appended");
    assert_ne!(headers(&mut log).last(), written.last());

    log.flush().expect("flushed");
    let before_last = RaftIndex::new(last.get() - 1);
    log.commit_to(before_last);
    let checkpoint = log.new_checkpoint(before_last, Bytes::new(), Bytes::new());
    log.write_checkpoint(checkpoint).expect("written");
    assert_eq!(log.bytes_after_checkpoint(), 512);
}

/// Such a log is opened by several threads, which the simulator never does.
#[test]
fn log_with_very_many_segments_rebuilds_a_lost_index_and_refuses_a_short_segment() {
    let disk = SimDisk::new(1).shared();
    let mut log = create(&disk);
    for number in 0..1_030 {
        // Each batch fills a segment, and neighbours differ in length.
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.append(NOW, None, Some(&vec![7; 1_400 + number]), []).expect("a small record");
        let (index, term) = (log.last_index().next(), log.last_term());
        log.append(&[LogEntry { index, term, body: EntryBody::Batch(builder.build()) }], NOW).expect("appended");
    }
    crate::source::settle(&mut log);
    crate::source::checkpoint(&mut log);
    let (before, flushed) = (stored(&mut log), log.last_index().get());
    drop(log);
    let mut segments = disk.read_dir(Path::new(DIR)).expect("listed");
    segments.retain(|name| name.ends_with(".log"));
    segments.sort();
    assert_eq!(segments.len(), 1_030);

    disk.remove_file(&Path::new(DIR).join(&segments[600]).with_extension("index")).expect("removed");
    assert!(stored(&mut open(&disk, flushed).expect("opens")) == before);
    let short = disk.open(&Path::new(DIR).join(&segments[800]), OpenMode::ReadWrite).expect("opened");
    short.set_len(1_000).expect("cut");
    assert!(matches!(open(&disk, flushed), Err(OpenError::Quarantine { .. })));
}
