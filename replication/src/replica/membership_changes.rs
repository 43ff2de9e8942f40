//! Changes of the Raft group's members, which a leader proposes one at a time.

use flowstone_protocol::{ControlType, Error, ErrorCode, RaftIndex, ReplicaId};

use super::Replica;
use crate::effects::{Answer, Effects};
use crate::membership::{Membership, MembershipChange};
use crate::parked::Waiting;
use crate::raft_adapter;
use crate::reply::Reply;
use crate::request::GroupStatus;
use crate::state_machine::Machine;

const IN_PROGRESS: &str = "another membership change of this partition is in progress";
const REMOVES_LEADER: &str =
    "the replica is the leader: transfer leadership first, then send the change to the new leader";

impl<M: Machine> Replica<M> {
    pub(super) fn propose_membership(
        &mut self,
        change: &MembershipChange,
        reply: Reply<Result<(), Error>>,
        fx: &mut Effects<M>,
    ) {
        match self.try_propose_membership(change) {
            Ok(Some(index)) => self.parked.park(index, false, Waiting::Membership { reply }),
            Ok(None) => fx.answers.push(Answer::ChangeMembership { reply, result: Ok(()) }),
            Err(error) => fx.answers.push(Answer::ChangeMembership { reply, result: Err(error) }),
        }
    }

    /// Proposes a membership change and returns its Raft index, or `None` if the change is already in effect.
    fn try_propose_membership(&mut self, change: &MembershipChange) -> Result<Option<RaftIndex>, Error> {
        if let Some(error) = self.unavailable().or_else(|| self.handing_over()) {
            return Err(error);
        }
        // The Raft crate would replace a second change by an empty entry without an error.
        if self.proposals.iter().any(raft_adapter::changes_members) || self.raft.has_pending_change() {
            return Err(self.overloaded(IN_PROGRESS));
        }
        let members @ Membership { voters, learners, .. } = self.members.current();
        let own = self.config.replica;
        let refused = match *change {
            MembershipChange::LeaveJoint if !members.is_joint() => return Ok(None),
            MembershipChange::LeaveJoint if !voters.contains(&own) => Some(REMOVES_LEADER),
            MembershipChange::LeaveJoint => None,
            _ if members.is_joint() => return Err(self.overloaded(IN_PROGRESS)),
            MembershipChange::EnterJoint { ref promoted, ref removed } => check_swap(members, promoted, removed),
            MembershipChange::AddLearner(replica) if learners.contains(&replica) => return Ok(None),
            MembershipChange::AddLearner(replica) if voters.contains(&replica) => {
                Some("the replica is already a voter")
            }
            MembershipChange::AddLearner(replica) if replica.get() == 0 => Some("0 is not a valid replica id"),
            MembershipChange::Promote(_) => Some("only a joint change promotes a learner"),
            // The first repetition of a removal is proposed as an empty change: see `GroupStatus::change_is_known`.
            MembershipChange::Remove(replica) if !members.contains(replica) && self.members.is_change_known() => {
                return Ok(None);
            }
            MembershipChange::Remove(replica) if voters == &[replica] => Some("the replica is the only voter"),
            MembershipChange::Remove(replica) if replica == own => Some(REMOVES_LEADER),
            _ => None,
        };
        if let Some(why) = refused {
            return Err(Error::new(
                ErrorCode::InvalidRequest,
                format!("cannot change the membership ({change:?}): {why}"),
            )
            .with_partition(self.config.tp.partition));
        }
        self.accept_control(ControlType::Membership, change.encode()).map(Some)
    }

    pub(super) fn group(&self) -> GroupStatus {
        GroupStatus {
            replica: self.config.replica,
            leader: self.raft.leader(),
            term: self.raft.term(),
            commit: self.raft.committed(),
            last: self.raft.last_index(),
            last_term: self.raft.log().last_term(),
            membership: self.members.current().clone(),
            members: self.raft.members(),
            change_is_known: self.members.is_change_known(),
            changed_at: self.members.changed_at(),
            pulled: None,
            installed_bytes: 0,
        }
    }
}

/// Returns why a group with these `members` cannot swap these voters; `None` if it can.
fn check_swap(members: &Membership, promoted: &[ReplicaId], removed: &[ReplicaId]) -> Option<&'static str> {
    if promoted.is_empty() && removed.is_empty() {
        Some("it names no replica")
    } else if !promoted.iter().all(|replica| members.learners.contains(replica)) {
        Some("a replica to promote is not a learner")
    } else if !removed.iter().all(|replica| members.voters.contains(replica)) {
        Some("a replica to remove is not a voter")
    } else if promoted.is_empty() && members.voters.iter().all(|voter| removed.contains(voter)) {
        Some("no voter would be left")
    } else {
        None
    }
}
