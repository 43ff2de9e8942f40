//! Handles messages from other replicas of the Raft group, and entries that were copied from them.

use flowstone_protocol::{BatchHeader, ControlType, RaftIndex, ReplicaId, Term};
use flowstone_storage::{EntryBody, LogEntry};

use super::Replica;
use super::appends::CONTROL_BYTES;
use crate::effects::{Effects, Ended, Pulled, SnapshotRequest};
use crate::peer::{PeerBody, PeerMessage};
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    pub(super) fn peer(&mut self, message: PeerMessage, fx: &mut Effects<M>) -> Result<(), Ended> {
        match &message.body {
            // These messages are for the shard, not for a replica.
            PeerBody::GroupHeartbeat(_) | PeerBody::GroupHeartbeatAnswer(_) => return Ok(()),
            PeerBody::Ended => {
                if self.raft.leader() == Some(message.from) {
                    self.raft.leader_gone();
                }
                return Ok(());
            }
            PeerBody::TimeoutNow => return self.take_over(message),
            &PeerBody::SnapshotAnswer { index, failed } => {
                let fits = self.raft.is_leader() && message.term == self.raft.term() && index <= self.raft.last_index();
                return match (fits, failed) {
                    (true, true) => Ok(self.raft.snapshot_failed(message.from)?),
                    (true, false) => Ok(self.raft.step(message)?),
                    (false, _) => Ok(()),
                };
            }
            &PeerBody::SnapshotOffer { index, index_term } => {
                let (leader, term) = (message.from, message.term);
                self.raft.step(message)?;
                if self.follows(leader, term) {
                    self.offered(SnapshotRequest { leader, index, index_term }, fx);
                }
                return Ok(());
            }
            // The leader would otherwise count entries that its own log does not have.
            &PeerBody::AppendResponse { index, reject: false, .. }
                if index > self.raft.last_index() && self.raft.is_leader() && message.term == self.raft.term() =>
            {
                tracing::error!(
                    tp = %self.config.tp, from = %message.from, %index, last_index = %self.raft.last_index(),
                    "dropping a follower's acknowledgement of entries that this leader does not have: the logs have \
                     diverged, as after a restore from a copy; save the data directory of the follower's broker, \
                     which may have the only copy of acknowledged records, and start that broker with an empty one"
                );
                return Ok(());
            }
            PeerBody::Append { previous_index, entries, .. }
                if entries.iter().zip(1..).any(|(entry, after)| entry.index != previous_index.plus(after)) =>
            {
                tracing::error!(
                    tp = %self.config.tp, from = %message.from, %previous_index,
                    "dropping an append whose entries are not contiguous"
                );
                return Ok(());
            }
            PeerBody::Append { previous_index, previous_term, entries, .. }
                if message.term >= self.raft.term()
                    && self.raft.holds(*previous_index, *previous_term)
                    && ((!self.leadership.is_serving() && self.flushes.is_behind())
                        || !self.has_disk_space_for(entries)) =>
            {
                // The check of the log comes first: space reserved for an append that Raft refuses is released only
                // with the next append.
                return Ok(());
            }
            &PeerBody::Append { flush_first, .. } => {
                let (leader, term) = (message.from, message.term);
                self.raft.step(message)?;
                // The rule is set before the answer is sent, which happens with the next `Ready`.
                if self.follows(leader, term) {
                    self.flushes.follow(flush_first);
                }
                return Ok(());
            }
            _ => {}
        }
        Ok(self.raft.step(message)?)
    }

    /// Returns whether this replica is a follower of `leader` in the given term.
    pub(super) fn follows(&self, leader: ReplicaId, term: Term) -> bool {
        self.raft.term() == term && self.raft.leader() == Some(leader)
    }

    /// Reserves disk space for entries from the leader. Returns false if the disk is full; the entries are then
    /// dropped, and the leader resends them.
    fn has_disk_space_for(&mut self, entries: &[LogEntry]) -> bool {
        let last = self.raft.last_index();
        let new = entries.iter().filter(|entry| entry.index > last);
        let (bytes, is_control) = new.fold((0, true), |(bytes, is_control), entry| {
            // Queues write without limit, so their entries must leave the reserve free, as on the leader.
            let control = matches!(entry.body, EntryBody::Control { ctype, .. } if ctype != ControlType::Deliveries);
            (bytes + CONTROL_BYTES + entry.data_bytes(), is_control && control)
        });
        if bytes == 0 || self.raft.log().is_poisoned() {
            return true;
        }
        let log = self.raft.log_mut();
        let reserved =
            if self.config.internal || is_control { log.reserve_privileged(bytes) } else { log.reserve(bytes) };
        match reserved {
            Err(error) if error.is_disk_full() => {
                if self.disk_full.is_none() {
                    tracing::warn!(
                        tp = %self.config.tp, %error,
                        "disk full: this replica falls behind until there is disk space"
                    );
                }
                self.disk_full = Some(error.to_string().into());
                false
            }
            Ok(()) => {
                self.disk_full = None;
                true
            }
            // The write fails with the same error and ends the replica.
            Err(_) => true,
        }
    }

    /// Handles the leader's request that this replica catch up from a snapshot. If the local log already has the
    /// snapshot's entries, confirms this to the leader. Otherwise requests a snapshot transfer.
    fn offered(&mut self, offered: SnapshotRequest, fx: &mut Effects<M>) {
        let has_it = {
            let log = self.log();
            offered.index <= log.committed_index() || log.term_at(offered.index) == Some(offered.index_term)
        };
        if !has_it {
            fx.offered = Some(offered);
        } else if offered.index <= self.raft.persisted() && self.is_term_flushed() {
            self.note_acknowledgement(offered.index, self.raft.term());
            fx.send_now.push(PeerMessage {
                from: self.config.replica,
                to: offered.leader,
                term: self.raft.term(),
                body: PeerBody::SnapshotAnswer { index: offered.index, failed: false },
            });
        }
    }

    /// Returns whether the current term is durable. A replica acknowledges nothing in a term that a crash could make
    /// it forget. The leader repeats its offer.
    fn is_term_flushed(&self) -> bool {
        self.hard_states.last().term == self.raft.term() && self.hard_states.are_all_flushed()
    }

    /// Appends committed entries that were copied from another replica, as if the leader had sent them. This is safe
    /// even if that replica is not the leader, because Raft guarantees that the leader has the same committed entries.
    pub(super) fn pulled(&mut self, pulled: Pulled) -> Result<(), Ended> {
        let Pulled { first, next, compared, bytes } = pulled;
        let Some(leader) = self.raft.leader().filter(|&leader| leader != self.config.replica) else { return Ok(()) };
        let previous = RaftIndex::new(first.get() - 1);
        let Some(previous_term) = self.log().term_at(previous) else { return Ok(()) };
        // The term of the entry before the copied ones comes from this log. If that entry is not the committed one,
        // entries of two histories would follow each other.
        if previous > self.raft.committed() && compared != Some((previous, previous_term)) {
            tracing::debug!(
                tp = %self.config.tp, %first,
                "dropping copied entries that do not follow the commit index"
            );
            return Ok(());
        }
        // The first copied batch must have the offset that this log would assign. All later offsets follow from it, and
        // both logs have the same entry before it.
        let stamped = BatchHeader::parse(&bytes).map(|header| header.base_offset);
        let here = if first > self.log().last_index() {
            self.log().end_offset()
        } else {
            self.raft.log_mut().entry_meta(first)?.base_offset
        };
        let entries = match (LogEntry::decode_range(bytes, first), stamped) {
            (Ok(entries), Ok(stamped)) if stamped == here => entries,
            (Ok(_), stamped) => {
                tracing::error!(
                    tp = %self.config.tp, %first, ?stamped, %here,
                    "dropping copied entries that begin at an unexpected offset"
                );
                return Ok(());
            }
            (Err(error), _) => {
                tracing::warn!(tp = %self.config.tp, %first, %error, "dropping copied entries that are incomplete");
                return Ok(());
            }
        };
        if !self.has_disk_space_for(&entries) {
            return Ok(());
        }
        let commit = RaftIndex::new(next.get() - 1);
        let flush_first = self.flushes.flushes_first();
        let body = PeerBody::Append { previous_index: previous, previous_term, commit, flush_first, entries };
        let term = self.raft.term();
        Ok(self.raft.append_copied(PeerMessage { from: leader, to: self.config.replica, term, body })?)
    }

    /// Returns the messages that tell the other members of the Raft group that this replica is stopping.
    pub fn closing_messages(&self) -> Vec<PeerMessage> {
        let others = self.members.current().all().filter(|&replica| replica != self.config.replica);
        others
            .map(|to| PeerMessage { from: self.config.replica, to, term: self.raft.term(), body: PeerBody::Ended })
            .collect()
    }
}
