//! [`Claims`]: the jobs that a transaction accepts.
//!
//! Their accepts are sent when the transaction commits. Until then the worker renews their locks, and an abort leaves
//! them with the program.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use flowstone_protocol::pb;
use tokio::sync::oneshot;

use super::machine::Reply;
use super::receipt::{Outcome, Receipt};
use super::shared::Shared;
use crate::error::{Error, ErrorCode, Result};

/// The right to settle one job, which the [`Job`](super::Job) shares with transactions. Dropping it releases the job.
#[derive(Debug)]
pub(crate) struct Claim {
    shared: Arc<Shared>,
    topic: Arc<str>,
    receipt: Receipt,
    is_used: AtomicBool,
}

impl Claim {
    pub(super) fn new(shared: Arc<Shared>, topic: Arc<str>, receipt: Receipt) -> Self {
        Self { shared, topic, receipt, is_used: AtomicBool::new(false) }
    }

    /// Returns true for the first caller, who must settle the job.
    pub(super) fn take(&self) -> bool {
        !self.is_used.swap(true, Ordering::SeqCst)
    }

    /// Returns the error for a later caller.
    pub(super) fn used(&self) -> Error {
        let message =
            format!("the job at offset {} was settled before, or was part of an earlier commit", self.receipt.offset);
        Error::new(ErrorCode::LockLost, message).at(&self.topic, self.receipt.partition())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if self.take() {
            self.shared.finish(self.receipt, Outcome::Interrupt, Reply::Machine);
        }
    }
}

/// The jobs of one transaction.
#[derive(Clone, Debug, Default)]
pub(crate) struct Claims(Vec<Arc<Claim>>);

impl Claims {
    pub(crate) fn add(&mut self, claim: Arc<Claim>) {
        self.0.push(claim);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether another transaction could still accept all jobs.
    pub(crate) fn are_unused(&self) -> bool {
        self.0.iter().all(|claim| !claim.is_used.load(Ordering::SeqCst))
    }

    /// Returns the jobs' topics and partitions, perhaps several times.
    pub(crate) fn partitions(&self) -> impl Iterator<Item = (Arc<str>, i32)> {
        let runs = self.0.chunk_by(|a, b| a.receipt.tp == b.receipt.tp);
        runs.map(|run| (run[0].topic.clone(), run[0].receipt.partition()))
    }

    /// Accepts the jobs in `transaction`, and waits until the leaders have stored that. After an error the transaction
    /// must be aborted.
    pub(crate) async fn accept(mut self, transaction: pb::TransactionRef) -> Result<()> {
        // A program may have named a job twice.
        self.0.sort_by_key(|claim| (Arc::as_ptr(&claim.shared), claim.receipt));
        self.0.dedup_by(|a, b| Arc::ptr_eq(a, b));
        let mut failure = None;
        for (claim, answer) in self.0.iter().zip(self.send(&Arc::new(transaction))) {
            let result = match answer {
                Some(answer) => answer.await.unwrap_or_else(|_| Err(Error::closed("worker"))),
                None => Err(claim.used()),
            };
            failure = failure.or(result.err());
        }
        match failure {
            Some(error) if error.code() == ErrorCode::LockLost || error.is_retriable() => {
                let message = format!("the transaction was aborted ({error}); continue with the next jobs");
                Err(Error::new(ErrorCode::TransactionAborted, message).caused_by(error))
            }
            failure => failure.map_or(Ok(()), Err),
        }
    }

    /// Hands the accepts of each worker over in one step, so that they share their requests. Returns `None` for a job
    /// that was settled before.
    fn send(&self, transaction: &Arc<pb::TransactionRef>) -> Vec<Option<oneshot::Receiver<Result<()>>>> {
        let mut answers = Vec::with_capacity(self.0.len());
        for of_worker in self.0.chunk_by(|a, b| Arc::ptr_eq(&a.shared, &b.shared)) {
            of_worker[0].shared.with(|state, now| {
                for claim in of_worker {
                    answers.push(claim.take().then(|| {
                        let (reply, answer) = oneshot::channel();
                        let reply = Reply::Transaction(transaction.clone(), reply);
                        state.machine.finish(claim.receipt, Outcome::Accept, reply, now);
                        answer
                    }));
                }
                state.machine.send_now();
            });
        }
        answers
    }
}
