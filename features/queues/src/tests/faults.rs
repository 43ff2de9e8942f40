//! Changes of leader, lost workers, and records that the log loses.

use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode, Offset};

use super::locks::three;
use super::rig::*;
use crate::*;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn stream_keeps_its_lock_at_a_new_leader_and_a_kafka_client_loses_it_uncounted() {
    let mut rig = three(RULES);
    rig.join(2, WorkerKind::Kafka);
    let (kept, _) = (rig.ask(1, 1)[0], rig.ask(2, 1));
    rig.pass(LOCK - SECOND);
    rig.fail_over(true);
    rig.join(1, WorkerKind::Stream);
    assert_eq!(rig.ask(1, 9).iter().map(|it| (it.offset, it.deliveries)).collect::<Vec<_>>(), [(1, 1), (2, 1)]);
    assert_eq!(rig.pass(LOCK - SECOND), []);
    rig.settle(kept, Outcome::Renew);
    assert_eq!(rig.dispatcher.locks_of(WorkerId(1)), 3);
    rig.settle(kept, Outcome::Accept);
}

#[test]
fn only_a_kafka_session_loses_its_locks_when_it_ends() {
    for (rules, kind, departure, locked) in [
        (RULES, WorkerKind::Stream, Departure::Closed, 1),
        (RULES, WorkerKind::Kafka, Departure::Lost, 0),
        (ORDERED, WorkerKind::Kafka, Departure::Lost, 1),
        (ORDERED, WorkerKind::Kafka, Departure::Closed, 0),
    ] {
        let mut rig = three(rules);
        rig.join(2, kind);
        rig.ask(2, 1);
        rig.dispatcher.leave(WorkerId(2), departure, rig.now);
        assert_eq!((rig.status().counts.locked, rig.status().jobs[0].deliveries), (locked, 1));
    }
}

#[test]
fn records_for_a_worker_that_has_left_are_given_back() {
    let mut rig = three(RULES);
    rig.commits = false;
    rig.ask(1, 3);
    rig.dispatcher.leave(WorkerId(1), Departure::Lost, rig.now);
    rig.commits = true;
    rig.join(2, WorkerKind::Stream);
    assert!(rig.ask(2, 3).iter().map(|it| (it.worker, it.deliveries)).eq([(2, 1); 3]));
}

#[test]
fn unloading_fails_settlements_and_returns_credit() {
    let mut rig = three(RULES);
    let job = rig.ask(1, 1)[0];
    rig.commits = false;
    let request = rig.send(job, Outcome::Accept);
    rig.ask(1, 2);
    rig.dispatcher.unload(tp(0), &Error::new(ErrorCode::DiskFull, "full"));
    rig.commits = true;
    rig.dispatcher.revoke(WorkerId(1));
    assert_eq!((rig.run(), &rig.answers[&request]), (vec![], &Err(ErrorCode::DiskFull)));
    assert_eq!((&rig.revoked[..], rig.dispatcher.locks_of(WorkerId(1))), (&[(1, 2)][..], 0));
}

#[test]
fn only_a_newer_generation_replaces_the_state() {
    let mut rig = three(RULES);
    rig.ask(1, 1);
    for (generation, offset, expected) in [(2, 2, 2), (1, 0, 2)] {
        rig.start = Start { generation: Generation(generation), offset: Offset::new(offset) };
        rig.fail_over(true);
        rig.run();
        assert_eq!((rig.stored(0).lowest().get(), rig.stored(0).generation), (expected, Generation(2)));
    }
}

#[test]
fn dead_letter_stays_open_until_it_is_written_also_at_a_new_leader() {
    let mut rig = three(RULES);
    rig.letters_fail = true;
    let job = rig.ask(1, 1)[0];
    rig.settle(job, Outcome::Reject("é".repeat(1000)));
    rig.pass(SECOND * 100);
    assert!(
        matches!(rig.status(), PartitionStatus { stall: Some(Stall::DeadLetters(_)), counts, .. } if counts.dying == 1)
    );
    rig.fail_over(true);
    rig.run();
    rig.letters_fail = false;
    rig.pass(SECOND);
    let letter = &rig.letters[0].1;
    assert_eq!((letter.rejection.as_deref(), letter.record.is_some()), (Some(&*"é".repeat(128)), true));
    assert_eq!((rig.status().stall, rig.stored(0).open.len()), (None, 0));
}

#[test]
fn trimmed_records_are_counted_and_a_held_lock_still_blocks_its_key() {
    let mut rig = Rig::new(ORDERED, 1);
    rig.produce(0, ["a", "a", "b", "c", "c", "a"]);
    rig.join(1, WorkerKind::Stream);
    let jobs = rig.ask(1, 2);
    let slot = rig.dispatcher.slot(tp(0)).unwrap();
    rig.dispatcher.trimmed(slot, Offset::new(5), Offset::new(5), rig.now);
    assert_eq!((rig.ask(1, 9), rig.total(|it| it.removed)), (vec![], 3));
    assert_eq!(offsets(&rig.settle(jobs[0], Outcome::Release(None))), [5]);
    rig.settle(jobs[1], Outcome::Reject("bad".into()));
    assert_eq!((rig.total(|it| it.removed), &rig.letters[0].1.record), (4, &None));
}

#[test]
fn lost_jobs_are_counted_once_and_other_gaps_not_at_all() {
    let mut rig = Rig::new(RULES, 1);
    (0..7).for_each(|_| rig.produce(0, ["a"]));
    let log = &mut rig.logs[0];
    log.batches = vec![log.batches[0].clone(), log.batches[3].clone()];
    // Offset 4 is compacted.
    let ranges = "0/4/merged/1/false;2/3/restore/2/true;5/7/recovery/3/false;7//recovery/3/false";
    log.lost = flowstone_protocol::lost::LostRanges::from_setting(ranges).unwrap();
    rig.join(1, WorkerKind::Stream);
    assert_eq!((offsets(&rig.ask(1, 1)), rig.total(|it| it.removed)), (vec![0], 2));
    assert_eq!((offsets(&rig.ask(1, 1)), rig.total(|it| it.removed)), (vec![3], 4));
    rig.fail_over(false);
    rig.produce(0, ["b"]);
    rig.join(2, WorkerKind::Stream);
    assert_eq!((offsets(&rig.ask(2, 1)), rig.total(|it| it.removed)), (vec![7], 4));
    assert!(rig.counts.iter().any(|counts| counts.lost_at == Some(Offset::new(7))));
}

#[test]
fn open_record_that_compaction_has_removed_is_counted() {
    let mut rig = three(RULES);
    let job = rig.ask(1, 1)[0];
    rig.settle(job, Outcome::Release(None));
    rig.logs[0].batches.clear();
    rig.produce(0, ["d"]);
    rig.dispatcher.shed();
    rig.run();
    assert_eq!((offsets(&rig.ask(1, 1)), rig.total(|it| it.removed)), (vec![3], 1));
}

#[test]
fn failed_read_is_a_stall_and_skips_nothing() {
    let mut rig = three(RULES);
    rig.reads_fail = true;
    assert_eq!((rig.ask(1, 9), rig.pass(SECOND * 5)), (vec![], vec![]));
    assert!(matches!(rig.status().stall, Some(Stall::Read(_))));
    rig.reads_fail = false;
    assert_eq!((offsets(&rig.pass(SECOND)), rig.status().stall), (vec![0, 1, 2], None));
}

#[test]
fn offsets_without_records_cause_no_entry_and_no_timer_is_left() {
    let mut rig = Rig::new(RULES, 1);
    rig.logs[0].end = 1000;
    rig.join(1, WorkerKind::Stream);
    rig.ask(1, 1);
    rig.pass(LOCK * 2);
    assert_eq!((rig.status().next.get(), rig.logs[0].entries.len(), rig.dispatcher.wake_at()), (1000, 1, None));
}

#[test]
fn record_that_must_come_alone_is_read_again_after_a_failed_read() {
    let mut rig = Rig::new(Rules { deliveries_max: 2, ..RULES }, 1);
    rig.produce(0, ["-"]);
    rig.join(1, WorkerKind::Stream);
    rig.ask(1, 1);
    rig.pass(LOCK + SECOND);
    rig.reads_fail = true;
    assert_eq!(rig.ask(1, 1), []);
    rig.reads_fail = false;
    assert!(matches!(rig.pass(SECOND)[..], [Held { offset: 0, is_alone: true, .. }]));
}
