//! Invariant: replicas that are a majority before a move, and also after it, are a majority at each of its steps. While
//! the move can be cancelled, a majority from before it is enough.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::{ReplicaId, Term, TopicPartition};
use flowstone_replication::{Membership, Role};

use super::{Assigned, Held, Invariant, Sight};

#[derive(Debug, Default)]
struct Promise {
    /// The voters when the partition was last at rest, and each target since then that cannot be cancelled.
    sets: Vec<Vec<ReplicaId>>,
    /// The newest leader's term, and its members when they were last checked.
    seen: (Term, Membership),
}

#[derive(Debug, Default)]
pub(super) struct MoveKeepsMajority {
    promises: BTreeMap<TopicPartition, Promise>,
}

fn is_majority(up: &[ReplicaId], of: &[ReplicaId]) -> bool {
    2 * of.iter().filter(|replica| up.contains(replica)).count() > of.len()
}

impl Invariant for MoveKeepsMajority {
    fn assigned(&mut self, tp: TopicPartition, assigned: &Assigned) {
        let sets = &mut self.promises.entry(tp).or_default().sets;
        match assigned {
            Assigned::Voters(voters) => *sets = vec![voters.clone()],
            Assigned::Target(target) if !sets.is_empty() && !sets.contains(target) => sets.push(target.clone()),
            Assigned::Target(_) => {}
        }
    }

    fn replica(&mut self, sight: &Sight<'_>) -> Held {
        let (tp, members, term) = (sight.who.tp, sight.replica.membership(), sight.status.term);
        let Some(Promise { sets, seen }) = self.promises.get_mut(&tp) else { return Ok(()) };
        // The leader from before a recovery is in none of the sets.
        let is_named = sets.iter().any(|set| set.contains(&sight.who.replica));
        if sight.status.role != Role::Leader || term < seen.0 || *members == seen.1 || !is_named {
            return Ok(());
        }
        *seen = (term, members.clone());
        let all = Vec::from_iter(sets.iter().flatten().copied().collect::<BTreeSet<_>>());
        for bits in 0..1_u32 << all.len().min(16) {
            let up: Vec<ReplicaId> =
                (0..all.len().min(16)).filter(|at| bits >> at & 1 == 1).map(|at| all[at]).collect();
            let suffices =
                is_majority(&up, &members.voters) && (!members.is_joint() || is_majority(&up, &members.outgoing));
            if !suffices && sets.iter().all(|set| is_majority(&up, set)) {
                return Err(format!("{tp}: {up:?} are a majority of each of {sets:?}, but not of {members:?}"));
            }
        }
        Ok(())
    }
}
