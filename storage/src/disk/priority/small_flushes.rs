//! [`SmallFlushes`]: decides whether small flushes are frequent enough for bulk work to yield.

use std::time::{Duration, Instant};

/// Longest pause within a series of small flushes. Bulk work would otherwise lose throughput all the time for a few
/// writes, such as the commits of its own transactions.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(25);
/// Length from which a series counts. A checkpoint makes fewer flushes.
const SERIES_MIN: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct SmallFlushes {
    running: usize,
    last_ended: Option<Instant>,
    /// Number of flushes since the last long pause.
    series: u32,
}

impl SmallFlushes {
    pub(super) fn begin(&mut self, now: Instant) {
        self.series = if self.has_paused(now) { 1 } else { self.series.saturating_add(1) };
        self.running += 1;
    }

    pub(super) fn end(&mut self, now: Instant) {
        self.running -= 1;
        self.last_ended = Some(now);
    }

    pub(super) fn are_frequent(&self, now: Instant) -> bool {
        self.series >= SERIES_MIN && !self.has_paused(now)
    }

    fn has_paused(&self, now: Instant) -> bool {
        self.running == 0 && self.last_ended.is_none_or(|ended| now.saturating_duration_since(ended) > PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_series_without_pause_counts_however_slow_its_flushes_are() {
        // Flushes, the milliseconds that each takes, and the pause after each.
        for (count, takes, pause, expected) in
            [(8, 1, 1, true), (7, 1, 1, false), (8, 500, 25, true), (100, 1, 26, false)]
        {
            let (mut small, mut now) = (SmallFlushes::default(), Instant::now());
            for _ in 0..count {
                now += Duration::from_millis(pause);
                small.begin(now);
                now += Duration::from_millis(takes);
                small.end(now);
            }
            assert_eq!(small.are_frequent(now + PAUSE_MAX), expected, "{count} flushes, {takes} ms, {pause} ms");
            assert!(!small.are_frequent(now + 2 * PAUSE_MAX));
        }
    }
}
