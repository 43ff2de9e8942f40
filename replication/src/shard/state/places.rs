//! [`Places`]: tracks which broker hosts each replica of a Raft group.

use std::sync::Arc;

use flowstone_protocol::{BrokerId, ReplicaId};

/// Maximum number of entries in `Places::learned`. Each entry maps a replica to its broker, as learned from an incoming
/// message. A Raft group has far fewer members than this limit.
const LEARNED_MAX: usize = 16;

/// Maps each replica of a Raft group to its broker, using both the cluster metadata and incoming messages.
#[derive(Debug, Clone)]
pub(crate) struct Places {
    pub(crate) told: Arc<[(ReplicaId, BrokerId)]>,
    /// The broker of each replica, as learned from incoming messages. A replica is listed only if the cluster metadata
    /// places it on a different broker, or on none.
    pub(crate) learned: Vec<(ReplicaId, BrokerId)>,
}

impl Places {
    pub(crate) fn new(told: Arc<[(ReplicaId, BrokerId)]>) -> Self {
        Self { told, learned: Vec::new() }
    }

    pub(crate) fn tell(&mut self, told: Arc<[(ReplicaId, BrokerId)]>) {
        // The new list may be more recent than the learned brokers. If it is not, the replica's next message corrects
        // it.
        self.learned.retain(|(replica, _)| told.iter().all(|(other, _)| other != replica));
        self.told = told;
    }

    pub(crate) fn learn(&mut self, replica: ReplicaId, broker: BrokerId) {
        if self.broker_of(replica) == Some(broker) {
            return;
        }
        self.learned.retain(|(other, _)| *other != replica);
        if self.learned.len() >= LEARNED_MAX {
            self.learned.remove(0);
        }
        self.learned.push((replica, broker));
    }

    pub(crate) fn broker_of(&self, replica: ReplicaId) -> Option<BrokerId> {
        let all = self.learned.iter().chain(self.told.iter());
        all.into_iter().find(|(other, _)| *other == replica).map(|(_, broker)| *broker)
    }

    pub(crate) fn replicas_at(&self, broker: BrokerId) -> Vec<ReplicaId> {
        let all = self.told.iter().chain(&self.learned).map(|&(replica, _)| replica);
        let mut there: Vec<_> = all.filter(|&replica| self.broker_of(replica) == Some(broker)).collect();
        there.dedup();
        there
    }

    /// Returns the replicas of the Raft group from which log data can be copied, each with its broker. The argument
    /// `but` names a replica to leave out. The argument `first` names a broker whose replicas are moved to the front.
    pub(crate) fn sources(&self, but: ReplicaId, first: Option<BrokerId>) -> Vec<(BrokerId, ReplicaId)> {
        let mut sources = Vec::new();
        for &(replica, _) in self.told.iter().chain(&self.learned) {
            if let Some(broker) = self.broker_of(replica).filter(|_| replica != but)
                && !sources.contains(&(broker, replica))
            {
                sources.push((broker, replica));
            }
        }
        sources.sort_by_key(|&(broker, _)| Some(broker) != first);
        sources
    }
}
