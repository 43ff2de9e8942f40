//! Runs the real procedures of the archive in the simulated cluster, and judges them.
//!
//! | module | job |
//! |---|---|
//! | `plan` | settings of a run with an archive |
//! | `cluster`, `store` | the surroundings of the procedures: calls between brokers, the object store |
//! | `archiver`, `services` | starts the procedures on a broker; what they share |
//! | `operator`, `writers` | what people and further clients do meanwhile |
//! | `needed` | invariant: every object of a catalog, a kept backup or a hold exists |
//! | `losses` | objects that vanish or are damaged, and the invariants that hold once a loss is known |
//! | `ledger`, `contents`, `judge` | what was committed, what a backup has, and the comparison of the two |
//! | `ending` | restores a backup into another cluster, deletes all topics, and expects an empty store |
//! | `scenario` | building blocks for tests that need their steps in one order |

pub(crate) mod archiver;
mod cluster;
mod contents;
mod ending;
pub(crate) mod judge;
mod ledger;
mod losses;
mod needed;
mod operator;
pub(crate) mod plan;
mod scenario;
mod services;
mod store;
mod writers;

use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::backup::Loaded;
use flowstone_archive::names;
use flowstone_basics::levels::{NEWEST, OLDEST_SERVED};
use flowstone_basics::random::{Random, mix};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_storage::ArchivedObject;

use self::ledger::Ledger;
pub use self::losses::Loss;
use self::losses::Lost;
use self::needed::Needed;
use self::plan::{ArchivePlan, LOCAL_LIMITS};
pub use self::scenario::Begun;
use self::scenario::Stalls;
use self::store::{Files, SimStore};
use self::writers::Aborter;
use crate::names::Kind;
use crate::plan::{Fault, Plan};

/// The state of a run's archive outside the brokers.
pub(crate) struct Archive {
    store: SimStore,
    needed: Needed,
    lost: Lost,
    pub(crate) ledger: Ledger,
    /// The newest committed metadata.
    pub(crate) table: Option<MetadataTable>,
    /// Every backup that was ever offered for a restore.
    offered: Vec<Loaded>,
    /// The store as it was when the faults ended, if the run restores from that state.
    at_disaster: Option<Files>,
    aborter: Aborter,
    stalls: Stalls,
}

impl Archive {
    pub(crate) fn new(plan: &Plan) -> Self {
        Self {
            store: SimStore::new(plan),
            needed: Needed::default(),
            lost: Lost::default(),
            ledger: Ledger::default(),
            table: None,
            offered: Vec::new(),
            at_disaster: None,
            aborter: Aborter::default(),
            stalls: Stalls::default(),
        }
    }

    /// Returns the file of an object, unless it is deleted.
    pub(crate) fn object(&self, object: &ArchivedObject) -> Option<Bytes> {
        self.store.files.read(&names::object(&object.name)).ok()
    }
}

impl Plan {
    /// Derives random settings from a seed, for a short run with an archive.
    pub fn archived(seed: u64) -> Self {
        let (mut plan, mut random) = (Self::plain(seed), Random::for_purpose(seed, 22));
        plan.upgrades = random.one_in(6);
        plan.feature_level = if plan.upgrades { OLDEST_SERVED } else { NEWEST };
        // Most runs test one kind of data, so that they are short.
        (plan.groups, plan.plain_groups) = (1, 0);
        if random.one_in(3) {
            plan.coordinate();
            (plan.groups, plan.plain_groups, plan.relaxed) = (1 + random.index(2), 0, false);
            (plan.transactional_ids, plan.members) = (1, plan.members.min(1));
        }
        plan.keyed = random.one_in(if plan.transactional_ids > 0 { 8 } else { 2 });
        plan.brokers = [3, 3, 4][random.index(3)];
        (plan.replicas, plan.producers, plan.readers) = (3, 1, 1);
        plan.produce_gap = Duration::from_millis(if plan.keyed || plan.transactional_ids > 0 { 600 } else { 250 });
        plan.faulty_for = Duration::from_secs(5 + random.below(4));
        plan.fault_gap = Duration::from_millis([300, 700, 1_500][random.index(3)]);
        plan.segment_bytes = [1 << 10, 2 << 10, 6 << 10][random.index(3)];
        plan.keeps_for = plan.keeps_for.map(|_| Duration::from_secs(2));
        // A replica that has forgotten aborts offloads later, which could hide a mistake about tombstones.
        let has_aborts = !Random::for_purpose(seed, 24).one_in(3);
        let has_retries = Random::for_purpose(seed, 26).one_in(2);
        plan.archive = Some(ArchivePlan { has_aborts, has_retries, ..ArchivePlan::drawn(&mut random) });
        // About half of the faults are those of the archive.
        let more = plan.faults.len();
        plan.faults.extend((0..more).map(|_| Fault::OF_ARCHIVE[random.index(Fault::OF_ARCHIVE.len())]));
        plan.faults.retain(|fault| *fault != Fault::LoseObject);
        if Random::for_purpose(seed, 25).one_in(3) {
            // A forced recovery that can use no backup may continue with a catalog whose objects are swept.
            plan.faults.retain(|fault| *fault != Fault::LoseMajority);
            plan.faults.extend(std::iter::repeat_n(Fault::LoseObject, more));
        }
        plan
    }

    /// Returns the settings of the cluster, of another size, into which this run restores a backup.
    pub(crate) fn of_restored(&self) -> Self {
        let mut random = Random::for_purpose(self.seed, 23);
        let brokers = [1, 2, 2, 7 - self.brokers.min(4)][random.index(4)];
        let faults = [Fault::Kill, Fault::PowerOff, Fault::CrashSoon, Fault::CutLeader, Fault::StoreDown];
        let archive = |plan: &ArchivePlan| ArchivePlan { is_restored: true, extra_sweeps_within: None, ..plan.clone() };
        Self {
            brokers,
            groups: self.groups,
            plain_groups: self.plain_groups,
            transactional_ids: self.transactional_ids,
            members: self.members,
            keyed: self.keyed,
            faults: if random.one_in(3) { faults.to_vec() } else { Vec::new() },
            archive: self.archive.as_ref().map(archive),
            prints: self.prints,
            ..Self::calm(mix(self.seed) | 1 << 63)
        }
    }

    /// Returns the settings with which the operator creates a topic.
    pub(crate) fn topic_settings(&self, kind: Kind) -> &'static [(&'static str, &'static str)] {
        let mut random = Random::for_purpose(self.seed, 30 + kind as u64);
        if self.archive.as_ref().is_some_and(|plan| plan.has_local_limits) {
            LOCAL_LIMITS[random.index(LOCAL_LIMITS.len())]
        } else {
            &[]
        }
    }
}
