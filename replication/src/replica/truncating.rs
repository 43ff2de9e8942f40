//! Takes the steps of a [`Truncation`], and keeps the replica in touch with its leader meanwhile.

use flowstone_protocol::RaftIndex;
use flowstone_storage::HardState;
use flowstone_storage::injected_bugs::{Bug, is_injected};
use raft::Ready;

use super::Replica;
use super::state::{Truncation, TruncationStep};
use crate::effects::{Effects, Ended, Event};
use crate::peer::{PeerBody, PeerMessage};
use crate::state_machine::Machine;

/// Maximum number of requests and Raft messages that a replica queues while its log is being truncated. Further
/// requests are refused with `OVERLOADED`. Further Raft messages are dropped, as Raft resends them.
const HELD_MAX: usize = 4_096;

impl<M: Machine> Replica<M> {
    /// Begins to replace the entry `from` and all later ones by those of `ready`.
    pub(super) fn begin_truncation(&mut self, ready: Ready, from: RaftIndex, fx: &mut Effects<M>) {
        let cuts_flushed = from <= self.flushed_index() && !is_injected(Bug::CutWithoutMark);
        let lower = HardState { flushed: RaftIndex::new(from.get() - 1), ..self.hard_states.last() };
        let lowering = cuts_flushed.then(|| self.put_hard_state(lower, fx));
        self.raft.log_mut().prepare_cut();
        self.truncation = Truncation::begin(ready, from, lowering);
    }

    /// Takes the truncation's next step. Returns the new entries once they may be appended.
    pub(super) fn advance_truncation(&mut self) -> Result<Option<Ready>, Ended> {
        let log = self.raft.log_mut();
        match self.truncation.advance(&self.hard_states, self.flushes.is_in_flight() || log.is_flush_due()) {
            TruncationStep::Wait => Ok(None),
            TruncationStep::Append(ready) => Ok(Some(*ready)),
            TruncationStep::Cut(from) => {
                let end = log.end_offset();
                log.cut_from(from)?;
                if log.end_offset() < end {
                    tracing::info!(
                        tp = %self.config.tp, from = %log.end_offset(), %end,
                        "removing records that the new leader does not have; they are not known to be committed"
                    );
                }
                Ok(None)
            }
        }
    }

    /// Takes an event that arrives during a truncation, when Raft must not be called.
    pub(super) fn hold(&mut self, event: Event<M>, fx: &mut Effects<M>) {
        if let Event::Peer(message) = &event
            && let Some(answer) = self.answer_to_heartbeat(message)
        {
            self.raft.heard_leader(self.raft.ticks());
            fx.send_now.push(answer);
        } else if matches!(event, Event::Tick) {
            self.raft.pass(1);
        } else if self.held.len() < HELD_MAX || matches!(event, Event::Reconfigure(_)) {
            // Changes of settings are rare and must not be lost, so they have no limit.
            self.held.push(event);
        } else {
            let refusal = self.overloaded("too many requests are waiting for this partition's disk");
            fx.answers.extend(event.refused(refusal));
        }
    }

    /// Returns the answer if `message` is a heartbeat of this replica's leader. That leader may have no other follower,
    /// and would step down without an answer.
    fn answer_to_heartbeat(&self, message: &PeerMessage) -> Option<PeerMessage> {
        let commit = self.raft.committed();
        let body = match message.body {
            PeerBody::Heartbeat { .. } => PeerBody::HeartbeatResponse { commit, lane: 0 },
            PeerBody::ReadIndex { request } => PeerBody::ReadIndexAnswer { request, index: commit, refused: false },
            _ => return None,
        };
        let is_from_leader = message.to == self.config.replica && self.follows(message.from, message.term);
        is_from_leader.then_some(PeerMessage { from: message.to, to: message.from, term: message.term, body })
    }
}
