//! [`Jobs`]: queues the background jobs of shards, and runs them only when a test asks for that.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use flowstone_replication::{JobKind, NextStage, StagedJob, Workers};
use flowstone_storage::flush::Job;

/// Queue of background jobs that run only when the test asks for it. Also holds a clock that the test sets by hand.
#[derive(Default)]
pub(crate) struct Jobs {
    waiting: Mutex<VecDeque<(JobKind, Job)>>,
    /// Kind of background job that the test currently keeps from running.
    held: Mutex<Option<JobKind>>,
    now: Mutex<Option<Instant>>,
}

impl std::fmt::Debug for Jobs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Jobs").finish_non_exhaustive()
    }
}

impl Jobs {
    /// Sets the manual clock.
    pub(crate) fn set_now(&self, now: Instant) {
        *self.now.lock().unwrap() = Some(now);
    }

    /// Holds back all jobs of this kind from now on. With `None`, no jobs are held back.
    pub(crate) fn hold(&self, kind: Option<JobKind>) {
        *self.held.lock().unwrap() = kind;
    }

    /// Returns the number of queued background jobs that the test currently keeps from running.
    pub(crate) fn held(&self) -> usize {
        let held = *self.held.lock().unwrap();
        self.waiting.lock().unwrap().iter().filter(|(kind, _)| Some(*kind) == held).count()
    }

    /// Runs all jobs that are not held back, in the order of their submission.
    pub(crate) fn run(&self) {
        loop {
            // A job may submit another one.
            let held = *self.held.lock().unwrap();
            let mut waiting = self.waiting.lock().unwrap();
            let Some(next) = waiting.iter().position(|(kind, _)| Some(*kind) != held) else { return };
            let (_, job) = waiting.remove(next).expect("the replica exists");
            drop(waiting);
            job();
        }
    }
}

impl Workers for Jobs {
    fn submit(&self, kind: JobKind, job: Job) {
        self.waiting.lock().unwrap().push_back((kind, job));
    }

    fn submit_stages(self: Arc<Self>, mut job: StagedJob) {
        let jobs = Arc::clone(&self);
        let stage = move || {
            if job() != NextStage::End {
                jobs.submit_stages(job);
            }
        };
        self.submit(JobKind::Journal, Box::new(stage));
    }

    fn now(&self) -> Instant {
        self.now.lock().unwrap().expect("set before the first round")
    }
}
