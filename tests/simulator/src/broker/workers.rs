//! Background jobs of a simulated broker, which are kept until the simulation runs them.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use flowstone_replication::{JobKind, NextStage, StagedJob, Workers};
use flowstone_storage::flush::Job;

use crate::time::LocalClock;

/// Queues a broker's background jobs for the simulator to run. It replaces the worker threads of a real broker.
pub(crate) struct SimWorkers {
    clock: Arc<LocalClock>,
    // The simulator uses only one thread. The lock is needed only because `Workers` requires `Sync`.
    submitted: Mutex<Vec<Submitted>>,
}

/// A job, with the time at which it is to run if it does not wait for the disk.
pub(crate) type Submitted = (JobKind, Job, Option<Instant>);

impl std::fmt::Debug for SimWorkers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimWorkers").finish_non_exhaustive()
    }
}

impl SimWorkers {
    pub(crate) fn new(clock: Arc<LocalClock>) -> Arc<Self> {
        Arc::new(Self { clock, submitted: Mutex::new(Vec::new()) })
    }

    /// Removes and returns the jobs that were submitted since the last call, in order.
    pub(crate) fn take(&self) -> Vec<Submitted> {
        std::mem::take(&mut *self.submitted.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn push(&self, job: Submitted) {
        self.submitted.lock().unwrap_or_else(PoisonError::into_inner).push(job);
    }

    fn push_stage(self: Arc<Self>, at: Option<Instant>, mut job: StagedJob) {
        let workers = Arc::clone(&self);
        let stage = move || match job() {
            NextStage::At(at) => workers.push_stage(Some(at), job),
            NextStage::Disk => workers.push_stage(None, job),
            NextStage::End => {}
        };
        self.push((JobKind::Journal, Box::new(stage), at));
    }
}

impl Workers for SimWorkers {
    fn submit(&self, kind: JobKind, job: Job) {
        self.push((kind, job, None));
    }

    fn submit_stages(self: Arc<Self>, job: StagedJob) {
        let now = self.now();
        self.push_stage(Some(now), job);
    }

    fn now(&self) -> Instant {
        self.clock.now()
    }
}
