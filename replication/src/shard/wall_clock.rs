//! Decides whether time-based retention may trust the wall clock.
//!
//! A clock that is set ahead by mistake makes all data look old. Time-based retention therefore pauses for a while
//! after the wall clock jumps forward. The pause gives an operator time to correct the clock.
//!
//! This module detects a jump by comparing the wall clock with the monotonic clock. The monotonic clock stops while the
//! machine sleeps, so waking from a long sleep also counts as a jump.

use std::time::{Duration, Instant};

use flowstone_protocol::Timestamp;

/// How far the wall clock must move relative to the monotonic clock to count as a jump. Smaller moves are normal
/// adjustments.
const JUMP_MIN: Duration = Duration::from_secs(60 * 60);
/// How long time-based retention is paused after the wall clock jumps ahead.
const DOUBTED_FOR: Duration = Duration::from_secs(60 * 60);

/// Detects forward jumps of the wall clock. Holds the last readings of the wall clock and the monotonic clock, and the
/// time until which the wall clock is not trusted.
#[derive(Debug, Default)]
pub struct WallClock {
    seen: Option<(Instant, Timestamp)>,
    doubted_until: Option<Instant>,
}

/// A forward jump of the wall clock, with the size of the jump.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockJump(pub Duration);

impl std::fmt::Display for ClockJump {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "the clock jumped ahead by {} s, because it was set or the machine slept: deletion by age is paused for an \
             hour",
            self.0.as_secs()
        )
    }
}

impl WallClock {
    /// Checks whether the wall clock (`wall`) has advanced much more than the monotonic clock (`now`) since the last
    /// call. If so, returns the jump for the caller to report. Must be called every few seconds.
    pub fn note(&mut self, now: Instant, wall: Timestamp) -> Option<ClockJump> {
        let mut jump = None;
        if let Some((before, told)) = self.seen.replace((now, wall)) {
            let expected = told.after(now.saturating_duration_since(before));
            if wall > expected.after(JUMP_MIN) {
                let millis = wall.get().saturating_sub(expected.get()).unsigned_abs();
                jump = Some(ClockJump(Duration::from_millis(millis)));
                self.doubted_until = Some(now + DOUBTED_FOR);
            } else if wall < expected.before(JUMP_MIN) {
                // The clock was corrected, or is now behind, which only keeps records longer.
                self.doubted_until = None;
            }
        }
        self.doubted_until.take_if(|until| *until <= now);
        jump
    }

    /// Returns whether the clock jumped ahead recently and may be wrong.
    pub fn is_doubted(&self) -> bool {
        self.doubted_until.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_that_jumps_ahead_is_distrusted_for_an_hour_or_until_it_is_set_back() {
        let (start, minute, year) = (Instant::now(), Duration::from_secs(60), Duration::from_secs(365 * 24 * 3_600));
        let wall = Timestamp::new(1_700_000_000_000);
        let mut clock = WallClock::default();
        let mut check = |minutes: u32, wall: Timestamp, is_doubted: bool| {
            let was_doubted = clock.is_doubted();
            let jump = clock.note(start + minutes * minute, wall);
            assert_eq!(clock.is_doubted(), is_doubted, "after {minutes} minutes");
            assert_eq!(jump.is_some(), is_doubted && !was_doubted, "after {minutes} minutes");
        };
        check(0, wall, false);
        check(1, wall.after(30 * minute), false);
        check(2, wall.after(year), true);
        check(3, wall.after(year + minute), true);
        check(4, wall.after(4 * minute), false);
        check(5, wall.after(year), true);
        check(64, wall.after(year + 59 * minute), true);
        check(65, wall.after(year + 60 * minute), false);
    }
}
