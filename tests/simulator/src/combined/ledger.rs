//! [`Effects`]: the records that jobs and the consumer have caused, to judge backups by.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_protocol::{BatchHeader, TopicPartition};

/// Name of the group whose offset counts its transactions.
pub(super) const CONSUMER: &str = "consumer";

/// A batch that was sent to a partition.
pub(super) type Written = (TopicPartition, BatchHeader);

/// What was written for which progress.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The results and dead letters of each job, by its value. One of them is enough.
    pub(super) of_jobs: BTreeMap<u64, Vec<Written>>,
    /// When the end of each job was committed, by its value.
    pub(crate) finished_at: BTreeMap<u64, Duration>,
    pub(super) of_consumer: Vec<Written>,
}

impl Effects {
    pub(crate) fn add(&mut self, jobs: impl IntoIterator<Item = u64>, written: Written) {
        jobs.into_iter().for_each(|job| self.of_jobs.entry(job).or_default().push(written));
    }

    /// Returns the number of the consumer's transactions, including this one.
    pub(super) fn add_of_consumer(&mut self, written: Written) -> i64 {
        self.of_consumer.push(written);
        self.of_consumer.len() as i64
    }
}
