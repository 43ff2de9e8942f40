//! The end of a run with the autopilot: moves must end, and leave no work that could be done.

use std::collections::BTreeSet;
use std::time::Duration;

use super::plan::AutopilotPlan;
use crate::World;
use crate::groups::DRIVE_EVERY;
use crate::groups::group::Group;
use crate::names::broker_id;

/// Time after the faults in which the cluster must come to rest.
const AT_REST_WITHIN: Duration = Duration::from_secs(90);
/// Percentage points below `autopilot.disk_max` up to which a disk surely takes replicas.
const DISK_MARGIN: u8 = 6;

impl World {
    /// Waits until nothing has moved for two windows, although the loads still have their noise, and no work is left.
    pub(crate) fn finish_autopilot(&mut self) {
        let Some(plan) = self.plan.autopilot.clone() else { return };
        let (until, rest) = (self.now + AT_REST_WITHIN, 2 * plan.window + DRIVE_EVERY);
        self.piloting.busy_at = self.now;
        while self.broken().is_none() {
            self.run_for(DRIVE_EVERY);
            let is_known = |broker: usize| self.piloting.is_alive(broker) != self.brokers[broker].is_away;
            if !(0..self.brokers.len()).all(is_known) || self.groups.iter().any(|group| !group.leaving.is_empty()) {
                self.piloting.busy_at = self.now;
            }
            let left = if self.now < self.piloting.busy_at + rest {
                "moves do not end".to_owned()
            } else if let Some(work) = self.groups.iter().find_map(|group| self.work_left(&plan, group)) {
                work
            } else if self.groups.iter().any(|group| self.has_lost_replica(group)) {
                self.counts.autopilot_heals_without_space += 1;
                self.piloting.machines.iter_mut().for_each(|machine| machine.disk.total_bytes *= 2);
                continue;
            } else {
                break;
            };
            if self.now >= until {
                let groups: Vec<_> = (0..self.groups.len()).map(|group| self.describe(group)).collect();
                let (machines, groups) = (format!("{:?}", self.piloting.machines), groups.join("\n"));
                self.fail(&format!("autopilot: stuck: {left}\n{machines}\n{groups}"));
            }
        }
        self.piloting.is_over = true;
    }

    fn has_lost_replica(&self, group: &Group) -> bool {
        group.wanted.iter().any(|place| self.piloting.machines[place.broker].is_lost)
    }

    /// Returns a move of this partition that is needed and possible.
    fn work_left(&self, plan: &AutopilotPlan, group: &Group) -> Option<String> {
        let (tp, machines) = (group.tp, &self.piloting.machines);
        let entry = self.piloting.table.as_ref()?.partition(tp)?;
        let bytes = self.piloting.bytes_of(tp);
        let present = || (0..machines.len()).filter(|broker| !self.brokers[*broker].is_away);
        let takes = |broker: &usize| {
            machines[*broker].disk.stays_within(plan.disk_max_percent - DISK_MARGIN, bytes)
                && group.wanted.iter().all(|place| place.broker != *broker)
        };
        let racks: BTreeSet<&str> = group.wanted.iter().map(|place| &*machines[place.broker].rack).collect();
        let all_racks: BTreeSet<&str> = present().map(|broker| &*machines[broker].rack).collect();
        present().filter(takes).find_map(|target| {
            let rack = &*machines[target].rack;
            let relieves = |broker: usize| {
                let source = &machines[broker];
                !source.disk.stays_within(plan.disk_max_percent + 1, 0)
                    && (source.rack == rack || !racks.contains(rack))
            };
            let why = if self.has_lost_replica(group) {
                "has a replica on a lost broker"
            } else if entry.is_pinned() {
                return None;
            } else if bytes > 0 && group.wanted.iter().any(|place| relieves(place.broker)) {
                "is on a disk that is too full"
            } else if racks.len() < 3 && all_racks.len() >= 3 && !racks.contains(rack) {
                "has its majority in one rack"
            } else {
                return None;
            };
            Some(format!("{tp} {why}, and broker {} could take it", broker_id(target)))
        })
    }
}
