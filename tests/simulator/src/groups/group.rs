//! What the simulator knows about the replicas of one partition.

use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{DirectoryId, ReplicaId, TopicPartition};

use crate::coordination::{Partition, ReplicaPlace};
use crate::names::{broker_id, broker_index};

/// Broker and data directory of a replica. `broker` is the broker's index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplicaLocation {
    pub(crate) broker: usize,
    pub(crate) directory: DirectoryId,
    pub(crate) replica: ReplicaId,
}

impl From<&ReplicaPlace> for ReplicaLocation {
    fn from(place: &ReplicaPlace) -> Self {
        Self { broker: broker_index(place.broker), directory: place.directory, replica: place.replica }
    }
}

impl From<&ReplicaLocation> for ReplicaPlace {
    fn from(place: &ReplicaLocation) -> Self {
        Self { broker: broker_id(place.broker), directory: place.directory, replica: place.replica }
    }
}

/// A partition and the replicas that it must have, according to the newest committed metadata.
#[derive(Debug, Clone)]
pub(crate) struct Group {
    pub(crate) tp: TopicPartition,
    /// Initial voters of the Raft group. Empty except for the metadata partition.
    pub(crate) initial_voters: Arc<[ReplicaId]>,
    pub(crate) wanted: Vec<ReplicaLocation>,
    pub(crate) leaving: Vec<ReplicaLocation>,
    /// Replicas that never vote. Only the metadata partition of a run with the autopilot has any.
    pub(crate) observers: Vec<ReplicaLocation>,
    pub(crate) may_remove: bool,
    /// Set if the partition was force-recovered after losing its majority. Holds the id of the new replica, and the id
    /// of the surviving replica whose log the new one took over.
    pub(crate) recovered: Option<(ReplicaId, ReplicaId)>,
    /// Number that increases with each change of the partition's replicas. 0 if the partition does not exist yet.
    pub(crate) version: u64,
    /// Upper bound on the partition's log start offset: the furthest that delete requests and retention could have
    /// advanced it so far.
    pub(crate) trimmed_to: i64,
    /// Time at which an injected fault destroyed the data on a majority of the partition's replicas. An operator may
    /// then have to recover the partition. `None` if no recovery is pending.
    pub(crate) helpless_since: Option<Duration>,
    /// Whether a forced recovery may have lost records.
    pub(crate) was_recovered: bool,
    /// Whether the run does not depend on the partition's creation.
    pub(super) is_optional: bool,
}

impl Group {
    pub(super) fn is_deleted(&self) -> bool {
        self.version > 0 && self.wanted.is_empty()
    }

    /// Returns whether the partition does not exist, and need not.
    pub(crate) fn is_absent(&self) -> bool {
        self.is_deleted() || (self.is_optional && self.version == 0)
    }

    pub(crate) fn places(&self) -> impl Iterator<Item = &ReplicaLocation> {
        self.wanted.iter().chain(&self.leaving).chain(&self.observers)
    }

    pub(crate) fn ids(places: &[ReplicaLocation]) -> Vec<ReplicaId> {
        places.iter().map(|place| place.replica).collect()
    }

    /// Replaces the lost replica `old` by the new replica `new` on the same broker.
    pub(super) fn replace(&mut self, old: ReplicaId, new: ReplicaLocation) {
        if let Some(place) = self.wanted.iter_mut().find(|place| place.replica == old) {
            let gone = std::mem::replace(place, new);
            self.leaving.push(gone);
            self.may_remove = true;
            self.version += 1;
        }
    }

    pub(super) fn is(&self, partition: &Partition) -> bool {
        let same = |places: &[ReplicaLocation], wanted: &[ReplicaPlace]| {
            places.iter().copied().eq(wanted.iter().map(ReplicaLocation::from))
        };
        same(&self.wanted, &partition.wanted)
            && same(&self.leaving, &partition.leaving)
            && self.may_remove == partition.may_remove
            && self.recovered == partition.recovered
    }
}
