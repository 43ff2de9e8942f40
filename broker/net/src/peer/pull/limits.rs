//! Limits the concurrency and the bandwidth of snapshot transfers between brokers.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::peer::config::PeerConfig;

/// Burst allowance of the rate limit: unused bandwidth accumulates for at most this long.
const BURST: Duration = Duration::from_millis(100);

/// Limits of the snapshot transfers that this broker receives.
#[derive(Debug)]
pub(crate) struct ReceiveLimits {
    pub(in crate::peer) turns: Semaphore,
    /// Limits the total number of running and queued snapshot transfer requests.
    pub(in crate::peer) admitted: Semaphore,
    pub(in crate::peer) rate: Rate,
    pub(in crate::peer) timeout: Duration,
}

impl ReceiveLimits {
    pub(crate) fn new(config: &PeerConfig) -> Self {
        Self {
            turns: Semaphore::new(config.pulls_asked_max),
            admitted: Semaphore::new(config.pulls_asked_max + config.pulls_waiting_max),
            rate: Rate::new(config.limits.pull_bytes_per_second),
            timeout: config.pull_timeout,
        }
    }
}

/// Limits of the snapshot transfers that this broker serves to others.
#[derive(Debug)]
pub(crate) struct ServeLimits {
    pub(in crate::peer) turns: Semaphore,
}

impl ServeLimits {
    pub(crate) fn new(config: &PeerConfig) -> Self {
        Self { turns: Semaphore::new(config.limits.pulls_served) }
    }
}

/// Rate limiter for the bytes that this broker fetches in snapshot transfers.
#[derive(Debug)]
pub(in crate::peer) struct Rate {
    /// Maximum number of bytes per second. 0 means that there is no limit.
    bytes_per_second: u64,
    /// Earliest time at which the rate limit allows the next snapshot transfer request. The lock is held only to read
    /// or update this time.
    next: Mutex<Option<Instant>>,
}

impl Rate {
    fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, next: Mutex::new(None) }
    }

    /// Charges `bytes` to the rate limit, and returns the earliest time at which they may be fetched.
    pub(in crate::peer) fn take(&self, bytes: usize, now: Instant) -> Instant {
        if self.bytes_per_second == 0 {
            return now;
        }
        let mut next = self.next.lock();
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        let begin = next.map_or(earliest, |next| next.max(earliest));
        *next = Some(begin + self.time_of(bytes));
        begin
    }

    /// Adjusts the rate limiter after a request that was charged `taken` bytes but transferred `actual` bytes.
    pub(in crate::peer) fn correct(&self, taken: usize, actual: usize) {
        let mut next = self.next.lock();
        let Some(at) = *next else { return };
        *next = Some(if actual >= taken {
            at + self.time_of(actual - taken)
        } else {
            at.checked_sub(self.time_of(taken - actual)).unwrap_or(at)
        });
    }

    fn time_of(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_kept_and_pauses_allow_only_a_short_burst() {
        let rate = Rate::new(1_000);
        let start = Instant::now() + Duration::from_secs(10);
        let at = |instant: Instant| (instant + BURST - start).as_millis();
        assert_eq!(at(rate.take(500, start)), 0);
        assert_eq!(at(rate.take(500, start)), 500);
        rate.correct(500, 100);
        assert_eq!(at(rate.take(500, start)), 600, "unused bytes are refunded");
        rate.correct(500, 1_500);
        assert_eq!(at(rate.take(1, start)), 2_100, "excess bytes are charged");
        let later = start + Duration::from_secs(100);
        assert_eq!(at(rate.take(1_000, later)), 100_000, "a pause saves up no more than a burst");
        assert_eq!(at(rate.take(1_000, later)), 101_000);
        let unlimited = Rate::new(0);
        for _ in 0..3 {
            assert_eq!(unlimited.take(usize::MAX, start), start);
        }
    }
}
