//! [`Speed`]: how long the disk's probes take, and whether that lasts.

use std::time::{Duration, Instant};

/// Duration from which the flush of one byte is slow on any disk.
const SLOW: Duration = Duration::from_millis(250);
/// Time for which all probes must be slow before the disk is reported. One large write can delay a probe or two.
const LASTS_AFTER: Duration = Duration::from_secs(5);

/// The present run of slow probes; empty if the last probe was fast.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Speed(Option<SlowRun>);

#[derive(Clone, Copy, Debug)]
struct SlowRun {
    began: Instant,
    latest: Duration,
    lasts: bool,
}

impl Speed {
    /// Notes a probe that began at `began`, and has ended after `took`.
    pub(super) fn probed(&mut self, began: Instant, took: Duration) {
        self.0 = match self.0 {
            _ if took < SLOW => None,
            // One long probe may also be a pause of the process.
            None => Some(SlowRun { began, latest: took, lasts: false }),
            Some(run) => Some(SlowRun { latest: took, lasts: began + took >= run.began + LASTS_AFTER, ..run }),
        };
    }

    /// Returns the duration of the last probe, if it was slow.
    pub(super) fn latest(self) -> Option<Duration> {
        self.0.map(|run| run.latest)
    }

    /// Returns the duration of the last probe, if the probes have been slow for some seconds.
    pub(super) fn lasting(self) -> Option<Duration> {
        self.0.filter(|run| run.lasts).map(|run| run.latest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slowness_lasts_after_five_seconds_and_ends_with_one_fast_probe() {
        let start = Instant::now();
        let mut speed = Speed::default();
        let mut after = |second, took_ms| {
            speed.probed(start + Duration::from_secs(second), Duration::from_millis(took_ms));
            [speed.latest(), speed.lasting()].map(|took| took.unwrap_or_default().as_millis())
        };
        assert_eq!(after(0, 300), [300, 0]);
        assert_eq!(after(2, 300), [300, 0]);
        assert_eq!(after(5, 400), [400, 400]);
        assert_eq!(after(7, 20), [0, 0]);
        assert_eq!(after(9, 8_000), [8_000, 0]);
    }
}
