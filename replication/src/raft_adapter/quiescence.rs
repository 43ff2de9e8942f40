//! Fast paths for idle Raft groups, which handle ticks and heartbeats without a full `Replica::step`.

use flowstone_protocol::{RaftIndex, ReplicaId, Term};
use raft::{ProgressState, StateRole};

use super::ticks::{HEARTBEAT_TICKS, Ticked};
use super::{Panicked, RaftAdapter, hear};
use crate::peer::{PeerBody, PeerMessage};

/// Maximum number of followers that a Raft group may have and still be quiesced. A quiesced group is idle, and its
/// heartbeats are handled without calling its replicas.
pub(crate) const QUIESCED_FOLLOWERS_MAX: usize = 4;

/// Summary of an idle replica's Raft state. The shard (the thread that runs the replica) uses the summary to handle
/// heartbeats without calling the replica.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QuiescedGroup {
    pub(crate) leads: bool,
    /// Ids of the followers if this replica leads; otherwise the id of the leader.
    pub(crate) others: [ReplicaId; QUIESCED_FOLLOWERS_MAX],
    pub(crate) term: Term,
    pub(crate) commit: RaftIndex,
    /// Election timeout of the idle (quiesced) follower, in ticks; 0 if the replica is the leader.
    pub(crate) timeout: u64,
}

/// Result of the fast path that handles a message to an idle Raft group without running the full `Replica::step`.
#[derive(Debug)]
pub(crate) enum Quick {
    /// The fast path for idle Raft groups cannot handle the message, so the caller must pass it to `Replica::step`.
    Step,
    /// The fast path for idle Raft groups has handled the message, and no response is needed.
    Done,
    /// The fast path for idle Raft groups has handled the message, and the caller must send this response.
    Answer(PeerMessage),
}

impl RaftAdapter {
    /// Handles the clock ticks of an idle leader or follower without the slower `Replica::step`. Adds any heartbeats
    /// that are due to `out`. Returns `None`, without advancing the clock, if `Replica::step` must handle the ticks
    /// instead.
    pub(crate) fn quick_ticks(&mut self, ticks: u64, out: &mut Vec<PeerMessage>) -> Result<Option<Ticked>, Panicked> {
        if ticks == 0 || self.has_ready() {
            return Ok(None);
        }
        let raft = &self.node.raft;
        if self.is_leader() {
            let unfit = raft.lead_transferee.is_some()
                || raft.pending_read_count() > 0
                || raft.prs().iter().any(|(_, progress)| progress.state == ProgressState::Snapshot);
            if unfit {
                return Ok(None);
            }
            self.pass(ticks - 1);
            self.ticks += 1;
            self.ticks_since_heartbeat += 1;
            self.time_followers();
            if self.check_quorum()? == Ticked::Step {
                return Ok(Some(Ticked::Step));
            }
            if self.ticks_since_heartbeat >= HEARTBEAT_TICKS {
                self.ticks_since_heartbeat = 0;
                let raft = &self.node.raft;
                let committed = raft.raft_log.committed;
                for (&id, progress) in raft.prs().iter().filter(|&(&id, _)| id != self.id) {
                    out.push(PeerMessage {
                        from: ReplicaId::new(self.id),
                        to: ReplicaId::new(id),
                        term: Term::new(raft.term),
                        body: PeerBody::Heartbeat { commit: RaftIndex::new(committed.min(progress.matched)) },
                    });
                }
            }
            return Ok(Some(Ticked::Done));
        }
        self.pass(ticks - 1);
        self.tick().map(Some)
    }

    /// Fast path that handles a message without `Replica::step`, if it leaves nothing to write, apply or send: a
    /// heartbeat, its response, or the acknowledgement of entries that are committed already.
    pub(crate) fn quick_message(&mut self, message: &PeerMessage) -> Quick {
        let id = message.from.get();
        let ticks = self.ticks;
        let raft = &mut self.node.raft;
        if message.term.get() != raft.term {
            return Quick::Step;
        }
        match message.body {
            PeerBody::Heartbeat { commit } => {
                let fits = raft.state == StateRole::Follower
                    && raft.leader_id == id
                    && commit.get() <= raft.raft_log.committed
                    && raft.pending_request_snapshot == raft::INVALID_INDEX
                    && self.gone.is_none();
                if !fits {
                    return Quick::Step;
                }
                raft.election_elapsed = 0;
                Quick::Answer(PeerMessage {
                    from: message.to,
                    to: message.from,
                    term: message.term,
                    body: PeerBody::HeartbeatResponse { commit: RaftIndex::new(raft.raft_log.committed), lane: 0 },
                })
            }
            PeerBody::HeartbeatResponse { commit, .. } if raft.state == StateRole::Leader => {
                let last = raft.raft_log.last_index();
                let Some(progress) = raft.mut_prs().get_mut(id) else { return Quick::Step };
                // A member that was unreachable for a while and lacks nothing. The crate would probe it only when there
                // is something to send, and until then it would count as not in sync.
                if progress.state == ProgressState::Probe && progress.matched == last {
                    progress.become_replicate();
                }
                let fits = progress.matched == last
                    && progress.state == ProgressState::Replicate
                    && progress.pending_request_snapshot == raft::INVALID_INDEX
                    && !progress.ins.full();
                if !fits {
                    return Quick::Step;
                }
                progress.recent_active = true;
                progress.update_committed(commit.get());
                hear(&mut self.heard, id, ticks);
                Quick::Done
            }
            // With three replicas, a write has three such answers: the slower follower's, and both to the commit.
            PeerBody::AppendResponse { index, commit, reject: false, .. }
                if raft.state == StateRole::Leader
                    && raft.lead_transferee.is_none()
                    && index.get() <= raft.raft_log.committed =>
            {
                let last = raft.raft_log.last_index();
                let Some(progress) = raft.mut_prs().get_mut(id) else { return Quick::Step };
                let was_sent_all = progress.next_idx > last
                    && progress.state == ProgressState::Replicate
                    && progress.pending_request_snapshot == raft::INVALID_INDEX
                    && !progress.ins.full();
                if !was_sent_all {
                    return Quick::Step;
                }
                progress.recent_active = true;
                progress.update_committed(commit.get());
                if progress.maybe_update(index.get()) {
                    progress.ins.free_to(index.get());
                }
                hear(&mut self.heard, id, ticks);
                Quick::Done
            }
            _ => Quick::Step,
        }
    }

    /// Returns a summary of the Raft state if the group is idle, otherwise `None`. Until the replica's next step, the
    /// shard can use the summary to handle heartbeats and heartbeat responses without calling the replica.
    pub(crate) fn rest(&self) -> Option<QuiescedGroup> {
        let raft = &self.node.raft;
        let (term, commit) = (Term::new(raft.term), RaftIndex::new(raft.raft_log.committed));
        let mut others = [ReplicaId::new(raft::INVALID_ID); QUIESCED_FOLLOWERS_MAX];
        match raft.state {
            StateRole::Follower
                if raft.leader_id != raft::INVALID_ID
                    && raft.pending_request_snapshot == raft::INVALID_INDEX
                    && self.gone.is_none() =>
            {
                others[0] = ReplicaId::new(raft.leader_id);
                Some(QuiescedGroup { leads: false, others, term, commit, timeout: self.timeout.into() })
            }
            StateRole::Leader if raft.lead_transferee.is_none() && raft.pending_read_count() == 0 => {
                let last = raft.raft_log.last_index();
                let followers = raft.prs().iter().filter(|&(&id, _)| id != self.id);
                for (at, (&id, progress)) in followers.enumerate() {
                    let fits = progress.matched == last
                        && progress.state == ProgressState::Replicate
                        && progress.pending_request_snapshot == raft::INVALID_INDEX
                        && !progress.ins.full();
                    *others.get_mut(at).filter(|_| fits)? = ReplicaId::new(id);
                }
                Some(QuiescedGroup { leads: true, others, term, commit, timeout: 0 })
            }
            _ => None,
        }
    }

    /// Records that this follower heard from its leader at clock tick `at`, and counts the election timeout from then.
    pub(crate) fn heard_leader(&mut self, at: u64) {
        self.pass(at.saturating_sub(self.ticks));
        let since = usize::try_from(self.ticks - at.min(self.ticks)).unwrap_or(usize::MAX);
        self.node.raft.election_elapsed = self.node.raft.election_elapsed.min(since);
    }

    /// Marks a follower as active, after the follower has answered a heartbeat and is known to have every entry.
    pub(crate) fn heard_follower(&mut self, replica: ReplicaId) {
        let ticks = self.ticks;
        if let Some(progress) = self.node.raft.mut_prs().get_mut(replica.get()) {
            progress.recent_active = true;
            hear(&mut self.heard, replica.get(), ticks);
        }
    }

    /// Advances a leader's clock to tick `until` after an idle period. While the Raft group was idle, all followers
    /// were caught up, and the shard thread exchanged heartbeats on the leader's behalf.
    ///
    /// `heard` lists each follower with the tick of its last heartbeat response. The oldest of these ticks counts as
    /// the leader's last contact with a majority. On a slow link the ticks include the round trip, which the group's own
    /// heartbeats now have to make first. They may then lie ahead.
    pub(crate) fn rested(&mut self, until: u64, heard: &[(ReplicaId, u64)]) {
        self.pass(until.saturating_sub(self.ticks));
        self.time_followers();
        let oldest = heard.iter().map(|&(_, at)| at).min().unwrap_or(self.ticks);
        self.answers_due_at = oldest;
        let since = self.ticks.saturating_sub(oldest);
        self.node.raft.election_elapsed = usize::try_from(since).unwrap_or(usize::MAX);
        for &(replica, at) in heard {
            if let Some(progress) = self.node.raft.mut_prs().get_mut(replica.get()) {
                progress.recent_active = at > oldest;
                let known = self.heard.iter().find(|contact| contact.id == replica.get()).map_or(0, |it| it.heard_at);
                hear(&mut self.heard, replica.get(), known.max(at));
            }
        }
    }

    /// Frees memory that only a busy Raft group needs. Most of a broker's thousands of groups are idle.
    pub(crate) fn shrink_memory(&mut self) {
        let raft = &mut self.node.raft;
        raft.maybe_free_inflight_buffers();
        raft.msgs.shrink_to_fit();
        raft.raft_log.unstable.entries.shrink_to_fit();
        self.heard.shrink_to_fit();
        self.node.store().shrink_memory();
        self.log_mut().shrink_memory();
    }
}
