//! Runs with mirrors and a key index: their common settings, and their end. `mirror` and `index` have the rest.

use std::time::Duration;

use flowstone_basics::random::Random;

use crate::World;
use crate::archive::plan::ArchivePlan;
use crate::index::plan::IndexPlan;
use crate::mirror::plan::MirrorPlan;
use crate::plan::{Fault, Plan};

/// Time in which each step of the ending must succeed.
const STEP_MAX: Duration = Duration::from_secs(30);

impl Plan {
    /// Derives random settings from a seed, for a short run with mirrors, a key index, or both.
    pub fn with_features(seed: u64, has_mirror: bool, has_index: bool) -> Self {
        let (mut plan, mut random) = (Self::plain(seed), Random::for_purpose(seed, 42));
        if has_mirror && random.one_in(2) {
            plan.coordinate();
            (plan.transactional_ids, plan.members) = (1, 1);
        } else if has_mirror && random.one_in(5) {
            // Most other faults would leave the cluster too damaged for this one.
            plan.faults = vec![Fault::LoseRecords, Fault::LoseRecords, Fault::Transfer, Fault::Trim, Fault::CutClients];
        }
        (plan.groups, plan.plain_groups) = (if has_mirror && random.one_in(4) { 2 } else { 1 }, 0);
        (plan.upgrades, plan.feature_level, plan.relaxed, plan.keyed) =
            (false, flowstone_basics::levels::NEWEST, false, false);
        (plan.brokers, plan.replicas) = ([3, 3, 3, 4][random.index(4)], 3);
        (plan.producers, plan.readers) = (usize::from(has_mirror), 0);
        plan.produce_gap = Duration::from_millis(if plan.transactional_ids > 0 { 600 } else { 250 });
        plan.faulty_for = Duration::from_secs(3 + random.below(3));
        plan.fault_gap = Duration::from_millis([300, 600, 1_500][random.index(3)]);
        plan.segment_bytes = [1 << 10, 2 << 10, 6 << 10][random.index(3)];
        plan.keeps_for = plan.keeps_for.map(|_| Duration::from_secs(1));
        if random.one_in(6) {
            plan.archive = Some(ArchivePlan::without_backups(&mut random));
            plan.faults.retain(|fault| !matches!(fault, Fault::LoseMajority | Fault::LoseRecords));
            plan.faults.extend([Fault::StoreDown, Fault::StoreSlow]);
        }
        if has_index {
            let more = plan.faults.len() / 3;
            plan.faults.extend((0..more).map(|_| Fault::OF_INDEX[random.index(Fault::OF_INDEX.len())]));
        }
        plan.mirror = has_mirror.then(|| MirrorPlan::drawn(&mut Random::for_purpose(seed, 43)));
        if plan.faults.contains(&Fault::LoseRecords) && random.one_in(2) {
            plan.return_from_copy();
        }
        plan.index = has_index.then(|| IndexPlan::drawn(&mut Random::for_purpose(seed, 44)));
        plan
    }

    /// Lets a mirror's source that loses records return as from a copy, and gives it the time to write on.
    pub fn return_from_copy(&mut self) {
        if let Some(mirror) = &mut self.mirror {
            (mirror.returns_from_copy, self.faulty_for) = (true, Duration::from_secs(8));
        }
    }
}

impl World {
    /// Waits for the clients, lets the mirrors catch up, and judges mirrors, indexes and the queue. The faults must have ended.
    pub(crate) fn finish_features(&mut self) {
        self.wait_for_callers("the clients of mirrors and keys do not finish");
        if self.plan.mirror.is_some() {
            self.finish_mirrors();
        }
        if self.plan.index.is_some() {
            self.finish_indexes();
        }
        if self.plan.queue.is_some() {
            self.finish_queue();
        }
        if self.plan.erasures.is_some() {
            self.finish_erasures();
        }
        if let Some(plan) = self.plan.combined {
            self.finish_combined(plan);
        }
    }

    /// Waits for the clients that must finish. Fails the run with `what` if they do not.
    pub(crate) fn wait_for_callers(&mut self, what: &str) {
        if !self.run_until(self.now + STEP_MAX, |world| world.callers.unfinished == 0) {
            // A wrong record says more than the wait that it causes.
            self.judge_mirrors();
            self.fail(&format!("stuck: {what}; the last problem: {}", self.mirroring.problem));
        }
    }
}
