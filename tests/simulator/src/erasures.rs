//! Runs in which keys are erased from the main topic, with the real search, plan and passes.
//!
//! | module | job |
//! |---|---|
//! | `clients` | producers, readers, and the operator who erases |
//! | `plan`, `ledger` | the settings; what was written and erased |
//! | `judge` | searches reads, disks and objects for erased records, and reads for missing ones |

mod clients;
mod judge;
pub(crate) mod ledger;
pub(crate) mod plan;

use std::time::Duration;

use flowstone_basics::random::Random;

use self::plan::ErasurePlan;
use crate::World;
use crate::archive::plan::ArchivePlan;
use crate::plan::{Fault, Plan};

/// Time in which all erasures must be done once the faults have ended.
const DONE_WITHIN: Duration = Duration::from_secs(60);

impl Plan {
    /// Derives random settings from a seed, for a short run with erasures.
    pub fn with_erasures(seed: u64) -> Self {
        let (mut plan, mut random) = (Self::with_features(seed, false, false), Random::for_purpose(seed, 70));
        // A forced recovery may lose an erasure.
        plan.faults.retain(|fault| *fault != Fault::LoseMajority);
        if plan.archive.is_none() && random.one_in(4) {
            plan.archive = Some(ArchivePlan::without_backups(&mut random));
            plan.faults.extend([Fault::StoreDown, Fault::StoreSlow]);
        }
        // A log that writes alone does not use the journal.
        plan.groups = 1 + usize::from(plan.journal_bytes > 0 && random.one_in(2));
        plan.erasures = Some(ErasurePlan {
            is_compacted: plan.archive.is_none() && random.one_in(3),
            tombstones_kept: Duration::from_millis(random.one_of(&[0, 1_000, 1_000_000])),
        });
        plan
    }
}

impl World {
    /// Waits until every replica and the archive have done all erasures, and reads each replica once more.
    pub(crate) fn finish_erasures(&mut self) {
        let until = self.now + DONE_WITHIN;
        while let Some(unfinished) = self.inspect_erasures().filter(|_| self.broken().is_none()) {
            if self.now >= until {
                return self.fail(&format!("erasure: stuck: {unfinished}"));
            }
            self.run_for(Duration::from_millis(100));
        }
        self.read_erased_replicas();
        self.wait_for_callers("a replica with erasures cannot be read");
    }
}
