//! Judges deliveries and answers at the moment when they leave a server.
//!
//! A paused or deposed leader may send a delivery long after its lock was committed. So deliveries are ordered by when
//! their entries were made, and a lock is known to last only from then on.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_protocol::record::records;
use flowstone_protocol::{Offset, TopicPartition};
use flowstone_queues::{Action, Delivery, Departure, Generation, LockId, Outcome, Refusal, WorkerId, WorkerKind};

use super::ledger::value_of;
use super::plan::QueuePlan;
use super::workers::Outcomes;
use crate::World;
use crate::invariants::Held;
use crate::transcript::Fate;

/// Where and when a delivery was decided.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin {
    pub(super) generation: Generation,
    /// Tells one load of a partition from all others.
    pub(super) load: u64,
    pub(super) made_at: Duration,
}

/// One delivery of one record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Given {
    pub(super) tp: TopicPartition,
    pub(super) offset: Offset,
    pub(super) value: u64,
    pub(super) lock: LockId,
    pub(super) deliveries: u32,
    key: Option<u64>,
    to: WorkerId,
    pub(super) origin: Origin,
    sent_at: Duration,
    /// Whether a server has learned that the worker no longer works on it.
    has_ended: bool,
    /// Whether a renewal may have passed its lock to another stream.
    may_have_moved: bool,
    /// Whether its worker has certainly had another job at the same time.
    had_company: bool,
    /// The load and the arrival of its last confirmed renewal.
    renewed: Option<(u64, Duration)>,
}

struct Session {
    kind: WorkerKind,
    credit: u32,
}

struct Settling {
    from: WorkerId,
    outcomes: Outcomes,
    arrived_at: Duration,
}

#[derive(Default)]
pub(super) struct Judge {
    pub(super) given: Vec<Given>,
    sessions: BTreeMap<WorkerId, Session>,
    settling: BTreeMap<u64, Settling>,
    /// The records that a server has called finished, each with the time after which no delivery may be made.
    finished: BTreeMap<(Generation, TopicPartition, Offset), Duration>,
}

impl Given {
    fn is_same_record(&self, other: &Self) -> bool {
        (self.tp, self.offset) == (other.tp, other.offset)
    }

    /// Returns whether the lock cannot have ended by the time `at`, for the server with this load.
    fn is_locked(&self, load: u64, at: Duration, lock: Duration) -> bool {
        // A deposed leader may confirm a renewal, of which the new leader knows nothing.
        let renewed_at = self.renewed.filter(|(by, _)| *by == load).map(|(_, at)| at);
        // A clock may be a tenth too fast.
        !self.has_ended && at < renewed_at.unwrap_or(self.origin.made_at) + lock * 9 / 10
    }
}

impl Judge {
    pub(super) fn joined(&mut self, id: WorkerId, kind: WorkerKind) {
        self.sessions.insert(id, Session { kind, credit: 0 });
    }

    pub(super) fn credited(&mut self, id: WorkerId, records: u32) {
        self.sessions.entry(id).and_modify(|session| session.credit += records);
    }

    pub(super) fn revoked(&mut self, id: WorkerId, unused: u32) -> Held {
        let credit = self.sessions.get_mut(&id).map_or(0, |session| std::mem::take(&mut session.credit));
        if credit == unused { Ok(()) } else { Err(format!("wrong credit: {id:?} has {credit} left, not {unused}")) }
    }

    pub(super) fn sent_settlement(&mut self, id: u64, from: WorkerId, outcomes: Outcomes) {
        self.settling.insert(id, Settling { from, outcomes, arrived_at: Duration::ZERO });
    }

    /// Returns whether a record's last delivery was the only job of its worker.
    pub(super) fn was_alone_at_last(&self, generation: Generation, value: u64) -> bool {
        let given = self.given.iter().filter(|it| (it.origin.generation, it.value) == (generation, value));
        given.max_by_key(|it| it.origin.made_at).is_some_and(|last| !last.had_company)
    }

    fn is_kafka(&self, id: WorkerId) -> bool {
        self.sessions[&id].kind == WorkerKind::Kafka
    }
}

impl World {
    /// Takes the records out of a delivery as a client does, judges them, and sends them on.
    pub(super) fn on_delivery(&mut self, to: WorkerId, origin: Origin, delivery: &Delivery) {
        let (tp, ranges) = (delivery.tp, delivery.ranges());
        self.note("delivery", &[to.0, ranges.len() as u64], || format!("{tp} to {to:?}, {origin:?}: {ranges:?}"));
        self.counts.queue_deliveries_alone += u64::from(delivery.is_alone);
        let parsed = delivery.batches().into_iter().flat_map(|batch| records(batch, 1 << 20).expect("a batch"));
        let mut jobs = Vec::new();
        for record in parsed.map(|record| record.expect("a record")) {
            let (offset, value) = (record.offset, value_of(&record));
            let Some(range) = ranges.iter().find(|it| (it.first..it.first.plus(it.count.into())).contains(&offset))
            else {
                continue;
            };
            let key = record.key.and_then(|key| str::from_utf8(&key).ok()?.parse().ok());
            let (lock, deliveries, sent_at, has_ended, renewed) = (range.lock, range.deliveries, self.now, false, None);
            let (may_have_moved, had_company) = (false, self.note_company(to, origin));
            let given = Given {
                tp,
                offset,
                value,
                lock,
                deliveries,
                key,
                to,
                origin,
                sent_at,
                has_ended,
                may_have_moved,
                had_company,
                renewed,
            };
            self.counts.queue_deliveries += 1;
            self.counts.queue_deliveries_repeated += u64::from(deliveries > 1);
            let held = self.judge_delivery(&given).map_err(|what| format!("{what}: {given:?}"));
            self.require(held);
            jobs.push(self.queueing.judge.given.len());
            self.queueing.judge.given.push(given);
        }
        let session = self.queueing.judge.sessions.get_mut(&to).expect("it has joined");
        match session.credit.checked_sub(jobs.len() as u32) {
            _ if jobs.len() != delivery.jobs().len() => {
                self.fail(&format!("queue: batches lack records of {ranges:?}"))
            }
            Some(left) => session.credit = left,
            None => self.fail(&format!("queue: wrong credit: {to:?} gets more records than it has asked for")),
        }
        self.send_notice(to, move |world, place| world.work(place, to, jobs));
    }

    /// Notes that the jobs which a worker still has from the same partition get company. Returns whether there are any.
    fn note_company(&mut self, to: WorkerId, Origin { load, .. }: Origin) -> bool {
        let (lock, ledger) = (self.queue_plan().rules.lock, &self.queueing.ledger);
        let mut has_company = false;
        for other in self.queueing.judge.given.iter_mut().filter(|it| (it.to, it.origin.load) == (to, load)) {
            if !other.may_have_moved
                && other.is_locked(load, self.now, lock)
                && !ledger.is_taken_away(other.tp, other.offset)
            {
                (other.had_company, has_company) = (true, true);
            }
        }
        has_company
    }

    fn judge_delivery(&self, new: &Given) -> Held {
        let (plan, judge) = (self.queue_plan(), &self.queueing.judge);
        if new.deliveries > plan.rules.deliveries_max {
            return Err("too many deliveries".to_owned());
        }
        if plan.may_lose_entries || self.transcripts.of(new.tp).has_gap {
            return Ok(());
        }
        let Origin { generation, made_at, .. } = new.origin;
        let was_asked = |action| self.queueing.ledger.was_asked(new.tp, new.offset, &action);
        let is_sent_back = was_asked(Action::SendBack);
        if !is_sent_back && judge.finished.get(&(generation, new.tp, new.offset)).is_some_and(|at| made_at > *at) {
            return Err("delivered again after it was confirmed as finished".to_owned());
        }
        let is_ordered = plan.rules.is_ordered && new.key.is_some();
        let excludes = |old: &&Given| old.is_same_record(new) || (is_ordered && (old.tp, old.key) == (new.tp, new.key));
        for old in judge.given.iter().filter(|old| old.origin.generation == generation).filter(excludes) {
            let (first, second) = if old.origin.made_at <= made_at { (old, new) } else { (new, old) };
            if self.is_locked_at(first, second) {
                let what = if old.is_same_record(new) { "a record" } else { "a key" };
                return Err(format!("{what} is with two workers, the other being {old:?}"));
            }
        }
        let start = self.queueing.start(generation, self.group_of(new.tp));
        let stored = self
            .stored_jobs(new.tp, new.offset..new.offset.next())
            .next()
            .filter(|_| new.offset >= start || is_sent_back);
        let job = match stored {
            Some((_, job, Fate::Visible)) if (job.value, job.key) == (new.value, new.key) => job,
            Some((_, _, Fate::Aborted | Fate::Undecided)) => return Err("an aborted or undecided record".to_owned()),
            _ => return Err(format!("a wrong record, since the log has {stored:?} and the start is {start}")),
        };
        let may_be_early = self.plan.clock_drift || is_sent_back || was_asked(Action::RunNow);
        if !may_be_early && job.due.is_some_and(|due| self.now + Duration::from_millis(3) < due) {
            return Err(format!("delivered before its delay has ended at {:?}", job.due));
        }
        let earlier = self.stored_jobs(new.tp, start..if is_ordered { new.offset } else { start });
        let mut of_key = earlier.filter(|(_, job, fate)| job.key == new.key && *fate == Fate::Visible);
        match of_key.find(|(offset, ..)| !self.queueing.ledger.is_finished(generation, new.tp, *offset)) {
            Some((offset, ..)) => Err(format!("out of order, since offset {offset} of its key is not finished")),
            None => Ok(()),
        }
    }

    /// Returns whether the lock of `first` must still have held when `second` was sent.
    fn is_locked_at(&self, first: &Given, second: &Given) -> bool {
        let rules = &self.queue_plan().rules;
        // A Kafka client never settles at another leader, so only an ordered queue waits for it.
        let is_abandoned =
            self.queueing.judge.is_kafka(first.to) && !rules.is_ordered && first.origin.load != second.origin.load;
        !is_abandoned
            && !self.queueing.ledger.is_taken_away(first.tp, first.offset)
            && first.is_locked(second.origin.load, second.sent_at, rules.lock)
    }

    pub(super) fn on_worker_left(&mut self, id: WorkerId, departure: Departure) {
        let may_still_work = departure == Departure::Lost && self.queue_plan().rules.is_ordered;
        let judge = &mut self.queueing.judge;
        if judge.is_kafka(id) && !may_still_work {
            judge.given.iter_mut().filter(|given| given.to == id).for_each(|given| given.has_ended = true);
        }
    }

    pub(super) fn on_settlement_arrived(&mut self, id: u64) {
        let Judge { given, sessions, settling, .. } = &mut self.queueing.judge;
        let Settling { from, outcomes, arrived_at } = settling.get_mut(&id).expect("it was sent");
        *arrived_at = self.now;
        for (job, outcome) in outcomes {
            if sessions[from].kind == WorkerKind::Kafka {
                // It names no lock, and so means the last one of its session.
                let is_meant = |other: &Given| other.to == *from && other.is_same_record(&given[*job]);
                *job = given.iter().rposition(is_meant).unwrap_or(*job);
            }
            let job = &mut given[*job];
            job.may_have_moved |= job.to != *from;
            job.has_ended |= *outcome != Outcome::Renew;
            self.queueing.ledger.note_outcome(job.origin.generation, job.value, outcome);
        }
    }

    /// Judges the answer to a settlement, and notes what it promises.
    pub(super) fn judge_answer(
        &mut self,
        id: u64,
        refused: &[Refusal],
        loads: &BTreeMap<TopicPartition, (Generation, u64)>,
    ) -> Held {
        let QueuePlan { may_lose_entries, rules, .. } = *self.queue_plan();
        let judge = &mut self.queueing.judge;
        let Settling { from, outcomes, arrived_at } = judge.settling.remove(&id).expect("it has one answer");
        self.counts.queue_settlements_refused += u64::from(!refused.is_empty());
        // A Kafka client's request is refused as a whole.
        let is_kafka = judge.is_kafka(from);
        let is_void = is_kafka && !refused.is_empty();
        for (job, outcome) in outcomes.into_iter().filter(|_| !may_lose_entries) {
            let given = judge.given[job];
            let (generation, load) = loads[&given.tp];
            let record = (generation, given.tp, given.offset);
            // For a Kafka client, a record that is finished may be ignored instead of refused.
            let was_open =
                |it: &Given| !is_kafka || (it.origin.load == load && it.is_locked(load, arrived_at, rules.lock));
            match refused.iter().find(|it| (it.first..it.first.plus(it.count as i64)).contains(&given.offset)) {
                Some(refusal) if refusal.is_finished => _ = judge.finished.entry(record).or_insert(self.now),
                Some(_) => {}
                None if is_void => {}
                None if outcome == Outcome::Renew && !was_open(&given) => {}
                None if outcome == Outcome::Renew => {
                    self.counts.queue_renewals += 1;
                    judge.given[job].renewed = Some((load, arrived_at));
                }
                None => {
                    self.counts.queue_settlements_at_new_leader += u64::from(load != given.origin.load);
                    let is_newer = |it: &&Given| it.is_same_record(&given) && it.origin.made_at > given.origin.made_at;
                    if let Some(newer) =
                        judge.given.iter().filter(is_newer).find(|it| it.sent_at <= arrived_at && was_open(it))
                    {
                        return Err(format!("{outcome:?} of {given:?} has touched a newer lock: {newer:?}"));
                    }
                    if self.queueing.ledger.was_asked(given.tp, given.offset, &Action::SendBack) {
                        continue;
                    }
                    if matches!(outcome, Outcome::Accept | Outcome::Reject(_)) && is_kafka {
                        judge.finished.entry(record).or_insert(self.now);
                    } else if matches!(outcome, Outcome::Accept | Outcome::Reject(_)) {
                        judge.finished.insert(record, given.origin.made_at);
                        if let Some(later) =
                            judge.given.iter().filter(is_newer).find(|it| it.origin.generation == generation)
                        {
                            return Err(format!("delivered again: {later:?}, although {outcome:?} is confirmed"));
                        }
                    }
                }
            }
        }
        Ok(())
    }
}
