//! Decides how a leader changes the members of its Raft group. The leader changes one replica at a time, removes dead
//! replicas first and itself last, and always keeps a group that can elect a leader.
//!
//! [`next_step`] is a pure function of the group's status and the target membership. The leader calls it again after
//! every step. The function keeps no state, so a new leader continues where the last one stopped. See
//! `docs/internals/replication.md`.

use flowstone_protocol::ReplicaId;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::request::{GroupStatus, MemberStatus};

/// Next step by which a leader changes the members of its Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanStep {
    /// Do nothing: the group already has its target membership, or a replica has to catch up first.
    Nothing,
    /// Add the replica as a learner.
    AddLearner(ReplicaId),
    /// Make the learner a voter.
    Promote(ReplicaId),
    /// Remove the replica from the Raft group.
    Remove(ReplicaId),
    /// Transfer leadership to the given replica, because the current leader must leave the Raft group.
    TransferAway(ReplicaId),
    /// Report to the controller that every replica of the target membership is a voter and has caught up. The
    /// controller can then permit the removal of the replicas that are to leave the group.
    ReportMayRemove,
    /// Report to the controller that the membership change is complete: the old replicas have left the group for good.
    Done {
        /// Replicas that have left the Raft group, so that the controller may delete them.
        removed: Vec<ReplicaId>,
    },
}

/// Returns the leader's next step in a membership change. `wanted` lists the replicas that should end up as voters, and
/// `leaving` lists those to remove. Replicas are removed only if `may_remove` is true, which means that the controller
/// has permitted it.
///
/// `view` must be the group status as the leader reports it. If another replica reported it, the result is
/// [`PlanStep::Nothing`].
pub fn next_step(view: &GroupStatus, wanted: &[ReplicaId], leaving: &[ReplicaId], may_remove: bool) -> PlanStep {
    if view.leader != Some(view.replica) {
        return PlanStep::Nothing;
    }
    let voters = &view.membership.voters;
    let is_voter = |replica: ReplicaId| voters.contains(&replica);
    let is_member = |replica: ReplicaId| is_voter(replica) || view.membership.learners.contains(&replica);
    let member = |replica: ReplicaId| view.members.iter().find(|member| member.replica == replica);
    let lives = |replica: ReplicaId| replica == view.replica || member(replica).is_some_and(|member| member.is_active);
    let in_sync = |replica: ReplicaId| {
        replica == view.replica
            || is_injected(Bug::PromoteTooEarly)
            || member(replica).is_some_and(|member: &MemberStatus| member.is_active && member.in_sync)
    };

    // A replica that was elected before its own removal was committed still leads, but can no longer propose anything.
    if !is_member(view.replica) {
        let successor = wanted.iter().copied().find(|&replica| is_voter(replica) && in_sync(replica));
        return successor.map_or(PlanStep::Nothing, PlanStep::TransferAway);
    }

    // New replicas catch up as learners. They have no vote, so any number may do so in parallel.
    if let Some(&replica) = wanted.iter().find(|&&replica| !is_member(replica)) {
        return PlanStep::AddLearner(replica);
    }
    // A learner that is neither wanted nor leaving is left over from an earlier change.
    let stray = view.membership.learners.iter().find(|replica| !wanted.contains(replica) && !leaving.contains(replica));
    if let Some(&replica) = stray {
        return PlanStep::Remove(replica);
    }

    let leavers: Vec<_> = leaving.iter().copied().filter(|&replica| !wanted.contains(&replica)).collect();
    if may_remove {
        // Learners can be removed at any time, as they have no vote.
        if let Some(&replica) = leavers.iter().find(|&&replica| is_member(replica) && !is_voter(replica)) {
            return PlanStep::Remove(replica);
        }
        // A dead voter makes every majority harder to reach. It is removed before any promotion, if the remaining
        // voters can still elect a leader.
        let dead = leavers.iter().copied().find(|&replica| is_voter(replica) && !lives(replica));
        if let Some(replica) = dead
            && can_elect(voters.iter().copied().filter(|&voter| voter != replica), &lives)
        {
            return PlanStep::Remove(replica);
        }
    }

    let newcomer = wanted.iter().copied().find(|&replica| !is_voter(replica) && in_sync(replica));
    if let Some(replica) = newcomer
        && can_elect(voters.iter().copied().chain([replica]), &lives)
    {
        return PlanStep::Promote(replica);
    }

    let all_in = wanted.iter().all(|&replica| is_voter(replica));
    let leaving_members: Vec<_> = leavers.iter().copied().filter(|&replica| is_member(replica)).collect();
    if !may_remove {
        return if all_in && !leavers.is_empty() && wanted.iter().all(|&replica| in_sync(replica)) {
            PlanStep::ReportMayRemove
        } else {
            PlanStep::Nothing
        };
    }
    if leaving_members.is_empty() {
        return match leavers.first() {
            _ if leaving.is_empty() => PlanStep::Nothing,
            // The controller deletes a replica once it is reported as removed. Voters that do not know about the
            // removal may still need its vote, so an empty second change must be committed first.
            Some(&replica) if !view.change_is_known => PlanStep::Remove(replica),
            _ => PlanStep::Done { removed: leavers },
        };
    }
    if !all_in {
        return PlanStep::Nothing;
    }
    // Live replicas, the leader last: another replica must lead before its removal.
    let next = leaving_members.iter().copied().find(|&replica| replica != view.replica);
    match next {
        Some(replica) if can_elect(voters.iter().copied().filter(|&voter| voter != replica), &lives) => {
            PlanStep::Remove(replica)
        }
        Some(_) => PlanStep::Nothing,
        None => match wanted.iter().copied().find(|&replica| replica != view.replica && in_sync(replica)) {
            Some(successor) => PlanStep::TransferAway(successor),
            None => PlanStep::Nothing,
        },
    }
}

/// Returns whether a majority of these voters is alive.
fn can_elect(voters: impl Iterator<Item = ReplicaId>, lives: &impl Fn(ReplicaId) -> bool) -> bool {
    let (mut all, mut alive) = (0, 0);
    for voter in voters {
        all += 1;
        alive += usize::from(lives(voter));
    }
    alive > all / 2
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{RaftIndex, Term};

    use super::*;
    use crate::membership::{Membership, MembershipChange};

    /// A Raft group in a test. Membership changes are applied at once.
    struct Group {
        view: GroupStatus,
        dead: Vec<u64>,
    }

    fn id(replica: u64) -> ReplicaId {
        ReplicaId::new(replica)
    }

    fn ids(replicas: &[u64]) -> Vec<ReplicaId> {
        replicas.iter().copied().map(ReplicaId::new).collect()
    }

    impl Group {
        fn new(voters: &[u64], leader: u64, dead: &[u64]) -> Self {
            let view = GroupStatus {
                replica: id(leader),
                leader: Some(id(leader)),
                term: Term::new(3),
                commit: RaftIndex::new(9),
                last: RaftIndex::new(9),
                last_term: Term::new(3),
                membership: Membership { voters: ids(voters), learners: Vec::new() },
                members: Vec::new(),
                change_is_known: false,
                pulled: None,
            };
            let mut group = Self { view, dead: dead.to_vec() };
            group.look();
            group
        }

        fn look(&mut self) {
            let membership = &self.view.membership;
            let all = membership.voters.iter().chain(&membership.learners);
            self.view.members = all
                .map(|&replica| {
                    let lives = !self.dead.contains(&replica.get());
                    MemberStatus {
                        replica,
                        is_learner: membership.learners.contains(&replica),
                        matched: RaftIndex::new(9),
                        is_active: lives,
                        in_sync: lives,
                        lag_entries: 0,
                    }
                })
                .collect();
        }

        fn change(&mut self, change: MembershipChange) {
            let before = self.view.membership.clone();
            let Membership { voters, learners } = &mut self.view.membership;
            match change {
                MembershipChange::AddLearner(replica) => learners.push(replica),
                MembershipChange::Promote(replica) => {
                    learners.retain(|&other| other != replica);
                    voters.push(replica);
                }
                MembershipChange::Remove(replica) => {
                    learners.retain(|&other| other != replica);
                    voters.retain(|&other| other != replica);
                }
            }
            self.view.change_is_known = before == self.view.membership;
            self.look();
        }

        /// Applies the steps that `next_step` returns until the membership change ends. Returns all these steps.
        fn drive(&mut self, wanted: &[u64], leaving: &[u64], may_remove: bool) -> Vec<PlanStep> {
            let (wanted, leaving) = (ids(wanted), ids(leaving));
            let mut may_remove = may_remove;
            let mut steps = Vec::new();
            loop {
                assert!(steps.len() < 50, "the plan does not end: {steps:?}");
                let step = next_step(&self.view, &wanted, &leaving, may_remove);
                match step.clone() {
                    PlanStep::Nothing | PlanStep::Done { .. } => {
                        steps.push(step);
                        return steps;
                    }
                    PlanStep::AddLearner(replica) => self.change(MembershipChange::AddLearner(replica)),
                    PlanStep::Promote(replica) => self.change(MembershipChange::Promote(replica)),
                    PlanStep::Remove(replica) => {
                        assert_ne!(replica, self.view.replica, "a leader does not remove itself");
                        self.change(MembershipChange::Remove(replica));
                    }
                    PlanStep::TransferAway(to) => {
                        self.view.replica = to;
                        self.view.leader = Some(to);
                    }
                    PlanStep::ReportMayRemove => may_remove = true,
                }
                steps.push(step);
                let lives = |replica: ReplicaId| !self.dead.contains(&replica.get());
                assert!(
                    can_elect(self.view.membership.voters.iter().copied(), &lives),
                    "no majority is alive: {steps:?}"
                );
            }
        }
    }

    #[test]
    fn live_voter_is_removed_after_promotion() {
        use PlanStep::{AddLearner, Done, Promote, Remove, ReportMayRemove};
        let steps = Group::new(&[1, 2, 3], 1, &[]).drive(&[1, 2, 4], &[3], false);
        let removed = ids(&[3]);
        // The second removal is empty. It proves that the first one is committed.
        let out = [Remove(id(3)), Remove(id(3)), Done { removed }];
        assert_eq!(steps[..3], [AddLearner(id(4)), Promote(id(4)), ReportMayRemove]);
        assert_eq!(steps[3..], out);
    }

    #[test]
    fn dead_voter_is_removed_before_promotion() {
        use PlanStep::{AddLearner, Done, Promote, Remove};
        let steps = Group::new(&[1, 2, 3], 1, &[3]).drive(&[1, 2, 4], &[3], true);
        let removed = ids(&[3]);
        assert_eq!(steps, [AddLearner(id(4)), Remove(id(3)), Promote(id(4)), Remove(id(3)), Done { removed }]);
    }

    #[test]
    fn leaving_leader_transfers_leadership_first() {
        let mut group = Group::new(&[1, 2, 3], 1, &[]);
        let steps = group.drive(&[4, 5, 6], &[1, 2, 3], false);
        let transfer =
            steps.iter().position(|step| *step == PlanStep::TransferAway(id(4))).expect("leadership is transferred");
        let out = steps.iter().position(|step| *step == PlanStep::Remove(id(1))).expect("the replica is removed");
        assert!(transfer < out, "{steps:?}");
        assert_eq!(group.view.membership.voters, ids(&[4, 5, 6]));
        assert_eq!(steps.last(), Some(&PlanStep::Done { removed: ids(&[1, 2, 3]) }));
    }

    #[test]
    fn no_voter_is_removed_before_controller_permits_it() {
        let group = Group::new(&[1, 2, 3, 4], 1, &[]);
        assert_eq!(next_step(&group.view, &ids(&[1, 2, 4]), &ids(&[3]), false), PlanStep::ReportMayRemove);
        let mut lagging = Group::new(&[1, 2, 3, 4], 1, &[]);
        lagging.view.members[3].in_sync = false;
        assert_eq!(next_step(&lagging.view, &ids(&[1, 2, 4]), &ids(&[3]), false), PlanStep::Nothing);
    }

    #[test]
    fn cancelled_change_removes_only_new_replica() {
        let mut group = Group::new(&[1, 2, 3], 1, &[]);
        group.change(MembershipChange::AddLearner(id(4)));
        let steps = group.drive(&[1, 2, 3], &[4], true);
        assert_eq!(steps, [PlanStep::Remove(id(4)), PlanStep::Remove(id(4)), PlanStep::Done { removed: ids(&[4]) }]);
    }

    #[test]
    fn removal_that_would_lose_majority_is_not_planned() {
        // One of three voters is dead and a live one should leave. The remaining two would need both votes.
        let group = Group::new(&[1, 2, 3], 1, &[2]);
        assert_eq!(next_step(&group.view, &ids(&[1, 2]), &ids(&[3]), true), PlanStep::Nothing);
    }

    #[test]
    fn removal_is_done_only_after_empty_second_change() {
        let mut group = Group::new(&[1, 2, 4], 1, &[]);
        let next = |group: &Group| next_step(&group.view, &ids(&[1, 2, 4]), &ids(&[3]), true);
        assert_eq!(next(&group), PlanStep::Remove(id(3)), "an empty second change");
        group.view.change_is_known = true;
        assert_eq!(next(&group), PlanStep::Done { removed: ids(&[3]) });
    }

    #[test]
    fn removed_leader_transfers_leadership_first() {
        let mut group = Group::new(&[1, 2, 4], 3, &[]);
        let next = |group: &Group| next_step(&group.view, &ids(&[1, 2, 4]), &ids(&[3]), true);
        assert_eq!(next(&group), PlanStep::TransferAway(id(1)));
        (group.view.replica, group.view.leader) = (id(1), Some(id(1)));
        assert_eq!(next(&group), PlanStep::Remove(id(3)));
    }

    #[test]
    fn follower_plans_nothing() {
        let mut group = Group::new(&[1, 2, 3], 1, &[]);
        group.view.leader = Some(id(2));
        assert_eq!(next_step(&group.view, &ids(&[1, 2, 4]), &ids(&[3]), false), PlanStep::Nothing);
    }
}
