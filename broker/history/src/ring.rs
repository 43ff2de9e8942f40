//! The points of one item's series in one span of time. A new point overwrites the oldest.

use super::layout::{Resolution, Series, Tick, Values};

/// The last [`Resolution::points`] points of each series.
#[derive(Debug)]
pub(crate) struct Ring {
    series: &'static [Series],
    resolution: Resolution,
    /// Number of the newest point.
    newest: i64,
    /// The values, point by point; NaN without a sample. Point `n` is at position `n % points`.
    pub(crate) values: Box<[f32]>,
}

impl Ring {
    /// Creates a ring of gaps whose newest point contains `tick`.
    pub(crate) fn new(series: &'static [Series], resolution: Resolution, tick: Tick) -> Self {
        let values = vec![f32::NAN; resolution.points * series.len()].into();
        Self { series, resolution, newest: resolution.point_of(tick), values }
    }

    /// Adds the sample of `tick` to its point. Ticks must ascend.
    pub(crate) fn record(&mut self, tick: Tick, sample: &Values) {
        let point = self.resolution.point_of(tick);
        for passed in (self.newest + 1).max(self.resolution.first_point(tick))..=point {
            self.at(passed).fill(f32::NAN);
        }
        self.newest = point;
        let (series, ticks) = (self.series, self.resolution.ticks_per_point as f32);
        for ((stored, series), value) in self.at(point).iter_mut().zip(series).zip(sample) {
            // A tick without a sample counts as 0 in a mean. Only then do two brokers' means add up to the true one if
            // a leader moves within the point. `max` ignores NaN.
            let is_added = series.is_rate && !value.is_nan();
            *stored = if is_added { stored.max(0.0) + value / ticks } else { stored.max(*value) };
        }
    }

    /// Sets the points from the one that contains `since` up to the newest to 0.
    pub(crate) fn fill_idle(&mut self, since: Tick) {
        for point in self.resolution.point_of(since).max(self.oldest())..=self.newest {
            self.at(point).fill(0.0);
        }
    }

    /// Returns the points of the span that ends with the tick `now`, one series after the other.
    pub(crate) fn read(&self, now: Tick) -> Vec<f32> {
        let (resolution, last) = (self.resolution, self.resolution.point_of(now));
        // The mean of the unfinished point is that of its ticks so far.
        let unfinished = resolution.ticks_per_point as f32 / (now.rem_euclid(resolution.ticks_per_point) + 1) as f32;
        let mut values = Vec::with_capacity(self.values.len());
        for (number, series) in self.series.iter().enumerate() {
            values.extend((resolution.first_point(now)..=last).map(|point| {
                let is_kept = (self.oldest()..=self.newest).contains(&point);
                let value = if is_kept { self.values[self.position(point) + number] } else { f32::NAN };
                if series.is_rate && point == last { value * unfinished } else { value }
            }));
        }
        values
    }

    fn oldest(&self) -> i64 {
        self.newest + 1 - self.resolution.points as i64
    }

    fn position(&self, point: i64) -> usize {
        point.rem_euclid(self.resolution.points as i64) as usize * self.series.len()
    }

    fn at(&mut self, point: i64) -> &mut [f32] {
        let position = self.position(point);
        &mut self.values[position..position + self.series.len()]
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const SERIES: &[Series] = &[Series { name: "rate", is_rate: true }, Series { name: "level", is_rate: false }];
    const RESOLUTION: Resolution = Resolution { ticks_per_point: 4, points: 5 };

    /// Computes the span that ends with `now` from all samples.
    fn model(samples: &[(Tick, f32)], now: Tick) -> Vec<Option<f32>> {
        let known = |point| samples.iter().filter(move |(tick, value)| tick / 4 == point && !value.is_nan());
        let values = |point| known(point).map(|(_, value)| *value);
        let ticks = |point: i64| (now + 1 - 4 * point).min(4) as f32;
        let points = || now / 4 - 4..=now / 4;
        let rates = points().map(|point| values(point).reduce(|a, b| a + b).map(|sum| sum / ticks(point)));
        rates.chain(points().map(|point| values(point).reduce(f32::max))).collect()
    }

    #[test]
    fn ring_matches_a_list_of_all_samples() {
        for seed in 0..50 {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut ring, mut samples, mut tick) = (Ring::new(SERIES, RESOLUTION, 100), Vec::new(), 100);
            for _ in 0..100 {
                tick += if random.random_bool(0.8) { 1 } else { random.random_range(2..30) };
                // Multiples of 12 have exact means.
                let value = if random.random_bool(0.2) { f32::NAN } else { 12.0 * f32::from(random.random::<u8>()) };
                ring.record(tick, &[value; 6]);
                samples.push((tick, value));
                let now = tick + random.random_range(0..8);
                let read: Vec<_> = ring.read(now).iter().map(|it| (!it.is_nan()).then(|| it.round())).collect();
                assert_eq!(read, model(&samples, now), "seed {seed}, tick {tick}, read at {now}");
            }
        }
    }
}
