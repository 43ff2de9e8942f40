//! Settings of parcels, which carry batches between zones: the one of a topic, and the times of the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_protocol::{Error, ErrorCode};

use super::archive::Interval;
use super::units::show_duration;

/// Topic setting that says how batches reach the replicas in other racks: [`DIRECT`] or [`BUCKET`].
pub const REPLICATION: &str = "flowstone.replication";
pub const DIRECT: &str = "direct";
pub const BUCKET: &str = "bucket";

pub(super) const GATHER: Interval = Interval {
    name: "parcels.gather",
    default: "250ms",
    doc: "How long a broker gathers the batches of topics with `flowstone.replication=bucket` into one parcel.",
    min: Duration::from_millis(1),
};
pub(super) const DEADLINE: Interval = Interval {
    name: "parcels.deadline",
    default: "1s",
    doc: "Time after a parcel's first batch at which its batches stop waiting for the bucket, and go directly.",
    min: Duration::from_millis(2),
};
pub(super) const SWEEP_INTERVAL: Interval = Interval {
    name: "parcels.sweep_interval",
    default: "5m",
    doc: "Time between two sweeps, which delete the parcels that crashes and late puts have left in the bucket.",
    min: Duration::from_secs(1),
};
pub(super) static INTERVALS: [Interval; 3] = [GATHER, DEADLINE, SWEEP_INTERVAL];
/// Longest `parcels.deadline`.
const DEADLINE_MAX: Duration = Duration::from_secs(60);

/// The cluster's settings `parcels.*`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParcelTimes {
    pub gather: Duration,
    pub deadline: Duration,
    pub sweep_interval: Duration,
}

impl ParcelTimes {
    /// Checks the times against each other.
    ///
    /// # Errors
    /// `INVALID_CONFIG` if the deadline is too long, or too short for the time of gathering.
    pub fn check(&self) -> Result<(), Error> {
        let (gather, deadline) = (show_duration(self.gather), show_duration(self.deadline));
        let text = if self.deadline > DEADLINE_MAX {
            format!("cluster config parcels.deadline = `{deadline}`: must be at most {}", show_duration(DEADLINE_MAX))
        } else if self.deadline < self.gather * 2 {
            format!(
                "parcels.deadline ({deadline}) must be at least twice parcels.gather ({gather}), to leave time for a \
                 put and a get; set both in one command"
            )
        } else {
            return Ok(());
        };
        Err(Error::new(ErrorCode::InvalidConfig, text))
    }
}

/// Returns the cluster's setting of parcels with this name.
pub fn interval(name: &str) -> Option<&'static Interval> {
    INTERVALS.iter().find(|interval| interval.name == name)
}

/// Returns whether a topic with these settings of its own asks for parcels.
pub fn uses_parcels(overrides: &BTreeMap<String, String>) -> bool {
    overrides.get(REPLICATION).is_some_and(|value| value == BUCKET)
}

/// Returns the error for `flowstone.replication` among the defaults of all topics.
pub(super) fn as_default() -> Error {
    let text = format!(
        "`{REPLICATION}` cannot be a default of all topics, because `{BUCKET}` delays each write by some hundred \
         milliseconds; set it for each topic that can wait"
    );
    Error::new(ErrorCode::InvalidConfig, text)
}
