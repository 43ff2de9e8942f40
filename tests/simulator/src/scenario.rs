//! Building blocks for scenario tests. Each function acts on the simulated cluster, inspects it, or waits for a
//! condition.

use std::path::PathBuf;
use std::time::Duration;

use flowstone_replication::{PeerBody, Role};
use flowstone_storage::sim_disk::Crash;

use super::network::Node;
use crate::World;
use crate::groups::group::ReplicaLocation;
use crate::world::queue::Event;

/// Maximum simulated time that a scenario test waits for a condition.
pub(super) const SOON: Duration = Duration::from_secs(30);

impl World {
    /// Waits until a partition has a leader that serves requests. Returns the leader's broker.
    ///
    /// # Panics
    /// The partition has no leader in time.
    pub fn wait_for_leader(&mut self, group: usize) -> usize {
        let until = self.now + SOON;
        let found = self.run_until(until, |world| world.leader_of(group).is_some());
        assert!(found, "no leader within {SOON:?}: {}{}", self.describe(group), self.broken().unwrap_or_default());
        self.leader_of(group).expect("a leader was just found")
    }

    /// Waits until a broker other than `than` leads a partition. Returns the leader's broker.
    ///
    /// # Panics
    /// The partition has no such leader in time.
    pub fn wait_for_another_leader(&mut self, group: usize, than: usize) -> usize {
        let until = self.now + SOON;
        let found = self.run_until(until, |world| world.leader_of(group).is_some_and(|leader| leader != than));
        assert!(found, "no other leader within {SOON:?}: {}", self.describe(group));
        self.leader_of(group).expect("a leader was just found")
    }

    /// Waits until producers have received acknowledgements for `batches` more batches.
    ///
    /// # Panics
    /// The batches are not acknowledged in time.
    pub fn wait_for_acknowledgements(&mut self, batches: u64) {
        let wanted = self.counts.acknowledged + batches;
        let until = self.now + SOON;
        let got = self.run_until(until, |world| world.counts.acknowledged >= wanted);
        let acknowledged = self.counts.acknowledged;
        assert!(got, "{acknowledged} of {wanted} within {SOON:?}: {:?}\n{}", self.broken(), self.describe(0));
    }

    /// Returns the broker that leads a partition, and the leader's term.
    ///
    /// # Panics
    /// The partition has no leader in time.
    pub fn leadership(&mut self, group: usize) -> (usize, u64) {
        let leader = self.wait_for_leader(group);
        let handle = self.brokers[leader].handle(self.groups[group].tp).expect("it leads");
        (leader, handle.status().term.get())
    }

    /// Starts recording the Raft appends and vote requests that brokers send, so that [`World::send_copies`] can
    /// deliver them again later.
    pub fn copy_appends_and_votes(&mut self) {
        self.copies = Some(Vec::new());
    }

    /// Delivers outdated Raft messages of the partition `group` again. Call `copy_appends_and_votes` first to start
    /// recording messages. Only recorded messages from earlier terms are delivered. Returns the number of appends and
    /// the number of vote requests delivered.
    pub fn send_copies(&mut self, group: usize) -> (usize, usize) {
        let (tp, term) = (self.groups[group].tp, self.leadership(group).1);
        let mut copies = self.copies.take().unwrap_or_default();
        copies.retain(|(_, _, it)| it.tp == tp && it.message.term.get() < term);
        let appends = copies.iter().filter(|(_, _, it)| matches!(it.message.body, PeerBody::Append { .. })).count();
        let votes = copies.len() - appends;
        for (from, to, message) in copies {
            self.schedule(Duration::from_millis(1), Event::Deliver { from, to, messages: vec![message] });
        }
        (appends, votes)
    }

    /// Kills the process of a broker. The broker stays down until [`World::start_broker`] is called.
    pub fn kill_process(&mut self, broker: usize) {
        self.die(broker, Crash::Process);
    }

    /// Cuts the power of a broker. The broker stays down until [`World::start_broker`] is called.
    pub fn cut_power(&mut self, broker: usize) {
        self.die(broker, Crash::Power);
    }

    /// Starts a broker that is down.
    pub fn start_broker(&mut self, broker: usize) {
        self.restart_after(broker, Duration::from_millis(1));
    }

    /// Pauses the process of a broker for this time.
    pub fn pause_broker(&mut self, broker: usize, time: Duration) {
        self.pause(broker, time);
    }

    /// Cuts the connections between these brokers and all others. Clients still reach all brokers.
    pub fn cut_brokers_off(&mut self, side: &[usize]) {
        for (from, to) in self.across(side) {
            self.network.cut(from, to);
        }
        self.counts.cuts += 1;
    }

    /// Restores the connections that [`World::cut_brokers_off`] has cut.
    pub fn mend_brokers(&mut self, side: &[usize]) {
        for (from, to) in self.across(side) {
            self.network.mend(from, to);
        }
    }

    fn across(&self, side: &[usize]) -> Vec<(Node, Node)> {
        let all = 0..self.brokers.len();
        all.clone()
            .flat_map(|from| all.clone().map(move |to| (from, to)))
            .filter(|(from, to)| side.contains(from) != side.contains(to))
            .map(|(from, to)| (Node::Broker(from), Node::Broker(to)))
            .collect()
    }

    /// Drops all traffic from `broker` to other brokers. Traffic in the opposite direction still arrives.
    pub fn cut_what_it_sends(&mut self, broker: usize) {
        for other in (0..self.brokers.len()).filter(|&other| other != broker) {
            self.network.cut(Node::Broker(broker), Node::Broker(other));
        }
        self.counts.cuts += 1;
    }

    /// Restores all connections.
    pub fn mend_everything(&mut self) {
        self.network.heal();
    }

    /// Returns the brokers that have a replica of a partition.
    pub fn brokers_of(&self, group: usize) -> Vec<usize> {
        self.groups[group].places().map(|place: &ReplicaLocation| place.broker).collect()
    }

    /// Returns the brokers that will have a replica of a partition after its current move.
    pub fn wanted_brokers_of(&self, group: usize) -> Vec<usize> {
        self.groups[group].wanted.iter().map(|place| place.broker).collect()
    }

    /// Starts moving a replica to a broker that does not host the partition yet.
    ///
    /// # Panics
    /// No replica can be moved in time.
    pub fn begin_move(&mut self, group: usize) {
        let until = self.now + SOON;
        while self.groups[group].leaving.is_empty() && self.now < until {
            self.move_replica(group);
            let soon = self.now + Duration::from_millis(300);
            self.run_until(soon, |world| !world.groups[group].leaving.is_empty());
        }
        assert!(!self.groups[group].leaving.is_empty(), "nowhere to move to: {}", self.describe(group));
    }

    /// Moves a replica of a partition from one broker to another, and waits until the move is complete.
    ///
    /// # Panics
    /// The move is not completed in time.
    pub fn move_from_to(&mut self, group: usize, from: usize, to: usize) {
        let at = self.groups[group].wanted.iter().position(|place| place.broker == from).expect("it has a replica");
        self.ask_for_move(group, at, to);
        self.wait_until("the replica has moved", |world| {
            world.groups[group].leaving.is_empty() && world.wanted_brokers_of(group).contains(&to)
        });
    }

    /// Transfers the leadership of a partition to this broker.
    ///
    /// # Panics
    /// The broker does not become the leader in time.
    pub fn hand_over_to(&mut self, group: usize, to: usize) {
        let replica = self.groups[group].wanted.iter().find(|place| place.broker == to).expect("a replica").replica;
        let until = self.now + SOON;
        while self.leader_of(group) != Some(to) && self.now < until {
            if let Some(leader) = self.leader_of(group) {
                self.transfer_to(group, leader, Some(replica));
            }
            let soon = self.now + Duration::from_millis(300);
            self.run_until(soon, |world| world.leader_of(group) == Some(to));
        }
        assert_eq!(self.leader_of(group), Some(to), "{}", self.describe(group));
    }

    /// Cuts the connections between `broker` and the brokers in `others`.
    pub fn cut_from(&mut self, broker: usize, others: &[usize]) {
        for &other in others {
            self.network.cut(Node::Broker(broker), Node::Broker(other));
            self.network.cut(Node::Broker(other), Node::Broker(broker));
        }
        self.counts.cuts += 1;
    }

    /// Replaces the disk of a broker by an empty one, and starts the broker again.
    pub fn wipe_disk(&mut self, broker: usize) {
        self.wipe(broker);
    }

    /// Returns the brokers whose replica of a partition has won an election but does not serve requests yet.
    pub fn elected_and_not_serving(&self, group: usize) -> Vec<usize> {
        let tp = self.groups[group].tp;
        (0..self.brokers.len())
            .filter(|&broker| self.brokers[broker].handle(tp).is_some_and(|it| it.status().role == Role::Elected))
            .collect()
    }

    /// Waits until `is_so` returns true. `what` describes the state in the panic message.
    ///
    /// # Panics
    /// `is_so` does not return true in time.
    pub fn wait_until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        self.wait_within(SOON, what, is_so);
    }

    /// Waits until `is_so` returns true, for at most the simulated time `limit`.
    ///
    /// # Panics
    /// `is_so` does not return true in time.
    pub fn wait_within(&mut self, limit: Duration, what: &str, is_so: impl Fn(&Self) -> bool) {
        let until = self.now + limit;
        let so = self.run_until(until, is_so);
        assert!(so, "not so within {limit:?}: {what}\n{}\n{:?}", self.describe(0), self.broken());
    }

    /// Returns whether a partition's Raft membership matches its assignment in the metadata, with no move in progress.
    pub fn is_settled(&self, group: usize) -> bool {
        self.groups[group].leaving.is_empty() && self.settled_at[group] == self.groups[group].version
    }

    /// Returns the number of records in a partition's log, according to its leader. `None` if there is no leader.
    pub fn records(&self, group: usize) -> Option<u64> {
        let handle = self.brokers[self.leader_of(group)?].handle(self.groups[group].tp)?;
        Some(handle.status().records)
    }

    /// Returns the number of batches that were acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.counts.acknowledged
    }

    /// Returns the event counters of this run so far.
    pub fn counts(&self) -> super::Counts {
        self.counts
    }

    /// Flips a bit in a sealed segment of a broker. Returns false if the broker has no sealed segment.
    pub fn flip_a_bit_in_a_sealed_segment(&mut self, broker: usize) -> bool {
        let files = self.brokers[broker].files();
        let logs: Vec<_> = files.iter().filter(|file| file.extension().is_some_and(|it| it == "log")).collect();
        let is_long = |file: &PathBuf| self.brokers[broker].disk.bytes(file).is_some_and(|bytes| bytes.len() > 200);
        let sealed = logs
            .iter()
            .find(|file| is_long(file) && logs.iter().any(|other| other.parent() == file.parent() && other > *file));
        let Some(file) = sealed.map(|file| (*file).clone()) else { return false };
        self.brokers[broker].disk.flip_bit(&file, 100, 3);
        self.brokers[broker].rots = true;
        self.counts.rot += 1;
        for who in self.places_on(broker) {
            self.damage(who);
        }
        true
    }
}
