//! Tests with damaged files, failing disks and wrong directories. Each problem must be repaired, or must give a clear
//! error that says where the problem is. Durable data must never be truncated without an error.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{
    ClusterId, Compression, ControlType, DirectoryId, Offset, PartitionId, RaftIndex, RecordBatchBuilder, ReplicaId,
    Term, Timestamp, TopicId, TopicPartition,
};
use flowstone_storage::inspect::{InspectedEnd, SegmentInspector};
use flowstone_storage::recovery::Answered;
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{
    DataDir, DataDirError, Disk, EntryBody, FoundRecord, Log, LogConfig, LogEntry, Lookup, NewLog, OpenError, Read,
    ReadBytes, ReadError, RealDisk, ReplicaIdentity, RetentionConfig, SimDisk, StorageError,
};

const DIR: &str = "/data/replica";
const NOW: Timestamp = Timestamp::new(1_700_000_000_000);

fn small_segments() -> LogConfig {
    LogConfig { segment_bytes: 1_000, headroom_bytes: 0, ..LogConfig::default() }
}

fn identity() -> ReplicaIdentity {
    ReplicaIdentity {
        replica: ReplicaId::new(1),
        topic_partition: TopicPartition::new(TopicId::new(1), PartitionId::new(0)),
        feature_level: 6,
        control_format: ControlFormat::WithOffset,
    }
}

fn batch(value: u8) -> Bytes {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.append(NOW, None, Some(&[value; 100]), []).expect("a small record");
    builder.build()
}

fn entry(log: &Log, value: u8) -> LogEntry {
    let index = log.last_index().next();
    LogEntry { index, term: Term::new(2), body: EntryBody::Batch(batch(value)) }
}

fn open(disk: &Arc<dyn Disk>, flushed: u64) -> Result<Log, OpenError> {
    Log::open(Arc::clone(disk), Path::new(DIR), small_segments(), RaftIndex::new(flushed), NOW)
}

/// Creates a log that holds a Raft no-op (at index 2, offset 0), followed by the given number of single-record batches.
/// All entries are flushed and committed. Each segment has 5 batches.
fn filled(disk: &Arc<dyn Disk>, batches: u8) -> Log {
    Log::create(disk, Path::new(DIR), identity(), Bytes::new()).expect("a new log");
    let mut log = open(disk, 1).expect("opens");
    let no_op = EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() };
    log.append(&[LogEntry { index: RaftIndex::new(2), term: Term::new(2), body: no_op }], NOW).expect("appended");
    for value in 1..=batches {
        let entry = entry(&log, value);
        log.append(&[entry], NOW).expect("appended");
    }
    log.flush().expect("flushed");
    log.commit_to(log.last_index());
    log
}

/// Creates a log with `batches` batches on a simulated disk, plus a checkpoint that covers all entries, so that opening
/// the log reads no batch. Returns the simulated disk, its `Disk` handle and the last Raft index.
fn checkpointed(batches: u8) -> (SimDisk, Arc<dyn Disk>, u64) {
    let (sim, disk, last) = simulated(batches);
    let mut log = open(&disk, last).expect("opens");
    log.commit_to(log.last_index());
    let checkpoint = log.new_checkpoint(log.last_index(), Bytes::new(), Bytes::new());
    log.write_checkpoint(checkpoint).expect("written");
    (sim, disk, last)
}

fn simulated(batches: u8) -> (SimDisk, Arc<dyn Disk>, u64) {
    let sim = SimDisk::new(7);
    let disk = sim.shared();
    let log = filled(&disk, batches);
    let last = log.last_index().get();
    drop(log);
    (sim, disk, last)
}

fn files(disk: &Arc<dyn Disk>, suffix: &str) -> Vec<PathBuf> {
    let mut names = disk.read_dir(Path::new(DIR)).expect("the folder");
    names.sort_unstable();
    names.into_iter().filter(|name| name.ends_with(suffix)).map(|name| Path::new(DIR).join(name)).collect()
}

fn read_all(log: &mut Log) -> Result<Vec<u8>, ReadError> {
    let mut all = Vec::new();
    let mut at = log.log_start();
    while at < log.high_watermark() {
        let mut bytes: ReadBytes = match log.read(at, 1 << 20)? {
            Read::Bytes(bytes) => bytes,
            Read::Ticket(ticket) => ticket.run()?,
            Read::Archived(read) => panic!("no segment is offloaded: {read:?}"),
        };
        bytes.verify()?;
        bytes.chunks.iter().for_each(|chunk| all.extend_from_slice(chunk));
        at = bytes.next;
    }
    Ok(all)
}

/// Opens the log, commits all entries and returns their bytes. `flushed` is the Raft index up to which the log is known
/// to have been flushed.
fn reopened(disk: &Arc<dyn Disk>, flushed: u64) -> Vec<u8> {
    let mut log = open(disk, flushed).expect("opens");
    log.commit_to(log.last_index());
    read_all(&mut log).expect("reads")
}

fn quarantined(opened: Result<Log, OpenError>) -> (Offset, String) {
    match opened {
        Err(OpenError::Quarantine { offset, detail, remedy, .. }) => {
            assert!(remedy.contains("restore") || remedy.contains("recover"), "it says what to do: {remedy}");
            (offset, detail)
        }
        other => panic!("quarantine expected, found {other:?}"),
    }
}

// ---- the tail ----

#[test]
fn truncated_unflushed_tail_is_cut() {
    let (sim, disk, last) = simulated(20);
    let before = reopened(&disk, last);
    let mut log = open(&disk, last).expect("opens");
    let entry = entry(&log, 99);
    log.append(&[entry], NOW).expect("appended");
    drop(log);
    let newest = files(&disk, ".log").pop().expect("a segment");
    let inspected =
        SegmentInspector::open(&disk, &newest).expect("a segment").last().expect("a batch").expect("readable");
    // Tries every length that a torn write could leave.
    let whole = sim.bytes(&newest).expect("there");
    let end = inspected.position as usize + inspected.header.total_bytes();
    for cut in 1..=inspected.header.total_bytes() {
        sim.set_bytes(&newest, whole[..end - cut].to_vec());
        assert_eq!(reopened(&disk, last), before, "cut by {cut}");
    }
}

#[test]
fn garbage_tail_is_cut_from_file() {
    let (sim, disk, last) = simulated(20);
    let before = reopened(&disk, last);
    let newest = files(&disk, ".log").pop().expect("a segment");
    let log = open(&disk, last).expect("opens");
    assert_eq!(log.close().expect("closes").get(), last);
    let clean = sim.bytes(&newest).expect("there");
    let garbage: [&[u8]; 5] = [
        b"garbage",
        &[0xff; 700],
        // Zeros and then other bytes: a torn write of which only a later sector reached the disk.
        &[&[0; 512][..], &[1; 512]].concat(),
        &clean[..clean.len().min(200)],
        &batch(5),
    ];
    for garbage in garbage {
        sim.set_bytes(&newest, [&clean[..], garbage].concat());
        assert_eq!(reopened(&disk, last), before);
        assert_eq!(sim.bytes(&newest).as_deref(), Some(&clean[..]), "it is gone from the file, too");
    }
}

#[test]
fn missing_flushed_tail_is_quarantined() {
    let (sim, disk, last) = simulated(20);
    let newest = files(&disk, ".log").pop().expect("a segment");
    let log = open(&disk, last).expect("opens");
    let end = log.end_offset();
    log.close().expect("closes");
    let whole = sim.bytes(&newest).expect("there");
    sim.set_bytes(&newest, whole[..whole.len() - 1].to_vec());
    let before = sim.bytes(&newest);
    let (offset, detail) = quarantined(open(&disk, last));
    assert_eq!(offset.next(), end, "the offset that is gone: {detail}");
    assert_eq!(sim.bytes(&newest), before, "nothing was changed");
    // If the flushed index in the hard state is lower by one, the lost entry was never acknowledged.
    assert_eq!(open(&disk, last - 1).expect("opens").last_index().get(), last - 1);
}

#[test]
fn missing_segment_is_quarantined_with_its_offset() {
    let (_, disk, last) = simulated(30);
    let segments = files(&disk, ".log");
    disk.remove_file(&segments[2]).expect("removed");
    let (offset, detail) = quarantined(open(&disk, last));
    let begins = segments[2].file_name().and_then(|name| name.to_str()).expect("a name")[..20].parse::<i64>();
    assert_eq!(Ok(offset.get()), begins, "{detail}");
}

#[test]
fn missing_first_segment_is_reported_until_an_entry_sets_the_log_start() {
    let (_, disk, last) = simulated(30);
    let mut log = open(&disk, last).expect("opens");
    assert!(!log.lacks_first_segments());
    let applied = log.last_index();
    log.commit_to(applied);
    let checkpoint = log.new_checkpoint(applied, Default::default(), Default::default());
    log.write_checkpoint(checkpoint).expect("written");
    drop(log);
    disk.remove_file(&files(&disk, ".log")[0]).expect("removed");
    let mut log = open(&disk, last).expect("opens");
    let start = log.log_start();
    log.set_log_start(start.plus(-1));
    assert!(start.get() > 0 && log.lacks_first_segments());
    log.set_log_start(start);
    assert!(!log.lacks_first_segments());
}

#[test]
fn log_without_segments_is_quarantined() {
    let (_, disk, last) = simulated(5);
    for path in files(&disk, ".log") {
        disk.remove_file(&path).expect("removed");
    }
    assert!(quarantined(open(&disk, last)).1.contains("no segment"));
}

// ---- the index ----

#[test]
fn missing_or_wrong_index_is_rebuilt() {
    let (sim, disk, last) = simulated(40);
    let before = reopened(&disk, last);
    let indexes = files(&disk, ".index");
    assert!(indexes.len() > 3, "{indexes:?}");
    let originals: Vec<_> = indexes.iter().map(|path| sim.bytes(path).expect("there")).collect();
    // Deleted indexes.
    for path in &indexes {
        disk.remove_file(path).expect("removed");
    }
    assert_eq!(reopened(&disk, last), before);
    let rebuilt: Vec<_> = indexes.iter().map(|path| sim.bytes(path).expect("written anew")).collect();
    assert_eq!(rebuilt, originals);
    // An index of another segment, random bytes, a truncated index, and an empty file.
    for wrong in [originals[1].clone(), vec![0x5a; 4096], originals[0][..100].to_vec(), Vec::new()] {
        sim.set_bytes(&indexes[0], wrong);
        assert_eq!(reopened(&disk, last), before);
    }
    for position in [0, 9, 20, 30, 33, 40, 60] {
        sim.flip_bit(&indexes[0], position, 1);
        assert_eq!(reopened(&disk, last), before, "a bit at {position}");
    }
}

#[test]
fn index_damaged_while_log_is_open_is_rebuilt() {
    let (sim, disk, last) = simulated(40);
    let mut log = open(&disk, last).expect("opens");
    log.commit_to(RaftIndex::new(last));
    sim.flip_bit(&files(&disk, ".index")[1], 40, 1);
    let all = read_all(&mut log).expect("reads");
    assert_eq!(all, reopened(&disk, last));
}

// ---- damaged bytes ----

#[test]
fn flipped_bit_in_sealed_segment_fails_only_its_batch() {
    let (sim, disk, last) = checkpointed(40);
    let sealed = files(&disk, ".log")[1].clone();
    let name = sealed.file_name().and_then(|name| name.to_str()).expect("a name").to_owned();
    let base: i64 = name[..20].parse().expect("an offset");
    // Position in the records of the second batch. Each batch has 168 or 169 bytes and one offset.
    let second =
        u64::from(u32::from_be_bytes(sim.bytes(&sealed).expect("there")[8..12].try_into().expect("4 bytes"))) + 12;
    sim.flip_bit(&sealed, second + 100, 3);
    let mut log = open(&disk, last).expect("opening does not read the damaged batch");
    log.commit_to(RaftIndex::new(last));
    let Err(ReadError::Corrupt { segment, position, offset, detail }) = read_all(&mut log) else {
        panic!("the read did not detect the damage");
    };
    assert_eq!((segment, position, offset.get()), (name, second, base + 1), "{detail}");
    // Other records can still be read.
    let mut bytes = match log.read(Offset::new(base + 10), 1).expect("readable") {
        Read::Bytes(bytes) => bytes,
        Read::Ticket(ticket) => ticket.run().expect("readable"),
        Read::Archived(read) => panic!("no segment is offloaded: {read:?}"),
    };
    bytes.verify().expect("right");
    let Err(StorageError::Corrupt { position, .. }) = log.entry(RaftIndex::new((base + 1 + 2) as u64)) else {
        panic!("the damaged batch was returned as an entry");
    };
    assert_eq!(position, second);
}

#[test]
fn flipped_offset_or_epoch_bit_outside_crc_is_detected() {
    let (sim, disk, last) = checkpointed(40);
    let sealed = files(&disk, ".log")[1].clone();
    let whole = sim.bytes(&sealed).expect("there");
    for position in (0..8).chain(12..16) {
        for bit in 0..8 {
            sim.set_bytes(&sealed, whole.clone());
            sim.flip_bit(&sealed, position, bit);
            let mut log = open(&disk, last).expect("opening does not read the damaged batch");
            log.commit_to(RaftIndex::new(last));
            let base = Offset::new(
                sealed.file_name().and_then(|name| name.to_str()).expect("a name")[..20].parse().expect("an offset"),
            );
            let index = RaftIndex::new(base.get() as u64 + 2);
            assert!(matches!(log.stored_batch(index), Err(StorageError::Corrupt { .. })), "byte {position}, bit {bit}");
            if position < 8 {
                assert!(read_all(&mut log).is_err(), "byte {position}, bit {bit}");
            }
        }
    }
}

#[test]
fn flipped_epoch_bit_in_tail_does_not_raise_last_term() {
    let (sim, disk, last) = simulated(3);
    let newest = files(&disk, ".log").pop().expect("a segment");
    let mut log = open(&disk, last).expect("opens");
    let entry = entry(&log, 50);
    let position = log.size_bytes();
    log.append(&[entry], NOW).expect("appended");
    drop(log);
    for bit in 0..8 {
        let whole = sim.bytes(&newest).expect("there");
        // Changes each byte of the last batch's epoch, up to the highest value.
        for byte in 12..16 {
            sim.set_bytes(&newest, whole.clone());
            sim.flip_bit(&newest, position + byte, bit);
            let log = open(&disk, last).expect("opens");
            assert_eq!(log.last_term(), Term::new(2), "byte {byte}, bit {bit}");
            assert_eq!(log.last_index().get(), last, "the batch is cut");
            drop(log);
        }
        sim.set_bytes(&newest, whole);
    }
    // A changed epoch of the no-op differs from the copy that its CRC covers.
    sim.flip_bit(&files(&disk, ".log")[0], 15, 3);
    let (offset, _) = quarantined(open(&disk, last));
    assert_eq!(offset, Offset::ZERO);
}

#[test]
fn damage_to_acknowledged_unflushed_entries_is_quarantined() {
    let (sim, disk, last) = simulated(40);
    sim.flip_bit(&files(&disk, ".log")[1], 30, 3);
    let open = |written| {
        let answered = Answered { flushed: RaftIndex::new(1), written };
        Log::open(Arc::clone(&disk), Path::new(DIR), small_segments(), answered, NOW)
    };
    // The machine did not restart, so all written entries must still exist.
    let (offset, detail) = quarantined(open(true));
    assert!(offset > Offset::ZERO, "{detail}");
    // The machine restarted, so unflushed entries may be lost. They were not acknowledged.
    let log = open(false).expect("opens");
    assert!(log.last_index().get() < last, "the rest is cut");
    // The end of the last segment may always be incomplete, if the process was killed during a write.
    let newest = files(&disk, ".log").pop().expect("a segment");
    drop(log);
    let bytes = sim.bytes(&newest).expect("there");
    sim.set_bytes(&newest, [&bytes[..], b"half a batch"].concat());
    let answered = Answered { flushed: RaftIndex::new(1), written: true };
    Log::open(Arc::clone(&disk), Path::new(DIR), small_segments(), answered, NOW).expect("opens");
}

/// Creates a log on a simulated disk, and writes one checkpoint per item of `applied`, in order. Each item is an
/// applied Raft index and an encoded Raft membership. Returns the simulated disk, its `Disk` handle and the last index.
fn with_checkpoints(applied: &[(u64, &'static [u8])]) -> (SimDisk, Arc<dyn Disk>, u64) {
    let (sim, disk, last) = simulated(40);
    let mut log = open(&disk, last).expect("opens");
    log.commit_to(RaftIndex::new(last));
    for (index, members) in applied {
        let members = Bytes::from_static(members);
        let checkpoint = log.new_checkpoint(RaftIndex::new(*index), members, Bytes::from_static(b"machine"));
        log.write_checkpoint(checkpoint).expect("written");
    }
    (sim, disk, last)
}

fn checkpoints(disk: &Arc<dyn Disk>) -> Vec<u64> {
    let number = |path: &PathBuf| path.file_stem()?.to_str()?.parse().ok();
    files(disk, ".state").iter().map(|path| number(path).expect("a number")).collect()
}

#[test]
fn log_with_only_damaged_checkpoints_or_manifest_is_quarantined() {
    let (sim, disk, last) = with_checkpoints(&[(5, b""), (8, b"")]);
    let states = files(&disk, ".state");
    assert_eq!(checkpoints(&disk), [5, 8], "the one before the newest is kept, older ones are removed");
    sim.flip_bit(&states[0], 30, 0);
    sim.flip_bit(&states[1], 30, 0);
    let (_, detail) = quarantined(open(&disk, last));
    assert!(detail.contains("00000000000000000008.state"), "{detail}");
    assert_eq!(checkpoints(&disk), [5, 8], "nothing was changed");
    sim.flip_bit(&states[1], 30, 0);
    sim.flip_bit(&Path::new(DIR).join("replica"), 20, 0);
    quarantined(open(&disk, last));
}

#[test]
fn log_with_damaged_newest_checkpoint_opens_from_the_one_before() {
    let (sim, disk, last) = with_checkpoints(&[(5, b""), (8, b"")]);
    let all = reopened(&disk, last);
    sim.flip_bit(&files(&disk, ".state")[1], 30, 0);
    let log = open(&disk, 1).expect("opens");
    assert_eq!(log.checkpoint().applied, RaftIndex::new(5));
    assert_eq!(&log.checkpoint().machine[..], b"machine");
    assert_eq!((log.committed_index(), log.last_index().get()), (RaftIndex::new(5), last));
    assert_eq!(checkpoints(&disk), [5], "the damaged checkpoint is not used as a fallback later");
    drop(log);
    assert_eq!(reopened(&disk, 1), all);
}

#[test]
fn damaged_checkpoint_still_proves_that_its_entries_were_flushed() {
    let (sim, disk, _) = with_checkpoints(&[(5, b""), (8, b"")]);
    sim.flip_bit(&files(&disk, ".state")[1], 30, 0);
    // Damages entry 8. The checkpoint's name alone proves that the entry was flushed.
    let segments = files(&disk, ".log");
    assert!(segments[1].ends_with("00000000000000000006-00000000000000000008.log"), "{segments:?}");
    sim.flip_bit(&segments[1], 100, 0);
    let (_, detail) = quarantined(open(&disk, 1));
    assert!(detail.contains("up to 8 were flushed"), "{detail}");
}

#[test]
fn checkpoint_with_other_members_is_not_kept_as_spare() {
    let (sim, disk, last) = with_checkpoints(&[(5, b"a, b, c"), (8, b"c, d, e")]);
    assert_eq!(checkpoints(&disk), [8]);
    // The older checkpoint may still exist if a crash prevented its removal.
    let (_, other_disk, _) = with_checkpoints(&[(5, b"a, b, c")]);
    let old = files(&other_disk, ".state").pop().expect("there");
    let read = |path: &Path| other_disk.open(path, flowstone_storage::OpenMode::Read).expect("there");
    let mut bytes = vec![0; other_disk.file_len(&old).expect("there") as usize];
    read(&old).read_exact_at(&mut bytes, 0).expect("read");
    sim.set_bytes(&old, bytes);
    assert_eq!(checkpoints(&disk), [5, 8]);
    let log = open(&disk, last).expect("opens");
    assert_eq!((log.checkpoint().applied, log.spare_checkpoint()), (RaftIndex::new(8), None));
    assert_eq!(checkpoints(&disk), [8]);
}

#[test]
fn spare_checkpoint_survives_restart_and_is_removed_by_retention() {
    let (_, disk, last) = with_checkpoints(&[(5, b""), (8, b"")]);
    let mut log = open(&disk, last).expect("opens");
    assert_eq!(log.spare_checkpoint(), Some(RaftIndex::new(5)));
    // The spare checkpoint stays if only segments below both checkpoints are deleted. It is removed with the first
    // entry that would have to be replayed after it.
    log.commit_to(RaftIndex::new(last));
    let checkpoint = |log: &mut Log, offset: Offset, index: u64| {
        log.set_log_start(offset);
        let checkpoint = log.new_checkpoint(RaftIndex::new(index), Bytes::new(), Bytes::new());
        log.write_checkpoint(checkpoint).expect("written");
    };
    let start = log.entry_meta(RaftIndex::new(8)).expect("held").base_offset;
    checkpoint(&mut log, start, 9);
    assert_eq!(log.delete_segments_below_checkpoint().expect("deleted"), 1);
    assert_eq!((log.spare_checkpoint(), checkpoints(&disk)), (Some(RaftIndex::new(8)), vec![8, 9]));
    let start = log.entry_meta(RaftIndex::new(18)).expect("held").base_offset;
    checkpoint(&mut log, start, 20);
    assert_eq!(log.spare_checkpoint(), Some(RaftIndex::new(9)));
    assert_eq!(log.delete_segments_below_checkpoint().expect("deleted"), 2);
    assert_eq!((log.spare_checkpoint(), checkpoints(&disk)), (None, vec![20]));
}

#[test]
fn log_opened_from_older_checkpoint_starts_at_its_first_file() {
    let (sim, disk, last) = with_checkpoints(&[(8, b"")]);
    let mut log = open(&disk, last).expect("opens");
    log.commit_to(RaftIndex::new(last));
    let start = log.entry_meta(RaftIndex::new(8)).expect("held").base_offset;
    log.set_log_start(start);
    let checkpoint = log.new_checkpoint(RaftIndex::new(9), Bytes::new(), Bytes::new());
    log.write_checkpoint(checkpoint).expect("written");
    assert_eq!(log.delete_segments_below_checkpoint().expect("deleted"), 1);
    let first = log.first_offset();
    drop(log);
    sim.flip_bit(&files(&disk, ".state")[1], 30, 0);
    let mut log = open(&disk, last).expect("opens");
    assert_eq!((log.checkpoint().applied, log.checkpoint().log_start), (RaftIndex::new(8), Offset::ZERO));
    assert_eq!(log.log_start(), first);
    assert!(matches!(log.read(Offset::ZERO, 1), Err(ReadError::OutOfRange { .. })));
    log.commit_to(log.last_index());
    read_all(&mut log).expect("reads");
}

#[test]
fn replica_of_newer_format_is_refused() {
    let (sim, disk, last) = simulated(1);
    let path = Path::new(DIR).join("replica");
    let mut bytes = sim.bytes(&path).expect("there");
    bytes[8] = 9;
    let covered = bytes.len() - 4;
    let crc = crc32fast::hash(&bytes[..covered]);
    bytes[covered..].copy_from_slice(&crc.to_le_bytes());
    sim.set_bytes(&path, bytes);
    let opened = open(&disk, last);
    assert!(matches!(opened, Err(OpenError::NewerFormat { found: 9, known: 2, .. })), "{opened:?}");
}

#[test]
fn segment_inspector_lists_batches_up_to_damage() {
    let (sim, disk, last) = simulated(3);
    let path = files(&disk, ".log").remove(0);
    let mut segment = SegmentInspector::open(&disk, &path).expect("opens");
    let batches: Vec<_> = segment.by_ref().map(|batch| batch.expect("readable")).collect();
    assert_eq!(batches.len() as u64, last - 1);
    assert_eq!(batches[0].control, Some(ControlType::NoOp));
    assert_eq!(batches[3].header.base_offset, Offset::new(3));
    assert!(matches!(segment.end(), Some(InspectedEnd::Clean { zeros, .. }) if *zeros > 0), "{:?}", segment.end());
    sim.flip_bit(&path, batches[2].position + 80, 0);
    let mut segment = SegmentInspector::open(&disk, &path).expect("opens");
    assert_eq!(segment.by_ref().count(), 2);
    let Some(InspectedEnd::Bad { position, detail }) = segment.end() else { panic!("{:?}", segment.end()) };
    assert!(*position == batches[2].position && detail.contains("CRC"), "{detail}");
    assert!(SegmentInspector::open(&disk, Path::new("/data/replica/replica")).is_err());
}

// ---- the file system ----

#[test]
fn opening_without_descriptors_fails_and_can_be_repeated() {
    let (sim, disk, last) = simulated(10);
    for go_well in 0..6 {
        sim.fail(Operation::Open, go_well);
        match open(&disk, last) {
            Err(error @ OpenError::Io { .. }) => assert!(error.to_string().contains("ulimit"), "{error}"),
            // Either opening needs fewer descriptors, or the file that could not be opened is rebuilt.
            Ok(log) => assert_eq!(log.last_index().get(), last),
            Err(error) => panic!("{error}"),
        }
        sim.cancel_faults();
    }
    assert_eq!(open(&disk, last).expect("opens").last_index().get(), last);
}

#[test]
fn reservation_without_descriptor_fails_and_does_not_poison() {
    let (sim, disk, last) = simulated(4);
    let mut log = open(&disk, last).expect("opens");
    sim.fail(Operation::Open, 0);
    let refused = log.reserve(5_000);
    assert!(matches!(refused, Err(StorageError::Io { action: "create", .. })), "{refused:?}");
    assert!(!log.is_poisoned());
    log.reserve(5_000).expect("a descriptor is free again");
    let entry = entry(&log, 1);
    log.append(&[entry], NOW).expect("appended");
}

#[test]
fn read_only_file_system_gives_error_with_advice() {
    let (sim, disk, last) = simulated(10);
    sim.set_read_only(true);
    let error = open(&disk, last).expect_err("cannot open");
    assert!(matches!(error, OpenError::Io { .. }), "{error:?}");
    assert!(error.to_string().contains("remount"), "{error}");
    sim.set_read_only(false);
    let mut log = open(&disk, last).expect("opens");
    sim.set_read_only(true);
    let entry = entry(&log, 1);
    assert!(log.append(&[entry], NOW).is_err());
    assert!(log.is_poisoned());
}

#[test]
fn full_disk_refuses_reservations_until_space_is_free() {
    let (sim, disk, last) = simulated(10);
    let config = LogConfig { segment_bytes: 100_000, headroom_bytes: 20_000, ..LogConfig::default() };
    let mut log = Log::open(disk, Path::new(DIR), config, RaftIndex::new(last), NOW).expect("opens");
    log.commit_to(RaftIndex::new(last));
    sim.set_bytes_max(Some(sim.used_bytes() + 60_000));
    let mut appended = 0;
    let error = loop {
        match log.reserve(1_000) {
            Ok(()) => {
                let entry = entry(&log, 1);
                log.append(&[entry], NOW).expect("a reserved write succeeds");
                appended += 1;
            }
            Err(error) => break error,
        }
    };
    assert!(matches!(error, StorageError::DiskFull { .. }) && error.is_disk_full(), "{error}");
    assert!(error.to_string().contains("retention"), "it says what to do: {error}");
    assert!(appended > 30 && !log.is_poisoned());
    assert!(log.reserve(1_000).is_err(), "still full");
    // Control batches that free disk space may use the reserve.
    log.reserve_privileged(200).expect("the disk headroom is usable");
    let payload = flowstone_protocol::control::log_start_payload(log.high_watermark());
    let control = EntryBody::Control { ctype: ControlType::LogStart, payload };
    let index = log.last_index().next();
    log.append(&[LogEntry { index, term: Term::new(2), body: control }], NOW).expect("appended");
    log.flush().expect("flushed");
    let log_start = log.high_watermark();
    log.commit_to(index);
    log.set_log_start(log_start);
    let checkpoint = log.new_checkpoint(index, Bytes::new(), Bytes::new());
    log.write_checkpoint(checkpoint).expect("there is disk space for a checkpoint");
    assert!(log.delete_segments_below_checkpoint().expect("deleted") > 0);
    sim.set_bytes_max(Some(sim.used_bytes() + 60_000));
    log.reserve(1_000).expect("there is disk space again");
}

#[test]
fn failed_flush_poisons_log_and_is_not_retried() {
    let (sim, disk, last) = simulated(4);
    let mut log = open(&disk, last).expect("opens");
    let first = entry(&log, 1);
    log.append(&[first], NOW).expect("appended");
    sim.fail(Operation::Sync, 0);
    let job = log.flush_job().expect("something to flush");
    assert!(log.flush_job().is_none(), "one in flight");
    let error = log.flush_done(job.run()).expect_err("it failed");
    assert!(matches!(error, StorageError::Io { action: "flush", .. }));
    assert_eq!(log.flushed_index().get(), last, "nothing was acknowledged");
    let second = entry(&log, 2);
    assert!(matches!(log.append(&[second], NOW), Err(StorageError::Poisoned { .. })));
    assert!(matches!(log.reserve(1), Err(StorageError::Poisoned { .. })));
    assert!(matches!(log.flush(), Err(StorageError::Poisoned { .. })));
    assert!(log.flush_job().is_none());
    // Opening the log again must write the entry again that is only in the page cache, so that it survives a power
    // failure.
    drop(log);
    sim.restart(Crash::Process);
    let log = open(&disk, last).expect("opens");
    assert_eq!(log.last_index().get(), last + 1);
    drop(log);
    sim.restart(Crash::Power);
    assert_eq!(open(&disk, last + 1).expect("opens").last_index().get(), last + 1);
}

// ---- entries ----

#[test]
fn invalid_entries_are_refused_and_do_not_poison() {
    let (_, disk, last) = simulated(2);
    let mut log = open(&disk, last).expect("opens");
    let index = log.last_index().next();
    let two_batches = Bytes::from([batch(1), batch(2)].concat());
    let control = flowstone_protocol::control::encode_control(
        ControlType::ProducerExpiry,
        Term::new(2),
        index,
        log.end_offset(),
        &[],
        ControlFormat::WithOffset,
    );
    for (term, body, why) in [
        (1, EntryBody::Batch(batch(1)), "below"),
        (3, EntryBody::Batch(batch(1)), "no-op"),
        (1 << 31, EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() }, "above"),
        (2, EntryBody::Batch(two_batches), "a batch of"),
        (2, EntryBody::Batch(batch(1).slice(..100)), "a batch of"),
        (2, EntryBody::Batch(Bytes::from_static(b"no batch")), "truncated"),
        (2, EntryBody::Batch(control), "control"),
    ] {
        let refused = log.append(&[LogEntry { index, term: Term::new(term), body }], NOW);
        let Err(StorageError::Refused { index: at, detail }) = refused else { panic!("{why}: {refused:?}") };
        assert!(at == index && detail.contains(why), "{detail}");
    }
    // A batch with offsets from another replica must get the same offsets here.
    let stamped = LogEntry { index, term: Term::new(2), body: EntryBody::Batch(batch(1)) };
    assert!(matches!(log.append_stamped(std::slice::from_ref(&stamped), NOW), Err(StorageError::Refused { .. })));
    log.append(&[stamped], NOW).expect("nothing is poisoned");
    let stored = log.stored_batch(index).expect("there");
    log.truncate_from(index).expect("cut");
    let again = LogEntry { index, term: Term::new(2), body: EntryBody::Batch(stored) };
    log.append_stamped(&[again], NOW).expect("it agrees");
}

// ---- retention ----

#[test]
fn retention_deletes_whole_committed_segments() {
    let (_, disk, last) = simulated(40);
    let mut log = open(&disk, last).expect("opens");
    let none = RetentionConfig::default();
    let by_bytes = |bytes| RetentionConfig { bytes: Some(bytes), ..none };
    let by_time = |seconds| RetentionConfig { time: Some(std::time::Duration::from_secs(seconds)), ..none };
    let later = NOW.after(std::time::Duration::from_secs(100));
    assert_eq!(log.retention_target(&by_bytes(0), later), None, "nothing is committed");
    log.commit_to(RaftIndex::new(last));
    assert_eq!(log.retention_target(&none, later), None);
    assert!(log.may_retain(&RetentionConfig::default(), later), "it has closed segments");
    assert_eq!(log.retention_target(&by_time(100), later), None, "exactly that old is kept");
    let all_sealed = log.retention_target(&by_time(99), later).expect("all are older");
    assert_eq!(log.retention_target(&by_bytes(0), later), Some(all_sealed));
    assert_eq!(log.retention_target(&by_bytes(log.size_bytes()), later), None);
    let target = log.retention_target(&by_bytes(log.size_bytes() - 1_000), later).expect("one segment");
    log.set_log_start(target);
    assert_eq!(log.log_start(), target);
    assert_eq!(log.delete_segments_below_checkpoint().expect("deleted"), 0, "no durable checkpoint has the log start");
    let checkpoint = log.new_checkpoint(RaftIndex::new(last), Bytes::new(), Bytes::new());
    log.write_checkpoint(checkpoint).expect("written");
    let before = files(&disk, ".log").len();
    assert_eq!(log.delete_segments_below_checkpoint().expect("deleted"), 1);
    assert_eq!(files(&disk, ".log").len(), before - 1);
    assert!(matches!(log.read(Offset::ZERO, 1), Err(ReadError::OutOfRange { log_start, .. }) if log_start == target));
    drop(log);
    let log = open(&disk, last).expect("opens");
    assert_eq!(log.log_start(), target);
    assert_eq!(log.term_at(RaftIndex::new(log.first_index().get() - 1)), Some(Term::new(2)));
}

#[test]
fn old_segment_is_closed() {
    let sim = SimDisk::new(1);
    let disk = sim.shared();
    let mut log = filled(&disk, 1);
    log.set_config(LogConfig { segment_age: Some(std::time::Duration::from_secs(10)), ..LogConfig::default() });
    assert!(
        !log.may_retain(&RetentionConfig::default(), NOW.after(std::time::Duration::from_secs(9))),
        "there is nothing to be looked at"
    );
    assert!(log.may_retain(&RetentionConfig::default(), NOW.after(std::time::Duration::from_secs(10))));
    assert!(log.may_retain(&RetentionConfig::default(), Timestamp::new(NOW.get() - 1)), "the clock was ahead");
    assert_eq!(
        log.roll_if_due(&RetentionConfig::default(), NOW.after(std::time::Duration::from_secs(9))).ok(),
        Some(false)
    );
    assert_eq!(
        log.roll_if_due(&RetentionConfig::default(), NOW.after(std::time::Duration::from_secs(10))).ok(),
        Some(true)
    );
    assert_eq!(
        log.roll_if_due(&RetentionConfig::default(), NOW.after(std::time::Duration::from_secs(99))).ok(),
        Some(false),
        "an empty one is not old"
    );
    assert_eq!(files(&disk, ".log").len(), 2);
}

// ---- the data directory, on a real disk ----

fn real() -> (tempfile::TempDir, Arc<dyn Disk>) {
    (tempfile::tempdir().expect("a folder"), Arc::new(RealDisk::new(64)))
}

fn open_dir(disk: &Arc<dyn Disk>, path: &Path) -> Result<DataDir, DataDirError> {
    DataDir::open_or_create(Arc::clone(disk), path, DirectoryId::new(42), 4)
}

#[test]
fn data_directory_keeps_its_identity_when_opened_again() {
    let (folder, disk) = real();
    let path = folder.path().join("a/b");
    let mut dir = open_dir(&disk, &path).expect("made");
    assert_eq!((dir.id(), dir.cluster(), dir.hard_state_files()), (DirectoryId::new(42), None, 4));
    dir.set_cluster(ClusterId::new(9)).expect("noted");
    let partition = TopicPartition::new(TopicId::new(5), PartitionId::new(3));
    let file_number = dir.hard_state_file_of(partition);
    Log::create(&disk, &dir.replica_dir(partition), identity(), Bytes::new()).expect("created");
    drop(dir);
    let mut dir = DataDir::open_or_create(Arc::clone(&disk), &path, DirectoryId::new(1), 16).expect("opens");
    assert_eq!((dir.id(), dir.cluster(), dir.hard_state_files()), (DirectoryId::new(42), Some(ClusterId::new(9)), 4));
    assert_eq!(dir.hard_state_file_of(partition), file_number);
    assert_eq!(dir.replicas().expect("listed"), [partition]);
    let refused = dir.set_cluster(ClusterId::new(10));
    assert!(matches!(refused, Err(DataDirError::OtherCluster { .. })), "{refused:?}");
    dir.remove_replica(partition).expect("removed");
    dir.remove_replica(partition).expect("gone already");
    assert_eq!(dir.replicas().expect("listed"), []);
}

#[test]
fn data_directory_in_use_is_refused() {
    let (folder, disk) = real();
    let dir = open_dir(&disk, folder.path()).expect("made");
    let error = open_dir(&disk, folder.path()).expect_err("in use");
    assert!(matches!(error, DataDirError::Locked { .. }) && error.to_string().contains("another broker"), "{error}");
    drop(dir);
    open_dir(&disk, folder.path()).expect("free again");
}

#[test]
fn data_directory_of_newer_format_is_refused() {
    let (folder, disk) = real();
    drop(open_dir(&disk, folder.path()).expect("made"));
    let path = folder.path().join("manifest");
    let mut bytes = std::fs::read(&path).expect("there");
    bytes[8] = 5;
    let covered = bytes.len() - 4;
    let crc = crc32fast::hash(&bytes[..covered]);
    bytes[covered..].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(&path, &bytes).expect("written");
    let error = open_dir(&disk, folder.path()).expect_err("newer");
    assert!(matches!(error, DataDirError::Newer { found: 5, known: 4, .. }), "{error}");
    bytes[20] ^= 1;
    std::fs::write(&path, &bytes).expect("written");
    let error = open_dir(&disk, folder.path()).expect_err("rotten");
    assert!(matches!(error, DataDirError::Damaged { .. }), "{error}");
}

#[test]
fn read_only_data_directory_is_refused() {
    let sim = SimDisk::new(1);
    let disk = sim.shared();
    disk.create_dir_all(Path::new("/data")).expect("a folder");
    sim.set_read_only(true);
    let error = open_dir(&disk, Path::new("/data")).expect_err("read-only");
    assert!(
        matches!(error, DataDirError::NotWritable { .. }) && error.to_string().contains("write permission"),
        "{error}"
    );
}

#[test]
fn files_of_the_finder_are_ignored() {
    let (folder, disk) = real();
    for file in [".DS_Store", "topics/.DS_Store"] {
        std::fs::write(folder.path().join(file), "...").expect("written");
        open_dir(&disk, folder.path()).expect("opened");
    }
}

#[test]
fn folder_with_other_files_is_refused() {
    let (folder, disk) = real();
    std::fs::write(folder.path().join("thesis.tex"), "...").expect("written");
    let error = open_dir(&disk, folder.path()).expect_err("not empty");
    assert!(matches!(error, DataDirError::NotEmpty { .. }) && error.to_string().contains("thesis.tex"), "{error}");
}

#[test]
fn data_directory_opens_after_crash_during_creation() {
    for seed in 0..200 {
        let sim = SimDisk::new(seed);
        let disk = sim.shared();
        let path = Path::new("/data");
        sim.crash_after(seed % 50);
        let made = open_dir(&disk, path).map(|dir| dir.id());
        let crashed = sim.is_crashed();
        sim.restart(if seed % 2 == 0 { Crash::Power } else { Crash::Process });
        let dir = open_dir(&disk, path).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        assert!(crashed || made.is_ok());
        for file_number in 0..4 {
            let (_, _, rot) =
                flowstone_storage::HardStateFile::open(Arc::clone(&disk), &dir.hard_state_dir(), file_number)
                    .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            assert_eq!(rot, None, "seed {seed}, file {file_number}");
        }
    }
}

#[test]
fn replica_can_be_created_again_after_crash_during_creation() {
    let mut whole = 0;
    for seed in 0..200 {
        let sim = SimDisk::new(seed);
        let disk = sim.shared();
        sim.crash_after(seed % 20);
        let made = Log::create(&disk, Path::new(DIR), identity(), Bytes::new());
        let crashed = sim.is_crashed();
        sim.restart(if seed % 2 == 0 { Crash::Power } else { Crash::Process });
        let exists = Log::exists(&disk, Path::new(DIR)).expect("known");
        assert!(made.is_err() || exists || crashed, "seed {seed}: the created directory is kept");
        if !exists {
            Log::create(&disk, Path::new(DIR), identity(), Bytes::new()).expect("created again");
        }
        whole += u64::from(exists);
        assert_eq!(open(&disk, 1).expect("opens").last_index(), RaftIndex::new(1), "seed {seed}");
        let again = Log::create(&disk, Path::new(DIR), identity(), Bytes::new());
        assert!(
            matches!(again, Err(StorageError::Io { source, .. }) if source.kind() == std::io::ErrorKind::AlreadyExists)
        );
    }
    assert!(whole > 20 && whole < 190, "{whole}");
}

#[test]
fn replicas_created_together_are_whole_or_absent_after_a_crash() {
    let dirs = ["/data/topics/a/0", "/data/topics/a/1", "/data/topics/b/0"].map(Path::new);
    let mut counts = BTreeSet::new();
    for seed in 0..600 {
        let sim = SimDisk::new(seed);
        sim.set_loses_dirs(true);
        let disk = sim.shared();
        let file_system = disk.file_system(Path::new("/")).expect("the simulated disk has one");
        sim.crash_after(seed % 30);
        let logs = dirs.map(|dir| NewLog { dir, identity: identity(), membership: Bytes::new() });
        let made = Log::create_many(&disk, &*file_system, &logs);
        sim.restart(Crash::Power);
        let exist = dirs.map(|dir| Log::exists(&disk, dir).expect("known"));
        assert!(made.is_err() || exist == [true; 3], "seed {seed}: created replicas are kept");
        counts.insert(exist.iter().filter(|exists| **exists).count());
        for (dir, exists) in dirs.into_iter().zip(exist) {
            if !exists {
                Log::create(&disk, dir, identity(), Bytes::new()).expect("created again");
            }
            Log::open(Arc::clone(&disk), dir, small_segments(), RaftIndex::new(1), NOW).expect("opens");
        }
    }
    assert_eq!(counts, BTreeSet::from([0, 1, 2, 3]));
}

#[test]
fn small_entry_after_a_large_one_gets_few_zeros() {
    let disk = SimDisk::new(7).shared();
    drop(filled(&disk, 0));
    let config = LogConfig { headroom_bytes: 0, ..LogConfig::default() };
    let mut log = Log::open(Arc::clone(&disk), Path::new(DIR), config, RaftIndex::new(2), NOW).expect("opens");
    // Returns the length of the segment's file.
    let mut append = |value_bytes: usize| {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.append(NOW, None, Some(&vec![7; value_bytes]), []).expect("a record");
        let entry = LogEntry { body: EntryBody::Batch(builder.build()), ..entry(&log, 0) };
        log.append(&[entry], NOW).expect("appended");
        log.flush().expect("flushed");
        disk.file_len(&files(&disk, ".log")[0]).expect("a segment")
    };
    let after_large = append(1_000_000);
    assert!(append(100) - after_large < 32 << 10);
    // If the entries stay small, the file grows in ever larger steps again.
    let lengths: BTreeSet<u64> = (0..100).map(|_| append(10_000)).collect();
    assert!(lengths.len() < 10, "{lengths:?}");
}

#[test]
fn crash_between_pieces_of_zeros_keeps_the_flushed_entries() {
    let append = |log: &mut Log| {
        let mut builder = RecordBatchBuilder::new(Compression::None);
        builder.append(NOW, None, Some(&[7; 50_000]), []).expect("a record");
        log.append(&[LogEntry { body: EntryBody::Batch(builder.build()), ..entry(log, 0) }], NOW)?;
        log.flush()
    };
    // These operations include appends with two, four and more pieces of zeros.
    for operations in 0..40 {
        let sim = SimDisk::new(operations);
        let mut flushed = filled(&sim.shared(), 0).flushed_index();
        let open = |flushed| Log::open(sim.shared(), Path::new(DIR), LogConfig::default(), flushed, NOW);
        let mut log = open(flushed).expect("opens");
        sim.crash_after(operations);
        while let Ok(index) = append(&mut log) {
            flushed = index;
        }
        drop(log);
        sim.restart(Crash::Power);
        // Opening checks every batch, and fails if a flushed one is missing or damaged.
        let last = append(&mut open(flushed).expect("opens after the crash")).expect("appended");
        sim.restart(Crash::Power);
        assert!(last > flushed);
        assert_eq!(open(last).expect("opens again").last_index(), last);
    }
}

// ---- the real disk ----

#[test]
fn many_logs_work_with_few_descriptors() {
    let (folder, _) = real();
    let real = RealDisk::new(8);
    let disk: Arc<dyn Disk> = Arc::new(real.clone());
    let mut logs = Vec::new();
    for number in 0..40 {
        let dir = folder.path().join(number.to_string());
        Log::create(&disk, &dir, identity(), Bytes::new()).expect("a new log");
        let config = small_segments();
        let mut log = Log::open(Arc::clone(&disk), &dir, config, RaftIndex::new(1), NOW).expect("opens");
        let no_op = EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() };
        log.append(&[LogEntry { index: RaftIndex::new(2), term: Term::new(2), body: no_op }], NOW).expect("appended");
        log.flush().expect("flushed");
        logs.push(log);
    }
    for value in 1..20 {
        for log in &mut logs {
            let entry = entry(log, value);
            log.reserve(entry.data_bytes()).expect("space");
            log.append(&[entry], NOW).expect("appended");
            log.flush().expect("flushed");
            log.commit_to(log.last_index());
        }
        assert!(real.open_files() <= 12, "{} files are open", real.open_files());
    }
    let all: Vec<_> = logs.iter_mut().map(|log| read_all(log).expect("reads")).collect();
    assert!(all.iter().all(|bytes| *bytes == all[0] && !bytes.is_empty()));
    for (number, log) in logs.into_iter().enumerate() {
        let last = log.close().expect("closes");
        let dir = folder.path().join(number.to_string());
        let mut log = Log::open(Arc::clone(&disk), &dir, small_segments(), last, NOW).expect("opens");
        log.commit_to(last);
        assert_eq!(read_all(&mut log).expect("reads"), all[0]);
    }
}

#[test]
fn clean_close_removes_zeros_written_ahead() {
    let (folder, disk) = real();
    let dir = folder.path().join("replica");
    Log::create(&disk, &dir, identity(), Bytes::new()).expect("a new log");
    let config = LogConfig::default();
    let mut log = Log::open(Arc::clone(&disk), &dir, config, RaftIndex::new(1), NOW).expect("opens");
    let no_op = EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() };
    log.append(&[LogEntry { index: RaftIndex::new(2), term: Term::new(2), body: no_op }], NOW).expect("appended");
    let segment = dir.join("00000000000000000000-00000000000000000002.log");
    let bytes = log.size_bytes();
    assert!(std::fs::metadata(&segment).expect("there").len() > bytes, "zeros are written ahead");
    log.close().expect("closes");
    assert_eq!(std::fs::metadata(&segment).expect("there").len(), bytes);
}

// ---- cases that only a hostile disk shows ----

#[test]
fn damaged_entry_above_checkpoint_is_found_at_opening() {
    // The damage is in an earlier segment and in the last one. Entries of both are replayed, and only opening checks
    // the CRCs of replayed entries.
    for batches in [4, 150] {
        let sim = SimDisk::new(7);
        let disk = sim.shared();
        let config = LogConfig { segment_bytes: 1 << 20, segment_batches_max: 140, ..small_segments() };
        Log::create(&disk, Path::new(DIR), identity(), Bytes::new()).expect("a new log");
        let open = |flushed| Log::open(Arc::clone(&disk), Path::new(DIR), config.clone(), RaftIndex::new(flushed), NOW);
        let mut log = open(1).expect("opens");
        let no_op = EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() };
        log.append(&[LogEntry { index: RaftIndex::new(2), term: Term::new(2), body: no_op }], NOW).expect("appended");
        for value in 1..=batches {
            let entry = entry(&log, value);
            log.append(&[entry], NOW).expect("appended");
        }
        log.flush().expect("flushed");
        let last = log.last_index().get();
        log.close().expect("closed");
        open(last).expect("opens");
        // Flips a bit in the producer id of the second batch.
        let first = files(&disk, ".log").remove(0);
        let position = SegmentInspector::open(&disk, &first).expect("a segment").nth(1).expect("there").expect("there");
        sim.flip_bit(&first, position.position + 50, 3);
        let (offset, _) = quarantined(open(last));
        assert_eq!(offset, Offset::new(1), "{batches} batches");
    }
}

#[test]
fn log_with_many_segments_stays_below_descriptor_limit() {
    let folder = tempfile::tempdir().expect("a folder");
    let real = RealDisk::new(16);
    let disk: Arc<dyn Disk> = Arc::new(real.clone());
    let dir = folder.path().join("replica");
    Log::create(&disk, &dir, identity(), Bytes::new()).expect("a new log");
    let mut log = Log::open(Arc::clone(&disk), &dir, small_segments(), RaftIndex::new(1), NOW).expect("opens");
    let no_op = EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() };
    log.append(&[LogEntry { index: RaftIndex::new(2), term: Term::new(2), body: no_op }], NOW).expect("appended");
    for value in 1..=250 {
        let entry = entry(&log, value);
        log.append(&[entry], NOW).expect("appended");
        log.flush().expect("flushed");
        log.commit_to(log.last_index());
    }
    // Uses the index of every segment.
    for back in 1..=250 {
        let end = log.high_watermark();
        found(log.find_records_from_end(back, end));
    }
    assert!(real.open_files() <= 16, "{} files are open", real.open_files());
}

fn found(lookup: Result<Lookup, ReadError>) -> Option<FoundRecord> {
    match lookup.expect("looked up") {
        Lookup::Found(found) => found,
        Lookup::Ticket(ticket) => ticket.run().expect("looked up"),
    }
}

#[test]
fn failed_optional_roll_keeps_old_segment() {
    let sim = SimDisk::new(7);
    let disk = sim.shared();
    drop(filled(&disk, 2));
    let config =
        LogConfig { segment_age: Some(std::time::Duration::from_secs(10)), segment_bytes: 1 << 20, ..small_segments() };
    let mut log = Log::open(disk, Path::new(DIR), config, RaftIndex::new(4), NOW).expect("opens");
    let later = NOW.after(std::time::Duration::from_secs(60));
    sim.fail(Operation::Create, 0);
    let entry = entry(&log, 9);
    log.append(&[entry], later).expect("the old segment takes it");
    assert!(!log.is_poisoned());
    assert_eq!(files(&sim.shared(), ".log").len(), 1);
    sim.fail(Operation::Create, 0);
    assert_eq!(log.roll_if_due(&RetentionConfig::default(), later).ok(), Some(false));
    assert_eq!(log.roll_if_due(&RetentionConfig::default(), later).ok(), Some(true), "tried again");
}

#[test]
fn segment_is_closed_after_clock_was_ahead() {
    let disk = SimDisk::new(7).shared();
    Log::create(&disk, Path::new(DIR), identity(), Bytes::new()).expect("a new log");
    let age = std::time::Duration::from_secs(10);
    let config = LogConfig { segment_age: Some(age), segment_bytes: 1 << 20, ..small_segments() };
    let mut log = Log::open(disk, Path::new(DIR), config, RaftIndex::new(1), NOW).expect("opens");
    let no_op = EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() };
    let ahead = NOW.after(std::time::Duration::from_secs(1_000_000));
    log.append(&[LogEntry { index: RaftIndex::new(2), term: Term::new(2), body: no_op }], ahead).expect("appended");
    let entry = entry(&log, 1);
    log.append(&[entry], ahead).expect("appended");
    assert_eq!(
        log.roll_if_due(&RetentionConfig::default(), NOW).ok(),
        Some(false),
        "the age counts from the clock correction"
    );
    assert_eq!(log.roll_if_due(&RetentionConfig::default(), NOW.after(age)).ok(), Some(true));
}

#[test]
fn uncached_lookup_returns_ticket_and_damage_is_found_once() {
    let (sim, disk, last) = checkpointed(40);
    let mut log = open(&disk, last).expect("opens");
    log.commit_to(RaftIndex::new(last));
    sim.set_cold(true);
    // The first segment's index is not in memory, so lookups return tickets.
    assert!(matches!(log.read(Offset::new(2), 1), Ok(Read::Ticket(_))));
    assert!(matches!(log.find_timestamp(NOW), Ok(Lookup::Ticket(_))));
    let end = log.high_watermark();
    assert!(matches!(log.find_records_from_end(39, end), Ok(Lookup::Ticket(_))));
    let epoch = log.epoch_of_offset(Offset::new(1)).expect("the log has this offset");
    assert_eq!(found(log.find_timestamp(NOW)), Some(FoundRecord { offset: Offset::new(1), timestamp: NOW, epoch }));
    assert_eq!(found(log.find_records_from_end(39, end)).map(|record| record.offset), Some(Offset::new(2)));
    // The segments' latest timestamps are known without reading.
    assert!(matches!(log.find_timestamp(NOW.after(std::time::Duration::from_secs(1))), Ok(Lookup::Found(None))));
    drop(log);

    // A ticket rebuilds a missing index. If the segment is damaged too, the ticket tries that only once.
    let sealed = files(&disk, ".log")[1].clone();
    let base: i64 =
        sealed.file_name().and_then(|name| name.to_str()).expect("a name")[..20].parse().expect("an offset");
    let mut log = open(&disk, last).expect("opens");
    log.commit_to(RaftIndex::new(last));
    disk.remove_file(&sealed.with_extension("index")).expect("removed");
    sim.flip_bit(&sealed, 100, 3);
    let read = |log: &mut Log| match log.read(Offset::new(base), 1) {
        Ok(Read::Archived(read)) => panic!("no segment is offloaded: {read:?}"),
        Ok(Read::Ticket(ticket)) => ticket.run().map(|_| ()),
        Ok(Read::Bytes(_)) => Ok(()),
        Err(error) => Err(error),
    };
    assert!(matches!(read(&mut log), Err(ReadError::Corrupt { .. })));
    // From now on reads fail without reading the file, so the file may be missing.
    disk.remove_file(&sealed).expect("removed");
    assert!(matches!(log.read(Offset::new(base), 1), Err(ReadError::Corrupt { .. })));
}

#[test]
fn lookup_in_deleted_segment_writes_no_index() {
    let (_, disk, last) = checkpointed(40);
    let mut log = open(&disk, last).expect("opens");
    log.commit_to(RaftIndex::new(last));
    let index = files(&disk, ".index")[0].clone();
    disk.remove_file(&index).expect("removed");
    let Ok(Read::Ticket(ticket)) = log.read(Offset::new(1), 1) else { panic!("a ticket") };
    let end = log.high_watermark();
    log.set_log_start(end);
    let entry = entry(&log, 41);
    log.append(&[entry], NOW).expect("appended");
    log.flush().expect("flushed");
    log.commit_to(log.last_index());
    for _ in 0..2 {
        let checkpoint = log.new_checkpoint(log.last_index(), Bytes::new(), Bytes::new());
        log.write_checkpoint(checkpoint).expect("written");
        let entry = self::entry(&log, 42);
        log.append(&[entry], NOW).expect("appended");
        log.flush().expect("flushed");
        log.commit_to(log.last_index());
    }
    assert!(log.delete_segments_below_checkpoint().expect("deleted") > 0);
    assert!(ticket.run().is_err(), "its bytes are gone");
    assert!(!disk.exists(&index).expect("known"), "an index of a segment that is gone");
}

#[test]
fn created_log_opens_without_flushes_and_survives_power_failure() {
    for seed in 0..50 {
        let sim = SimDisk::new(seed);
        let (disk, dir) = (sim.shared(), Path::new(DIR));
        Log::create(&disk, dir, identity(), Bytes::new()).expect("created");
        let before = sim.counts().operations;
        let log = Log::open_created(Arc::clone(&disk), dir, small_segments(), NOW).expect("opens");
        assert_eq!((sim.counts().operations, log.last_index()), (before, RaftIndex::new(1)));
        drop(log);
        sim.restart(Crash::Power);
        assert_eq!(files(&disk, ".log").len(), 1, "seed {seed}");
        open(&disk, 1).expect("opens");
    }
}

#[test]
fn created_replica_is_not_lost_with_parent_folder() {
    let (mut lost, mut kept) = (0, 0);
    for seed in 0..200 {
        let sim = SimDisk::new(seed);
        let disk = sim.shared();
        let path = Path::new("/mnt/disk/data");
        sim.set_loses_dirs(true);
        let open_dir = || DataDir::open_or_create(sim.shared(), path, DirectoryId::new(7), 2);
        // The process is killed at any point while both are created. What exists afterwards must survive a power
        // failure.
        sim.crash_after(seed % 60);
        let make =
            |dir: &DataDir| Log::create(&disk, &dir.replica_dir(identity().topic_partition), identity(), Bytes::new());
        let _ = open_dir().map(|dir| make(&dir));
        sim.cancel_crash();
        sim.restart(Crash::Process);
        let dir = open_dir().expect("opens or begins again");
        let replica = dir.replica_dir(identity().topic_partition);
        let exists = Log::exists(&disk, &replica).expect("known");
        if exists {
            Log::open(Arc::clone(&disk), &replica, small_segments(), RaftIndex::new(1), NOW).expect("opens");
        }
        drop(dir);
        sim.restart(Crash::Power);
        lost += sim.counts().dirs_lost;
        if exists {
            kept += 1;
            assert!(Log::exists(&disk, &replica).expect("known"), "seed {seed}: a whole replica is gone");
        }
        assert_eq!(open_dir().expect("opens").id(), DirectoryId::new(7), "seed {seed}");
    }
    assert!(lost > 0 && kept > 0, "{lost} folders lost, {kept} replicas made");
}

#[test]
fn concurrent_creation_and_removal_of_partitions_succeeds() {
    let folder = tempfile::tempdir().expect("a folder");
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new(64));
    let dir = DataDir::open_or_create(Arc::clone(&disk), folder.path(), DirectoryId::new(7), 1).expect("made");
    let topic = TopicId::new(9);
    std::thread::scope(|threads| {
        for number in 0..4 {
            let (dir, disk) = (&dir, &disk);
            threads.spawn(move || {
                let partition = TopicPartition::new(topic, PartitionId::new(number));
                for _ in 0..50 {
                    disk.create_dir_all(&dir.replica_dir(partition)).expect("made");
                    dir.remove_replica(partition).expect("removed");
                }
            });
        }
    });
    assert!(dir.replicas().expect("listed").is_empty());
}

#[test]
fn small_read_is_copied_from_active_segment_and_mapped_from_sealed_one() {
    let mut log = filled(&SimDisk::new(7).shared(), 7);
    // Loads the index of the sealed segment, so that no ticket is needed for that.
    log.entry_meta(RaftIndex::new(3)).expect("indexed");
    for (offset, is_mapped) in [(1, true), (7, false)] {
        let [first, second] = [(); 2].map(|()| match log.read(Offset::new(offset), 1) {
            Ok(Read::Bytes(mut bytes)) => bytes.chunks.remove(0),
            other => panic!("{other:?}"),
        });
        assert_eq!(first, second);
        assert_eq!(first.as_ptr() == second.as_ptr(), is_mapped, "offset {offset}");
    }
}

#[test]
fn evicted_records_are_read_by_ticket_and_a_bad_sector_is_an_error() {
    // The newest sealed segment, and the active one.
    for from_end in [1, 0] {
        let sim = SimDisk::new(7);
        let disk = sim.shared();
        let mut log = filled(&disk, 7);
        let segments = files(&disk, ".log");
        assert_eq!(segments.len(), 2);
        let offset = Offset::new(if from_end == 0 { 7 } else { 1 });
        // Loads the index of the sealed segment, so that no ticket is needed for that.
        log.entry_meta(RaftIndex::new(3)).expect("indexed");
        // The simulated disk reports a bad sector only to read calls, not to maps.
        sim.set_unreadable(&segments[1 - from_end], 0..1_000);
        assert!(matches!(log.read(offset, 1), Ok(Read::Bytes(_))), "records in memory come from the map");
        sim.set_cold(true);
        let Ok(Read::Ticket(ticket)) = log.read(offset, 1) else { panic!("evicted records came from the map") };
        assert!(matches!(ticket.run(), Err(ReadError::Io { .. })));
        sim.set_cold(false);
        assert!(matches!(log.read(offset, 1), Ok(Read::Ticket(_))), "they are not mapped again");

        let fresh = log.end_offset();
        log.append(&[entry(&log, 8)], NOW).expect("appended");
        log.commit_to(log.last_index());
        assert!(matches!(log.read(fresh, 1), Ok(Read::Bytes(_))), "new records come from the map");
    }
}

#[test]
fn flipped_bit_is_found_in_a_direct_read() {
    let sim = SimDisk::new(7);
    let disk = sim.shared();
    let mut log = filled(&disk, 7);
    sim.set_cold(true);
    // The simulated disk reads the start of a file directly.
    let mut verify = || match log.read(Offset::ZERO, 1 << 20) {
        Ok(Read::Ticket(ticket)) => ticket.run().expect("read").verify(),
        other => panic!("{other:?}"),
    };
    verify().expect("intact");
    let segment = disk.open(&files(&disk, ".log")[0], flowstone_storage::OpenMode::ReadWrite).expect("opened");
    let (mut byte, position) = ([0], flowstone_protocol::HEADER_BYTES as u64);
    segment.read_exact_at(&mut byte, position).and_then(|()| segment.write_at(&[byte[0] ^ 1], position)).expect("set");
    assert!(matches!(verify(), Err(ReadError::Corrupt { position: 0, .. })));
}
