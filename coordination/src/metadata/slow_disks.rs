//! [`SlowDisks`]: tells a slow broker from a slow cluster.
//!
//! Keeping work away from a slow broker helps only while faster ones can do it. If one cause has slowed most disks, no
//! broker is to blame, and timeouts must allow for the slowness instead.

use std::time::Duration;

use flowstone_protocol::BrokerId;

/// What a live broker reports about the speed of its disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskSpeed {
    pub broker: BrokerId,
    /// Duration of a probe's flush, if the probes have been slow for some seconds. A disk that hangs has none.
    pub slow_flush: Option<Duration>,
    /// Whether a log's flush has taken longer than an election within the last minute.
    pub has_stalled: bool,
}

/// The disks of all live brokers.
#[derive(Debug)]
pub struct SlowDisks(pub Vec<DiskSpeed>);

impl SlowDisks {
    /// Returns the brokers that should get no leaderships, because they have stalled while a majority was fast.
    pub fn stragglers(&self) -> Vec<BrokerId> {
        let slow = self.0.iter().filter(|disk| disk.has_stalled || disk.slow_flush.is_some()).count();
        if 2 * slow > self.0.len() {
            return Vec::new();
        }
        self.0.iter().filter(|disk| disk.has_stalled).map(|disk| disk.broker).collect()
    }

    /// Returns the time within which a majority flushes, which is what a commit waits for; `None` if a majority is fast.
    pub fn majority_flush(&self) -> Option<Duration> {
        let mut flushes: Vec<Option<Duration>> = self.0.iter().map(|disk| disk.slow_flush).collect();
        flushes.sort_unstable();
        flushes.get(flushes.len() / 2).copied().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disks(flush_ms: &[u64]) -> SlowDisks {
        let speeds = flush_ms.iter().zip(1..).map(|(&ms, id)| DiskSpeed {
            broker: BrokerId::new(id),
            slow_flush: (ms > 0).then(|| Duration::from_millis(ms)),
            has_stalled: ms >= 1_500,
        });
        SlowDisks(speeds.collect())
    }

    #[test]
    fn only_a_slow_minority_is_blamed() {
        assert_eq!(disks(&[0, 3_000, 0]).stragglers(), [BrokerId::new(2)]);
        assert_eq!(disks(&[3_000, 3_000, 3_000]).stragglers(), []);
        assert_eq!(disks(&[1_400, 1_600, 1_400]).stragglers(), [], "one has just crossed the limit");
    }

    #[test]
    fn commit_waits_for_the_slowest_disk_of_the_fastest_majority() {
        assert_eq!(disks(&[0, 3_000, 0]).majority_flush(), None);
        assert_eq!(disks(&[3_000, 0]).majority_flush(), Some(Duration::from_secs(3)));
        assert_eq!(disks(&[3_000, 0, 1_000]).majority_flush(), Some(Duration::from_secs(1)));
        assert_eq!(disks(&[]).majority_flush(), None);
    }
}
