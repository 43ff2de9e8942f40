//! [`Pool`]: limits how many threads one kind of blocking work takes.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use flowstone_archive::Env;
use futures::channel::oneshot;
use futures::future;
use parking_lot::Mutex;

type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs in order, on a few threads. A semaphore would not do: a slow client suspends its calls, and a suspended
/// waiter keeps the permit that it was granted.
///
/// Each running call and each index has at most one job waiting. The job of a dropped call is skipped.
pub(crate) struct Pool {
    threads_max: usize,
    /// Locked to add or take a job.
    queue: Arc<Mutex<Queue>>,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    threads: usize,
}

impl Pool {
    pub(crate) fn new(threads_max: usize) -> Self {
        Self { threads_max, queue: Arc::default() }
    }

    /// Runs `work` on a thread that may block, and returns its result.
    pub(crate) async fn run<T: Send + 'static>(&self, env: &dyn Env, work: impl FnOnce() -> T + Send + 'static) -> T {
        let (sender, result) = oneshot::channel();
        let job = move || {
            if !sender.is_canceled() {
                drop(sender.send(work()));
            }
        };
        self.push(env, Box::new(job));
        match result.await {
            Ok(result) => result,
            // Work is discarded only when the process stops.
            Err(oneshot::Canceled) => future::pending().await,
        }
    }

    fn push(&self, env: &dyn Env, job: Job) {
        let mut queue = self.queue.lock();
        queue.jobs.push_back(job);
        if queue.threads < self.threads_max {
            queue.threads += 1;
            drop(queue);
            let queue = Arc::clone(&self.queue);
            env.spawn_blocking(Box::new(move || {
                while let Some(job) = next_job(&queue) {
                    job();
                }
            }));
        }
    }
}

/// Takes the oldest job. If there is none, the calling thread no longer counts.
fn next_job(queue: &Mutex<Queue>) -> Option<Job> {
    let mut queue = queue.lock();
    let job = queue.jobs.pop_front();
    queue.threads -= usize::from(job.is_none());
    job
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("threads_max", &self.threads_max).finish_non_exhaustive()
    }
}
