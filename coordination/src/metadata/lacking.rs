//! Decides whether a partition is under-replicated. The health, the lists, the metrics and readiness all ask here.

use super::change::{PartitionEntry, ReplicaLocation};

/// Returns the replicas that a partition lacks. It is under-replicated unless the list is empty. `is_in_sync` must
/// hold for the leader and for the voters that are in sync, and not for learners. `is_copying` must hold for the
/// replicas on working brokers that have no vote yet.
///
/// A move is work, not a fault: the partition lacks nothing while all its old replicas, or all its new ones, are in
/// sync. Otherwise it lacks old replicas as long as the move can be cancelled, and new ones afterwards.
///
/// A change that only adds replicas has no old ones in the metadata. It is work too if a user's order is stored with
/// it. Otherwise it may follow a recovery, and the added replicas are lacking until they vote.
pub fn lacking(
    entry: &PartitionEntry,
    is_in_sync: impl Fn(&ReplicaLocation) -> bool,
    is_copying: impl Fn(&ReplicaLocation) -> bool,
) -> Vec<ReplicaLocation> {
    let behind = |places: &[ReplicaLocation]| -> Vec<ReplicaLocation> {
        places.iter().filter(|place| !is_in_sync(place)).copied().collect()
    };
    let mut new = behind(entry.replicas());
    if !entry.is_changing() && entry.order().is_some_and(|order| !order.user.is_empty()) {
        new.retain(|place| !is_copying(place));
    }
    if new.is_empty() || !entry.is_changing() {
        return new;
    }
    let old = entry.voters();
    // Once an old replica has left, the remaining ones are too few.
    let is_whole = old.len() == entry.before().len();
    let old = behind(&old);
    if is_whole && (old.is_empty() || !entry.may_remove()) { old } else { new }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{BrokerId, DirectoryId, ReplicaId};

    use super::super::change::Assignment;
    use super::super::order::{Order, OrderKind};
    use super::*;

    fn place(id: u64) -> ReplicaLocation {
        ReplicaLocation {
            broker: BrokerId::new(id as i32),
            directory: DirectoryId::new(1),
            replica: ReplicaId::new(id),
        }
    }

    #[test]
    fn partition_lacks_nothing_while_all_old_or_all_new_replicas_are_in_sync() {
        let places = |ids: &[u64]| ids.iter().copied().map(place).collect::<Vec<_>>();
        let at_rest = PartitionEntry::new(Assignment::new(places(&[1, 2, 3])));
        let moved = |to: &[u64]| PartitionEntry::new(Assignment::moved(&at_rest, places(to)));
        let progressed = |entry: &PartitionEntry, removed: &[ReplicaId]| {
            PartitionEntry::new(Assignment::progressed(entry, true, removed).expect("progress"))
        };
        let moving = moved(&[1, 2, 4]);
        let ending = progressed(&moving, &[]);
        let half_removed = progressed(&moved(&[1, 4, 5]), &[ReplicaId::new(3)]);
        let cancelled = PartitionEntry::new(Assignment::cancelled(&moving).expect("cancelled"));
        let replaced = PartitionEntry::new(Assignment::replaced(&at_rest, place(3), place(4)));
        let grown = moved(&[1, 2, 3, 4]);
        let order = Some(Order::new(OrderKind::ReplicationFactor, "ada"));
        let grown_on_request = PartitionEntry::new(Assignment { order, ..grown.assignment() });
        let rows: [(&PartitionEntry, &[u64], &[u64]); 14] = [
            (&grown_on_request, &[1, 2, 3], &[]),
            (&grown_on_request, &[1, 3], &[2]),
            (&at_rest, &[1, 2, 3], &[]),
            (&at_rest, &[1, 3], &[2]),
            (&moving, &[1, 2, 3], &[]),
            (&moving, &[1, 2], &[3]),
            (&moving, &[1, 3, 4], &[2]),
            (&ending, &[1, 2, 3], &[]),
            (&ending, &[1, 2, 4], &[]),
            (&ending, &[1, 2], &[4]),
            (&half_removed, &[1, 2, 4], &[5]),
            (&cancelled, &[1, 2, 3], &[]),
            (&replaced, &[1, 2], &[4]),
            (&grown, &[1, 2, 3], &[4]),
        ];
        for (entry, in_sync, expected) in rows {
            let found = lacking(entry, |place| in_sync.contains(&place.replica.get()), |place| place.replica.get() > 3);
            assert_eq!(found, places(expected), "{in_sync:?} of {entry:?}");
        }
    }
}
