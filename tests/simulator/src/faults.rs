//! Causes faults in the simulated cluster, and ends them.

use std::path::Path;
use std::time::Duration;

use flowstone_protocol::{Offset, ReplicaId, Term, TopicPartition};
use flowstone_replication::{GroupMessage, PeerBody, Role};
use flowstone_storage::sim_disk::{Crash, Operation};

use super::broker::HEADROOM_BYTES;
use super::clients::Client;
use super::machine::Listener;
use super::network::Node;
use super::plan::Fault;
use crate::World;
use crate::messages::Call;
use crate::names::broker_id;
use crate::world::queue::{Event, Undo};

/// Maximum time between a log flush and the moment when the replica has saved its new flushed index to disk.
pub(crate) const FLUSHED_IS_NOTED_WITHIN: Duration = Duration::from_secs(15);
/// How long the injected fault `CrashVoter` waits for some replica to cast a vote. The fault then crashes that
/// replica's broker right after the vote.
const STRIKES_FOR: Duration = Duration::from_secs(5);
/// Maximum number of Raft vote requests that the simulator records in order to deliver them a second time.
const CALLS_MAX: usize = 64;

/// State of the injected fault [`Fault::CrashVoter`], which crashes a broker right after one of its replicas has voted.
#[derive(Debug, Default)]
pub(crate) struct Strikes {
    pub(crate) are_armed: bool,
    /// Recorded Raft vote requests, each with the indexes of the sending and the receiving broker.
    calls: Vec<(usize, usize, GroupMessage)>,
    /// The vote after which the voting broker is crashed; `None` until the simulator has picked one. Holds the broker's
    /// index, the partition, the term and the candidate.
    struck: Option<(usize, TopicPartition, Term, ReplicaId)>,
}

/// State of the injected fault [`Fault::MoveBehind`], which moves a replica away from a broker while that broker is
/// disconnected.
#[derive(Debug)]
pub(crate) struct Behind {
    group: usize,
    /// Index of the broker that is cut off from the other brokers. Meanwhile, one of its replicas is moved to another
    /// broker.
    deaf: usize,
    /// Index of the broker that the fault `MoveBehind` has restarted; `None` before the restart. The restart happens
    /// after the Raft group has removed the replica of the disconnected broker (`deaf`).
    restarted: Option<usize>,
    until: Duration,
}

impl World {
    /// Causes a random fault, and schedules the next one.
    pub(crate) fn on_fault(&mut self) {
        if self.is_healing {
            return;
        }
        let fault = self.random.pick(&self.plan.faults.clone()).copied();
        if let Some(fault) = fault {
            self.inject(fault);
        }
        let mean = self.plan.fault_gap.as_micros() as u64;
        let after = self.random.micros(mean / 4, mean * 7 / 4);
        self.schedule(after, Event::Fault);
    }

    /// Causes this fault, if it is possible in the current state.
    pub fn inject(&mut self, fault: Fault) {
        let present: Vec<usize> = (0..self.brokers.len()).filter(|&it| !self.brokers[it].is_away).collect();
        let broker = present[self.random.index(present.len())];
        let any_group = self.random.index(self.groups.len());
        let movable = any_group % self.metadata();
        let up = self.brokers[broker].running.is_some();
        self.note("fault", &[fault as u64, broker as u64], || format!("{fault:?} (broker {})", broker_id(broker)));
        match fault {
            Fault::Kill | Fault::PowerOff if up => {
                let has_power = fault == Fault::Kill || !self.may_lose_power(broker);
                let crash = if has_power { Crash::Process } else { Crash::Power };
                let down = self.random.millis(20, 6_000);
                self.kill(broker, crash, down);
            }
            Fault::KillMany => {
                let mut many = self.brokers.len() / 2 + 1 + self.random.index(self.brokers.len() / 2 + 1);
                let mut crash = if self.random.one_in(2) { Crash::Process } else { Crash::Power };
                if self.plan.relaxed && crash == Crash::Power {
                    // With relaxed topics, the power fails on all brokers at once, and only if no data was lost before.
                    // The partitions then continue with the longest log, without the help of an operator.
                    many = self.brokers.len();
                    let all_whole = self.damaged.is_empty() && self.brokers.iter().all(|it| it.running.is_some());
                    crash = if all_whole { Crash::Power } else { Crash::Process };
                    if crash == Crash::Power {
                        // An operator recovers the partitions if they do not continue without help.
                        for group in self.plan.expendable() {
                            self.groups[group].helpless_since = Some(self.now);
                        }
                    }
                }
                for broker in 0..many.min(self.brokers.len()) {
                    let down = self.random.millis(20, 4_000);
                    if self.brokers[broker].running.is_some() {
                        let crash = if self.is_rot_hidden(broker) { Crash::Process } else { crash };
                        self.kill(broker, crash, down);
                    }
                }
            }
            Fault::CrashSoon if up => {
                let after = self.random.below(40);
                let it = &self.brokers[broker];
                it.disk.crash_after(after);
                let life = it.life;
                self.schedule(Duration::from_secs(3), Event::Undo(Undo::NoPlannedCrash { broker, life }));
            }
            Fault::Stop if up => self.stop(broker),
            Fault::Pause if up => {
                let time = self.random.millis(200, 5_000);
                self.pause(broker, time);
            }
            Fault::CutLeader => {
                if let Some(leader) = self.leader_of(any_group) {
                    self.cut_off(&[leader]);
                }
            }
            Fault::CutHalves => {
                let half: Vec<_> = (0..self.brokers.len()).filter(|_| self.random.one_in(2)).collect();
                self.cut_off(&half);
            }
            Fault::CutRing => {
                let all = self.brokers.len();
                let far = |a: usize, b: usize| (a + 1) % all != b && (b + 1) % all != a;
                let pairs: Vec<_> = (0..all)
                    .flat_map(|a| (0..all).map(move |b| (a, b)))
                    .filter(|&(a, b)| a != b && far(a, b))
                    .collect();
                // With three brokers, each one is a neighbour of all others. Then only one connection of the ring is
                // cut.
                let pairs = if pairs.is_empty() { vec![(0, 1), (1, 0)] } else { pairs };
                self.cut_pairs(&pairs);
            }
            Fault::CutBridge => {
                let pairs: Vec<_> = (0..self.brokers.len())
                    .flat_map(|a| (0..self.brokers.len()).map(move |b| (a, b)))
                    .filter(|&(a, b)| a != broker && b != broker && (a + b) % 2 == 1)
                    .collect();
                self.cut_pairs(&pairs);
            }
            Fault::CutOneWay => {
                let other = (broker + 1 + self.random.index(self.brokers.len() - 1)) % self.brokers.len();
                self.cut_pairs(&[(broker, other)]);
            }
            Fault::CutClients => {
                let cuts = vec![(Node::Clients, Node::Broker(broker)), (Node::Broker(broker), Node::Clients)];
                self.cut(cuts);
            }
            Fault::ClockJump => {
                let seconds = self.random.below(7_200) as i64 - 3_600;
                self.brokers[broker].clock.jump_wall(seconds * 1_000);
                self.counts.clock_jumps += 1;
            }
            Fault::DiskFull if !self.brokers[broker].is_full => {
                let free_bytes = self.random.below(HEADROOM_BYTES * 2);
                self.fill_disk(broker, free_bytes);
            }
            Fault::DiskFault if up => {
                let operations = [
                    Operation::Sync,
                    Operation::Sync,
                    Operation::Write,
                    Operation::Write,
                    Operation::Open,
                    Operation::Create,
                    Operation::SetLen,
                    Operation::SyncDir,
                    Operation::Rename,
                    Operation::Remove,
                ];
                let operation = operations[self.random.index(operations.len())];
                self.brokers[broker].disk.fail(operation, self.random.below(6));
            }
            Fault::SlowDisk => {
                self.brokers[broker].slow_flushes = Some(self.random.millis(500, 10_000));
                self.schedule(Duration::from_secs(8), Event::Undo(Undo::FastDisk { broker }));
            }
            Fault::AllBrokers => self.inject_common_fault(),
            Fault::Vanish if up => self.vanish(broker, any_group),
            Fault::VanishEverywhere => self.vanish_everywhere(any_group),
            Fault::Rot => self.rot(broker),
            Fault::RotJournal if up => self.rot_journal(broker),
            Fault::Wipe => self.wipe(broker),
            Fault::Move => {
                self.move_replica(movable);
            }
            Fault::CancelMove => {
                self.cancel_move(movable);
            }
            Fault::Transfer => {
                self.transfer(any_group);
            }
            Fault::Trim => self.trim(any_group % self.plan.record_groups()),
            Fault::CrashVoter => self.arm_strikes(any_group),
            Fault::MoveBehind => self.move_behind(movable),
            Fault::LoseMajority => {
                let expendable = self.plan.expendable();
                if !expendable.is_empty() && self.random.one_in(3) {
                    self.lose_majority(expendable.start + any_group % expendable.len());
                }
            }
            Fault::LoseRecords if self.plan.queue.is_some() => self.lose_entries(0),
            Fault::LoseRecords => self.lose_copied_records(),
            Fault::DeposeController if self.plan.autopilot.is_some() => {
                self.transfer(self.metadata());
            }
            _ if Fault::OF_AUTOPILOT.contains(&fault) => self.inject_into_autopilot(fault, broker, movable),
            _ if Fault::OF_ARCHIVE.contains(&fault) => self.inject_into_archive(fault, broker),
            _ if Fault::OF_INDEX.contains(&fault) => self.inject_into_index(fault, broker),
            _ if Fault::OF_PARCELS.contains(&fault) => self.inject_into_parcels(fault, broker),
            _ => {}
        }
    }

    pub(crate) fn on_undo(&mut self, undo: Undo) {
        if self.is_healing {
            return;
        }
        match undo {
            Undo::Mend { cuts } => {
                for (from, to) in cuts {
                    self.network.mend(from, to);
                }
                self.note("mended", &[], || "a cut");
            }
            Undo::DiskSpace { broker, life } => {
                let _ = life;
                self.brokers[broker].disk.set_bytes_max(None);
                self.brokers[broker].is_full = false;
            }
            Undo::NoStrikes => self.strikes = Strikes::default(),
            Undo::FastDisk { broker } => self.brokers[broker].slow_flushes = None,
            Undo::NoPlannedCrash { broker, life } => {
                if self.brokers[broker].life == life {
                    self.brokers[broker].disk.cancel_crash();
                }
            }
        }
    }

    /// Kills the process of a broker, and starts the broker after the time `down`. If `crash` is a power failure,
    /// unflushed data is lost too.
    pub(crate) fn kill(&mut self, broker: usize, crash: Crash, down: Duration) {
        self.die(broker, crash);
        self.restart_after(broker, down);
    }

    pub(crate) fn stop(&mut self, broker: usize) {
        self.stop_parcels(broker);
        if let Some(running) = &mut self.brokers[broker].running
            && !running.is_stopping
        {
            running.is_stopping = true;
            running.host.iter().for_each(|hosting| hosting.host.indexes.save());
            running.shards.stop();
            self.counts.stops += 1;
            self.after(broker);
        }
    }

    pub(crate) fn pause(&mut self, broker: usize, time: Duration) {
        if !self.brokers[broker].is_paused {
            self.brokers[broker].is_paused = true;
            self.counts.pauses += 1;
            self.schedule(time, Event::Resume { broker });
        }
    }

    /// Cuts the connections between the brokers in `side` and all other brokers. The connections are restored later.
    pub(crate) fn cut_off(&mut self, side: &[usize]) {
        let all = 0..self.brokers.len();
        let pairs: Vec<_> = all
            .clone()
            .flat_map(|a| all.clone().map(move |b| (a, b)))
            .filter(|(a, b)| side.contains(a) != side.contains(b))
            .collect();
        self.cut_pairs(&pairs);
    }

    fn cut_pairs(&mut self, pairs: &[(usize, usize)]) {
        self.cut(pairs.iter().map(|&(from, to)| (Node::Broker(from), Node::Broker(to))).collect());
    }

    fn cut(&mut self, cuts: Vec<(Node, Node)>) {
        for &(from, to) in &cuts {
            self.network.cut(from, to);
        }
        self.counts.cuts += 1;
        let time = self.random.millis(100, 8_000);
        self.schedule(time, Event::Undo(Undo::Mend { cuts }));
    }

    fn fill_disk(&mut self, broker: usize, free_bytes: u64) {
        let time = self.random.millis(500, 6_000);
        let it = &mut self.brokers[broker];
        it.is_full = true;
        it.disk.set_bytes_max(Some(it.disk.used_bytes() + free_bytes));
        let life = it.life;
        self.counts.full_disks += 1;
        self.schedule(time, Event::Undo(Undo::DiskSpace { broker, life }));
    }

    /// Returns whether the simulator may cut this broker's power now without losing more data than the cluster
    /// tolerates. With `flowstone.flush=relaxed`, a power failure makes the broker lose acknowledged records.
    pub(crate) fn may_lose_power(&self, broker: usize) -> bool {
        (!self.plan.relaxed || self.may_damage(broker)) && !self.is_rot_hidden(broker)
    }

    /// Returns whether a power failure could hide a recent injected corruption of this broker's disk.
    ///
    /// A broker needs some time to record durably that an entry is flushed. If power fails before then, the broker
    /// mistakes the corrupt entry for a torn write. It then silently truncates acknowledged entries.
    fn is_rot_hidden(&self, broker: usize) -> bool {
        self.brokers[broker].rotted_at.is_some_and(|at| self.now < at + FLUSHED_IS_NOTED_WITHIN)
    }

    /// Returns whether every partition would survive the loss of this broker's data. This requires that all previously
    /// damaged replicas have been replaced and that no reassignment is in progress.
    pub(crate) fn may_damage(&self, broker: usize) -> bool {
        self.damaged.is_empty()
            && !self.piloting.has_unnoticed_loss()
            && self.groups.iter().enumerate().filter(|(_, group)| !group.is_absent()).all(|(number, group)| {
                // While the replicas of a partition change, a majority may consist of other replicas than this check
                // assumes.
                group.leaving.is_empty()
                    && self.settled_at[number] == group.version
                    && !group.wanted.is_empty()
                    && group.wanted.len() > usize::from(group.wanted.iter().any(|place| place.broker == broker)) * 2
            })
    }

    pub(crate) fn places_on(&self, broker: usize) -> Vec<Listener> {
        let mut found = Vec::new();
        for group in &self.groups {
            let here = group.places().filter(|place| place.broker == broker);
            found.extend(here.map(|place| Listener { tp: group.tp, replica: place.replica }));
        }
        found
    }

    /// Flips one bit in a file of a broker, provided that the cluster can survive losing that broker's data.
    fn rot(&mut self, broker: usize) {
        if !self.may_damage(broker) {
            return;
        }
        let it = &self.brokers[broker];
        let is_up = it.running.is_some();
        // The persisted flushed index may be too low, see `is_rot_hidden`.
        if it.crashed {
            return;
        }
        let mut files = it.files();
        if is_up && self.random.one_in(3) {
            let active = self.settled_active_segments(broker);
            if let Some((file, bytes)) = self.random.pick(&active).cloned() {
                return self.flip_bit(broker, &file, bytes);
            }
        }
        if is_up {
            // While the broker runs, bits flip only in segments. Bytes that the broker may still change stay intact.
            let logs: Vec<_> =
                files.iter().filter(|file| file.extension().is_some_and(|it| it == "log")).cloned().collect();
            let newest: Vec<_> = logs
                .iter()
                .filter(|file| !logs.iter().any(|other| other.parent() == file.parent() && other > *file))
                .cloned()
                .collect();
            files = logs.into_iter().filter(|file| !newest.contains(file)).collect();
        }
        let Some(file) = self.random.pick(&files).cloned() else { return };
        let bytes = self.brokers[broker].disk.bytes(&file).map_or(0, |bytes| bytes.len() as u64);
        if bytes > 0 {
            self.flip_bit(broker, &file, bytes);
        }
    }

    /// Cuts a broker's power and damages an entry of its journal, provided that the cluster can survive losing that
    /// broker's data.
    fn rot_journal(&mut self, broker: usize) {
        let it = &self.brokers[broker];
        // The flushed index must be durable, see `is_rot_hidden`.
        if !self.may_damage(broker) || it.crashed || it.journal_files().is_empty() || !it.flush_hard_states() {
            return;
        }
        let down = self.random.millis(20, 3_000);
        self.kill(broker, Crash::Power, down);
        let Some(file) = self.random.pick(&self.brokers[broker].journal_files()).cloned() else { return };
        let bytes = self.brokers[broker].disk.bytes(&file).unwrap_or_default();
        if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
            self.counts.journal_rot += 1;
            self.flip_bit(broker, &file, last as u64 + 1);
        }
    }

    /// Flips one bit in the first `bytes` bytes of a file.
    pub(crate) fn flip_bit(&mut self, broker: usize, file: &Path, bytes: u64) {
        let (position, bit) = (self.random.below(bytes), self.random.below(8) as u8);
        self.brokers[broker].disk.flip_bit(file, position, bit);
        self.brokers[broker].rots = true;
        self.brokers[broker].rotted_at = Some(self.now);
        self.counts.rot += 1;
        for who in self.places_on(broker) {
            self.damage(who);
        }
        self.note("rot", &[broker as u64, position], || {
            format!("broker {}: {} byte {position} bit {bit}", broker_id(broker), file.display())
        });
    }

    /// Replaces a broker's disk with an empty one, provided that the cluster can survive losing that broker's data.
    pub(crate) fn wipe(&mut self, broker: usize) {
        if self.may_damage(broker) {
            self.give_empty_disk(broker);
        }
    }

    /// Replaces a broker's disk with an empty one, without checking that the cluster can survive the loss.
    pub(crate) fn give_empty_disk(&mut self, broker: usize) {
        if self.brokers[broker].running.is_some() {
            self.die(broker, Crash::Power);
        }
        for who in self.places_on(broker) {
            self.damage(who);
        }
        self.brokers[broker].new_disk();
        self.counts.wipes += 1;
        let down = self.random.millis(100, 3_000);
        self.restart_after(broker, down);
    }

    /// Starts the injected fault `CrashVoter`, which crashes a broker right after it has voted. To cause a vote, this
    /// function restarts a partition's leader.
    fn arm_strikes(&mut self, group: usize) {
        let Some(leader) = self.leader_of(group) else { return };
        self.kill(leader, Crash::Process, Duration::from_millis(80));
        self.strikes = Strikes { are_armed: true, ..Strikes::default() };
        self.schedule(STRIKES_FOR, Event::Undo(Undo::NoStrikes));
    }

    /// Inspects the Raft messages from broker `from` to broker `to` for the fault `CrashVoter`, which crashes a broker
    /// right after it has voted.
    ///
    /// - If a message grants a vote, or requests one (a candidate votes for itself), may schedule a crash of the
    ///   sender.
    /// - If a message requests a vote, schedules all of `messages` for delayed delivery.
    ///
    /// Returns true if it has delayed the messages.
    pub(crate) fn is_struck(&mut self, from: usize, to: usize, messages: &[GroupMessage]) -> bool {
        let mut comes_late = false;
        for message in messages {
            let it = &message.message;
            let candidate = match it.body {
                PeerBody::Vote { pre: false, .. } => it.from,
                PeerBody::VoteResponse { pre: false, reject: false, .. } => it.to,
                _ => continue,
            };
            if matches!(it.body, PeerBody::Vote { .. }) {
                comes_late = true;
                if self.strikes.calls.len() < CALLS_MAX {
                    self.strikes.calls.push((from, to, message.clone()));
                }
            }
            if self.strikes.struck.is_none() && self.random.one_in(2) {
                self.strikes.struck = Some((from, message.tp, it.term, candidate));
                let life = self.brokers[from].life;
                self.schedule(Duration::from_nanos(1), Event::Strike { broker: from, life });
            }
        }
        if comes_late {
            // In the meantime, another replica can become a candidate in the same term.
            let late = self.random.millis(50, 900);
            self.schedule(late, Event::Deliver { from, to, messages: messages.to_vec() });
        }
        comes_late
    }

    /// Crashes and restarts a broker that has just voted. Then delivers the vote requests of rival candidates to that
    /// broker again, to test that it does not vote twice in one term. `life` identifies the broker process that voted;
    /// there is no crash if that process has already ended.
    pub(crate) fn on_strike(&mut self, broker: usize, life: u64) {
        let Some((_, tp, term, candidate)) = self.strikes.struck else { return };
        if self.brokers[broker].life != life || self.brokers[broker].running.is_none() {
            self.strikes.struck = None;
            return;
        }
        let crash = if self.may_lose_power(broker) { Crash::Power } else { Crash::Process };
        self.counts.struck_voters += 1;
        self.kill(broker, crash, Duration::from_millis(20));
        for (from, to, message) in std::mem::take(&mut self.strikes.calls) {
            let it = &message.message;
            if to == broker && message.tp == tp && it.term == term && it.from != candidate {
                for _ in 0..4 {
                    let late = self.random.millis(30, 2_000);
                    self.schedule(late, Event::Deliver { from, to, messages: vec![message.clone()] });
                }
            }
        }
        // Messages are no longer delayed, and no further voter crashes.
        self.strikes.are_armed = false;
    }

    /// Injects the fault `MoveBehind`: disconnects a follower's broker, and then reassigns the follower's replica to
    /// another broker. The disconnected broker cannot learn of the reassignment.
    fn move_behind(&mut self, group: usize) {
        let leader = self.leader_of(group);
        let it = &self.groups[group];
        let is_settled = it.leaving.is_empty() && it.version > 0 && self.settled_at[group] == it.version;
        let others: Vec<usize> = it.wanted.iter().map(|place| place.broker).filter(|it| Some(*it) != leader).collect();
        let free: Vec<usize> =
            (0..self.brokers.len()).filter(|&broker| it.wanted.iter().all(|place| place.broker != broker)).collect();
        let (Some(&deaf), Some(&to), true) = (self.random.pick(&others), free.first(), is_settled) else { return };
        if self.behind.is_some() || leader.is_none() {
            return;
        }
        let brokers =
            it.wanted.iter().map(|place| if place.broker == deaf { to } else { place.broker }).collect::<Vec<_>>();
        self.call(Node::Clients, Call::Move { group, brokers });
        let until = self.now + Duration::from_secs(8);
        self.behind = Some(Behind { group, deaf, restarted: None, until });
        self.sever(&[deaf], true);
        self.counts.moves_behind += 1;
        self.schedule(Duration::from_millis(20), Event::MoveBehind);
    }

    /// Cuts the connections between these brokers and all others if `cut` is true. Otherwise restores them.
    pub(crate) fn sever(&mut self, side: &[usize], cut: bool) {
        for from in 0..self.brokers.len() {
            for to in 0..self.brokers.len() {
                if side.contains(&from) != side.contains(&to) {
                    let (from, to) = (Node::Broker(from), Node::Broker(to));
                    if cut { self.network.cut(from, to) } else { self.network.mend(from, to) }
                }
            }
        }
    }

    /// Reacts to a Raft membership change during the injected fault `MoveBehind`. That fault moves a replica away from
    /// a disconnected broker. `group` is the index of the changed partition, and `what` is the kind of change. After a
    /// removal in the partition being moved, this function restarts one of the partition's remaining brokers.
    pub(crate) fn members_changed(&mut self, group: usize, what: &str) {
        let Some(behind) = &self.behind else { return };
        if !["remove", "leave"].contains(&what)
            || behind.group != group
            || behind.restarted.is_some()
            || self.is_healing
        {
            return;
        }
        let deaf = behind.deaf;
        let others: Vec<usize> =
            self.groups[group].wanted.iter().map(|place| place.broker).filter(|&broker| broker != deaf).collect();
        let Some(&restarted) = self.random.pick(&others) else { return };
        if let Some(behind) = &mut self.behind {
            behind.restarted = Some(restarted);
            behind.until = self.now + Duration::from_secs(8);
        }
        self.kill(restarted, Crash::Process, Duration::from_millis(30));
    }

    /// Performs the last step of the injected fault `MoveBehind`.
    ///
    /// The earlier steps disconnected broker A, moved A's replica elsewhere, and restarted broker B, which has another
    /// replica of the partition. Once B has opened that replica, this step connects A to B and isolates the two from
    /// all other brokers. Both were in the Raft group before the move, so they may form a majority of its old members.
    pub(crate) fn on_move_behind(&mut self) {
        let Some(Behind { group, deaf, restarted, until }) = self.behind else { return };
        if self.is_healing {
            self.behind = None;
            return;
        }
        let tp = self.groups[group].tp;
        let is_open = restarted.is_some_and(|restarted| {
            let running = self.brokers[restarted].running.as_ref();
            running.is_some_and(|running| running.seen.keys().any(|who| who.tp == tp))
        });
        if let (true, Some(restarted)) = (is_open, restarted) {
            self.behind = None;
            self.sever(&[deaf], false);
            self.cut_off(&[deaf, restarted]);
        } else if self.now >= until {
            self.behind = None;
            self.sever(&[deaf], false);
        } else {
            self.schedule(Duration::from_millis(20), Event::MoveBehind);
        }
    }

    /// Destroys the data of a majority of a partition's replicas. Their brokers restart, and an operator recovers the
    /// partition.
    pub(crate) fn lose_majority(&mut self, group: usize) {
        let brokers: Vec<usize> = self.groups[group].wanted.iter().map(|place| place.broker).collect();
        if brokers.is_empty() || !self.may_damage(brokers[0]) || self.stops_sending {
            return;
        }
        let tp = self.groups[group].tp;
        let folder = |broker: usize| {
            let running = self.brokers[broker].running.as_ref();
            running.map(|running| (broker, running.data_dir.replica_dir(tp)))
        };
        let folders: Vec<_> = brokers[..brokers.len() / 2 + 1].iter().filter_map(|&broker| folder(broker)).collect();
        // The replica that survives must have a log. A replica that is still being copied has none, and no other
        // replica would be left to copy from.
        let has_log = |&broker: &usize| {
            let status = self.brokers[broker].handle(tp).map(|handle| handle.status());
            status.is_some_and(|status| !matches!(status.role, Role::Pulling | Role::Opening))
        };
        if folders.len() <= brokers.len() / 2 || !brokers[brokers.len() / 2 + 1..].iter().any(has_log) {
            return;
        }
        self.counts.lost_majorities += 1;
        self.groups[group].helpless_since = Some(self.now);
        for (broker, folder) in folders {
            let places = self.groups[group].wanted.iter().filter(|place| place.broker == broker);
            for who in places.map(|place| Listener { tp, replica: place.replica }).collect::<Vec<_>>() {
                self.damage(who);
            }
            let down = self.random.millis(50, 1_500);
            self.kill(broker, Crash::Process, down);
            self.brokers[broker].destroy(&folder);
        }
    }

    /// Moves the log start of a partition to a random committed offset.
    fn trim(&mut self, group: usize) {
        let tp = self.groups[group].tp;
        let Some(leader) = self.leader_of(group) else { return };
        let Some(status) = self.brokers[leader].handle(tp).map(|handle| handle.status()) else { return };
        let (from, to) = (status.log_start.get(), status.high_watermark.get());
        let to = from + self.random.below((to - from).max(0) as u64 / 2 + 1) as i64;
        let it = &mut self.groups[group];
        it.trimmed_to = it.trimmed_to.max(to);
        self.history.trimmed(self.logs[group], Offset::new(to));
        self.add_client(Client::Trimmer { group, to: Offset::new(to), is_done: false });
    }
}
