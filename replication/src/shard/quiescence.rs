//! Quiesced Raft groups, and the group heartbeats that cover them.
//!
//! A Raft group is quiesced if no operation is in progress in it, and every follower has all entries and knows that
//! they are committed. Its replicas would then only exchange heartbeats. Instead, one shard (a thread that runs
//! replicas) sends a single group heartbeat to a shard of another broker. That message covers all quiesced groups with
//! their leader in the first shard and a follower in the second. The diagram shows how a group is added to the group
//! heartbeat and removed from it; `n` is the sequence number of a group heartbeat:
//!
//! ```text
//!   shard with the leader                                          shard with the follower
//!
//!   the group's own heartbeat       --- heartbeat ------------>
//!                                   <-- answer: quiesced ------    same term and commit index, nothing to do
//!   after a while without a change:
//!   the group is added              --- group heartbeat n ---->    compares the checksum of the covered groups
//!                                   <-- answer n --------------    lists groups that are no longer quiesced
//!   these groups are removed and
//!   send their own heartbeats
//! ```
//!
//! Both shards compute a checksum over (partition, leader, follower, term) of all groups that the group heartbeat
//! covers. A session is a sequence of group heartbeats between two shards. It ends, and every group sends its own
//! heartbeats again, if:
//!
//! - the checksums differ,
//! - a group heartbeat is missing,
//! - the follower does not know the session, because either side has restarted,
//! - either side received nothing for [`ELECTION_TICKS`], to which the leader's side adds the round trip,
//! - the stream between the two brokers broke.
//!
//! The clock of each replica then continues from the last group heartbeat. Followers start elections one after the
//! other as usual, and a leader that does not hear from a majority steps down.
//!
//! Quiescing weakens no guarantee: a group heartbeat has the same meaning as the heartbeats that it replaces. Votes and
//! appends are always sent. [Linearizable reads](super::confirmations) wait for a new group heartbeat.

use std::sync::atomic::Ordering;

use flowstone_protocol::{BrokerId, ReplicaId, TopicPartition};

use super::Shard;
use super::state::quiescence::{Heard, HeartbeatSender, Lane, QuiescedState, sum_of};
use super::state::slot::State;
use crate::peer::{GroupHeartbeat, GroupHeartbeatAnswer, HeartbeatEntry, PeerBody, PeerMessage};
use crate::raft_adapter::{ELECTION_TICKS, HEARTBEAT_TICKS, QUIESCED_FOLLOWERS_MAX, ROUND_TRIP_TICKS_MAX};
use crate::state_machine::Machine;
use crate::transport::GroupMessage;

/// Number of idle ticks after which a Raft group stops sending its own heartbeats and shares one combined heartbeat
/// with other idle groups. Without this delay, groups with occasional writes would switch back and forth all the time.
const JOIN_AFTER_TICKS: u64 = 10;
/// Maximum number of Raft groups that one combined heartbeat can add or remove. A combined heartbeat replaces the
/// heartbeats of many idle groups between two shards.
///
/// Additions above the limit wait for the next heartbeat. If the removals exceed the limit, all groups go back to
/// sending their own heartbeats.
const ROWS_MAX: usize = 2_048;
/// Maximum number of remote shards to which a shard sends combined heartbeats for idle Raft groups. The same limit
/// applies to receiving them. Beyond the limit, idle groups keep sending their own heartbeats.
const SESSIONS_MAX: usize = 4_096;
/// Ticks without a message from a remote shard, after which a shard stops using one shared heartbeat with it for their
/// idle Raft groups. Shorter than every election timeout, so that the followers' own timers run again before an
/// election is due.
const SILENCE_TICKS: u64 = ELECTION_TICKS as u64;

impl<M: Machine> Shard<M> {
    // ---- one group -------------------------------------------------------------------------------------------------

    /// Handles a heartbeat or heartbeat response for a quiesced Raft group without waking its replica. Returns false if
    /// the replica must handle the message.
    pub(super) fn handle_while_quiesced(
        &mut self,
        index: u32,
        from: BrokerId,
        tp: TopicPartition,
        message: &PeerMessage,
    ) -> bool {
        let Some(quiet) = self.quiet[index as usize].as_mut().filter(|quiet| quiet.is_certain) else { return false };
        if quiet.own != message.to || quiet.rest.term != message.term {
            return false;
        }
        match message.body {
            PeerBody::Heartbeat { commit }
                if !quiet.rest.leads
                    && quiet.rest.others[0] == message.from
                    && quiet.broker == from
                    && commit <= quiet.rest.commit =>
            {
                quiet.heard_at = Some(self.ticks);
                if !quiet.has_group_heartbeats() {
                    self.wakes[index as usize] = self.ticks + quiet.rest.timeout;
                }
                let body = PeerBody::HeartbeatResponse { commit: quiet.rest.commit, lane: self.sessions.own };
                let answer = PeerMessage { from: message.to, to: message.from, term: message.term, body };
                self.port.counters.messages_sent.fetch_add(1, Ordering::Relaxed);
                self.outbox.push(from, GroupMessage { tp, message: answer });
                true
            }
            PeerBody::HeartbeatResponse { commit, lane } if quiet.rest.leads => {
                let Some((at, follower)) = quiet.others().find(|&(_, other)| other == message.from) else {
                    return false;
                };
                // A group with group heartbeats has no clock of its own, so the time of the answer could not be
                // determined later.
                if !quiet.has_group_heartbeats() {
                    quiet.answered |= 1 << at;
                }
                let joins = lane != 0
                    && commit == quiet.rest.commit
                    && quiet.lanes[at].is_none()
                    && self.ticks >= quiet.since + JOIN_AFTER_TICKS;
                if joins {
                    self.join(index, follower, Lane { broker: from, lane });
                }
                true
            }
            _ => false,
        }
    }

    /// Tells a replica about the heartbeats that the shard handled on the replica's behalf while the Raft group was
    /// idle. Must be called before the replica handles any other event.
    pub(super) fn apply_skipped_heartbeats(&mut self, index: u32) {
        let Some(quiet) = self.quiet[index as usize].as_mut().filter(|quiet| quiet.is_certain) else { return };
        quiet.is_certain = false;
        let (heard_at, answered) = (quiet.heard_at.take(), std::mem::take(&mut quiet.answered));
        let quiet = *quiet;
        let State::Running(replica) = &mut self.slots[index as usize].state else { return };
        if !quiet.rest.leads {
            let together = quiet.lanes[0].and_then(|lane| self.sessions.heard.get(&lane)).map(|heard| heard.heard_at);
            if let Some(at) = heard_at.max(together) {
                replica.heard_leader(at);
            }
            return;
        }
        // The current tick has not been processed yet.
        let until = self.ticks.saturating_sub(1);
        let lanes = quiet.others().map(|(at, other)| {
            let told = quiet.lanes[at].and_then(|lane| self.sessions.told.get(&lane));
            told.map(|told| (other, told.answered_at + told.round_trip))
        });
        if let Some(together) = lanes.collect::<Option<Vec<_>>>().filter(|together| !together.is_empty()) {
            replica.rested(until, &together);
        }
        if answered != 0 {
            replica.pass_ticks(until.saturating_sub(replica.ticks()));
            for (at, other) in quiet.others() {
                if answered & (1 << at) != 0 {
                    replica.heard_follower(other);
                }
            }
        }
    }

    /// Marks a replica's Raft group as quiesced (idle) if the replica has nothing to do. `index` is the replica's
    /// position in the shard's replica table.
    pub(super) fn rest(&mut self, index: u32) {
        let slot = &self.slots[index as usize];
        let State::Running(replica) = &slot.state else { return };
        if slot.touched || slot.closing.is_some() || !slot.events.is_empty() {
            return;
        }
        if replica.is_alone() {
            return self.unquiesce(index);
        }
        let rest = replica.rest();
        let own = slot.spec.replica;
        let broker = rest
            .and_then(|rest| if rest.leads { Some(BrokerId::new(-1)) } else { slot.places.broker_of(rest.others[0]) });
        let (Some(rest), Some(broker)) = (rest, broker) else { return self.unquiesce(index) };
        let now = self.ticks;
        if let Some(quiet) = &mut self.quiet[index as usize]
            && quiet.own == own
            && quiet.broker == broker
            && (quiet.rest.leads, quiet.rest.others, quiet.rest.term) == (rest.leads, rest.others, rest.term)
            && (quiet.rest.commit == rest.commit || !rest.leads)
        {
            if quiet.rest.commit != rest.commit {
                quiet.since = now;
            }
            quiet.rest = rest;
            quiet.is_certain = true;
            return;
        }
        self.unquiesce(index);
        self.quiet[index as usize] = Some(QuiescedState {
            rest,
            own,
            broker,
            is_certain: true,
            since: now,
            heard_at: None,
            answered: 0,
            lanes: [None; QUIESCED_FOLLOWERS_MAX],
        });
    }

    /// Ends the quiesced state of a Raft group, because the group is active again or its replica has stopped. The group
    /// then sends its own heartbeats again.
    pub(super) fn unquiesce(&mut self, index: u32) {
        let Some(quiet) = self.quiet[index as usize].take() else { return };
        let tp = self.slots[index as usize].spec.tp;
        for (at, _) in quiet.others() {
            if let Some(lane) = quiet.lanes[at] {
                self.sessions.left(lane, quiet.rest.leads, quiet.row(tp, at));
            }
        }
    }

    /// Marks the replica as quiesced (idle) in its published status, and frees its spare memory. Called when the Raft
    /// group stops sending its own heartbeats, because one heartbeat for many idle groups now covers it. Called again
    /// after each event that leaves the group idle.
    pub(super) fn publish_quiesced(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        slot.status.rests(Some(self.ticks));
        slot.status.new_records.offer(None);
        slot.events.shrink_to_fit();
        if let State::Running(replica) = &mut slot.state {
            replica.shrink_memory();
        }
    }

    /// Returns whether all of this Raft group's own heartbeats are replaced by the combined heartbeats that shards
    /// exchange for idle groups. Such a group needs no clock ticks.
    pub(super) fn has_group_heartbeats(&self, index: u32) -> bool {
        self.quiet[index as usize].is_some_and(|quiet| quiet.has_group_heartbeats())
    }

    // ---- leaders' side ---------------------------------------------------------------------------------------------

    fn join(&mut self, index: u32, follower: ReplicaId, lane: Lane) {
        let sessions = &mut self.sessions;
        if sessions.told.len() >= SESSIONS_MAX && !sessions.told.contains_key(&lane) {
            return;
        }
        let told = sessions.told.entry(lane).or_insert_with(|| {
            sessions.next_session += 1;
            HeartbeatSender {
                session: sessions.next_session,
                number: 0,
                answered: 0,
                answered_at: self.ticks,
                round_trip: ROUND_TRIP_TICKS_MAX,
                is_awaited: false,
                groups: 0,
                sum: 0,
                joins: Vec::new(),
                leaves: Vec::new(),
                carrier: index,
            }
        });
        if told.joins.len() < ROWS_MAX {
            told.joins.push((index, follower));
        }
    }

    /// Sends the combined heartbeats for the idle Raft groups whose leaders run on this shard, if the heartbeats are
    /// due. Each remote shard that runs followers of these groups gets one message.
    pub(super) fn send_group_heartbeats(&mut self) {
        if !self.ticks.is_multiple_of(HEARTBEAT_TICKS) || self.stopping.is_some() {
            return;
        }
        let lanes: Vec<Lane> = self.sessions.told.keys().copied().collect();
        for lane in lanes {
            self.send_group_heartbeat(lane);
        }
    }

    pub(super) fn send_group_heartbeat(&mut self, lane: Lane) {
        let Some(mut told) = self.sessions.told.remove(&lane) else { return };
        if told.leaves.len() > ROWS_MAX {
            self.sessions.told.insert(lane, told);
            return self.end_leader_session(lane);
        }
        let mut joins = Vec::new();
        for (index, follower) in std::mem::take(&mut told.joins) {
            let tp = self.slots[index as usize].spec.tp;
            // Entries may have been committed since the follower answered, and the follower may not know about it yet.
            let is_still_quiesced =
                |it: &&mut QuiescedState| it.is_certain && it.rest.leads && self.ticks >= it.since + JOIN_AFTER_TICKS;
            let Some(quiet) = self.quiet[index as usize].as_mut().filter(is_still_quiesced) else { continue };
            let Some((at, _)) = quiet.others().find(|&(_, other)| other == follower) else { continue };
            // A group may be in the list twice, but joins once.
            if quiet.lanes[at].is_none() {
                quiet.lanes[at] = Some(lane);
                let row = quiet.row(tp, at);
                let has_group_heartbeats = quiet.has_group_heartbeats();
                if has_group_heartbeats {
                    quiet.answered = 0;
                    self.wakes[index as usize] = super::peers::NEVER;
                }
                told.groups += 1;
                told.sum = told.sum.wrapping_add(sum_of(&row));
                told.carrier = index;
                joins.push(row);
                if has_group_heartbeats {
                    self.publish_quiesced(index);
                }
            }
        }
        let leaves = std::mem::take(&mut told.leaves);
        let carrier = joins.first().or(leaves.first()).copied().or_else(|| self.carrier(lane, &mut told));
        let Some(HeartbeatEntry { tp, leader, follower, term }) = carrier else {
            // The session covers no groups any more.
            return;
        };
        told.number += 1;
        told.is_awaited = false;
        let heartbeat = GroupHeartbeat {
            session: told.session,
            number: told.number,
            lane: self.sessions.own,
            sum: told.sum,
            joins,
            leaves,
        };
        let message =
            PeerMessage { from: leader, to: follower, term, body: PeerBody::GroupHeartbeat(Box::new(heartbeat)) };
        self.port.counters.messages_sent.fetch_add(1, Ordering::Relaxed);
        self.outbox.push(lane.broker, GroupMessage { tp, message });
        self.sessions.told.insert(lane, told);
    }

    /// Picks the Raft group to which the next combined heartbeat for the remote shard `lane` is addressed.
    ///
    /// A combined heartbeat is one message for many idle groups. It must still name one of them, because all messages
    /// between brokers are routed by partition. `told` is this shard's state of the combined heartbeats to `lane`.
    /// Returns `None` if these heartbeats cover no group.
    fn carrier(&self, lane: Lane, told: &mut HeartbeatSender) -> Option<HeartbeatEntry> {
        if told.groups == 0 {
            return None;
        }
        let (first, count) = (told.carrier, self.quiet.len() as u32);
        (0..count).map(|after| (first + after) % count).find_map(|index| {
            let quiet = self.quiet[index as usize].as_ref().filter(|quiet| quiet.rest.leads)?;
            let (at, _) = quiet.others().find(|&(at, _)| quiet.lanes[at] == Some(lane))?;
            told.carrier = index;
            Some(quiet.row(self.slots[index as usize].spec.tp, at))
        })
    }

    pub(super) fn on_group_heartbeat_answer(&mut self, from: BrokerId, answer: GroupHeartbeatAnswer) {
        let lane = Lane { broker: from, lane: answer.lane };
        let Some(told) = self.sessions.told.get_mut(&lane).filter(|told| told.session == answer.session) else {
            return;
        };
        if !answer.is_known {
            return self.end_leader_session(lane);
        }
        if answer.number <= told.answered || answer.number > told.number {
            return;
        }
        told.answered = answer.number;
        told.answered_at = self.ticks;
        told.round_trip = match told.number - answer.number {
            0 => 0,
            sent_since => ((sent_since + 1) * HEARTBEAT_TICKS).min(ROUND_TRIP_TICKS_MAX),
        };
        for row in answer.left {
            let Some((index, at)) = self.find(&row, lane, true) else { continue };
            self.apply_skipped_heartbeats(index);
            if let Some(quiet) = &mut self.quiet[index as usize] {
                quiet.lanes[at] = None;
                quiet.since = self.ticks;
            }
            self.sessions.left(lane, true, row);
            self.wake(index);
        }
    }

    /// Finds the local replica of the Raft group that `row` describes. `row` names a leader and one follower: one of
    /// them is local, and the other runs on the remote shard `lane`. Returns the local replica's index in this shard's
    /// replica table, and the remote replica's index in `QuiescedState::lanes`.
    ///
    /// Returns `None` unless both conditions hold:
    ///
    /// - The Raft group is idle, and the combined heartbeat between this shard and `lane` covers the group.
    /// - The local replica is the leader if `leads` is true, or a follower if `leads` is false.
    fn find(&self, row: &HeartbeatEntry, lane: Lane, leads: bool) -> Option<(u32, usize)> {
        let index = *self.by_partition.get(&row.tp)?;
        let quiet = self.quiet[index as usize].as_ref().filter(|quiet| quiet.rest.leads == leads)?;
        let (at, _) = quiet.others().find(|&(at, _)| quiet.lanes[at] == Some(lane) && quiet.row(row.tp, at) == *row)?;
        Some((index, at))
    }

    /// Stops sending combined heartbeats (each covers many idle Raft groups) to the remote shard `lane`.
    fn end_leader_session(&mut self, lane: Lane) {
        self.end(lane, true);
        self.sessions.told.remove(&lane);
    }

    // ---- followers' side -------------------------------------------------------------------------------------------

    pub(super) fn on_group_heartbeat(
        &mut self,
        from: BrokerId,
        tp: TopicPartition,
        message: &PeerMessage,
        heartbeat: &GroupHeartbeat,
    ) {
        let lane = Lane { broker: from, lane: heartbeat.lane };
        let mut is_known = match self.sessions.heard.get(&lane) {
            // A repeated or late message.
            Some(heard) if (heard.session, heard.number) >= (heartbeat.session, heartbeat.number) => return,
            Some(heard) if heard.session == heartbeat.session && heard.number + 1 == heartbeat.number => true,
            _ => {
                self.end_follower_session(lane);
                heartbeat.number == 1 && self.sessions.heard.len() < SESSIONS_MAX
            }
        };
        let mut left = Vec::new();
        if is_known {
            (is_known, left) = self.apply_group_heartbeat(lane, heartbeat);
        }
        if !is_known {
            self.end_follower_session(lane);
        }
        let answer = GroupHeartbeatAnswer {
            session: heartbeat.session,
            number: heartbeat.number,
            lane: self.sessions.own,
            is_known,
            left,
        };
        let body = PeerBody::GroupHeartbeatAnswer(Box::new(answer));
        let answer = PeerMessage { from: message.to, to: message.from, term: message.term, body };
        self.port.counters.messages_sent.fetch_add(1, Ordering::Relaxed);
        self.outbox.push(from, GroupMessage { tp, message: answer });
    }

    /// Handles a combined heartbeat for many idle Raft groups from the remote shard `lane`. Returns whether both shards
    /// agree on the set of groups that the heartbeat covers. Also returns the groups that this shard has removed from
    /// the set.
    fn apply_group_heartbeat(&mut self, lane: Lane, heartbeat: &GroupHeartbeat) -> (bool, Vec<HeartbeatEntry>) {
        let now = self.ticks;
        let begun = Heard { session: heartbeat.session, number: 0, heard_at: now, groups: 0, sum: 0, left: Vec::new() };
        let mut heard = self.sessions.heard.remove(&lane).unwrap_or(begun);
        heard.number = heartbeat.number;
        // Set before the groups are removed: the heartbeat still counts for groups that are removed now.
        heard.heard_at = now;
        self.sessions.heard.insert(lane, heard);
        let mut sum_left = 0u64;
        for row in &heartbeat.leaves {
            let found = self.find(row, lane, false);
            let Some(heard) = self.sessions.heard.get_mut(&lane) else { break };
            if let Some(at) = heard.left.iter().position(|left| left == row) {
                heard.left.swap_remove(at);
                sum_left = sum_left.wrapping_add(sum_of(row));
            } else if let Some((index, _)) = found {
                heard.groups -= 1;
                sum_left = sum_left.wrapping_add(sum_of(row));
                self.apply_skipped_heartbeats(index);
                if let Some(quiet) = &mut self.quiet[index as usize] {
                    quiet.lanes[0] = None;
                }
                self.wake(index);
            }
        }
        let (mut groups, mut sum_joined, mut unfit) = (0, 0u64, Vec::new());
        for row in &heartbeat.joins {
            sum_joined = sum_joined.wrapping_add(sum_of(row));
            let index = self.by_partition.get(&row.tp).copied();
            let quiet = index.and_then(|index| self.quiet[index as usize].as_mut());
            match quiet.filter(|quiet| {
                quiet.is_certain
                    && !quiet.rest.leads
                    && quiet.broker == lane.broker
                    && quiet.lanes[0].is_none()
                    && quiet.row(row.tp, 0) == *row
            }) {
                Some(quiet) => {
                    quiet.lanes[0] = Some(lane);
                    groups += 1;
                    if let Some(index) = index {
                        self.wakes[index as usize] = super::peers::NEVER;
                        self.publish_quiesced(index);
                    }
                }
                None => unfit.push(*row),
            }
        }
        let at = self.now + self.shared.config.tick;
        self.timers.tick_at.get_or_insert(at);
        let Some(heard) = self.sessions.heard.get_mut(&lane) else { return (false, Vec::new()) };
        heard.groups += groups;
        heard.left.append(&mut unfit);
        heard.sum = heard.sum.wrapping_sub(sum_left).wrapping_add(sum_joined);
        (heard.sum == heartbeat.sum && heard.left.len() <= ROWS_MAX, heard.left.clone())
    }

    /// Stops expecting combined heartbeats (each covers many idle Raft groups) from the remote shard `lane`.
    fn end_follower_session(&mut self, lane: Lane) {
        self.end(lane, false);
        self.sessions.heard.remove(&lane);
    }

    // ---- both ------------------------------------------------------------------------------------------------------

    /// Stops the combined heartbeat (one message for many idle Raft groups) between this shard and the remote shard
    /// `lane`. If `leads` is true, this affects the groups that this shard leads; otherwise the groups that the remote
    /// shard leads.
    ///
    /// Each affected group sends its own heartbeats again. Its timers count from the last combined heartbeat.
    fn end(&mut self, lane: Lane, leads: bool) {
        let is_in = |quiet: &QuiescedState| quiet.rest.leads == leads && quiet.lanes.contains(&Some(lane));
        for index in 0..self.quiet.len() as u32 {
            if !self.quiet[index as usize].as_ref().is_some_and(is_in) {
                continue;
            }
            self.apply_skipped_heartbeats(index);
            if let Some(quiet) = &mut self.quiet[index as usize] {
                for own in quiet.lanes.iter_mut().filter(|own| **own == Some(lane)) {
                    *own = None;
                }
                quiet.since = self.ticks;
            }
            self.wake(index);
        }
    }

    /// Stops exchanging combined heartbeats (each covers many idle Raft groups) with remote shards that have been
    /// silent for too long.
    pub(super) fn end_silent(&mut self) {
        let is_silent = |at: u64| self.ticks >= at + SILENCE_TICKS;
        let sessions = &self.sessions;
        let unanswered = sessions.told.iter().filter(|(_, told)| is_silent(told.answered_at + told.round_trip));
        let told: Vec<_> = unanswered.map(|(lane, _)| *lane).collect();
        let heard: Vec<_> =
            sessions.heard.iter().filter(|(_, heard)| is_silent(heard.heard_at)).map(|(lane, _)| *lane).collect();
        for lane in told {
            self.end_leader_session(lane);
        }
        for lane in heard {
            self.end_follower_session(lane);
        }
    }

    /// Ends all sessions in which this shard sends one heartbeat for many idle Raft groups to `broker`. Called if
    /// messages to that broker may have been lost: the two sides might then disagree on the groups of a session.
    pub(super) fn end_leader_sessions(&mut self, broker: BrokerId) {
        let lanes: Vec<_> = self.sessions.told.keys().copied().filter(|lane| lane.broker == broker).collect();
        for lane in lanes {
            self.end_leader_session(lane);
        }
    }

    /// Stops expecting group heartbeats (single heartbeats that each cover many idle Raft groups) from any shard of
    /// `broker`, because that broker has stopped sending.
    pub(super) fn end_follower_sessions(&mut self, broker: BrokerId) {
        let lanes: Vec<_> = self.sessions.heard.keys().copied().filter(|lane| lane.broker == broker).collect();
        for lane in lanes {
            self.end_follower_session(lane);
        }
    }
}
