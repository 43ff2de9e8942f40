//! [`Piloting`]: the true sizes, loads and disks of a run with the autopilot, and what has happened to them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, ReplicaId, TopicPartition};

use crate::names::{Kind, broker_id};
use crate::plan::Plan;

pub(super) const GIB: u64 = 1 << 30;
/// Sizes of partitions in GiB, and their loads in [`LOAD_UNIT`]s.
pub(super) const WEIGHTS: [u32; 7] = [1, 1, 2, 2, 3, 5, 8];
/// Microseconds of processor time per second.
pub(super) const LOAD_UNIT: u32 = 20_000;

/// A broker's machine.
#[derive(Debug, Default)]
pub(super) struct Machine {
    pub(super) rack: String,
    pub(super) cores: u32,
    pub(super) disk: Disk,
    /// Number of the broker's version.
    pub(super) version: u32,
    pub(super) is_lost: bool,
    /// Total time for which the metadata has called the broker dead.
    pub(super) fenced_for: Duration,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    pub(super) total_bytes: u64,
    /// Size of the files of other programs.
    pub(super) foreign_bytes: u64,
    /// Each replica's id, and the bytes that it has so far.
    pub(super) replicas: BTreeMap<TopicPartition, (ReplicaId, u64)>,
}

impl Disk {
    pub(super) fn used_bytes(&self) -> u64 {
        self.foreign_bytes + self.replicas.values().map(|(_, bytes)| bytes).sum::<u64>()
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.used_bytes())
    }

    /// Returns whether the disk is used to at most `percent` with `bytes` more.
    pub(super) fn stays_within(&self, percent: u8, bytes: u64) -> bool {
        (self.used_bytes() + bytes) * 100 <= self.total_bytes * u64::from(percent)
    }
}

/// Size and load of a partition. A follower has half of the load.
#[derive(Debug, Clone, Copy)]
pub(super) struct Weight {
    pub(super) bytes: u64,
    pub(super) leader_load: u32,
}

/// The state of a run with the autopilot. It is empty in other runs.
#[derive(Debug)]
pub(crate) struct Piloting {
    pub(super) random: Random,
    pub(super) machines: Vec<Machine>,
    /// All partitions but the metadata.
    pub(super) weights: BTreeMap<TopicPartition, Weight>,
    /// The newest committed metadata; `None` before its first record.
    pub(super) table: Option<MetadataTable>,
    /// The targets of all moves that any controller's autopilot has asked for.
    pub(super) own_moves: BTreeSet<(TopicPartition, Vec<BrokerId>)>,
    /// The new replica whose copy makes no progress.
    pub(super) stuck: Option<ReplicaId>,
    /// Time at which the operator lets the autopilot act again.
    pub(super) paused_until: Duration,
    /// The last time at which something moved, or the autopilot had a reason to wait.
    pub(super) busy_at: Duration,
    /// Whether the ending was judged. The autopilot then stops, so that the replicas stay while they are read.
    pub(super) is_over: bool,
}

impl Piloting {
    pub(crate) fn new(plan: &Plan) -> Self {
        let mut random = Random::for_purpose(plan.seed, 51);
        let (mut machines, mut weights) = (Vec::new(), BTreeMap::new());
        if let Some(autopilot) = &plan.autopilot {
            let partitions = |(kind, count): (Kind, i32)| (0..count).map(move |number| kind.partition(number));
            for tp in plan.topics().into_iter().flat_map(partitions) {
                let mut draw = || random.one_of(&WEIGHTS) * u32::from(autopilot.has_weights);
                weights.insert(tp, Weight { bytes: u64::from(draw()) * GIB, leader_load: draw() * LOAD_UNIT });
            }
            let all_bytes = weights.values().map(|weight| weight.bytes).sum::<u64>().max(GIB) * plan.replicas as u64;
            let usual_bytes = all_bytes / autopilot.first_brokers as u64 * 100 / autopilot.disk_used_percent;
            for broker in 0..plan.brokers {
                let kinds = [(2, 100), (2, 100), (4, 100), (2, 150), (2, 70)];
                let (cores, percent) = if autopilot.has_unequal_machines { random.one_of(&kinds) } else { kinds[0] };
                // The last rack is often missing until a broker joins, so that partitions begin in too few racks.
                let rack = match autopilot.racks {
                    0 => String::new(),
                    racks if broker + 1 == plan.brokers => format!("rack-{}", racks - 1),
                    racks => format!("rack-{}", random.index(racks)),
                };
                let disk = Disk { total_bytes: usual_bytes * percent / 100, ..Disk::default() };
                machines.push(Machine { rack, cores, disk, ..Machine::default() });
            }
        }
        Self {
            random,
            machines,
            weights,
            table: None,
            own_moves: BTreeSet::new(),
            stuck: None,
            paused_until: Duration::ZERO,
            busy_at: Duration::ZERO,
            is_over: false,
        }
    }

    /// Returns the rack and the version with which a broker registers.
    pub(crate) fn rack_and_version(&self, broker: usize) -> (String, String) {
        match self.machines.get(broker) {
            Some(machine) => (machine.rack.clone(), format!("1.{}.0", machine.version)),
            None => (String::new(), "simulated".to_owned()),
        }
    }

    /// Returns whether a lost broker is not fenced yet, and so may still be given replicas.
    pub(crate) fn has_unnoticed_loss(&self) -> bool {
        (0..self.machines.len()).any(|broker| self.machines[broker].is_lost && self.is_alive(broker))
    }

    /// Returns whether the newest metadata has the broker, and has not fenced it.
    pub(super) fn is_alive(&self, broker: usize) -> bool {
        self.table.as_ref().and_then(|table| table.broker(broker_id(broker))).is_some_and(|known| !known.fenced)
    }

    /// Returns the factor on all loads that gives the live brokers the mean load `mean`.
    pub(super) fn scale_for(&self, mean: u32) -> f64 {
        let live = (0..self.machines.len()).filter(|broker| self.is_alive(*broker)).count();
        let of_all_replicas: u32 = self.weights.values().map(|weight| 2 * weight.leader_load).sum();
        f64::from(mean) * live as f64 / f64::from(of_all_replicas.max(1))
    }

    pub(super) fn bytes_of(&self, tp: TopicPartition) -> u64 {
        self.weights.get(&tp).map_or(0, |weight| weight.bytes)
    }
}
