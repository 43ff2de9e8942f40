//! The times that a broker uses in place of its own wall clock, which may be wrong.
//!
//! The comparison of the brokers' clocks publishes an [`Agreement`] about once a second. In between, its times advance
//! with the monotonic clock. So a jump of the wall clock deletes nothing before the comparison has seen it.

use std::sync::{PoisonError, RwLock};
use std::time::{Duration, Instant};

use flowstone_protocol::Timestamp;

/// The result of comparing the brokers' clocks, at the moment `at`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Agreement {
    /// Moment at which the other fields were true.
    pub at: Instant,
    /// Time since the comparison began.
    pub uptime: Duration,
    /// Time by which data is deleted for its age; `None` while nothing may be.
    pub earliest: Option<Timestamp>,
    /// Whether `earliest` leaves out a leap of the broker's clock that nobody has confirmed.
    pub omits_leap: bool,
    /// Time to write into new data, if this broker's clock is known to be behind.
    pub corrected: Option<Timestamp>,
    /// Time on the latest clock of the other brokers.
    pub latest: Option<Timestamp>,
}

/// How the age of data is measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Expiry {
    /// By the caller's clock, because nothing compares clocks.
    #[default]
    OwnClock,
    /// Not at all: nothing may be deleted for its age.
    Paused,
    /// By the clocks of the cluster.
    Agreed {
        /// Time on the earliest clock.
        earliest: Timestamp,
        /// Time on a clock that never jumps, and has an arbitrary origin.
        steady: Timestamp,
        /// See [`Agreement::omits_leap`].
        omits_leap: bool,
    },
}

impl Expiry {
    /// Returns the time with which stored timestamps are compared, where the caller's clock shows `now`.
    pub fn earliest(self, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::OwnClock => Some(now),
            Self::Paused => None,
            Self::Agreed { earliest, .. } => Some(earliest.min(now)),
        }
    }

    /// Returns the time after which a timestamp lies in the future, so that its record ages by the time that passes.
    ///
    /// While a leap is left out, that holds for all that was written since. Those records would otherwise stay longer
    /// by the whole leap, which after a long stop could fill the disk.
    pub fn present(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Agreed { earliest, omits_leap: true, .. } => earliest.min(now),
            _ => now,
        }
    }

    /// Returns the time for ages that this process measures from their beginning. The earliest clock will not do: it
    /// leaps ahead when a clock that was behind is corrected.
    pub fn steady(self, now: Timestamp) -> Option<Timestamp> {
        match self {
            Self::OwnClock => Some(now),
            Self::Paused => None,
            Self::Agreed { steady, .. } => Some(steady),
        }
    }
}

/// The present time, for each of its uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Times {
    /// Time to write into new data.
    pub stamp: Timestamp,
    /// Time against which a producer's timestamp counts as too far ahead. It is never before `stamp`.
    pub latest: Timestamp,
    /// Time by which data is deleted.
    pub expiry: Expiry,
}

impl Times {
    /// Returns the time by which data is deleted for its age; `None` while nothing may be.
    pub fn earliest(self) -> Option<Timestamp> {
        self.expiry.earliest(self.stamp)
    }
}

/// Passes the latest [`Agreement`] to all threads of a broker. The default one follows the broker's own clock.
#[derive(Debug, Default)]
pub struct AgreedClock {
    /// Locked only to copy the value.
    agreement: RwLock<Option<Agreement>>,
    until_agreed: Expiry,
}

impl AgreedClock {
    /// Returns a clock by which nothing expires before the first agreement.
    pub fn undecided() -> Self {
        Self { agreement: RwLock::new(None), until_agreed: Expiry::Paused }
    }

    /// Replaces the agreement.
    pub fn publish(&self, agreement: Agreement) {
        *self.agreement.write().unwrap_or_else(PoisonError::into_inner) = Some(agreement);
    }

    /// Returns the times at the moment `now`, at which the broker's own clock shows `wall`.
    pub fn read(&self, now: Instant, wall: Timestamp) -> Times {
        let Some(agreement) = *self.agreement.read().unwrap_or_else(PoisonError::into_inner) else {
            return Times { stamp: wall, latest: wall, expiry: self.until_agreed };
        };
        let passed = now.saturating_duration_since(agreement.at);
        let stamp = agreement.corrected.map_or(wall, |corrected| corrected.after(passed).max(wall));
        let latest = agreement.latest.map_or(stamp, |latest| latest.after(passed).max(stamp));
        let steady = Timestamp::new(0).after(agreement.uptime + passed);
        let omits_leap = agreement.omits_leap;
        let agreed = |earliest: Timestamp| Expiry::Agreed { earliest: earliest.after(passed), steady, omits_leap };
        Times { stamp, latest, expiry: agreement.earliest.map_or(Expiry::Paused, agreed) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_expires_after_clock_was_set_ahead() {
        const SECOND: Duration = Duration::from_secs(1);
        const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);
        let at = Instant::now();
        let wall = Timestamp::new(1_700_000_000_000);
        let clock = AgreedClock::undecided();
        assert_eq!(clock.read(at, wall).earliest(), None);
        clock.publish(Agreement {
            at,
            uptime: SECOND,
            earliest: Some(wall),
            omits_leap: false,
            corrected: None,
            latest: None,
        });
        assert_eq!(clock.read(at + SECOND, wall.after(YEAR)).earliest(), Some(wall.after(SECOND)));
        assert_eq!(clock.read(at + SECOND, wall.before(YEAR)).earliest(), Some(wall.before(YEAR)));
    }
}
