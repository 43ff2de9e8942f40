//! Background jobs of a simulated broker, which are kept until the simulation runs them.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use flowstone_replication::{JobKind, Workers};
use flowstone_storage::flush::Job;

use crate::time::LocalClock;

/// Queues a broker's background jobs for the simulator to run. It replaces the worker threads of a real broker.
pub(crate) struct SimWorkers {
    clock: Arc<LocalClock>,
    // The simulator uses only one thread. The lock is needed only because `Workers` requires `Sync`.
    submitted: Mutex<Vec<(JobKind, Job)>>,
}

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
    pub(crate) fn take(&self) -> Vec<(JobKind, Job)> {
        std::mem::take(&mut *self.submitted.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Workers for SimWorkers {
    fn submit(&self, kind: JobKind, job: Job) {
        self.submitted.lock().unwrap_or_else(PoisonError::into_inner).push((kind, job));
    }

    fn now(&self) -> Instant {
        self.clock.now()
    }
}
