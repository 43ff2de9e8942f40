//! Which records retention and compaction may remove, and when. Covers logs without writes, and wrong clocks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_basics::levels::gates;
use flowstone_protocol::{
    Compression, ControlType, Offset, ProducerEpoch, ProducerId, RaftIndex, RecordBatchBuilder, Sequence, Term,
    Timestamp,
};
use flowstone_storage::{
    AbortedTransaction, CompactionConfig, CompactionLimits, EntryBody, Log, LogConfig, LogEntry, LogStart, RecordCount,
    RetentionConfig, Settled, SimDisk,
};

use crate::source::{self, NOW, checkpoint, created, open, settle};

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

fn append(log: &mut Log, body: EntryBody, now: Timestamp) {
    let begins = matches!(body, EntryBody::Control { ctype: ControlType::NoOp, .. });
    let term = Term::new(log.last_term().get() + u64::from(begins));
    log.append(&[LogEntry { index: log.last_index().next(), term, body }], now).expect("appended");
    settle(log);
}

fn no_op(log: &mut Log) {
    append(log, EntryBody::Control { ctype: ControlType::NoOp, payload: Bytes::new() }, NOW);
}

fn records(log: &mut Log, timestamps: &[Timestamp]) {
    let mut builder = RecordBatchBuilder::new(Compression::None);
    for timestamp in timestamps {
        builder.append(*timestamp, Some(b"key"), Some(&[7; 100]), []).expect("small");
    }
    append(log, EntryBody::Batch(builder.build()), NOW);
}

/// Moves the log start to `to`, as a follower does when it receives the leader's log-start control batch. Then deletes
/// the segments below the log start.
fn let_go(log: &mut Log, to: Offset) {
    let payload = LogStart { offset: to, records_end: None }.encode();
    append(log, EntryBody::Control { ctype: ControlType::LogStart, payload }, NOW);
    log.set_log_start(to);
    checkpoint(log);
    log.delete_segments_below_checkpoint().expect("deleted");
}

fn by_time(time: Duration) -> RetentionConfig {
    RetentionConfig { time: Some(time), bytes: None }
}

/// Returns a log with a no-op at offset 0 and three records at offsets 1 to 3, all with this `timestamp`.
fn three_records(timestamp: Timestamp) -> (SimDisk, Log) {
    let (sim, mut log) = created(1, 1 << 20);
    no_op(&mut log);
    records(&mut log, &[timestamp; 3]);
    (sim, log)
}

#[test]
fn expired_records_of_active_segment_are_deleted_and_control_batches_are_not() {
    let (_sim, mut log) = three_records(NOW);
    no_op(&mut log);
    let retention = by_time(10 * SECOND);
    let (early, late) = (NOW.after(10 * SECOND), NOW.after(11 * SECOND));
    assert!(!log.may_retain(&retention, early) && log.may_retain(&retention, late));
    assert_eq!(log.roll_if_due(&retention, early).ok(), Some(false));
    assert_eq!(log.retention_target(&retention, early), None);
    assert_eq!(log.roll_if_due(&retention, late).ok(), Some(true));
    assert_eq!(log.retention_target(&retention, late), Some(Offset::new(5)));
    let_go(&mut log, Offset::new(5));
    assert_eq!(log.local_start().0, Offset::new(5), "its files are gone");

    // From here on the log has only the control batch with the log start, however much time passes.
    let much_later = NOW.after(30 * DAY);
    assert!(!log.may_retain(&retention, much_later));
    assert_eq!(log.roll_if_due(&retention, much_later).ok(), Some(false));
    assert!(log.seal().expect("closed"));
    assert_eq!(log.retention_target(&retention, much_later), None);
    // The control batch is deleted together with the next records.
    records(&mut log, &[NOW]);
    assert_eq!(log.roll_if_due(&retention, late).ok(), Some(true));
    assert_eq!(log.retention_target(&retention, late), Some(log.high_watermark()));
}

#[test]
fn active_segment_is_emptied_if_its_records_are_expired_or_trimmed() {
    let retention = by_time(10 * SECOND);
    let late = NOW.after(11 * SECOND);
    let (_sim, mut expired) = three_records(NOW);
    let (_sim, mut spent) = three_records(NOW);
    no_op(&mut spent);
    spent.set_log_start(Offset::new(4));
    assert!(expired.may_retain(&retention, late));
    assert_eq!(expired.roll_if_due(&retention, late).ok(), Some(true));
    assert_eq!(spent.retention_target(&RetentionConfig::default(), NOW), Some(spent.high_watermark()));
}

#[test]
fn records_that_are_old_when_they_are_written_age_from_their_arrival() {
    let (_sim, mut log) = three_records(NOW.before(30 * DAY));
    let (week, early, late) = (by_time(7 * DAY), NOW.after(7 * DAY), NOW.after(7 * DAY + SECOND));
    assert!(!log.may_retain(&week, early) && log.may_retain(&week, late));
    assert_eq!(log.roll_if_due(&week, early).ok(), Some(false));
    assert_eq!(log.roll_if_due(&week, late).ok(), Some(true));
    assert_expires_a_week_after_now(&mut log);
}

#[track_caller]
fn assert_expires_a_week_after_now(log: &mut Log) {
    let week = by_time(7 * DAY);
    assert_eq!(log.retention_target(&week, NOW.after(7 * DAY)), None);
    assert_eq!(log.retention_target(&week, NOW.after(7 * DAY + SECOND)), Some(log.high_watermark()));
}

#[test]
fn arrival_outlasts_compaction_and_a_restart() {
    let (sim, mut log) = three_records(NOW.before(30 * DAY));
    log.set_feature_level(gates::ARRIVAL_TIMES.level());
    let compaction = CompactionConfig { lag_min: DAY, ..CompactionConfig::default() };
    log.set_config(LogConfig { compaction: Some(compaction), ..source::config(1 << 20) });
    log.seal().expect("closed");
    settle(&mut log);
    checkpoint(&mut log);
    let end = log.high_watermark();
    assert!(!log.is_compaction_due(end, &limits(NOW)), "the minimum lag counts from the arrival too");
    let mut pass = log.begin_compaction(Settled::new(end, Vec::new()), limits(NOW.after(DAY))).expect("due");
    while !pass.step(u64::MAX).expect("cleaned").is_done {
        log.compacted(&mut pass);
    }
    log.compacted(&mut pass);
    drop(pass);
    assert_expires_a_week_after_now(&mut log);
    let last = log.close().expect("closed");
    assert_expires_a_week_after_now(&mut open(&sim.shared(), 1 << 20, last));
}

#[test]
fn records_after_the_checkpoint_are_no_older_than_their_file() {
    let (sim, mut log) = three_records(NOW.before(30 * DAY));
    log.seal().expect("closed");
    let last = log.close().expect("closed");
    let mut log = open(&sim.shared(), 1 << 20, last);
    log.commit_to(last);
    assert_expires_a_week_after_now(&mut log);
}

#[test]
fn checkpoint_has_arrivals_only_if_records_were_late_and_the_level_allows_it() {
    let level = gates::ARRIVAL_TIMES.level();
    for (level, timestamp, count) in [(level, NOW, 0), (level - 1, NOW.before(DAY), 0), (level, NOW.before(DAY), 1)] {
        let (_sim, mut log) = three_records(timestamp);
        log.set_feature_level(level);
        checkpoint(&mut log);
        assert_eq!(log.checkpoint().arrivals.len(), count, "level {level}, timestamp {timestamp}");
    }
}

#[test]
fn arrival_on_a_clock_that_was_ahead_keeps_records_only_for_the_retention_time() {
    let (_sim, mut log) = three_records(NOW.before(400 * DAY));
    log.seal().expect("closed");
    let corrected = NOW.before(365 * DAY);
    for (seconds, is_expired) in [(0, false), (30, false), (60, false), (90, true)] {
        let now = corrected.after(seconds * SECOND);
        log.note_time(now);
        assert_eq!(log.retention_target(&by_time(60 * SECOND), now).is_some(), is_expired, "after {seconds} s");
    }
}

#[test]
fn log_start_at_end_begins_new_segment() {
    let (_sim, mut log) = three_records(NOW);
    let before = log.size_bytes();
    let end = log.high_watermark();
    let_go(&mut log, end);
    assert_eq!(log.local_start().0, Offset::new(4));
    assert!(log.size_bytes() < before / 2);
    // A log start in the middle of a segment leaves records in it, so the segment stays.
    records(&mut log, &[NOW; 3]);
    let_go(&mut log, Offset::new(6));
    assert_eq!(log.local_start().0, Offset::new(4));
}

#[test]
fn segment_with_only_trimmed_records_is_deleted_without_retention() {
    let (_sim, mut log) = three_records(NOW);
    // Another control batch is written first, so the log start is not the end of the log.
    let payload = LogStart { offset: Offset::new(4), records_end: None }.encode();
    no_op(&mut log);
    append(&mut log, EntryBody::Control { ctype: ControlType::LogStart, payload }, NOW);
    log.set_log_start(Offset::new(4));
    let forever = RetentionConfig::default();
    assert!(log.may_retain(&forever, NOW));
    assert_eq!(log.retention_target(&forever, NOW), Some(log.high_watermark()));
    log.seal().expect("closed");
    assert_eq!(log.retention_target(&forever, NOW), Some(log.high_watermark()));
}

#[test]
fn records_end_is_found_before_control_batches() {
    let (_sim, mut log) = three_records(NOW);
    let end = |log: &mut Log, below: i64| log.records_end_below(Offset::new(below)).expect("found").map(Offset::get);
    assert_eq!((end(&mut log, 0), end(&mut log, 1)), (None, None));
    assert_eq!((end(&mut log, 2), end(&mut log, 4)), (Some(2), Some(4)));
    for _ in 0..300 {
        no_op(&mut log);
    }
    assert_eq!(end(&mut log, 304), Some(4));
    log.seal().expect("closed");
    no_op(&mut log);
    assert_eq!((end(&mut log, 305), end(&mut log, 200)), (Some(4), Some(4)));
    records(&mut log, &[NOW]);
    assert_eq!((end(&mut log, 305), end(&mut log, 306)), (Some(4), Some(306)));
    log.set_log_start(Offset::new(4));
    assert_eq!((end(&mut log, 305), end(&mut log, 306)), (None, Some(306)), "deleted records are ignored");
}

#[test]
fn segment_with_future_timestamp_expires_after_retention_time() {
    let (_sim, mut log) = three_records(NOW.after(365 * DAY));
    log.seal().expect("closed");
    records(&mut log, &[NOW]);
    log.seal().expect("closed");
    let retention = by_time(60 * SECOND);
    let mut now = NOW;
    while log.retention_target(&retention, now).is_none() {
        now = now.after(30 * SECOND);
        log.note_time(now);
        assert!(now < NOW.after(200 * SECOND), "kept for {} ms", now.get() - NOW.get());
    }
    assert!(now > NOW.after(60 * SECOND), "it may be as young as when it was first seen");
    assert_eq!(log.retention_target(&retention, now), Some(log.high_watermark()), "later segments are included");
}

#[test]
fn future_timestamp_does_not_shorten_retention_of_other_records() {
    let (_sim, mut log) = three_records(NOW.after(365 * DAY));
    let retention = by_time(60 * SECOND);
    let mut now = NOW;
    for _ in 0..20 {
        now = now.after(30 * SECOND);
        records(&mut log, &[now]);
        log.note_time(now);
        assert_eq!(log.roll_if_due(&retention, now).ok(), Some(false), "it has records of this moment");
    }
    for _ in 0..3 {
        now = now.after(30 * SECOND);
        log.note_time(now);
    }
    assert_eq!(log.roll_if_due(&retention, now).ok(), Some(true));
    assert_eq!(log.retention_target(&retention, now), Some(log.high_watermark()));
}

#[test]
fn clock_set_back_and_forward_deletes_nothing() {
    let (_sim, mut log) = three_records(NOW);
    log.seal().expect("closed");
    let retention = by_time(7 * DAY);
    // The clock of a machine that starts without a battery: first wrong, then roughly right, then right.
    for now in [0, 1_000, 1_600_000_000_000, 1_600_000_030_000, NOW.get()].map(Timestamp::new) {
        log.note_time(now);
        assert_eq!(log.retention_target(&retention, now), None, "at {}", now.get());
    }
}

#[test]
fn active_segment_that_begins_in_the_future_is_closed_after_a_restart() {
    let (sim, log) = three_records(NOW.after(365 * DAY));
    let last = log.close().expect("closed");
    let mut log = open(&sim.shared(), 1 << 20, last);
    log.set_config(LogConfig { segment_age: Some(7 * DAY), ..source::config(1 << 20) });
    assert_eq!(log.roll_if_due(&RetentionConfig::default(), NOW).ok(), Some(true));
}

fn limits(now: Timestamp) -> CompactionLimits {
    CompactionLimits { up_to: RaftIndex::new(u64::MAX), memory_bytes: 1 << 20, seed: 1, now }
}

#[test]
fn compaction_with_old_first_record_is_due_after_checkpoint() {
    let compaction =
        CompactionConfig { lag_max: Some(60 * SECOND), dirty_per_mille_min: 1_000, ..CompactionConfig::default() };
    let config = LogConfig { compaction: Some(compaction), ..source::config(1 << 20) };
    let (sim, mut log) = created(1, 1 << 20);
    log.set_config(config.clone());
    // The log also has a clean part. So a compaction pass is due only because of the dirty part's age.
    no_op(&mut log);
    records(&mut log, &[NOW.before(DAY)]);
    log.seal().expect("closed");
    settle(&mut log);
    checkpoint(&mut log);
    let settled = Settled::new(log.high_watermark(), Vec::new());
    let mut pass = log.begin_compaction(settled, limits(NOW)).expect("due");
    while !pass.step(u64::MAX).expect("cleaned").is_done {
        log.compacted(&mut pass);
    }
    log.compacted(&mut pass);
    drop(pass);

    records(&mut log, &[NOW]);
    records(&mut log, &[NOW.after(100 * SECOND)]);
    log.seal().expect("closed");
    settle(&mut log);
    let end = log.high_watermark();
    let (early, due) = (NOW.after(59 * SECOND), NOW.after(60 * SECOND));
    assert!(!log.is_compaction_due(end, &limits(due)), "no checkpoint covers it");
    assert!(log.awaits_checkpoint(end, &limits(due)) && !log.awaits_checkpoint(end, &limits(early)));
    checkpoint(&mut log);
    assert!(!log.awaits_checkpoint(end, &limits(due)));
    assert!(log.is_compaction_due(end, &limits(due)) && !log.is_compaction_due(end, &limits(early)));
    // The same must hold after a restart, when the first timestamp is read from the disk.
    let last = log.close().expect("closed");
    let mut log = open(&sim.shared(), 1 << 20, last);
    log.set_config(config);
    assert!(log.is_compaction_due(end, &limits(due)) && !log.is_compaction_due(end, &limits(early)));
}

#[test]
fn batch_larger_than_segment_gets_its_own_segment() {
    let (sim, mut log) = created(1, 200);
    no_op(&mut log);
    for _ in 0..3 {
        records(&mut log, &[NOW; 5]);
        records(&mut log, &[NOW]);
    }
    checkpoint(&mut log);
    let records = |log: &mut Log| log.records_between(Offset::ZERO, Offset::new(19)).and_then(RecordCount::wait).ok();
    assert_eq!(records(&mut log), Some(18));
    let last = log.close().expect("closed");
    let disk: Arc<_> = sim.shared();
    let mut log = open(&disk, 200, last);
    assert_eq!((log.end_offset(), records(&mut log)), (Offset::new(19), Some(18)));
}

/// Appends records of a producer's transaction.
fn transactional(log: &mut Log, producer: i64, count: usize) {
    let builder = RecordBatchBuilder::new(Compression::None);
    let mut builder =
        builder.producer(ProducerId::new(producer), ProducerEpoch::new(0), Sequence::new(0)).transactional();
    for _ in 0..count {
        builder.append(NOW, None, Some(b"value"), []).expect("small");
    }
    append(log, EntryBody::Batch(builder.build()), NOW);
}

/// Returns the offset of the `n`th record from the end of the log, not counting records of the `aborted` transactions.
/// If finding it takes more than `batches_max` batches, aborted records are counted too.
fn visible_from_end(log: &mut Log, n: u64, aborted: &[AbortedTransaction], batches_max: usize) -> i64 {
    let end = log.high_watermark();
    let search = log.find_visible_from_end(n, Offset::ZERO, end, aborted.to_vec(), batches_max).expect("begun");
    search.run().expect("found").expect("there is always an answer").offset.get()
}

/// Returns a log that contains two aborted transactions, and the list of these transactions.
fn with_aborted() -> (SimDisk, Log, Vec<AbortedTransaction>) {
    // Offsets: 0 no-op, 1-3 records, 4-5 of A, 6 record, 7-9 of A, 10 A's end (here a control batch of the log's own),
    // 11-12 of B, which was committed, 13 no-op, 14 of C, 15 C's end, 16 record.
    let (sim, mut log) = three_records(NOW);
    transactional(&mut log, 1, 2);
    records(&mut log, &[NOW]);
    log.seal().expect("closed");
    transactional(&mut log, 1, 3);
    no_op(&mut log);
    transactional(&mut log, 2, 2);
    no_op(&mut log);
    transactional(&mut log, 3, 1);
    no_op(&mut log);
    records(&mut log, &[NOW]);
    let aborted = |producer, first, marker| AbortedTransaction {
        producer: ProducerId::new(producer),
        first: Offset::new(first),
        marker: Offset::new(marker),
    };
    (sim, log, vec![aborted(1, 4, 10), aborted(3, 14, 15)])
}

#[test]
fn records_of_aborted_transactions_are_not_counted() {
    let (_sim, mut log, aborted) = with_aborted();
    let given = [1, 2, 3, 6, 11, 12, 16];
    let end = log.high_watermark();
    assert_eq!(end, Offset::new(17));
    for from in 0..=17 {
        let from = Offset::new(from);
        let counted = log.records_between(from, end).and_then(RecordCount::wait).expect("counted");
        let aborted_records = log.aborted_records(from, end, aborted.clone(), 100).count().expect("counted");
        let expected = given.iter().filter(|offset| **offset >= from.get()).count() as u64;
        assert_eq!(counted - aborted_records, expected, "from {from}");
    }
    for n in 1..=9 {
        let expected = given.len().checked_sub(n as usize).map_or(0, |at| given[at]);
        assert_eq!(visible_from_end(&mut log, n, &aborted, 100), expected, "{n} from the end");
        let all = log.offset_before_records(n, end);
        let held = log.records_between(all, end).and_then(RecordCount::wait).expect("counted");
        assert!(held >= n, "{held} of {n} records from {all} on");
    }
}

#[test]
fn records_of_aborted_transactions_count_if_too_many_batches_would_be_read() {
    let (_sim, mut log, aborted) = with_aborted();
    let end = log.high_watermark();
    // The aborted transactions cover the batches at 4, 6, 7 and 14.
    for (batches_max, expected) in [(0, 0), (1, 0), (2, 0), (3, 0), (4, 6)] {
        let aborted_records = log.aborted_records(Offset::ZERO, end, aborted.clone(), batches_max);
        assert_eq!(aborted_records.count().expect("counted"), expected, "{batches_max} batches");
    }
    // The active segment has the batches at 7, 10, 11, 13, 14, 15 and 16. The one before it begins at 6.
    for (n, batches_max, expected) in [(1, 1, 16), (2, 4, 14), (2, 5, 12), (4, 7, 11), (4, 8, 6), (u64::MAX, 3, 0)] {
        let found = visible_from_end(&mut log, n, &aborted, batches_max);
        assert_eq!(found, expected, "{n} from the end, {batches_max} batches");
    }
}
