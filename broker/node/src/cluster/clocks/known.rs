//! [`KnownClocks`]: this broker's comparison of clocks, shared by its task and by all who read it.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use flowstone_coordination::clocks::{Clocks, Report, Standing};
use flowstone_protocol::peer::ClockReport;
use flowstone_protocol::{BrokerId, Timestamp};
use parking_lot::Mutex;

use crate::clock::{ClusterClock, now};

/// What this broker knows about all clocks. It is empty until the broker is registered.
#[derive(Clone, Debug, Default)]
pub struct KnownClocks(Arc<OnceLock<Started>>);

#[derive(Debug)]
struct Started {
    /// Never locked across an `await`, and the metadata is never read under it.
    machine: Mutex<Clocks>,
    published: ClusterClock,
}

impl KnownClocks {
    pub(super) fn start(&self, machine: Clocks, published: ClusterClock) {
        self.0.get_or_init(|| Started { machine: Mutex::new(machine), published });
        self.step(|_| {});
    }

    /// Applies `change`, reads the broker's clock, and publishes the times that follow.
    pub(super) fn step(&self, change: impl FnOnce(&mut Clocks)) {
        let Some(Started { machine, published }) = self.0.get() else { return };
        let mut machine = machine.lock();
        change(&mut machine);
        // In this order, a pause between the two readings makes the published times earlier, and not later.
        let wall = now();
        published.0.publish(machine.step(Instant::now(), wall));
    }

    pub(super) fn with<T>(&self, read: impl FnOnce(&mut Clocks) -> T) -> Option<T> {
        self.0.get().map(|started| read(&mut started.machine.lock()))
    }

    /// Returns the brokers whose clocks are far from the majority's.
    pub fn outvoted(&self) -> Vec<BrokerId> {
        self.with(|clocks| clocks.comparison().outvoted().collect()).unwrap_or_default()
    }

    /// Returns the time by which a wait for a stored time ends. The earliest clock will not do, because one clock that is
    /// behind would then hold up all brokers.
    pub fn majority_time(&self) -> Timestamp {
        self.with(|clocks| clocks.majority_time(Instant::now(), now())).unwrap_or_else(now)
    }

    /// Returns this broker's time for another broker.
    pub fn report(&self) -> ClockReport {
        self.step(|_| {});
        let Some(Report { wall, standing }) = self.with(|clocks| clocks.report()) else {
            return ClockReport::default();
        };
        let now_ms = Some(wall.get());
        match standing {
            Standing::SteadySince(since) => ClockReport { now_ms, steady_since_ms: since.get(), is_doubted: false },
            Standing::Doubted => ClockReport { now_ms, steady_since_ms: 0, is_doubted: true },
        }
    }

    /// Ends the question to `broker`, with its answer if there was one.
    pub(super) fn answered(&self, broker: BrokerId, answer: Option<ClockReport>) {
        self.step(|clocks| clocks.answered(broker, answer.and_then(parse), Instant::now()));
    }
}

fn parse(ClockReport { now_ms, steady_since_ms, is_doubted }: ClockReport) -> Option<Report> {
    let standing = if is_doubted { Standing::Doubted } else { Standing::SteadySince(Timestamp::new(steady_since_ms)) };
    Some(Report { wall: Timestamp::new(now_ms?), standing })
}
