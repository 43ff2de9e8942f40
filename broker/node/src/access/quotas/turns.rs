//! Decides when a connection waits for a debt before it is served. Time is an argument.
//!
//! A connection is normally served first, and pauses afterwards. A new connection has served no pause, so it waits
//! first. Otherwise a client could escape its quota by reconnecting.

use std::time::{Duration, Instant};

use super::bucket::THROTTLE_MAX;

/// Debt at which every connection waits first. Many connections could otherwise raise it to where it is forgiven.
const DEBT_HIGH: Duration = Duration::from_secs(THROTTLE_MAX.as_secs() / 2);

/// The standing of a connection that writes.
#[derive(Debug, Default)]
pub struct WriteTurn {
    has_written: bool,
}

impl WriteTurn {
    /// Returns whether the connection's next write must wait in line, while its quotas are `owed` in debt.
    pub fn must_wait(&mut self, owed: Duration) -> bool {
        if std::mem::replace(&mut self.has_written, true) { owed >= DEBT_HIGH } else { !owed.is_zero() }
    }
}

/// The standing of a connection that reads. It waits for the debt that it has found, and not for what others add
/// meanwhile, so busy readers cannot starve it.
#[derive(Debug, Default)]
pub struct ReadTurn {
    /// When that debt is paid.
    due: Option<Instant>,
}

impl ReadTurn {
    /// Returns how long the connection gets no records, while its quotas are `owed` in debt.
    pub fn wait(&mut self, owed: Duration, now: Instant) -> Duration {
        let wait = match self.due {
            Some(due) if now < due => owed.min(due - now),
            Some(_) if owed < DEBT_HIGH => Duration::ZERO,
            _ => owed,
        };
        self.pause(wait, now);
        wait.min(THROTTLE_MAX)
    }

    /// Notes that the connection has got records, and must pause for `pause`.
    pub fn pause(&mut self, pause: Duration, now: Instant) {
        self.due = (!pause.is_zero()).then(|| now + pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_the_first_write_waits_unless_the_debt_is_high() {
        let mut turn = WriteTurn::default();
        assert_eq!([SECOND, SECOND, DEBT_HIGH].map(|owed| turn.must_wait(owed)), [true, false, true]);
        assert!(!WriteTurn::default().must_wait(Duration::ZERO));
    }

    #[test]
    fn reader_waits_for_the_debt_that_it_has_found() {
        let (mut turn, start) = (ReadTurn::default(), Instant::now());
        // Seconds: when, what is owed, and the wait.
        for (at, owed, wait) in [(0, 0, 0), (0, 4, 4), (1, 9, 3), (4, 9, 0), (4, 10, 10), (14, 20, 20), (15, 0, 0)] {
            assert_eq!(turn.wait(owed * SECOND, start + at * SECOND), wait * SECOND, "at {at}");
        }
        turn.pause(2 * SECOND, start);
        assert_eq!(turn.wait(5 * SECOND, start + 2 * SECOND), Duration::ZERO, "it has served its own pause");
    }
}
