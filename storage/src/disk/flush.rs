//! Thread pools for work that waits for the disk, so that shard threads do not wait: flushes, reads of old data,
//! checkpoints.
//!
//! Many writes share one flush (group commit) without any extra mechanism: outside the journal, a log has at most one
//! flush in progress, and the next flush covers everything written meanwhile.
//!
//! Use one pool for flushes and another for reads, so that a consumer that reads old data cannot delay the
//! acknowledgement of writes.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};

/// A job for a [`FlushPool`].
pub type Job = Box<dyn FnOnce() + Send + 'static>;

/// Maximum number of jobs in the queue of a [`FlushPool`]. Above that [`FlushPool::submit`] waits. A log usually has
/// one flush and one checkpoint in progress at most, so only reads and the replicas of a huge topic can reach this
/// limit.
pub const JOBS_WAITING_MAX: usize = 65_536;

/// Time without a job after which a thread ends. Its stack and its part of the allocator's memory are then freed.
const IDLE_MAX: Duration = Duration::from_secs(5);

/// A thread pool that starts jobs in the order in which they were submitted. It has as many threads as its jobs need,
/// up to a maximum, and at least one.
#[derive(Debug)]
pub struct FlushPool {
    shared: Arc<FlushPoolState>,
}

struct FlushPoolState {
    name: String,
    threads_max: usize,
    idle_max: Duration,
    /// Never locked while a job runs.
    queue: Mutex<Queue>,
    /// Notified when a full queue has space for another job.
    not_full: Condvar,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    threads: Vec<JoinHandle<()>>,
    /// Threads that wait for a job. The last one is woken first: its caches are warm, and the others can end.
    idle: Vec<Thread>,
    /// Number of threads that have been started.
    started: u64,
    /// Whether the last attempt to start a thread failed.
    is_short_of_threads: bool,
    closing: bool,
}

impl std::fmt::Debug for FlushPoolState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FlushPoolState").field("name", &self.name).finish_non_exhaustive()
    }
}

impl FlushPool {
    /// Starts a pool of at most `threads_max` threads, named `<name>-<number>`.
    pub fn new(name: &str, threads_max: usize) -> std::io::Result<Self> {
        Self::ending_idle_threads_after(IDLE_MAX, name, threads_max)
    }

    fn ending_idle_threads_after(idle_max: Duration, name: &str, threads_max: usize) -> std::io::Result<Self> {
        let (name, queue, not_full) = (name.to_owned(), Mutex::default(), Condvar::new());
        let shared = Arc::new(FlushPoolState { name, threads_max, idle_max, queue, not_full });
        shared.add_thread(&mut shared.lock())?;
        Ok(Self { shared })
    }

    /// Adds a job for the next free thread. Waits while [`JOBS_WAITING_MAX`] jobs are queued, unless the caller is one
    /// of the pool's own jobs: all its threads could otherwise wait for each other.
    pub fn submit(&self, job: Job) {
        let mut queue = self.shared.lock();
        let is_caller = |thread: &JoinHandle<()>| thread.thread().id() == thread::current().id();
        while queue.jobs.len() >= JOBS_WAITING_MAX && !queue.threads.iter().any(is_caller) {
            queue = self.shared.not_full.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }
        queue.jobs.push_back(job);
        if let Some(idle) = queue.idle.pop() {
            drop(queue);
            idle.unpark();
        } else if queue.threads.len() < self.shared.threads_max {
            let added = self.shared.add_thread(&mut queue);
            let was_short = std::mem::replace(&mut queue.is_short_of_threads, added.is_err());
            if let Err(error) = added
                && !was_short
            {
                tracing::warn!(
                    pool = self.shared.name, %error,
                    "cannot start a thread, so disk work waits for the busy ones: raise the process's limit of threads"
                );
            }
        }
    }
}

impl Drop for FlushPool {
    /// Runs all submitted jobs, then ends the threads of the pool.
    fn drop(&mut self) {
        let mut queue = self.shared.lock();
        queue.closing = true;
        queue.idle.drain(..).for_each(|idle| idle.unpark());
        let threads = std::mem::take(&mut queue.threads);
        drop(queue);
        for thread in threads {
            // A pool that is dropped by one of its own jobs cannot join that thread. The thread ends by itself after
            // the job.
            if thread.thread().id() != thread::current().id() && thread.join().is_err() {
                tracing::error!("a thread of a flush pool panicked");
            }
        }
    }
}

impl FlushPoolState {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add_thread(self: &Arc<Self>, queue: &mut Queue) -> std::io::Result<()> {
        let (shared, name) = (Arc::clone(self), format!("{}-{}", self.name, queue.started));
        queue.threads.push(thread::Builder::new().name(name).spawn(move || shared.work())?);
        queue.started += 1;
        Ok(())
    }

    fn work(&self) {
        while let Some(job) = self.next_job() {
            if catch_unwind(AssertUnwindSafe(job)).is_err() {
                tracing::error!("a job of a flush pool panicked");
            }
        }
    }

    /// Waits for a job. Returns `None` if the calling thread is to end.
    fn next_job(&self) -> Option<Job> {
        let me = thread::current();
        let ends_at = Instant::now() + self.idle_max;
        let mut queue = self.lock();
        loop {
            if let Some(job) = queue.jobs.pop_front() {
                if queue.jobs.len() + 1 == JOBS_WAITING_MAX {
                    self.not_full.notify_all();
                }
                return Some(job);
            }
            let left = ends_at.saturating_duration_since(Instant::now());
            if queue.closing || (left.is_zero() && queue.threads.len() > 1) {
                queue.threads.retain(|thread| thread.thread().id() != me.id());
                return None;
            }
            queue.idle.push(me.clone());
            drop(queue);
            match left.is_zero() {
                true => thread::park(),
                false => thread::park_timeout(left),
            }
            queue = self.lock();
            queue.idle.retain(|idle| idle.id() != me.id());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Barrier, mpsc};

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
    fn job_can_submit_to_its_own_full_pool() {
        let pool = Arc::new(FlushPool::new("test", 1).expect("threads"));
        let (own, (done, finished)) = (Arc::clone(&pool), mpsc::channel());
        pool.submit(Box::new(move || {
            (0..JOBS_WAITING_MAX).for_each(|_| own.submit(Box::new(|| {})));
            own.submit(Box::new(move || done.send(()).expect("the test waits")));
        }));
        finished.recv_timeout(Duration::from_secs(30)).expect("the last job runs");
    }

    /// Runs `count` jobs that can only end if they all run at the same time.
    fn run_at_once(pool: &FlushPool, count: usize) {
        let all = Arc::new(Barrier::new(count + 1));
        for _ in 0..count {
            let all = Arc::clone(&all);
            pool.submit(Box::new(move || _ = all.wait()));
        }
        all.wait();
    }

    #[test]
    fn pool_grows_to_its_maximum_and_shrinks_to_one_thread() {
        let pool = FlushPool::ending_idle_threads_after(Duration::from_millis(1), "test", 3).expect("threads");
        let threads = || pool.shared.lock().threads.len();
        for _ in 0..20 {
            run_at_once(&pool, 3);
            for _ in 0..10 {
                pool.submit(Box::new(thread::yield_now));
                assert!((1..=3).contains(&threads()));
            }
            let give_up_at = Instant::now() + Duration::from_secs(30);
            while threads() != 1 {
                assert!(Instant::now() < give_up_at, "{} threads", threads());
                thread::yield_now();
            }
        }
    }
}
