//! Says whose votes a partition may need while the controller does not know how far its move has come.

use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};

/// Returns the sets of replicas of which an election may need a majority. A move swaps its voters in one change, so a
/// new replica has no vote until the old ones may be removed.
pub(super) fn voter_sets(entry: &PartitionEntry) -> Vec<Vec<ReplicaLocation>> {
    let mut sets = vec![entry.voters()];
    if entry.may_remove() {
        sets.push(entry.replicas().to_vec());
    }
    sets
}

/// Returns whether one of `sets` has no majority without the replicas for which `is_gone` holds.
pub(super) fn has_lost_majority(sets: &[Vec<ReplicaLocation>], is_gone: impl Fn(&ReplicaLocation) -> bool) -> bool {
    sets.iter().any(|voters| voters.iter().filter(|place| !is_gone(place)).count() <= voters.len() / 2)
}

#[cfg(test)]
mod tests {
    use flowstone_coordination::metadata::change::Assignment;

    use super::*;
    use crate::cluster::report::tests::place;

    #[test]
    fn joint_move_needs_its_new_replicas_only_once_old_ones_may_be_removed() {
        let lost = |old: &[i32], new: &[i32], may_remove: bool, gone: &[i32]| {
            let places = |brokers: &[i32]| brokers.iter().map(|id| place(*id, *id as u64)).collect::<Vec<_>>();
            let before = PartitionEntry::new(Assignment::new(places(old)));
            let entry = PartitionEntry::new(Assignment { may_remove, ..Assignment::moved(&before, places(new)) });
            has_lost_majority(&voter_sets(&entry), |place| gone.contains(&place.broker.get()))
        };
        let (copying, ending) = (false, true);
        assert!(!lost(&[1], &[2], copying, &[2]));
        assert!(lost(&[1], &[2], copying, &[1]));
        assert!(lost(&[1], &[2], ending, &[2]));
        assert!(!lost(&[1, 2, 3], &[1, 2, 4], ending, &[3, 4]));
        assert!(lost(&[1, 2, 3], &[1, 2, 4], ending, &[2, 4]));
    }
}
