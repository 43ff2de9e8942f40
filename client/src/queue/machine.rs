//! Decides what a worker asks for, starts, renews and gives back. A pure state machine: it has no streams and no clock.
//!
//! A delivered record is *prefetched* until the program starts it, and then *running* until the program settles it.
//! Methods only change the state. [`Machine::poll`] then returns the requests, so that settlements share a message with
//! the credit for the slots that they have freed.

mod credit;
mod locks;
mod outbox;
mod routes;
mod starting;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use flowstone_protocol::{TopicPartition, pb};

use self::credit::Credits;
use self::locks::Locks;
use self::outbox::Outbox;
use super::receipt::{Outcome, Receipt, Settled};
use crate::consumer::ConsumerRecord;
use crate::error::{Error, ErrorCode, Result};

pub(super) use outbox::Reply;
pub(super) use routes::Routes;

/// Time for which a settlement waits for those of the worker's other jobs, so that one flush stores them all.
const LINGER: Duration = Duration::from_millis(1);
/// Number of unconfirmed settlements at which the worker asks for no further records.
const UNCONFIRMED_MAX: usize = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A [`Worker`](super::Worker).
    Work,
    /// Collects records, and hands them over with their locks.
    Take,
    /// Only settles receipts.
    Settle,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) purpose: Purpose,
    pub(super) jobs_max: usize,
    pub(super) jobs_total: u64,
    /// Size of the prefetched records at which the demand ends.
    pub(super) bytes_max: usize,
    pub(super) renew_for: Duration,
    /// The client's request timeout: how long a broker that does not answer may hold anything up.
    pub(super) patience: Duration,
    pub(super) seed: u64,
}

/// A record with its lock.
#[derive(Debug)]
pub(super) struct Delivered {
    pub(super) record: ConsumerRecord,
    pub(super) receipt: Receipt,
    pub(super) deliveries: u32,
    pub(super) is_alone: bool,
}

#[derive(Debug)]
struct Prefetched {
    job: Delivered,
    broker: i32,
    bytes: usize,
    arrived_at: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// Asks for no further records, and keeps those that still arrive.
    Paused,
    /// Gives back every record that has not started.
    Stopped,
}

/// A record that must be the worker's only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Alone {
    /// It is the only prefetched record, and waits until the worker has no other lock, or only those of long jobs.
    Waiting,
    /// It has been free to start since this time.
    Ready(Duration),
    Running(Receipt),
}

#[derive(Debug)]
pub(super) struct Machine {
    settings: Settings,
    phase: Phase,
    /// `None` until a broker has named the queue's topics.
    routes: Option<Routes>,
    credits: Credits,
    locks: Locks,
    outbox: Outbox,
    prefetched: VecDeque<Prefetched>,
    prefetched_bytes: usize,
    running: usize,
    /// Number of jobs that the worker may still start.
    jobs_left: u64,
    /// Number of records to prefetch. It falls to 0 if the program leaves them waiting, and grows while the program is
    /// quick. `None` until the program first asks.
    ahead_max: Option<usize>,
    /// Whether the program's last call has found no job.
    is_asking: bool,
    /// When the last job started, if the program has found no job since.
    started_at: Option<Duration>,
    alone: Option<Alone>,
    /// From this time on, all running jobs count as long ones.
    long_from: Duration,
    /// When the worker stops waiting for brokers that do not answer, before it ends or starts a job alone.
    patient_until: Duration,
    linger_until: Option<Duration>,
    /// Whether credit above the demand must be revoked without a wait.
    revokes: bool,
    /// Whether something must be sent before the time that the last poll has named.
    needs_poll: bool,
    /// The error that has ended the worker.
    failure: Option<Error>,
    /// The first failure of a settlement that the program has not seen.
    unseen: Option<Error>,
}

/// What the machine asks of its caller.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// The brokers that need a stream. The caller closes all others.
    pub(super) brokers: Vec<i32>,
    /// By broker. They are only for streams that have joined.
    pub(super) requests: BTreeMap<i32, pb::WorkRequest>,
    pub(super) has_lost_locks: bool,
    /// The time of the next poll, if nothing happens before.
    pub(super) wake_at: Option<Duration>,
    /// Whether nothing is left to do.
    pub(super) is_done: bool,
}

impl Machine {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            phase: Phase::Open,
            routes: None,
            credits: Credits::default(),
            locks: Locks::default(),
            outbox: Outbox::default(),
            prefetched: VecDeque::new(),
            prefetched_bytes: 0,
            running: 0,
            jobs_left: settings.jobs_total,
            ahead_max: (settings.purpose == Purpose::Take).then_some(settings.jobs_max),
            is_asking: false,
            started_at: None,
            alone: None,
            long_from: Duration::ZERO,
            patient_until: Duration::ZERO,
            linger_until: None,
            revokes: false,
            needs_poll: false,
            failure: None,
            unseen: None,
        }
    }

    pub(super) fn set_lock_time(&mut self, time: Duration) {
        self.locks.time = time;
    }

    pub(super) fn set_routes(&mut self, routes: Routes, now: Duration) {
        if let Some(before) = &self.routes {
            self.outbox.rerouted(before, &routes, now);
        }
        self.locks.renew_all(now);
        if self.settings.purpose != Purpose::Settle {
            self.credits.set_leaders(&routes.leaders(), self.settings.seed, now);
        }
        self.routes = Some(routes);
    }

    /// Notes that a new stream to `broker` has got its first response.
    pub(super) fn joined(&mut self, broker: i32, now: Duration) {
        self.credits.joined(broker);
        self.locks.renew_all(now);
    }

    /// Notes that the stream to `broker` has ended, or could not be opened. Its locks stay.
    pub(super) fn stream_ended(&mut self, broker: i32) {
        self.credits.failed(broker);
        self.outbox.stream_ended(broker);
    }

    /// Takes the records of a delivery. Those in `unreadable` are released, so that they end as dead letters if no
    /// worker can read them.
    pub(super) fn delivered(&mut self, broker: i32, jobs: Vec<Delivered>, unreadable: &[Receipt], now: Duration) {
        self.credits.delivered(broker, jobs.len() + unreadable.len(), now);
        unreadable.iter().for_each(|receipt| self.send(*receipt, Outcome::Release, Reply::Machine, now));
        jobs.into_iter().for_each(|job| self.prefetch(job, broker, now));
    }

    /// Takes a leader's answer to settlements. Returns the partition and the error if the request has failed.
    pub(super) fn answered(&mut self, answer: &pb::JobsSettled, now: Duration) -> Option<(TopicPartition, Error)> {
        let failure = self.outbox.answered(answer, now);
        self.reply(now);
        failure
    }

    pub(super) fn revoked(&mut self, broker: i32) {
        self.credits.revoked(broker);
    }

    /// Ends a running job.
    pub(super) fn finish(&mut self, receipt: Receipt, outcome: Outcome, reply: Reply, now: Duration) {
        self.running -= 1;
        self.locks.remove(&receipt);
        self.alone.take_if(|alone| *alone == Alone::Running(receipt));
        self.patient_until = now + self.settings.patience;
        self.send(receipt, outcome, reply, now);
        if self.running == 0 && self.prefetched.is_empty() {
            (self.linger_until, self.needs_poll) = (None, true);
        } else if self.linger_until.is_none() {
            (self.linger_until, self.needs_poll) = (Some(now + LINGER), true);
        }
    }

    /// Notes that the program waits for a confirmation. If no job runs, no further settlement will join it.
    pub(super) fn hurry(&mut self) {
        self.needs_poll |= self.running == 0 && self.linger_until.take().is_some();
    }

    /// Lets the settlements so far leave without waiting for further ones.
    pub(super) fn send_now(&mut self) {
        (self.linger_until, self.needs_poll) = (None, true);
    }

    /// Sends an outcome.
    pub(super) fn send(&mut self, receipt: Receipt, outcome: Outcome, reply: Reply, now: Duration) {
        // A worker tries for as long as the lock may last, since giving up would run the job again.
        let extra = if self.settings.purpose == Purpose::Work { self.locks.time } else { Duration::ZERO };
        self.outbox.add(receipt, outcome, reply, now + self.settings.patience + extra);
        self.needs_poll |= self.linger_until.is_none();
        if let Some(failure) = &self.failure {
            self.outbox.fail_all(failure);
            self.reply(now);
        }
    }

    /// Asks for no further records.
    pub(super) fn pause(&mut self) {
        if self.phase == Phase::Open {
            (self.phase, self.needs_poll) = (Phase::Paused, true);
        }
    }

    /// Starts no further jobs. The machine is done once the running ones are settled.
    pub(super) fn stop(&mut self, now: Duration) {
        if self.phase != Phase::Stopped {
            (self.phase, self.patient_until, self.needs_poll) = (Phase::Stopped, now + self.settings.patience, true);
            self.give_back_from(0, now);
        }
    }

    /// Ends the worker. Its unconfirmed settlements fail, and its locks count as lost.
    pub(super) fn fail(&mut self, error: Error, now: Duration) {
        self.failure.get_or_insert(error.clone());
        self.stop(now);
        self.locks.lose_all();
        self.outbox.fail_all(&error);
        self.reply(now);
    }

    /// Returns all that is to do now.
    pub(super) fn poll(&mut self, now: Duration) -> Effects {
        let mut effects = Effects::default();
        self.linger_until.take_if(|until| *until <= now);
        if self.linger_until.is_none() && self.failure.is_none() {
            self.act(now, &mut effects.requests);
        }
        let is_idle = self.running == 0 && self.outbox.len() == 0;
        let is_quiet = self.credits.is_quiet() || self.patient_until <= now;
        effects.is_done = self.failure.is_some() || (self.phase == Phase::Stopped && is_idle && is_quiet);
        effects.brokers = self.credits.brokers().collect();
        effects.has_lost_locks = self.locks.take_losses();
        effects.wake_at = self.linger_until.or_else(|| {
            let waits = self.phase == Phase::Stopped || self.alone == Some(Alone::Waiting);
            let patient_until = (waits && self.patient_until > now).then_some(self.patient_until);
            let times = [self.credits.wake_at(), self.locks.wake_at(), self.outbox.wake_at(), self.give_back_at()];
            let long_from = (self.alone == Some(Alone::Waiting) && self.long_from > now).then_some(self.long_from);
            times.into_iter().chain([patient_until, long_from]).flatten().min()
        });
        self.needs_poll = false;
        effects
    }

    fn act(&mut self, now: Duration, requests: &mut BTreeMap<i32, pb::WorkRequest>) {
        if let Some(routes) = self.routes.as_ref().filter(|_| self.settings.purpose == Purpose::Settle) {
            self.credits.set_leaders(&self.outbox.leaders(routes), 0, now);
        }
        self.credits.remove_former(now).into_iter().for_each(|broker| self.outbox.stream_ended(broker));
        self.outbox.check(now);
        self.reply(now);
        self.review_prefetched(now);
        for receipt in self.locks.check(now) {
            self.send(receipt, Outcome::Renew, Reply::Machine, now);
        }
        let Some(routes) = &self.routes else { return };
        self.outbox.send(routes, &|broker| self.credits.is_joined(broker), now, requests);
        self.reply(now);
        let is_urgent = std::mem::take(&mut self.revokes) || self.wants_none();
        self.credits.deal(self.demand(), is_urgent, now, requests);
        self.clear_way_for_alone(now);
    }

    /// Returns the number of further records that the worker can use.
    fn demand(&self) -> usize {
        if self.wants_none() {
            return 0;
        }
        let ahead = self.ahead_max.unwrap_or(0).max(self.is_asking.into());
        let jobs_left = usize::try_from(self.jobs_left).unwrap_or(usize::MAX);
        (self.settings.jobs_max - self.running).min(ahead).min(jobs_left).saturating_sub(self.prefetched.len())
    }

    /// Returns whether the worker wants no record, whatever its free slots are.
    fn wants_none(&self) -> bool {
        let is_full = self.prefetched_bytes >= self.settings.bytes_max || self.outbox.len() >= UNCONFIRMED_MAX;
        is_full || self.phase != Phase::Open || self.alone.is_some()
    }

    /// Passes on the results of settlements.
    fn reply(&mut self, now: Duration) {
        for (entry, result) in self.outbox.take_finished() {
            let receipt = entry.receipt;
            let place = |error| match &self.routes {
                Some(routes) => routes.place(error, receipt.tp),
                None => error,
            };
            let unseen = match (entry.reply, result) {
                (Reply::Receipt(reply), result) => reply.send(result.map_err(place)).err().and_then(Result::err),
                (Reply::Job(reply), result) => {
                    reply.send(confirmed(result, &receipt).map_err(place)).err().and_then(Result::err)
                }
                (Reply::Transaction(_, reply), result) => {
                    // If the accept is not stored, the abort does not end the job's lock.
                    if result.is_err() && self.failure.is_none() {
                        self.outbox.add(receipt, Outcome::Interrupt, Reply::Machine, now + self.settings.patience);
                    }
                    // A commit that nobody waits for is aborted.
                    let _ = reply.send(confirmed(result, &receipt).map_err(place));
                    None
                }
                (Reply::Machine, result) if entry.outcome == Outcome::Renew => {
                    match (result, entry.sent_at) {
                        (Ok(Settled::Done), Some(sent_at)) => self.locks.renewed(&receipt, sent_at, now),
                        (Ok(_), _) => self.locks.refused(&receipt),
                        (Err(_), _) => self.locks.not_renewed(&receipt, now),
                    }
                    None
                }
                (Reply::Machine, result) => result.err().filter(|_| self.phase == Phase::Stopped).map(place),
            };
            unseen.into_iter().for_each(|error| self.not_seen(error));
        }
    }

    /// Notes the failure of a settlement whose confirmation the program has dropped.
    pub(super) fn not_seen(&mut self, error: Error) {
        self.unseen.get_or_insert(error);
    }

    pub(super) fn unseen(&self) -> Option<&Error> {
        self.unseen.as_ref()
    }

    pub(super) fn take_needs_poll(&mut self) -> bool {
        std::mem::take(&mut self.needs_poll)
    }

    pub(super) fn failure(&self) -> Option<&Error> {
        self.failure.as_ref()
    }

    pub(super) fn lock_time(&self) -> Duration {
        self.locks.time
    }

    pub(super) fn is_lock_lost(&self, receipt: &Receipt, now: Duration) -> bool {
        self.locks.is_lost(receipt, now)
    }

    pub(super) fn knows_topics(&self) -> bool {
        self.routes.is_some()
    }

    /// Returns whether the stream to each leader has joined or has failed.
    pub(super) fn has_tried_all(&self) -> bool {
        self.credits.has_tried_all()
    }

    pub(super) fn has_leader(&self) -> bool {
        self.credits.brokers().any(|broker| self.credits.is_joined(broker))
    }

    /// Returns whether waiting would bring no further record that exists now.
    pub(super) fn has_all(&self) -> bool {
        self.demand() == 0 || self.credits.are_all_dry()
    }

    /// Returns whether the stream to each leader has joined or has failed.
    pub(super) fn has_tried_all_leaders(&self) -> bool {
        self.routes.is_some() && self.credits.has_tried_all()
    }

    /// Returns whether no delivery can be under way.
    pub(super) fn is_quiet(&self) -> bool {
        self.credits.is_quiet()
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.outbox.len() == 0
    }
}

/// Converts a result for a [`Confirmation`](super::Confirmation).
fn confirmed(result: Result<Settled>, receipt: &Receipt) -> Result<()> {
    let consequence = match result? {
        Settled::Done => return Ok(()),
        Settled::AlreadyFinished => "the job was finished without this worker",
        Settled::LockLost => "another worker may have the job",
    };
    let message = format!(
        "the lock of offset {} has ended, and {consequence}; if jobs take this long, raise the queue's lock time or \
         `renew_for`",
        receipt.offset
    );
    Err(Error::new(ErrorCode::LockLost, message))
}
