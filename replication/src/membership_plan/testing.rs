//! A Raft group for the tests of plans. Its changes are applied at once.

use flowstone_protocol::{RaftIndex, ReplicaId, Term};

use super::{PlanStep, Target};
use crate::membership::{Membership, MembershipChange};
use crate::request::{GroupStatus, MemberStatus};

pub(super) struct Group {
    pub(super) view: GroupStatus,
    /// The replicas that do not answer.
    pub(super) dead: Vec<u64>,
    /// The replicas that the metadata shows as down.
    pub(super) down: Vec<ReplicaId>,
    /// The members after each change.
    pub(super) history: Vec<Membership>,
}

pub(super) fn id(replica: u64) -> ReplicaId {
    ReplicaId::new(replica)
}

pub(super) fn ids(replicas: &[u64]) -> Vec<ReplicaId> {
    replicas.iter().copied().map(ReplicaId::new).collect()
}

impl Group {
    pub(super) fn new(voters: &[u64], leader: u64, dead: &[u64]) -> Self {
        let view = GroupStatus {
            replica: id(leader),
            leader: Some(id(leader)),
            term: Term::new(3),
            commit: RaftIndex::new(9),
            last: RaftIndex::new(9),
            last_term: Term::new(3),
            membership: Membership::of_voters(ids(voters)),
            members: Vec::new(),
            change_is_known: false,
            changed_at: RaftIndex::new(9),
            pulled: None,
            installed_bytes: 0,
        };
        let mut group = Self { view, dead: dead.to_vec(), down: Vec::new(), history: Vec::new() };
        group.look();
        group
    }

    fn look(&mut self) {
        let membership = &self.view.membership;
        let status = |replica: ReplicaId| {
            let lives = !self.dead.contains(&replica.get());
            MemberStatus {
                replica,
                is_learner: membership.learners.contains(&replica),
                matched: RaftIndex::new(9),
                is_active: lives,
                in_sync: lives,
                lag_entries: 0,
            }
        };
        self.view.members = membership.all().map(status).collect();
    }

    pub(super) fn change(&mut self, change: &MembershipChange) {
        let after = self.view.membership.after(change);
        assert!(after.votes(self.view.replica), "a leader does not remove itself");
        self.view.change_is_known = after == self.view.membership;
        self.history.push(after.clone());
        self.view.membership = after;
        self.look();
    }

    pub(super) fn next(&self, wanted: &[u64], leaving: &[u64], may_remove: bool) -> PlanStep {
        let (wanted, leaving) = (&ids(wanted), &ids(leaving));
        Target { wanted, leaving, may_remove, down: &self.down }.next_step(&self.view)
    }

    /// Takes steps until the membership change ends or waits. Returns all these steps.
    pub(super) fn drive(&mut self, wanted: &[u64], leaving: &[u64], mut may_remove: bool) -> Vec<PlanStep> {
        let mut steps = Vec::new();
        loop {
            assert!(steps.len() < 50, "the plan does not end: {steps:?}");
            let step = self.next(wanted, leaving, may_remove);
            steps.push(step.clone());
            match step {
                PlanStep::Nothing | PlanStep::Done { .. } => return steps,
                PlanStep::Change(change) => self.change(&change),
                PlanStep::TransferAway(to) => (self.view.replica, self.view.leader) = (to, Some(to)),
                PlanStep::ReportMayRemove => may_remove = true,
            }
            let lives = |replica: ReplicaId| !self.dead.contains(&replica.get());
            assert!(self.view.membership.has_majority(lives), "no majority is alive: {steps:?}");
        }
    }
}
