//! Workers. They accept, release, reject, renew and give back jobs. They also pause, crash and lose answers.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_protocol::{Error, TopicPartition};
use flowstone_queues::{Departure, Generation, Outcome, Refusal, Settlement, WorkerId, WorkerKind};

use super::inbox::Request;
use super::ledger::POISON;
use crate::World;

/// Time between two looks of a worker at its connection and at its unanswered settlements.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// The outcomes of some jobs of one partition. A job is named by its place in the judge's list.
pub(super) type Outcomes = Vec<(usize, Outcome)>;

pub(super) struct Worker {
    kind: WorkerKind,
    /// The partition to whose leader it connects. It also takes the records of other partitions there.
    home: usize,
    jobs_max: u32,
    connection: Option<WorkerId>,
    /// Number of its crashes.
    life: u64,
    /// The settlements that have no answer, with the connection on which one may still come.
    unanswered: BTreeMap<u64, (Option<WorkerId>, Outcomes)>,
}

impl World {
    pub(super) fn start_workers(&mut self) {
        for place in 0..self.plan.groups * self.queue_plan().workers {
            let kafka_permille = self.queue_plan().kafka_permille;
            let kind = if self.random.permille(kafka_permille) { WorkerKind::Kafka } else { WorkerKind::Stream };
            let (home, jobs_max) = (place % self.plan.groups, [1, 4, 10][self.random.index(3)]);
            let unanswered = BTreeMap::new();
            self.queueing.workers.push(Worker { kind, home, jobs_max, connection: None, life: 0, unanswered });
        }
        self.later(LOOK_EVERY, Self::look_at_workers);
    }

    /// Returns true once in about `times` calls, as long as workers may fail.
    pub(super) fn goes_wrong(&mut self, times: u64) -> bool {
        !self.is_healing && !self.queue_plan().is_calm && self.random.one_in(times)
    }

    fn look_at_workers(&mut self) {
        for place in 0..self.queueing.workers.len() {
            self.follow_leader(place);
            let is_lost = |on: Option<WorkerId>| on.is_none_or(|id| !self.is_connected(id));
            let unanswered = &self.queueing.workers[place].unanswered;
            let lost: Vec<_> = unanswered.iter().filter(|(_, (on, _))| is_lost(*on)).map(|(id, _)| *id).collect();
            for id in lost {
                let worker = &mut self.queueing.workers[place];
                // Kafka's clients never send an acknowledgement again.
                if let Some((_, outcomes)) = worker.unanswered.remove(&id).filter(|_| worker.kind == WorkerKind::Stream)
                {
                    self.counts.queue_settlements_resent += 1;
                    self.settle_jobs(place, None, outcomes);
                }
            }
        }
        self.later(LOOK_EVERY, Self::look_at_workers);
    }

    /// Connects a worker to the leader of its partition, unless it is connected there.
    fn follow_leader(&mut self, place: usize) {
        let Worker { kind, home, jobs_max, connection, .. } = self.queueing.workers[place];
        let Some(leader) = self.leader_of(home) else { return };
        if let Some(id) = connection {
            if self.is_connected(id) && self.queueing.connections[&id].broker == leader {
                if self.goes_wrong(30) {
                    self.send_request(id, Request::Revoke);
                }
                return;
            }
            let departure = if self.random.one_in(2) { Departure::Closed } else { Departure::Lost };
            self.disconnect(id, departure);
        }
        let id = self.connect(place, leader, kind);
        self.queueing.workers[place].connection = Some(id);
        self.send_request(id, Request::Credit(jobs_max));
    }

    pub(super) fn on_revoked(&mut self, id: WorkerId, unused: u32) {
        self.counts.queue_revocations += 1;
        let held = self.queueing.judge.revoked(id, unused);
        self.require(held);
        self.send_notice(id, move |world, _| world.send_request(id, Request::Credit(unused)));
    }

    /// Begins to work on the jobs of a delivery that has arrived on the connection `from`.
    pub(super) fn work(&mut self, place: usize, from: WorkerId, jobs: Vec<usize>) {
        let is_poison = |job: &usize| self.queueing.judge.given[*job].value == POISON;
        let is_poisoned = self.queue_plan().has_poison && jobs.iter().any(is_poison);
        if is_poisoned || self.goes_wrong(60) {
            self.counts.queue_poison_crashes += u64::from(is_poisoned);
            return self.crash_worker(place);
        }
        let (lock, life) = (self.queue_plan().rules.lock, self.queueing.workers[place].life);
        let settle_after = move |world: &mut Self, after, outcomes| {
            let settle = move |world: &mut Self, outcomes| {
                if world.queueing.workers[place].life == life {
                    world.settle_jobs(place, Some(from), outcomes);
                }
            };
            world.later(after, move |world| world.after_result(outcomes, settle));
        };
        let mut outcomes: Outcomes = jobs.into_iter().map(|job| (job, self.outcome_of(job))).collect();
        if self.goes_wrong(8) {
            // One job takes longer than its lock. Its worker renews the lock, unless it is paused.
            let slow = outcomes.remove(self.random.index(outcomes.len()));
            if self.random.one_in(2) {
                settle_after(self, lock * 2 / 3, vec![(slow.0, Outcome::Renew)]);
            }
            let after = lock + self.random.millis(0, lock.as_millis() as u64 / 2);
            settle_after(self, after, vec![slow]);
        }
        if !outcomes.is_empty() {
            let after = self.random.millis(1, 60);
            settle_after(self, after, outcomes);
        }
    }

    /// Passes `outcomes` to `settle`. In a run with all features, the accepted jobs first get a result, and are released
    /// if that fails.
    fn after_result(&mut self, mut outcomes: Outcomes, settle: impl FnOnce(&mut Self, Outcomes) + 'static) {
        let given = &self.queueing.judge.given;
        let accepted = outcomes.iter().filter(|(_, outcome)| *outcome == Outcome::Accept);
        let (tp, values) = (given[outcomes[0].0].tp, Vec::from_iter(accepted.map(|(job, _)| given[*job].value)));
        // The real coordinator is judged before the queue is drained.
        let may_transact = self.plan.combined.is_none() || !self.stops_sending;
        if !values.is_empty() && self.queue_plan().accepts_in_transactions && may_transact {
            return self.transact_jobs(outcomes, settle);
        }
        if values.is_empty() || self.plan.combined.is_none() {
            return settle(self, outcomes);
        }
        self.write_result(tp, values, move |world, is_written| {
            for (_, outcome) in outcomes.iter_mut().filter(|(_, outcome)| !is_written && *outcome == Outcome::Accept) {
                *outcome = Outcome::Release(None);
            }
            settle(world, outcomes);
        });
    }

    fn outcome_of(&mut self, job: usize) -> Outcome {
        let (plan, deliveries) = (self.queue_plan(), self.queueing.judge.given[job].deliveries);
        let may_fail = !plan.is_calm || (deliveries == 1 && plan.rules.deliveries_max > 1);
        match self.random.below(40) {
            _ if self.is_healing || !may_fail => Outcome::Accept,
            0..3 => Outcome::Release(None),
            3 => Outcome::Release(Some(self.random.millis(0, 300))),
            4 | 5 => Outcome::Reject("it cannot be done".to_owned()),
            9 => Outcome::Interrupt,
            6..9 => Outcome::GiveBack,
            _ => Outcome::Accept,
        }
    }

    fn crash_worker(&mut self, place: usize) {
        let worker = &mut self.queueing.workers[place];
        worker.life += 1;
        worker.unanswered.clear();
        let own = self.queueing.connections.iter().filter(|(_, it)| it.worker == place).map(|(id, _)| *id);
        for id in own.collect::<Vec<_>>() {
            // A program may close its consumer while it dies.
            let departure = self.random.one_of(&[Departure::Lost, Departure::Closed]);
            self.disconnect(id, departure);
        }
    }

    /// Sends a settlement. If that is the first time, `from` is the connection on which its jobs came.
    fn settle_jobs(&mut self, place: usize, from: Option<WorkerId>, outcomes: Outcomes) {
        let Worker { kind, connection, .. } = self.queueing.workers[place];
        let tp = self.queueing.judge.given[outcomes[0].0].tp;
        let leader = self.leader_of(self.group_of(tp));
        let at_leader = |id: &WorkerId| self.is_connected(*id) && Some(self.queueing.connections[id].broker) == leader;
        let on = match (from.filter(|id| self.is_connected(*id)), connection.filter(at_leader), leader) {
            (Some(id), ..) => Some(id),
            _ if kind == WorkerKind::Kafka => return,
            (_, Some(id), _) => Some(id),
            (.., leader) => leader.map(|leader| self.connect(place, leader, WorkerKind::Settler)),
        };
        let id = self.new_number();
        self.queueing.workers[place].unanswered.insert(id, (on, outcomes.clone()));
        let Some(on) = on else { return };
        let mut settlements: Vec<Settlement> = Vec::new();
        for (job, outcome) in outcomes.iter().cloned() {
            let given = &self.queueing.judge.given[job];
            let (first, lock) = (given.offset, (kind != WorkerKind::Kafka).then_some(given.lock));
            match settlements.last_mut() {
                Some(last)
                    if (last.first.plus(last.count as i64), last.lock, &last.outcome) == (first, lock, &outcome) =>
                {
                    last.count += 1;
                }
                _ => settlements.push(Settlement { first, count: 1, lock, outcome }),
            }
        }
        let ended = outcomes.iter().filter(|(_, outcome)| *outcome != Outcome::Renew).count() as u32;
        let credit = if from == Some(on) { ended } else { 0 };
        self.queueing.judge.sent_settlement(id, on, outcomes);
        self.send_request(on, Request::Settle { id, tp, settlements, credit });
        if self.goes_wrong(20) {
            self.disconnect(on, Departure::Lost);
        }
    }

    /// Handles a server's answer. `loads` has the generation and the load of each partition that it serves.
    pub(super) fn on_settled_jobs(
        &mut self,
        on: WorkerId,
        id: u64,
        result: Result<Vec<Refusal>, Error>,
        loads: &BTreeMap<TopicPartition, (Generation, u64)>,
    ) {
        self.note("settled", &[id, u64::from(result.is_ok())], || format!("{id}: {result:?}"));
        if let Ok(refused) = &result {
            let held = self.judge_answer(id, refused, loads);
            self.require(held);
        }
        self.send_notice(on, move |world, place| {
            let worker = &mut world.queueing.workers[place];
            for (_, outcome) in worker.unanswered.get(&id).into_iter().flat_map(|(_, outcomes)| outcomes) {
                if let (Outcome::AcceptIn(transaction), Ok(refused)) = (outcome, &result) {
                    world.queueing.outputs.answers.insert(transaction.producer, refused.is_empty());
                }
            }
            match (result, worker.unanswered.get_mut(&id)) {
                (Err(_), Some((on, _))) => *on = None,
                _ => drop(worker.unanswered.remove(&id)),
            }
            if worker.connection != Some(on) {
                world.disconnect(on, Departure::Closed);
            }
        });
    }
}
