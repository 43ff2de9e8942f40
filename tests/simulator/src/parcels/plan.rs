//! Settings of a run with parcels.

use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_parcels::Settings;

/// A memory for parcels that the load of a run can use up.
pub(crate) const SCARCE_MEMORY: usize = 8 << 10;

/// Settings of a run whose main topic has `flowstone.replication=bucket`.
#[derive(Debug, Clone, Copy)]
pub struct ParcelPlan {
    /// The settings of all brokers. Sizes and times are small, so that a short run has many parcels.
    pub settings: Settings,
    /// Longest time of a request to a healthy bucket.
    pub latency_max: Duration,
    /// Chance of a mishap for each request to the bucket and each load, in thousandths.
    pub mishaps_permille: u64,
    /// Whether the bucket is away for good when all other faults end.
    pub loses_bucket: bool,
}

impl ParcelPlan {
    pub(crate) fn drawn(random: &mut Random) -> Self {
        let settings = Settings {
            gather: Duration::from_millis(random.one_of(&[20, 60])),
            deadline: Duration::from_millis(random.one_of(&[250, 400])),
            memory_bytes: random.one_of(&[SCARCE_MEMORY, 1 << 20, 1 << 20]),
            parcel_bytes_max: random.one_of(&[1 << 10, 64 << 10]),
            put_bytes: random.one_of(&[40, 40, 200]),
            get_bytes: 10,
            probe_interval: Duration::from_millis(100),
            keep: Duration::from_millis(random.one_of(&[300, 1_000])),
        };
        Self {
            settings,
            latency_max: Duration::from_millis(random.one_of(&[5, 40])),
            mishaps_permille: random.one_of(&[30, 100, 300]),
            loses_bucket: random.one_in(2),
        }
    }
}
