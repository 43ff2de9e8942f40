//! The client's delays between attempts, and their jitter.

use std::ops::RangeInclusive;
use std::time::Duration;

/// A practically infinite duration. Configured durations are capped at this value, so that computing a deadline cannot
/// overflow.
pub(crate) const FOREVER: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

/// First and longest delay between attempts to connect to a broker.
pub(crate) const CONNECT_DELAYS: RangeInclusive<Duration> = Duration::from_millis(20)..=Duration::from_secs(1);
/// First and longest delay before repeating a request that failed with a retriable error.
pub(crate) const REQUEST_DELAYS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(1);

/// Shortens `delay` by up to a fifth at random, so that clients do not retry in step.
pub(crate) fn jittered(delay: Duration) -> Duration {
    shortened(delay, rand::random())
}

/// Works as [`jittered`] for pure code. `chance` is a random number in `0.0..1.0`.
pub(crate) fn shortened(delay: Duration, chance: f64) -> Duration {
    delay.mul_f64(1.0 - 0.2 * chance.clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jitter_shortens_by_at_most_a_fifth() {
        let delay = Duration::from_millis(100);
        assert_eq!([0.0, 1.0].map(|chance| shortened(delay, chance)), [delay, Duration::from_millis(80)]);
        for _ in 0..100 {
            let wait = jittered(delay).as_millis();
            assert!((80..=100).contains(&wait), "{wait}");
        }
    }
}
