//! The token bucket of one quota, and the line of requests that wait for it. Time is an argument.
//!
//! ```text
//!   now           now + burst              full_at
//!    |-- burst ------|-------- owed ---------|
//! ```

use std::time::{Duration, Instant};

use flowstone_coordination::access::QuotaKey;

/// Longest pause that a quota on bytes or requests imposes. Usage that would need a longer one is forgiven.
pub const THROTTLE_MAX: Duration = Duration::from_secs(30);
/// Refill time of the requests in a line at which it takes no further one until all have started. So any number of new
/// connections delay a client that pauses by itself by this time and one request.
const LINE_MAX: Duration = Duration::from_secs(1);
/// Microseconds per second that one percent of a thread has.
const MICROS_PER_PERCENT: u64 = 10_000;

/// How far a kind of quota lets a client get ahead of its rate. All are times at that rate.
#[derive(Debug, PartialEq, Eq)]
struct Slack {
    /// What a full bucket holds.
    burst: Duration,
    debt_max: Duration,
    pause_max: Duration,
}

const OF_TRAFFIC: Slack = Slack { burst: Duration::from_secs(1), debt_max: THROTTLE_MAX, pause_max: THROTTLE_MAX };
/// As in Kafka, which measures over ten seconds, and pauses for one of them (KIP-124).
const OF_TIME: Slack =
    Slack { burst: Duration::from_secs(10), debt_max: Duration::from_secs(10), pause_max: Duration::from_secs(1) };
/// As in Kafka, whose bucket holds eleven seconds and forgives nothing (KIP-599).
const OF_MUTATIONS: Slack = Slack { burst: Duration::from_secs(11), debt_max: WEEK, pause_max: WEEK };
const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A token bucket, stored as the time at which it will be full again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bucket {
    /// Tokens per second, at least 1.
    rate: u64,
    slack: &'static Slack,
    full_at: Instant,
    /// When the last request in the line starts.
    line_ends: Instant,
    /// Refill time of the requests that have joined the line since it was last empty.
    line_length: Duration,
}

impl Bucket {
    /// Returns a full bucket for the quota `key` with the value `limit`.
    pub(super) fn full(key: QuotaKey, limit: u64, now: Instant) -> Self {
        let (rate, slack) = match key {
            QuotaKey::RequestPercentage => (limit.saturating_mul(MICROS_PER_PERCENT), &OF_TIME),
            QuotaKey::ControllerMutationRate => (limit, &OF_MUTATIONS),
            _ => (limit, &OF_TRAFFIC),
        };
        Self { rate: rate.max(1), slack, full_at: now, line_ends: now, line_length: Duration::ZERO }
    }

    pub(super) fn has_rate_of(&self, other: &Self) -> bool {
        self.rate == other.rate
    }

    pub(super) fn is_full(&self, now: Instant) -> bool {
        self.full_at <= now
    }

    /// Returns the time until the balance is no longer negative.
    pub(super) fn owed(&self, now: Instant) -> Duration {
        self.full_at.saturating_duration_since(now + self.slack.burst)
    }

    /// Takes `amount` tokens for a request that is served at once. Returns how long its client must pause.
    pub(super) fn charge(&mut self, amount: usize, now: Instant) -> Duration {
        self.take(amount, now, now);
        self.owed(now).min(self.slack.pause_max)
    }

    /// Gives back the tokens of a request that has failed.
    pub(super) fn refund(&mut self, amount: usize, now: Instant) {
        self.full_at = now + self.full_at.saturating_duration_since(now).saturating_sub(self.refill(amount));
    }

    /// Returns the time until the line takes another request.
    pub(super) fn line_opens_in(&self, now: Instant) -> Duration {
        if self.line_length < LINE_MAX { Duration::ZERO } else { self.line_ends.saturating_duration_since(now) }
    }

    /// Takes `amount` tokens for a request that waits until the present debt is paid. Returns that time.
    pub(super) fn line_up(&mut self, amount: usize, now: Instant) -> Duration {
        let wait = self.owed(now);
        let ahead = if now < self.line_ends { self.line_length } else { Duration::ZERO };
        (self.line_ends, self.line_length) = (now + wait, ahead + self.refill(amount));
        self.take(amount, now, now + wait);
        wait
    }

    /// Takes tokens for a request that starts at `start`.
    fn take(&mut self, amount: usize, now: Instant, start: Instant) {
        let (from, latest) = (self.full_at.max(now), start + self.slack.burst + self.slack.debt_max);
        self.full_at = (from + self.refill(amount)).min(latest).max(from);
    }

    fn refill(&self, amount: usize) -> Duration {
        let nanos = amount as u128 * 1_000_000_000 / u128::from(self.rate);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).min(self.slack.burst + self.slack.debt_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn requests_in_line_start_one_after_another_until_it_is_full() {
        let now = Instant::now();
        let mut bucket = Bucket::full(QuotaKey::ProducerByteRate, 1_000, now);
        assert_eq!(bucket.charge(3_000, now), ms(2_000));
        for start in [2_000, 2_400, 2_800] {
            assert_eq!((bucket.line_opens_in(now), bucket.line_up(400, now)), (ms(0), ms(start)));
        }
        assert_eq!(bucket.line_opens_in(now), ms(2_800));
        let later = now + ms(2_800);
        assert_eq!((bucket.line_opens_in(later), bucket.line_up(400, later)), (ms(0), ms(400)));
        assert_eq!(bucket.line_opens_in(later), ms(0), "the requests that have started no longer count");
    }

    #[test]
    fn longest_pause_forgives_nothing_of_a_request_in_line() {
        let now = Instant::now();
        let mut bucket = Bucket::full(QuotaKey::ProducerByteRate, 1_000, now);
        assert_eq!(bucket.charge(usize::MAX, now), THROTTLE_MAX);
        assert_eq!(bucket.line_up(5_000, now), THROTTLE_MAX);
        assert_eq!(bucket.charge(1, now), THROTTLE_MAX);
        assert_eq!(bucket.owed(now), THROTTLE_MAX + ms(5_000));
    }

    #[test]
    fn mutations_have_a_burst_of_eleven_seconds_and_failed_ones_are_given_back() {
        let now = Instant::now();
        let mut bucket = Bucket::full(QuotaKey::ControllerMutationRate, 2, now);
        assert_eq!((bucket.charge(22, now), bucket.charge(200, now)), (ms(0), ms(100_000)));
        bucket.refund(198, now);
        assert_eq!(bucket.owed(now), ms(1_000));
        bucket.refund(1_000, now);
        assert!(bucket.is_full(now));
    }

    #[test]
    fn time_is_counted_in_microseconds_and_pauses_for_a_second_at_most() {
        let now = Instant::now();
        let mut bucket = Bucket::full(QuotaKey::RequestPercentage, 10, now);
        let pauses = [1_000_000, 50_000, 500_000].map(|micros| bucket.charge(micros, now));
        assert_eq!(pauses, [0, 500, 1_000].map(ms));
        assert_eq!(bucket.owed(now), ms(5_500));
    }
}
