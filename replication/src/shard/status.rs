//! Publishes the status of a shard's replicas.

use std::sync::atomic::Ordering;

use flowstone_protocol::LeaderEpoch;

use super::Shard;
use super::state::slot::State;
use crate::doubt::FoundLoss;
use crate::opening::Lost;
use crate::request::{Health, ReplicaStatus, Role};
use crate::state_machine::Machine;
use crate::status_cell::LeaderOffsets;

impl<M: Machine> Shard<M> {
    /// Publishes the status of a replica in its [`StatusCell`](crate::status_cell::StatusCell).
    pub(super) fn show(&mut self, index: u32) {
        let slot = &mut self.slots[index as usize];
        // Before `reads_erased_to`: a reader takes that for the state of the log from which its records come.
        slot.status.new_records.offer(match &mut slot.state {
            State::Running(replica) => replica.take_new_records(),
            _ => None,
        });
        if let State::Running(replica) = &mut slot.state {
            slot.status.set_trimmed_bytes(replica.trimmed_bytes());
        }
        // Before the role: a leader hides all erased records.
        if let State::Running(replica) = &slot.state
            && slot.status.publish_erasures(replica.log().erasures())
            && replica.log().must_erase()
        {
            self.compacting.hurry(self.now);
        }
        let mut now = match &slot.state {
            State::Running(replica) => {
                let lacks_first_segments = replica.log().lacks_first_segments();
                if lacks_first_segments && !slot.status.lacks_first_segments() {
                    let (first, end) = (replica.log().log_start_to_store(), Some(replica.log().log_start()));
                    self.shared.config.doubt.note_loss(FoundLoss { tp: slot.spec.tp, first, end });
                }
                slot.status.set_lacks_first_segments(lacks_first_segments);
                slot.status.set_reads_erased_to(replica.log().reads_erased_to());
                replica.status()
            }
            // A diverged replica has not failed. It is lost as soon as its files are set aside.
            State::Failed { message, .. } if slot.diverged.as_deref() == Some(message.as_str()) => {
                ReplicaStatus { role: Role::Opening, ..slot.shown.clone() }
            }
            State::Failed { message, .. } | State::Mending { message, .. } => ReplicaStatus {
                role: Role::Opening,
                health: Health::Failed { message: message.clone() },
                ..slot.shown.clone()
            },
            State::Quarantined { message } => ReplicaStatus {
                role: Role::Opening,
                health: Health::Quarantined { message: message.clone() },
                ..slot.shown.clone()
            },
            State::Lost(Lost { message, lost_memory, last_term, last_index }) => ReplicaStatus {
                role: Role::Opening,
                health: Health::Lost {
                    message: message.clone(),
                    lost_memory: *lost_memory,
                    last_term: *last_term,
                    last_index: *last_index,
                },
                ..slot.shown.clone()
            },
            State::Pulling { .. } => {
                let health = match &slot.pull {
                    Some(pull) if pull.is_disk_full => Health::DiskFull,
                    _ => Health::Ok,
                };
                ReplicaStatus { role: Role::Pulling, health, leader: None, is_voter: false, ..slot.shown.clone() }
            }
            State::Free | State::Opening | State::Ending => ReplicaStatus { role: Role::Opening, ..slot.shown.clone() },
        };
        // Until the replica leads again, it does not know how many entries are committed. The last published values
        // stay valid.
        if !now.is_ready() && now.high_watermark < slot.shown.high_watermark {
            now.log_start = slot.shown.log_start;
            now.high_watermark = slot.shown.high_watermark;
            now.end_offset = now.end_offset.max(slot.shown.end_offset);
            now.records = slot.shown.records;
        }
        now.leader_broker =
            now.leader.filter(|&leader| leader != slot.spec.replica).and_then(|leader| slot.places.broker_of(leader));
        let leads = |role| matches!(role, Role::Elected | Role::Leader);
        let counters = &self.port.counters;
        if now.role == Role::Candidate && (slot.shown.role != Role::Candidate || now.term != slot.shown.term) {
            counters.elections.fetch_add(1, Ordering::Relaxed);
        }
        if leads(now.role) && !(leads(slot.shown.role) && now.term == slot.shown.term) {
            counters.leader_changes.fetch_add(1, Ordering::Relaxed);
        }
        let offsets = match &slot.state {
            State::Running(replica) if now.is_ready() => Some(LeaderOffsets {
                leader_epoch: now.leader_epoch(),
                log_start: now.log_start,
                log_start_epoch: replica.log().epoch_of_offset(now.log_start).unwrap_or(LeaderEpoch::NONE),
                last_stable_offset: now.last_stable_offset,
                high_watermark: now.high_watermark,
                is_only_voter: replica.is_only_voter(),
            }),
            _ => None,
        };
        slot.status.publish(&now, offsets);
        slot.shown = now;
    }
}
