//! Long runs of a queue's entries: what readers get, and how retention, compaction and offloading get rid of them.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::{
    BatchHeader, Compression, ControlFormat, ControlType, Offset, RaftIndex, RecordBatchBuilder, Term, Timestamp,
};
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{
    CompactionConfig, CompactionLimits, EntryBody, Log, LogConfig, LogEntry, Lookup, Read, ReadBytes, RecordCount,
    RetentionConfig, Settled, SimDisk,
};

use crate::archived_log::{ArchivedLog, KEEP_NOTHING};
use crate::source::{self, DELIVERIES_PAYLOAD, DIR, NOW, append_deliveries, checkpoint, settle};

/// A seed of [`source::choose_format`] for each format.
const FORMATS: [u64; 2] = [0, 2];
const SECOND: Duration = Duration::from_secs(1);

fn elected(format: u64, segment_bytes: u64) -> (SimDisk, Log) {
    source::choose_format(format);
    let (sim, mut log) = source::created(1, segment_bytes);
    let body = EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() };
    log.append(&[LogEntry { index: log.last_index().next(), term: Term::new(2), body }], NOW).unwrap();
    (sim, log)
}

/// Appends a record, and returns its offset.
fn record(log: &mut Log, key: &str, timestamp: Timestamp) -> Offset {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    builder.append(timestamp, Some(key.as_bytes()), Some(b"value"), []).unwrap();
    let entry =
        LogEntry { index: log.last_index().next(), term: log.last_term(), body: EntryBody::Batch(builder.build()) };
    log.append(&[entry], NOW).unwrap()[0].base_offset
}

fn read(log: &mut Log, from: Offset, bytes_max: usize) -> ReadBytes {
    let mut bytes = match log.read(from, bytes_max).unwrap() {
        Read::Bytes(bytes) => bytes,
        Read::Ticket(ticket) => ticket.run().unwrap(),
        Read::Archived(read) => panic!("no segment is offloaded: {read:?}"),
    };
    bytes.verify().unwrap();
    bytes
}

/// Reads the whole log, and checks that the batches cover all offsets and show no payload. Returns the offsets of the
/// records, the number of reads, and their size.
fn read_all(log: &mut Log, bytes_max: usize) -> (Vec<Offset>, usize, usize) {
    let (mut found, mut reads, mut bytes, mut at) = (Vec::new(), 0, 0, log.log_start());
    while at < log.high_watermark() {
        let read = read(log, at, bytes_max);
        (reads, bytes) = (reads + 1, bytes + read.len());
        for (header, batch) in read.chunks.into_iter().flat_map(split_batches).map(Result::unwrap) {
            assert!(header.base_offset == at && header.takes_offsets(), "{header:?} at offset {at}");
            assert!(!batch.windows(DELIVERIES_PAYLOAD.len()).any(|part| part == DELIVERIES_PAYLOAD));
            found.extend((header.data_records() > 0).then_some(at));
            at = header.next_offset();
        }
        assert_eq!(at, read.next);
    }
    (found, reads, bytes)
}

fn found(lookup: Lookup) -> Option<Offset> {
    let record = match lookup {
        Lookup::Found(found) => found,
        Lookup::Ticket(ticket) => ticket.run().unwrap(),
    };
    record.map(|record| record.offset)
}

fn reopened(sim: &SimDisk, log: Log) -> Log {
    let (config, last) = (log.config().clone(), log.last_index());
    drop(log);
    sim.restart(Crash::Power);
    let mut log = Log::open(sim.shared(), Path::new(DIR), config, last, NOW).unwrap();
    log.commit_to(last);
    log
}

fn limits(now: Timestamp) -> CompactionLimits {
    CompactionLimits { up_to: RaftIndex::new(u64::MAX), memory_bytes: 1 << 20, seed: 1, now }
}

/// Runs a pass if one is due, and returns whether one was.
fn compact(log: &mut Log) -> bool {
    settle(log);
    checkpoint(log);
    let settled = Settled::new(log.high_watermark(), Vec::new());
    let Some(mut pass) = log.begin_compaction(settled, limits(NOW)) else { return false };
    loop {
        let step = pass.step(1 << 20).unwrap();
        log.compacted(&mut pass);
        if step.is_done {
            return true;
        }
    }
}

/// Writes two records with `entries` entries before, between and after them, and checks reads and lookups.
fn expect_run_is_passed(entries: u64, segment_bytes: u64) {
    for format in FORMATS {
        let (sim, mut log) = elected(format, segment_bytes);
        append_deliveries(&mut log, entries / 10);
        let first = record(&mut log, "a", NOW);
        append_deliveries(&mut log, entries);
        let second = record(&mut log, "b", NOW.after(SECOND));
        append_deliveries(&mut log, entries / 10);
        settle(&mut log);
        checkpoint(&mut log);
        let segments = (log.size_bytes() / segment_bytes + entries / (1 << 18)) as usize;
        assert!(segments >= 3, "whole segments have only entries");
        let mut log = reopened(&sim, log);
        for bytes_max in [1, 1 << 20] {
            let (records, reads, bytes) = read_all(&mut log, bytes_max);
            assert_eq!(records, [first, second]);
            // The first read of a segment opens its index, and may return only one entry.
            let reads_max = 8 + 2 * segments + entries as usize / 5_000;
            assert!(reads <= reads_max && bytes <= 200 * reads_max, "{reads} reads of {bytes} bytes");
        }
        let end = log.high_watermark();
        assert_eq!(log.records_between(first.next(), end).and_then(RecordCount::wait).unwrap(), 1);
        assert_eq!(log.records_end_below(end).unwrap(), Some(second.next()));
        assert_eq!(log.records_end_below(second).unwrap(), Some(first.next()));
        for (timestamp, expected) in [(Timestamp::NONE, Some(first)), (NOW.after(SECOND), Some(second))] {
            assert_eq!(found(log.find_timestamp(timestamp).unwrap()), expected);
        }
        assert_eq!(found(log.find_timestamp(NOW.after(2 * SECOND)).unwrap()), None);
        assert_eq!(found(log.find_max_timestamp().unwrap()), Some(second));
        assert_eq!(found(log.find_records_from_end(2, end).unwrap()), Some(first));
    }
}

#[test]
fn readers_pass_segments_of_entries_in_few_small_reads() {
    expect_run_is_passed(20_000, 200 << 10);
}

#[test]
#[ignore = "long: writes 2.4 million entries"]
fn readers_pass_a_million_entries_in_few_small_reads() {
    expect_run_is_passed(1_000_000, 1 << 30);
}

#[test]
fn read_of_records_between_entries_has_one_chunk_and_no_payload() {
    for format in FORMATS {
        let (_sim, mut log) = elected(format, 1 << 30);
        let write = |number: u64| {
            let offset = record(&mut log, "a", NOW);
            append_deliveries(&mut log, number % 4);
            offset
        };
        let written: Vec<_> = (0..2_000).map(write).collect();
        settle(&mut log);
        assert_eq!(read_all(&mut log, 1 << 20).0, written);
        assert_eq!(read_all(&mut log, 500).0, written);
        assert_eq!(read(&mut log, written[0], 1 << 20).chunks.len(), 1);
    }
}

#[test]
fn read_of_entries_stops_at_its_limit_and_at_the_high_watermark() {
    let (_sim, mut log) = elected(0, 1 << 30);
    append_deliveries(&mut log, 100);
    settle(&mut log);
    append_deliveries(&mut log, 100);
    assert_eq!(read(&mut log, Offset::new(10), 1).next, log.high_watermark());
    let Read::Bytes(bytes) = log.read_below(Offset::new(10), 1, Offset::new(50)).unwrap() else { panic!("no ticket") };
    let header = BatchHeader::parse(&bytes.chunks[0]).unwrap();
    assert_eq!((header.base_offset.get(), header.next_offset().get(), bytes.next.get()), (10, 50, 50));
}

#[test]
fn copy_by_offset_has_the_entries_that_take_offsets_as_they_are_stored() {
    let (_sim, mut log) = elected(0, 1 << 30);
    append_deliveries(&mut log, 10);
    settle(&mut log);
    let copied = log.offset_range(Offset::ZERO, log.high_watermark(), 1 << 20).unwrap().run().unwrap();
    let (first, last) = (log.first_index(), log.last_index());
    assert_eq!(copied.bytes, source::batches(&mut log, first, last).concat());
}

#[test]
fn retention_deletes_segments_of_entries_with_the_records_before_them() {
    for format in FORMATS {
        let (_sim, mut log) = elected(format, 4_000);
        record(&mut log, "a", NOW);
        append_deliveries(&mut log, 1_000);
        settle(&mut log);
        let retention = RetentionConfig { time: Some(SECOND), bytes: None };
        assert_eq!(log.retention_target(&retention, NOW), None);
        let target = log.retention_target(&retention, NOW.after(2 * SECOND)).unwrap();
        log.set_log_start(target);
        checkpoint(&mut log);
        log.delete_segments_below_checkpoint().unwrap();
        assert!(log.size_bytes() <= 4_000, "{} bytes are left", log.size_bytes());
    }
}

#[test]
fn compaction_removes_segments_of_entries_although_no_record_follows() {
    for format in FORMATS {
        let (sim, mut log) = elected(format, 4_000);
        log.set_config(LogConfig { compaction: Some(CompactionConfig::default()), ..log.config().clone() });
        let offset = record(&mut log, "a", NOW);
        for _ in 0..3 {
            append_deliveries(&mut log, 1_000);
            assert!(compact(&mut log));
            assert!(!compact(&mut log), "passes come to an end");
            assert!(log.size_bytes() <= 2 * 4_000, "{} bytes are left", log.size_bytes());
            log = reopened(&sim, log);
            assert_eq!(read_all(&mut log, 1 << 20).0, [offset]);
        }
    }
}

#[test]
fn no_pass_is_due_in_a_log_that_has_only_entries_without_offsets() {
    let (_sim, mut log) = elected(2, 4_000);
    assert_eq!(log.control_format(), ControlFormat::WithoutOffset);
    log.set_config(LogConfig { compaction: Some(CompactionConfig::default()), ..log.config().clone() });
    append_deliveries(&mut log, 1_000);
    assert!(!compact(&mut log));
    log.delete_segments_below_checkpoint().unwrap();
    assert!(log.size_bytes() <= 4_000, "{} bytes are left", log.size_bytes());
}

#[test]
fn compaction_lag_counts_from_the_first_record_behind_entries_after_a_restart() {
    let (sim, mut log) = elected(2, 1 << 30);
    let compaction = CompactionConfig { lag_max: Some(10 * SECOND), dirty_per_mille_min: 1_000, ..Default::default() };
    log.set_config(LogConfig { compaction: Some(compaction), ..log.config().clone() });
    record(&mut log, "a", NOW);
    log.seal().unwrap();
    assert!(compact(&mut log));
    append_deliveries(&mut log, 1_000);
    record(&mut log, "a", NOW);
    record(&mut log, "a", NOW.after(9 * SECOND));
    log.seal().unwrap();
    settle(&mut log);
    checkpoint(&mut log);
    let log = reopened(&sim, log);
    let is_due = |seconds| log.is_compaction_due(log.high_watermark(), &limits(NOW.after(seconds * SECOND)));
    assert_eq!((is_due(9), is_due(10)), (false, true));
}

#[test]
fn segments_of_entries_are_offloaded_and_their_objects_are_read() {
    for format in FORMATS {
        let mut archived = ArchivedLog::uploaded(format, KEEP_NOTHING, 2);
        append_deliveries(&mut archived.log, 500);
        archived.write(3, NOW);
        append_deliveries(&mut archived.log, 500);
        settle(&mut archived.log);
        archived.upload();
        archived.checkpoint().unwrap();
        archived.offload();
        assert!(archived.log.size_bytes() <= 2_000, "{} bytes are left", archived.log.size_bytes());
        archived.restart(Crash::Power).unwrap();
        archived.assert_complete("after a restart");
    }
}
