//! Compares a broker's wall clock with its own past: with its last run, and with its monotonic clock.
//!
//! A long stop, a machine's sleep and a clock that was set ahead all look the same. Each is a leap.

use std::time::Duration;

use flowstone_protocol::Timestamp;

/// Distance from its expected time above which a clock has leapt. Restarts and adjustments stay below it.
pub const LEAP_MIN: Duration = Duration::from_secs(60 * 60);
/// Running time for which nothing is deleted by age after a leap ahead.
pub const WAIT: Duration = Duration::from_secs(60 * 60);
/// Minimum running time for which a leap ahead is doubted. It is the default retention, so by then all records from
/// before the leap are truly that old. A longer leap is doubted for its own length.
const AHEAD_DOUBTED_FOR_MIN: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Running time for which a clock is doubted after a leap back. That pauses nothing.
const SET_BACK_DOUBTED_FOR: Duration = Duration::from_secs(24 * 60 * 60);

/// Returns the time between two timestamps, in either order.
pub fn distance(one: Timestamp, other: Timestamp) -> Duration {
    Duration::from_millis(one.get().abs_diff(other.get()))
}

/// What a broker knows about its own clock. It stores this for its next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastRun {
    /// Latest reading of the clock.
    pub at: Timestamp,
    /// Time since which the clock has not leapt, or else that of the clock that confirmed its leap.
    pub steady_since: Timestamp,
    /// Time on the latest trusted clock of the cluster. It stands still during a leap. A clock that has been steady
    /// since then has run through the leap.
    pub trusted_to: Timestamp,
    pub leap: Option<Leap>,
}

/// A leap of the clock that nothing has confirmed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leap {
    /// Time that the clock would have shown without the leap.
    pub from: Timestamp,
    /// Time for which the broker has run since.
    pub lasted: Duration,
    /// The operators' confirmation at the leap. Any other one is newer.
    pub confirmation: Option<u64>,
}

/// Why a broker doubts its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The broker deletes nothing by age for the time `left`, and then as if the clock had not leapt.
    Ahead {
        by: Duration,
        left: Duration,
    },
    SetBack {
        by: Duration,
    },
}

impl LastRun {
    pub(super) fn first(wall: Timestamp) -> Self {
        Self { at: wall, steady_since: wall, trusted_to: wall, leap: None }
    }

    pub fn doubt(&self) -> Option<Doubt> {
        let leap = self.leap?;
        let expected = leap.from.after(leap.lasted);
        let by = distance(self.at, expected);
        let left = WAIT.saturating_sub(leap.lasted);
        Some(if self.at > expected { Doubt::Ahead { by, left } } else { Doubt::SetBack { by } })
    }

    /// Returns the time by which data may be deleted: the latest reading, less a leap ahead that is still doubted.
    pub(super) fn without_leap(&self) -> Timestamp {
        self.leap.map_or(self.at, |leap| leap.from.after(leap.lasted).min(self.at))
    }

    /// Takes the reading `wall`. The broker has run for `passed` since the previous one.
    pub(super) fn advance(&mut self, passed: Duration, wall: Timestamp, confirmation: Option<u64>) {
        let expected = self.at.after(passed);
        self.at = wall;
        if let Some(leap) = &mut self.leap {
            leap.lasted = leap.lasted.saturating_add(passed);
        }
        if distance(wall, expected) > LEAP_MIN {
            // A return from ahead is a correction. A return from behind is a leap like any other, because all that was
            // stamped meanwhile now looks old.
            let from = self.leap.map_or(expected, |leap| leap.from.after(leap.lasted).min(expected));
            self.leap = Some(Leap { from, lasted: Duration::ZERO, confirmation });
            self.steady_since = wall;
        }
        self.leap.take_if(|leap| {
            let unleapt = leap.from.after(leap.lasted);
            let is_corrected = distance(wall, unleapt) <= LEAP_MIN;
            let ahead_doubted_for = distance(wall, unleapt).max(AHEAD_DOUBTED_FOR_MIN);
            let is_over = leap.lasted >= if wall > unleapt { ahead_doubted_for } else { SET_BACK_DOUBTED_FOR };
            let is_confirmed = confirmation.is_some() && confirmation != leap.confirmation;
            is_corrected || is_over || is_confirmed
        });
    }
}
