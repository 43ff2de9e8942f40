//! Counts the work that clients cause in each partition. The autopilot estimates loads from it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use flowstone_replication::ReadBytes;

use super::topics::TopicCounters;

/// What clients have asked of one replica since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    pub batches_in: u64,
    pub bytes_in: u64,
    /// Number of answers with records.
    pub reads: u64,
    pub bytes_out: u64,
}

impl Work {
    /// Returns the work after `earlier`. It is 0 for a counter that has begun again, because the replica was reopened.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            batches_in: self.batches_in.saturating_sub(earlier.batches_in),
            bytes_in: self.bytes_in.saturating_sub(earlier.bytes_in),
            reads: self.reads.saturating_sub(earlier.reads),
            bytes_out: self.bytes_out.saturating_sub(earlier.bytes_out),
        }
    }
}

/// The counters of one replica. They also count for its topic.
#[derive(Debug)]
pub(crate) struct PartitionCounters {
    topic: Arc<TopicCounters>,
    batches_in: AtomicU64,
    bytes_in: AtomicU64,
    reads: AtomicU64,
    bytes_out: AtomicU64,
}

impl PartitionCounters {
    pub(crate) fn new(topic: Arc<TopicCounters>) -> Self {
        Self { topic, batches_in: 0.into(), bytes_in: 0.into(), reads: 0.into(), bytes_out: 0.into() }
    }

    pub(crate) fn count_written(&self, bytes: usize, records: u64) {
        self.topic.count_written(bytes, records);
        self.batches_in.fetch_add(1, Ordering::Relaxed);
        self.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Counts verified batches that a client gets.
    pub(crate) fn count_read(&self, batches: &ReadBytes) {
        self.topic.count_read(batches);
        self.count_answer(batches.len());
    }

    pub(crate) fn count_sent(&self, bytes: usize, records: u64) {
        self.topic.count_sent(bytes, records);
        self.count_answer(bytes);
    }

    fn count_answer(&self, bytes: usize) {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.bytes_out.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub(crate) fn work(&self) -> Work {
        Work {
            batches_in: self.batches_in.load(Ordering::Relaxed),
            bytes_in: self.bytes_in.load(Ordering::Relaxed),
            reads: self.reads.load(Ordering::Relaxed),
            bytes_out: self.bytes_out.load(Ordering::Relaxed),
        }
    }
}
