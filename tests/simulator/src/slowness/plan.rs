//! The faults that hit all brokers at once, and the settings of a run that plays one of them.

use std::time::Duration;

/// How long a client waits for an answer in these runs. It is the default of Kafka's clients.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// The longest flush at which a cluster must still elect leaders and take writes, in milliseconds.
pub(crate) const FLUSH_MILLIS_MAX: u64 = 3_000;
/// The longest round trip between brokers at which it must do so.
pub(crate) const ROUND_TRIP_MILLIS_MAX: u64 = 1_000;

/// A fault of all brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommonFault {
    /// Every flush takes this time, also after a broker's restart.
    SlowDisks(Duration),
    /// Every round trip between two brokers takes this much longer.
    SlowLinks(Duration),
    /// Every disk has less free space than a broker needs for writes.
    FullDisks,
    /// Every process stands still, as when the host of virtual machines is suspended.
    Pause,
}

/// The brokers that crash while the cluster is slow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// The leader of the first partition. It stays down until the others have made progress.
    Leader,
    /// The controller, which stays down as well.
    Controller,
    /// All brokers. They start again at once.
    All,
}

/// Settings of a run in which one fault hits all brokers.
#[derive(Debug, Clone, Copy)]
pub struct SlownessPlan {
    /// The fault.
    pub fault: CommonFault,
    /// The brokers that crash during the fault, if it is one of slowness.
    pub victim: Victim,
    /// Whether they lose power, so that no connection is reset.
    pub cuts_power: bool,
}
