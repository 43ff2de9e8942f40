//! Starts prefetched records, and gives back those that wait too long, since another worker could run them.

use std::time::Duration;

use super::outbox::Reply;
use super::{Alone, Delivered, Machine, Phase, Prefetched, Purpose};
use crate::queue::receipt::Outcome;

/// Time for which a prefetched record waits for the program to ask for it.
const UNSTARTED_MAX: Duration = Duration::from_secs(1);
/// Time for which it waits for a slot. It is shorter, because the worker did not want the record.
const SURPLUS_MAX: Duration = Duration::from_millis(100);
/// A program that asks again within this time after a start gets more records ahead.
const QUICK: Duration = Duration::from_millis(100);
/// Time after which a job no longer keeps a record waiting that must run alone. Brokers have the same rule.
const LONG_JOB: Duration = Duration::from_secs(10);

impl Machine {
    /// Starts the next job, if there is one and it may run.
    pub(in crate::queue) fn start(&mut self, now: Duration) -> Option<Delivered> {
        let before = (self.demand(), self.give_back_at());
        let job = self.next_with_lock(now);
        if job.is_some() {
            (self.is_asking, self.started_at) = (false, Some(now));
            (self.running, self.jobs_left) = (self.running + 1, self.jobs_left - 1);
        } else {
            let is_quick = self.started_at.take().is_some_and(|at| now < at + QUICK);
            let grown = |ahead: usize| if is_quick { (2 * ahead).max(2).min(self.settings.jobs_max) } else { ahead };
            (self.is_asking, self.ahead_max) = (true, Some(self.ahead_max.map_or(self.settings.jobs_max, grown)));
        }
        if self.jobs_left == 0 {
            self.stop(now);
        }
        let is_sooner = self.give_back_at().is_some_and(|at| Some(at) < before.1);
        self.needs_poll |= self.linger_until.is_none() && (self.demand() != before.0 || is_sooner);
        job
    }

    fn next_with_lock(&mut self, now: Duration) -> Option<Delivered> {
        while self.can_start() {
            let Prefetched { job, broker, bytes, .. } = self.prefetched.pop_front()?;
            self.prefetched_bytes -= bytes;
            if self.locks.start(&job.receipt, self.settings.renew_for, now) {
                self.credits.started(broker);
                self.alone = job.is_alone.then_some(Alone::Running(job.receipt));
                if !job.is_alone {
                    self.long_from = now + LONG_JOB;
                }
                return Some(job);
            }
            self.give_back(&job, now);
        }
        None
    }

    pub(in crate::queue) fn can_start(&self) -> bool {
        let is_free = self.running < self.settings.jobs_max && matches!(self.alone, None | Some(Alone::Ready(_)));
        is_free && self.has_prefetched()
    }

    /// Returns whether the program waits for a job that it can start now.
    pub(in crate::queue) fn can_serve(&self) -> bool {
        self.is_asking && self.can_start()
    }

    pub(in crate::queue) fn has_prefetched(&self) -> bool {
        !self.prefetched.is_empty()
    }

    pub(in crate::queue) fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    /// Gives back the prefetched records that exceed `jobs_max` or `bytes_max`. The first one always stays.
    pub(in crate::queue) fn give_back_surplus(&mut self, now: Duration) {
        let mut bytes = 0;
        let fits = |it: &&Prefetched| {
            bytes += it.bytes;
            bytes <= self.settings.bytes_max
        };
        let count = self.prefetched.iter().take(self.settings.jobs_max).take_while(fits).count();
        self.give_back_from(count.max(1), now);
    }

    /// Stops, and returns the prefetched records. Their locks stay, and are no longer renewed.
    pub(in crate::queue) fn hand_over(&mut self, now: Duration) -> Vec<Delivered> {
        self.give_back_surplus(now);
        let mut jobs = Vec::with_capacity(self.prefetched.len());
        for Prefetched { job, .. } in std::mem::take(&mut self.prefetched) {
            if self.locks.is_lost(&job.receipt, now) {
                self.give_back(&job, now);
            } else {
                self.locks.remove(&job.receipt);
                jobs.push(job);
            }
        }
        self.prefetched_bytes = 0;
        self.stop(now);
        jobs
    }

    pub(super) fn prefetch(&mut self, job: Delivered, broker: i32, now: Duration) {
        if self.phase == Phase::Stopped || self.alone.is_some() {
            return self.send(job.receipt, Outcome::GiveBack, Reply::Machine, now);
        }
        if job.is_alone {
            self.give_back_from(0, now);
            (self.alone, self.patient_until) = (Some(Alone::Waiting), now + self.settings.patience);
        }
        let record = &job.record;
        let headers = record.headers.iter().flat_map(|(name, value)| [Some(name), value.as_ref()]);
        let bytes = [record.key.as_ref(), record.value.as_ref()].into_iter().chain(headers).flatten();
        let bytes: usize = bytes.map(|part| part.len()).sum();
        self.locks.add(job.receipt, now);
        self.prefetched_bytes += bytes;
        self.prefetched.push_back(Prefetched { job, broker, bytes, arrived_at: now });
    }

    /// Gives back all prefetched records if the oldest has waited too long. None of them can then overtake it.
    pub(super) fn review_prefetched(&mut self, now: Duration) {
        if self.give_back_at().is_some_and(|at| at <= now) {
            if self.can_start() {
                // The program has not asked. The same credit would bring the same records again.
                (self.ahead_max, self.is_asking) = (Some(0), false);
            }
            self.give_back_from(0, now);
        }
    }

    /// Lets a record that must be alone start, once a crash would cost only long jobs a delivery.
    pub(super) fn clear_way_for_alone(&mut self, now: Duration) {
        if self.alone != Some(Alone::Waiting) {
            return;
        }
        // If a leader answers slowly, a renewal of the waiting record's own lock is always under way.
        let is_clear = (self.is_quiet() && self.outbox.has_only_renewals()) || self.patient_until <= now;
        let is_free = self.running == 0 || (self.long_from <= now && self.running < self.settings.jobs_max);
        if is_free && is_clear {
            self.alone = Some(Alone::Ready(now));
        }
    }

    pub(super) fn give_back_at(&self) -> Option<Duration> {
        let oldest = self.prefetched.front().filter(|_| self.settings.purpose == Purpose::Work)?;
        Some(match self.alone {
            Some(Alone::Ready(since)) => since + UNSTARTED_MAX,
            // By then, the jobs before it have lost their locks.
            Some(_) => oldest.arrived_at + self.settings.renew_for + self.locks.time + self.settings.patience,
            None if self.running == self.settings.jobs_max => oldest.arrived_at + SURPLUS_MAX,
            None => oldest.arrived_at + UNSTARTED_MAX,
        })
    }

    /// Gives back the prefetched records from index `first` on.
    pub(super) fn give_back_from(&mut self, first: usize, now: Duration) {
        for Prefetched { job, bytes, .. } in self.prefetched.split_off(first.min(self.prefetched.len())) {
            self.prefetched_bytes -= bytes;
            self.give_back(&job, now);
        }
    }

    fn give_back(&mut self, job: &Delivered, now: Duration) {
        self.alone.take_if(|_| job.is_alone);
        self.locks.remove(&job.receipt);
        self.revokes = true;
        self.send(job.receipt, Outcome::GiveBack, Reply::Machine, now);
    }
}
