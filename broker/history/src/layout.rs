//! Which series the history has, and at which resolutions.

/// Number of a sampling interval, counted from 1970. All brokers therefore have the same intervals.
pub(crate) type Tick = i64;

/// Length of a sampling interval, in milliseconds.
pub(crate) const TICK_MS: i64 = 5_000;
const HOUR_TICKS: Tick = 3_600_000 / TICK_MS;
/// Number of ticks after which nothing is kept.
pub(crate) const DAY_TICKS: Tick = 24 * HOUR_TICKS;

/// One value for each series of a [`Layout`], in their order; NaN if it is unknown. Further values are 0.
pub(crate) type Values = [f32; 6];

/// Returns the last tick that is over at `now_ms`, in milliseconds since 1970.
pub(crate) fn last_tick(now_ms: i64) -> Tick {
    now_ms.div_euclid(TICK_MS) - 1
}

/// One figure that is measured over time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Series {
    pub(crate) name: &'static str,
    /// Whether the values of brokers add up. A point is then the mean of its ticks. Other points are the largest value.
    pub(crate) is_rate: bool,
}

const fn rate(name: &'static str) -> Series {
    Series { name, is_rate: true }
}

const fn level(name: &'static str) -> Series {
    Series { name, is_rate: false }
}

/// How a span of time is divided into points.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Resolution {
    pub(crate) ticks_per_point: Tick,
    pub(crate) points: usize,
}

impl Resolution {
    /// The resolution of the latest sample alone.
    pub(crate) const LATEST: Self = Self::new(1, 1);

    const fn new(span: Tick, ticks_per_point: Tick) -> Self {
        Self { ticks_per_point, points: (span / ticks_per_point) as usize }
    }

    /// Returns the number of the point that contains `tick`, counted from 1970.
    pub(crate) fn point_of(self, tick: Tick) -> i64 {
        tick.div_euclid(self.ticks_per_point)
    }

    /// Returns the first point of the span that ends with `tick`.
    pub(crate) fn first_point(self, tick: Tick) -> i64 {
        self.point_of(tick) + 1 - self.points as i64
    }
}

/// The series of one kind of item. The stored file depends on the layouts: a change needs a new version of its format.
#[derive(Debug)]
pub(crate) struct Layout {
    pub(crate) series: &'static [Series],
    /// Resolutions of the hour and of the day.
    pub(crate) spans: [Resolution; 2],
    /// Whether an item needs no rings while all its values are 0.
    pub(crate) may_idle: bool,
}

impl Layout {
    /// Returns the size of the values in one item's rings, in bytes.
    pub(crate) const fn ring_bytes(&self) -> usize {
        (self.spans[0].points + self.spans[1].points) * self.series.len() * size_of::<f32>()
    }
}

const TRAFFIC: [Series; 4] = [rate("bytes_in"), rate("records_in"), rate("bytes_out"), rate("records_out")];
const COARSE: [Resolution; 2] = [Resolution::new(HOUR_TICKS, 6), Resolution::new(DAY_TICKS, 120)];

pub(crate) const BROKER: Layout = Layout {
    series: &[TRAFFIC[0], TRAFFIC[1], TRAFFIC[2], TRAFFIC[3], level("write_p99_seconds"), level("lag_seconds")],
    spans: [Resolution::new(HOUR_TICKS, 1), Resolution::new(DAY_TICKS, 60)],
    may_idle: false,
};
pub(crate) const TOPIC: Layout = Layout { series: &TRAFFIC, spans: COARSE, may_idle: true };
pub(crate) const GROUP: Layout =
    Layout { series: &[level("lag"), level("lag_seconds"), rate("records_read")], spans: COARSE, may_idle: true };
/// Each leader has a share of a queue's lag. As for a rate, only means add up rightly if a leader moves within a point.
pub(crate) const QUEUE: Layout = Layout {
    series: &[
        rate("lag"),
        level("lag_seconds"),
        rate("accepted"),
        rate("dead_letters"),
        rate("dropped"),
        rate("removed"),
    ],
    spans: COARSE,
    may_idle: true,
};
