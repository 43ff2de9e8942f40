//! [`Failures`]: notices requests that keep failing, although no write waits for them.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Number of failures in a row from which they are lasting.
const IN_A_ROW: u64 = 3;

/// The failures of one kind of request since its last success.
#[derive(Default)]
pub(crate) struct Failures(Mutex<Option<Streak>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Streak {
    pub(crate) count: u64,
    /// The cause of the last failure.
    pub(crate) why: String,
    last_at: Instant,
}

impl Failures {
    /// Counts an attempt. `failure` is its cause, or `None` for a success.
    pub(crate) fn count(&self, failure: Option<&str>, now: Instant) {
        let mut streak = self.0.lock();
        let count = streak.as_ref().map_or(0, |streak| streak.count) + 1;
        *streak = failure.map(|why| Streak { count, why: why.to_owned(), last_at: now });
    }

    /// Returns the failures if they are lasting, and the last is younger than `age_max`. Older ones may have been
    /// mended without a further attempt.
    pub(crate) fn lasting(&self, age_max: Duration, now: Instant) -> Option<Streak> {
        self.0.lock().clone().filter(|streak| streak.count >= IN_A_ROW && now < streak.last_at + age_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_failures_in_a_row_last_until_a_success_or_until_they_are_old() {
        let (failures, now, minute) = (Failures::default(), Instant::now(), Duration::from_secs(60));
        let (bad, good) = (Some("denied"), None);
        for (failure, lasting) in [(bad, 0), (bad, 0), (bad, 3), (bad, 4), (good, 0), (bad, 0), (bad, 0), (bad, 3)] {
            failures.count(failure, now);
            assert_eq!(failures.lasting(minute, now).map_or(0, |streak| streak.count), lasting);
        }
        assert_eq!(failures.lasting(minute, now + minute), None);
    }
}
