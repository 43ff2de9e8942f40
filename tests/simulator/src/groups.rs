//! Tracks which brokers should host the replicas of each partition (Raft group). Each broker reads these assignments
//! from its own copy of the cluster metadata. The simulator itself assigns the replicas of the metadata partition,
//! except in runs with the autopilot.

pub(crate) mod group;

use std::time::Duration;

use crate::coordination::{METADATA, MetadataView, Partition, ReplicaPlace};
use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_protocol::{LeaderEpoch, PartitionId, RaftIndex, ReplicaId, Term, TopicPartition};
use flowstone_replication::membership_plan::{PlanStep, Target};
use flowstone_replication::{GroupStatus, Health, MembershipChange, Role};

use self::group::{Group, ReplicaLocation};
use super::invariants::Assigned;
use super::machine::Listener;
use super::network::Node;
use crate::World;
use crate::broker::outbox::Out;
use crate::messages::Call;
use crate::names::{Kind, broker_id};
use crate::world::queue::Event;

/// Maximum delay after a metadata change until a broker opens and closes replicas to match the new metadata.
const HEARD_WITHIN: Duration = Duration::from_millis(800);
/// Interval at which every broker runs its periodic work, such as heartbeats and membership changes.
pub(crate) const DRIVE_EVERY: Duration = Duration::from_millis(250);

/// Returns the health that a broker reports to the controller for a replica that is receiving a snapshot. Such a
/// replica is reported as lost, with an empty log.
fn has_nothing() -> Health {
    let message = "it is being copied".to_owned();
    Health::Lost { message, lost_memory: true, last_term: Term::new(0), last_index: RaftIndex::new(0) }
}

fn name_of(change: &MembershipChange) -> &'static str {
    match change {
        _ if *change == MembershipChange::EMPTY => "probe",
        MembershipChange::AddLearner(_) => "add",
        MembershipChange::Promote(_) => "promote",
        MembershipChange::Remove(_) => "remove",
        MembershipChange::EnterJoint { .. } => "enter",
        MembershipChange::LeaveJoint => "leave",
    }
}

impl World {
    /// Creates the list of all partitions of a run. The partition of the metadata is the last one.
    pub(crate) fn make_groups(&mut self) {
        for (kind, partitions) in self.plan.topics() {
            for number in 0..partitions {
                let tp = TopicPartition::new(self.plan.topic_id(kind), PartitionId::new(number));
                let is_optional = self.plan.created_at(kind) != Some(Duration::ZERO);
                self.groups.push(Group { is_optional, ..Group::new(tp, Vec::new()) });
            }
        }
        let voters = if self.plan.assigns(METADATA) { self.plan.brokers } else { 3 };
        let places: Vec<_> = (0..voters).map(|broker| self.new_place(broker)).collect();
        self.groups.push(Group::new(METADATA, places));
    }

    /// Returns the index of the metadata partition in the simulator's list of partitions.
    pub fn metadata(&self) -> usize {
        self.groups.len() - 1
    }

    /// Returns the index of the first partition whose topic has this kind. `None` if the run has no such topic.
    pub(crate) fn group_with(&self, kind: Kind) -> Option<usize> {
        self.groups.iter().position(|group| Kind::of(group.tp.topic) == kind)
    }

    pub(crate) fn group_of(&self, tp: TopicPartition) -> usize {
        self.groups.iter().position(|group| group.tp == tp).unwrap_or_else(|| unreachable!("{tp} is no partition here"))
    }

    /// Returns the location (broker, data directory and an unused replica id) for a new replica on this broker.
    fn new_place(&mut self, broker: usize) -> ReplicaLocation {
        let replica = ReplicaId::new(self.random.bits() | 1);
        ReplicaLocation { broker, directory: self.brokers[broker].directory_id(), replica }
    }

    /// Notifies every broker that the replica assignment has changed. After its own random delay, each broker opens and
    /// closes replicas to match the assignment.
    fn tell_all(&mut self) {
        for broker in 0..self.brokers.len() {
            self.tell(broker);
        }
    }

    /// Schedules an update of a broker after a random delay. The broker then opens and closes replicas to match its
    /// metadata.
    pub(crate) fn tell(&mut self, broker: usize) {
        let after = self.random.micros(1_000, HEARD_WITHIN.as_micros() as u64);
        self.schedule(after, Event::Table { broker });
    }

    /// Opens and closes replicas on a broker, so that they match the broker's copy of the cluster metadata.
    pub(crate) fn on_table(&mut self, broker: usize) {
        let metadata = self.metadata();
        self.start_archiver(broker);
        self.start_host(broker);
        let it = &mut self.brokers[broker];
        let directory = it.directory_id();
        let Some(running) = &mut it.running else { return };
        running.metadata.clone_from(&self.groups[metadata]);
        running.reconcile(broker, directory, &self.plan);
        self.after(broker);
    }

    /// Handles the committed metadata `view` that a broker has applied. If no broker has applied newer metadata,
    /// updates the simulator's record of replica assignments. In either case, tells the broker to open and close
    /// replicas to match `view`.
    pub(crate) fn on_metadata(&mut self, broker: usize, view: &MetadataView) {
        if view.applied() > self.table_at {
            self.table_at = view.applied();
            self.feature_level = view.feature_level();
            self.registered = (0..self.brokers.len()).filter(|&it| view.broker(broker_id(it)).is_some()).count();
            for group in 0..self.metadata() {
                match view.partition(self.groups[group].tp) {
                    Some(partition) if !self.groups[group].is(&partition) => self.on_wanted(group, &partition),
                    None if view.keeps_deleted(self.groups[group].tp.topic) => {}
                    None if !self.groups[group].wanted.is_empty() => self.on_topic_deleted(group),
                    _ => {}
                }
            }
            if !self.plan.assigns(METADATA) {
                self.follow_metadata_replicas(view);
                self.on_autopilot_metadata(view);
            }
            if self.plan.archive.is_some() {
                self.on_archive_metadata(view);
            }
            self.on_mirror_metadata(view);
            self.on_undelete_metadata(view);
        }
        self.tell(broker);
    }

    /// Takes the replicas of the metadata partition from `view`. A real broker learns of its own from the controller's
    /// answers, without reading the metadata. So every broker is updated, even one whose metadata is behind.
    fn follow_metadata_replicas(&mut self, view: &MetadataView) {
        let Some(partition) = view.partition(METADATA) else { return };
        let (group, observers) = (self.metadata(), Vec::from_iter(view.observers().iter().map(ReplicaLocation::from)));
        if !self.groups[group].is(&partition) || self.groups[group].observers != observers {
            self.groups[group].observers = observers;
            self.on_wanted(group, &partition);
            self.tell_all();
        }
    }

    fn on_topic_deleted(&mut self, group: usize) {
        let it = &mut self.groups[group];
        (it.wanted, it.leaving) = (Vec::new(), Vec::new());
        self.damaged.retain(|who| who.tp != it.tp);
        self.counts.partitions_deleted += 1;
        self.note("deleted", &[group as u64], || format!("group {group}"));
    }

    fn on_wanted(&mut self, group: usize, partition: &Partition) {
        let it = &mut self.groups[group];
        let wanted: Vec<ReplicaLocation> = partition.wanted.iter().map(ReplicaLocation::from).collect();
        let took_over = |place: &&ReplicaLocation| {
            let before = it.wanted.iter().find(|before| before.broker == place.broker);
            before.is_some_and(|before| before.replica != place.replica)
        };
        let was_recovered = partition.recovered.filter(|_| partition.recovered != it.recovered);
        let is_restored_topic = it.version == 0 || Kind::of(it.tp.topic) == Kind::Copy || self.plan.is_restored();
        let was_recovered = was_recovered.filter(|_| !is_restored_topic);
        if was_recovered.is_none() {
            self.counts.replaced += wanted.iter().filter(took_over).count() as u64;
        }
        if !it.leaving.is_empty() && partition.leaving.is_empty() {
            self.counts.moves += 1;
        }
        let new_voter = partition.recovered.filter(|_| partition.recovered != it.recovered).map(|(replica, _)| replica);
        it.wanted = wanted;
        it.leaving = partition.leaving.iter().map(ReplicaLocation::from).collect();
        it.may_remove = partition.may_remove;
        it.recovered = partition.recovered;
        it.version += 1;
        let version = it.version;
        self.note("wanted", &[group as u64, version], || format!("group {group}: {partition:?}"));
        if let Some(replica) = new_voter {
            self.assigned(group, &Assigned::Voters(vec![replica]));
        }
        self.reassigned(group);
        if let Some((replica, from)) = was_recovered {
            self.counts.recoveries += 1;
            self.groups[group].helpless_since = None;
            self.groups[group].was_recovered = true;
            let tp = self.groups[group].tp;
            self.recovering.push((Listener { tp, replica }, from));
        }
    }

    /// Tells the invariants that the replicas of a partition have changed.
    fn reassigned(&mut self, group: usize) {
        let it = &self.groups[group];
        if it.may_remove || it.leaving.is_empty() {
            self.assigned(group, &Assigned::Target(Group::ids(&it.wanted)));
        }
    }

    pub(crate) fn assigned(&mut self, group: usize, assigned: &Assigned) {
        let tp = self.groups[group].tp;
        self.check(|invariant| {
            invariant.assigned(tp, assigned);
            Ok(())
        });
    }

    /// Replaces a broker's replica of the metadata partition with a new replica, if the broker has restarted with a new
    /// data directory.
    pub(crate) fn replace_directory(&mut self, broker: usize) {
        let directory = self.brokers[broker].directory_id();
        let group = self.metadata();
        let old = self.groups[group].wanted.iter().find(|it| it.broker == broker && it.directory != directory);
        if let Some(old) = old.map(|place| place.replica).filter(|_| self.plan.assigns(METADATA)) {
            self.replace_replica(old);
        }
    }

    /// Replaces the replica `old` of the cluster metadata partition by a new replica on the same broker.
    fn replace_replica(&mut self, old: ReplicaId) {
        let group = self.metadata();
        let Some(broker) = self.groups[group].wanted.iter().find(|it| it.replica == old).map(|it| it.broker) else {
            return;
        };
        let new = self.new_place(broker);
        self.note("replace", &[old.get(), new.replica.get()], || {
            format!("the metadata: {} instead of {old} on broker {broker}", new.replica)
        });
        self.counts.replaced += 1;
        self.groups[group].replace(old, new);
        self.reassigned(group);
        self.tell_all();
    }

    /// Runs the periodic work of every running broker: registration, heartbeats, membership changes, and its tasks as
    /// controller or coordinator. Then lets the simulated operator act.
    pub(crate) fn drive(&mut self) {
        for broker in 0..self.brokers.len() {
            let it = &self.brokers[broker];
            if it.running.as_ref().is_some_and(|running| !it.is_paused && !running.is_stopping) {
                self.drive_broker(broker);
            }
        }
        self.operate();
        self.schedule(DRIVE_EVERY, Event::Drive);
    }

    fn drive_broker(&mut self, broker: usize) {
        let metadata = self.metadata();
        let id = broker_id(broker);
        let directory = self.brokers[broker].directory_id();
        let it = &self.brokers[broker];
        let Some(running) = &it.running else { return };
        let (mut lost, mut copied, mut news) = (Vec::new(), Vec::new(), Vec::new());
        for (&tp, local) in &running.replicas {
            let Some(handle) = &local.handle else { continue };
            let status = handle.status();
            if let Health::Lost { .. } = &status.health {
                lost.push((tp, local.replica, status.health.clone()));
            } else if status.role == Role::Pulling && self.plan.is_relaxed(tp) {
                copied.push((tp, local.replica));
            } else if status.role == Role::Leader {
                let group = self.group_of(tp);
                handle.group(running.outbox.reply(move |status| Out::Status { group, status }));
                if let (Some(view), Some(epoch)) = (&running.view, LeaderEpoch::from_term(status.term))
                    && tp != METADATA
                    && !view.knows_leader(tp, id, epoch)
                {
                    news.push((tp, local.replica, epoch));
                }
            }
        }
        let incarnation = running.incarnation;
        let is_registered = running.is_registered(broker, directory);
        for (tp, replica, health) in &lost {
            self.check_lost(broker, Listener { tp: *tp, replica: *replica }, health);
        }
        lost.extend(copied.into_iter().map(|(tp, replica)| (tp, replica, has_nothing())));
        if let Some((_, replica, _)) = lost.iter().find(|(tp, _, _)| *tp == METADATA) {
            let (replica, after) = (*replica, self.random.millis(50, 900));
            self.schedule(after, Event::Lost { replica });
        }
        if !is_registered {
            let release = self.brokers[broker].release;
            self.call(Node::Broker(broker), Call::Register { broker, directory, incarnation, release });
        }
        for (tp, replica, epoch) in news {
            self.call(Node::Broker(broker), Call::Leads { broker, tp, replica, epoch });
        }
        lost.retain(|(tp, _, _)| *tp != METADATA);
        if is_registered
            && let Some(to) = self.leader_of(metadata)
            && let Some(at) = self.way(Node::Broker(broker), to)
        {
            self.schedule_at(at, Event::Heartbeat { to, from: broker, incarnation, lost });
        }
        self.measure(broker, is_registered);
        self.control(broker);
        self.coordinate(broker, true);
        self.coordinate_groups(broker);
        self.drive_host(broker);
        self.after(broker);
    }

    /// Replaces a replica of the metadata log after the replica has lost its data.
    pub(crate) fn on_lost(&mut self, replica: ReplicaId) {
        if self.plan.assigns(METADATA) {
            return self.replace_replica(replica);
        }
        let seed = self.random.bits();
        self.call(Node::Clients, Call::Command(MetadataCommand::ReplaceReplica { tp: METADATA, replica, seed }));
    }

    /// Takes the next step in changing the members of a partition's Raft group. `status` is the group's status, as
    /// reported by the partition's leader on `broker`.
    pub(crate) fn on_status(&mut self, broker: usize, group: usize, status: &GroupStatus) {
        let it = &self.brokers[broker];
        let Some(running) = &it.running else { return };
        let tp = self.groups[group].tp;
        let (step, wanted, is_news) = if self.plan.assigns(tp) {
            let known = &running.metadata;
            let (wanted, leaving) = (Group::ids(&known.wanted), &Group::ids(&known.leaving));
            let step = Target { wanted: &wanted, leaving, may_remove: known.may_remove, down: &[] }.next_step(status);
            (step, wanted, known.version == self.groups[group].version)
        } else {
            let Some(view) = &running.view else { return };
            let Some(known) = view.partition(tp) else { return };
            let wanted = known.wanted.iter().map(|place| place.replica).collect();
            let mut status = status.clone();
            for member in status.members.iter_mut().filter(|member| member.is_learner) {
                member.in_sync &= !self.is_still_copied(group, member.replica);
            }
            (view.next_step(tp, &status), wanted, self.groups[group].is(&known))
        };
        let Some(handle) = it.handle(tp) else { return };
        let changed = |what| running.outbox.reply(move |result| Out::Changed { group, what, result });
        match &step {
            PlanStep::Nothing => {
                let mut voters = status.membership.voters.clone();
                let mut wanted = wanted;
                voters.sort_unstable();
                wanted.sort_unstable();
                let observes = |replica| self.groups[group].observers.iter().any(|place| place.replica == replica);
                let settled = voters == wanted
                    && !status.membership.is_joint()
                    && status.membership.learners.iter().all(|learner| observes(*learner))
                    && status
                        .members
                        .iter()
                        .all(|it| it.in_sync || it.replica == status.replica || observes(it.replica));
                if settled && is_news && self.groups[group].leaving.is_empty() {
                    self.on_settled(group);
                }
                return self.return_leadership(broker, group, status);
            }
            PlanStep::Change(change) => {
                handle.change_membership(change.clone(), changed(name_of(change)));
                if let MembershipChange::EnterJoint { promoted, .. } = change {
                    self.on_joint_change(broker, tp, promoted);
                }
            }
            PlanStep::TransferAway(to) => handle.transfer_leader(Some(*to), changed("transfer")),
            PlanStep::ReportMayRemove if self.plan.assigns(tp) => {
                let version = running.metadata.version;
                let after = self.random.millis(5, 600);
                self.schedule(after, Event::MayRemove { version });
            }
            PlanStep::Done { removed } if self.plan.assigns(tp) => {
                let after = self.random.millis(5, 600);
                self.schedule(after, Event::Removed { removed: removed.clone() });
            }
            PlanStep::ReportMayRemove => {
                self.call(Node::Broker(broker), Call::Progress { tp, wanted, removed: Vec::new() });
            }
            PlanStep::Done { removed } => {
                self.call(Node::Broker(broker), Call::Progress { tp, wanted, removed: removed.clone() });
            }
        }
        self.note("plan", &[broker as u64, group as u64], || format!("broker {broker}, group {group}: {step:?}"));
    }

    /// Tells the invariants which of the replicas `promoted` by a joint change the leader on `broker` knows to be down.
    fn on_joint_change(&mut self, broker: usize, tp: TopicPartition, promoted: &[ReplicaId]) {
        let Some(view) = self.brokers[broker].running.as_ref().and_then(|running| running.view.clone()) else { return };
        let places = view.partition(tp).map(|partition| partition.wanted).unwrap_or_default();
        let is_down = |place: &&ReplicaPlace| view.broker(place.broker).is_none_or(|broker| broker.fenced);
        for place in places.iter().filter(is_down).filter(|place| promoted.contains(&place.replica)) {
            self.check(|invariant| {
                invariant.promoted_while_down(Listener { tp, replica: place.replica });
                Ok(())
            });
        }
    }

    /// Allows the leader of the metadata partition to remove the old replicas during a reassignment of that partition.
    /// Does nothing if `version` is not the current version of the replica assignment.
    pub(crate) fn on_may_remove(&mut self, version: u64) {
        let group = self.metadata();
        let it = &mut self.groups[group];
        if it.version == version && !it.may_remove {
            it.may_remove = true;
            it.version += 1;
            self.reassigned(group);
            self.tell_all();
        }
    }

    /// Records that the leader of the cluster metadata partition has removed the replicas `removed` from that
    /// partition's Raft group.
    pub(crate) fn on_removed(&mut self, removed: &[ReplicaId]) {
        let group = self.metadata();
        let it = &mut self.groups[group];
        let before = it.leaving.len();
        it.leaving.retain(|place| !removed.contains(&place.replica));
        if it.leaving.len() < before {
            it.version += 1;
            if it.leaving.is_empty() {
                it.may_remove = false;
            }
            self.note("removed", &[], || format!("the metadata: {removed:?} are gone"));
            self.tell_all();
        }
    }

    /// Requests a move of a random replica to a broker that does not host the partition yet. Returns false if no move
    /// is possible now.
    pub(crate) fn move_replica(&mut self, group: usize) -> bool {
        let it = &self.groups[group];
        let free: Vec<usize> =
            (0..self.brokers.len()).filter(|&broker| it.places().all(|place| place.broker != broker)).collect();
        if !it.leaving.is_empty() || it.wanted.is_empty() || free.is_empty() {
            return false;
        }
        let to = free[self.random.index(free.len())];
        let at = self.random.index(self.groups[group].wanted.len());
        self.ask_for_move(group, at, to);
        true
    }

    /// Requests that one replica of a partition be moved to the broker `to`. `at` is the replica's position in the
    /// partition's list of replicas.
    pub(crate) fn ask_for_move(&mut self, group: usize, at: usize, to: usize) {
        let mut brokers: Vec<usize> = self.groups[group].wanted.iter().map(|place| place.broker).collect();
        let from = std::mem::replace(&mut brokers[at], to);
        self.note("move", &[group as u64, from as u64, to as u64], || {
            format!("group {group}: to {} instead of {}", broker_id(to), broker_id(from))
        });
        self.call(Node::Clients, Call::Move { group, brokers });
    }

    /// Cancels the move of a partition's replicas, if they are being moved.
    pub(crate) fn cancel_move(&mut self, group: usize) {
        if !self.groups[group].leaving.is_empty() {
            self.note("cancel", &[group as u64], || format!("group {group}: the move is called off"));
            self.call(Node::Clients, Call::CancelMove { group });
        }
    }

    /// Transfers the leadership of a partition to a random replica. Returns false if there is no leader.
    pub(crate) fn transfer(&mut self, group: usize) -> bool {
        let Some(broker) = self.leader_of(group) else { return false };
        let places: Vec<_> =
            self.groups[group].wanted.iter().filter(|place| place.broker != broker).map(|it| it.replica).collect();
        let to = self.random.pick(&places).copied();
        self.transfer_to(group, broker, to)
    }

    /// Transfers the leadership of a partition from this broker to the replica `to`. If `to` is `None`, the leader
    /// chooses the best replica. Returns false if the broker has no open replica of the partition.
    pub(crate) fn transfer_to(&mut self, group: usize, broker: usize, to: Option<ReplicaId>) -> bool {
        let it = &self.brokers[broker];
        let (Some(running), Some(handle)) = (&it.running, it.handle(self.groups[group].tp)) else { return false };
        handle
            .transfer_leader(to, running.outbox.reply(move |result| Out::Changed { group, what: "transfer", result }));
        self.note("transfer", &[group as u64, broker as u64], || format!("group {group}: broker {broker} to {to:?}"));
        self.after(broker);
        true
    }

    /// Returns the broker that leads a partition and serves requests. Ignores paused brokers.
    pub(crate) fn leader_of(&self, group: usize) -> Option<usize> {
        let tp = self.groups[group].tp;
        let leads = |broker: &usize| {
            let it = &self.brokers[*broker];
            !it.is_paused && it.handle(tp).is_some_and(|handle| handle.status().role == Role::Leader)
        };
        // Two brokers may both consider themselves the leader. The one with the higher term is returned.
        (0..self.brokers.len())
            .filter(leads)
            .max_by_key(|&broker| self.brokers[broker].handle(tp).map(|it| it.status().term))
    }

    /// Returns a description of the state of a partition's replicas for error messages.
    pub(crate) fn describe(&self, group: usize) -> String {
        let it = &self.groups[group];
        let mut text = format!(
            "group {group} ({}): wanted {:?}, leaving {:?}, may remove {}, recovered {:?}, settled {}",
            it.tp,
            it.wanted,
            it.leaving,
            it.may_remove,
            it.recovered,
            self.settled_at[group] == it.version
        );
        for (broker, is) in self.brokers.iter().enumerate() {
            match (&is.running, is.handle(it.tp)) {
                (None, _) => text.push_str(&format!("\n  broker {}: down", broker_id(broker))),
                (Some(running), None) => {
                    let local = running.replicas.get(&it.tp);
                    let registered = running.is_registered(broker, is.directory_id());
                    text.push_str(&format!(
                        "\n  broker {}: no replica open ({local:?}), registered {registered}",
                        broker_id(broker)
                    ));
                }
                (Some(running), Some(handle)) => {
                    let replica = running.replicas[&it.tp].replica;
                    text.push_str(&format!(
                        "\n  broker {} replica {replica}: {:?}",
                        broker_id(broker),
                        handle.status()
                    ));
                }
            }
        }
        text
    }
}

impl Group {
    fn new(tp: TopicPartition, places: Vec<ReplicaLocation>) -> Self {
        Self {
            tp,
            initial_voters: Group::ids(&places).into(),
            version: u64::from(!places.is_empty()),
            wanted: places,
            leaving: Vec::new(),
            observers: Vec::new(),
            may_remove: false,
            recovered: None,
            trimmed_to: 0,
            helpless_since: None,
            was_recovered: false,
            is_optional: false,
        }
    }
}
