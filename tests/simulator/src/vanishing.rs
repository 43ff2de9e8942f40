//! Deletes files and folders under running brokers.
//!
//! - [`Fault::Vanish`] hits one broker, among all other faults. Its replicas may be lost, and are then replaced.
//! - [`Fault::VanishEverywhere`] hits all brokers, which then stop or lose their power. They still have all segments open,
//!   so no replica and no record may be lost.

use std::path::{Path, PathBuf};
use std::time::Duration;

use flowstone_basics::random::Random;
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{Disk, HardStateFile};

use crate::World;
use crate::names::broker_id;
use crate::plan::{Fault, Plan};

/// Time after a deletion from which all acknowledged records must be in files that have names.
const SAVED_WITHIN: Duration = Duration::from_secs(3);

/// What is deleted.
#[derive(Clone, Copy, Debug)]
enum Target {
    Topic,
    Partition,
    NewestSegment,
    Journal,
    HardStates,
    AnyFileOfPartition,
    AllTopics,
    DataDirectory,
}

impl Target {
    /// A cluster mends these by itself even if the broker is killed before it has looked.
    const OF_ONE: [Self; 3] = [Self::Topic, Self::Partition, Self::HardStates];
    const OF_ALL: [Self; 8] = [
        Self::Topic,
        Self::Partition,
        Self::NewestSegment,
        Self::Journal,
        Self::HardStates,
        Self::AnyFileOfPartition,
        Self::AllTopics,
        Self::DataDirectory,
    ];
}

impl Plan {
    /// Derives the settings of a run whose only fault is one [`Fault::VanishEverywhere`].
    pub fn with_vanishing(seed: u64) -> Self {
        Self {
            groups: 2,
            readers: 1,
            produce_gap: Duration::from_millis(200),
            segment_bytes: [4 << 10, 32 << 10][Random::for_purpose(seed, 220).index(2)],
            faults: vec![Fault::VanishEverywhere],
            faulty_for: Duration::from_secs(10),
            fault_gap: Duration::from_secs(3_600),
            ..Self::calm(seed)
        }
    }

    /// Adds [`Fault::Vanish`] to some of the runs in which brokers may lose their disks.
    pub(crate) fn draw_vanishing(&mut self) {
        if self.faults.contains(&Fault::Wipe) && Random::for_purpose(self.seed, 221).one_in(4) {
            self.faults.push(Fault::Vanish);
        }
    }

    /// Returns the pause between a broker's looks at its files. Other runs save that time.
    pub(crate) fn watch_files_every(&self) -> Option<Duration> {
        let may_vanish = self.faults.iter().any(|fault| matches!(fault, Fault::Vanish | Fault::VanishEverywhere));
        may_vanish.then_some(Duration::from_millis(500))
    }
}

impl World {
    /// Deletes files of one broker, provided that the cluster can survive losing that broker's data.
    pub(crate) fn vanish(&mut self, broker: usize, group: usize) {
        if !self.may_damage(broker) {
            return;
        }
        // Reads of its logs may fail from now on.
        self.brokers[broker].rots = true;
        for who in self.places_on(broker) {
            self.damage(who);
        }
        let target = Target::OF_ONE[self.random.index(Target::OF_ONE.len())];
        self.delete_files(broker, group, target);
    }

    pub(crate) fn vanish_everywhere(&mut self, group: usize) {
        let target = Target::OF_ALL[self.random.index(Target::OF_ALL.len())];
        let after = self.random.millis(1_500, 4_000);
        self.later(after, move |world| {
            let stop_after = world.random.one_in(2).then(|| world.random.millis(1, 700));
            for broker in 0..world.brokers.len() {
                world.delete_files(broker, group, target);
                match stop_after {
                    Some(after) => world.later(after, move |world| world.stop(broker)),
                    None => world.later(SAVED_WITHIN, move |world| world.kill(broker, Crash::Power, Duration::ZERO)),
                }
            }
        });
    }

    fn delete_files(&mut self, broker: usize, group: usize, target: Target) {
        let Some(path) = self.path_of_target(broker, group, target) else { return };
        let disk = &self.brokers[broker].disk;
        let removed = if disk.bytes(&path).is_some() { disk.remove_file(&path) } else { disk.remove_dir_all(&path) };
        self.counts.files_vanished += u64::from(removed.is_ok());
        self.note("vanish", &[broker as u64, target as u64], || {
            format!("broker {}: {}", broker_id(broker), path.display())
        });
    }

    fn path_of_target(&mut self, broker: usize, group: usize, target: Target) -> Option<PathBuf> {
        let data_dir = &self.brokers[broker].running.as_ref()?.data_dir;
        let folder = data_dir.replica_dir(self.groups[group].tp);
        let names = data_dir.disk().read_dir(&folder).unwrap_or_default();
        match target {
            Target::Topic => folder.parent().map(Path::to_owned),
            Target::Partition => Some(folder),
            Target::NewestSegment => Some(folder.join(names.iter().filter(|name| name.ends_with(".log")).max()?)),
            Target::Journal => Some(data_dir.path().join("journal")),
            Target::HardStates => Some(data_dir.path().join(HardStateFile::file_name(0))),
            Target::AnyFileOfPartition => Some(folder.join(self.random.pick(&names)?)),
            Target::AllTopics => Some(data_dir.topics_dir()),
            Target::DataDirectory => Some(data_dir.path().to_owned()),
        }
    }
}
