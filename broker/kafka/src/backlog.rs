//! Finds the producers whose five requests are always waiting for parcels. `flowstone doctor` names them.
//!
//! An idempotent producer has at most five requests under way on a connection. With small batches and parcels, that
//! limits it to a fraction of its usual rate. No clock is read for a connection whose batches wait for no parcel.

use std::time::{Duration, Instant};

/// Number of requests that such a producer may have under way. A client that exceeds it has another limit.
pub(super) const REQUESTS_MAX: usize = 5;
/// Least time over which a connection is judged.
const PERIOD: Duration = Duration::from_secs(3);
/// Share of that time for which the requests must have been waiting. Between two parcels, a producer refills them.
const SHARE_MIN: f64 = 0.7;

/// Measures for how long all requests of one connection are waiting.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    period_began: Option<Instant>,
    full_since: Option<Instant>,
    full_for: Duration,
}

impl Backlog {
    /// Notes whether all requests are waiting. Returns true at the end of a period in which they nearly always were.
    pub(super) fn note(&mut self, is_full: bool, now: impl FnOnce() -> Instant) -> bool {
        if is_full == self.full_since.is_some() {
            return false;
        }
        let now = now();
        let period = now - *self.period_began.get_or_insert(now);
        let Some(since) = self.full_since.take() else {
            self.full_since = Some(now);
            return false;
        };
        self.full_for += now - since;
        if period < PERIOD {
            return false;
        }
        self.period_began = Some(now);
        std::mem::take(&mut self.full_for) >= period.mul_f64(SHARE_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connection_that_is_nearly_always_full_is_reported() {
        for (full_ms, free_ms, cycles, reports) in
            [(490, 10, 20, 3), (250, 250, 20, 0), (490, 10, 5, 0), (900, 60_000, 9, 0)]
        {
            let (mut backlog, mut now, mut found) = (Backlog::default(), Instant::now(), 0);
            for _ in 0..cycles {
                for (is_full, ms) in [(true, 0), (true, full_ms), (false, free_ms)] {
                    found += usize::from(backlog.note(is_full, || now));
                    now += Duration::from_millis(ms);
                }
            }
            assert_eq!(found, reports, "{full_ms} ms full, {free_ms} ms free");
        }
    }

    #[test]
    fn connection_that_is_never_full_reads_no_clock() {
        assert!(!Backlog::default().note(false, || unreachable!("the clock is read")));
    }
}
