//! Runs in which the main topic's batches cross racks in parcels. The real `Sender`, `Loader` and `Lines` stand between
//! the usual clients and the real replicas, so the usual checks show whether a record is lost, changed or out of order.
//!
//! ```text
//!   client --> writer --put--> bucket --get--> loads
//!                 `--> replica --> link --reference--> link --> replica
//! ```
//!
//! This module has the course of a run. `process` has a broker's timer, and `faults` the faults that only parcels have.

mod bucket;
mod faults;
mod link;
mod loads;
pub(crate) mod plan;
mod process;
pub(crate) mod state;
mod writer;

use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_parcels::{Answer, Status, Sweep};

use self::plan::{ParcelPlan, SCARCE_MEMORY};
use self::state::Carrier;
use crate::World;
use crate::network::Weather;
use crate::plan::{Fault, Plan};

/// Time in which each step of a run must succeed.
const STEP_MAX: Duration = Duration::from_secs(60);

/// The faults of the cluster. Those that leave it working come more often, since a cluster that is down has no parcels.
const CLUSTER_FAULTS: [Fault; 15] = [
    Fault::Transfer,
    Fault::Transfer,
    Fault::Transfer,
    Fault::Move,
    Fault::Move,
    Fault::CancelMove,
    Fault::Kill,
    Fault::PowerOff,
    Fault::CrashSoon,
    Fault::Stop,
    Fault::Pause,
    Fault::CutLeader,
    Fault::CutOneWay,
    Fault::CrashVoter,
    Fault::Wipe,
];

impl Plan {
    /// Derives random settings from a seed, for a run with parcels.
    pub fn with_parcels(seed: u64) -> Self {
        let (plain, mut random) = (Self::plain(seed), Random::for_purpose(seed, 230));
        Self {
            brokers: random.one_of(&[3, 4, 4]),
            groups: random.one_of(&[1, 2]),
            producers: 1,
            readers: 1,
            produce_gap: Duration::from_millis(random.one_of(&[100, 200])),
            faulty_for: random.millis(1_500, 3_000),
            fault_gap: Duration::from_millis(random.one_of(&[200, 400])),
            faults: [&CLUSTER_FAULTS[..], &Fault::OF_PARCELS].concat(),
            weather: plain.weather,
            clock_drift: plain.clock_drift,
            journal_bytes: plain.journal_bytes,
            transactional_ids: usize::from(random.one_in(6)),
            parcels: Some(ParcelPlan::drawn(&mut random)),
            ..Self::calm(seed)
        }
    }
}

impl World {
    /// Waits until parcels are at work, causes faults until one has hit a parcel, and lets the producers write on.
    pub(crate) fn play_parcels(&mut self, plan: ParcelPlan) {
        self.sweep_parcels(Sweep::new(self.plan.cluster()));
        // Bad weather begins with the other faults. If it loses a tenth of the messages, an idempotent producer may
        // store only 20 batches a minute. No parcel pays at that rate, and its repeated batches need no reference.
        self.network.weather = Weather::CALM;
        self.expect_of_parcels("no reference is used", |world| world.counts.parcel_references > 0);
        self.network.weather = self.plan.weather;
        if self.plan.faults.is_empty() {
            return self.run_for(self.plan.faulty_for);
        }
        let mishaps = self.parcel_mishaps();
        self.parcels.is_hostile = true;
        self.on_fault();
        self.run_for(self.plan.faulty_for);
        self.heal();
        self.stops_sending = false;
        // The faults may have kept the cluster down. So the bucket stays hostile until it has met a parcel.
        self.expect_of_parcels("no mishap hits a parcel", |world| world.parcel_mishaps() > mishaps);

        self.parcels.is_hostile = false;
        self.parcels.bucket.slow_until = Duration::ZERO;
        self.parcels.bucket.away_until = if plan.loses_bucket { Duration::MAX } else { Duration::ZERO };
        let before = self.counts;
        if plan.loses_bucket {
            // More than the producers can have under way.
            let wanted = before.acknowledged + 6 * self.plan.groups as u64;
            self.expect_of_parcels("no writes without the bucket", |world| world.counts.acknowledged >= wanted);
            self.counts.parcel_ends_without_bucket += 1;
        } else {
            // Scarce memory is no fault that ends. A loader may then be left out again and again.
            let is_excused = |answer| answer == Answer::Full && plan.settings.memory_bytes == SCARCE_MEMORY;
            let is_well = |it: Status| !it.is_bucket_away && it.absent_loaders.iter().all(|(_, why)| is_excused(*why));
            self.expect_of_parcels("parcels do not return with the bucket", |world| {
                world.counts.parcel_references > before.parcel_references
                    && world.parcels.carriers.values().all(|it| is_well(it.sender.status()))
            });
            self.counts.parcel_ends_with_bucket += 1;
        }
    }

    /// Checks that parcels leave nothing behind. The clients must have finished.
    pub(crate) fn finish_parcels(&mut self, plan: ParcelPlan) {
        self.expect_of_parcels("a batch, memory or a timer is left", |world| {
            world.parcels.carriers.values().all(Carrier::is_idle)
        });
        self.expect_of_parcels("a parcel stays in the bucket", |world| {
            plan.loses_bucket || world.parcels.bucket.objects.is_empty()
        });
    }

    /// Returns how often a fault has hit a parcel with batches, or a batch that waited for one.
    fn parcel_mishaps(&self) -> u64 {
        let it = &self.counts;
        it.parcel_puts_failed
            + it.parcel_gets_missing
            + it.parcel_gets_damaged
            + it.parcel_references_lost
            + it.parcel_crashes
            + it.parcel_batches_deposed
            + it.parcel_batches_withdrawn
    }

    fn expect_of_parcels(&mut self, otherwise: &str, is_so: impl Fn(&Self) -> bool) {
        if !self.run_until(self.now + STEP_MAX, is_so) {
            let describe = |(broker, it): (&usize, &Carrier<_>)| {
                let (status, loaded) = (it.sender.status(), it.loader.memory_bytes());
                format!("broker {}: {status:?}, {} in lines, {loaded} bytes loaded", broker + 1, it.waiting())
            };
            let carriers: Vec<_> = self.parcels.carriers.iter().map(describe).collect();
            self.fail(&format!("parcels: {otherwise}, after {STEP_MAX:?}:\n{}", carriers.join("\n")));
        }
    }
}
