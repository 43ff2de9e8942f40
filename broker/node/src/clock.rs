//! The wall clock of the broker, and the times that it uses in place of that clock.

use std::sync::Arc;
use std::time::Instant;

use flowstone_protocol::Timestamp;
use flowstone_replication::{AgreedClock, Times};

pub use flowstone_broker_config::now;

/// The times that follow from the comparison of all brokers' clocks. Whatever is deleted for its age must get its
/// timestamp and its age from here, and not from [`now`]. The default one follows the machine's clock.
#[derive(Clone, Debug, Default)]
pub struct ClusterClock(pub Arc<AgreedClock>);

impl ClusterClock {
    /// Returns the clock of a starting broker, by which nothing expires until the clocks are compared.
    pub fn undecided() -> Self {
        Self(Arc::new(AgreedClock::undecided()))
    }

    pub fn times(&self) -> Times {
        self.times_at(Instant::now())
    }

    /// Like [`Self::times`], for a caller that has just read the monotonic clock.
    pub(crate) fn times_at(&self, moment: Instant) -> Times {
        self.0.read(moment, now())
    }

    /// Returns the time to write into new data.
    pub fn stamp(&self) -> Timestamp {
        self.times().stamp
    }

    /// Returns the time by which data is deleted for its age; `None` while nothing may be.
    pub fn earliest(&self) -> Option<Timestamp> {
        self.times().earliest()
    }

    /// Like [`Self::earliest`], but returns a time at which nothing is old in place of `None`.
    pub fn earliest_or_never(&self) -> Timestamp {
        self.earliest().unwrap_or(Timestamp::NONE)
    }
}
