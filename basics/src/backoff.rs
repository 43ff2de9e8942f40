//! Delays between attempts. The first failure is followed by the shortest delay of a range. Each further failure
//! doubles the delay, up to the end of the range.
//!
//! The module reads no clock and draws no random number. A caller passes the time, and adds its own jitter.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Returns the delay after this many consecutive `failures`. It is zero without a failure.
pub fn delay_after(failures: u32, delays: RangeInclusive<Duration>) -> Duration {
    let Some(doublings) = failures.checked_sub(1) else { return Duration::ZERO };
    delays.start().saturating_mul(2_u32.saturating_pow(doublings)).min(*delays.end())
}

/// Counts the consecutive failures of one activity.
///
/// A task sleeps for the delay that [`Self::failed`] returns. A state machine calls [`Self::failed_at`], and later asks
/// [`Self::is_over`]. Its times count from any fixed moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Backoff {
    failures: u32,
    /// End of the delay that [`Self::failed_at`] has begun.
    until: Duration,
}

impl Backoff {
    /// Counts a failure, and returns the delay before the next attempt.
    #[must_use]
    pub fn failed(&mut self, delays: RangeInclusive<Duration>) -> Duration {
        self.failures = self.failures.saturating_add(1);
        delay_after(self.failures, delays)
    }

    /// Counts a failure, and begins its delay at `now`.
    pub fn failed_at(&mut self, now: Duration, delays: RangeInclusive<Duration>) {
        self.until = now.saturating_add(self.failed(delays));
    }

    /// Makes the next delay the shortest. A delay that has begun goes on.
    pub fn succeeded(&mut self) {
        self.failures = 0;
    }

    /// Returns whether the delay that [`Self::failed_at`] has begun is over at `now`.
    pub fn is_over(&self, now: Duration) -> bool {
        now >= self.until
    }

    /// Returns the number of failures since the last success.
    pub fn failures(&self) -> u32 {
        self.failures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const DELAYS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_millis(500);

    #[test]
    fn delay_doubles_up_to_maximum() {
        let delays: Vec<u128> = (0..=8).map(|failures| delay_after(failures, DELAYS).as_millis()).collect();
        assert_eq!(delays, [0, 10, 20, 40, 80, 160, 320, 500, 500]);
        assert_eq!(delay_after(u32::MAX, DELAYS), 500 * MS);
        assert_eq!(delay_after(u32::MAX, Duration::MAX..=Duration::MAX), Duration::MAX);
        assert_eq!(delay_after(1, 20 * MS..=5 * MS), 5 * MS, "the maximum wins");
    }

    #[test]
    fn success_makes_next_delay_the_shortest() {
        let mut backoff = Backoff::default();
        assert_eq!([(); 3].map(|()| backoff.failed(DELAYS).as_millis()), [10, 20, 40]);
        assert_eq!(backoff.failures(), 3);
        backoff.succeeded();
        assert_eq!(backoff.failed(DELAYS), 10 * MS);
    }

    #[test]
    fn delay_that_has_begun_outlasts_a_success() {
        let mut backoff = Backoff::default();
        assert!(backoff.is_over(Duration::ZERO));
        backoff.failed_at(100 * MS, DELAYS);
        backoff.failed_at(110 * MS, DELAYS);
        backoff.succeeded();
        assert_eq!([129, 130].map(|now| backoff.is_over(now * MS)), [false, true]);
    }
}
