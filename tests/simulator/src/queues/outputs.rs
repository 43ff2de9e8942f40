//! [`Outputs`]: what the transactions of workers have written, and for which jobs.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::{BatchHeader, ProducerId};
use flowstone_queues::Generation;

/// A job, by its value. A seek makes a new job of it.
pub(super) type JobId = (Generation, u64);

#[derive(Default)]
pub(crate) struct Outputs {
    /// The jobs of each producer's only transaction. Its one batch is their output.
    pub(super) jobs: BTreeMap<ProducerId, Vec<JobId>>,
    /// Whether a server has confirmed all accepts of a producer, or refused one.
    pub(super) answers: BTreeMap<ProducerId, bool>,
    /// The jobs that markers have finished.
    pub(super) committed: BTreeSet<JobId>,
}

impl Outputs {
    /// Returns whether a batch is the output of the job with this value.
    pub(crate) fn is_output(&self, batch: &BatchHeader, value: u64) -> bool {
        self.jobs_of(batch).any(|job| job.1 == value)
    }

    pub(super) fn jobs_of(&self, batch: &BatchHeader) -> impl Iterator<Item = JobId> {
        self.jobs.get(&batch.producer_id).filter(|_| batch.data_records() > 0).into_iter().flatten().copied()
    }
}
