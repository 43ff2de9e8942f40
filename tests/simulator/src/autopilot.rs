//! Runs the real autopilot on the controller, and judges what it does.
//!
//! Its moves are real, but sizes and loads are made up: a partition of a few KiB stands for some GiB. A new replica gets
//! its vote only when that larger copy would be complete.
//!
//! | module | job |
//! |---|---|
//! | `plan` | the settings of a run |
//! | `state` | the true sizes, loads and disks |
//! | `machines` | a broker's part: copies and reports |
//! | `pilot` | the controller's part: takes reports, and carries actions out |
//! | `operator` | the faults, and the person who pins, pauses and maintains |
//! | `judge` | the rules for each action |
//! | `ending` | what must be true once the faults have ended |

mod ending;
mod judge;
mod machines;
mod operator;
pub(crate) mod pilot;
pub(crate) mod plan;
mod state;

use std::time::Duration;

use flowstone_basics::random::Random;

use self::plan::AutopilotPlan;
use crate::plan::{Fault, Plan};

pub(crate) use self::state::Piloting;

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
