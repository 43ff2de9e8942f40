//! Changes all voters in one joint change. The group needs a majority of its old voters, then of both the old and the
//! new ones, then of the new ones. So replicas that are a majority of both can work at every moment.

use flowstone_protocol::ReplicaId;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::{PlanStep, Target, is_in_sync, lives};
use crate::membership::MembershipChange;
use crate::request::GroupStatus;

/// Returns the next step of a group that is not joint, and in which every wanted replica is a member.
pub(super) fn next_step(view: &GroupStatus, target: &Target<'_>) -> PlanStep {
    let voters = &view.membership.voters;
    let leavers = target.leavers();
    // The move can still be cancelled, so the old voters must not depend on a new one.
    if !leavers.is_empty() && !target.may_remove && !is_injected(Bug::SwapBeforeMayRemove) {
        let have_caught_up = target.wanted.iter().all(|&replica| is_in_sync(view, replica));
        return if have_caught_up { PlanStep::ReportMayRemove } else { PlanStep::Nothing };
    }
    let promoted: Vec<ReplicaId> = target.wanted.iter().copied().filter(|replica| !voters.contains(replica)).collect();
    let removed: Vec<ReplicaId> = leavers.iter().copied().filter(|replica| voters.contains(replica)).collect();
    if removed.is_empty() && !leavers.is_empty() {
        return target.finish(view);
    }
    // A replica that is down does not hold up the others: it may never return, and only a partition at rest is healed.
    // It becomes a voter with them, since promoting only the others would make a set that is neither old nor new.
    let is_ready = |replica: ReplicaId| is_in_sync(view, replica) || target.down.contains(&replica);
    let has_gain = !removed.is_empty() || promoted.iter().any(|&replica| is_in_sync(view, replica));
    if !has_gain || !promoted.iter().copied().all(is_ready) {
        return PlanStep::Nothing;
    }
    let change = MembershipChange::EnterJoint { promoted, removed };
    let joint = view.membership.after(&change);
    let works = |replica| if voters.contains(&replica) { lives(view, replica) } else { is_in_sync(view, replica) };
    if !joint.has_majority(works) {
        return PlanStep::Nothing;
    }
    // A replica still counts as alive for a second after its death, and a joint group cannot go back. So both
    // majorities must first acknowledge an empty change.
    let has_answered = |replica| {
        let has_it = view.members.iter().any(|member| member.replica == replica && member.matched >= view.changed_at);
        view.change_is_known && has_it && works(replica)
    };
    if joint.has_majority(has_answered) || is_injected(Bug::SwapWithoutProbe) {
        PlanStep::Change(change)
    } else if view.change_is_known {
        PlanStep::Nothing
    } else {
        PlanStep::Change(MembershipChange::EMPTY)
    }
}

#[cfg(test)]
mod tests {
    use super::super::PlanStep::{Change, Done, Nothing, ReportMayRemove, TransferAway};
    use super::super::forced_step;
    use super::super::testing::{Group, id, ids};
    use super::*;
    use crate::membership::Membership;
    use crate::membership::MembershipChange::{AddLearner, LeaveJoint, Remove};

    fn group(voters: &[u64], dead: &[u64]) -> Group {
        Group::new(voters, voters[0], dead)
    }

    fn enter(promoted: &[u64], removed: &[u64]) -> PlanStep {
        Change(MembershipChange::EnterJoint { promoted: ids(promoted), removed: ids(removed) })
    }

    #[test]
    fn voter_is_swapped_only_after_the_controller_permits_it() {
        let steps = group(&[1, 2, 3], &[]).drive(&[1, 2, 4], &[3], false);
        assert_eq!(steps[..3], [Change(AddLearner(id(4))), ReportMayRemove, Change(MembershipChange::EMPTY)]);
        let (confirmed, removed) = (Change(Remove(id(3))), ids(&[3]));
        assert_eq!(steps[3..], [enter(&[4], &[3]), Change(LeaveJoint), confirmed, Done { removed }]);
    }

    #[test]
    fn leaving_leader_hands_over_while_the_group_is_joint() {
        let steps = group(&[1], &[]).drive(&[2], &[1], false);
        assert_eq!(steps[3..6], [enter(&[2], &[1]), TransferAway(id(2)), Change(LeaveJoint)]);
    }

    #[test]
    fn needed_replica_must_acknowledge_an_entry_after_the_permission() {
        let mut group = group(&[1], &[]);
        group.change(&AddLearner(id(2)));
        assert_eq!(group.next(&[2], &[1], true), Change(MembershipChange::EMPTY));
        group.change(&MembershipChange::EMPTY);
        assert_eq!(group.next(&[2], &[1], true), enter(&[2], &[1]));
        group.view.changed_at = group.view.last.next();
        assert_eq!(group.next(&[2], &[1], true), Nothing);
    }

    #[test]
    fn majority_of_old_and_new_replicas_suffices_in_every_move() {
        let set = |bits: u64| (1..=6).filter(|replica| bits >> (replica - 1) & 1 == 1).collect::<Vec<u64>>();
        let voters = |set: &[u64]| Membership::of_voters(ids(set));
        for (old, new) in [1, 3, 7, 15, 31].into_iter().flat_map(|old| (1..64).map(move |new| (old, new))) {
            let mut group = group(&set(old), &[]);
            group.drive(&set(new), &set(old & !new), false);
            assert_eq!(group.view.membership, voters(&set(new)));
            for up in (0..64).map(|bits| ids(&set(bits))) {
                let suffices = |members: &Membership| members.has_majority(|replica| up.contains(&replica));
                let is_promised = suffices(&voters(&set(old))) && suffices(&voters(&set(new)));
                assert!(!is_promised || group.history.iter().all(suffices), "{up:?} in {:?}", group.history);
            }
        }
    }

    #[test]
    fn dead_target_never_votes_while_the_move_can_be_cancelled() {
        let mut group = Group { down: ids(&[2]), ..group(&[1], &[2]) };
        assert_eq!(group.drive(&[2], &[1], false), [Change(AddLearner(id(2))), Nothing]);
        assert_eq!(group.drive(&[2], &[1], true), [Nothing], "the new voters would have no majority");
        assert_eq!(group.drive(&[1], &[2], true).last(), Some(&Done { removed: ids(&[2]) }));
        assert!(group.history.iter().all(|members| members.is_only_voter(id(1))));
    }

    #[test]
    fn silent_target_is_awaited_unless_its_broker_is_down() {
        let mut group = group(&[1], &[3]);
        assert_eq!(group.drive(&[1, 2, 3], &[], false)[2..], [Nothing]);
        group.down = ids(&[3]);
        assert_eq!(group.drive(&[1, 2, 3], &[], false)[1..], [enter(&[2, 3], &[]), Change(LeaveJoint), Nothing]);
    }

    #[test]
    fn replica_that_is_down_is_not_promoted_by_itself() {
        let mut group = Group { down: ids(&[4]), ..group(&[1, 2, 3], &[4]) };
        assert_eq!(group.drive(&[1, 2, 3, 4], &[], false), [Change(AddLearner(id(4))), Nothing]);
    }

    #[test]
    fn move_that_began_with_single_changes_ends_or_is_cancelled() {
        for (wanted, leaving, may_remove) in [([1, 2, 4], 3, false), ([1, 2, 3], 4, true)] {
            let mut group = group(&[1, 2, 3, 4], &[]);
            assert_eq!(group.drive(&wanted, &[leaving], may_remove).last(), Some(&Done { removed: ids(&[leaving]) }));
            assert_eq!(group.view.membership, Membership::of_voters(ids(&wanted)));
        }
    }

    #[test]
    fn no_voter_is_removed_before_controller_permits_it() {
        let mut group = group(&[1, 2, 3, 4], &[]);
        assert_eq!(group.next(&[1, 2, 4], &[3], false), ReportMayRemove);
        group.view.members[3].in_sync = false;
        assert_eq!(group.next(&[1, 2, 4], &[3], false), Nothing);
    }

    #[test]
    fn cancelled_change_removes_only_new_replica() {
        let mut group = group(&[1, 2, 3], &[]);
        group.change(&AddLearner(id(4)));
        let steps = group.drive(&[1, 2, 3], &[4], true);
        assert_eq!(steps, [Change(Remove(id(4))), Change(Remove(id(4))), Done { removed: ids(&[4]) }]);
    }

    #[test]
    fn removal_that_would_lose_majority_is_not_planned() {
        // One of three voters is dead and a live one should leave. The remaining two would need both votes.
        assert_eq!(group(&[1, 2, 3], &[2]).next(&[1, 2], &[3], true), Nothing);
    }

    #[test]
    fn removal_is_done_only_after_empty_second_change() {
        let mut group = group(&[1, 2, 4], &[]);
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
        let mut group = group(&[1, 2, 3], &[]);
        group.view.leader = Some(id(2));
        assert_eq!(group.next(&[1, 2, 4], &[3], false), Nothing);
    }

    #[test]
    fn joint_state_is_left_without_a_target() {
        let mut group = group(&[1, 2, 3], &[]);
        assert_eq!(forced_step(&group.view, &[]), None);
        group.change(&MembershipChange::EnterJoint { promoted: ids(&[4]), removed: ids(&[1]) });
        assert_eq!(forced_step(&group.view, &ids(&[1, 4])), Some(TransferAway(id(4))));
        (group.view.replica, group.view.leader) = (id(4), Some(id(4)));
        assert_eq!(forced_step(&group.view, &[]), Some(Change(LeaveJoint)));
    }
}
