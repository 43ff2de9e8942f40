//! Changes one voter at a time, as brokers below feature level 5 do. The leader removes dead replicas first and itself
//! last, and always keeps a group that can elect a leader among the replicas that are alive at that moment.

use flowstone_protocol::ReplicaId;

use super::{PlanStep, Target, is_in_sync, lives};
use crate::membership::MembershipChange::{self, Promote, Remove};
use crate::request::GroupStatus;

/// Returns the next step of a group in which every wanted replica is a member.
pub(super) fn next_step(view: &GroupStatus, target: &Target<'_>) -> PlanStep {
    let is_voter = |replica: ReplicaId| view.membership.voters.contains(&replica);
    let in_sync = |replica: ReplicaId| is_in_sync(view, replica);
    let if_electable = |change: MembershipChange| {
        view.membership.after(&change).has_majority(|replica| lives(view, replica)).then_some(PlanStep::Change(change))
    };
    let (wanted, leavers) = (|| target.wanted.iter().copied(), target.leavers());
    let leaving_voters = || leavers.iter().copied().filter(|&replica| is_voter(replica));

    // A dead voter makes every majority harder to reach, so it is removed before any promotion.
    let dead = leaving_voters().find(|&replica| target.may_remove && !lives(view, replica));
    let newcomer = wanted().find(|&replica| !is_voter(replica) && in_sync(replica));
    if let Some(step) = dead.map(Remove).into_iter().chain(newcomer.map(Promote)).find_map(if_electable) {
        return step;
    }
    let all_in = wanted().all(is_voter);
    if !target.may_remove {
        let have_caught_up = all_in && !leavers.is_empty() && wanted().all(in_sync);
        return if have_caught_up { PlanStep::ReportMayRemove } else { PlanStep::Nothing };
    }
    if leaving_voters().next().is_none() {
        return target.finish(view);
    }
    // Live replicas, the leader last: another replica must lead before its removal.
    let step = match leaving_voters().find(|&replica| replica != view.replica) {
        _ if !all_in => None,
        Some(replica) => if_electable(Remove(replica)),
        None => wanted().find(|&replica| replica != view.replica && in_sync(replica)).map(PlanStep::TransferAway),
    };
    step.unwrap_or(PlanStep::Nothing)
}

#[cfg(test)]
mod tests {
    use super::super::PlanStep::{Change, Done, Nothing, ReportMayRemove, TransferAway};
    use super::super::testing::{Group, id, ids};
    use crate::membership::MembershipChange::{AddLearner, Promote, Remove};

    #[test]
    fn live_voter_is_removed_after_promotion() {
        let steps = Group::new(&[1, 2, 3], 1, &[]).drive(&[1, 2, 4], &[3], false);
        // The second removal is empty. It proves that the first one is committed.
        let out = [Change(Remove(id(3))), Change(Remove(id(3))), Done { removed: ids(&[3]) }];
        assert_eq!(steps[..3], [Change(AddLearner(id(4))), Change(Promote(id(4))), ReportMayRemove]);
        assert_eq!(steps[3..], out);
    }

    #[test]
    fn dead_voter_is_removed_before_promotion() {
        let steps = Group::new(&[1, 2, 3], 1, &[3]).drive(&[1, 2, 4], &[3], true);
        assert_eq!(steps[..4], [AddLearner(id(4)), Remove(id(3)), Promote(id(4)), Remove(id(3))].map(Change));
        assert_eq!(steps[4..], [Done { removed: ids(&[3]) }]);
    }

    #[test]
    fn leaving_leader_transfers_leadership_first() {
        let mut group = Group::new(&[1, 2, 3], 1, &[]);
        let steps = group.drive(&[4, 5, 6], &[1, 2, 3], false);
        let transfer = steps.iter().position(|step| *step == TransferAway(id(4))).expect("leadership is transferred");
        let out = steps.iter().position(|step| *step == Change(Remove(id(1)))).expect("the replica is removed");
        assert!(transfer < out, "{steps:?}");
        assert_eq!(group.view.membership.voters, ids(&[4, 5, 6]));
        assert_eq!(steps.last(), Some(&Done { removed: ids(&[1, 2, 3]) }));
    }

    #[test]
    fn no_voter_is_removed_before_controller_permits_it() {
        let mut group = Group::new(&[1, 2, 3, 4], 1, &[]);
        assert_eq!(group.next(&[1, 2, 4], &[3], false), ReportMayRemove);
        group.view.members[3].in_sync = false;
        assert_eq!(group.next(&[1, 2, 4], &[3], false), Nothing);
    }

    #[test]
    fn cancelled_change_removes_only_new_replica() {
        let mut group = Group::new(&[1, 2, 3], 1, &[]);
        group.change(&AddLearner(id(4)));
        let steps = group.drive(&[1, 2, 3], &[4], true);
        assert_eq!(steps, [Change(Remove(id(4))), Change(Remove(id(4))), Done { removed: ids(&[4]) }]);
    }

    #[test]
    fn removal_that_would_lose_majority_is_not_planned() {
        // One of three voters is dead and a live one should leave. The remaining two would need both votes.
        assert_eq!(Group::new(&[1, 2, 3], 1, &[2]).next(&[1, 2], &[3], true), Nothing);
    }

    #[test]
    fn removal_is_done_only_after_empty_second_change() {
        let mut group = Group::new(&[1, 2, 4], 1, &[]);
        assert_eq!(group.next(&[1, 2, 4], &[3], true), Change(Remove(id(3))), "an empty second change");
        group.view.change_is_known = true;
        assert_eq!(group.next(&[1, 2, 4], &[3], true), Done { removed: ids(&[3]) });
    }

    #[test]
    fn removed_leader_transfers_leadership_first() {
        let mut group = Group::new(&[1, 2, 4], 3, &[]);
        assert_eq!(group.next(&[1, 2, 4], &[3], true), TransferAway(id(1)));
        (group.view.replica, group.view.leader) = (id(1), Some(id(1)));
        assert_eq!(group.next(&[1, 2, 4], &[3], true), Change(Remove(id(3))));
    }

    #[test]
    fn follower_plans_nothing() {
        let mut group = Group::new(&[1, 2, 3], 1, &[]);
        group.view.leader = Some(id(2));
        assert_eq!(group.next(&[1, 2, 4], &[3], false), Nothing);
    }
}
