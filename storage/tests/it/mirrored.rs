//! Tests logs with the batches of a mirror, which have holes although this log was never compacted.

use bytes::Bytes;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::control::encode_marker;
use flowstone_protocol::record::cleaning::{Cleaned, Horizon, clean, empty_batch};
use flowstone_protocol::record::records;
use flowstone_protocol::{
    Compression, ControlType, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence,
    Term,
};
use flowstone_storage::{
    CompactionConfig, CompactionLimits, EntryBody, Log, LogConfig, LogEntry, Lookup, Read, Settled, SimDisk,
};

use crate::source::{NOW, checkpoint, choose_format, config, created, open, settle};

const WIDE: i64 = 1 << 31;
/// Offsets of the records in the log of [`mirror`].
const OFFSETS: [i64; 5] = [WIDE + 1, WIDE + 4, 2 * WIDE + 8, 2 * WIDE + 10, 2 * WIDE + 16];

/// Returns a transactional batch of six offsets that has records only at these deltas. Each delta has its own key.
fn thinned(deltas: &[i64]) -> Bytes {
    let (id, epoch) = (ProducerId::new(7), ProducerEpoch::new(0));
    let mut batch = RecordBatchBuilder::new(Compression::None).producer(id, epoch, Sequence::new(0)).transactional();
    (0..6).for_each(|key| batch.append(NOW, Some(&[key]), Some(b"value"), []).expect("small"));
    match clean(&batch.build(), 1 << 20, Horizon::Untouched, |record| deltas.contains(&record.offset.get())) {
        Ok(Cleaned::Changed(batch)) => batch,
        other => panic!("{other:?}"),
    }
}

fn mirror() -> (SimDisk, Log) {
    choose_format(2);
    let (sim, mut log) = created(1, 1 << 20);
    let widest = empty_batch(Offset::ZERO, Offset::new(WIDE), LeaderEpoch::NONE);
    let (producer_id, producer_epoch, coordinator_epoch) = (ProducerId::new(7), ProducerEpoch::new(0), 1.into());
    // The source aborted a transaction of the same producer. The copier has left its batches out.
    let abort =
        encode_marker(&Marker { producer_id, producer_epoch, number: None, commit: false, coordinator_epoch }, NOW);
    let batches = [widest.clone(), thinned(&[1, 4]), widest, abort, thinned(&[1, 3]), thinned(&[3])];
    let no_op = EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() };
    for body in [no_op].into_iter().chain(batches.map(EntryBody::Batch)) {
        log.append(&[LogEntry { index: log.last_index().next(), term: Term::new(2), body }], NOW).expect("appended");
    }
    settle(&mut log);
    (sim, log)
}

/// Checks that reads, searches from the end and counts agree on the `offsets` of the records.
#[track_caller]
fn check(log: &mut Log, offsets: &[i64]) {
    let (end, mut next, mut read) = (log.high_watermark(), Offset::ZERO, Vec::new());
    while next < end {
        let mut bytes = match log.read(next, 1 << 20).expect("in range") {
            Read::Bytes(bytes) => bytes,
            Read::Ticket(ticket) => ticket.run().expect("read"),
            Read::Archived(read) => panic!("no segment is offloaded: {read:?}"),
        };
        bytes.verify().expect("intact");
        next = bytes.next;
        let batches = bytes.chunks.into_iter().flat_map(split_batches).map(|batch| batch.expect("whole"));
        for (_, batch) in batches.filter(|(header, _)| header.data_records() > 0) {
            read.extend(records(batch, 0).expect("a batch").map(|record| record.expect("valid").offset.get()));
        }
    }
    assert_eq!(read, offsets);
    for (n, offset) in (1..).zip(offsets.iter().rev().copied().map(Offset::new)) {
        let found = match log.find_records_from_end(n, end).expect("searched") {
            Lookup::Found(found) => found,
            Lookup::Ticket(ticket) => ticket.run().expect("searched"),
        };
        assert_eq!(found.map(|found| found.offset), Some(offset), "record {n} from the end");
        let counts = [offset, offset.next()].map(|from| log.records_between(from, end).and_then(|it| it.wait()).ok());
        assert_eq!(counts, [Some(n), Some(n - 1)], "records from offset {offset}");
    }
}

#[test]
fn records_of_a_mirror_are_counted_in_active_and_sealed_segments() {
    let (sim, mut log) = mirror();
    check(&mut log, &OFFSETS);
    log.seal().expect("sealed");
    check(&mut log, &OFFSETS);
    let last = log.close().expect("closed");
    let mut log = open(&sim.shared(), 1 << 20, last);
    settle(&mut log);
    check(&mut log, &OFFSETS);
}

#[test]
fn compaction_of_a_mirror_passes_the_widest_gaps_and_takes_no_copy_for_aborted() {
    let (_sim, mut log) = mirror();
    let compaction = Some(CompactionConfig { dirty_per_mille_min: 1, ..CompactionConfig::default() });
    log.set_config(LogConfig { compaction, ..config(1 << 20) });
    log.seal().expect("sealed");
    settle(&mut log);
    checkpoint(&mut log);
    let limits = CompactionLimits { up_to: log.last_index(), memory_bytes: 1 << 20, now: NOW, seed: 1 };
    let mut pass = log.begin_compaction(Settled::new(log.high_watermark(), Vec::new()), limits).expect("due");
    while !pass.step(u64::MAX).expect("cleaned").is_done {
        log.compacted(&mut pass);
    }
    log.compacted(&mut pass);
    check(&mut log, &[OFFSETS[1], OFFSETS[2], OFFSETS[4]]);
}
