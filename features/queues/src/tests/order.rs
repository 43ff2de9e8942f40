//! Order by key.

use std::time::Duration;

use super::rig::*;
use crate::*;

#[test]
fn key_has_one_record_at_a_time_until_it_is_accepted_or_a_dead_letter() {
    let mut rig = Rig::new(Rules { backoff: Duration::from_secs(1), ..ORDERED }, 1);
    rig.produce(0, ["a", "a", "b", "-", "-", "a"]);
    rig.join(1, WorkerKind::Stream);
    let jobs = rig.ask(1, 100);
    assert_eq!((offsets(&jobs), rig.status().counts.blocked), (vec![0, 2, 3, 4], 2));
    assert_eq!(rig.settle(jobs[0], Outcome::Release(None)), []);
    let again = rig.pass(Duration::from_secs(1))[0];
    let second = rig.settle(again, Outcome::Accept);
    assert_eq!((again.offset, offsets(&second)), (0, vec![1]));
    assert_eq!(offsets(&rig.settle(second[0], Outcome::Reject("bad".into()))), [5]);
}

#[test]
fn new_leader_keeps_a_key_blocked_by_its_lock() {
    for kind in [WorkerKind::Stream, WorkerKind::Kafka] {
        let mut rig = Rig::new(ORDERED, 1);
        rig.produce(0, ["a"]);
        rig.join(1, kind);
        rig.ask(1, 1);
        rig.produce(0, ["a"]);
        rig.fail_over(true);
        rig.join(2, WorkerKind::Stream);
        assert_eq!(rig.ask(2, 5), []);
        let job = rig.pass(LOCK)[0];
        assert_eq!((job.offset, job.deliveries), (0, if kind == WorkerKind::Kafka { 1 } else { 2 }));
    }
}

#[test]
fn hot_key_stops_at_the_limit_of_open_records_and_is_named() {
    let mut rig = Rig::new(ORDERED, 1);
    rig.produce(0, std::iter::repeat_n("hot", OPEN_MAX).chain(["cold"]));
    rig.join(1, WorkerKind::Stream);
    let jobs = rig.ask(1, 10);
    assert_eq!((offsets(&jobs), rig.stored(0).open.len()), (vec![0], OPEN_MAX));
    assert!(rig.status().stall.unwrap().to_string().contains("19999 are behind an earlier record with their key"));
    assert_eq!(offsets(&rig.settle(jobs[0], Outcome::Accept)), [1, OPEN_MAX as i64]);
}

#[test]
fn large_round_is_split_and_each_part_leaves_a_state_that_skips_nothing() {
    let mut rig = Rig::new(Rules { locks_max: OPEN_MAX, ..ORDERED }, 1);
    // Neighbours differ, so that each record is a range of its own.
    rig.produce(0, (0..OPEN_MAX).map(|index| if index % 2 == 0 { index.to_string() } else { "-".to_owned() }));
    rig.join(1, WorkerKind::Stream);
    rig.commits = false;
    let mut entries = 0;
    let mut jobs = rig.ask(1, OPEN_MAX as u32);
    while jobs.is_empty() {
        assert!(rig.commit(0));
        let stored = rig.stored(0);
        assert_eq!(stored.open.len() as i64, stored.next.get());
        (entries, jobs) = (entries + 1, rig.run());
    }
    assert!(entries > 1 && rig.logs[0].in_flight.is_none());
    assert_eq!((jobs.len(), rig.stored(0).open.len()), (OPEN_MAX, OPEN_MAX));
}
