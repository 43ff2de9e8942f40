//! Credit, turns, and records that come alone.

use std::collections::BTreeSet;
use std::time::Duration;

use super::locks::three;
use super::rig::*;
use crate::*;

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn partitions_and_workers_take_turns() {
    let mut rig = Rig::new(RULES, 3);
    (0..3).for_each(|partition| rig.produce(partition, ["-"; 10]));
    rig.join(1, WorkerKind::Stream);
    let partitions: Vec<_> = (0..6).map(|_| rig.ask(1, 1)[0].partition).collect();
    assert_eq!(partitions, [0, 1, 2, 0, 1, 2]);

    let mut rig = Rig::new(RULES, 1);
    for worker in 1..=3 {
        rig.join(worker, WorkerKind::Stream);
        rig.ask(worker, 10);
    }
    let mut next = || {
        rig.produce(0, ["-"]);
        rig.run()[0].worker
    };
    assert_eq!([next(), next(), next(), next()], [1, 2, 3, 1]);
}

#[test]
fn burst_reaches_all_waiting_workers_although_one_could_take_it_whole() {
    let mut rig = Rig::new(RULES, 1);
    for (worker, credit) in [(1, 500), (2, 1), (3, 500)] {
        rig.join(worker, WorkerKind::Stream);
        rig.ask(worker, credit);
    }
    rig.produce(0, ["-"; 12]);
    let jobs = rig.run();
    assert_eq!([1, 2, 3].map(|worker| jobs.iter().filter(|job| job.worker == worker).count()), [6, 1, 5]);
}

#[test]
fn worker_gets_records_only_within_its_reach() {
    let mut rig = Rig::new(RULES, 2);
    (0..2).for_each(|partition| rig.produce(partition, ["-"]));
    rig.join(1, WorkerKind::Kafka);
    rig.join(2, WorkerKind::Settler);
    rig.dispatcher.set_reach(WorkerId(1), Reach::Partitions(BTreeSet::from([tp(1)])));
    assert_eq!(rig.ask(2, 5), []);
    assert_eq!(rig.ask(1, 5).iter().map(|job| job.partition).collect::<Vec<_>>(), [1]);
}

#[test]
fn worker_that_does_not_read_gets_no_more_than_its_bytes() {
    let mut rig = three(RULES);
    rig.sends = false;
    rig.dispatcher.set_bytes_max(WorkerId(1), 1);
    assert_eq!(offsets(&rig.ask(1, u32::MAX)), [0]);
    assert_eq!(rig.pass(LOCK * 10), []);
    rig.dispatcher.sent(WorkerId(1), 1000);
    assert_eq!(offsets(&rig.run()), [0]);
}

#[test]
fn revocation_is_confirmed_after_the_deliveries_that_are_being_committed() {
    let mut rig = three(RULES);
    rig.commits = false;
    rig.ask(1, 5);
    rig.dispatcher.revoke(WorkerId(1));
    rig.produce(0, ["d"]);
    assert_eq!((rig.run(), rig.revoked.len()), (vec![], 0));
    rig.commits = true;
    assert_eq!((offsets(&rig.run()), &rig.revoked[..]), (vec![0, 1, 2], &[(1, 2)][..]));
}

#[test]
fn record_that_crashes_every_worker_takes_no_other_with_it() {
    for kind in [WorkerKind::Stream, WorkerKind::Kafka] {
        let mut rig = Rig::new(RULES, 2);
        (0..2).for_each(|partition| rig.produce(partition, ["-"; 20]));
        for worker in 1..10 {
            rig.join(worker, kind);
            let mut jobs = rig.ask(worker, 100);
            while !jobs.is_empty() && !jobs.iter().any(|job| (job.partition, job.offset) == (1, 7)) {
                jobs.into_iter().for_each(|job| _ = rig.send(job, Outcome::Accept));
                jobs = rig.run();
            }
            rig.dispatcher.leave(WorkerId(worker), Departure::Lost, rig.now);
            rig.run();
            rig.pass(LOCK);
        }
        let dead: Vec<_> =
            rig.letters.iter().map(|(partition, it)| (*partition, it.offset.get(), it.deliveries)).collect();
        assert_eq!((dead, rig.total(|it| it.accepted)), (vec![(1, 7, 5)], 39), "{kind:?}");
    }
}

#[test]
fn record_that_must_come_alone_is_not_starved_by_a_backlog() {
    let mut rig = three(Rules { deliveries_max: 2, ..RULES });
    rig.produce(0, ["-"; 100]);
    rig.join(2, WorkerKind::Stream);
    rig.join(3, WorkerKind::Stream);
    rig.ask(3, 1);
    rig.pass(LOCK - SECOND);
    let (busy, less_busy) = (rig.ask(1, 3), rig.ask(2, 2));
    rig.pass(SECOND);
    rig.dispatcher.credit(WorkerId(2), 5);
    assert!(rig.ask(1, 1).iter().all(|job| job.worker == 1 && job.offset > busy[2].offset));
    assert_eq!(rig.settle(less_busy[0], Outcome::Accept), []);
    let alone = rig.settle(less_busy[1], Outcome::Accept);
    assert_eq!((offsets(&alone), alone[0].is_alone), (vec![0], true));
    assert_eq!(rig.settle(alone[0], Outcome::Accept).len(), 4);
}

#[test]
fn long_job_holds_up_records_that_must_come_alone_for_ten_seconds() {
    let mut rig = three(Rules { deliveries_max: 2, ..RULES });
    for worker in [2, 3] {
        rig.join(worker, WorkerKind::Stream);
        rig.ask(worker, 1);
    }
    rig.pass(LOCK - SECOND);
    rig.ask(1, 1);
    rig.pass(SECOND);
    rig.produce(0, ["d"]);
    assert_eq!((rig.ask(1, 5), rig.pass(SECOND * 8)), (vec![], vec![]));
    let first = rig.pass(SECOND);
    let second = rig.settle(first[0], Outcome::Accept);
    assert_eq!((offsets(&first), offsets(&second)), (vec![0], vec![1]));
    assert_eq!(offsets(&rig.settle(second[0], Outcome::Accept)), [3]);
}
