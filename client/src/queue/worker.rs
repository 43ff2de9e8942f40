//! [`Worker`]: hands the jobs of a queue to the program.

use std::time::Duration;

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::Queue;
use super::job::Job;
use super::machine::{Machine, Purpose};
use super::shared::Handle;
use crate::error::{Error, ErrorCode, Result};
use crate::retry::FOREVER;

/// Time for which a start waits for the leaders. The worker goes on without a slower one, and joins it later.
const LEADERS_WAIT: Duration = Duration::from_secs(1);

/// A worker of a queue; made by [`Queue::start`]. It follows the leaders, and keeps its locks when they change.
///
/// The worker prefetches records for its free slots. It gives back those that the program has not asked for within a
/// second, and then prefetches less.
///
/// A record that may have crashed an earlier worker [runs alone](Job::is_alone): it comes only after all earlier jobs
/// are settled or have run for 10 s, and no job comes until it is settled. So do not keep a job unsettled while waiting
/// for further ones without a time limit.
///
/// Dropping the worker [stops](Self::stop) it.
pub struct Worker {
    session: Handle,
    has_returned_failure: bool,
}

#[inline(never)]
pub(super) fn start(queue: &Queue) -> BoxFuture<'_, Result<Worker>> {
    Box::pin(async move {
        let session = queue.open(Purpose::Work, queue.jobs_max)?;
        session.0.joined(queue.cluster.request_timeout()).await?;
        session.0.until(Instant::now() + LEADERS_WAIT, Machine::has_tried_all).await?;
        Ok(Worker { session, has_returned_failure: false })
    })
}

impl Worker {
    /// Waits for the next job, and for a free slot if [`jobs_max`](Queue::jobs_max) jobs are unsettled. Returns `None`
    /// once the worker has stopped. Cancel-safe.
    ///
    /// # Errors
    /// Only errors that end the worker, such as `UNKNOWN_QUEUE` or `UNKNOWN_TOPIC` after a deletion, or
    /// `PERMISSION_DENIED`. Other problems are [troubles](Self::troubles).
    pub async fn next_job(&mut self) -> Option<Result<Job>> {
        let Self { session: Handle(shared), has_returned_failure } = self;
        let next = shared.wait_for(|state, now| match state.machine.start(now) {
            Some(job) => Some(Some(Ok(job))),
            None => end(&state.machine, has_returned_failure).map(|failure| failure.map(Err)),
        });
        Some(next.await?.map(|job| Job::new(job, shared.clone())))
    }

    /// Works as [`next_job`](Self::next_job), but also returns the jobs that are ready behind the first: up to `max` in
    /// all, and at least one.
    ///
    /// # Errors
    /// As [`next_job`](Self::next_job).
    pub async fn next_jobs(&mut self, max: usize) -> Option<Result<Vec<Job>>> {
        Some(self.next_job().await?.map(|first| self.with_ready(first, max)))
    }

    fn with_ready(&self, first: Job, max: usize) -> Vec<Job> {
        let (shared, mut jobs) = (&self.session.0, vec![first]);
        shared.with(|state, now| {
            while jobs.len() < max && state.machine.can_start() {
                jobs.extend(state.machine.start(now).map(|job| Job::new(job, shared.clone())));
            }
        });
        jobs
    }

    /// Returns why some partitions deliver nothing now, such as a missing leader or a full disk. The worker goes on with
    /// the others. A trouble that lasts a second also reaches [`on_wait`](crate::ClientBuilder::on_wait).
    pub fn troubles(&self) -> Vec<Error> {
        self.session.0.with(|state, _| state.troubles.errors())
    }

    /// Returns the queue's lock time.
    pub fn lock_time(&self) -> Duration {
        self.session.0.with(|state, _| state.machine.lock_time())
    }

    /// Takes no further jobs, and gives back the prefetched records without counting their deliveries. Running jobs are
    /// still renewed, and can be settled.
    pub fn stop(&self) {
        self.session.0.with(|state, now| state.machine.stop(now));
    }

    /// [Stops](Self::stop) the worker, and waits until all its jobs are settled and all outcomes are confirmed.
    ///
    /// # Errors
    /// - The first failure of a settlement whose [`Confirmation`](super::Confirmation) was dropped unread.
    /// - `TIMED_OUT` after `timeout`. The remaining jobs can still be settled, as long as the Tokio runtime runs.
    pub async fn close(self, timeout: Duration) -> Result<()> {
        self.close_boxed(timeout.min(FOREVER)).await
    }

    #[inline(never)]
    fn close_boxed(&self, timeout: Duration) -> BoxFuture<'_, Result<()>> {
        self.stop();
        Box::pin(async move {
            let shared = &self.session.0;
            let ended = shared.wait_for(|state, _| state.has_ended.then(|| state.machine.unseen().cloned()));
            let late = |_| {
                let message = format!(
                    "the worker still had unsettled jobs or unconfirmed outcomes after {timeout:?}; those jobs may \
                     come again"
                );
                Error::new(ErrorCode::TimedOut, message)
            };
            tokio::time::timeout(timeout, ended).await.map_err(late)?.map_or(Ok(()), Err)
        })
    }
}

impl std::fmt::Debug for Worker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker").finish_non_exhaustive()
    }
}

/// Returns `None` if the worker goes on. Otherwise returns its failure, if it has one that was not returned before.
fn end(machine: &Machine, has_returned_failure: &mut bool) -> Option<Option<Error>> {
    let failure = machine.failure().filter(|_| !std::mem::replace(has_returned_failure, true));
    machine.is_stopped().then(|| failure.cloned())
}
