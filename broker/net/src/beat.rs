//! The common beat of a broker's periodic tasks.
//!
//! Most of what a periodic check costs an idle broker is waking a thread with cold caches. So every period is counted
//! from one origin: tasks with periods of 250 ms, 500 ms and 1 s wake the thread four times a second, however many they
//! are. Each process has its own origin, so that the brokers of a cluster do not all call the controller at once.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Interval, MissedTickBehavior, Sleep, interval_at, sleep_until};

/// Periods should be multiples of this one. Others work too, but wake a thread for themselves.
pub const BEAT: Duration = Duration::from_millis(250);

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns an interval that ticks at once, and then at each multiple of `period`. Missed ticks count as one.
pub fn interval(period: Duration) -> Interval {
    let mut ticks = interval_at(last(*ORIGIN, Instant::now(), period), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// Sleeps until [`after`] `pause`.
pub fn sleep(pause: Duration) -> Sleep {
    sleep_until(after(pause))
}

/// Returns when a pause that begins now ends: at its last beat. So it is never too long, and too short by less than one
/// beat. A pause below one beat ends at the next multiple of itself.
pub fn after(pause: Duration) -> Instant {
    end(*ORIGIN, Instant::now(), pause)
}

fn end(origin: Instant, now: Instant, pause: Duration) -> Instant {
    last(origin, now + pause, pause.min(BEAT))
}

/// Returns the last time up to `now` that is a multiple of `period` after `origin`.
fn last(origin: Instant, now: Instant, period: Duration) -> Instant {
    let into_period = now.saturating_duration_since(origin).as_nanos().checked_rem(period.as_nanos());
    now - Duration::from_nanos(into_period.unwrap_or(0) as u64)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn tasks_that_begin_at_any_time_wake_together_and_never_late() {
        let origin = Instant::now();
        let mut wakes = BTreeSet::new();
        for (began_us, beats) in [(0, 1), (1, 1), (77_777, 2), (249_999, 4), (250_000, 8), (1_234_567, 2)] {
            let (mut now, period) = (origin + Duration::from_micros(began_us), BEAT * beats);
            while now + period < origin + 41 * BEAT {
                let next = end(origin, now, period);
                assert!(now + period - BEAT < next && next <= now + period);
                wakes.insert(next);
                // The task works for a while.
                now = next + Duration::from_millis(3);
            }
        }
        assert_eq!(wakes.len(), 40);
    }
}
