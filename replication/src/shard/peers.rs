//! Exchanges a shard's messages with other brokers, and handles the clock ticks of all the shard's replicas.
//!
//! An idle Raft group costs only its heartbeats and one comparison per tick. `Replica::step` is called for such a group
//! only when a heartbeat changes its state or a timer expires. Groups that stay idle share a heartbeat, see
//! [`super::quiescence`]. All messages that one event-loop iteration produces for a broker are sent with one call of
//! the transport.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use flowstone_protocol::{BrokerId, ReplicaId, TopicPartition};
use flowstone_storage::injected_bugs::{Bug, is_injected};

use super::Shard;
use super::state::slot::State;
use crate::effects::Event;
use crate::peer::{PeerBody, PeerMessage};
use crate::port::SlotKey;
use crate::request::Role;
use crate::state_machine::Machine;
use crate::transport::GroupMessage;

/// Wake-up tick that means "never", for replicas that need no clock ticks.
pub(super) const NEVER: u64 = u64::MAX;

impl<M: Machine> Shard<M> {
    // ---- time ------------------------------------------------------------------------------------------------------

    /// Schedules a replica's next wake-up for the tick at which the replica has work to do.
    pub(super) fn wake(&mut self, index: u32) {
        self.rest(index);
        let wake = match &self.slots[index as usize].state {
            State::Running(replica) => replica.wakes_in().map_or(NEVER, |ticks| replica.ticks().saturating_add(ticks)),
            _ => NEVER,
        };
        // Ticks that became due while nothing happened are processed with the next one.
        let has_group_heartbeats = self.has_group_heartbeats(index);
        if has_group_heartbeats {
            self.publish_quiesced(index);
        } else {
            self.slots[index as usize].status.rests(None);
        }
        let wake = if has_group_heartbeats { NEVER } else { wake };
        self.wakes[index as usize] = wake.max(self.ticks + 1);
        if wake != NEVER {
            let at = self.now + self.shared.config.tick;
            self.timers.tick_at.get_or_insert(at);
        }
    }

    /// Handles one clock tick for all replicas of the shard.
    pub(super) fn on_tick(&mut self) {
        self.ticks += 1;
        self.end_silent();
        let mut any = false;
        for index in 0..self.wakes.len() {
            let wake = self.wakes[index];
            any |= wake != NEVER;
            if wake <= self.ticks {
                self.tick(index as u32);
            }
        }
        self.send_group_heartbeats();
        if any || !self.sessions.is_empty() {
            self.timers.tick_at = Some(self.now + self.shared.config.tick);
        }
    }

    fn tick(&mut self, index: u32) {
        self.apply_skipped_heartbeats(index);
        let slot = &mut self.slots[index as usize];
        let State::Running(replica) = &mut slot.state else {
            self.wakes[index as usize] = NEVER;
            return;
        };
        let due = self.ticks.saturating_sub(replica.ticks());
        if due == 0 || slot.closing.is_some() {
            self.wake(index);
            return;
        }
        if slot.events.is_empty() && !slot.touched {
            let mut heartbeats = std::mem::take(&mut self.heartbeats);
            let passed = replica.quick_ticks(due, &mut heartbeats);
            let tp = slot.spec.tp;
            for message in heartbeats.drain(..) {
                self.send(index, tp, message);
            }
            self.heartbeats = heartbeats;
            match passed {
                Some(true) => return self.touch(index),
                Some(false) => return self.wake(index),
                None => {}
            }
        }
        let State::Running(replica) = &mut self.slots[index as usize].state else { return };
        replica.pass_ticks(due - 1);
        self.slots[index as usize].events.push(Event::Tick);
        self.touch(index);
    }

    /// Advances a replica's clock by the ticks that the replica skipped while idle. Called before the replica handles
    /// any event.
    pub(super) fn pass_ticks(&mut self, index: u32) {
        self.apply_skipped_heartbeats(index);
        let slot = &mut self.slots[index as usize];
        if let State::Running(replica) = &mut slot.state {
            let late = self.ticks.saturating_sub(replica.ticks());
            if late > 0 && !slot.events.iter().any(|event| matches!(event, Event::Tick)) {
                replica.pass_ticks(late);
            }
        }
    }

    // ---- messages --------------------------------------------------------------------------------------------------

    /// Queues a message from the replica at `index` in the shard's replica table to another replica of its Raft group.
    /// The shard sends most messages at the end of the current event-loop iteration, see [`super::state::outbox`].
    pub(super) fn send(&mut self, index: u32, tp: TopicPartition, message: PeerMessage) {
        let slot = &self.slots[index as usize];
        match slot.places.broker_of(message.to) {
            Some(broker) => {
                self.port.counters.messages_sent.fetch_add(1, Ordering::Relaxed);
                // Every broker answers clients from its own copy of the metadata, so it must learn of a commit at once.
                if slot.spec.internal {
                    self.outbox.push(broker, GroupMessage { tp, message });
                } else {
                    self.outbox.push_or_delay(broker, GroupMessage { tp, message }, self.now);
                }
            }
            // The replica's broker is not known yet. Raft repeats what matters.
            None => {
                self.port.counters.messages_dropped.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(
                    %tp, to = %message.to,
                    "dropping a message: the broker of the target replica is unknown"
                );
            }
        }
    }

    /// Sends the messages that are due, with one call of the transport per broker.
    pub(super) fn send_messages(&mut self) {
        for (broker, messages) in self.outbox.take_due(self.now) {
            self.shared.transport.send(broker, messages);
        }
    }

    pub(super) fn on_peers(&mut self, from: BrokerId, messages: Vec<GroupMessage>, bytes: usize) {
        self.port.peer_bytes.fetch_sub(bytes, Ordering::Relaxed);
        if self.stopping.is_some() {
            return;
        }
        for GroupMessage { tp, message } in messages {
            match message.body {
                PeerBody::GroupHeartbeat(ref heartbeat) => {
                    self.on_group_heartbeat(from, tp, &message, heartbeat);
                    continue;
                }
                PeerBody::GroupHeartbeatAnswer(answer) => {
                    self.on_group_heartbeat_answer(from, *answer);
                    continue;
                }
                _ => {}
            }
            if let Some(message) = self.lost_logs.get_mut(&tp).and_then(|lost| lost.answer(&message)) {
                self.outbox.push(from, GroupMessage { tp, message });
            }
            let Some(&index) = self.by_partition.get(&tp) else { continue };
            if self.handle_while_quiesced(index, from, tp, &message) {
                continue;
            }
            self.apply_skipped_heartbeats(index);
            let slot = &mut self.slots[index as usize];
            // Ids are never reused. A message with another id is for an earlier replica of this partition.
            let is_for_this = message.to == slot.spec.replica || is_injected(Bug::TakeStrangersMessages);
            if !is_for_this || slot.closing.is_some() {
                continue;
            }
            slot.places.learn(message.from, from);
            let State::Running(replica) = &mut slot.state else { continue };
            let mut message = message;
            if slot.events.is_empty() && !slot.touched {
                replica.pass_ticks(self.ticks.saturating_sub(replica.ticks()));
                match replica.quick_message(message) {
                    Ok(answer) => {
                        if let Some(answer) = answer {
                            self.send(index, tp, answer);
                        }
                        self.wake(index);
                        continue;
                    }
                    Err(back) => message = back,
                }
            }
            self.slots[index as usize].events.push(Event::Peer(message));
            self.touch(index);
        }
    }

    pub(super) fn on_unreachable(&mut self, broker: BrokerId) {
        self.end_leader_sessions(broker);
        for index in 0..self.slots.len() as u32 {
            let slot = &self.slots[index as usize];
            if matches!(slot.shown.role, Role::Leader | Role::Elected) {
                let replicas = slot.places.replicas_at(broker);
                if !replicas.is_empty() {
                    self.event(index, Event::Unreachable(replicas));
                }
            }
        }
    }

    pub(super) fn on_peer_gone(&mut self, broker: BrokerId) {
        self.end_leader_sessions(broker);
        self.end_follower_sessions(broker);
        for index in 0..self.slots.len() as u32 {
            if self.slots[index as usize].shown.leader_broker == Some(broker) {
                self.event(index, Event::LeaderGone);
            }
        }
    }

    pub(super) fn on_set_peers(&mut self, key: SlotKey, peers: Arc<[(ReplicaId, BrokerId)]>) {
        if let Some(slot) = self.slots.get_mut(key.index as usize).filter(|slot| slot.life == key.life) {
            slot.spec.peers = Arc::clone(&peers);
            slot.places.tell(peers);
        }
    }
}
