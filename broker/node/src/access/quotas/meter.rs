//! Measures how much of its rate a space uses.

use std::time::Instant;

/// Age at which bytes still count with a third of their weight.
const MEMORY_SECONDS: f64 = 10.0;

/// A moving average of bytes per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Meter {
    rate: f64,
    at: Option<Instant>,
}

impl Meter {
    pub(super) fn add(&mut self, bytes: usize, now: Instant) {
        *self = Self { rate: self.rate(now) + bytes as f64 / MEMORY_SECONDS, at: Some(now) };
    }

    pub(super) fn rate(&self, now: Instant) -> f64 {
        let age = self.at.map_or(0.0, |at| now.saturating_duration_since(at).as_secs_f64());
        self.rate * (-age / MEMORY_SECONDS).exp()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn steady_traffic_gives_its_rate_and_is_forgotten() {
        let (mut meter, start) = (Meter::default(), Instant::now());
        (0..1_000).for_each(|tenth| meter.add(100, start + Duration::from_millis(100 * tenth)));
        let rates = [100, 200].map(|second| meter.rate(start + Duration::from_secs(second)));
        assert!((990.0..1_010.0).contains(&rates[0]) && rates[1] < 1.0, "{rates:?}");
    }
}
