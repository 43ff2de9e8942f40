//! [`Slowness`]: prolongs timeouts while the cluster's disks or links are slow.
//!
//! A timeout below the duration of the work is an outage: each attempt is given up before it ends, and the next one
//! adds to the load. Long timeouts for all times would delay every failover instead. So each timeout is chosen for a
//! healthy cluster, and gets an allowance for what is measured.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Round trips of a call: to connect, for the call itself, and two for what the called broker asks of others.
const ROUND_TRIPS: u32 = 4;
/// Flushes of a call: it may wait for an earlier commit and then for its own, and each for a flush that is running.
const FLUSHES: u32 = 4;
/// Longest round trip and longest flush that count. They bound every allowance.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
const FLUSH_MAX: Duration = Duration::from_secs(4);

/// This broker's latest measurements of the cluster.
#[derive(Debug, Default)]
pub struct Slowness {
    round_trip_ms: AtomicU64,
    flush_ms: AtomicU64,
}

impl Slowness {
    /// Sets the usual round trip to another broker, and the duration of the flushes that a commit waits for.
    pub fn set(&self, round_trip: Duration, flush: Duration) {
        self.round_trip_ms.store(round_trip.min(ROUND_TRIP_MAX).as_millis() as u64, Ordering::Relaxed);
        self.flush_ms.store(flush.min(FLUSH_MAX).as_millis() as u64, Ordering::Relaxed);
    }

    /// Returns the timeout for work that waits for other brokers, but for no disk.
    pub fn for_links(&self, timeout: Duration) -> Duration {
        timeout.saturating_add(ROUND_TRIPS * Duration::from_millis(self.round_trip_ms.load(Ordering::Relaxed)))
    }

    /// Returns the timeout for work that may wait for commits.
    pub fn for_commits(&self, timeout: Duration) -> Duration {
        self.for_links(timeout).saturating_add(FLUSHES * Duration::from_millis(self.flush_ms.load(Ordering::Relaxed)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_follow_the_measurements_up_to_a_bound() {
        let slowness = Slowness::default();
        let timeouts_at = |round_trip, flush| {
            slowness.set(Duration::from_secs(round_trip), Duration::from_secs(flush));
            let second = Duration::from_secs(1);
            [slowness.for_links(second).as_secs(), slowness.for_commits(second).as_secs()]
        };
        assert_eq!(timeouts_at(0, 3), [1, 13]);
        assert_eq!(timeouts_at(1, 0), [5, 5]);
        assert_eq!(timeouts_at(600, 600), [9, 25]);
        assert_eq!(timeouts_at(0, 0), [1, 1]);
    }
}
