//! [`LaggingReplicas`]: the replicas of the whole cluster that are not in sync, as their leaders last reported them.
//!
//! Each broker sends its list with its heartbeats, and the controller answers with the lists of other brokers that
//! have changed. So every broker can name the in-sync replicas without asking the leaders. The lists are in memory
//! only, a few seconds old, and empty in a healthy cluster.
//!
//! The brokers whose disks hang become known in the same way. None of their replicas is in sync, although leaders
//! notice that only when there is something to flush.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use flowstone_protocol::peer::LagReport;
use flowstone_protocol::{BrokerId, ReplicaId};
use parking_lot::RwLock;

/// Lagging replicas by the broker that leads their partitions.
#[derive(Debug, Default)]
pub struct LaggingReplicas {
    /// Sorted replica ids; no list is empty. The lock is never held across an `await`.
    by_leader: RwLock<HashMap<BrokerId, Arc<[u64]>>>,
    /// Brokers whose disks hang. The lock is never held across an `await`.
    hung: RwLock<BTreeSet<BrokerId>>,
}

/// Lagging replicas at one moment.
#[derive(Debug)]
pub struct Lagging(Vec<Arc<[u64]>>);

impl Lagging {
    pub fn contains(&self, replica: ReplicaId) -> bool {
        self.0.iter().any(|ids| ids.binary_search(&replica.get()).is_ok())
    }
}

/// Returns a checksum of a list; 0 for the empty one. A sum is enough, because replica ids are random.
fn checksum(ids: &[u64]) -> u64 {
    ids.iter().fold(0, |sum, id| sum.wrapping_add(*id))
}

impl LaggingReplicas {
    /// Replaces the list of the broker `leader`.
    pub fn set(&self, leader: BrokerId, mut ids: Vec<u64>) {
        ids.sort_unstable();
        ids.dedup();
        let mut by_leader = self.by_leader.write();
        if ids.is_empty() {
            by_leader.remove(&leader);
        } else {
            by_leader.insert(leader, ids.into());
        }
    }

    /// Returns the brokers whose disks hang, sorted.
    pub fn hung(&self) -> Vec<BrokerId> {
        self.hung.read().iter().copied().collect()
    }

    /// Replaces the brokers whose disks hang by those in the controller's answer.
    pub(crate) fn set_hung(&self, brokers: &[i32]) {
        *self.hung.write() = brokers.iter().copied().map(BrokerId::new).collect();
    }

    /// Records on the controller whether the disk of `broker` hangs. Forgets the brokers for which `is_alive` does not
    /// hold, and returns the others for the answer to the heartbeat.
    pub(crate) fn note_disk(&self, broker: BrokerId, hangs: bool, is_alive: impl Fn(BrokerId) -> bool) -> Vec<i32> {
        let mut hung = self.hung.write();
        hung.retain(|other| *other != broker && is_alive(*other));
        hung.extend(hangs.then_some(broker));
        hung.iter().map(|broker| broker.get()).collect()
    }

    pub fn of(&self, leader: BrokerId) -> Vec<u64> {
        self.by_leader.read().get(&leader).map(|ids| ids.to_vec()).unwrap_or_default()
    }

    /// Returns the checksum of each broker's list.
    pub(crate) fn checksums(&self) -> HashMap<i32, u64> {
        self.by_leader.read().iter().map(|(leader, ids)| (leader.get(), checksum(ids))).collect()
    }

    /// Returns the lists of `leaders` whose checksums differ from those in `known`.
    pub fn changes(&self, leaders: impl Iterator<Item = BrokerId>, known: &HashMap<i32, u64>) -> Vec<LagReport> {
        let by_leader = self.by_leader.read();
        let changed = leaders.filter_map(|leader| {
            let ids = by_leader.get(&leader).map_or(&[][..], |ids| &ids[..]);
            let is_known = known.get(&leader.get()).copied().unwrap_or(0) == checksum(ids);
            (!is_known).then(|| LagReport { broker_id: leader.get(), replica_ids: ids.to_vec() })
        });
        changed.collect()
    }

    /// Returns the replicas in the lists of the brokers for which `is_alive` holds. Other brokers have taken over the
    /// partitions of a dead one.
    pub fn now(&self, is_alive: impl Fn(BrokerId) -> bool) -> Lagging {
        let by_leader = self.by_leader.read();
        Lagging(by_leader.iter().filter(|(leader, _)| is_alive(**leader)).map(|(_, ids)| Arc::clone(ids)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_are_sent_once_after_each_change() {
        let (controller, broker) = (LaggingReplicas::default(), LaggingReplicas::default());
        let leader = BrokerId::new(1);
        let exchange = || {
            let changes = controller.changes([1, 2].map(BrokerId::new).into_iter(), &broker.checksums());
            changes.iter().for_each(|list| broker.set(BrokerId::new(list.broker_id), list.replica_ids.clone()));
            changes.len()
        };
        let lags = |is_alive: bool| broker.now(|_| is_alive).contains(ReplicaId::new(7));
        assert_eq!(exchange(), 0);
        controller.set(leader, vec![9, 8, 7]);
        assert_eq!((exchange(), exchange(), lags(true), lags(false)), (1, 0, true, false));
        controller.set(leader, Vec::new());
        assert_eq!((exchange(), exchange(), lags(true)), (1, 0, false));
    }

    #[test]
    fn hung_disk_is_forgotten_when_it_works_or_its_broker_is_dead() {
        let controller = LaggingReplicas::default();
        let note = |id, hangs, dead| controller.note_disk(BrokerId::new(id), hangs, |broker| broker.get() != dead);
        assert_eq!((note(3, true, 0), note(2, true, 0)), (vec![3], vec![2, 3]));
        assert_eq!((note(2, false, 0), note(1, false, 3)), (vec![3], vec![]));
    }
}
