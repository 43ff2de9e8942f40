//! Derives from the metadata which replica of a partition a data directory should hold, and how that replica starts.

use std::sync::Arc;

use flowstone_protocol::{BrokerId, DirectoryId, ReplicaId, TopicPartition};
use flowstone_replication::Start;

use super::change::{PartitionEntry, Recovered};

/// Replicas of a Raft group, with their brokers.
pub type Peers = Arc<[(ReplicaId, BrokerId)]>;

/// A replica that this broker's data directory should contain.
#[derive(Clone, Debug)]
pub struct WantedReplica {
    pub tp: TopicPartition,
    pub replica: ReplicaId,
    pub peers: Peers,
    pub start: Start,
}

impl WantedReplica {
    /// Returns the replica of partition `tp` that is assigned to the data directory `directory`, if any. If both a
    /// replica that is being removed and its replacement are assigned there, returns the replacement.
    pub fn in_directory(tp: TopicPartition, entry: &PartitionEntry, directory: DirectoryId) -> Option<Self> {
        let place = entry.places().find(|place| place.directory == directory)?;
        Some(Self::of(tp, entry, place.replica))
    }

    pub fn of(tp: TopicPartition, entry: &PartitionEntry, replica: ReplicaId) -> Self {
        let start = match entry.recovered() {
            Some(Recovered { replica: survivor, from }) if survivor == replica => Start::Recovered { from },
            _ if entry.is_initial_voter(replica) => Start::FirstVoter { voters: entry.initial_voters().into() },
            _ => Start::Learner,
        };
        let peers = entry.places().map(|place| (place.replica, place.broker)).collect();
        Self { tp, replica, peers, start }
    }
}
