//! Decides how a leader changes the members of its Raft group.
//!
//! [`Target::next_step`] is a pure function of the group's status and the target membership. The leader calls it again
//! after every step. It keeps no state, so a new leader continues where the last one stopped. New replicas begin as
//! learners. `joint` then changes all voters at once. See `docs/internals/replication.md`.

mod joint;
#[cfg(test)]
mod testing;

use flowstone_protocol::ReplicaId;
use flowstone_storage::injected_bugs::{Bug, is_injected};

use crate::membership::MembershipChange;
use crate::request::GroupStatus;

/// Next step by which a leader changes the members of its Raft group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlanStep {
    /// Do nothing: the group already has its target membership, or a replica has to catch up first.
    Nothing,
    /// Propose this change.
    Change(MembershipChange),
    /// Transfer leadership to the given replica, because the current leader must leave the Raft group.
    TransferAway(ReplicaId),
    /// Report to the controller that every replica of the target membership has caught up. The controller can then
    /// permit the removal of the replicas that are to leave the group.
    ReportMayRemove,
    /// Report to the controller that the membership change is complete: the old replicas have left the group for good.
    Done {
        /// Replicas that have left the Raft group, so that the controller may delete them.
        removed: Vec<ReplicaId>,
    },
}

/// The members that a Raft group should have.
#[derive(Debug, Clone, Copy)]
pub struct Target<'a> {
    /// The replicas that should end up as voters, the best leader first.
    pub wanted: &'a [ReplicaId],
    /// The replicas to remove.
    pub leaving: &'a [ReplicaId],
    /// Whether the controller has permitted their removal.
    pub may_remove: bool,
    /// Wanted replicas that cannot catch up now, because their broker or its disk is down.
    pub down: &'a [ReplicaId],
}

impl Target<'_> {
    /// Returns the leader's next step. `view` must be the group status as the leader reports it. If another replica
    /// reported it, the result is [`PlanStep::Nothing`].
    pub fn next_step(&self, view: &GroupStatus) -> PlanStep {
        if let Some(step) = forced_step(view, self.wanted) {
            return step;
        }
        let members = &view.membership;
        // New replicas catch up as learners. They have no vote, so any number may do so in parallel.
        if let Some(&replica) = self.wanted.iter().find(|&&replica| !members.contains(replica)) {
            return PlanStep::Change(MembershipChange::AddLearner(replica));
        }
        // A learner that is neither wanted nor leaving is left over from an earlier change.
        let may_go = |replica: &&ReplicaId| {
            !self.wanted.contains(replica) && (self.may_remove || !self.leaving.contains(replica))
        };
        if let Some(&replica) = members.learners.iter().find(may_go) {
            return PlanStep::Change(MembershipChange::Remove(replica));
        }
        joint::next_step(view, self)
    }

    /// Returns the leaving replicas that are not wanted again.
    fn leavers(&self) -> Vec<ReplicaId> {
        self.leaving.iter().copied().filter(|replica| !self.wanted.contains(replica)).collect()
    }

    /// Returns the step after all leaving replicas have left the group.
    fn finish(&self, view: &GroupStatus) -> PlanStep {
        let leavers = self.leavers();
        match leavers.first() {
            _ if self.leaving.is_empty() => PlanStep::Nothing,
            // The controller deletes a replica once it is reported as removed. Voters that do not know about the
            // removal may still need its vote, so an empty second change must be committed first.
            Some(&replica) if !view.change_is_known => PlanStep::Change(MembershipChange::Remove(replica)),
            _ => PlanStep::Done { removed: leavers },
        }
    }
}

/// Returns the step that follows from the group's status alone; `None` if the target decides. A leader takes such a
/// step even with outdated metadata, so that a group never waits for the controller in a state that needs more votes,
/// or accepts no writes. `preferred` orders the leader's successors.
pub fn forced_step(view: &GroupStatus, preferred: &[ReplicaId]) -> Option<PlanStep> {
    let members = &view.membership;
    if view.leader != Some(view.replica) {
        return Some(PlanStep::Nothing);
    }
    // The Raft crate lets a removed leader go on leading, although it can propose nothing. So it hands over before the
    // group leaves the joint state. It may also have been elected while its removal was in its log.
    if !members.voters.contains(&view.replica) {
        let mut successors = preferred.iter().chain(&members.voters).copied();
        let successor = successors.find(|&replica| members.voters.contains(&replica) && is_in_sync(view, replica));
        return Some(successor.map_or(PlanStep::Nothing, PlanStep::TransferAway));
    }
    members.is_joint().then_some(PlanStep::Change(MembershipChange::LeaveJoint))
}

fn lives(view: &GroupStatus, replica: ReplicaId) -> bool {
    replica == view.replica || view.members.iter().any(|member| member.replica == replica && member.is_active)
}

fn is_in_sync(view: &GroupStatus, replica: ReplicaId) -> bool {
    replica == view.replica
        || is_injected(Bug::PromoteTooEarly)
        || view.members.iter().any(|member| member.replica == replica && member.is_active && member.in_sync)
}
