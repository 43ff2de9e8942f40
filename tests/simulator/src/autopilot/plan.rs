//! Settings of a run with the autopilot.

use std::time::Duration;

/// Settings of the autopilot, and of the machines that it balances.
#[derive(Debug, Clone)]
pub struct AutopilotPlan {
    /// Number of brokers that start when the run begins. The others may join later.
    pub first_brokers: usize,
    /// Number of partitions without clients.
    pub idle_partitions: usize,
    /// Number of racks; 0 for brokers without racks.
    pub racks: usize,
    /// The setting `autopilot.window`.
    pub window: Duration,
    /// The setting `autopilot.dead_after`.
    pub dead_after: Duration,
    /// The setting `autopilot.disk_max`.
    pub disk_max_percent: u8,
    /// Share of a usual disk that is used if the first brokers store equal amounts.
    pub disk_used_percent: u64,
    /// Whether some brokers have more cores, or disks of another size.
    pub has_unequal_machines: bool,
    /// Whether partitions have sizes and loads. If not, the autopilot evens out counts.
    pub has_weights: bool,
    /// Largest distance of a measured load from the true one.
    pub noise_percent: u64,
    /// Speed of one copy. Partitions have 1 to 8 GiB.
    pub copy_gib_per_second: u64,
    /// Share of the brokers' reports, in thousandths, that are lost although their heartbeats arrive.
    pub lost_reports_permille: u64,
    /// Whether the first copy that the autopilot begins never makes progress.
    pub has_stuck_copy: bool,
    /// Mean load of a live broker, if the loads lie around the floor below which the autopilot ignores them.
    pub small_mean_load: Option<u32>,
}
