//! The simulated controller: calls that it receives from brokers and operators, and its background work.

use std::time::Duration;

use crate::coordination::{Command, ControllerUpkeep, METADATA, MetadataView, ReplicaPlace};
use flowstone_coordination::metadata::commands::{DeletedCommand, MetadataCommand};
use flowstone_protocol::{BrokerId, ReplicaId};
use flowstone_replication::{Health, Role};

use super::machine::Listener;
use super::network::Node;
use super::undeletion::OTHER_NAME;
use crate::World;
use crate::broker::outbox::Out;
use crate::groups::group::ReplicaLocation;
use crate::messages::{Call, LostReplica};
use crate::names::{Kind, broker_id};
use crate::world::queue::Event;

/// Time without a heartbeat after which the controller fences a broker.
const SESSION_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Time for which an operator waits before recovering a partition that has lost its majority.
const OPERATOR_WAITS: Duration = Duration::from_secs(8);

impl World {
    /// Returns the time at which a message arrives at broker `to` if it is sent now. Returns `None` if the network
    /// loses it.
    pub(crate) fn way(&mut self, from: Node, to: usize) -> Option<Duration> {
        if from == Node::Broker(to) {
            return Some(self.now);
        }
        self.network.deliveries(from, Node::Broker(to), self.now).once()
    }

    /// Sends a call to the controller. The call is lost if there is no controller, or if the network loses it.
    pub(crate) fn call(&mut self, from: Node, call: Call) {
        let Some(to) = self.leader_of(self.metadata()) else { return };
        if let Some(at) = self.way(from, to) {
            self.schedule_at(at, Event::Call { to, call });
        }
    }

    /// Handles a call that has arrived at broker `to`. This broker may no longer be the controller.
    pub(crate) fn on_call(&mut self, to: usize, call: Call) {
        if self.brokers[to].is_paused {
            self.held[to].push(Event::Call { to, call });
            return;
        }
        let seed = self.random.bits();
        let replicas = self.plan.replicas as i32;
        let topic_of = |group: usize| {
            let tp = self.groups[group].tp;
            let name = match Kind::of(tp.topic) {
                Kind::Records if self.undeletion.has_other_name => OTHER_NAME,
                kind => self.plan.topic_name(kind),
            };
            (name, tp.partition.get())
        };
        let Some(running) = &self.brokers[to].running else { return };
        let command = match call {
            // A broker that registered before the bootstrap would get a second replica of the metadata.
            Call::Register { .. }
                if !self.plan.assigns(METADATA) && !running.view.as_ref().is_some_and(MetadataView::is_founded) =>
            {
                return;
            }
            Call::Register { broker, directory, incarnation, release } => {
                let (rack, version) = self.piloting.rack_and_version(broker);
                Command::register(broker_id(broker), directory, incarnation, release, rack, version)
            }
            // The end of the run needs the topic.
            Call::Command(MetadataCommand::Deleted(DeletedCommand::Delete { .. })) if self.is_healing => return,
            Call::Command(command) => Command::metadata(command),
            Call::Leads { broker, tp, replica, epoch } => Command::leads(broker_id(broker), tp, replica, epoch),
            Call::Progress { tp, wanted, removed } => Command::progress(tp, wanted, removed, seed),
            Call::CreateTopic { kind, partitions } => {
                let (id, settings) = (self.plan.topic_id(kind), self.plan.topic_settings(kind));
                let was_created = self.groups.iter().any(|group| group.tp.topic == id && group.version > 0);
                match self.plan.internal(kind) {
                    Some(topic) => Command::create_internal(topic, id, seed),
                    // A late call must not create a deleted topic again: topics never share an id.
                    None if (kind == Kind::Temporary || self.plan.undeletes) && was_created => return,
                    None => Command::create_topic(kind.topic(), id, partitions, replicas, settings, seed),
                }
            }
            Call::Move { group, brokers } => {
                let brokers: Vec<BrokerId> = brokers.into_iter().map(broker_id).collect();
                let (topic, partition) = topic_of(group);
                Command::move_partition(topic, partition, brokers, seed)
            }
            Call::CancelMove { group } => {
                let (topic, partition) = topic_of(group);
                Command::cancel_move(topic, partition)
            }
            Call::Recover { tp, survivor } => match &running.upkeep {
                Some((_, upkeep)) if self.plan.archive.is_some() => {
                    let (lost, command) =
                        (upkeep.known_lost(tp), upkeep.recover(tp, survivor, self.lost_end(tp, survivor), seed));
                    return self.recover_with_archive(to, (tp, survivor), lost, command);
                }
                Some((_, upkeep)) => upkeep.recover(tp, survivor, None, seed),
                None => return,
            },
        };
        self.command(to, command);
        self.after(to);
    }

    /// Submits a command to the metadata replica on this broker.
    pub(crate) fn command(&mut self, broker: usize, command: Command) {
        let tp = self.groups[self.metadata()].tp;
        self.counts.commands += 1;
        let text = if self.plan.prints { format!("{command:?}") } else { String::new() };
        self.note("command", &[broker as u64], || format!("to broker {}: {text}", broker_id(broker)));
        let it = &self.brokers[broker];
        if let (Some(running), Some(handle)) = (&it.running, it.handle(tp)) {
            handle.command(command, running.outbox.reply(|result| Out::Commanded { result }));
        }
    }

    /// Handles a heartbeat from broker `from` that has arrived at broker `to`, the presumed controller. `incarnation`
    /// identifies the sender's process, and `lost` lists the sender's replicas that have lost data.
    pub(crate) fn on_heartbeat(&mut self, to: usize, from: usize, incarnation: u64, lost: Vec<LostReplica>) {
        if self.brokers[to].is_paused {
            self.held[to].push(Event::Heartbeat { to, from, incarnation, lost });
            return;
        }
        let it = &mut self.brokers[to];
        it.clock.set(self.now);
        let now = it.clock.now();
        if let Some((_, upkeep)) = it.running.as_mut().and_then(|running| running.upkeep.as_mut()) {
            upkeep.heard(broker_id(from), incarnation, now);
            for (tp, replica, health) in lost {
                upkeep.lost(broker_id(from), tp, replica, &health);
            }
        }
    }

    /// Does the background work of the controller, if this broker is the controller.
    pub(crate) fn control(&mut self, broker: usize) {
        let metadata = self.metadata();
        let tp = self.groups[metadata].tp;
        let seed = self.random.bits();
        let it = &mut self.brokers[broker];
        it.clock.set(self.now);
        let now = it.clock.now();
        let status = it.handle(tp).map(|handle| handle.status());
        let Some(running) = &mut it.running else { return };
        let Some(status) = status.filter(|status| status.role == Role::Leader) else {
            (running.upkeep, running.pilot) = (None, None);
            return;
        };
        let Some(view) = running.view.clone() else { return };
        if running.upkeep.as_ref().is_none_or(|(term, _)| *term != status.term) {
            running.upkeep = Some((status.term, ControllerUpkeep::new(SESSION_TIMEOUT, now)));
        }
        if !view.is_founded() {
            let voters: Vec<_> = self.groups[metadata].wanted.iter().map(ReplicaPlace::from).collect();
            return self.command(broker, Command::found(self.plan.cluster(), &voters, self.plan.feature_level));
        }
        let Some((_, upkeep)) = &mut running.upkeep else { return };
        for command in upkeep.due(&view, self.plan.assigns(METADATA), now, seed) {
            self.command(broker, command);
        }
        self.write_owed_markers(broker);
        self.steer(broker, status.term, &view);
    }

    /// Acts as the cluster's human operator: creates missing topics, and recovers partitions that have permanently lost
    /// a majority of their replicas.
    pub(crate) fn operate(&mut self) {
        self.operate_archive();
        self.operate_autopilot();
        self.operate_undelete();
        for (kind, partitions) in self.plan.topics() {
            let is_early = self.plan.is_created_late(kind) && self.feature_level < flowstone_basics::levels::NEWEST;
            if is_early || self.plan.created_at(kind).is_none_or(|at| self.now < at) {
                continue;
            }
            let has_topic = self.groups.iter().all(|group| Kind::of(group.tp.topic) != kind || group.version > 0);
            if !has_topic && self.registered >= self.plan.first_brokers() {
                self.call(Node::Clients, Call::CreateTopic { kind, partitions });
            }
        }
        for group in self.plan.expendable().chain(self.group_with(Kind::Indexed)) {
            let Some(since) = self.groups[group].helpless_since else { continue };
            // A mirror's source should get new records before the short run ends.
            let is_short = self.plan.has_features() || self.plan.autopilot.is_some();
            if self.now - since < OPERATOR_WAITS / if is_short { 8 } else { 1 } {
                continue;
            }
            match self.leader_of(group) {
                Some(leader) if self.is_followed(group, leader) => self.groups[group].helpless_since = None,
                // The leader was paused while the other replicas were lost. It does not know yet that no other replica
                // follows it.
                Some(_) => {}
                None => {
                    if let Some(survivor) = self.survivor(group) {
                        let tp = self.groups[group].tp;
                        self.call(Node::Clients, Call::Recover { tp, survivor });
                    }
                }
            }
        }
    }

    /// Returns whether a majority of a partition's replicas follow the replica on the broker `leader`, which considers
    /// itself the leader. `group` is the partition's index in the simulator.
    fn is_followed(&self, group: usize, leader: usize) -> bool {
        let it = &self.groups[group];
        let follows = |place: &ReplicaLocation| {
            self.brokers[place.broker].handle(it.tp).and_then(|handle| handle.status().leader)
        };
        let Some(leader) = it.wanted.iter().find(|place| place.broker == leader).and_then(follows) else {
            return false;
        };
        2 * it.wanted.iter().filter(|place| follows(place) == Some(leader)).count() > it.wanted.len()
    }

    /// Chooses the replica from which to recover a partition that has permanently lost its majority. Prefers healthy
    /// voters, and among them the longest log.
    fn survivor(&self, group: usize) -> Option<ReplicaId> {
        let it = &self.groups[group];
        let whole = it.places().filter_map(|place| {
            let running = self.brokers[place.broker].running.as_ref()?;
            let local = running.replicas.get(&it.tp).filter(|local| local.replica == place.replica)?;
            let status = local.handle.as_ref()?.status();
            let end = status.end_offset.get() as u64;
            match status.health {
                Health::Ok | Health::DiskFull if matches!(status.role, Role::Follower | Role::Candidate) => {
                    Some(((2, end), place.replica))
                }
                // A learner may have been about to become a voter. A replica that is being copied still has the log
                // from before the copy.
                Health::Ok | Health::DiskFull if matches!(status.role, Role::Learner | Role::Pulling) && end > 0 => {
                    Some(((1, end), place.replica))
                }
                // The replica has lost only what was in memory. If this is so for all replicas, the partition must
                // continue with one of them.
                Health::Lost { lost_memory: true, last_index, .. } => Some(((0, last_index.get()), place.replica)),
                _ => None,
            }
        });
        whole.max().map(|(_, replica)| replica)
    }

    /// Fails the run if a replica reports data loss although the simulator has not damaged its files.
    pub(crate) fn check_lost(&mut self, broker: usize, who: Listener, health: &Health) {
        let Health::Lost { message, lost_memory, .. } = health else { return };
        // The replica may have been replaced without knowing it yet.
        let is_wanted = self.groups[self.group_of(who.tp)].places().any(|place| place.replica == who.replica);
        if !is_wanted {
            return;
        }
        if self.damaged.contains(&who) || self.brokers[broker].rots {
            return;
        }
        if *lost_memory && self.may_distrust_copy(broker, who) {
            self.damage(who);
        } else {
            self.fail(&format!(
                "{}: replica {} is lost, and nothing of it was damaged: {message}",
                who.tp, who.replica
            ));
        }
    }
}
