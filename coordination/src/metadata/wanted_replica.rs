//! Derives from the metadata which replica of a partition a data directory should hold, and how that replica starts.

use std::sync::Arc;

use flowstone_protocol::{BrokerId, DirectoryId, ReplicaId, TopicPartition};
use flowstone_replication::Start;

use super::archive::CutSource;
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
    /// Set for an initial voter of a restored partition. `start` then applies only if the replica's files exist.
    pub restored: Option<Arc<RestoredVoter>>,
}

/// What an initial voter of a restored partition needs to create its files.
#[derive(Debug, PartialEq, Eq)]
pub struct RestoredVoter {
    pub cut: CutSource,
    /// Ids of all initial voters. The first one starts the first election.
    pub voters: Arc<[ReplicaId]>,
    /// Whether the partition has had a leader, from whose log the replica could copy instead.
    pub was_led: bool,
}

impl WantedReplica {
    /// Returns the replica of partition `tp` that is assigned to the data directory `directory`, if any. If both a
    /// replica that is being removed and its replacement are assigned there, returns the replacement.
    pub fn in_directory(tp: TopicPartition, entry: &PartitionEntry, directory: DirectoryId) -> Option<Self> {
        let place = entry.places().find(|place| place.directory == directory)?;
        Some(Self::of(tp, entry, place.replica))
    }

    pub fn of(tp: TopicPartition, entry: &PartitionEntry, replica: ReplicaId) -> Self {
        let restored = entry.restored().filter(|_| entry.is_initial_voter(replica)).map(|cut| {
            Arc::new(RestoredVoter { cut, voters: preferred_first(entry).into(), was_led: entry.leader().is_some() })
        });
        let start = match entry.recovered() {
            // An empty log would lose the restored records.
            _ if restored.is_some() => Start::Learner,
            Some(Recovered { replica: survivor, from }) if survivor == replica => Start::Recovered { from },
            _ if entry.is_initial_voter(replica) => match entry.emptied() {
                Some(emptied) if emptied.replica == replica => emptied.first_log(),
                _ => Start::FirstVoter { voters: preferred_first(entry).into() },
            },
            _ => Start::Learner,
        };
        let peers = entry.places().map(|place| (place.replica, place.broker)).collect();
        Self { tp, replica, peers, start, restored }
    }
}

/// Returns the initial voters, with the preferred leader at the front. That one starts the first election.
fn preferred_first(entry: &PartitionEntry) -> Vec<ReplicaId> {
    let preferred = entry.replicas().first().map(|place| place.replica);
    let mut voters = entry.initial_voters();
    voters.sort_by_key(|voter| Some(*voter) != preferred);
    voters
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{PartitionId, TopicId};

    use super::super::change::{Assignment, ReplicaLocation};
    use super::*;

    #[test]
    fn preferred_leader_starts_the_first_election_whatever_its_id() {
        let place = |id: u8| ReplicaLocation {
            broker: BrokerId::new(id.into()),
            directory: DirectoryId::new(id.into()),
            replica: ReplicaId::new(id.into()),
        };
        let entry = PartitionEntry::new(Assignment::new([7, 9, 3].map(place).to_vec()));
        let tp = TopicPartition::new(TopicId::new(1), PartitionId::new(0));
        let start = WantedReplica::of(tp, &entry, ReplicaId::new(9)).start;
        assert_eq!(start, Start::FirstVoter { voters: [7, 3, 9].map(ReplicaId::new).into() });
    }
}
