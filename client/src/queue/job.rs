//! [`Job`]: one delivered record, until the program settles it.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::oneshot;

use super::claim::Claim;
use super::machine::{Delivered, Reply};
use super::receipt::{Outcome, Receipt};
use super::shared::Shared;
use crate::consumer::ConsumerRecord;
use crate::error::{Error, Result};

/// A record that is locked for a [`Worker`](super::Worker). The worker renews the lock until the job is settled.
///
/// Settling takes effect when it is called, and frees the job's slot. Awaiting the returned [`Confirmation`] is
/// optional. Dropping a job releases it as [interrupted](Self::interrupt), unless a
/// [transaction](crate::Transaction::accept) has it.
#[must_use = "dropping a job releases it"]
pub struct Job {
    delivered: Delivered,
    shared: Arc<Shared>,
    is_settled: bool,
    /// Set once a transaction has the job.
    claim: OnceLock<Arc<Claim>>,
}

/// Becomes ready when a job's outcome is committed. If it is dropped, the outcome is still sent, and
/// [`Worker::close`](super::Worker::close) reports a failure.
///
/// # Errors
/// - `LOCK_LOST` if the lock had ended. Also for a release that was sent again after its first answer was lost.
/// - `TIMED_OUT` if no leader has answered within the queue's lock time and the request timeout. The outcome may be
///   stored.
/// - The error that has ended the worker.
pub struct Confirmation {
    answer: oneshot::Receiver<Result<()>>,
    shared: Arc<Shared>,
    was_polled: bool,
}

impl Job {
    pub(super) fn new(delivered: Delivered, shared: Arc<Shared>) -> Self {
        Self { delivered, shared, is_settled: false, claim: OnceLock::new() }
    }

    /// Returns the job's record.
    pub fn record(&self) -> &ConsumerRecord {
        &self.delivered.record
    }

    /// Returns the number of the record's deliveries, including this one.
    pub fn deliveries(&self) -> u32 {
        self.delivered.deliveries
    }

    /// Returns whether this is the record's last delivery, so that a release gives it up. A [reject](Self::reject) then
    /// does the same, and puts a reason into the dead letter.
    pub fn is_last_attempt(&self) -> bool {
        self.shared.with(|state, _| (1..=self.delivered.deliveries).contains(&state.deliveries_max))
    }

    /// Returns whether the record may have crashed an earlier worker. The worker starts no other job while it runs.
    pub fn is_alone(&self) -> bool {
        self.delivered.is_alone
    }

    /// Returns the receipt of this delivery.
    pub fn receipt(&self) -> Receipt {
        self.delivered.receipt
    }

    /// Returns whether another worker may get the record: a renewal was refused, none was confirmed within the lock
    /// time, or the worker has failed. Settling the job is still safe, and succeeds if the lock has survived.
    pub fn is_lock_lost(&self) -> bool {
        self.shared.with(|state, now| state.machine.is_lock_lost(&self.delivered.receipt, now))
    }

    /// Waits until [`is_lock_lost`](Self::is_lock_lost) is true. The future does not borrow the job, and is never ready
    /// after the job was settled.
    pub fn lock_lost(&self) -> impl Future<Output = ()> + Send + use<> {
        let (shared, receipt) = (self.shared.clone(), self.delivered.receipt);
        async move {
            loop {
                let lost = shared.lost.notified();
                if shared.with(|state, now| state.machine.is_lock_lost(&receipt, now)) {
                    return;
                }
                lost.await;
            }
        }
    }

    /// Finishes the job. Once that is confirmed, the record is not delivered again.
    pub fn accept(self) -> Confirmation {
        self.settle(Outcome::Accept)
    }

    /// Reports that the job has failed. It comes again after the queue's back-off, unless this was its last delivery.
    pub fn release(self) -> Confirmation {
        self.settle(Outcome::Release)
    }

    /// Works as [`release`](Self::release), with `delay` instead of the back-off.
    pub fn release_after(self, delay: Duration) -> Confirmation {
        self.settle(Outcome::ReleaseAfter(delay))
    }

    /// Works as [`release`](Self::release), for a job that was cut off and may not be at fault. The job keeps an attempt
    /// in which it [runs alone](Self::is_alone).
    pub fn interrupt(self) -> Confirmation {
        self.settle(Outcome::Interrupt)
    }

    /// Reports that the job can never succeed. It becomes a dead letter with the first 256 bytes of `reason`, or
    /// stays in the queue if that has no dead-letter topic.
    pub fn reject(self, reason: impl Into<String>) -> Confirmation {
        self.settle(Outcome::Reject(reason.into()))
    }

    /// Returns a job that the program has not begun. It is available at once, and this delivery does not count.
    pub fn give_back(self) -> Confirmation {
        self.settle(Outcome::GiveBack)
    }

    fn settle(mut self, outcome: Outcome) -> Confirmation {
        let (reply, answer) = oneshot::channel();
        self.is_settled = true;
        match self.claim.get() {
            Some(claim) if !claim.take() => drop(reply.send(Err(claim.used()))),
            _ => self.shared.finish(self.delivered.receipt, outcome, Reply::Job(reply)),
        }
        Confirmation { answer, shared: self.shared.clone(), was_polled: false }
    }

    /// Returns the name of the job's queue.
    pub(crate) fn queue(&self) -> &str {
        &self.shared.queue
    }

    /// Shares the right to settle the job with a transaction.
    pub(crate) fn claim(&self) -> Arc<Claim> {
        let Delivered { record, receipt, .. } = &self.delivered;
        self.claim.get_or_init(|| Arc::new(Claim::new(self.shared.clone(), record.topic.clone(), *receipt))).clone()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if !self.is_settled && self.claim.get().is_none() {
            self.shared.finish(self.delivered.receipt, Outcome::Interrupt, Reply::Machine);
        }
    }
}

impl std::fmt::Debug for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Delivered { record, deliveries, .. } = &self.delivered;
        f.debug_struct("Job").field("record", record).field("deliveries", deliveries).finish_non_exhaustive()
    }
}

impl Future for Confirmation {
    type Output = Result<()>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        let polled = Pin::new(&mut self.answer).poll(context);
        if polled.is_pending() && !std::mem::replace(&mut self.was_polled, true) {
            self.shared.with(|state, _| state.machine.hurry());
        }
        polled.map(|answer| answer.unwrap_or_else(|_| Err(Error::closed("worker"))))
    }
}

impl Drop for Confirmation {
    fn drop(&mut self) {
        self.answer.close();
        if let Ok(Err(error)) = self.answer.try_recv() {
            self.shared.with(|state, _| state.machine.not_seen(error));
        }
    }
}

impl std::fmt::Debug for Confirmation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Confirmation").finish_non_exhaustive()
    }
}
