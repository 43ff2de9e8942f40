//! Thread pools for work that waits for the disk, so that shard threads do not wait: flushes, reads of old data,
//! checkpoints.
//!
//! Many writes share one flush (group commit) without any extra mechanism: a log has at most one flush in progress, and
//! the next flush covers everything written meanwhile.
//!
//! Use one pool for flushes and another for reads, so that a consumer that reads old data cannot delay the
//! acknowledgement of writes.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;

/// A job for a [`FlushPool`].
pub type Job = Box<dyn FnOnce() + Send + 'static>;

/// Maximum number of jobs in the queue of a [`FlushPool`]. Above that [`FlushPool::submit`] waits. A log has at most
/// one flush and one checkpoint in progress, so only reads can reach this limit.
pub const JOBS_WAITING_MAX: usize = 65_536;

/// A thread pool with a fixed number of threads. It runs jobs in the order in which they were submitted.
#[derive(Debug)]
pub struct FlushPool {
    shared: Arc<FlushPoolState>,
    threads: Vec<JoinHandle<()>>,
}

struct FlushPoolState {
    /// Waiting jobs, and whether the pool is closing. Locked only to push or pop; jobs run without the lock.
    queue: Mutex<Queue>,
    /// Notified when a job is added, or when the pool is closing.
    not_empty: Condvar,
    /// Notified when a full queue has space for another job.
    not_full: Condvar,
}

struct Queue {
    jobs: VecDeque<Job>,
    closing: bool,
}

impl std::fmt::Debug for FlushPoolState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").finish_non_exhaustive()
    }
}

impl FlushPool {
    /// Starts a pool of `threads` threads (at least one), named `<name>-<number>`.
    pub fn new(name: &str, threads: usize) -> std::io::Result<Self> {
        let shared = Arc::new(FlushPoolState {
            queue: Mutex::new(Queue { jobs: VecDeque::new(), closing: false }),
            not_empty: Condvar::new(),
            not_full: Condvar::new(),
        });
        let mut pool = Self { shared, threads: Vec::with_capacity(threads.max(1)) };
        for number in 0..threads.max(1) {
            let shared = Arc::clone(&pool.shared);
            let thread = std::thread::Builder::new().name(format!("{name}-{number}")).spawn(move || shared.work())?;
            pool.threads.push(thread);
        }
        Ok(pool)
    }

    /// Adds a job for the next free thread. Waits while [`JOBS_WAITING_MAX`] jobs are queued.
    pub fn submit(&self, job: Job) {
        let mut queue = self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner);
        while queue.jobs.len() >= JOBS_WAITING_MAX {
            queue = self.shared.not_full.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        queue.jobs.push_back(job);
        drop(queue);
        self.shared.not_empty.notify_one();
    }
}

impl Drop for FlushPool {
    /// Runs all submitted jobs, then ends the threads of the pool.
    fn drop(&mut self) {
        self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner).closing = true;
        self.shared.not_empty.notify_all();
        for thread in self.threads.drain(..) {
            // A pool that is dropped by one of its own jobs cannot join that thread. The thread ends by itself after
            // the job.
            if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
                tracing::error!("a thread of a flush pool panicked");
            }
        }
    }
}

impl FlushPoolState {
    fn work(&self) {
        while let Some(job) = self.next_job() {
            if catch_unwind(AssertUnwindSafe(job)).is_err() {
                tracing::error!("a job of a flush pool panicked");
            }
        }
    }

    fn next_job(&self) -> Option<Job> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                if queue.jobs.len() + 1 == JOBS_WAITING_MAX {
                    self.not_full.notify_all();
                }
                return Some(job);
            }
            if queue.closing {
                return None;
            }
            queue = self.not_empty.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn dropped_pool_runs_all_jobs_even_after_panic() {
        // Use one thread: a second one would run the remaining jobs after a panic.
        let pool = FlushPool::new("test", 1).expect("threads");
        let ran = Arc::new(AtomicUsize::new(0));
        for number in 0..100 {
            let ran = Arc::clone(&ran);
            pool.submit(Box::new(move || {
                assert_ne!(number, 50, "an injected panic");
                ran.fetch_add(1, Ordering::Relaxed);
            }));
        }
        drop(pool);
        assert_eq!(ran.load(Ordering::Relaxed), 99);
    }

    #[test]
    fn two_threads_run_two_jobs_at_once() {
        let pool = FlushPool::new("test", 2).expect("threads");
        let (to_first, first) = mpsc::channel();
        let (to_second, second) = mpsc::channel();
        let (done, finished) = mpsc::channel();
        let also_done = done.clone();
        // Each job waits for the other, so one thread alone would never finish.
        pool.submit(Box::new(move || {
            to_second.send(()).expect("the second job waits");
            first.recv().expect("the second job answers");
            done.send(()).expect("the test waits");
        }));
        pool.submit(Box::new(move || {
            to_first.send(()).expect("the first job waits");
            second.recv().expect("the first job answers");
            also_done.send(()).expect("the test waits");
        }));
        finished.recv().expect("both run");
        finished.recv().expect("both run");
    }
}
