//! Adapter for the `raft` crate 0.7. It works around these properties of the crate:
//!
//! - The crate draws election timeouts from the thread's random numbers. The adapter instead derives the timeout from a
//!   seed, the replica id and the term. It sets the timeout again after every call that may have reset it.
//! - The crate logs through `slog`. The adapter passes the messages to `tracing` and lowers the severity of all but
//!   errors, because thousands of groups share one process and its log output.
//! - The crate panics on states that it considers impossible. The panic is caught here, and the replica is reopened.
//! - The crate's `propose` copies the data. The adapter instead passes proposals to the crate's `step`, as `Bytes`.
//! - The crate would forward a follower's proposal to the leader. The adapter passes proposals to it only on the
//!   leader.
//! - The crate's wire format is rust-protobuf. Messages are converted from and to our own types here.
//! - As leader, the crate builds messages for every heartbeat. The adapter instead keeps the leader's clock itself, and
//!   handles the heartbeats of idle groups without a full `Replica::step` ([`RaftAdapter::quick_ticks`],
//!   [`RaftAdapter::quick_message`]).
//! - The crate sends a snapshot once and waits forever. The adapter repeats the request to copy the snapshot.

use std::cell::Ref;
use std::panic::{AssertUnwindSafe, catch_unwind};

use flowstone_protocol::{RaftIndex, ReplicaId, Term};
use flowstone_storage::checkpoint::CREATION_TERM;
use flowstone_storage::{EntryBody, HardState, Log, StorageError};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, Config, ProgressState, RawNode, Ready, SnapshotStatus, StateRole};

use crate::effects::{FetchOrder, Fetched};
use crate::membership::{Membership, MembershipChange};
use crate::peer::{PeerBody, PeerMessage};
use crate::raft_log::{self, RaftLog};
use crate::request::MemberStatus;

/// Ticks between a leader's heartbeats.
pub(crate) const HEARTBEAT_TICKS: u64 = 3;
/// Election timeout in ticks: a follower forgets a leader that is silent for this long. A leader steps down if it has
/// not heard from a majority within the same time.
pub(crate) const ELECTION_TICKS: usize = 7;
/// Extra ticks in every election timeout, to allow for replicas' clocks that differ by a tick. Without this margin, a
/// candidate could request votes too early. Voters that still consider the old leader alive would reject the request.
const ELECTION_TICKS_MORE: usize = 1;
/// Spacing of the voters' election timeouts, in ticks. In each term the voters time out one after the other, in an
/// order that all of them compute alike. The spacing is long enough to cast and flush a vote, so one candidate can win
/// before the next voter times out. This avoids split votes.
const ELECTION_TICKS_APART: usize = 2;
/// Maximum election timeout that the Raft crate is configured to accept, in ticks. Every election timeout that this
/// module sets is lower.
const ELECTION_TICKS_MAX: usize = ELECTION_TICKS + ELECTION_TICKS_MORE + (ELECTION_TICKS + 1) * ELECTION_TICKS_APART;
/// Ticks after which a leader again tells a lagging follower to copy a snapshot.
const SNAPSHOT_RETRY_TICKS: u64 = 10;
/// Ticks without a message from a member, after which the leader considers that member inactive. An inactive member is
/// not in sync, and is not chosen as the next leader.
const ACTIVE_TICKS: u64 = 2 * ELECTION_TICKS as u64;
/// Maximum number of entries by which a replica may lag behind the leader and still be in sync. The lag is measured
/// from the last entry that the replica has acknowledged.
const IN_SYNC_ENTRIES: u64 = 4_096;
/// Maximum number of members whose last-contact time a leader tracks. No Raft group has that many members.
const HEARD_MAX: usize = 64;
/// Maximum bytes of entries in one message to a follower.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of unanswered messages to one follower.
const MESSAGES_IN_FLIGHT_MAX: usize = 64;

const _: () = assert!(ELECTION_TICKS as u64 > 2 * HEARTBEAT_TICKS);
/// Checks at compile time that the longest election timeout is below `ELECTION_TICKS_MAX`. The Raft crate would panic
/// on a longer timeout.
const _: () = assert!(
    ELECTION_TICKS + ELECTION_TICKS_MORE + ELECTION_TICKS * ELECTION_TICKS_APART + (ELECTION_TICKS_APART - 1)
        < ELECTION_TICKS_MAX
);

/// Error that reports a panic of the Raft crate. The replica's Raft state must not be used again.
#[derive(Debug)]
pub(crate) struct Panicked(pub(crate) String);

/// Raft state of one replica.
pub(crate) struct RaftAdapter {
    node: RawNode<RaftLog>,
    id: u64,
    seed: u64,
    /// The replica's logical clock, in ticks. `begin_at` sets its start value when the replica is opened.
    ticks: u64,
    /// Ticks since the last heartbeats were sent. Used only by a leader.
    ticks_since_heartbeat: u64,
    /// Clock tick at which this leader last told lagging followers to copy a snapshot.
    offered_at: u64,
    /// Ids of the voters, in ascending order.
    voters: Vec<u64>,
    /// Current election timeout, in ticks. It is recomputed when one of these changes: the term, the leader, or whether
    /// the leader's process is known to have exited. The field `timeout_of` stores the values that were last used.
    timeout: usize,
    timeout_of: Option<(u64, u64, bool)>,
    /// Raft term in which the leader's process is known to have exited, if any. While this is the current term, an
    /// election can start before the usual timeout.
    gone: Option<u64>,
    /// Id of each member of the Raft group, and the tick at which the leader last received a message from that member.
    heard: Vec<(u64, u64)>,
    /// Whether this replica starts the first election of a new group at once.
    campaigns_first: bool,
}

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

/// Result of handling clock ticks for an idle Raft group. Tells the caller whether it must still run a full
/// `Replica::step`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ticked {
    /// The clock ticks were handled, and they left no work for `Replica::step`.
    Done,
    /// The clock ticks caused work that needs a full `Replica::step`. The caller must run it.
    Step,
}

impl std::fmt::Debug for RaftAdapter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftAdapter").field("id", &self.id).field("term", &self.term()).finish_non_exhaustive()
    }
}

impl RaftAdapter {
    /// Opens a replica's Raft state from its log and hard state. Sends no messages yet.
    pub(crate) fn open(
        replica: ReplicaId,
        log: Log,
        hard_state: HardState,
        membership: Membership,
        seed: u64,
        snapshot_after_bytes: u64,
        campaigns_first: bool,
    ) -> Result<Self, Panicked> {
        let config = Config {
            id: replica.get(),
            election_tick: ELECTION_TICKS,
            // Above every timeout that `set_election_timeout` sets.
            max_election_tick: ELECTION_TICKS_MAX,
            // Unused: the adapter keeps the leader's clock.
            heartbeat_tick: ELECTION_TICKS - 1,
            applied: log.checkpoint().applied.get(),
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            ..Config::default()
        };
        let voters = sorted(&membership);
        let store = RaftLog::new(log, hard_state, membership, snapshot_after_bytes);
        let node = caught(|| RawNode::new(&config, store, &bridge::logger()))?
            .map_err(|error| Panicked(format!("cannot create the Raft node: {error}")))?;
        let mut adapter = Self {
            node,
            id: replica.get(),
            seed,
            ticks: 0,
            ticks_since_heartbeat: 0,
            offered_at: 0,
            voters,
            timeout: 0,
            timeout_of: None,
            gone: None,
            heard: Vec::new(),
            campaigns_first,
        };
        caught(|| adapter.set_election_timeout())?;
        Ok(adapter)
    }

    pub(crate) fn log(&self) -> Ref<'_, Log> {
        self.node.store().log.borrow()
    }

    /// Returns and clears the log read error that made the Raft crate panic, if there is one.
    pub(crate) fn unreadable(&self) -> Option<StorageError> {
        self.node.store().unreadable.take().map(|error| *error)
    }

    /// Returns and clears the stored error about a damaged uncommitted entry, if any. The leader finds such damage when
    /// it reads the entry for a follower.
    pub(crate) fn damaged_tail(&self) -> Option<StorageError> {
        self.node.store().damaged_tail.take().map(|error| *error)
    }

    pub(crate) fn log_mut(&mut self) -> &mut Log {
        self.node.mut_store().log.get_mut()
    }

    pub(crate) fn into_log(self) -> Log {
        self.node.raft.r.raft_log.store.log.into_inner()
    }

    pub(crate) fn term(&self) -> Term {
        Term::new(self.node.raft.term)
    }

    pub(crate) fn role(&self) -> StateRole {
        self.node.raft.state
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.role() == StateRole::Leader
    }

    /// Returns the leader, if known.
    pub(crate) fn leader(&self) -> Option<ReplicaId> {
        (self.node.raft.leader_id != raft::INVALID_ID).then(|| ReplicaId::new(self.node.raft.leader_id))
    }

    /// Returns whether this replica has heard from the leader within the last election timeout. A known leader id does
    /// not prove this: a learner keeps that id even after the leader has gone silent.
    pub(crate) fn hears_leader(&self) -> bool {
        let raft = &self.node.raft;
        raft.leader_id != raft::INVALID_ID && (raft.promotable() || raft.election_elapsed < ELECTION_TICKS)
    }

    /// Returns the index of the last entry that Raft counts as persisted.
    pub(crate) fn persisted(&self) -> RaftIndex {
        RaftIndex::new(self.node.raft.raft_log.persisted)
    }

    /// Returns the index of the last entry that is known to be committed.
    pub(crate) fn committed(&self) -> RaftIndex {
        RaftIndex::new(self.node.raft.raft_log.committed)
    }

    /// Returns the index of the last entry, whether or not it is written to the log.
    pub(crate) fn last_index(&self) -> RaftIndex {
        RaftIndex::new(self.node.raft.raft_log.last_index())
    }

    /// Returns whether the log has an entry with this index and term, written or about to be written.
    pub(crate) fn holds(&self, index: RaftIndex, term: Term) -> bool {
        self.node.raft.raft_log.match_term(index.get(), term.get())
    }

    /// Returns whether this replica is the leader and accepts proposals. A leader accepts none during a leadership
    /// transfer, or after it was removed from its Raft group.
    pub(crate) fn takes_proposals(&self) -> bool {
        self.is_leader() && self.node.raft.lead_transferee.is_none() && self.is_member()
    }

    fn is_member(&self) -> bool {
        self.node.raft.prs().get(self.id).is_some()
    }

    fn call<T>(&mut self, f: impl FnOnce(&mut RawNode<RaftLog>) -> T) -> Result<T, Panicked> {
        let node = &mut self.node;
        let result = caught(|| f(node))?;
        self.set_election_timeout();
        Ok(result)
    }

    // The timeout is a function of term and voters, so it does not matter how often the Raft crate draws its own. Each
    // term has a new order of voters. They start elections one after the other, so votes are rarely split. The seed
    // moves each timeout by less than the distance between them.
    fn set_election_timeout(&mut self) {
        let raft = &self.node.raft;
        let of = (raft.term, raft.leader_id, self.gone == Some(raft.term));
        if self.timeout_of != Some(of) {
            // All replicas must compute the same order, so it does not depend on a broker's own seed.
            let order = |id: u64| mix(mix(id) ^ mix(raft.term).rotate_left(17));
            let own = order(self.id);
            let before = self.voters.iter().filter(|&&id| id != self.id && id != raft.leader_id && order(id) < own);
            let place = before.count().min(ELECTION_TICKS);
            let jitter = if of.2 { 0 } else { mix(self.seed ^ own) as usize % ELECTION_TICKS_APART };
            self.timeout = ELECTION_TICKS + ELECTION_TICKS_MORE + place * ELECTION_TICKS_APART + jitter;
            self.timeout_of = Some(of);
        }
        if self.node.raft.randomized_election_timeout() != self.timeout {
            let timeout = self.timeout;
            self.node.raft.set_randomized_election_timeout(timeout);
        }
        // The group has never had a leader, so there is none to wait for. The election is repeated with every tick
        // until the other replicas answer.
        let raft = &mut self.node.raft;
        if self.campaigns_first && raft.term <= CREATION_TERM.get() && raft.leader_id == raft::INVALID_ID {
            raft.election_elapsed = raft.election_elapsed.max(self.timeout - 1);
        }
    }

    /// Forgets the current leader, because the leader's process has exited. The voter with the shortest election
    /// timeout then campaigns at the next tick.
    pub(crate) fn leader_gone(&mut self) {
        if self.role() != StateRole::Follower || self.node.raft.leader_id == raft::INVALID_ID {
            return;
        }
        self.gone = Some(self.node.raft.term);
        self.set_election_timeout();
        self.node.raft.election_elapsed = self.node.raft.election_elapsed.max(ELECTION_TICKS);
    }

    // ---- time ------------------------------------------------------------------------------------------------------

    /// Returns the replica's logical clock, in ticks. The clock starts at the value that was passed to `begin_at`.
    pub(crate) fn ticks(&self) -> u64 {
        self.ticks
    }

    /// Sets the start value of the replica's tick counter. Called right after the replica was opened.
    pub(crate) fn begin_at(&mut self, ticks: u64) {
        self.ticks = ticks;
    }

    /// Advances the replica's clock by `ticks`, the number of ticks that it skipped while idle. Any heartbeat or
    /// election that became due meanwhile happens at the next tick.
    pub(crate) fn pass(&mut self, ticks: u64) {
        self.ticks += ticks;
        self.ticks_since_heartbeat += ticks;
        let elapsed = &mut self.node.raft.election_elapsed;
        *elapsed = elapsed.saturating_add(usize::try_from(ticks).unwrap_or(usize::MAX));
    }

    /// Returns the number of ticks until the replica has something to do; `None` for never.
    pub(crate) fn wakes_in(&self) -> Option<u64> {
        let raft = &self.node.raft;
        match self.role() {
            StateRole::Leader if self.is_alone() => None,
            StateRole::Leader if raft.lead_transferee.is_some() || raft.pending_read_count() > 0 => Some(1),
            StateRole::Leader => Some(HEARTBEAT_TICKS.saturating_sub(self.ticks_since_heartbeat).max(1)),
            // A learner never starts an election, but it may have to vote later and refuses while it has a leader. That
            // time must pass even if nothing else in the shard needs ticks.
            _ if !raft.promotable() => (raft.leader_id != raft::INVALID_ID && raft.election_elapsed < ELECTION_TICKS)
                .then(|| (ELECTION_TICKS - raft.election_elapsed) as u64),
            _ => Some((self.timeout.saturating_sub(raft.election_elapsed) as u64).max(1)),
        }
    }

    /// Returns whether the Raft group has no other members. Also true if the group has no members at all, because this
    /// replica was removed.
    fn is_alone(&self) -> bool {
        self.node.raft.prs().iter().all(|(&id, _)| id == self.id)
    }

    /// Handles one tick of the clock.
    pub(crate) fn tick(&mut self) -> Result<Ticked, Panicked> {
        self.ticks += 1;
        if !self.is_leader() {
            let due = self.call(RawNode::tick)?;
            return Ok(if due { Ticked::Step } else { Ticked::Done });
        }
        self.ticks_since_heartbeat += 1;
        if self.check_quorum()? == Ticked::Step {
            return Ok(Ticked::Step);
        }
        if self.ticks_since_heartbeat < HEARTBEAT_TICKS {
            return Ok(Ticked::Done);
        }
        self.ticks_since_heartbeat = 0;
        self.call(|node| node.raft.ping())?;
        Ok(Ticked::Step)
    }

    /// Handles one tick of a leader's election clock. The leader steps down if it has not heard from a majority, and
    /// cancels a leadership transfer that took too long.
    fn check_quorum(&mut self) -> Result<Ticked, Panicked> {
        self.node.raft.election_elapsed += 1;
        if self.node.raft.election_elapsed < ELECTION_TICKS {
            return Ok(Ticked::Done);
        }
        self.node.raft.election_elapsed = 0;
        let id = self.id;
        self.call(|node| {
            let mut message = Message::default();
            message.set_msg_type(MessageType::MsgCheckQuorum);
            message.from = id;
            // This message has no error.
            drop(node.raft.step(message));
            if node.raft.state == StateRole::Leader && node.raft.lead_transferee.is_some() {
                node.raft.abort_leader_transfer();
                return Ticked::Step;
            }
            if node.raft.state == StateRole::Leader { Ticked::Done } else { Ticked::Step }
        })
    }

    /// Handles the clock ticks of an idle leader or follower without the slower `Replica::step`. Adds any heartbeats
    /// that are due to `out`. Returns `None`, without advancing the clock, if `Replica::step` must handle the ticks
    /// instead.
    pub(crate) fn quick_ticks(&mut self, ticks: u64, out: &mut Vec<PeerMessage>) -> Result<Option<Ticked>, Panicked> {
        let raft = &self.node.raft;
        if ticks == 0 || self.node.has_ready() {
            return Ok(None);
        }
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

    /// Fast path that handles a heartbeat or heartbeat response that changes no state, without `Replica::step`.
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
                Some(QuiescedGroup { leads: false, others, term, commit, timeout: self.timeout as u64 })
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
    /// the leader's last contact with a majority.
    pub(crate) fn rested(&mut self, until: u64, heard: &[(ReplicaId, u64)]) {
        self.pass(until.saturating_sub(self.ticks));
        let oldest = heard.iter().map(|&(_, at)| at).min().unwrap_or(self.ticks);
        let since = self.ticks.saturating_sub(oldest);
        self.node.raft.election_elapsed = usize::try_from(since).unwrap_or(usize::MAX);
        for &(replica, at) in heard {
            if let Some(progress) = self.node.raft.mut_prs().get_mut(replica.get()) {
                progress.recent_active = at > oldest;
                let known = self.heard.iter().find(|(other, _)| *other == replica.get()).map_or(0, |(_, at)| *at);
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

    /// Returns the messages that tell lagging followers to copy a snapshot. The leader repeats these messages
    /// periodically, in case one was lost.
    fn offers(&mut self) -> Vec<PeerMessage> {
        if !self.is_leader() || self.ticks < self.offered_at + SNAPSHOT_RETRY_TICKS {
            return Vec::new();
        }
        self.offered_at = self.ticks;
        let raft = &self.node.raft;
        let (index, index_term) = {
            let log = self.log();
            let index = log.checkpoint().applied;
            (index, log.term_at(index).unwrap_or_default())
        };
        let offer = |&id: &u64| PeerMessage {
            from: ReplicaId::new(self.id),
            to: ReplicaId::new(id),
            term: Term::new(raft.term),
            body: PeerBody::SnapshotOffer { index, index_term },
        };
        let waiting = raft.prs().iter().filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        waiting.map(|(id, _)| offer(id)).collect()
    }

    /// Returns the repeated snapshot offers that are due at this tick. Each offer tells a lagging follower again to
    /// copy a snapshot, in case the earlier offer was lost.
    pub(crate) fn offers_due(&mut self) -> Vec<PeerMessage> {
        self.offers()
    }

    // ---- calls -----------------------------------------------------------------------------------------------------

    pub(crate) fn campaign(&mut self) -> Result<(), Panicked> {
        // Fails only if the replica cannot be elected anyway.
        self.call(|node| drop(node.campaign()))
    }

    /// Proposes `entries`, in order, for the leader's log. Returns `Ok(false)` if Raft refused the proposal, in which
    /// case none of the entries is appended.
    pub(crate) fn propose(&mut self, entries: Vec<Entry>) -> Result<bool, Panicked> {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.id;
        message.set_entries(entries.into());
        self.call(|node| node.raft.step(message).is_ok())
    }

    /// Handles a message from another member of the Raft group.
    pub(crate) fn step(&mut self, message: PeerMessage) -> Result<(), Panicked> {
        if self.is_leader() {
            let (id, ticks) = (message.from.get(), self.ticks);
            hear(&mut self.heard, id, ticks);
        } else if matches!(message.body, PeerBody::Append { .. } | PeerBody::Heartbeat { .. }) {
            // The leader is alive after all, or there is another one.
            self.gone = None;
        }
        let message = to_raft_message(message);
        // Raft drops messages that do not fit, such as an answer from an unknown replica, and repeats what matters.
        self.call(|node| drop(node.step(message)))
    }

    /// Appends committed entries from a snapshot transfer as if the leader had sent them. Does not reset the election
    /// timer: a transfer can take minutes, and this replica must still be able to vote if the leader fails.
    pub(crate) fn append_copied(&mut self, message: PeerMessage) -> Result<(), Panicked> {
        let elapsed = self.node.raft.election_elapsed;
        let message = to_raft_message(message);
        self.call(|node| drop(node.step(message)))?;
        self.node.raft.election_elapsed = elapsed;
        Ok(())
    }

    /// Tells Raft that messages to this member were lost.
    pub(crate) fn unreachable(&mut self, replica: ReplicaId) -> Result<(), Panicked> {
        if !self.is_leader() {
            return Ok(());
        }
        self.call(|node| node.report_unreachable(replica.get()))
    }

    /// Tells Raft that the follower `replica` failed to copy a snapshot. The leader then probes that follower's log
    /// again and offers another snapshot.
    pub(crate) fn snapshot_failed(&mut self, replica: ReplicaId) -> Result<(), Panicked> {
        self.call(|node| node.report_snapshot(replica.get(), SnapshotStatus::Failure))
    }

    /// Begins to transfer leadership to the replica `to`.
    pub(crate) fn transfer_leader(&mut self, to: ReplicaId) -> Result<(), Panicked> {
        self.call(|node| node.transfer_leader(to.get()))
    }

    /// Returns the target of the current leadership transfer.
    pub(crate) fn transferee(&self) -> Option<ReplicaId> {
        self.node.raft.lead_transferee.map(ReplicaId::new)
    }

    /// Starts the ReadIndex request with the id `request`, which asks a majority to confirm that this replica is still
    /// the leader. The Raft crate reports the result in a later `Ready`.
    pub(crate) fn read_index(&mut self, request: u64) -> Result<(), Panicked> {
        self.call(|node| node.read_index(request.to_be_bytes().to_vec()))
    }

    /// Returns whether the log has a membership change that is not applied yet.
    pub(crate) fn has_pending_change(&self) -> bool {
        self.node.raft.has_pending_conf()
    }

    /// Passes to Raft the log entries that were read from disk for a follower. A failed read is not retried until the
    /// follower next responds, because the entries may be damaged and take a while to repair.
    pub(crate) fn fetched(&mut self, fetched: Fetched) -> Result<(), Panicked> {
        let Fetched { first, entries, context } = fetched;
        if !self.node.store().take_fetched(first, entries) {
            return Ok(());
        }
        let result = self.call(|node| node.on_entries_fetched(context.0));
        self.node.store().drop_fetched();
        result
    }

    /// Takes the queued disk reads of entries that followers need. The caller must start them.
    pub(crate) fn fetches(&self) -> Vec<FetchOrder> {
        self.node.store().fetches()
    }

    /// Returns the most suitable new leader: the active voter with the longest log, and the lowest id among equals.
    pub(crate) fn best_successor(&self) -> Option<ReplicaId> {
        self.best_successor_beyond(RaftIndex::new(0))
    }

    /// Chooses the replica that should take over leadership. Candidates are the other active voters that have
    /// acknowledged at least one entry after `index`. The candidate with the longest log wins.
    pub(crate) fn best_successor_beyond(&self, index: RaftIndex) -> Option<ReplicaId> {
        let members = self.members();
        let fit = members.into_iter().filter(|member| !member.is_learner && member.replica.get() != self.id);
        fit.filter(|member| member.is_active && member.matched > index)
            .max_by_key(|member| (member.matched, std::cmp::Reverse(member.replica)))
            .map(|member| member.replica)
    }

    /// Returns the status of each member of the Raft group. Empty if this replica does not lead.
    pub(crate) fn members(&self) -> Vec<MemberStatus> {
        if !self.is_leader() {
            return Vec::new();
        }
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        let learners = raft.prs().conf().learners();
        let mut members: Vec<_> = raft
            .prs()
            .iter()
            .map(|(&id, progress)| {
                let heard = self.heard.iter().find(|(other, _)| *other == id).map(|(_, at)| *at);
                let is_active = id == self.id || heard.is_some_and(|at| at + ACTIVE_TICKS >= self.ticks);
                let matched = if id == self.id { last } else { progress.matched };
                let lag_entries = last.saturating_sub(matched);
                MemberStatus {
                    replica: ReplicaId::new(id),
                    is_learner: learners.contains(&id),
                    matched: RaftIndex::new(matched),
                    is_active,
                    in_sync: is_active
                        && lag_entries <= IN_SYNC_ENTRIES
                        && (id == self.id || progress.state == ProgressState::Replicate),
                    lag_entries,
                }
            })
            .collect();
        members.sort_unstable_by_key(|member| member.replica);
        members
    }

    pub(crate) fn has_ready(&self) -> bool {
        self.node.has_ready()
    }

    pub(crate) fn ready(&mut self) -> Result<Ready, Panicked> {
        self.call(RawNode::ready)
    }

    /// Tells Raft that the entries of `ready` can be read from the log. They need not be flushed.
    pub(crate) fn written(&mut self, ready: Ready) -> Result<(), Panicked> {
        self.call(|node| node.advance_append_async(ready))
    }

    /// Tells Raft that all `Ready`s up to and including `number` are persisted.
    pub(crate) fn persisted_ready(&mut self, number: u64) -> Result<(), Panicked> {
        if !self.is_leader() || self.is_member() {
            return self.call(|node| node.on_persist_ready(number));
        }
        // The crate notes a leader's flushed entries in its member list, and panics if the leader was removed from it.
        // For a follower it only notes the index, which is enough here.
        self.call(|node| {
            node.raft.state = StateRole::Follower;
            node.on_persist_ready(number);
            node.raft.state = StateRole::Leader;
        })
    }

    pub(crate) fn applied(&mut self, index: RaftIndex) -> Result<(), Panicked> {
        self.call(|node| node.advance_apply_to(index.get()))
    }

    pub(crate) fn change_membership(&mut self, change: MembershipChange) -> Result<Membership, Panicked> {
        let change = change.to_raft();
        let state = self
            .call(|node| node.apply_conf_change(&change))?
            .map_err(|error| Panicked(format!("cannot change the membership: {error}")))?;
        let membership = Membership::from_raft(&state);
        self.voters = sorted(&membership);
        self.timeout_of = None;
        self.set_election_timeout();
        self.heard.retain(|(id, _)| membership.contains(ReplicaId::new(*id)));
        Ok(membership)
    }

    /// Converts a message of the Raft crate to a [`PeerMessage`]. Returns `None` for messages that are never sent to
    /// other brokers.
    ///
    /// `flush_first` says whether the follower must flush before it answers an append. It is passed separately because
    /// the Raft crate's message has no such field.
    pub(crate) fn peer_message(message: Message, flush_first: bool) -> Option<PeerMessage> {
        from_raft_message(message, flush_first)
    }
}

fn sorted(membership: &Membership) -> Vec<u64> {
    let mut voters: Vec<_> = membership.voters.iter().map(|voter| voter.get()).collect();
    voters.sort_unstable();
    voters
}

/// Records in `heard` that the Raft member `id` was last heard from at tick `ticks`. `heard` is a list of (member id,
/// tick) pairs.
fn hear(heard: &mut Vec<(u64, u64)>, id: u64, ticks: u64) {
    if let Some((_, at)) = heard.iter_mut().find(|(other, _)| *other == id) {
        *at = ticks;
    } else if heard.len() < HEARD_MAX {
        heard.push((id, ticks));
    }
}

/// Wraps `body` in a Raft entry that the leader can propose.
pub(crate) fn proposal(body: EntryBody) -> Entry {
    raft_log::body_to_raft(body)
}

/// Returns whether an entry changes the group's members.
pub(crate) fn changes_members(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}

fn caught<T>(f: impl FnOnce() -> T) -> Result<T, Panicked> {
    // Unwind safe: after a panic the node is dropped without being read.
    catch_unwind(AssertUnwindSafe(f)).map_err(|panic| {
        let message = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied())
            .unwrap_or("no message");
        Panicked(message.to_owned())
    })
}

/// Scrambles a number with the final step of SplitMix64, so that every bit of the input affects every bit of the
/// output.
pub(crate) fn mix(mut x: u64) -> u64 {
    x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

fn to_raft_message(message: PeerMessage) -> Message {
    let mut m =
        Message { from: message.from.get(), to: message.to.get(), term: message.term.get(), ..Message::default() };
    match message.body {
        PeerBody::Append { previous_index, previous_term, commit, flush_first: _, entries } => {
            m.set_msg_type(MessageType::MsgAppend);
            m.index = previous_index.get();
            m.log_term = previous_term.get();
            m.commit = commit.get();
            m.set_entries(entries.into_iter().map(raft_log::to_raft).collect::<Vec<_>>().into());
        }
        PeerBody::AppendResponse { index, commit, reject, reject_hint, hint_term, request_snapshot } => {
            m.set_msg_type(MessageType::MsgAppendResponse);
            m.index = index.get();
            m.commit = commit.get();
            m.reject = reject;
            m.reject_hint = reject_hint.get();
            m.log_term = hint_term.get();
            m.request_snapshot = request_snapshot.get();
        }
        PeerBody::Vote { pre, last_index, last_term, commit, commit_term, transfer } => {
            m.set_msg_type(if pre { MessageType::MsgRequestPreVote } else { MessageType::MsgRequestVote });
            m.index = last_index.get();
            m.log_term = last_term.get();
            m.commit = commit.get();
            m.commit_term = commit_term.get();
            if transfer {
                m.context = CAMPAIGN_TRANSFER.into();
            }
        }
        PeerBody::VoteResponse { pre, reject, commit, commit_term } => {
            m.set_msg_type(if pre {
                MessageType::MsgRequestPreVoteResponse
            } else {
                MessageType::MsgRequestVoteResponse
            });
            m.reject = reject;
            m.commit = commit.get();
            m.commit_term = commit_term.get();
        }
        PeerBody::Heartbeat { commit } => {
            m.set_msg_type(MessageType::MsgHeartbeat);
            m.commit = commit.get();
        }
        PeerBody::HeartbeatResponse { commit, .. } => {
            m.set_msg_type(MessageType::MsgHeartbeatResponse);
            m.commit = commit.get();
        }
        PeerBody::TransferLeader => m.set_msg_type(MessageType::MsgTransferLeader),
        PeerBody::TimeoutNow => m.set_msg_type(MessageType::MsgTimeoutNow),
        // For the crate an offer is only a heartbeat.
        PeerBody::SnapshotOffer { .. } => m.set_msg_type(MessageType::MsgHeartbeat),
        // Copied entries are flushed, so this counts as the answer to an append.
        PeerBody::SnapshotAnswer { index, .. } => {
            m.set_msg_type(MessageType::MsgAppendResponse);
            m.index = index.get();
        }
        // Heartbeats with the number of a read, and their answers.
        PeerBody::ReadIndex { request } => {
            m.set_msg_type(MessageType::MsgHeartbeat);
            m.context = request.to_be_bytes().to_vec().into();
        }
        PeerBody::ReadIndexAnswer { request, index, .. } => {
            m.set_msg_type(MessageType::MsgHeartbeatResponse);
            m.context = request.to_be_bytes().to_vec().into();
            m.commit = index.get();
        }
        // These are never stepped. The result has no effect.
        PeerBody::Ended | PeerBody::GroupHeartbeat(_) | PeerBody::GroupHeartbeatAnswer(_) => {
            m.set_msg_type(MessageType::MsgHeartbeatResponse)
        }
    }
    m
}

fn from_raft_message(mut m: Message, flush_first: bool) -> Option<PeerMessage> {
    let index = RaftIndex::new(m.index);
    let log_term = Term::new(m.log_term);
    let commit = RaftIndex::new(m.commit);
    let commit_term = Term::new(m.commit_term);
    let body = match m.get_msg_type() {
        MessageType::MsgAppend => {
            let entries = m.take_entries().into_iter().map(raft_log::from_raft).collect::<Option<Vec<_>>>()?;
            PeerBody::Append { previous_index: index, previous_term: log_term, commit, flush_first, entries }
        }
        MessageType::MsgAppendResponse => PeerBody::AppendResponse {
            index,
            commit,
            reject: m.reject,
            reject_hint: RaftIndex::new(m.reject_hint),
            hint_term: log_term,
            request_snapshot: RaftIndex::new(m.request_snapshot),
        },
        kind @ (MessageType::MsgRequestVote | MessageType::MsgRequestPreVote) => PeerBody::Vote {
            pre: kind == MessageType::MsgRequestPreVote,
            last_index: index,
            last_term: log_term,
            commit,
            commit_term,
            transfer: m.context == CAMPAIGN_TRANSFER,
        },
        kind @ (MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse) => {
            PeerBody::VoteResponse {
                pre: kind == MessageType::MsgRequestPreVoteResponse,
                reject: m.reject,
                commit,
                commit_term,
            }
        }
        MessageType::MsgHeartbeat => match request_of(&m.context) {
            Some(request) => PeerBody::ReadIndex { request },
            None => PeerBody::Heartbeat { commit },
        },
        MessageType::MsgHeartbeatResponse => match request_of(&m.context) {
            Some(request) => PeerBody::ReadIndexAnswer { request, index: commit, refused: false },
            None => PeerBody::HeartbeatResponse { commit, lane: 0 },
        },
        MessageType::MsgSnapshot => {
            let metadata = m.get_snapshot().get_metadata();
            PeerBody::SnapshotOffer { index: RaftIndex::new(metadata.index), index_term: Term::new(metadata.term) }
        }
        MessageType::MsgTransferLeader => PeerBody::TransferLeader,
        MessageType::MsgTimeoutNow => PeerBody::TimeoutNow,
        // Local to a node, or never used here: proposals, and forwarded reads by index.
        MessageType::MsgHup
        | MessageType::MsgBeat
        | MessageType::MsgPropose
        | MessageType::MsgUnreachable
        | MessageType::MsgSnapStatus
        | MessageType::MsgCheckQuorum
        | MessageType::MsgReadIndex
        | MessageType::MsgReadIndexResp => return None,
    };
    Some(PeerMessage { from: ReplicaId::new(m.from), to: ReplicaId::new(m.to), term: Term::new(m.term), body })
}

/// Decodes the sequence number of a ReadIndex request from a heartbeat's context. `None` for an ordinary heartbeat.
pub(crate) fn request_of(context: &[u8]) -> Option<u64> {
    context.try_into().ok().map(u64::from_be_bytes)
}

/// Passes log messages of the `slog` crate to `tracing`.
mod bridge {
    use std::sync::OnceLock;

    use slog::{Drain, Level, Logger, Never, OwnedKVList, Record, o};

    struct ToTracing;

    impl Drain for ToTracing {
        type Ok = ();
        type Err = Never;

        fn log(&self, record: &Record<'_>, _values: &OwnedKVList) -> Result<(), Never> {
            // Every election of every group logs ten lines at the info level. They become trace messages.
            match record.level() {
                Level::Critical | Level::Error => tracing::error!(target: "raft", "{}", record.msg()),
                Level::Warning => tracing::debug!(target: "raft", "{}", record.msg()),
                Level::Info | Level::Debug | Level::Trace => tracing::trace!(target: "raft", "{}", record.msg()),
            }
            Ok(())
        }

        fn is_enabled(&self, level: Level) -> bool {
            match level {
                Level::Critical | Level::Error => true,
                Level::Warning => tracing::enabled!(target: "raft", tracing::Level::DEBUG),
                Level::Info | Level::Debug | Level::Trace => {
                    tracing::enabled!(target: "raft", tracing::Level::TRACE)
                }
            }
        }
    }

    /// Returns the `slog` logger that all Raft groups in the process share.
    pub(super) fn logger() -> Logger {
        static LOGGER: OnceLock<Logger> = OnceLock::new();
        LOGGER.get_or_init(|| Logger::root(ToTracing, o!())).clone()
    }
}
