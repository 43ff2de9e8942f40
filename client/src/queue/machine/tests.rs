//! Scenarios and random runs of the machine.

mod world;

use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::pb;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;

use self::world::{LOCK, Stored, TICK, World, settings};
use super::{Purpose, Reply, Settings};
use crate::error::{ErrorCode, Result};
use crate::queue::receipt::{Outcome, Receipt};

const SECOND: Duration = Duration::from_secs(1);

fn worker(jobs_max: usize, records: &[usize]) -> World {
    World::new(settings(Purpose::Work, jobs_max), records)
}

impl World {
    fn start(&mut self) -> Option<Receipt> {
        self.machine.start(self.now).map(|job| job.receipt)
    }

    /// Asks for a job until there is one.
    fn next(&mut self) -> Receipt {
        for _ in 0..10_000 {
            match self.start() {
                Some(job) => return job,
                None => self.tick(),
            }
        }
        panic!("no job came: {:?}", self.machine);
    }

    fn finish(&mut self, job: Receipt, outcome: Outcome) -> oneshot::Receiver<Result<()>> {
        let (reply, answer) = oneshot::channel();
        self.machine.finish(job, outcome, Reply::Job(reply), self.now);
        answer
    }

    fn is_lost(&self, job: Receipt) -> bool {
        self.machine.is_lock_lost(&job, self.now)
    }
}

#[test]
fn accepts_of_a_round_are_one_range_beside_the_next_credit() {
    let mut world = worker(500, &[2000]);
    let jobs: Vec<_> = (0..500).map(|_| world.next()).collect();
    world.sent.clear();
    jobs.into_iter().rev().for_each(|job| drop(world.finish(job, Outcome::Accept)));
    world.tick();
    let [request] = &world.sent[..] else { panic!("{:?}", world.sent) };
    let ranges: Vec<_> = request.settles.iter().flat_map(|it| &it.settlements).map(|it| (it.first, it.count)).collect();
    assert_eq!((ranges, request.credit), (vec![(0, 500)], 500));
}

#[test]
fn each_transaction_has_its_own_request_and_a_repeat_never_hides_a_refusal() {
    let mut world = worker(3, &[3]);
    let jobs = [world.next(), world.next(), world.next()];
    let mut answers = [0, 1].map(|index| {
        let transaction = Arc::new(pb::TransactionRef { producer_id: index as i64, ..Default::default() });
        let (reply, answer) = oneshot::channel();
        world.machine.finish(jobs[index], Outcome::Accept, Reply::Transaction(transaction, reply), world.now);
        answer
    });
    drop(world.finish(jobs[2], Outcome::Accept));
    let (machine, now) = (&mut world.machine, world.now);
    let broker = machine.poll(now).brokers[0];
    machine.stream_ended(broker);
    machine.joined(broker, now);
    let sent: Vec<_> = machine.poll(now).requests.into_values().flat_map(|it| it.settles).collect();
    let producers: Vec<_> = sent.iter().map(|it| it.transaction.as_ref().map(|it| it.producer_id)).collect();
    assert_eq!(producers, [Some(0), Some(1), None]);
    let refused = vec![pb::RefusedJobs { settlement: 0, first: 0, count: 1, is_finished: true }];
    machine.answered(&pb::JobsSettled { request_id: sent[0].request_id, error: None, refused }, now);
    assert_eq!(answers[0].try_recv().unwrap().unwrap_err().code(), ErrorCode::LockLost);
}

#[test]
fn slow_jobs_come_from_all_leaders_in_turn_and_in_order() {
    // With the longer delay, each leader seems dry before it answers.
    for (delay, given_back_max) in [(TICK, 0), (Duration::from_millis(40), 24)] {
        let mut world = worker(1, &[9, 9, 9]);
        world.delay = delay;
        let mut offsets = [Vec::new(), Vec::new(), Vec::new()];
        for _ in 0..12 {
            let job = world.next();
            offsets[job.partition() as usize].push(job.offset);
            world.run(2 * SECOND);
            assert_eq!(world.locked(), 1);
            drop(world.finish(job, Outcome::Accept));
        }
        assert!(offsets.iter().all(|offsets| *offsets == [0, 1, 2, 3]), "{delay:?}: {offsets:?}");
        assert!(world.given_back <= given_back_max, "{delay:?}: {}", world.given_back);
    }
}

#[test]
fn idle_worker_gets_a_record_of_any_leader_at_once_and_a_full_one_gets_none() {
    for partition in 0..3 {
        let mut world = worker(1, &[0, 0, 0]);
        assert_eq!(world.start(), None);
        world.run(SECOND);
        world.logs[partition].push(Stored::default());
        world.run(2 * TICK);
        assert!(world.start().is_some(), "{partition}");
        world.run(SECOND / 10);
        world.logs.iter_mut().for_each(|log| log.push(Stored::default()));
        world.run(SECOND);
        assert_eq!((world.locked(), world.given_back), (1, 0));
    }
}

#[test]
fn records_that_the_program_leaves_waiting_are_given_back_once() {
    let mut world = worker(16, &[100]);
    for offset in 0..5 {
        let job = world.next();
        world.run(5 * SECOND);
        assert_eq!((job.offset, world.locked(), world.given_back), (offset, 1, 15));
        drop(world.finish(job, Outcome::Accept));
    }
    // A program that becomes quick fills its slots again.
    let began = world.now;
    (0..16).for_each(|_| _ = world.next());
    assert!(world.now - began < 30 * TICK, "{:?}", world.now - began);
    assert_eq!(world.expired, 0);
}

#[test]
fn suspect_waits_with_its_lock_until_the_worker_has_no_other() {
    let mut world = worker(8, &[1, 0]);
    let first = world.next();
    world.run(SECOND);
    world.logs[1].push(Stored { is_suspect: true, ..Stored::default() });
    world.logs[0].extend([Stored::default(); 2]);
    world.run(2 * LOCK);
    assert_eq!((world.start(), world.locked(), world.expired), (None, 2, 0));
    drop(world.finish(first, Outcome::Accept));
    let suspect = world.next();
    assert_eq!((suspect.partition(), world.locked()), (1, 1));
    world.run(SECOND);
    assert_eq!((world.start(), world.locked()), (None, 1));
    drop(world.finish(suspect, Outcome::Accept));
    let next = world.next();
    assert_eq!((next.offset, world.stored(next).deliveries), (1, 1));
}

#[test]
fn suspect_starts_although_a_renewal_is_always_under_way() {
    let mut world = worker(8, &[0, 0]);
    // A round trip takes longer than the time between two renewals.
    world.delay = LOCK * 11 / 40;
    world.logs[1].push(Stored { is_suspect: true, ..Stored::default() });
    let suspect = world.next();
    assert!(world.now < 2 * LOCK, "{:?}", world.now);
    assert_eq!((world.stored(suspect).deliveries, world.given_back), (1, 0));
}

#[test]
fn suspect_starts_beside_a_job_that_has_run_for_ten_seconds() {
    let mut world = worker(8, &[2, 0]);
    let (long, _longer) = (world.next(), world.next());
    world.run(SECOND);
    world.logs[1].push(Stored { is_suspect: true, ..Stored::default() });
    world.run(8 * SECOND);
    assert_eq!(world.start(), None);
    world.run(SECOND + SECOND / 2);
    let suspect = world.start().unwrap();
    world.logs[0].push(Stored::default());
    drop(world.finish(long, Outcome::Accept));
    world.run(SECOND);
    assert_eq!(world.start(), None);
    drop(world.finish(suspect, Outcome::Accept));
    assert_eq!(world.next().offset, 2);
}

#[test]
fn accept_of_a_finished_record_succeeds_only_as_a_repeat() {
    let mut world = worker(2, &[2]);
    let (first, second) = (world.next(), world.next());
    world.delay = 10 * TICK;
    let mut repeated = world.finish(first, Outcome::Accept);
    while !world.stored(first).is_finished {
        world.tick();
    }
    world.cut(0);
    world.run(SECOND / 2);
    assert!(repeated.try_recv().unwrap().is_ok());

    world.logs[0][1] = Stored { is_finished: true, ..Stored::default() };
    let mut late = world.finish(second, Outcome::Accept);
    world.run(SECOND / 2);
    assert_eq!(late.try_recv().unwrap().unwrap_err().code(), ErrorCode::LockLost);
}

#[test]
fn frozen_leader_loses_the_lock_in_time_and_its_successor_takes_the_accept() {
    let mut world = worker(1, &[1]);
    let job = world.next();
    world.frozen = Some(0);
    while !world.is_lost(job) {
        world.tick();
    }
    assert!(world.now > LOCK / 2 && world.expired == 0, "{:?}", world.now);
    let mut answer = world.finish(job, Outcome::Accept);
    world.run(5 * TICK);
    world.move_leader(0, 1);
    world.run(SECOND / 2);
    assert!(answer.try_recv().unwrap().is_ok());
}

#[test]
fn outcome_without_an_answer_times_out_and_is_reported_if_unseen() {
    let mut world = worker(1, &[1]);
    let job = world.next();
    world.frozen = Some(0);
    drop(world.finish(job, Outcome::Accept));
    world.machine.stop(world.now);
    world.run(12 * SECOND);
    assert!(!world.is_done);
    world.run(2 * SECOND);
    assert_eq!((world.is_done, world.machine.unseen().map(|it| it.code())), (true, Some(ErrorCode::TimedOut)));
}

#[test]
fn renewals_end_after_renew_for() {
    let mut world = World::new(Settings { renew_for: 3 * LOCK, ..settings(Purpose::Work, 1) }, &[1]);
    let job = world.next();
    world.run(3 * LOCK);
    assert_eq!((world.is_lost(job), world.expired), (false, 0));
    world.run(LOCK + SECOND / 10);
    assert_eq!((world.is_lost(job), world.expired), (true, 1));
}

#[test]
fn take_keeps_its_count_and_bytes_and_gives_back_the_rest() {
    // Count, bytes, time of a message, jobs, whether some are given back.
    let slow = Duration::from_millis(50);
    for row in [(5, 999, TICK, 5, false), (1, 999, slow, 1, true), (5, 25, TICK, 2, true), (5, 1, TICK, 1, true)] {
        let (count, bytes_max, delay, expected, has_surplus) = row;
        let mut world = World::new(Settings { bytes_max, ..settings(Purpose::Take, count) }, &[0, 9, 9]);
        world.delay = delay;
        world.run(SECOND / 2);
        assert!(world.machine.has_all());
        let jobs = world.machine.hand_over(world.now);
        world.run(SECOND / 2);
        let found = (jobs.len(), world.locked(), world.given_back > 0, world.is_done);
        assert_eq!(found, (expected, expected, has_surplus, true), "{row:?}");
    }
}

#[test]
fn random_runs_finish_every_record_within_the_limits() {
    (0..150).for_each(random_run);
}

fn random_run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let (jobs_max, has_faults) = ([1, 2, 5, 40][random.random_range(0..4)], seed % 2 == 1);
    let records: Vec<usize> = (0..random.random_range(1..=3)).map(|_| random.random_range(0..12)).collect();
    let mut world = World::new(Settings { seed, ..settings(Purpose::Work, jobs_max) }, &records);
    world.delay = Duration::from_millis(random.random_range(1..40));
    world.logs.iter_mut().flatten().for_each(|record| record.is_suspect = random.random_ratio(1, 12));
    let (mut running, mut answers) = (Vec::<(Receipt, Duration)>::new(), Vec::new());
    let mut busy_until = Duration::ZERO;
    while !world.logs.iter().flatten().all(|record| record.is_finished) {
        assert!(world.now < 300 * SECOND, "seed {seed} makes no progress: {:?}", world.machine);
        while let Some(job) = (busy_until <= world.now).then(|| world.start()).flatten() {
            let millis = if random.random_ratio(1, 25) { 4000 } else { random.random_range(0..150) };
            running.push((job, world.now + Duration::from_millis(millis)));
            if random.random_ratio(1, 20) {
                busy_until = world.now + 3 * SECOND / 2;
            }
        }
        assert!(running.len() <= jobs_max, "seed {seed}");
        assert!(has_faults || world.locked() <= (records.len() + 1) * jobs_max, "seed {seed}");
        for (job, _) in &running {
            let stored = world.stored(*job);
            assert!(stored.lock.is_some_and(|(lock, _)| lock == job.lock) || world.is_lost(*job), "seed {seed}");
            assert!(has_faults || !world.is_lost(*job), "seed {seed}");
            assert!(!stored.is_suspect || (running.len() == 1 && (has_faults || world.locked() == 1)), "seed {seed}");
        }
        let now = world.now;
        for (job, _) in running.extract_if(.., |(_, end)| *end <= now) {
            let outcome = if random.random_ratio(1, 6) { Outcome::Release } else { Outcome::Accept };
            answers.push((job, outcome.clone(), world.finish(job, outcome)));
        }
        answers.retain_mut(|(job, outcome, answer)| {
            let Ok(result) = answer.try_recv() else { return true };
            assert!(result.is_ok() || has_faults, "seed {seed}: {result:?}");
            assert!(result.is_err() || *outcome != Outcome::Accept || world.stored(*job).is_finished, "seed {seed}");
            false
        });
        match random.random_range(0..1500) {
            0..=2 if has_faults => world.cut(random.random_range(0..3)),
            3..=5 if has_faults => world.move_leader(random.random_range(0..records.len()), random.random_range(0..3)),
            6 if has_faults => world.frozen = Some(random.random_range(0..3)),
            7 | 8 => world.frozen = None,
            _ => {}
        }
        world.tick();
    }
    running.into_iter().for_each(|(job, _)| drop(world.finish(job, Outcome::Accept)));
    world.frozen = None;
    world.machine.stop(world.now);
    world.run(SECOND);
    assert!(world.is_done && (has_faults || world.expired == 0), "seed {seed}: {:?}", world.machine);
    assert!(answers.iter_mut().all(|(_, _, answer)| answer.try_recv().is_ok()), "seed {seed}");
}
