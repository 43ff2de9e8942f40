//! Counts durations in narrow buckets, from which the history computes a percentile for each interval.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Number of buckets into which each doubling of the duration is divided.
const STEPS: u64 = 4;
/// Number of buckets. The last one begins after about two minutes, and has all longer durations.
const BUCKETS: usize = 104;

/// Numbers of durations by bucket.
#[derive(Debug)]
pub struct Latencies([AtomicU64; BUCKETS]);

/// The values of [`Latencies`] at one time.
#[derive(Clone, Debug)]
pub struct LatencyCounts([u64; BUCKETS]);

impl Default for Latencies {
    fn default() -> Self {
        Self([const { AtomicU64::new(0) }; BUCKETS])
    }
}

impl Default for LatencyCounts {
    fn default() -> Self {
        Self([0; BUCKETS])
    }
}

impl Latencies {
    pub(super) fn add(&self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        let doublings = (micros / STEPS).checked_ilog2().unwrap_or(0);
        let bucket = u64::from(doublings) * STEPS + (micros >> doublings);
        self.0[(bucket as usize).min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);
    }

    pub fn counts(&self) -> LatencyCounts {
        LatencyCounts(self.0.each_ref().map(|count| count.load(Ordering::Relaxed)))
    }
}

impl LatencyCounts {
    /// Returns the duration that the share `quantile` of the durations since `before` did not exceed, to within an
    /// eighth. Returns `None` if there were none.
    pub fn quantile_since(&self, before: &Self, quantile: f64) -> Option<Duration> {
        let counts = || self.0.iter().zip(&before.0).map(|(now, before)| now - before);
        let rank = ((counts().sum::<u64>() as f64 * quantile).ceil() as u64).max(1);
        let mut below = 0;
        let bucket = counts().position(|count| {
            below += count;
            below >= rank
        })?;
        Some((start_of(bucket as u64) + start_of(bucket as u64 + 1)) / 2)
    }
}

/// Returns the shortest duration in `bucket`.
fn start_of(bucket: u64) -> Duration {
    let doublings = (bucket / STEPS).saturating_sub(1);
    Duration::from_micros((bucket - doublings * STEPS) << doublings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantile_is_within_an_eighth_and_ignores_earlier_durations() {
        let latencies = Latencies::default();
        latencies.add(Duration::MAX);
        for slow in [9, 100, 1_023, 1_024, 77_777, 30_000_000].map(Duration::from_micros) {
            let before = latencies.counts();
            assert_eq!(before.quantile_since(&before, 0.99), None);
            (0..100).for_each(|number| latencies.add(if number < 98 { Duration::ZERO } else { slow }));
            let p99 = latencies.counts().quantile_since(&before, 0.99).expect("100 durations");
            assert!(p99.abs_diff(slow) <= slow / 8, "{p99:?} for {slow:?}");
        }
    }
}
