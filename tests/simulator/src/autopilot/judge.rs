//! The rules that each action of the autopilot must keep. They use the true sizes, and no code of the planner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_autopilot::{Action, ActionKind, Mode, Report, Rule};
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::table::{MetadataTable, ReplicaLocation};
use flowstone_protocol::{BrokerId, TopicPartition};

use super::state::{Disk, LOAD_UNIT, Machine, Piloting};
use crate::coordination::METADATA;
use crate::invariants::Held;
use crate::names::broker_index;

/// Error of [`Machine::fenced_for`], which grows in steps.
const DEATH_SLACK: Duration = Duration::from_millis(500);
/// Distances from the mean within which balancing must not begin, and must not go on. Each is a point below the
/// documented one.
const BAND_START: f64 = 0.19;
const BAND_STOP: f64 = 0.09;

/// What has reached one controller. The autopilot cannot be blamed for anything newer.
#[derive(Debug, Default)]
pub(super) struct Told {
    pub(super) disks: BTreeMap<BrokerId, Disk>,
    /// Whether anything has moved in this controller's time.
    pub(super) has_seen_move: bool,
    reporters: BTreeSet<BrokerId>,
    /// The lowest and the highest reported load of each partition's leader. Any mean is between them.
    loads: BTreeMap<TopicPartition, [u32; 2]>,
}

impl Told {
    pub(super) fn note(&mut self, table: &MetadataTable, broker: BrokerId, report: &Report) {
        self.reporters.insert(broker);
        for row in &report.partitions {
            if table.partition(row.tp).is_some_and(|entry| entry.places().any(|place| place.broker == broker)) {
                let [low, high] = self.loads.entry(row.tp).or_insert([row.leader_load; 2]);
                (*low, *high) = (row.leader_load.min(*low), row.leader_load.max(*high));
            }
        }
    }
}

/// Judges the actions of one plan. `table` is the metadata from which it was made.
pub(super) struct Judge<'a> {
    pub(super) table: &'a MetadataTable,
    pub(super) told: &'a Told,
    pub(super) truth: &'a Piloting,
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Held {
    if holds { Ok(()) } else { Err(otherwise()) }
}

impl Judge<'_> {
    /// Judges `action`, which follows the actions `earlier` of the same plan.
    pub(super) fn action(&self, action: &Action, earlier: &[Action]) -> Held {
        if let Some(brake) = self.brake() {
            return Err(format!("brake: {brake}"));
        }
        let entry = self.table.partition(action.tp).ok_or("the partition does not exist")?;
        let from: Vec<BrokerId> = entry.replicas().iter().map(|place| place.broker).collect();
        if matches!(action.kind, ActionKind::Cancel | ActionKind::GiveUp) {
            let is_own = entry.autopilot_rule().is_some() && self.truth.own_moves.contains(&(action.tp, from));
            return ensure(is_own, || "it cancels somebody else's move".to_owned());
        }
        let to = &action.to;
        let added: Vec<BrokerId> = to.iter().copied().filter(|broker| !from.contains(broker)).collect();
        let removed: Vec<BrokerId> = from.iter().copied().filter(|broker| !to.contains(broker)).collect();
        for broker in added.iter().chain(&removed).chain(to.first().filter(|_| action.kind == ActionKind::Lead)) {
            ensure(!self.table.is_maintained(*broker), || format!("brake: broker {broker} is in maintenance"))?;
        }
        self.tolerance(entry, to, &added)?;
        for broker in added.iter().filter(|_| action.tp != METADATA) {
            ensure(self.told.loads.contains_key(&action.tp), || "stale loads: the size is not reported".to_owned())?;
            self.disk_space(action, earlier, *broker, &removed)?;
        }
        match action.rule {
            Rule::Heal => self.deaths(&removed),
            _ if entry.is_pinned() => Err("pinned: the partition must stay".to_owned()),
            Rule::Disks | Rule::Racks => Ok(()),
            Rule::Leaders | Rule::Replicas => self.balancing(),
        }
    }

    /// Returns why nothing may move.
    pub(super) fn brake(&self) -> Option<String> {
        let places = self.table.entries().flat_map(|(_, _, entry)| entry.places());
        let dead: BTreeSet<BrokerId> = places.map(|place| place.broker).filter(|it| self.is_fenced(*it)).collect();
        let versions: BTreeSet<&str> = self.table.brokers().filter(|it| !it.fenced).map(|it| &*it.version).collect();
        if 2 * dead.len() > self.live().count() {
            Some(format!("more than a third of the brokers are dead: {dead:?}"))
        } else if versions.len() > 1 {
            Some(format!("the brokers run the versions {versions:?}"))
        } else {
            let is_off = self.table.autopilot().is_paused || self.table.autopilot_settings().mode != Mode::On;
            is_off.then(|| "the autopilot is paused, or not on".to_owned())
        }
    }

    /// Returns whether the replica's broker is alive, and still has the disk with this replica.
    fn is_intact(&self, place: &ReplicaLocation) -> bool {
        self.table.broker(place.broker).is_some_and(|broker| !broker.fenced && broker.directory == place.directory)
    }

    /// The partition must survive the loss of as many brokers as before, and keep as many replicas without its worst
    /// rack.
    fn tolerance(&self, entry: &PartitionEntry, to: &[BrokerId], added: &[BrokerId]) -> Held {
        let intact = entry.replicas().iter().filter(|place| self.is_intact(place));
        let before: BTreeSet<BrokerId> = intact.map(|place| place.broker).collect();
        let is_whole =
            |broker: &BrokerId| before.contains(broker) || (added.contains(broker) && !self.is_fenced(*broker));
        let after: BTreeSet<BrokerId> = to.iter().copied().filter(is_whole).collect();
        let outside_worst_rack = |brokers: &BTreeSet<BrokerId>| {
            let outside = |rack: &str| brokers.iter().filter(|it| self.machine(**it).rack != rack).count();
            brokers.iter().map(|broker| outside(&self.machine(*broker).rack)).min()
        };
        let holds = to.len() == entry.replicas().len()
            && 2 * before.len() > to.len()
            && added.iter().all(|broker| after.contains(broker))
            && after.len() >= before.len()
            && outside_worst_rack(&after) >= outside_worst_rack(&before);
        ensure(holds, || format!("tolerance: the live replicas go from {before:?} to {after:?}"))
    }

    /// The disk of `target` must have space for every copy that is on its way. Only healing may pass
    /// `autopilot.disk_max`, and not for a dead rack.
    fn disk_space(&self, action: &Action, earlier: &[Action], target: BrokerId, removed: &[BrokerId]) -> Held {
        let disk = self.told.disks.get(&target).ok_or(format!("disk: that of broker {target} is unknown"))?;
        let under_way = self.table.changing().filter(|(_, entry)| entry.joining().any(|place| place.broker == target));
        // No leader reports the size of a partition without a majority, so a new controller cannot know it.
        let under_way = under_way.filter(|(tp, entry)| {
            let voters = entry.voters();
            let live = voters.iter().filter(|place| self.is_intact(place)).count();
            2 * live > voters.len() || self.told.loads.contains_key(tp)
        });
        let planned = earlier.iter().filter(|it| it.kind == ActionKind::Move && !it.from.contains(&target));
        let planned = planned.chain([action]).filter(|it| it.to.contains(&target)).map(|it| it.tp);
        let missing = |tp| self.truth.bytes_of(tp) - disk.replicas.get(&tp).map_or(0, |(_, bytes)| *bytes);
        let coming: u64 = under_way.map(|(tp, _)| tp).chain(planned).map(missing).sum();
        let rack_lives = |of: &BrokerId| self.live().any(|broker| self.machine(broker).rack == self.machine(*of).rack);
        let may_fill = action.rule == Rule::Heal && removed.iter().all(rack_lives);
        let percent = if may_fill { 99 } else { self.table.autopilot_settings().disk_max_percent };
        ensure(disk.stays_within(percent, coming), || {
            format!("disk: moves fill broker {target} above {percent}%: {coming} bytes come to {disk:?}")
        })
    }

    /// Healing takes replicas only from brokers that have been dead for long enough. Clocks run up to 10 % fast.
    fn deaths(&self, removed: &[BrokerId]) -> Held {
        let least = self.table.autopilot_settings().dead_after * 9 / 10;
        let is_due =
            |broker: &BrokerId| self.is_fenced(*broker) && self.machine(*broker).fenced_for + DEATH_SLACK >= least;
        ensure(!removed.is_empty() && removed.iter().all(is_due), || format!("not dead for long enough: {removed:?}"))
    }

    /// Balancing needs a report of every live broker, and a broker outside the band.
    fn balancing(&self) -> Held {
        if let Some(broker) = self.live().find(|broker| !self.told.reporters.contains(broker)) {
            return Err(format!("stale loads: broker {broker} has not reported to this controller"));
        }
        // Partitions with a small or unknown load may be balanced by their counts.
        let has_weight = |tp: &TopicPartition| self.told.loads.get(tp).is_some_and(|[low, _]| *low > LOAD_UNIT / 2);
        if !self.truth.weights.keys().all(has_weight) {
            return Ok(());
        }
        let load = |bound: usize| {
            move |tp: TopicPartition, leads: bool| {
                f64::from(self.told.loads[&tp][bound]) / if leads { 1.0 } else { 2.0 }
            }
        };
        let cores = |broker: BrokerId| f64::from(self.machine(broker).cores);
        let bytes = |tp: TopicPartition, _: bool| self.truth.bytes_of(tp) as f64;
        let disk = |broker: BrokerId| self.told.disks[&broker].total_bytes as f64;
        let distance = self.distance(load(0), load(1), cores).max(self.distance(bytes, bytes, disk));
        let band = if self.told.has_seen_move { BAND_STOP } else { BAND_START };
        ensure(distance > band, || format!("no band: every broker is within {:.0}% of the mean", distance * 100.0))
    }

    /// Returns the largest distance from the mean that any broker can have, as a share of the mean, if each replica's
    /// weight is between `low` and `high`.
    fn distance<W: Fn(TopicPartition, bool) -> f64>(&self, low: W, high: W, capacity: impl Fn(BrokerId) -> f64) -> f64 {
        let brokers: Vec<BrokerId> = self.live().filter(|broker| !self.table.is_maintained(*broker)).collect();
        let amount = |broker: BrokerId, weight: &W| -> f64 {
            let of_partition = |tp: &TopicPartition| {
                let position = self.table.partition(*tp)?.replicas().iter().position(|place| place.broker == broker)?;
                Some(weight(*tp, position == 0))
            };
            self.truth.weights.keys().filter_map(of_partition).sum()
        };
        let all_capacity: f64 = brokers.iter().map(|broker| capacity(*broker)).sum();
        let level = |broker: BrokerId, own: &W, of_all: &W| {
            let mean = brokers.iter().map(|broker| amount(*broker, of_all)).sum::<f64>() / all_capacity;
            amount(broker, own) / capacity(broker) / mean
        };
        let distances = brokers.iter().map(|it| (level(*it, &high, &low) - 1.0).max(1.0 - level(*it, &low, &high)));
        distances.fold(0.0, f64::max)
    }

    fn live(&self) -> impl Iterator<Item = BrokerId> {
        self.table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id)
    }

    fn is_fenced(&self, broker: BrokerId) -> bool {
        self.table.broker(broker).is_some_and(|broker| broker.fenced)
    }

    fn machine(&self, broker: BrokerId) -> &Machine {
        &self.truth.machines[broker_index(broker)]
    }
}
