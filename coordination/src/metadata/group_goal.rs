//! Derives the target membership of a partition's Raft group from the metadata, and picks the leader's next step
//! towards that target.

use std::collections::HashSet;

use flowstone_protocol::{BrokerId, LeaderEpoch, ReplicaId, TopicPartition};
use flowstone_replication::membership_plan::{PlanStep, Target, forced_step};
use flowstone_replication::{GroupStatus, MembershipChange};

use super::change::PartitionEntry;
use super::lacking::lacking;
use super::table::{METADATA_PARTITION, MetadataTable};
use super::unfit::{Unfit, UnfitBrokers};

/// Members that a partition's Raft group should have according to the metadata.
#[derive(Clone, Debug)]
pub struct GroupGoal {
    entry: PartitionEntry,
    wanted: Vec<ReplicaId>,
    /// Replicas on live brokers, each with its broker. The leaving ones are last.
    successors: Vec<(ReplicaId, BrokerId)>,
    leaving: Vec<ReplicaId>,
    /// Replicas that should be in the Raft group as permanent learners: they are never promoted to voters.
    observers: Vec<ReplicaId>,
    may_remove: bool,
    is_changing: bool,
    /// Leader epoch of the partition in the metadata from which this `GroupGoal` was derived. If the leader's own epoch
    /// differs, that metadata may be stale, and the leader must not change the Raft group's members based on it. `None`
    /// for the metadata partition, whose leader always has current metadata.
    epoch: Option<LeaderEpoch>,
    /// Broker id and replica id of the partition's preferred leader. `None` if that broker is not alive or does not
    /// accept replicas.
    preferred: Option<(BrokerId, ReplicaId)>,
}

impl GroupGoal {
    pub fn of(table: &MetadataTable, tp: TopicPartition, entry: &PartitionEntry) -> Self {
        let observers =
            if tp == METADATA_PARTITION { table.observers().map(|place| place.replica).collect() } else { Vec::new() };
        let preferred = entry.replicas().first().and_then(|place| {
            let broker = table.broker(place.broker)?;
            broker.takes_replicas().then_some((place.broker, place.replica))
        });
        let successors = entry.places().filter(|place| table.broker(place.broker).is_some_and(|broker| !broker.fenced));
        Self {
            entry: entry.clone(),
            wanted: entry.replicas().iter().map(|place| place.replica).collect(),
            successors: successors.map(|place| (place.replica, place.broker)).collect(),
            leaving: entry.leaving().iter().map(|place| place.replica).collect(),
            observers,
            may_remove: entry.may_remove(),
            is_changing: entry.is_changing(),
            epoch: (tp != METADATA_PARTITION).then(|| entry.leader().map_or(LeaderEpoch::NONE, |leader| leader.epoch)),
            preferred,
        }
    }

    /// Returns the replicas that the partition should have according to the metadata, the preferred leader first.
    pub fn replicas(&self) -> &[ReplicaId] {
        &self.wanted
    }

    /// Returns whether one of `brokers` is alive and has a replica of the partition.
    pub fn involves(&self, brokers: &[BrokerId]) -> bool {
        self.successors.iter().any(|(_, broker)| brokers.contains(broker))
    }

    /// Returns the replicas whose absence makes the partition under-replicated. The disks of `faulty` fail or hang.
    pub fn lacking(&self, view: &GroupStatus, faulty: &[BrokerId]) -> Vec<ReplicaId> {
        let is_in_sync = |id: ReplicaId| {
            id == view.replica || view.members.iter().any(|it| it.replica == id && it.in_sync && !it.is_learner)
        };
        let works = |id: ReplicaId| self.broker_of(id).is_some_and(|broker| !faulty.contains(&broker));
        let lacking = lacking(
            &self.entry,
            |place| is_in_sync(place.replica) && !faulty.contains(&place.broker),
            |place| !view.membership.votes(place.replica) && works(place.replica),
        );
        lacking.into_iter().map(|place| place.replica).collect()
    }

    /// Returns the replicas that have no vote yet, although the metadata shows the partition at rest.
    pub fn added(&self, view: &GroupStatus) -> impl Iterator<Item = ReplicaId> {
        self.wanted.iter().copied().filter(|replica| !self.is_changing && !view.membership.votes(*replica))
    }

    /// Returns whether the partition is being reassigned.
    pub fn is_changing(&self) -> bool {
        self.is_changing
    }

    /// Returns the next step that the leader must take to reach the target membership. `view` is the Raft group's
    /// current status. A step may also add an observer (a permanent learner).
    pub fn next(&self, view: &GroupStatus, unfit: &UnfitBrokers) -> PlanStep {
        let mut wanted = self.wanted.clone();
        wanted.sort_by_key(|replica| self.broker_of(*replica).map_or((true, None), |it| (false, unfit.reason(it))));
        if let Some(step) = forced_step(view, &wanted) {
            return step;
        }
        // After a recovery of the metadata partition, the table may not contain this replica's new id yet. The goal
        // then describes the Raft group from before the recovery.
        let is_named = [&self.wanted, &self.leaving, &self.observers].iter().any(|ids| ids.contains(&view.replica));
        // A goal from before this leadership may be outdated. Following it could return a removed replica to the Raft
        // group, whose broker then deletes it while it votes. A table that names this leadership contains everything
        // that was decided before it.
        let is_current = self.epoch.is_none_or(|epoch| LeaderEpoch::from_term(view.term) == Some(epoch));
        if !is_named || !is_current {
            return PlanStep::Nothing;
        }
        // Observers are hidden from the plan, which would promote or remove every learner.
        let mut voting = view.clone();
        voting.membership.learners.retain(|replica| !self.observers.contains(replica));
        voting.members.retain(|member| !self.observers.contains(&member.replica));
        let is_down = |replica: &ReplicaId| self.broker_of(*replica).is_none_or(|broker| unfit.cannot_store(broker));
        let down: Vec<ReplicaId> = wanted.iter().copied().filter(is_down).collect();
        let target = Target { wanted: &wanted, leaving: &self.leaving, may_remove: self.may_remove, down: &down };
        match (target.next_step(&voting), self.observers.iter().find(|replica| !view.membership.contains(**replica))) {
            (PlanStep::Nothing, Some(observer)) => PlanStep::Change(MembershipChange::AddLearner(*observer)),
            (step, _) => step,
        }
    }

    /// Returns the broker of `replica`, if it is alive.
    fn broker_of(&self, replica: ReplicaId) -> Option<BrokerId> {
        self.successors.iter().find(|(other, _)| *other == replica).map(|(_, broker)| *broker)
    }

    /// Picks a successor for a leader that is unfit for `reason`: the first in-sync voter on a fit broker, or else
    /// the one on the least unfit broker. Returns `None` if no successor would be a better leader.
    pub fn successor(&self, view: &GroupStatus, reason: Unfit, unfit: &UnfitBrokers) -> Option<ReplicaId> {
        let is_able = |replica: ReplicaId| {
            // A leaving replica may lead while no wanted one has its vote. Later it would only hand over again.
            let is_on_its_way_out = self.may_remove && self.leaving.contains(&replica) && !self.awaits_voter(view);
            let member = view.members.iter().find(|member| member.replica == replica && !is_on_its_way_out);
            member.is_some_and(|member| member.in_sync && member.is_active && !member.is_learner)
        };
        let others = self.successors.iter().filter(|(replica, _)| *replica != view.replica && is_able(*replica));
        let (replica, broker) = others.min_by_key(|(_, broker)| unfit.reason(*broker))?;
        (unfit.reason(*broker) < Some(reason)).then_some(*replica)
    }

    /// Returns the partition's preferred leader if it could take over leadership now. All of these conditions must
    /// hold:
    ///
    /// - The preferred replica is an in-sync voter.
    /// - Its broker is not in `unfit`, the set of brokers that must not lead.
    /// - No reassignment is running.
    ///
    /// The caller transfers leadership only after the replica has stayed in sync for a while.
    pub fn preferred_successor(&self, view: &GroupStatus, unfit: &HashSet<BrokerId>) -> Option<(BrokerId, ReplicaId)> {
        let (broker, preferred) = self.preferred?;
        let member = view.members.iter().find(|member| member.replica == preferred)?;
        let may = member.in_sync && !member.is_learner && !self.is_changing && !unfit.contains(&broker);
        (preferred != view.replica && may).then_some((broker, preferred))
    }

    /// Returns whether any replica that the Raft group should have is not a voter yet.
    pub fn awaits_voter(&self, view: &GroupStatus) -> bool {
        self.wanted.iter().any(|replica| !view.membership.voters.contains(replica))
    }

    /// Returns how many of the replicas that the partition should have are in-sync voters. `view` is the Raft group's
    /// current status.
    pub fn in_sync(&self, view: &GroupStatus) -> usize {
        let counts = |replica: &&ReplicaId| {
            **replica == view.replica
                || view.members.iter().any(|member| member.replica == **replica && member.in_sync && !member.is_learner)
        };
        self.wanted.iter().filter(counts).count()
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::{RaftIndex, Term};
    use flowstone_replication::{MemberStatus, Membership};

    use super::super::testing::Cluster;
    use super::*;

    fn replica(id: u64) -> ReplicaId {
        ReplicaId::new(id)
    }

    /// Builds the status of a test Raft group with voters 1 to 3, led by replica 1. `in_sync` lists the ids of the
    /// in-sync followers.
    fn view(in_sync: &[u64]) -> GroupStatus {
        let members = [2, 3].map(|id| MemberStatus {
            replica: replica(id),
            is_learner: false,
            matched: RaftIndex::new(1),
            is_active: true,
            in_sync: in_sync.contains(&id),
            lag_entries: 0,
        });
        GroupStatus {
            replica: replica(1),
            leader: Some(replica(1)),
            term: Term::new(1),
            membership: Membership::of_voters([1, 2, 3].map(replica).to_vec()),
            members: members.to_vec(),
            change_is_known: true,
            changed_at: RaftIndex::new(1),
            commit: RaftIndex::new(1),
            last: RaftIndex::new(1),
            last_term: Term::new(1),
            pulled: None,
            installed_bytes: 0,
        }
    }

    fn goal(preferred: i32) -> GroupGoal {
        GroupGoal {
            entry: PartitionEntry::new(super::super::change::Assignment::new(Vec::new())),
            wanted: [1, 2, 3].map(replica).to_vec(),
            successors: [1, 2, 3].map(|id| (replica(id), BrokerId::new(id as i32))).to_vec(),
            leaving: Vec::new(),
            observers: Vec::new(),
            may_remove: false,
            is_changing: false,
            epoch: LeaderEpoch::from_term(Term::new(1)),
            preferred: Some((BrokerId::new(preferred), replica(preferred as u64))),
        }
    }

    #[test]
    fn broker_without_a_vote_observes_the_metadata_and_no_other_partition() {
        let mut cluster = Cluster::of(4);
        cluster.create("t", 1, 3);
        let table = cluster.table();
        let observers = |tp| GroupGoal::of(table, tp, table.partition(tp).expect("there")).observers;
        let fourth = table.broker(BrokerId::new(4)).expect("registered");
        assert_eq!(observers(METADATA_PARTITION), [fourth.metadata_replica]);
        assert_eq!(observers(cluster.topic("t").entries().next().expect("one").0), []);
    }

    #[test]
    fn leader_unknown_to_metadata_changes_no_members() {
        let mut view = view(&[2, 3]);
        view.membership.voters.retain(|voter| *voter != replica(3));
        let (fit, add) = (&UnfitBrokers::default(), PlanStep::Change(MembershipChange::AddLearner(replica(3))));
        assert_eq!(goal(1).next(&view, fit), add);
        view.term = Term::new(2);
        assert_eq!(goal(1).next(&view, fit), PlanStep::Nothing, "replica 3 may have been removed before this term");
        let of_the_metadata = GroupGoal { epoch: None, ..goal(1) };
        assert_eq!(of_the_metadata.next(&view, fit), add);
    }

    #[test]
    fn leaving_leader_of_a_joint_group_hands_over_to_a_fit_broker_without_the_metadata() {
        let mut view = GroupStatus { term: Term::new(2), ..view(&[2, 3]) };
        view.membership.outgoing = view.membership.voters.clone();
        view.membership.voters.remove(0);
        let unfit = UnfitBrokers::from_iter([(BrokerId::new(2), Unfit::Degraded)]);
        assert_eq!(goal(1).next(&view, &unfit), PlanStep::TransferAway(replica(3)));
    }

    #[test]
    fn leadership_moves_only_to_a_better_leader() {
        let unfit = UnfitBrokers::from_iter([(BrokerId::new(2), Unfit::Degraded)]);
        let successor = |in_sync: &[u64], reason| goal(1).successor(&view(in_sync), reason, &unfit);
        assert_eq!(successor(&[2, 3], Unfit::FullDisk), Some(replica(3)), "a fit broker comes first");
        assert_eq!(successor(&[2], Unfit::FullDisk), Some(replica(2)));
        assert_eq!(successor(&[2], Unfit::Degraded), None, "the leadership would come back");
    }

    #[test]
    fn leadership_moves_only_to_brokers_with_disk_space() {
        let broker = |id: i32| BrokerId::new(id);
        let full = |ids: &[i32]| ids.iter().copied().map(broker).collect::<HashSet<_>>();
        let successor = |in_sync: &[u64], full: &[i32]| {
            let unfit: UnfitBrokers = full.iter().map(|id| (broker(*id), Unfit::FullDisk)).collect();
            goal(1).successor(&view(in_sync), Unfit::FullDisk, &unfit)
        };
        assert_eq!(successor(&[2, 3], &[1]), Some(replica(2)));
        assert_eq!(successor(&[2, 3], &[1, 2]), Some(replica(3)));
        assert_eq!(successor(&[2], &[1, 2]), None, "a replica that is not in sync does not lead");
        assert_eq!(successor(&[2, 3], &[1, 2, 3]), None, "all disks are full, so leadership stays");
        assert_eq!(goal(2).preferred_successor(&view(&[2]), &full(&[])), Some((broker(2), replica(2))));
        assert_eq!(goal(2).preferred_successor(&view(&[2]), &full(&[2])), None);
        assert_eq!(goal(2).preferred_successor(&view(&[3]), &full(&[])), None);
        assert_eq!(goal(1).preferred_successor(&view(&[2, 3]), &full(&[])), None, "it leads");
    }
}
