//! [`Ticks`]: wakes the task to give the copier the time. Each tick looks at all partitions, so they are rare at rest.

use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::settings::Settings;

/// Number of ordinary ticks at the beginning of a rest. They act on the last answers, and publish the figures.
const SETTLING_TICKS: u32 = 2;

pub(super) struct Ticks {
    pause_min: Duration,
    pause_max: Duration,
    last: Instant,
    /// Number of ticks since the copier last had work.
    at_rest: u32,
    timer: Pin<Box<Sleep>>,
}

impl Ticks {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            pause_min: settings.tick,
            pause_max: settings.tick.max(settings.fetch_wait),
            last: Instant::now(),
            at_rest: 0,
            timer: Box::pin(sleep(settings.tick)),
        }
    }

    /// Waits for the next tick. `rests_until` is set if the copier has nothing to do before then. Cancel-safe.
    pub(super) async fn next(&mut self, rests_until: Option<Instant>) {
        let due = self.plan(rests_until);
        if self.timer.deadline() != due {
            self.timer.as_mut().reset(due);
        }
        self.timer.as_mut().await;
        self.last = Instant::now();
        self.at_rest = self.at_rest.saturating_add(1);
    }

    fn plan(&mut self, rests_until: Option<Instant>) -> Instant {
        if rests_until.is_none() {
            self.at_rest = 0;
        }
        let soonest = self.last + self.pause_min;
        let end = rests_until.filter(|_| self.at_rest >= SETTLING_TICKS);
        end.map_or(soonest, |end| end.clamp(soonest, self.last + self.pause_max))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ticks_are_rare_only_in_a_settled_rest_and_never_miss_its_end() {
        let settings = Settings::default();
        let mut ticks = Ticks::new(&settings);
        let last = ticks.last;
        let (far, near) = (last + settings.round_interval, last + settings.tick * 3);
        assert_eq!(ticks.plan(Some(far)), last + settings.tick);

        ticks.at_rest = SETTLING_TICKS;
        assert_eq!(ticks.plan(Some(far)), last + settings.fetch_wait);
        assert_eq!(ticks.plan(Some(near)), near);
        assert_eq!([ticks.plan(None), ticks.plan(Some(far))], [last + settings.tick; 2]);
    }
}
