//! Which segments a log offloads, and what it answers for their offsets afterwards.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::{ControlType, Offset, RaftIndex, Timestamp};
use flowstone_storage::segment_name::SegmentName;
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{
    CatalogChange, CatalogCleaning, Checkpoint, EntryBody, Install, Log, LogEntry, Lookup, Read, ReadError,
    RetentionConfig, SimDisk, StorageError,
};

use crate::archived_log::{ArchivedLog, KEEP_NOTHING, object};
use crate::source::{self, DIR, NOW, identity};

const HOUR: Duration = Duration::from_secs(3_600);
/// One seed for each format of control batches.
const SEEDS: [u64; 2] = [0, 2];

fn by_time(time: Duration) -> RetentionConfig {
    RetentionConfig { time: Some(time), bytes: None }
}

fn by_bytes(bytes: u64) -> RetentionConfig {
    RetentionConfig { time: None, bytes: Some(bytes) }
}

#[test]
fn segments_stay_until_a_durable_checkpoint_has_a_needed_catalog() {
    for seed in SEEDS {
        let mut it = ArchivedLog::new(seed, KEEP_NOTHING);
        it.write(20, NOW);
        let first = it.upload();
        it.checkpoint().expect("written");
        assert_eq!((it.offload(), it.log.offload_awaits_checkpoint(NOW, false)), (0, false), "not needed");
        it.change(&CatalogChange::Needed);
        it.write(20, NOW);
        assert_eq!((it.offload(), it.log.offload_awaits_checkpoint(NOW, false)), (0, true), "not durable");
        it.checkpoint().expect("written");
        let second = it.upload();
        assert!(it.offload() > 0 && it.log.first_local_offset() <= first.end);
        it.checkpoint().expect("written");
        assert!(it.offload() > 0 && (first.end..=second.end).contains(&it.log.first_local_offset()));
        assert!(!it.log.offload_awaits_checkpoint(NOW, false));
        it.assert_complete("offloaded");
    }
}

#[test]
fn local_limits_decide_how_much_stays() {
    let mut it = ArchivedLog::uploaded(0, by_bytes(3_000), 4);
    it.offload();
    assert!((3_000..4_000).contains(&it.log.size_bytes()), "{}", it.log.size_bytes());

    let mut it = ArchivedLog::uploaded(0, by_time(HOUR), 2);
    let old_end = it.log.catalog().end().expect("an object");
    it.write(12, NOW.after(HOUR));
    it.upload();
    it.checkpoint().expect("written");
    assert_eq!(it.log.offload(NOW.after(HOUR), false).ok(), Some(0));
    it.log.offload(NOW.after(2 * HOUR), false).expect("offloaded");
    assert_eq!(it.log.first_local_offset(), old_end);
}

#[test]
fn short_disk_offloads_everything_but_only_with_a_local_limit() {
    for seed in SEEDS {
        let mut it = ArchivedLog::uploaded(seed, by_time(HOUR), 2);
        it.log.offload(NOW, true).expect("offloaded");
        assert_eq!(Some(it.log.first_local_offset()), it.log.catalog().end());
        let mut it = ArchivedLog::uploaded(seed, RetentionConfig::default(), 2);
        assert_eq!(it.log.offload(NOW, true).ok(), Some(0));
    }
}

#[test]
fn quiet_log_offloads_its_active_segment_and_goes_on() {
    for seed in SEEDS {
        let mut it = ArchivedLog::uploaded(seed, by_time(HOUR), 0);
        it.write(2, NOW);
        let object = it.upload();
        it.checkpoint().expect("written");
        let later = NOW.after(2 * HOUR);
        assert!(it.log.may_retain(&RetentionConfig::default(), later));
        assert_eq!(it.log.offload(later, false).ok(), Some(1), "seed {seed}");
        assert_eq!((it.log.first_local_offset(), it.files(".log").len()), (object.end, 1));
        assert!(it.log.may_retain(&RetentionConfig::default(), later), "its objects may expire");
        it.restart(Crash::Power).expect("opens");
        it.assert_complete("reopened");
        it.write(2, NOW);
        it.upload();
        it.assert_complete("written again");
    }
}

#[test]
fn uncommitted_entries_after_an_offloaded_segment_can_be_truncated() {
    let mut it = ArchivedLog::uploaded(2, by_time(HOUR), 1);
    let (index, term) = (it.log.last_index().next(), it.log.last_term());
    let body = EntryBody::Control { ctype: ControlType::ProducerExpiry, payload: Bytes::new() };
    it.log.append(&[LogEntry { index, term, body }], NOW).expect("appended");
    // The entry takes no offset, so the objects have all offsets of its segment.
    it.log.offload(NOW, true).expect("offloaded");
    it.log.truncate_from(index).expect("truncated");
    it.write(3, NOW);
    it.restart(Crash::Power).expect("opens");
    it.assert_complete("truncated");
}

#[test]
fn object_above_the_high_watermark_is_ignored() {
    let mut it = ArchivedLog::new(2, KEEP_NOTHING);
    it.write(1, NOW);
    let object = object(0, it.log.high_watermark().get() + 1, 1);
    assert!(!it.change(&CatalogChange::Append { object, cleaning: CatalogCleaning::NONE }));
}

#[test]
fn archived_read_keeps_the_bounds_of_a_local_one() {
    let mut it = ArchivedLog::uploaded(2, KEEP_NOTHING, 7);
    it.offload();
    it.trim(Offset::new(3));
    let (objects, at) = (it.log.catalog().objects().to_vec(), Offset::new(4));
    let Ok(Read::Archived(read)) = it.log.read_below(at, 100, Offset::new(6)) else { panic!("archived") };
    assert_eq!((read.object, read.below, &read.following[..]), (objects[0], Offset::new(6), &objects[1..5]));
    assert!(matches!(it.log.read_below(at, 100, at), Ok(Read::Bytes(bytes)) if bytes.is_empty()));
    assert!(matches!(it.log.read(Offset::new(2), 100), Err(ReadError::OutOfRange { .. })));
}

#[test]
fn epochs_counts_and_ends_of_records_are_known_for_offloaded_offsets() {
    for seed in SEEDS {
        let mut it = ArchivedLog::uploaded(seed, by_bytes(1_500), 4);
        it.write(2, NOW);
        let objects = it.log.catalog().objects().to_vec();
        let answers = |log: &mut Log| -> Vec<_> {
            let answer = |at: Offset| {
                let epoch = log.epoch_of_offset(at).expect("an epoch");
                let count = log.records_between(at, log.high_watermark()).and_then(|count| count.wait());
                (epoch, log.epoch_end(epoch), count.expect("counted"), log.records_end_below(at).expect("found"))
            };
            objects.iter().map(|object| object.first()).map(answer).collect()
        };
        let before = answers(&mut it.log);
        assert!(it.offload() > 0 && it.log.first_local_offset() > objects[2].first());
        assert_eq!(answers(&mut it.log), before);
        it.checkpoint().expect("written");
        it.restart(Crash::Process).expect("opens");
        it.sim.set_cold(true);
        assert_eq!(answers(&mut it.log), before);
    }
}

#[test]
fn lookups_stop_at_the_first_local_offset() {
    let mut it = ArchivedLog::uploaded(2, by_bytes(1_500), 3);
    it.offload();
    let found = |lookup| match lookup {
        Ok(Lookup::Found(found)) => found.map(|found| found.offset),
        Ok(Lookup::Ticket(ticket)) => ticket.run().expect("looked up").map(|found| found.offset),
        Err(error) => panic!("{error}"),
    };
    let (first, end) = (it.log.first_local_offset(), it.log.high_watermark());
    assert!(first > Offset::ZERO);
    assert_eq!(found(it.log.find_timestamp(NOW)), Some(first));
    assert_eq!(found(it.log.find_max_timestamp()), Some(first));
    assert_eq!(found(it.log.find_records_from_end(1_000, end)), Some(first));
    assert_eq!(it.log.offset_before_records(1_000, end), first);
}

#[test]
fn retention_deletes_whole_objects_and_counts_each_byte_once() {
    let mut it = ArchivedLog::uploaded(2, by_bytes(4_000), 4);
    it.offload();
    let objects = it.log.catalog().objects().to_vec();
    let above = it.log.bytes_from(objects[3].end);
    let last_three = objects[1..].iter().map(|object| object.index_position).sum::<u64>() + above;
    assert_eq!(it.log.retention_target(&by_bytes(last_three + 1), NOW), None);
    assert_eq!(it.log.retention_target(&by_bytes(last_three), NOW), Some(objects[0].end));
    assert_eq!(it.log.retention_target(&by_time(HOUR), NOW.after(HOUR)), None);
    it.trim(objects[0].end.next());
    assert_eq!(it.log.catalog().objects(), &objects[1..]);

    // Records that were never uploaded expire too.
    it.write(12, NOW);
    let target = it.log.retention_target(&by_time(HOUR), NOW.after(2 * HOUR)).expect("expired");
    assert!(target > objects[3].end);
    it.trim(target);
    assert!(it.log.catalog().is_empty() && !it.log.is_offloaded());
    it.upload();
    it.assert_complete("trimmed");
}

#[test]
fn objects_with_missing_future_or_old_timestamps_age_from_when_they_were_written() {
    for timestamp in [Timestamp::NONE, NOW.after(1_000 * HOUR), NOW.before(1_000 * HOUR)] {
        let mut it = ArchivedLog::uploaded(2, KEEP_NOTHING, 0);
        it.write(12, timestamp);
        let object = it.upload();
        it.checkpoint().expect("written");
        it.offload();
        assert_eq!(it.log.retention_target(&by_time(HOUR), NOW.after(HOUR)), None);
        assert_eq!(it.log.retention_target(&by_time(HOUR), NOW.after(2 * HOUR)), Some(object.end));
    }
}

#[test]
fn damaged_segment_is_offloaded_only_if_objects_have_it() {
    let mut it = ArchivedLog::uploaded(0, by_time(HOUR), 2);
    it.write(12, NOW);
    it.checkpoint().expect("written");
    let name = |path: &Path| path.file_name().and_then(|name| SegmentName::of_log_file(name.to_str()?));
    let segments: Vec<_> = it.files(".log").iter().filter_map(|path| name(path)).collect();
    assert_eq!(it.log.offload_through(segments[segments.len() - 2]).ok(), Some(false));
    assert_eq!(it.log.offload_through(segments[1]).ok(), Some(true));
    assert_eq!(it.log.first_local_offset(), segments[2].base_offset);
    it.assert_complete("offloaded");
}

#[test]
fn copy_of_a_replica_begins_at_the_catalogs_end() {
    for (seed, later_batches) in [(0, 0), (0, 9), (2, 0), (2, 9)] {
        let mut it = ArchivedLog::uploaded(seed, by_time(HOUR), 3);
        it.write(later_batches, NOW);
        it.checkpoint().expect("written");
        let (offset, index) = it.log.tail_start().expect("found").expect("allowed");
        assert_eq!(Some(offset), it.log.catalog().end());
        let (target, checkpoint) = (SimDisk::new(9), it.log.checkpoint().clone());
        let begin = |checkpoint: &Checkpoint, offset| {
            let (file, config) = (checkpoint.encode(), source::config(1_000));
            Install::begin(&target.shared(), Path::new(DIR), identity(2), &file, index, offset, config)
        };
        let mut not_needed = Checkpoint { catalog: Default::default(), ..checkpoint.clone() };
        let objects = checkpoint.catalog.objects().to_vec();
        not_needed.catalog.apply(&CatalogChange::ReplaceAll { objects, cleaning: CatalogCleaning::NONE }, Offset::ZERO);
        assert!(matches!(begin(&not_needed, offset), Err(StorageError::NotInstallable { .. })));
        assert!(matches!(begin(&checkpoint, offset.next()), Err(StorageError::NotInstallable { .. })));
        let mut install = begin(&checkpoint, offset).expect("begun");
        while !install.has_all() {
            let range = source::range(&it.log, install.next_index(), checkpoint.applied, 500).expect("read");
            install.append(range.bytes).expect("appended");
        }
        install.finish().expect("installed");
        it.sim = target;
        it.restart(Crash::Power).expect("opens");
        assert_eq!((it.log.log_start(), it.log.first_local_offset()), (Offset::ZERO, offset));
        assert_eq!(it.log.epochs(), checkpoint.epochs);
        it.assert_complete("copied");
    }
    let mut only_backed_up = ArchivedLog::uploaded(0, RetentionConfig::default(), 1);
    assert_eq!(only_backed_up.log.tail_start().ok(), Some(None));
}

#[test]
fn log_is_created_from_a_cut_only_if_objects_have_all_its_records() {
    for seed in SEEDS {
        let mut it = ArchivedLog::uploaded(seed, KEEP_NOTHING, 2);
        it.write(3, NOW);
        let mut cut = it.log.new_checkpoint(it.log.committed_index(), Bytes::from_static(b"members"), Bytes::new());
        let create =
            |disk: &SimDisk, cut: &Checkpoint| Log::create_from(&disk.shared(), Path::new(DIR), identity(2), cut);
        let target = SimDisk::new(seed);
        assert!(matches!(create(&target, &cut), Err(StorageError::NotInstallable { .. })), "the tail is missing");
        let tail = CatalogChange::Append { object: it.upload(), cleaning: CatalogCleaning::NONE };
        assert!(cut.catalog.apply(&tail, cut.log_start));
        for operations in 0.. {
            let target = SimDisk::new(operations);
            target.crash_after(operations);
            let is_done = create(&target, &cut).is_ok();
            target.restart(Crash::Power);
            if !Log::exists(&target.shared(), Path::new(DIR)).expect("asked") {
                assert!(!is_done);
                create(&target, &cut).expect("created");
            }
            it.log = source::open(&target.shared(), 1_000, RaftIndex::new(1));
            assert_eq!((it.log.last_index(), it.log.first_local_offset()), (cut.applied, cut.end_offset_at_applied));
            it.assert_complete("restored");
            if is_done {
                break;
            }
        }
        it.elect();
        it.write(3, NOW);
        it.assert_complete("written again");
    }
}
