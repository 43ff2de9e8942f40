//! Fast path for the ticks and heartbeats of an idle Raft group, which avoids `Replica::step`.

use flowstone_protocol::ReplicaId;

use super::Replica;
use crate::peer::PeerMessage;
use crate::raft_adapter::{Panicked, Quick, QuiescedGroup, Ticked};
use crate::state_machine::Machine;

impl<M: Machine> Replica<M> {
    /// Returns the replica's logical clock, in ticks. The clock starts at the value that was passed to `begin_at`.
    pub fn ticks(&self) -> u64 {
        self.raft.ticks()
    }

    /// Sets the start value of the replica's tick counter. Called right after the replica was opened.
    pub fn begin_at(&mut self, ticks: u64) {
        self.raft.begin_at(ticks);
    }

    /// Advances the clock by ticks that were skipped while the replica was idle. Work that became due is done at the
    /// next `Event::Tick`.
    pub fn pass_ticks(&mut self, ticks: u64) {
        self.raft.pass(ticks);
    }

    /// Returns the number of ticks until the replica's next timer expires. `None` if it needs no timer, like a leader
    /// without followers.
    pub fn wakes_in(&self) -> Option<u64> {
        // Waiting readers must get an error if there is no leader.
        if self.reads.are_unheard() { Some(1) } else { self.raft.wakes_in() }
    }

    /// Returns whether the replica has no operation in progress.
    fn is_idle(&self) -> bool {
        !self.has_ended
            && !self.truncation.is_waiting()
            && self.unflushed.is_empty()
            && self.proposals.is_empty()
            && self.held.is_empty()
            && self.transfer.is_none()
            && self.linearizable.is_empty()
            // Only a full step compares a heartbeat with the log.
            && !self.guard.is_suspect()
    }

    /// Fast path that advances an idle replica's clock by `ticks`, and adds due heartbeats to `out`. Returns
    /// `Some(true)` if `Replica::step` must run afterwards, and `Some(false)` if not. Returns `None` if the fast path
    /// does not apply; the caller must then deliver the ticks as an `Event::Tick`.
    pub fn quick_ticks(&mut self, ticks: u64, out: &mut Vec<PeerMessage>) -> Option<bool> {
        // Readers that wait at a follower must get an error if the group has no leader.
        if !self.is_idle() || (!self.leadership.is_serving() && !self.reads.is_empty()) {
            return None;
        }
        match self.raft.quick_ticks(ticks, out) {
            Ok(ticked) => ticked.map(|ticked| ticked == Ticked::Step),
            // The step panics again and ends the replica.
            Err(Panicked(message)) => {
                tracing::error!(tp = %self.config.tp, reason = message, "the Raft implementation failed at a tick");
                None
            }
        }
    }

    /// Fast path for a heartbeat, its response, or a late acknowledgement. Returns the response to send, if any.
    ///
    /// # Errors
    /// The fast path cannot handle this message. The error contains the message, and the caller must pass it to
    /// `Replica::step` as `Event::Peer`.
    pub fn quick_message(&mut self, message: PeerMessage) -> Result<Option<PeerMessage>, PeerMessage> {
        if message.to != self.config.replica || !self.is_idle() {
            return Err(message);
        }
        match self.raft.quick_message(&message) {
            Quick::Step => Err(message),
            Quick::Done => Ok(None),
            Quick::Answer(answer) => Ok(Some(answer)),
        }
    }

    /// Returns a summary of the Raft state, or `None` if the Raft group is not idle.
    ///
    /// With the summary, the shard (the thread that runs the replica) handles heartbeats without calling the replica.
    /// Before the shard calls `Replica::step` again, it must tell the replica about these heartbeats through
    /// [`Replica::heard_leader`] and [`Replica::heard_follower`].
    pub(crate) fn rest(&self) -> Option<QuiescedGroup> {
        if self.is_idle() { self.raft.rest() } else { None }
    }

    pub(crate) fn heard_leader(&mut self, at: u64) {
        self.raft.heard_leader(at);
    }

    pub(crate) fn heard_follower(&mut self, replica: ReplicaId) {
        self.raft.heard_follower(replica);
    }

    pub(crate) fn rested(&mut self, until: u64, heard: &[(ReplicaId, u64)]) {
        self.raft.rested(until, heard);
    }

    /// Frees memory that only a busy replica needs.
    pub(crate) fn shrink_memory(&mut self) {
        self.unflushed.shrink_memory();
        self.proposals.shrink_to_fit();
        self.held.shrink_to_fit();
        self.parked.shrink_memory();
        self.linearizable.shrink_memory();
        self.raft.shrink_memory();
    }
}
