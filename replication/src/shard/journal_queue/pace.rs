//! [`Pace`]: decides when a flush of the journal may begin beside the running ones.
//!
//! ```text
//! one at a time   |-----1-----|-----2-----|      a record waits for half a flush, and then for its own
//! overlapping     |-----1-----|
//!                    |-----2-----|               ... for an eighth
//!                       |-----3-----|
//! ```
//! The flushes are spread evenly. Otherwise the first records of a burst would each begin one, and the rest would wait
//! as long as before.

use std::time::{Duration, Instant};

use flowstone_storage::OVERLAPPING_FLUSHES_MAX;

/// Duration of a flush from which a disk counts as slow. On a faster one, passing work to another thread costs more
/// than it saves.
pub(crate) const SLOW_FLUSH: Duration = Duration::from_micros(500);
/// Least time between the beginnings of flushes that overlap. A cloud's basic volume allows 3 000 requests per second.
const GAP_MIN: Duration = Duration::from_micros(350);
/// Number of overlapping flushes from which the pace concludes whether the disk makes them wait for each other.
const JUDGED_TOGETHER: u32 = 64;
/// Factor by which a flush must be faster than usual to show that a time of slowness has ended.
const RECOVERED_TIMES_FASTER: u32 = 32;
/// Number of flushes after which one more may overlap.
const FLUSHES_BEFORE_MORE: u32 = 1_024;

#[derive(Debug)]
pub(super) struct Pace {
    running: usize,
    running_max: usize,
    last_began: Option<Instant>,
    /// Roughly the median duration of the flushes that began alone; zero before the first.
    usual: Duration,
    /// Number of overlapping flushes since the last conclusion, and of those that took much longer than usual.
    judged: u32,
    delayed: u32,
    /// Number of flushes since `running_max` has changed.
    since_change: u32,
}

/// A running flush.
#[derive(Debug)]
pub(super) struct Began {
    at: Instant,
    is_alone: bool,
}

impl Pace {
    pub(super) fn new() -> Self {
        let (running_max, usual) = (OVERLAPPING_FLUSHES_MAX, Duration::ZERO);
        Self { running: 0, running_max, last_began: None, usual, judged: 0, delayed: 0, since_change: 0 }
    }

    /// Returns when the next flush may begin; `None` if a running one must end first.
    pub(super) fn next_at(&self, now: Instant) -> Option<Instant> {
        let Some(last_began) = self.last_began.filter(|_| self.running > 0) else { return Some(now) };
        let gap = (self.usual / self.running_max as u32).max(GAP_MIN);
        (self.running < self.running_max && self.usual >= SLOW_FLUSH).then(|| now.max(last_began + gap))
    }

    pub(super) fn begin(&mut self, now: Instant) -> Began {
        self.running += 1;
        self.last_began = Some(now);
        Began { at: now, is_alone: self.running == 1 }
    }

    /// Notes the end of a flush, and returns its duration. One that has not reached the disk shows nothing about it.
    pub(super) fn end(&mut self, began: Began, has_flushed: bool, now: Instant) -> Duration {
        self.running -= 1;
        let took = now.saturating_duration_since(began.at);
        if has_flushed {
            self.learn(took, began.is_alone);
        }
        took
    }

    fn learn(&mut self, took: Duration, is_alone: bool) {
        self.since_change += 1;
        if self.since_change == FLUSHES_BEFORE_MORE {
            self.allow(self.running_max + 1);
        }
        // Otherwise writes would go on waiting for gaps that were made for the slow disk.
        if took * RECOVERED_TIMES_FASTER < self.usual {
            self.usual /= 2;
        }
        if is_alone {
            let step = self.usual / 8;
            self.usual = if step.is_zero() { took } else { took.clamp(self.usual - step, self.usual + step) };
            return;
        }
        self.judged += 1;
        self.delayed += u32::from(took > self.usual * 3 / 2);
        if self.judged == JUDGED_TOGETHER {
            // The disk takes one request at a time, or its ration is used up. Records then wait longer than before.
            if self.delayed > JUDGED_TOGETHER / 2 {
                self.allow(self.running_max - 1);
            }
            (self.judged, self.delayed) = (0, 0);
        }
    }

    fn allow(&mut self, running_max: usize) {
        (self.running_max, self.since_change) = (running_max.clamp(1, OVERLAPPING_FLUSHES_MAX), 0);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A disk on which a request takes `latency`, and begins at least `turn` after the one before.
    struct Disk {
        latency: Duration,
        turn: Duration,
    }

    impl Disk {
        fn new(latency_us: u64, turn_us: u64) -> Self {
            Self { latency: Duration::from_micros(latency_us), turn: Duration::from_micros(turn_us) }
        }

        /// Flushes as often as `pace` allows. Returns the flushes per second, and their mean duration in microseconds.
        fn load(&self, pace: &mut Pace) -> (u32, u32) {
            const FLUSHES: u32 = 20_000;
            let start = pace.last_began.map_or_else(Instant::now, |began| began + Duration::from_secs(1));
            let (mut now, mut free_at, mut total) = (start, start, Duration::ZERO);
            let (mut running, mut left) = (VecDeque::<(Instant, Began)>::new(), FLUSHES);
            while left > 0 || !running.is_empty() {
                let ends_at = running.front().map(|(ends_at, _)| *ends_at);
                if let Some(at) = pace.next_at(now).filter(|at| left > 0 && ends_at.is_none_or(|end| *at < end)) {
                    let turn = free_at.max(at);
                    (now, free_at, left) = (at, turn + self.turn, left - 1);
                    running.push_back((turn + self.latency, pace.begin(now)));
                } else if let Some((ends_at, began)) = running.pop_front() {
                    now = ends_at;
                    total += pace.end(began, true, now);
                }
            }
            ((f64::from(FLUSHES) / (now - start).as_secs_f64()).round() as u32, (total / FLUSHES).as_micros() as u32)
        }
    }

    #[test]
    fn flushes_overlap_within_the_ration_of_a_basic_volume() {
        let (rate, mean_us) = Disk::new(1_000, 333).load(&mut Pace::new());
        assert!((2_800..3_000).contains(&rate) && mean_us == 1_000, "{rate}/s, {mean_us} us");
    }

    #[test]
    fn at_most_four_flushes_overlap() {
        assert_eq!(Disk::new(10_000, 0).load(&mut Pace::new()), (400, 10_000));
    }

    #[test]
    fn flushes_do_not_overlap_on_a_fast_disk() {
        assert_eq!(Disk::new(400, 0).load(&mut Pace::new()), (2_500, 400));
    }

    #[test]
    fn flushes_seldom_overlap_on_a_disk_that_takes_one_at_a_time_and_again_when_it_takes_more() {
        let mut pace = Pace::new();
        let (_, mean_us) = Disk::new(8_000, 8_000).load(&mut pace);
        assert!(mean_us < 9_000, "{mean_us} us");
        let (rate, _) = Disk::new(8_000, 0).load(&mut pace);
        assert!(rate > 350, "{rate}/s");
    }
}
