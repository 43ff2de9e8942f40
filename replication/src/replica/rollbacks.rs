//! Checks messages of other replicas for signs that a data directory was restored from an older copy.
//!
//! Raft assumes that no replica forgets entries or votes. A restored replica has done so:
//!
//! | sign | meaning | result |
//! |---|---|---|
//! | the leader counts entries that this replica lacks | this replica was restored | [`Ended::Outdated`] |
//! | the leader has committed other entries than this replica | another one was, and helped to elect that leader | [`Ended::Diverged`] |
//!
//! Crashes, lost messages and late messages produce none of these signs. Until they can show, the replicas of a
//! directory that is in doubt are restrained by [`super::suspicion`].

use flowstone_protocol::{RaftIndex, Term};

use super::Replica;
use crate::effects::{Effects, Ended};
use crate::peer::{PeerBody, PeerMessage};
use crate::request::SoftState;
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Tells the replica what it knew in its previous run. Called right after the replica was opened.
    pub fn recall(&mut self, state: SoftState) {
        let committed = state.committed.min(self.raft.last_index());
        self.guard.recall(SoftState { committed, ..state });
    }

    /// Returns the state to pass to [`Self::recall`] after a restart.
    pub fn soft_state(&self) -> SoftState {
        SoftState {
            committed: self.applied.max(self.guard.recalled().unwrap_or_default()),
            leader: self.guard.leader(),
        }
    }

    /// Returns whether the replica has been found to hold every committed entry that it has ever acknowledged.
    pub fn is_confirmed(&self) -> bool {
        self.guard.is_confirmed()
    }

    /// Returns the commit index, if it is from a previous run and the log has not been compared with a leader's since.
    pub(crate) fn unconfirmed_commit(&self) -> Option<RaftIndex> {
        self.guard.recalled().filter(|_| !self.guard.is_confirmed()).map(|_| self.known_committed())
    }

    fn known_committed(&self) -> RaftIndex {
        self.raft.committed().max(self.guard.recalled().unwrap_or_default())
    }

    /// Checks a message before Raft gets it. Returns false if Raft must not get it.
    pub(super) fn admits(&mut self, message: &PeerMessage, fx: &mut Effects<M>) -> Result<bool, Ended> {
        if !self.suspicion_admits(message) {
            return Ok(false);
        }
        match &message.body {
            &PeerBody::Heartbeat { commit } => {
                self.check_leader(message)?;
                self.check_heartbeat(message, commit, fx)
            }
            PeerBody::Append { previous_index, previous_term, commit, entries, .. } => {
                self.check_leader(message)?;
                let known = self.known_committed();
                let entries = entries.iter().map(|entry| (entry.index, entry.term));
                let conflict = std::iter::once((*previous_index, *previous_term))
                    .chain(entries)
                    .take_while(|&(index, _)| index <= known)
                    .find(|&(index, term)| self.has_other_entry(index, term));
                match conflict {
                    Some((index, _)) if index <= *commit => Err(self.diverged(index, known)),
                    // A deposed leader may have uncommitted entries that conflict. They must not replace committed
                    // ones. Raft rejects a lower term by itself.
                    Some(_) => Ok(message.term < self.raft.term()),
                    None => Ok(true),
                }
            }
            &PeerBody::SnapshotOffer { index, index_term } => {
                self.check_leader(message)?;
                self.check_committed(index, index_term).map(|()| true)
            }
            _ => Ok(true),
        }
    }

    /// Records the acknowledgements among the messages that this replica sends.
    pub(super) fn note_acknowledgements(&mut self, messages: &[PeerMessage]) {
        for message in messages {
            if let PeerBody::AppendResponse { index, reject: false, .. } = message.body
                && index.get() > 0
            {
                self.note_acknowledgement(index, message.term);
            }
        }
    }

    /// Records that the leader of `term` counts this replica's entries up to `index`.
    pub(super) fn note_acknowledgement(&mut self, index: RaftIndex, term: Term) {
        let reaches_term = !self.guard.is_confirmed() && self.raft.holds(index, term);
        self.guard.acknowledged(term, reaches_term);
    }

    /// Compares this log with an entry that another replica has committed.
    pub(super) fn check_committed(&mut self, index: RaftIndex, term: Term) -> Result<(), Ended> {
        let known = self.known_committed();
        if index <= known && self.has_other_entry(index, term) { Err(self.diverged(index, known)) } else { Ok(()) }
    }

    /// Checks the commit index of a heartbeat. A leader sends no higher one than the follower has acknowledged to it.
    fn check_heartbeat(
        &mut self,
        message: &PeerMessage,
        commit: RaftIndex,
        fx: &mut Effects<M>,
    ) -> Result<bool, Ended> {
        if message.term < self.raft.term() {
            // Raft's answer would depose the leader, and this replica could then win with a log that has diverged. So
            // the first answer makes the leader send entries, which are compared.
            if !self.guard.take_request_for_entries() {
                return Ok(true);
            }
            let body = PeerBody::HeartbeatResponse { commit: RaftIndex::new(0), lane: 0 };
            fx.send_now.push(PeerMessage { from: message.to, to: message.from, term: message.term, body });
            return Ok(false);
        }
        if commit.get() == 0 {
            return Ok(true);
        }
        if commit > self.raft.last_index() || !self.guard.may_have_acknowledged_in(message.term) {
            return Err(Ended::Outdated { end: self.log().end_offset() });
        }
        self.note_acknowledgement(commit, message.term);
        Ok(true)
    }

    /// Checks that the sender is the only leader of its term. Entries of two leaders with the same term and index
    /// would pass for equal.
    fn check_leader(&mut self, message: &PeerMessage) -> Result<(), Ended> {
        if !self.guard.is_second_leader(message.term, message.from) {
            return Ok(());
        }
        let start = self.log().epochs().iter().find(|start| start.epoch.term() == Some(message.term)).copied();
        let last = self.raft.last_index();
        start.map_or(Ok(()), |start| Err(self.diverged(start.index, last)))
    }

    /// Returns whether this log is known to have another term than `term` at `index`, a committed index.
    fn has_other_entry(&self, index: RaftIndex, term: Term) -> bool {
        let log = self.log();
        match log.term_at(index) {
            // Entries that are about to be written replace those of the log.
            Some(own) => own != term && !self.raft.holds(index, term),
            // The entry was deleted. Terms never decrease along a log.
            None => index < log.first_index() && term > log.checkpoint().term,
        }
    }

    /// Returns the error for a log whose entries from `first` to `last` are not in the leader's log.
    fn diverged(&mut self, first: RaftIndex, last: RaftIndex) -> Ended {
        let log = self.raft.log_mut();
        let (start, end, stored) = (log.log_start(), log.end_offset(), log.first_index()..=log.last_index());
        let mut offset_of = |index: RaftIndex| {
            stored.contains(&index).then(|| log.entry_meta(index).ok()).flatten().map(|meta| meta.base_offset)
        };
        Ended::Diverged { from: offset_of(first).unwrap_or(start), end: offset_of(last.next()).unwrap_or(end) }
    }
}
