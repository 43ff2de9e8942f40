//! Locks, settlements, back-off and delays, while all is well.

use std::time::Duration;

use flowstone_protocol::{Offset, Timestamp};

use super::rig::*;
use crate::*;

const MILLI: Duration = Duration::from_millis(1);

/// Returns a partition with three records, and the stream 1.
pub(super) fn three(rules: Rules) -> Rig {
    let mut rig = Rig::new(rules, 1);
    rig.produce(0, ["a", "b", "c"]);
    rig.join(1, WorkerKind::Stream);
    rig
}

fn refusal(first: i64, count: u64, is_finished: bool) -> Refusal {
    Refusal { settlement: 0, first: Offset::new(first), count, is_finished }
}

#[test]
fn records_and_confirmations_wait_for_the_commit_and_share_one_entry() {
    let mut rig = three(RULES);
    rig.commits = false;
    assert_eq!(rig.ask(1, 1), []);
    rig.commit(0);
    let first = rig.run()[0];
    let request = rig.send(first, Outcome::Accept);
    assert_eq!((rig.ask(1, 1), rig.answers.get(&request)), (vec![], None));
    rig.commit(0);
    assert_eq!((offsets(&rig.run()), &rig.answers[&request]), (vec![1], &Ok(vec![])));
    assert!(rig.logs[0].in_flight.is_none());
    assert_eq!((rig.stored(0).lowest().get(), rig.stored(0).next.get()), (1, 2));
}

#[test]
fn slow_record_does_not_stop_its_partition() {
    let mut rig = three(Rules { locks_max: 2, ..RULES });
    rig.produce(0, ["-"; 50]);
    let mut job = rig.ask(1, 100)[1];
    while let [next] = rig.settle(job, Outcome::Accept)[..] {
        job = next;
    }
    assert_eq!((job.offset, rig.status().lowest.get(), rig.total(|it| it.accepted)), (52, 0, 52));
}

#[test]
fn late_settlement_never_touches_a_newer_lock() {
    let mut rig = three(RULES);
    let old = rig.ask(1, 1)[0];
    assert_eq!(rig.pass(LOCK - MILLI), []);
    rig.settle(old, Outcome::Renew);
    assert_eq!((rig.pass(LOCK - MILLI), rig.status().counts.locked), (vec![], 1));
    rig.pass(MILLI * 21);
    let new = rig.ask(1, 1)[0];
    assert_eq!((new.offset, new.deliveries, rig.total(|it| it.expired)), (0, 2, 1));
    let request = rig.send(old, Outcome::Accept);
    rig.run();
    assert_eq!((&rig.answers[&request], rig.status().counts.locked), (&Ok(vec![refusal(0, 1, false)]), 1));
    rig.settle(new, Outcome::Accept);
    let request = rig.send(new, Outcome::Accept);
    rig.run();
    assert_eq!((&rig.answers[&request], rig.total(|it| it.accepted)), (&Ok(vec![refusal(0, 1, true)]), 1));
}

#[test]
fn settlement_of_impossible_offsets_is_refused_whole() {
    let mut rig = three(RULES);
    let lock = Some(rig.ask(1, 3)[0].lock);
    for (first, count) in [(0, 1 << 63), (0, u64::MAX), (-1, 2), (i64::MAX, 2), (2, 2)] {
        let request =
            rig.send_all(1, 0, &[Settlement { first: Offset::new(first), count, lock, outcome: Outcome::Accept }]);
        rig.run();
        assert_eq!(rig.answers[&request], Ok(vec![refusal(first, count, false)]));
    }
    assert_eq!(rig.status().counts.locked, 3);
}

#[test]
fn range_is_settled_where_it_has_the_lock_unless_it_is_a_kafka_clients() {
    for (kind, locked) in [(WorkerKind::Stream, 0), (WorkerKind::Kafka, 2)] {
        let mut rig = three(RULES);
        rig.join(2, kind);
        let jobs = rig.ask(2, 3);
        rig.settle(jobs[1], Outcome::Accept);
        let lock = (kind == WorkerKind::Stream).then_some(jobs[0].lock);
        let request =
            rig.send_all(2, 0, &[Settlement { first: Offset::ZERO, count: 3, lock, outcome: Outcome::Accept }]);
        rig.run();
        assert_eq!((&rig.answers[&request], rig.status().counts.locked), (&Ok(vec![refusal(1, 1, true)]), locked));
    }
}

#[test]
fn kafka_client_may_name_offsets_below_the_lowest_unfinished_one() {
    let mut rig = three(RULES);
    rig.join(2, WorkerKind::Kafka);
    rig.ask(2, 3);
    for count in [1, 1, 3] {
        let request =
            rig.send_all(2, 0, &[Settlement { first: Offset::ZERO, count, lock: None, outcome: Outcome::Accept }]);
        rig.run();
        assert_eq!((&rig.answers[&request], rig.status().lowest.get()), (&Ok(vec![]), count as i64));
    }
}

#[test]
fn back_off_doubles_after_release_and_expiry_until_the_record_is_a_dead_letter() {
    let mut rig = Rig::new(Rules { backoff: Duration::from_secs(400), deliveries_max: 4, ..RULES }, 1);
    rig.produce(0, ["a"]);
    rig.join(1, WorkerKind::Stream);
    let mut job = rig.ask(1, 100)[0];
    for (expires, seconds) in [(false, 400), (true, 800), (false, 900)] {
        assert_eq!(if expires { rig.pass(LOCK) } else { rig.settle(job, Outcome::Release(None)) }, []);
        assert_eq!((rig.pass(Duration::from_secs(seconds) - MILLI), rig.status().counts.waiting), (vec![], 1));
        job = rig.pass(MILLI)[0];
    }
    rig.settle(job, Outcome::Release(Some(MILLI)));
    let Letter { deliveries, rejection, record, .. } = &rig.letters[0].1;
    assert_eq!((*deliveries, rejection, record.as_ref().unwrap().key.as_deref()), (4, &None, Some(&b"a"[..])));
    assert_eq!((rig.stored(0).lowest().get(), rig.total(|it| it.dead_letters)), (1, 1));
}

#[test]
fn record_that_is_given_back_comes_at_once_and_uncounted() {
    let mut rig = three(Rules { backoff: LOCK, deliveries_max: 1, ..RULES });
    let job = rig.ask(1, 1)[0];
    rig.settle(job, Outcome::GiveBack);
    let again = rig.ask(1, 1)[0];
    assert_eq!((again.offset, again.deliveries), (0, 1));
    assert_ne!(again.lock, job.lock);
}

#[test]
fn rejected_record_without_a_dead_letter_topic_stays_until_it_gets_one() {
    let mut rig = three(Rules { has_dead_letters: false, ..RULES });
    let job = rig.ask(1, 2)[1];
    rig.settle(job, Outcome::Reject(String::new()));
    rig.fail_over(true);
    assert_eq!((rig.status().counts.dying, rig.status().stall), (1, Some(Stall::Failed(1))));
    assert!(rig.letters.is_empty() && rig.counts.iter().all(|counts| counts.dropped == 0));
    rig.dispatcher.set_rules(RULES);
    rig.run();
    assert_eq!((rig.status().counts.dying, rig.letters.len()), (0, 1));
}

#[test]
fn rejected_record_is_counted_as_dropped_if_the_queue_asks_for_that() {
    let mut rig = three(Rules { has_dead_letters: false, drops_failed: true, ..RULES });
    let job = rig.ask(1, 2)[1];
    rig.settle(job, Outcome::Reject(String::new()));
    let counts = rig.counts.last().unwrap();
    assert_eq!((counts.dropped, counts.dropped_at, rig.letters.len()), (1, Some(Offset::new(1)), 0));
}

#[test]
fn delay_header_of_any_length_holds_back_only_its_record_and_a_bad_one_is_given_up() {
    let mut rig = Rig::new(RULES, 1);
    let now = rig.now.wall.get();
    let fortnight = Duration::from_hours(14 * 24);
    let distant = now + fortnight.as_millis() as i64;
    for due in
        [(now + 5000).to_string(), "soon".to_owned(), distant.to_string(), (now - 1).to_string(), i64::MAX.to_string()]
    {
        rig.produce_with(0, ["-"], Some(&due));
    }
    rig.join(1, WorkerKind::Stream);
    assert_eq!(offsets(&rig.ask(1, 10)), [3]);
    assert_eq!((rig.counts[0].bad_delay_at, rig.letters.len()), (Some(Offset::new(1)), 1));
    let waits =
        rig.status().jobs.into_iter().filter(|job| job.offset == Offset::new(2) || job.offset == Offset::new(4));
    assert_eq!(Vec::from_iter(waits.map(|job| job.remaining)), [Some(fortnight), Some(DELAY_MAX)]);
    assert_eq!(rig.pass(MILLI * 4999), []);
    assert_eq!(offsets(&rig.pass(MILLI)), [0]);
}

#[test]
fn delay_header_in_seconds_does_not_run_its_job_at_once() {
    let mut rig = Rig::new(RULES, 1);
    let tomorrow = rig.now.wall.get() / 1000 + 86_400;
    for due in [tomorrow, 0] {
        rig.produce_with(0, ["-"], Some(&due.to_string()));
    }
    rig.join(1, WorkerKind::Stream);
    assert_eq!(offsets(&rig.ask(1, 10)), [1]);
    assert_eq!((rig.counts[0].bad_delay_at, rig.letters.len()), (Some(Offset::ZERO), 1));
}

#[test]
fn wait_is_no_longer_than_it_was_at_a_leader_whose_clock_is_behind() {
    for (skew_ms, remaining) in [(-1_000_000_000, LOCK), (10_000, Duration::from_secs(20))] {
        let mut rig = three(RULES);
        let job = rig.ask(1, 1)[0];
        rig.settle(job, Outcome::Release(Some(LOCK)));
        rig.now.wall = Timestamp::new(rig.now.wall.get() + skew_ms);
        rig.fail_over(true);
        assert_eq!(rig.status().jobs[0].remaining, Some(remaining));
    }
}

#[test]
fn stuck_locks_at_the_limit_are_a_stall() {
    let mut rig = three(Rules { locks_max: 2, ..RULES });
    assert_eq!((rig.ask(1, 3).len(), rig.status().stall), (2, None));
    rig.pass(Duration::from_secs(5));
    assert_eq!(rig.status().stall, Some(Stall::LockLimit(2)));
}
