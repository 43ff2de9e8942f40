//! Registry of the replicas on this broker, in which request handlers look up partitions.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flowstone_coordination::config::topic::TopicConfig;
use flowstone_coordination::metadata::table::Topic;
use flowstone_coordination::metadata::wanted_replica::Peers;
use flowstone_coordination::partition_machine::{MachineView, PartitionMachine};
use flowstone_protocol::{BrokerId, Error, ReplicaId, TopicPartition};
use flowstone_replication::ReplicaHandle;
use foldhash::HashMap;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::added_transactions::AddedTransactions;
use super::holders::Holders;
use crate::metrics::partitions::{PartitionCounters, Work};

/// Handle of a partition's replica on this broker.
pub type Replica = ReplicaHandle<PartitionMachine>;

/// An open replica on this broker, together with the name and settings of its topic.
#[derive(Debug)]
pub struct OpenPartition {
    pub tp: TopicPartition,
    /// Name of the topic.
    pub topic: Arc<str>,
    /// Whether the partition belongs to an internal topic without which the cluster cannot work, such as the metadata
    /// log.
    pub internal: bool,
    /// Id of this replica.
    pub replica_id: ReplicaId,
    pub replica: Replica,
    /// Committed state of the replica's state machine.
    pub view: MachineView,
    /// Created at the first transaction, queue or erasure, so that other partitions need less memory.
    extras: OnceLock<Box<(AddedTransactions, Holders)>>,
    /// Set when a client first writes or reads a batch, so an idle partition has none.
    pub(crate) counters: OnceLock<Box<PartitionCounters>>,
    /// Replicas of the partition's Raft group, with their brokers. Updated when the cluster metadata changes.
    peers: RwLock<Peers>,
    /// Settings of the topic. They are replaced when the cluster metadata changes them; readers clone the `Arc`.
    config: RwLock<Arc<TopicConfig>>,
}

impl OpenPartition {
    pub fn new(
        (tp, replica_id): (TopicPartition, ReplicaId),
        topic: &str,
        internal: bool,
        replica: Replica,
        peers: Peers,
        config: impl Into<Arc<TopicConfig>>,
    ) -> Self {
        Self {
            tp,
            topic: topic.into(),
            internal,
            replica_id,
            replica,
            view: MachineView::Records(Arc::default()),
            extras: OnceLock::new(),
            counters: OnceLock::new(),
            peers: RwLock::new(peers),
            config: RwLock::new(config.into()),
        }
    }

    /// Attaches a handle for reading the committed state of the replica's state machine.
    #[must_use]
    pub(crate) fn viewed(self, view: MachineView) -> Self {
        Self { view, ..self }
    }

    pub(crate) fn added(&self) -> &AddedTransactions {
        &self.extras.get_or_init(Box::default).0
    }

    pub fn holders(&self) -> &Holders {
        &self.extras.get_or_init(Box::default).1
    }

    pub fn work(&self) -> Work {
        self.counters.get().map(|counters| counters.work()).unwrap_or_default()
    }

    /// Returns whether the partition has replicas on other brokers.
    pub fn has_peers(&self) -> bool {
        self.peers.read().iter().any(|(replica, _)| *replica != self.replica_id)
    }

    /// Returns the brokers of `replicas`. Leaves out replicas that the cluster metadata does not list.
    pub fn brokers_of(&self, replicas: &[ReplicaId]) -> Vec<BrokerId> {
        self.peers.read().iter().filter(|(replica, _)| replicas.contains(replica)).map(|(_, broker)| *broker).collect()
    }

    /// Replaces the list of the partition's replicas and their brokers, if it has changed.
    pub(crate) fn set_peers(&self, peers: &Peers) {
        let mut known = self.peers.write();
        if *known != *peers {
            *known = Arc::clone(peers);
            self.replica.set_peers(Arc::clone(peers));
        }
    }

    pub fn config(&self) -> Arc<TopicConfig> {
        Arc::clone(&self.config.read())
    }

    pub(crate) fn set_config(&self, config: Arc<TopicConfig>) {
        *self.config.write() = config;
    }
}

/// State of one replica that the metadata assigns to this broker.
#[derive(Clone, Debug)]
pub enum LocalReplica {
    /// The replica runs. Its status shows whether it leads and is healthy.
    Open(Arc<OpenPartition>),
    /// The replica is being opened.
    Opening,
    /// The replica could not be opened. The error says why.
    Failed(Box<Error>),
    /// The replica was not opened, because this release does not support the topic's settings. It is opened once these
    /// settings change.
    Refused(Box<Error>),
}

/// All replicas on this broker. Request handlers look up partitions here.
#[derive(Clone, Debug, Default)]
pub struct LocalReplicas {
    /// State of this broker's replica of each partition. Entries are added and removed only by the reconciler, the task
    /// that makes the local replicas match the cluster metadata. Readers clone an entry, and do not `await` while they
    /// hold the lock.
    slots: Arc<RwLock<HashMap<TopicPartition, LocalReplica>>>,
    /// Counter that is incremented to notify watchers when a replica is added or removed, or its status changes.
    changes: Arc<watch::Sender<u64>>,
    /// Whether the cluster is being restored. The reconciler sets it before it opens a restored replica.
    is_restoring: Arc<AtomicBool>,
}

impl LocalReplicas {
    /// Returns whether clients must wait, because the cluster is being restored. Takes no lock.
    pub(crate) fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::Relaxed)
    }

    pub(super) fn set_restoring(&self, is_restoring: bool) {
        self.is_restoring.store(is_restoring, Ordering::Relaxed);
    }

    pub fn get(&self, tp: TopicPartition) -> Option<LocalReplica> {
        self.slots.read().get(&tp).cloned()
    }

    /// Calls `read` with the replica of `tp`, if it is open. Cheaper than [`Self::get`], but `read` runs under the lock,
    /// so it must be brief and must not look up another replica.
    pub fn with_open<R>(&self, tp: TopicPartition, read: impl FnOnce(&OpenPartition) -> R) -> Option<R> {
        match self.slots.read().get(&tp)? {
            LocalReplica::Open(partition) => Some(read(partition)),
            _ => None,
        }
    }

    pub fn set(&self, tp: TopicPartition, slot: LocalReplica) {
        self.slots.write().insert(tp, slot);
        self.changes.send_modify(|count| *count += 1);
    }

    pub fn remove(&self, tp: TopicPartition) -> Option<LocalReplica> {
        let slot = self.slots.write().remove(&tp);
        self.changes.send_modify(|count| *count += 1);
        slot
    }

    /// Notifies watchers that the leadership or health of a replica has changed.
    pub(crate) fn touch(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Returns a receiver that is notified when a replica is added, removed or fails to open, and when its leadership
    /// or health changes.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Returns all replicas, in no particular order.
    pub fn all(&self) -> Vec<(TopicPartition, LocalReplica)> {
        self.slots.read().iter().map(|(tp, slot)| (*tp, slot.clone())).collect()
    }

    /// Returns the partitions of all replicas, in no particular order.
    pub(super) fn partitions(&self) -> Vec<TopicPartition> {
        self.slots.read().keys().copied().collect()
    }

    /// Returns the open replicas of one topic, in the order of their partitions.
    pub fn open_of(&self, topic: &Topic) -> Vec<Arc<OpenPartition>> {
        let slots = self.slots.read();
        let open = topic.entries().filter_map(|(tp, _)| match slots.get(&tp)? {
            LocalReplica::Open(partition) => Some(Arc::clone(partition)),
            _ => None,
        });
        open.collect()
    }

    /// Returns the replicas that are open, in no particular order.
    pub fn open(&self) -> Vec<Arc<OpenPartition>> {
        let slots = self.slots.read();
        let mut open = Vec::with_capacity(slots.len());
        for slot in slots.values() {
            if let LocalReplica::Open(partition) = slot {
                open.push(Arc::clone(partition));
            }
        }
        open
    }

    /// Returns the number of replicas on this broker.
    pub fn count(&self) -> usize {
        self.slots.read().len()
    }
}

/// Returns how long a task that looks at all of `partitions` partitions after every change collects changes in between.
/// While thousands of replicas open or elect leaders, such a task would otherwise take a whole core.
pub fn pause_between_looks(partitions: usize) -> Duration {
    Duration::from_micros(partitions as u64 * 20).clamp(Duration::from_millis(20), Duration::from_millis(250))
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::producers::Producers;

    use super::*;

    /// Checks that the structs kept for each replica stay small, because a broker has tens of thousands of mostly idle
    /// replicas. State that only busy or failed replicas need must be boxed. The limits are sizes to which the
    /// allocator rounds up, less what an `Arc` or a `RefCell` adds.
    #[test]
    fn replica_structures_stay_small() {
        let sizes = [
            ("replica", size_of::<flowstone_replication::Replica<PartitionMachine>>(), 2_048),
            ("machine", size_of::<PartitionMachine>(), 16),
            ("producers", size_of::<Producers>(), 320),
            ("handle", size_of::<Replica>(), 64),
            ("open partition", size_of::<OpenPartition>(), 240),
            ("slot", size_of::<LocalReplica>(), 16),
            ("log", size_of::<flowstone_storage::Log>(), 1_008),
            ("checkpoint", size_of::<flowstone_storage::Checkpoint>(), 192),
            ("spec", size_of::<flowstone_replication::ReplicaSpec>(), 320),
            ("status", size_of::<flowstone_replication::ReplicaStatus>(), 224),
        ];
        for (what, bytes, bytes_max) in sizes {
            assert!(bytes <= bytes_max, "a {what} takes {bytes} bytes, more than {bytes_max}");
        }
    }
}
