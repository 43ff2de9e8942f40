//! The locks that a worker holds: when each must be renewed, and until when it is known to last.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::queue::receipt::Receipt;

/// A time that never comes.
const NEVER: Duration = Duration::MAX;

#[derive(Debug, Default)]
pub(super) struct Locks {
    /// The queue's lock time.
    pub(super) time: Duration,
    held: BTreeMap<Receipt, Lock>,
    /// No lock needs a renewal, and none ends, before this time.
    check_at: Option<Duration>,
    /// Whether a lock was lost since the last [`Self::take_losses`].
    has_losses: bool,
}

#[derive(Debug)]
struct Lock {
    valid_until: Duration,
    /// [`NEVER`] while a renewal is unanswered, and after the last one.
    renew_at: Duration,
    renew_until: Duration,
    /// Stays set even if a late renewal succeeds, because the program may have seen it.
    is_lost: bool,
}

impl Locks {
    pub(super) fn add(&mut self, receipt: Receipt, now: Duration) {
        // The broker has started the lock's time before it sent the record.
        let (valid_until, renew_at) = (now + self.time - self.time / 10, now + self.time / 3);
        self.held.insert(receipt, Lock { valid_until, renew_at, renew_until: NEVER, is_lost: false });
        self.check_by(renew_at);
    }

    /// Limits the renewals of a job that starts. Returns false if its lock is lost.
    pub(super) fn start(&mut self, receipt: &Receipt, renew_for: Duration, now: Duration) -> bool {
        self.held.get_mut(receipt).is_some_and(|lock| {
            lock.renew_until = now + renew_for;
            !lock.is_lost && now < lock.valid_until
        })
    }

    pub(super) fn remove(&mut self, receipt: &Receipt) {
        self.held.remove(receipt);
    }

    /// Returns whether a lock that is held is lost, or may be.
    pub(super) fn is_lost(&self, receipt: &Receipt, now: Duration) -> bool {
        self.held.get(receipt).is_some_and(|lock| lock.is_lost || lock.valid_until <= now)
    }

    /// Notes the success of a renewal that was sent at `sent_at`.
    pub(super) fn renewed(&mut self, receipt: &Receipt, sent_at: Duration, now: Duration) {
        let Some(lock) = self.held.get_mut(receipt) else { return };
        if lock.valid_until <= now {
            (lock.is_lost, self.has_losses) = (true, true);
        }
        (lock.valid_until, lock.renew_at) = (sent_at + self.time, sent_at + self.time / 3);
        self.check_by(sent_at + self.time / 3);
    }

    /// Notes that a renewal has got no answer. A new leader may still have the lock, so another one follows.
    pub(super) fn not_renewed(&mut self, receipt: &Receipt, now: Duration) {
        let Some(lock) = self.held.get_mut(receipt) else { return };
        lock.renew_at = now + self.time / 10;
        self.check_by(now + self.time / 10);
    }

    pub(super) fn refused(&mut self, receipt: &Receipt) {
        if let Some(lock) = self.held.get_mut(receipt) {
            (lock.is_lost, self.has_losses) = (true, true);
        }
    }

    pub(super) fn lose_all(&mut self) {
        self.held.values_mut().for_each(|lock| lock.is_lost = true);
        self.has_losses = true;
    }

    /// Renews all locks at the next check. A renewal tells a broker which stream has the lock.
    pub(super) fn renew_all(&mut self, now: Duration) {
        self.held.values_mut().filter(|lock| lock.renew_at != NEVER).for_each(|lock| lock.renew_at = now);
        self.check_by(now);
    }

    /// Notes the locks that have ended, and returns those to renew.
    pub(super) fn check(&mut self, now: Duration) -> Vec<Receipt> {
        if self.check_at.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let (mut due, mut next) = (Vec::new(), NEVER);
        for (receipt, lock) in &mut self.held {
            if !lock.is_lost && lock.valid_until <= now {
                (lock.is_lost, self.has_losses) = (true, true);
            }
            // Early renewals share a request and a search.
            if lock.renew_at <= now + self.time / 20 {
                lock.renew_at = NEVER;
                due.extend((now < lock.renew_until).then_some(*receipt));
            }
            next = next.min(lock.renew_at).min(if lock.is_lost { NEVER } else { lock.valid_until });
        }
        self.check_at = (next != NEVER).then_some(next);
        due
    }

    pub(super) fn take_losses(&mut self) -> bool {
        std::mem::take(&mut self.has_losses)
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        self.check_at
    }

    fn check_by(&mut self, time: Duration) {
        self.check_at = Some(self.check_at.map_or(time, |at| at.min(time)));
    }
}
