//! Settings of a run with the autopilot.

use std::time::Duration;

use flowstone_basics::random::Random;

use crate::plan::{Fault, Plan};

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

impl Plan {
    /// Derives random settings from a seed, for a run with the autopilot and with few records.
    pub fn with_autopilot(seed: u64) -> Self {
        let (mut plan, mut random) = (Self::plain(seed), Random::for_purpose(seed, 50));
        let (first_brokers, brokers) = random.one_of(&[(3, 4), (3, 5), (4, 4), (4, 4), (4, 5), (5, 5), (5, 6)]);
        (plan.brokers, plan.replicas, plan.groups, plan.plain_groups) = (brokers, 3, 1, 0);
        (plan.upgrades, plan.feature_level, plan.relaxed, plan.keeps_for) =
            (false, flowstone_basics::levels::NEWEST, false, None);
        (plan.producers, plan.readers, plan.produce_gap) = (1, 0, Duration::from_millis(700));
        plan.checkpoint_entries = plan.checkpoint_entries.max(40);
        plan.faulty_for = Duration::from_secs(9 + random.below(6));
        plan.fault_gap = Duration::from_millis(random.one_of(&[500, 900, 1_500]));
        // About half of the faults are the autopilot's own. The weights favour those that make it act.
        let mut own = Fault::OF_AUTOPILOT.to_vec();
        own.extend([Fault::LoseBroker, Fault::LoseBroker, Fault::Join, Fault::Join, Fault::DeposeController]);
        let more = plan.faults.len();
        plan.faults.extend((0..more).map(|_| random.one_of(&own)));
        plan.autopilot = Some(AutopilotPlan {
            first_brokers,
            idle_partitions: 3 + random.index(4),
            racks: random.one_of(&[0, 0, 2, 3, 3]),
            window: Duration::from_secs(1 + random.below(2)),
            dead_after: Duration::from_secs(1 + random.below(2)),
            disk_max_percent: random.one_of(&[70, 80, 80]),
            disk_used_percent: random.one_of(&[20, 40, 55, 70]),
            has_unequal_machines: random.one_in(2),
            has_weights: !random.one_in(8),
            noise_percent: random.one_of(&[0, 3, 15]),
            copy_gib_per_second: random.one_of(&[2, 6, 20]),
            lost_reports_permille: random.one_of(&[0, 100, 700]),
            has_stuck_copy: random.one_in(12),
            small_mean_load: random.one_in(4).then(|| random.one_of(&[500, 1_000, 1_250, 2_500, 5_000, 5_000, 5_000])),
        });
        plan
    }
}
