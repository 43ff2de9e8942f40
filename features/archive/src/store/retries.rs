//! [`Retries`]: decides whether and when a store sends a request again that has failed for a passing cause.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use flowstone_basics::backoff::delay_after;
use parking_lot::Mutex;

/// Maximum number of times that one request is sent.
pub const ATTEMPTS_MAX: u32 = 6;
/// Maximum number of retries that successes can save up. An outage causes no more than these.
pub const CREDIT_MAX: u32 = 100;
/// Delays between attempts. Each gets up to half of itself on top, at random.
const DELAYS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_millis(1_600);
/// Time after a request's first failure in which its retries must begin. It is below the callers' timeouts, so that
/// they report the store's answer.
const PATIENCE: Duration = Duration::from_secs(5);

/// The retries of all requests to one store. Each retry spends a credit, and each success earns one.
///
/// The store is *down* once a request has used up its attempts while no other has succeeded. Until the next success it
/// gets each request once, so that a procedure of several requests reports the outage at once.
#[derive(Debug)]
pub struct Retries {
    delays: RangeInclusive<Duration>,
    state: Mutex<State>,
    count: AtomicU64,
}

#[derive(Debug)]
struct State {
    credit: u32,
    successes: u64,
    is_down: bool,
}

/// The failed attempts of one request.
#[derive(Debug, Default)]
pub struct Attempts {
    failures: u32,
    /// The time of the first failure, and the store's successes until then.
    first_failure: Option<(Duration, u64)>,
}

impl Default for Retries {
    fn default() -> Self {
        Self::with_delays(DELAYS)
    }
}

impl Retries {
    /// Returns retries whose delays double from the start of `delays` to its end.
    pub fn with_delays(delays: RangeInclusive<Duration>) -> Self {
        let state = Mutex::new(State { credit: CREDIT_MAX, successes: 0, is_down: false });
        Self { delays, state, count: AtomicU64::new(0) }
    }

    /// Notes that a request has succeeded.
    pub fn succeeded(&self) {
        let mut state = self.state.lock();
        *state = State { credit: CREDIT_MAX.min(state.credit + 1), successes: state.successes + 1, is_down: false };
    }

    /// Notes a failure at the time `now`, which counts from any fixed moment. Returns the delay before the next
    /// attempt, or `None` if the request has failed for good.
    pub fn failed(&self, attempts: &mut Attempts, now: Duration, random: u8) -> Option<Duration> {
        attempts.failures += 1;
        let delay = delay_after(attempts.failures, self.delays.clone());
        let delay = delay + delay * u32::from(random) / 512;
        let mut state = self.state.lock();
        let (first_at, successes) = *attempts.first_failure.get_or_insert((now, state.successes));
        if state.is_down || attempts.failures >= ATTEMPTS_MAX || now + delay > first_at + PATIENCE {
            state.is_down |= state.successes == successes;
            return None;
        }
        state.credit = state.credit.checked_sub(1)?;
        self.count.fetch_add(1, Ordering::Relaxed);
        Some(delay)
    }

    /// Returns the number of retries so far.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the delays, in milliseconds, of a request whose attempts all fail after the time `takes`.
    fn delays(retries: &Retries, takes: Duration, random: u8) -> Vec<u128> {
        let (mut attempts, mut now, mut delays) = (Attempts::default(), takes, Vec::new());
        while let Some(delay) = retries.failed(&mut attempts, now, random) {
            now += delay + takes;
            delays.push(delay.as_millis());
        }
        delays
    }

    #[test]
    fn delays_double_and_end_by_number_or_by_time() {
        let retries = Retries::default();
        assert_eq!(delays(&retries, Duration::ZERO, 0), [100, 200, 400, 800, 1_600]);
        retries.succeeded();
        assert_eq!(delays(&retries, Duration::ZERO, 255), [149, 299, 599, 1_198, 2_396]);
        retries.succeeded();
        assert_eq!(delays(&retries, Duration::from_secs(30), 0), [100]);
        assert_eq!(retries.count(), 11);
    }

    #[test]
    fn request_that_fails_throughout_ends_all_retries_until_a_success() {
        let retries = Retries::default();
        assert_eq!([(); 2].map(|()| delays(&retries, Duration::ZERO, 0).len()), [5, 0]);
        retries.succeeded();
        // Other requests succeed meanwhile, so only this one fails.
        let mut attempts = Attempts::default();
        while retries.failed(&mut attempts, Duration::ZERO, 0).is_some() {
            retries.succeeded();
        }
        assert_eq!(delays(&retries, Duration::ZERO, 0).len(), 5);
    }

    #[test]
    fn outage_uses_up_the_credit_and_successes_earn_it_back() {
        let retries = Retries::default();
        (0..1_000).for_each(|_| retries.succeeded());
        let retried = (0..1_000).filter_map(|_| retries.failed(&mut Attempts::default(), Duration::ZERO, 0)).count();
        assert_eq!(retried, CREDIT_MAX as usize);
        (0..2).for_each(|_| retries.succeeded());
        assert_eq!(delays(&retries, Duration::ZERO, 0), [100, 200]);
    }
}
