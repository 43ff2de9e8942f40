//! Metrics of the threads that run replicas, summed over all of them.

use std::fmt;
use std::time::Duration;

use flowstone_replication::{FLUSH_BUCKETS, ShardMetrics};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use super::rows::{counters, gauges};

/// Sums of the metrics of all shards.
#[derive(Default)]
pub(super) struct ShardTotals {
    requests_waiting: usize,
    bytes_free: usize,
    steps: u64,
    flushes: u64,
    flushes_inline: u64,
    flush_time: Duration,
    flush_buckets: [u64; FLUSH_BUCKETS.len() + 1],
    replicas_ended: u64,
    elections: u64,
    leader_changes: u64,
    pub(super) messages_sent: u64,
    pub(super) messages_dropped: u64,
    pulled_bytes: u64,
    served_bytes: u64,
    scrubbed_bytes: u64,
    compared_bytes: u64,
    differences: u64,
    rotten_ranges: u64,
    repaired_ranges: u64,
    compactions: u64,
    compacted_bytes: u64,
    compaction_freed_bytes: u64,
    compaction_dirty_bytes: u64,
    compaction_total_bytes: u64,
}

impl ShardTotals {
    fn dirty_ratio(&self) -> f64 {
        self.compaction_dirty_bytes as f64 / self.compaction_total_bytes.max(1) as f64
    }

    pub(super) fn of(shards: &[ShardMetrics]) -> Self {
        let mut totals = Self::default();
        for shard in shards {
            totals.requests_waiting += shard.requests_waiting;
            totals.bytes_free += shard.bytes_free;
            totals.steps += shard.steps;
            totals.flushes += shard.flushes;
            totals.flushes_inline += shard.flushes_inline;
            totals.flush_time += shard.flush_time;
            totals.replicas_ended += shard.replicas_ended;
            totals.elections += shard.elections;
            totals.leader_changes += shard.leader_changes;
            totals.messages_sent += shard.messages_sent;
            totals.messages_dropped += shard.messages_dropped;
            totals.pulled_bytes += shard.pulled_bytes;
            totals.served_bytes += shard.served_bytes;
            totals.scrubbed_bytes += shard.scrubbed_bytes;
            totals.compared_bytes += shard.compared_bytes;
            totals.differences += shard.differences;
            totals.rotten_ranges += shard.rotten_ranges;
            totals.repaired_ranges += shard.repaired_ranges;
            totals.compactions += shard.compactions;
            totals.compacted_bytes += shard.compacted_bytes;
            totals.compaction_freed_bytes += shard.compaction_freed_bytes;
            totals.compaction_dirty_bytes += shard.compaction_dirty_bytes;
            totals.compaction_total_bytes += shard.compaction_total_bytes;
            for (total, bucket) in totals.flush_buckets.iter_mut().zip(shard.flush_buckets) {
                *total += bucket;
            }
        }
        totals
    }

    /// Writes the metrics of the threads that run replicas. `in_flight_bytes_max` is their whole buffer space.
    pub(super) fn encode(&self, encoder: &mut DescriptorEncoder<'_>, in_flight_bytes_max: usize) -> fmt::Result {
        let in_flight = in_flight_bytes_max.saturating_sub(self.bytes_free) as i64;
        gauges(
            encoder,
            &[
                (
                    "requests_waiting",
                    "Requests queued for the threads that run partitions",
                    None,
                    self.requests_waiting as i64,
                ),
                ("in_flight", "Bytes of batches received and not answered", Some(Unit::Bytes), in_flight),
            ],
        )?;
        let dirty = ConstGauge::new(self.dirty_ratio());
        let help = "Share of compacted topics' closed segments that is not compacted yet, from 0 to 1";
        dirty.encode(encoder.encode_descriptor("compaction_dirty_ratio", help, None, dirty.metric_type())?)?;
        counters(
            encoder,
            &[
                ("replica_steps", "Steps run by the state machines of replicas", None, self.steps as f64),
                ("flushes_inline", "Flushes run directly on a partition's thread", None, self.flushes_inline as f64),
                ("replicas_ended", "Replicas stopped by a disk failure", None, self.replicas_ended as f64),
                ("elections", "Elections started by replicas on this broker", None, self.elections as f64),
                (
                    "leader_changes",
                    "Times that a replica on this broker became leader",
                    None,
                    self.leader_changes as f64,
                ),
                (
                    "pulled",
                    "Bytes copied from other brokers for new, lagging or damaged replicas",
                    Some(Unit::Bytes),
                    self.pulled_bytes as f64,
                ),
                (
                    "pulls_served",
                    "Bytes that other brokers copied from this one for new, lagging or damaged replicas",
                    Some(Unit::Bytes),
                    self.served_bytes as f64,
                ),
                (
                    "scrubbed",
                    "Bytes of segments read to detect corruption",
                    Some(Unit::Bytes),
                    self.scrubbed_bytes as f64,
                ),
                (
                    "compared",
                    "Bytes of segments compared with another replica",
                    Some(Unit::Bytes),
                    self.compared_bytes as f64,
                ),
                (
                    "replica_differences",
                    "Comparisons that found other records in another replica",
                    None,
                    self.differences as f64,
                ),
                ("rotten_ranges", "Damaged ranges found", None, self.rotten_ranges as f64),
                ("repaired_ranges", "Damaged ranges replaced from another replica", None, self.repaired_ranges as f64),
                ("compactions", "Completed compaction passes", None, self.compactions as f64),
                ("compacted", "Bytes that compaction read and wrote", Some(Unit::Bytes), self.compacted_bytes as f64),
                (
                    "compaction_freed",
                    "Bytes freed by compaction",
                    Some(Unit::Bytes),
                    self.compaction_freed_bytes as f64,
                ),
            ],
        )?;
        let bounds = FLUSH_BUCKETS.iter().map(Duration::as_secs_f64).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(self.flush_buckets).collect();
        encoder
            .encode_descriptor(
                "flush_latency",
                "Time that a flush of a log took",
                Some(&Unit::Seconds),
                MetricType::Histogram,
            )?
            .encode_histogram::<NoLabelSet>(self.flush_time.as_secs_f64(), self.flushes, &buckets, None)
    }
}
