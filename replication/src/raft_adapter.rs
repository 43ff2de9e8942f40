//! Adapter for the `raft` crate 0.7. It works around these properties of the crate:
//!
//! - The crate draws election timeouts from the thread's random numbers. The adapter instead derives the timeout from a
//!   seed, the replica id and the term. It sets the timeout again after every call that may have reset it.
//! - The crate's election timeout also runs while votes are flushed. The adapter holds it ([`ElectionRound`]).
//! - With one voter, the crate confirms a read at once, even on a leader that is not that voter. The replica checks
//!   that first ([`RaftAdapter::can_confirm_reads`]).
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
//! - The crate can miss the automatic end of a joint change, and a leader that it removes does not step down. So the
//!   leader's plan hands over first, and then proposes the end itself (`membership_plan`).
//! - The crate sends a snapshot once and waits forever. The adapter repeats the request to copy the snapshot.

mod bridge;
mod delay;
mod election_round;
mod messages;
mod quiescence;
mod ticks;

use std::cell::Ref;
use std::panic::{AssertUnwindSafe, catch_unwind};

use flowstone_basics::random::Random;
use flowstone_protocol::{RaftIndex, ReplicaId, Term};
use flowstone_storage::checkpoint::CREATION_TERM;
use flowstone_storage::{EntryBody, HardState, Log, StorageError};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{Config, ProgressState, RawNode, Ready, SnapshotStatus, StateRole};

use self::delay::Delay;
use self::election_round::ElectionRound;
use self::messages::{from_raft_message, to_raft_message};
use self::ticks::ELECTION_TICKS_MAX;
use crate::effects::{FetchOrder, Fetched};
use crate::membership::{Membership, MembershipChange};
use crate::peer::{PeerBody, PeerMessage};
use crate::raft_log::{self, RaftLog};
use crate::request::MemberStatus;

pub(crate) use self::messages::request_of;
pub(crate) use self::quiescence::{QUIESCED_FOLLOWERS_MAX, Quick, QuiescedGroup};
pub(crate) use self::ticks::{ELECTION_TICKS, HEARTBEAT_TICKS, ROUND_TRIP_TICKS_MAX, Ticked};

/// Ticks after which a leader again tells a lagging follower to copy a snapshot.
const SNAPSHOT_RETRY_TICKS: u64 = 10;
/// Ticks without a message from a member, after which the leader considers that member inactive. An inactive member is
/// not in sync, and is not chosen as the next leader.
const ACTIVE_TICKS: u64 = 2 * ELECTION_TICKS as u64;
/// Maximum number of entries by which a replica may lag behind the leader and still be in sync. The lag is measured
/// from the last entry that the replica has acknowledged. [`Delay`] limits the lag in time.
const IN_SYNC_ENTRIES: u64 = 4_096;
/// Steps of a leadership transfer that each take about as long as an acknowledgement: the successor's flush of the last
/// entries, the flush of its vote, and that of another vote.
const TRANSFER_STEPS: u64 = 3;
/// Most ticks that a transfer gets for a slow successor. The leader refuses writes meanwhile.
const SLOW_TRANSFER_TICKS_MAX: u64 = 150;
/// Maximum number of members whose last-contact time a leader tracks. No Raft group has that many members.
const HEARD_MAX: usize = 64;
/// Maximum bytes of entries in one message to a follower.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of unanswered messages to one follower.
const MESSAGES_IN_FLIGHT_MAX: usize = 64;

/// Error that reports a panic of the Raft crate. The replica's Raft state must not be used again.
#[derive(Debug)]
pub(crate) struct Panicked(pub(crate) String);

/// What a leader knows of another member, beyond the Raft crate's progress.
struct Contact {
    id: u64,
    /// Tick at which the leader last received a message from the member.
    heard_at: u64,
    delay: Delay,
}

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
    /// Ids of the voters, old and new, in ascending order.
    voters: Vec<u64>,
    /// Current election timeout, in ticks. It is recomputed when one of these changes: the term, the leader, or whether
    /// the leader's process is known to have exited. The field `timeout_of` stores the values that were last used.
    timeout: u16,
    timeout_of: Option<(u64, u64, bool)>,
    /// Raft term in which the leader's process is known to have exited, if any. While this is the current term, an
    /// election can start before the usual timeout.
    gone: Option<u64>,
    /// The members from which this replica has received a message as their leader.
    heard: Vec<Contact>,
    /// Term in which the group began, if this replica starts the group's first election at once.
    campaigns_in: Option<u64>,
    round: ElectionRound,
    /// Last term in which this replica gave up a pre-vote for a rival.
    stood_back_in: u64,
    /// Tick before which this leader cannot expect answers to its heartbeats.
    answers_due_at: u64,
    /// Tick before which this leader does not cancel its transfer.
    transfer_due_at: u64,
    /// Whether the crate had no `Ready` when it was last asked, and has not been called since.
    is_settled: bool,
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
        // A restored group begins with a term that has no stored entry.
        let has_entries = log.first_index() <= log.last_index();
        let is_restored = !has_entries && log.epochs().last().is_some_and(|start| start.index == log.last_index());
        let first_term = if is_restored { log.last_term() } else { CREATION_TERM };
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
            campaigns_in: campaigns_first.then_some(first_term.get()),
            round: ElectionRound::over(hard_state.term.get()),
            stood_back_in: 0,
            answers_due_at: 0,
            transfer_due_at: 0,
            is_settled: false,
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

    /// Returns whether a ReadIndex round proves that this replica leads. It does not if another replica is the only
    /// voter: the crate then asks no one, and that voter can elect itself at any time.
    pub(crate) fn can_confirm_reads(&self) -> bool {
        !self.node.raft.prs().is_singleton() || self.voters.contains(&self.id)
    }

    fn is_member(&self) -> bool {
        self.node.raft.prs().get(self.id).is_some()
    }

    fn call<T>(&mut self, f: impl FnOnce(&mut RawNode<RaftLog>) -> T) -> Result<T, Panicked> {
        let was_leader = self.is_leader();
        self.is_settled = false;
        let node = &mut self.node;
        let result = caught(|| f(node))?;
        self.follow_election(was_leader);
        self.set_election_timeout();
        Ok(result)
    }

    /// Returns the messages that tell lagging followers to copy a snapshot. The leader repeats these messages
    /// periodically, in case one was lost.
    fn offers(&mut self) -> Vec<PeerMessage> {
        if !self.is_leader() || self.ticks < self.offered_at + SNAPSHOT_RETRY_TICKS {
            return Vec::new();
        }
        self.offered_at = self.ticks;
        let raft = &self.node.raft;
        let log = self.log();
        let offer = |id: u64, pending: u64| {
            let index = log.checkpoint().applied.max(RaftIndex::new(pending));
            PeerMessage {
                from: ReplicaId::new(self.id),
                to: ReplicaId::new(id),
                term: Term::new(raft.term),
                body: PeerBody::SnapshotOffer { index, index_term: log.term_at(index).unwrap_or_default() },
            }
        };
        let waiting = raft.prs().iter().filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        waiting.map(|(id, progress)| offer(*id, progress.pending_snapshot)).collect()
    }

    /// Stops the appends to those learners that should copy their backlog instead, and makes their offers due. `fetches`
    /// are the reads of committed entries that Raft has just requested. Returns whether there was such a learner.
    pub(crate) fn let_learners_copy(&mut self, fetches: &[FetchOrder]) -> bool {
        let raft = &self.node.raft;
        let is_leader = self.is_leader();
        let copying = raft.prs().conf().learners().iter().filter(|_| is_leader).filter_map(|&id| {
            let progress = raft.prs().get(id).filter(|progress| progress.state != ProgressState::Snapshot)?;
            let next = fetches.iter().map(|order| order.first.get()).find(|first| *first == progress.next_idx)?;
            Some((id, self.node.store().learner_copies_to(id, progress.matched, next)?))
        });
        let copying: Vec<(u64, RaftIndex)> = copying.collect();
        for &(id, index) in &copying {
            if let Some(progress) = self.node.raft.mut_prs().get_mut(id) {
                progress.become_snapshot(index.get());
                self.offered_at = 0;
            }
        }
        !copying.is_empty()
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
        let rival = matches!(message.body, PeerBody::Vote { pre: true, .. }).then_some(message.from);
        // A candidate that cannot hear the answers goes on asking. That must not put off the next election.
        let elapsed = self.has_granted(&message).then_some(self.node.raft.election_elapsed);
        let message = to_raft_message(message);
        // Raft drops messages that do not fit, such as an answer from an unknown replica, and repeats what matters.
        self.call(|node| drop(node.step(message)))?;
        if let Some(elapsed) = elapsed {
            self.node.raft.election_elapsed = elapsed;
        }
        rival.map_or(Ok(()), |rival| self.stand_back_for(rival.get()))
    }

    /// Returns whether `message` requests a vote that this replica has already given.
    fn has_granted(&self, message: &PeerMessage) -> bool {
        matches!(message.body, PeerBody::Vote { pre: false, .. })
            && message.term == self.term()
            && message.from.get() == self.node.raft.vote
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
        self.transfer_due_at = self.ticks + self.slow_transfer_ticks(to);
        self.call(|node| node.transfer_leader(to.get()))
    }

    /// Returns the extra ticks that a transfer to `to` needs because that replica is slow. One that has stopped
    /// acknowledging gets none, since waiting for it would only keep writes out.
    pub(crate) fn slow_transfer_ticks(&self, to: ReplicaId) -> u64 {
        if !self.members().iter().any(|member| member.replica == to && member.in_sync) {
            return 0;
        }
        // Delays are measured at heartbeats, so even a fast follower may show one interval.
        let delay = self.delay_of(to).saturating_sub(HEARTBEAT_TICKS);
        (TRANSFER_STEPS * delay).min(SLOW_TRANSFER_TICKS_MAX)
    }

    /// Returns the ticks that a follower takes to acknowledge an entry of this leader.
    pub(crate) fn delay_of(&self, follower: ReplicaId) -> u64 {
        self.heard.iter().find(|contact| contact.id == follower.get()).map_or(0, |contact| contact.delay.ticks)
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

    /// Tells Raft that its log is committed up to `index`. Called right after the replica was opened.
    pub(crate) fn know_committed(&mut self, index: RaftIndex) -> Result<(), Panicked> {
        self.call(|node| node.raft.raft_log.commit_to(index.get()))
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
    /// acknowledged at least one entry after `index`. The candidate with the longest log wins. A voter that a joint
    /// change removes comes last.
    pub(crate) fn best_successor_beyond(&self, index: RaftIndex) -> Option<ReplicaId> {
        let (members, staying) = (self.members(), self.node.raft.prs().conf().to_conf_state().voters);
        let stays = |member: &MemberStatus| staying.contains(&member.replica.get());
        let fit = members.into_iter().filter(|member| !member.is_learner && member.replica.get() != self.id);
        fit.filter(|member| member.is_active && member.matched > index)
            .max_by_key(|member| (stays(member), member.matched, std::cmp::Reverse(member.replica)))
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
                let contact = self.heard.iter().find(|contact| contact.id == id);
                let is_active = id == self.id || contact.is_some_and(|it| it.heard_at + ACTIVE_TICKS >= self.ticks);
                let matched = if id == self.id { last } else { progress.matched };
                let is_late = contact.is_some_and(|it| it.delay.at(self.ticks, raft.term, matched, last).is_late);
                let lag_entries = last.saturating_sub(matched);
                MemberStatus {
                    replica: ReplicaId::new(id),
                    is_learner: learners.contains(&id),
                    matched: RaftIndex::new(matched),
                    is_active,
                    in_sync: is_active
                        && !is_late
                        && lag_entries <= IN_SYNC_ENTRIES
                        && (id == self.id || progress.state == ProgressState::Replicate),
                    lag_entries,
                }
            })
            .collect();
        members.sort_unstable_by_key(|member| member.replica);
        members
    }

    /// Updates each follower's [`Delay`]. A leader calls this at its ticks.
    fn time_followers(&mut self) {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        for contact in &mut self.heard {
            if let Some(progress) = raft.prs().get(contact.id) {
                contact.delay = contact.delay.at(self.ticks, raft.term, progress.matched, last);
            }
        }
    }

    pub(crate) fn has_ready(&mut self) -> bool {
        debug_assert!(!(self.is_settled && self.node.has_ready()), "only a call of the crate makes a `Ready`");
        self.is_settled = self.is_settled || !self.node.has_ready();
        !self.is_settled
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

    pub(crate) fn change_membership(&mut self, change: &MembershipChange) -> Result<Membership, Panicked> {
        let change = change.to_raft();
        let state = self
            .call(|node| node.apply_conf_change(&change))?
            .map_err(|error| Panicked(format!("cannot change the membership: {error}")))?;
        let membership = Membership::from_raft(&state);
        self.voters = sorted(&membership);
        self.timeout_of = None;
        self.set_election_timeout();
        self.heard.retain(|contact| membership.contains(ReplicaId::new(contact.id)));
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
    let mut voters: Vec<_> = membership.all_voters().map(ReplicaId::get).collect();
    voters.sort_unstable();
    voters
}

/// Records in `heard` that the Raft member `id` was last heard from at tick `ticks`.
fn hear(heard: &mut Vec<Contact>, id: u64, ticks: u64) {
    if let Some(contact) = heard.iter_mut().find(|contact| contact.id == id) {
        contact.heard_at = ticks;
    } else if heard.len() < HEARD_MAX {
        // Most groups have two followers, and a broker has thousands of groups.
        heard.reserve_exact(1);
        heard.push(Contact { id, heard_at: ticks, delay: Delay::default() });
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

/// Scrambles a number, so that every bit of the input affects every bit of the output. Brokers of all releases must get
/// the same result.
pub(crate) fn mix(number: u64) -> u64 {
    Random::from_seed(number).bits()
}
