//! Clocks of a simulated broker. They may differ from the true simulated time, which is a [`Duration`] since the run
//! began.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flowstone_protocol::Timestamp;
use flowstone_replication::Clock;

/// Rate of a clock that runs at the right speed, in parts per million.
pub(crate) const RATE_ONE: u64 = 1_000_000;
/// Time of all wall clocks at the beginning of a run, in milliseconds since 1970.
const WALL_START_MILLIS: i64 = 1_700_000_000_000;

/// Returns the true simulated time at which a wall clock that has never jumped shows `wall`.
pub(crate) fn moment_of_wall(wall: Timestamp) -> Duration {
    Duration::from_millis((wall.get() - WALL_START_MILLIS).max(0).unsigned_abs())
}

/// Clocks of one simulated broker. Its monotonic clock may run too fast or too slow, and its wall clock may jump.
#[derive(Debug)]
pub(crate) struct LocalClock {
    base: Instant,
    true_nanos: AtomicU64,
    rate: u64,
    wall_off_by_millis: AtomicI64,
}

impl LocalClock {
    /// Creates the clocks of a simulated broker. `rate` is the speed of the monotonic clock, in parts per million of
    /// the true speed. `base` is the `Instant` at which the monotonic clock starts. All brokers use the same `base`,
    /// and its value does not affect a run.
    pub(crate) fn new(base: Instant, rate: u64) -> Arc<Self> {
        Arc::new(Self { base, true_nanos: AtomicU64::new(0), rate, wall_off_by_millis: AtomicI64::new(0) })
    }

    pub(crate) fn set(&self, moment: Duration) {
        self.true_nanos.store(u64::try_from(moment.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn now(&self) -> Instant {
        let true_nanos = u128::from(self.true_nanos.load(Ordering::Relaxed));
        self.base + Duration::from_nanos((true_nanos * u128::from(self.rate) / u128::from(RATE_ONE)) as u64)
    }

    /// Converts `local`, a reading of this broker's drifting clock, to the true simulated time since the run began. The
    /// result is rounded up.
    pub(crate) fn moment_of(&self, local: Instant) -> Duration {
        let local = local.saturating_duration_since(self.base).as_nanos();
        Duration::from_nanos((local * u128::from(RATE_ONE)).div_ceil(u128::from(self.rate)) as u64)
    }

    pub(crate) fn jump_wall(&self, millis: i64) {
        self.wall_off_by_millis.fetch_add(millis, Ordering::Relaxed);
    }

    pub(crate) fn wall(&self) -> Timestamp {
        let millis = (self.true_nanos.load(Ordering::Relaxed) / 1_000_000) as i64;
        Timestamp::new(WALL_START_MILLIS + millis + self.wall_off_by_millis.load(Ordering::Relaxed))
    }

    pub(crate) fn wall_clock(self: &Arc<Self>) -> Clock {
        let clock = Arc::clone(self);
        Arc::new(move || clock.wall())
    }
}
