//! A broker's part: it copies, measures, reports, and returns leaderships to preferred leaders.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use flowstone_autopilot::{PartitionReport, Report};
use flowstone_coordination::metadata::group_goal::GroupGoal;
use flowstone_protocol::{ReplicaId, TopicPartition};
use flowstone_replication::{GroupStatus, Role};

use super::state::GIB;
use crate::World;
use crate::groups::DRIVE_EVERY;
use crate::network::Node;

/// Time after which a broker gives up a report. It is below [`DRIVE_EVERY`], so reports arrive in order.
const REPORT_TIMEOUT: Duration = Duration::from_millis(200);

impl World {
    /// Advances the copies of a broker, and sends its disk's figures and its report to the controller.
    pub(crate) fn measure(&mut self, broker: usize, is_registered: bool) {
        let Some(plan) = self.plan.autopilot.as_ref().filter(|_| !self.piloting.is_over) else { return };
        let (noise, lost_permille) = (plan.noise_percent, plan.lost_reports_permille);
        let scale = plan.small_mean_load.map_or(1.0, |mean| self.piloting.scale_for(mean));
        let step_bytes = plan.copy_gib_per_second * GIB * DRIVE_EVERY.as_millis() as u64 / 1_000;
        let copies = self.copy(broker, step_bytes);
        let Some(to) = self.leader_of(self.metadata()).filter(|_| is_registered) else { return };
        let Some(at) = self.way(Node::Broker(broker), to).filter(|at| *at < self.now + REPORT_TIMEOUT) else { return };

        let (it, piloting) = (&self.brokers[broker], &mut self.piloting);
        let mut led = BTreeMap::new();
        for (&tp, weight) in &piloting.weights {
            if it.handle(tp).is_some_and(|handle| handle.status().role == Role::Leader) {
                let percent = 100 - noise + piloting.random.below(2 * noise + 1);
                let leader_load = (f64::from(weight.leader_load) * scale * percent as f64 / 100.0) as u32;
                led.insert(
                    tp,
                    PartitionReport { tp, bytes: weight.bytes, leader_load, follower_load: leader_load / 2 },
                );
            }
        }
        let accepted = it.running.as_ref().and_then(|running| running.reported.as_ref());
        let is_news = |row: &PartitionReport| accepted.is_none_or(|accepted| accepted.get(&row.tp) != Some(row));
        let partitions = led.values().copied().filter(is_news).collect();
        let machine = &piloting.machines[broker];
        let report = Report { cores: machine.cores, is_complete: accepted.is_none(), partitions, copies };
        let is_lost = !self.is_healing && piloting.random.permille(lost_permille);
        self.counts.autopilot_reports_lost += u64::from(is_lost);

        let (disk, life) = (machine.disk.clone(), it.life);
        self.later(at - self.now, move |world| {
            let Some(is_accepted) = world.on_report(to, broker, disk, (!is_lost).then_some(report)) else { return };
            let it = &mut world.brokers[broker];
            if let Some(running) = it.running.as_mut().filter(|_| it.life == life) {
                running.reported = is_accepted.then_some(led);
            }
        });
    }

    /// Updates the replicas on a broker's disk, and adds up to `step_bytes` to each one that is being copied. Returns
    /// the bytes of those. Any other new replica has its whole size at once.
    fn copy(&mut self, broker: usize, step_bytes: u64) -> Vec<(TopicPartition, u64)> {
        let (directory, mut copies) = (self.brokers[broker].directory_id(), Vec::new());
        for group in 0..self.metadata() {
            let it = &self.groups[group];
            let (tp, size) = (it.tp, self.piloting.bytes_of(it.tp));
            let Some(replica) = it.places().find(|place| place.directory == directory).map(|place| place.replica)
            else {
                self.piloting.machines[broker].disk.replicas.remove(&tp);
                continue;
            };
            let disk = &self.piloting.machines[broker].disk;
            let had = disk.replicas.get(&tp).filter(|(held, _)| *held == replica).map_or(0, |(_, bytes)| *bytes);
            let bytes = if self.is_joining(tp, replica) {
                let reaches = |leader| !self.network.is_cut(Node::Broker(leader), Node::Broker(broker));
                let flows = self.leader_of(group).is_some_and(reaches) && !self.is_stuck(group, replica);
                let bytes = size.min(had + if flows { step_bytes.min(disk.free_bytes()) } else { 0 });
                copies.push((tp, bytes));
                bytes
            } else if it.leaving.iter().any(|place| place.replica == replica) {
                had
            } else {
                size
            };
            self.piloting.machines[broker].disk.replicas.insert(tp, (replica, bytes));
        }
        copies
    }

    fn is_joining(&self, tp: TopicPartition, replica: ReplicaId) -> bool {
        let entry = self.piloting.table.as_ref().and_then(|table| table.partition(tp));
        entry.is_some_and(|entry| entry.joining().any(|place| place.replica == replica))
    }

    /// A copy is stuck only while its move can be given up.
    fn is_stuck(&self, group: usize, replica: ReplicaId) -> bool {
        self.piloting.stuck == Some(replica) && !self.groups[group].may_remove
    }

    /// Returns whether a new replica must wait for its vote, because its made-up bytes have not all arrived.
    pub(crate) fn is_still_copied(&self, group: usize, replica: ReplicaId) -> bool {
        let tp = self.groups[group].tp;
        let whole = (replica, self.piloting.bytes_of(tp));
        let is_whole = self.piloting.machines.iter().any(|machine| machine.disk.replicas.get(&tp) == Some(&whole));
        let waits = self.is_stuck(group, replica) || (whole.1 > 0 && !is_whole);
        waits && self.is_joining(tp, replica) && !self.piloting.is_over
    }

    /// Transfers a partition's leadership from `broker` to the preferred leader, if that one can take it.
    pub(crate) fn return_leadership(&mut self, broker: usize, group: usize, status: &GroupStatus) {
        let tp = self.groups[group].tp;
        if !self.piloting.weights.contains_key(&tp) || self.piloting.is_over {
            return;
        }
        let Some(view) = self.brokers[broker].running.as_ref().and_then(|running| running.view.as_ref()) else {
            return;
        };
        let successor = view.published().with(|table| {
            let unfit: HashSet<_> = table.autopilot().maintained.keys().copied().collect();
            GroupGoal::of(table, tp, table.partition(tp)?).preferred_successor(status, &unfit)
        });
        // A real broker waits until the replica has been in sync for a while.
        if let Some((_, replica)) = successor.filter(|_| self.piloting.random.one_in(3)) {
            self.transfer_to(group, broker, Some(replica));
        }
    }
}
