//! Random workers and changes of leader, checked against the dispatcher's promises.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_basics::random::Random;

use super::rig::*;
use crate::*;

type Id = (usize, i64);

struct Model {
    rig: Rig,
    keys: BTreeMap<Id, u64>,
    held: Vec<Held>,
    /// The records that a worker has got, and has not given back since.
    started: BTreeSet<Id>,
    /// The records that a worker has ever accepted, and the requests that have done so.
    accepts: BTreeMap<u64, Id>,
    credit: BTreeMap<u64, u32>,
    workers: u64,
}

impl Model {
    fn is_ended(&self, id: Id) -> bool {
        self.accepts.values().any(|accepted| *accepted == id)
            || self.rig.letters.iter().any(|(partition, letter)| (*partition, letter.offset.get()) == id)
    }

    fn take(&mut self, jobs: Vec<Held>) {
        for job in jobs {
            let id = (job.partition, job.offset);
            let credit = self.credit.get_mut(&job.worker).unwrap();
            *credit = credit.checked_sub(1).expect("a delivery needs credit");
            let is_confirmed = |request| self.rig.answers.get(request) == Some(&Ok(Vec::new()));
            assert!(!self.accepts.iter().any(|(request, it)| *it == id && is_confirmed(request)), "{id:?} came again");
            if self.rig.rules.is_ordered {
                let mut earlier = self.keys.range((id.0, 0)..id).filter(|(_, key)| **key == self.keys[&id]);
                assert!(earlier.all(|(other, _)| self.is_ended(*other)), "{id:?} has overtaken");
            }
            assert!(self.started.insert(id) || !self.rig.rules.is_at_most_once(), "{id:?} runs twice");
            self.held.push(job);
        }
    }

    fn add_worker(&mut self, kind: WorkerKind) -> u64 {
        self.workers += 1;
        self.rig.join(self.workers, kind);
        self.credit.insert(self.workers, 0);
        self.workers
    }

    fn settle(&mut self, job: Held, outcome: Outcome) {
        if outcome == Outcome::GiveBack {
            self.started.remove(&(job.partition, job.offset));
        }
        let is_accept = outcome == Outcome::Accept;
        let request = self.rig.send(job, outcome);
        self.accepts.extend(is_accept.then_some((request, (job.partition, job.offset))));
    }

    fn act(&mut self, random: &mut Random) {
        let known = random.pick(&self.credit.keys().copied().collect::<Vec<_>>()).copied();
        let kind = random.one_of(&[WorkerKind::Stream, WorkerKind::Kafka]);
        let worker = known.filter(|_| !random.one_in(10)).unwrap_or_else(|| self.add_worker(kind));
        match random.below(20) {
            0..3 => {
                let partition = random.index(2);
                let keys: Vec<_> = (0..random.within(1, 5)).map(|_| random.below(4)).collect();
                self.keys.extend((self.rig.logs[partition].end..).map(|it| (partition, it)).zip(keys.clone()));
                self.rig.produce(partition, keys.iter().map(u64::to_string));
            }
            3..7 => {
                let records = random.within(1, 6) as u32;
                *self.credit.get_mut(&worker).unwrap() += records;
                self.rig.dispatcher.credit(WorkerId(worker), records);
            }
            7..13 => {
                let outcomes = [
                    Outcome::Release(None),
                    Outcome::Reject("no".into()),
                    Outcome::Renew,
                    Outcome::GiveBack,
                    Outcome::Interrupt,
                ];
                let outcome = outcomes.get(random.index(9)).cloned().unwrap_or(Outcome::Accept);
                if let Some(job) = random.take(&mut self.held) {
                    self.settle(Held { worker, ..job }, outcome);
                }
            }
            13 => {
                let jobs = self.rig.pass(Duration::from_secs(random.below(40)));
                self.take(jobs);
            }
            14 => {
                self.credit.remove(&worker);
                let departure = random.one_of(&[Departure::Closed, Departure::Lost]);
                self.rig.dispatcher.leave(WorkerId(worker), departure, self.rig.now);
            }
            15 => {
                self.credit.clear();
                self.rig.fail_over(random.one_in(2));
            }
            16 => self.rig.dispatcher.shed(),
            17 => self.rig.dispatcher.revoke(WorkerId(worker)),
            _ => {
                let rig = &mut self.rig;
                (rig.commits, rig.reads_fail, rig.letters_fail) =
                    (random.one_in(2), random.one_in(5), random.one_in(3));
            }
        }
        let jobs = self.rig.run();
        self.take(jobs);
    }

    /// Accepts all records with one worker.
    fn drain(&mut self) {
        (self.rig.commits, self.rig.reads_fail, self.rig.letters_fail) = (true, false, false);
        let worker = self.add_worker(WorkerKind::Stream);
        for other in self.credit.keys().filter(|other| **other != worker) {
            self.rig.dispatcher.leave(WorkerId(*other), Departure::Lost, self.rig.now);
        }
        self.credit.insert(worker, u32::MAX);
        self.held.clear();
        let mut jobs = self.rig.ask(worker, u32::MAX);
        for _ in 0..100 {
            while !jobs.is_empty() {
                self.take(jobs);
                std::mem::take(&mut self.held).into_iter().for_each(|job| self.settle(job, Outcome::Accept));
                jobs = self.rig.run();
            }
            jobs = self.rig.pass(Duration::from_secs(2));
        }
        assert_eq!(self.rig.dispatcher.locks_of(WorkerId(worker)), 0);
    }
}

#[test]
fn every_record_ends_in_its_order_whatever_workers_and_leaders_do() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..300 {
        let mut random = Random::from_seed(seed);
        let rules = Rules {
            deliveries_max: random.within(1, 5) as u32,
            locks_max: random.one_of(&[3, 2000]),
            backoff: Duration::from_secs(random.below(2)),
            is_ordered: random.one_in(2),
            has_other_leaders: random.one_in(2),
            ..RULES
        };
        let (keys, held, started, accepts, credit) = Default::default();
        let mut model = Model { rig: Rig::new(rules, 2), keys, held, started, accepts, credit, workers: 0 };
        (0..300).for_each(|_| model.act(&mut random));
        model.drain();
        assert!(model.keys.keys().all(|id| model.is_ended(*id)), "seed {seed}");
        for (partition, log) in model.rig.logs.iter().enumerate() {
            assert_eq!(model.rig.stored(partition).lowest().get(), log.end, "seed {seed}");
        }
        outcomes.extend(model.rig.letters.iter().map(|(_, letter)| letter.rejection.is_some()));
    }
    assert_eq!(outcomes.len(), 2, "the seeds have rejected and exhausted records");
}
