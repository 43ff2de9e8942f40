//! What the controller knows about the brokers' disks and loads. It is in the controller's memory and not in the
//! metadata, so a command that places replicas carries it along.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use flowstone_protocol::{BrokerId, TopicPartition};

use super::table::MetadataTable;
use super::unfit::{Unfit, UnfitBrokers};

/// The state of the brokers, as far as it is known. The default value knows nothing, and replicas are then placed by
/// racks and counts alone.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// Each broker's disk, from its last heartbeat.
    pub disks: BTreeMap<BrokerId, DiskUsage>,
    /// Brokers that are too slow to lead, or whose disk hangs.
    pub degraded: BTreeSet<BrokerId>,
    /// Brokers that are on trial or unreachable, or whose disk has failed or hangs.
    pub unfit: UnfitBrokers,
    pub measured: Arc<Measured>,
}

/// The file system of a broker's data directory, including the files of other programs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub free_bytes: u64,
    /// Used and free bytes together, without those that the file system reserves for others. 0 if that is unknown.
    pub total_bytes: u64,
    /// Whether the broker refuses writes for lack of disk space.
    pub is_full: bool,
}

/// What the autopilot has derived from the brokers' reports.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// Brokers whose load or stored bytes are well above the mean.
    pub busy: BTreeSet<BrokerId>,
    /// Size of one replica of each partition. Small partitions are left out.
    pub bytes: HashMap<TopicPartition, u64>,
}

impl Usage {
    /// Returns all reasons against brokers: the measured ones, and those in the metadata.
    pub fn unfit_brokers(&self, table: &MetadataTable) -> UnfitBrokers {
        let mut unfit = self.unfit.clone().with_metadata(table);
        unfit.extend(self.degraded.iter().map(|broker| (*broker, Unfit::Degraded)));
        unfit.extend(self.disks.iter().filter(|(_, disk)| disk.is_full).map(|(broker, _)| (*broker, Unfit::FullDisk)));
        unfit
    }

    /// Returns the bytes that `broker` can still write: 0 if its disk is full, and `u64::MAX` if that is unknown.
    pub fn free_bytes(&self, broker: BrokerId) -> u64 {
        self.bytes_below(broker, 1.0)
    }

    /// Returns the bytes that `broker` can write until it uses `share` of its disk, as [`Self::free_bytes`] does.
    pub fn bytes_below(&self, broker: BrokerId, share: f64) -> u64 {
        match self.disks.get(&broker) {
            Some(disk) if disk.is_full => 0,
            Some(disk) if disk.total_bytes > 0 => {
                disk.free_bytes.saturating_sub((disk.total_bytes as f64 * (1.0 - share)) as u64)
            }
            _ => u64::MAX,
        }
    }

    /// Returns the size of one replica of `tp`; 0 if it is small or unknown.
    pub fn bytes_of(&self, tp: TopicPartition) -> u64 {
        self.measured.bytes.get(&tp).copied().unwrap_or_default()
    }
}
