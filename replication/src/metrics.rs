//! Counters and durations that a shard (a thread that runs replicas) publishes as metrics.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Upper bounds of the buckets in the histogram of log flush durations. One more bucket counts all flushes that took
/// longer than the last bound.
pub const FLUSH_BUCKETS: [Duration; 10] = [
    Duration::from_micros(50),
    Duration::from_micros(100),
    Duration::from_micros(250),
    Duration::from_micros(500),
    Duration::from_millis(1),
    Duration::from_micros(2_500),
    Duration::from_millis(10),
    Duration::from_millis(50),
    Duration::from_millis(250),
    Duration::from_secs(1),
];

/// How long a disk is still considered slow after one flush took too long.
const SLOW_FOR: Duration = Duration::from_secs(60);

/// Metrics of one shard (a thread that runs replicas). The counters start at 0 when the shard starts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ShardMetrics {
    /// Number of requests that are waiting in the shard's inbox.
    pub requests_waiting: usize,
    /// Unused part of the shard's memory budget for produce requests, in bytes.
    pub bytes_free: usize,
    /// Number of calls of `Replica::step`, for all replicas of the shard.
    pub steps: u64,
    /// Number of log flushes.
    pub flushes: u64,
    /// Number of log flushes that ran on the shard's own thread instead of on a thread pool.
    pub flushes_inline: u64,
    /// Total duration of all log flushes. Flushes that run in parallel each count in full.
    pub flush_time: Duration,
    /// Number of flushes in each bucket of [`FLUSH_BUCKETS`], not cumulative. The last bucket counts flushes above all
    /// bounds.
    pub flush_buckets: [u64; FLUSH_BUCKETS.len() + 1],
    /// Number of replicas that failed because of a disk failure or a panic of the Raft crate.
    pub replicas_ended: u64,
    /// Number of elections that this shard's replicas started.
    pub elections: u64,
    /// Number of elections that this shard's replicas won.
    pub leader_changes: u64,
    /// Number of messages sent to other brokers.
    pub messages_sent: u64,
    /// Number of messages from or to other brokers that were dropped, because a queue was full or the other broker was
    /// unreachable.
    pub messages_dropped: u64,
    /// Bytes of batches and checkpoints copied from other brokers.
    pub pulled_bytes: u64,
    /// Bytes of batches and checkpoints copied to other brokers.
    pub served_bytes: u64,
    /// Bytes of sealed segments that scrubbing has read to find damaged data.
    pub scrubbed_bytes: u64,
    /// Bytes of this shard's logs that were compared with another replica.
    pub compared_bytes: u64,
    /// Number of comparisons that have found other records in another replica.
    pub differences: u64,
    /// Number of corrupt ranges of records that were found in the logs on disk.
    pub rotten_ranges: u64,
    /// Number of damaged ranges that were replaced with data of another replica.
    pub repaired_ranges: u64,
    /// Number of completed compaction passes.
    pub compactions: u64,
    /// Bytes that compaction read and wrote.
    pub compacted_bytes: u64,
    /// Bytes that compaction freed.
    pub compaction_freed_bytes: u64,
    /// Bytes in sealed segments of compacted topics that no compaction pass has processed yet.
    pub compaction_dirty_bytes: u64,
    /// Bytes in all sealed segments of compacted topics.
    pub compaction_total_bytes: u64,
}

/// Atomic counters behind [`ShardMetrics`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) steps: AtomicU64,
    pub(crate) flushes_inline: AtomicU64,
    pub(crate) replicas_ended: AtomicU64,
    pub(crate) elections: AtomicU64,
    pub(crate) leader_changes: AtomicU64,
    pub(crate) messages_sent: AtomicU64,
    pub(crate) messages_dropped: AtomicU64,
    pub(crate) pulled_bytes: AtomicU64,
    pub(crate) served_bytes: AtomicU64,
    pub(crate) scrubbed_bytes: AtomicU64,
    pub(crate) compared_bytes: AtomicU64,
    pub(crate) differences: AtomicU64,
    pub(crate) rotten_ranges: AtomicU64,
    pub(crate) repaired_ranges: AtomicU64,
    pub(crate) compactions: AtomicU64,
    pub(crate) compacted_bytes: AtomicU64,
    pub(crate) compaction_freed_bytes: AtomicU64,
    pub(crate) compaction_dirty_bytes: AtomicU64,
    pub(crate) compaction_total_bytes: AtomicU64,
    // Time until which the disk counts as slow. Locked only for a copy.
    slow_until: Mutex<Option<Instant>>,
    // Time from which on the flush that blocks the shard's own thread counts as slow. Locked only for a copy.
    slow_from: Mutex<Option<Instant>>,
    // Duration of the last flush that a write waited for; 0 if there was none since it was last taken.
    awaited_flush_nanos: AtomicU64,
    flush_nanos: AtomicU64,
    flush_buckets: [AtomicU64; FLUSH_BUCKETS.len() + 1],
}

impl Counters {
    /// Marks the disk as slow after a flush exceeded its time limit, so that leadership moves to other brokers.
    pub(crate) fn disk_is_slow(&self, now: Instant) {
        *self.slow_until.lock().unwrap_or_else(PoisonError::into_inner) = Some(now + SLOW_FOR);
    }

    /// Sets the time `slow_from` at which other threads begin to treat the disk as slow. The shard's thread calls this
    /// before it blocks on a flush, so that a flush that hangs is noticed. After the flush, it calls this again with
    /// `None`.
    pub(crate) fn waits_for_flush(&self, slow_from: Option<Instant>) {
        *self.slow_from.lock().unwrap_or_else(PoisonError::into_inner) = slow_from;
    }

    pub(crate) fn is_disk_slow(&self, now: Instant) -> bool {
        let read = |moment: &Mutex<Option<Instant>>| *moment.lock().unwrap_or_else(PoisonError::into_inner);
        read(&self.slow_until).is_some_and(|until| now < until) || read(&self.slow_from).is_some_and(|from| now >= from)
    }

    pub(crate) fn flushed(&self, took: Duration) {
        let bucket = FLUSH_BUCKETS.iter().position(|&bound| took <= bound).unwrap_or(FLUSH_BUCKETS.len());
        self.flush_buckets[bucket].fetch_add(1, Ordering::Relaxed);
        self.flush_nanos.fetch_add(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Records the duration of a flush that an acknowledgement waited for.
    pub(crate) fn flush_awaited(&self, took: Duration) {
        self.awaited_flush_nanos.store(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn take_flush_time(&self) -> Option<Duration> {
        let nanos = self.awaited_flush_nanos.swap(0, Ordering::Relaxed);
        (nanos > 0).then_some(Duration::from_nanos(nanos))
    }

    pub(crate) fn read(&self, requests_waiting: usize, bytes_free: usize) -> ShardMetrics {
        let flush_buckets = std::array::from_fn(|i| self.flush_buckets[i].load(Ordering::Relaxed));
        ShardMetrics {
            requests_waiting,
            bytes_free,
            steps: self.steps.load(Ordering::Relaxed),
            flushes: flush_buckets.iter().sum(),
            flushes_inline: self.flushes_inline.load(Ordering::Relaxed),
            flush_time: Duration::from_nanos(self.flush_nanos.load(Ordering::Relaxed)),
            flush_buckets,
            replicas_ended: self.replicas_ended.load(Ordering::Relaxed),
            elections: self.elections.load(Ordering::Relaxed),
            leader_changes: self.leader_changes.load(Ordering::Relaxed),
            messages_sent: self.messages_sent.load(Ordering::Relaxed),
            messages_dropped: self.messages_dropped.load(Ordering::Relaxed),
            pulled_bytes: self.pulled_bytes.load(Ordering::Relaxed),
            served_bytes: self.served_bytes.load(Ordering::Relaxed),
            scrubbed_bytes: self.scrubbed_bytes.load(Ordering::Relaxed),
            compared_bytes: self.compared_bytes.load(Ordering::Relaxed),
            differences: self.differences.load(Ordering::Relaxed),
            rotten_ranges: self.rotten_ranges.load(Ordering::Relaxed),
            repaired_ranges: self.repaired_ranges.load(Ordering::Relaxed),
            compactions: self.compactions.load(Ordering::Relaxed),
            compacted_bytes: self.compacted_bytes.load(Ordering::Relaxed),
            compaction_freed_bytes: self.compaction_freed_bytes.load(Ordering::Relaxed),
            compaction_dirty_bytes: self.compaction_dirty_bytes.load(Ordering::Relaxed),
            compaction_total_bytes: self.compaction_total_bytes.load(Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_is_counted_in_lowest_matching_bucket() {
        let counters = Counters::default();
        counters.flushed(FLUSH_BUCKETS[0]);
        counters.flushed(FLUSH_BUCKETS[0] + Duration::from_nanos(1));
        counters.flushed(Duration::from_secs(60));
        let read = counters.read(0, 0);
        assert_eq!((read.flushes, read.flush_buckets[0], read.flush_buckets[1], read.flush_buckets[10]), (3, 1, 1, 1));
    }

    #[test]
    fn slow_disk_status_expires() {
        let (counters, now) = (Counters::default(), Instant::now());
        assert!(!counters.is_disk_slow(now));
        counters.disk_is_slow(now);
        assert!(counters.is_disk_slow(now + SLOW_FOR / 2));
        assert!(!counters.is_disk_slow(now + SLOW_FOR));
        // A flush that blocks the shard's thread counts as slow before it is done.
        let from = now + 2 * SLOW_FOR;
        counters.waits_for_flush(Some(from));
        assert!(!counters.is_disk_slow(from - Duration::from_nanos(1)) && counters.is_disk_slow(from));
        counters.waits_for_flush(None);
        assert!(!counters.is_disk_slow(from));
    }
}
