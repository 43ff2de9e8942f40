//! Attempts that other jobs or the end of a worker interrupt.

use std::time::Duration;

use super::locks::three;
use super::rig::*;
use crate::*;

/// Runs 100 jobs with workers that get to none of a batch if it has job 10. Such a worker sends `outcome` for all of
/// them, and leaves. Returns the sizes of those batches, and the number of other batches.
fn run_with_bad_job(
    rules: Rules,
    (kind, outcome, departure): (WorkerKind, Option<Outcome>, Departure),
) -> (Vec<usize>, u32) {
    let (mut rig, mut crashes, mut rounds) = (Rig::new(rules, 1), Vec::new(), 0);
    rig.produce(0, ["-"; 100]);
    for worker in 1..10 {
        rig.join(worker, kind);
        let mut jobs = [rig.ask(worker, 500), rig.pass(Duration::from_secs(1))].concat();
        while !jobs.is_empty() && !offsets(&jobs).contains(&10) {
            jobs.into_iter().for_each(|job| _ = rig.send(job, Outcome::Accept));
            (jobs, rounds) = (rig.run(), rounds + 1);
        }
        crashes.extend((!jobs.is_empty()).then_some(jobs.len()));
        if let Some(outcome) = &outcome {
            jobs.into_iter().for_each(|job| _ = rig.send(job, outcome.clone()));
        }
        rig.dispatcher.leave(WorkerId(worker), departure, rig.now);
        rig.run();
        rig.pass(LOCK);
        rig.fail_over(true);
    }
    let dead: Vec<_> = rig.letters.iter().map(|(_, it)| (it.offset.get(), it.deliveries)).collect();
    assert_eq!(
        (dead, rig.total(|it| it.accepted)),
        (vec![(10, rules.deliveries_max)], 99),
        "{rules:?} {kind:?} {outcome:?}"
    );
    (crashes, rounds)
}

#[test]
fn only_the_bad_job_is_given_up_however_its_workers_end() {
    for ending in [
        (WorkerKind::Stream, None, Departure::Lost),
        (WorkerKind::Stream, Some(Outcome::Interrupt), Departure::Closed),
        (WorkerKind::Kafka, None, Departure::Lost),
        (WorkerKind::Kafka, None, Departure::Closed),
    ] {
        for (deliveries_max, crashes, rounds) in
            [(2, &[100, 25, 1][..], 27), (3, &[100, 25, 1], 27), (5, &[100, 100, 10, 1, 1], 18)]
        {
            let rules = Rules { deliveries_max, ..RULES };
            assert_eq!(run_with_bad_job(rules, ending.clone()), (crashes.to_vec(), rounds));
            run_with_bad_job(Rules { has_other_leaders: true, ..rules }, ending.clone());
        }
    }
}

#[test]
fn interrupted_jobs_with_one_attempt_become_dead_letters() {
    let endings: [fn(&mut Rig); 4] = [
        |_| {},
        |rig| rig.dispatcher.leave(WorkerId(1), Departure::Lost, rig.now),
        |rig| rig.dispatcher.leave(WorkerId(1), Departure::Closed, rig.now),
        |rig| rig.fail_over(true),
    ];
    for rules in [RULES, ORDERED, Rules { has_other_leaders: true, ..RULES }] {
        for kind in [WorkerKind::Stream, WorkerKind::Kafka] {
            for (number, end) in endings.iter().enumerate() {
                let mut rig = Rig::new(Rules { deliveries_max: 1, ..rules }, 1);
                rig.produce(0, ["a", "b", "c"]);
                rig.join(1, kind);
                assert_eq!(rig.ask(1, 2).len(), 2);
                end(&mut rig);
                rig.run();
                rig.pass(LOCK);
                rig.join(2, kind);
                let later = [rig.ask(2, 3), rig.pass(Duration::from_secs(1))].concat();
                assert_eq!(offsets(&later), [2], "{rules:?} {kind:?} {number}");
                assert_eq!(rig.letters.len(), 2, "{rules:?} {kind:?} {number}");
            }
        }
    }
}

#[test]
fn batch_that_a_kafka_client_releases_whole_shrinks_for_its_last_attempts() {
    let ending = (WorkerKind::Kafka, Some(Outcome::Release(None)), Departure::Closed);
    assert_eq!(run_with_bad_job(RULES, ending.clone()).0, [100, 100, 100, 10, 1]);
    assert_eq!(run_with_bad_job(Rules { deliveries_max: 3, ..RULES }, ending).0, [100, 100, 1]);
}

#[test]
fn successor_of_a_killed_worker_fills_its_slots_and_has_the_old_jobs_within_four_rounds() {
    for deliveries_max in 2..=5 {
        let mut rig = Rig::new(Rules { deliveries_max, ..RULES }, 1);
        rig.produce(0, ["-"; 400]);
        rig.join(1, WorkerKind::Stream);
        rig.ask(1, 64);
        rig.pass(LOCK);
        rig.join(2, WorkerKind::Stream);
        for _ in 0..4 {
            let jobs = rig.ask(2, 64);
            assert_eq!(jobs.len(), 64);
            jobs.into_iter().for_each(|job| _ = rig.send(job, Outcome::Accept));
        }
        assert_eq!(rig.status().lowest.get(), 256);
    }
}

#[test]
fn only_job_of_a_worker_gets_no_further_attempt_unless_other_brokers_serve_the_queue() {
    for has_other_leaders in [false, true] {
        let mut rig = three(Rules { deliveries_max: 2, has_other_leaders, ..RULES });
        let first = rig.ask(1, 1)[0];
        rig.settle(first, Outcome::Release(None));
        rig.ask(1, 1);
        rig.pass(LOCK);
        let job = rig.ask(1, 1)[0];
        assert_eq!((job.offset, job.is_alone), if has_other_leaders { (0, true) } else { (1, false) });
    }
}

#[test]
fn last_attempt_that_ends_beside_a_long_job_is_repeated_at_an_idle_worker() {
    let mut rig = three(Rules { deliveries_max: 2, ..RULES });
    rig.join(2, WorkerKind::Stream);
    let (first, long) = (rig.ask(1, 1)[0], rig.ask(2, 1)[0]);
    rig.pass(LOCK / 2);
    rig.settle(first, Outcome::Interrupt);
    let beside = rig.ask(2, 2)[0];
    assert_eq!((beside.is_alone, rig.settle(beside, Outcome::Interrupt), rig.letters.len()), (true, vec![], 0));
    let last = rig.settle(long, Outcome::Accept)[0];
    rig.settle(last, Outcome::Interrupt);
    assert_eq!((last.offset, last.deliveries, rig.letters.len()), (0, 2, 1));
}

#[test]
fn frozen_worker_with_credit_is_not_chosen_for_a_lone_attempt() {
    let mut rig = Rig::new(Rules { deliveries_max: 2, ..RULES }, 1);
    rig.produce(0, ["-"]);
    for worker in [1, 2] {
        rig.join(worker, WorkerKind::Stream);
        rig.ask(worker, 5);
    }
    assert!(matches!(rig.pass(LOCK)[..], [Held { worker: 2, is_alone: true, .. }]));
}
