//! [`Replica`]: a log with its Raft state and its state machine. A replica has no threads and no clock.
//!
//! [`Replica::step`] takes events and returns effects. A step itself writes log entries to the page cache, through the
//! [`flowstone_storage::Disk`] interface. Flushing, sending and answering are effects, which the caller performs. Each
//! `Ready` (the Raft crate's numbered batch of work) waits in one queue until its writes are flushed. It is then
//! released from the queue, so that entries are acknowledged in order and only after their flush:
//!
//! ```text
//!  proposals -> entries of `Ready` n are written -> n waits in the queue until its entries and hard state are flushed
//!            -> n is released, in order: its messages are sent, and it counts as persisted in Raft
//!            -> entries are committed -> applied -> answered
//! ```
//!
//! One flush of a log is in progress at a time, and the next one covers everything that is written meanwhile. In this
//! way, many writes share one flush (group commit) without any further mechanism.

mod appends;
mod archive_requests;
mod committed;
mod config;
mod disk_jobs;
mod ending;
mod holds;
mod keys;
mod leadership_transfer;
mod linearizable_reads;
mod membership_changes;
mod offloading;
mod offset_lookup;
mod peer_messages;
mod quiescence;
mod reads;
mod replaced_files;
mod retention;
mod rollbacks;
mod state;
mod status;
mod suspicion;
mod truncating;
mod writers;

use flowstone_protocol::{Error, ErrorCode, RaftIndex, ReplicaId, Term, Timestamp};
use flowstone_storage::injected_bugs::{Bug, is_injected};
use flowstone_storage::{HardState, Log, LogEntry, ReadBytes, StorageError};
use raft::Ready;
use raft::eraftpb::Entry;

pub(crate) use self::committed::apply_to_log;
pub use self::config::{CannotOpen, ReplicaConfig};
pub(crate) use self::state::SLOW_FLUSH_TICKS;
use self::state::{
    ArchiveWaits, Backlog, Checkpoints, HardStates, Leadership, LeadershipTransfer, Linearizable, LinearizableReads,
    LogFlushes, Members, ReadableRecords, RecentKeys, RollbackGuard, Truncation, UnflushedReadies, UnflushedReady,
};
use crate::archive::Offloading;
use crate::effects::{Answer, Effects, Ended, Event};
use crate::membership::Membership;
use crate::parked::{Parked, ParkedReads};
use crate::peer::{PeerBody, PeerMessage};
use crate::raft_adapter::{Panicked, RaftAdapter};
use crate::raft_log;
use crate::request::Reconfigure;
use crate::shard::wall_clock::Expiry;
use crate::state_machine::Machine;

/// Number of requests waiting for their log entry to commit at which the leader refuses further transaction markers and
/// state machine commands with `OVERLOADED`. The same limit applies separately to waiting linearizable reads. Produce
/// requests are limited by bytes instead.
const PARKED_MAX: usize = 1 << 16;

/// One replica of a partition: its log, its Raft state and its state machine. It has no threads or clock of its own;
/// the caller drives it by passing events to `Replica::step`.
#[derive(Debug)]
pub struct Replica<M: Machine> {
    config: ReplicaConfig,
    /// The time by which data is deleted for its age.
    expiry: Expiry,
    offloading: Offloading,

    /// The Raft state, which owns the log.
    raft: RaftAdapter,
    members: Members,
    leadership: Leadership,
    guard: Box<RollbackGuard>,
    /// Entries that were accepted in the current step and are not yet proposed to Raft.
    proposals: Vec<Entry>,
    /// Whether this leader has yet to abort the transactions that were open in a backup.
    must_abort_orphans: bool,
    recent_keys: RecentKeys,

    hard_states: HardStates,
    flushes: LogFlushes,
    unflushed: UnflushedReadies,
    truncation: Truncation,
    /// Requests and Raft messages that are queued while a truncation of the log is pending.
    held: Vec<Event<M>>,
    /// The leader's order to take over, if it came too early, and the last tick at which it is followed.
    take_over: Option<Box<(PeerMessage, u64)>>,

    machine: M,
    /// Index of the last entry that the state machine has received.
    applied: RaftIndex,
    records: ReadableRecords,
    checkpoints: Checkpoints,
    backlog: Backlog,

    parked: Parked<M>,
    reads: ParkedReads,
    /// Whether readers wait for new records without a parked read. They watch the published status.
    is_watched: bool,
    /// The batches that the latest step has committed, if they are small and readers wait for them.
    new_records: Option<Box<ReadBytes>>,
    linearizable: LinearizableReads,
    archive_waits: ArchiveWaits,
    transfer: Option<Box<LeadershipTransfer>>,

    /// Error of the last failed attempt to reserve disk space. While it is set, the replica refuses writes. It is
    /// cleared when the next attempt to reserve space is due.
    disk_full: Option<Box<str>>,
    /// Read error that occurred while the replica was being opened. If set, the first call of `Replica::step` makes the
    /// replica fail.
    unreadable: Option<Box<StorageError>>,
    has_ended: bool,
}

impl<M: Machine> Replica<M> {
    /// Opens a replica from its log and its last hard state; `hard_state` is `None` if the hard-state file has none.
    ///
    /// # Errors
    /// The checkpoint's content is not valid.
    pub fn open(
        mut log: Log,
        hard_state: Option<HardState>,
        mut machine: M,
        config: ReplicaConfig,
    ) -> Result<Self, CannotOpen> {
        let identity = *log.identity();
        if identity.replica != config.replica || identity.topic_partition != config.tp {
            return Err(CannotOpen(format!(
                "the directory belongs to replica {} of {}, not to replica {} of {}",
                identity.replica, identity.topic_partition, config.replica, config.tp
            )));
        }
        let checkpoint = log.checkpoint();
        let membership = Membership::decode(&checkpoint.membership).map_err(|error| {
            CannotOpen(format!("cannot load the checkpoint at index {}: {error}", checkpoint.applied))
        })?;
        machine.restore(&checkpoint.machine).map_err(|error| {
            CannotOpen(format!(
                "cannot restore the state machine from the checkpoint at index {}: {error}",
                checkpoint.applied
            ))
        })?;
        let applied = checkpoint.applied;
        let (members, unreadable) = match Members::open(&mut log, membership.clone()) {
            Ok(members) => (members, None),
            Err(error) => (Members::of_checkpoint(membership), Some(Box::new(error))),
        };

        // A crash may keep the first entries of a term but lose the hard state with that term. The log then has the
        // newer term.
        let flushed = log.flushed_index();
        let mut hard_state = hard_state.unwrap_or(HardState { term: Term::new(0), vote: None, flushed });
        if hard_state.term < log.last_term() {
            hard_state = HardState { term: log.last_term(), vote: None, flushed };
        }
        if is_injected(Bug::ForgetVote) {
            hard_state.vote = None;
        }
        // Opening runs on a pool, so it may block on the disk.
        let records = ReadableRecords::open(&mut log);
        disk_jobs::delete_trimmed(&mut log);
        let mut raft = RaftAdapter::open(
            config.replica,
            log,
            hard_state,
            members.current().clone(),
            config.seed,
            config.snapshot_after_bytes,
            config.campaigns_first,
        )
        .map_err(|Panicked(message)| CannotOpen(message))?;
        // This replica will ask the new voters for their votes. One with a longer log refuses, and may not know that it
        // is a voter itself. It learns that from the commit index in the request.
        if let Some(index) = members.joint_committed_at() {
            raft.know_committed(index).map_err(|Panicked(message)| CannotOpen(message))?;
        }
        Ok(Self {
            expiry: Expiry::OwnClock,
            offloading: Offloading::Forbidden,
            raft,
            members,
            leadership: Leadership::None,
            guard: Box::new(RollbackGuard::new(hard_state.term)),
            proposals: Vec::new(),
            must_abort_orphans: false,
            recent_keys: RecentKeys::default(),
            hard_states: HardStates::new(hard_state),
            flushes: LogFlushes::new(config.flush),
            unflushed: UnflushedReadies::default(),
            truncation: Truncation::default(),
            held: Vec::new(),
            take_over: None,
            machine,
            applied,
            records,
            checkpoints: Checkpoints::default(),
            backlog: Backlog::default(),
            parked: Parked::default(),
            reads: ParkedReads::new(config.parked_reads_max),
            is_watched: false,
            new_records: None,
            linearizable: LinearizableReads::default(),
            archive_waits: ArchiveWaits::default(),
            transfer: None,
            disk_full: None,
            unreadable,
            has_ended: false,
            config,
        })
    }

    /// Handles `events` in order and returns the actions that the caller must perform, such as sending messages. `now`
    /// is the wall-clock time, which a leader uses for timestamps and retention.
    pub fn step(&mut self, events: impl IntoIterator<Item = Event<M>>, now: Timestamp) -> Effects<M> {
        let mut fx = Effects::default();
        self.new_records = None;
        let mut outcome = self.unreadable.take().map_or(Ok(()), |error| Err(Ended::Storage(*error)));
        for event in events {
            if outcome.is_err() || self.has_ended {
                fx.answers.extend(event.refused(self.ended_error("it stopped after an earlier error")));
            } else {
                outcome = self.on_event(event, now, &mut fx);
            }
        }
        if !self.has_ended
            && let Err(ended) = outcome.and_then(|()| self.settle(now, &mut fx)).and_then(|()| self.can_send())
        {
            // The read error is the cause of the crate's panic.
            let ended = match (ended, self.raft.unreadable()) {
                (Ended::Panicked(_), Some(error)) => Ended::Storage(error),
                (ended, _) => ended,
            };
            self.end(ended, &mut fx);
        }
        self.keep_newest_hard_state(&mut fx);
        fx
    }

    /// Checks that this leader can read the uncommitted entries that its followers need. Fails if such an entry is
    /// damaged on disk. Raft counts the damaged entry as stored on the leader, but the leader could never replicate or
    /// commit it.
    fn can_send(&self) -> Result<(), Ended> {
        self.raft.damaged_tail().map_or(Ok(()), |error| Err(Ended::Storage(error)))
    }

    /// Updates any hard-state write in `fx`, the actions that the caller will perform, to the replica's current hard
    /// state. The last write wins on disk, so writing a stale hard state could undo a vote or a log truncation.
    fn keep_newest_hard_state(&self, fx: &mut Effects<M>) {
        if self.has_ended {
            return;
        }
        match &mut fx.hard_state {
            Some((_, state)) => {
                *state = self.hard_state();
                fx.flushed = None;
            }
            None => fx.flushed = fx.flushed.map(|_| self.hard_state()),
        }
    }

    /// Sets the cluster's feature level, which determines the storage formats that may be written.
    pub fn set_feature_level(&mut self, level: u32) {
        self.raft.log_mut().set_feature_level(level);
    }

    /// Sets how many entries are applied between checkpoints, which bounds the replay after a restart.
    pub fn checkpoint_after(&mut self, entries: u64) {
        self.config.checkpoint_entries = entries;
    }

    fn reconfigure(&mut self, change: Reconfigure) {
        let Reconfigure { log, retention, flush, max_message_bytes } = change;
        self.raft.log_mut().set_config(log);
        self.config.retention = retention;
        self.config.max_message_bytes = max_message_bytes;
        self.config.flush = flush;
        self.flushes.set_mode(flush);
    }

    /// Returns the replica's log, so that it can be closed.
    pub fn into_log(self) -> Log {
        self.raft.into_log()
    }

    /// Consumes a failed replica and returns its state machine, which is reused when the replica is reopened.
    pub fn into_machine(self) -> M {
        self.machine
    }

    fn on_event(&mut self, event: Event<M>, now: Timestamp, fx: &mut Effects<M>) -> Result<(), Ended> {
        let is_report = matches!(event, Event::Flushed(_) | Event::HardStateFlushed(_) | Event::CheckpointWritten(_));
        if self.truncation.is_waiting() && !is_report {
            self.hold(event, fx);
            return Ok(());
        }
        match event {
            Event::Produce(produce) => self.produce(produce, now, fx),
            Event::Command { command, reply } => self.command(command, reply, now, fx)?,
            Event::Read { request, reply } => self.read(request, reply, fx),
            Event::ListOffset { query, reply } => self.list_offset(query, reply, now, fx),
            Event::Trim { to, reply } => self.trim(to, reply, fx),
            Event::Marker { marker, appended, reply } => self.marker(&marker, appended, reply, now, fx),
            Event::Writers { request, permit, reply } => self.writers_request(request, permit, reply, fx),
            Event::ChangeMembership { change, reply } => self.propose_membership(&change, reply, fx),
            Event::ReadIndex { reply } => self.linearize(Linearizable::Read { reply }, fx),
            Event::Group { reply } => fx.answers.push(Answer::Group { reply, result: Ok(self.group()) }),
            Event::Archive(request) => self.archive_request(request, fx),
            Event::Key(request) => self.key_request(request, now, fx),
            Event::Reconfigure(change) => self.reconfigure(change),

            Event::Flushed(done) => self.on_flushed(done, fx)?,
            Event::HardStateFlushed(number) => self.hard_states.flushed_to(number),
            Event::CheckpointWritten(done) => self.on_checkpoint_written(done, now)?,
            Event::Counted(counted) => {
                if let Err(error) = self.records.counted(counted) {
                    tracing::warn!(
                        tp = %self.config.tp, %error,
                        "cannot count the records of a log: the record count remains an estimate"
                    );
                }
            }

            Event::Retain => self.delete_old(now)?,
            Event::DiskSpaceAvailable => {
                if self.disk_full.take().is_some() {
                    tracing::info!(tp = %self.config.tp, "the disk has space again: retrying writes");
                }
            }
            Event::FlushNow => self.flushes.request(),
            Event::CheckpointNow => self.checkpoints.want(),
            Event::Recount => self.recount(fx),
            Event::DropAbandoned => self.reads.drop_abandoned(),
            Event::LeaderGone => self.raft.leader_gone(),
            Event::Pulled(pulled) => self.pulled(pulled)?,
            Event::CommittedElsewhere { index, term } => self.check_committed(index, term)?,

            // Accepted entries and messages of other replicas are processed in the order of their arrival.
            Event::Campaign => {
                self.propose_all()?;
                self.check_term_below(self.raft.term())?;
                self.raft.campaign()?;
            }
            Event::Tick => {
                self.propose_all()?;
                self.check_term_below(self.raft.term())?;
                self.raft.tick()?;
                fx.send_now.extend(self.raft.offers_due());
                self.leave_slow_disk(fx)?;
            }
            Event::Peer(message) => {
                self.propose_all()?;
                // Ignores messages for other replicas, and terms that a log cannot store.
                let is_for_this = message.to == self.config.replica || is_injected(Bug::TakeStrangersMessages);
                if is_for_this && self.check_term_below(message.term).is_ok() && self.admits(&message, fx)? {
                    self.peer(message, fx)?;
                }
            }
            Event::TransferLeader { to, reply } => {
                self.propose_all()?;
                self.transfer_leader(to, reply, fx)?;
            }
            Event::Unreachable(replicas) => {
                self.propose_all()?;
                for replica in replicas {
                    self.raft.unreachable(replica)?;
                }
            }
            Event::Fetched(fetched) => {
                self.propose_all()?;
                self.raft.fetched(fetched)?;
            }
        }
        Ok(())
    }

    /// Processes pending Raft work until no further progress is possible. Then adds the necessary flushes and disk
    /// reads to `fx`, the actions that the caller must perform.
    fn settle(&mut self, now: Timestamp, fx: &mut Effects<M>) -> Result<(), Ended> {
        loop {
            self.propose_all()?;
            while !self.truncation.is_waiting() {
                self.release(fx)?;
                if !self.raft.has_ready() {
                    break;
                }
                let ready = self.raft.ready()?;
                self.follow_leadership(fx);
                self.process_ready(ready, now, fx)?;
            }
            self.backlog.follow(self.raft.log_mut(), now);
            if self.abort_orphans(now)? || self.retry_take_over()? {
                continue;
            }
            self.settle_transfer(fx);
            self.settle_archive_waits(fx);
            self.settle_linearizable_reads(fx)?;
            self.follow_silence(fx);
            if self.truncation.is_waiting() {
                let Some(ready) = self.advance_truncation()? else { break };
                self.process_ready(ready, now, fx)?;
                continue;
            }
            if self.raft.has_ready() {
                continue;
            }
            self.take_checkpoint();
            if self.held.is_empty() {
                break;
            }
            let mut held = std::mem::take(&mut self.held).into_iter();
            while let Some(event) = held.next() {
                if let Err(ended) = self.on_event(event, now, fx) {
                    // The remaining events fail together with the others.
                    self.held.extend(held);
                    return Err(ended);
                }
            }
        }
        let fetches = self.raft.fetches();
        // Every broker answers clients from its copy of the metadata, which must not queue behind large copies.
        if !fetches.is_empty() && !self.config.internal && self.raft.let_learners_copy(&fetches) {
            fx.send_now.extend(self.raft.offers_due());
            // A learner whose entries are deleted meanwhile needs a checkpoint at or after the offered index.
            self.checkpoints.want();
            self.take_checkpoint();
        }
        self.ask_for_terms(fx);
        self.order_disk_jobs(fx);
        fx.fetches.extend(fetches);
        Ok(())
    }

    /// Proposes to Raft, in one call, all entries that this leader has queued for its log. The state machine already
    /// knows these entries, so the replica fails if Raft drops them.
    fn propose_all(&mut self) -> Result<(), Ended> {
        if self.proposals.is_empty() {
            return Ok(());
        }
        let expected = self.raft.last_index().plus(self.proposals.len() as u64);
        let taken = self.raft.propose(std::mem::take(&mut self.proposals))?;
        // The machine already has these entries. A dropped proposal would leave it ahead of its log.
        if !taken || self.raft.last_index() != expected {
            return Err(Ended::Panicked(format!(
                "proposals up to index {expected} were dropped at index {}",
                self.raft.last_index()
            )));
        }
        Ok(())
    }

    /// Sends the messages of each Raft `Ready` that has become durable. Also answers the requests that were waiting
    /// only for the local flush, not for a commit.
    fn release(&mut self, fx: &mut Effects<M>) -> Result<(), Ended> {
        let released = self.unflushed.release(self.flushes.flushed(), &self.hard_states, &mut fx.send_flushed);
        if let Some(ready) = released {
            if fx.send_flushed.iter().any(|message| is_vote(message) && message.term == self.raft.term()) {
                self.raft.vote_sent();
            }
            self.raft.persisted_ready(ready)?;
            self.parked.answer_persisted(self.raft.persisted(), &mut fx.answers);
        }
        Ok(())
    }

    /// Handles a `Ready` of the Raft crate: writes its entries, sends the messages that need no flush, and applies the
    /// committed entries.
    fn process_ready(&mut self, mut ready: Ready, now: Timestamp, fx: &mut Effects<M>) -> Result<(), Ended> {
        if ready.snapshot().metadata.as_ref().is_some_and(|it| !it.get_conf_state().get_voters().is_empty()) {
            return Err(Ended::Panicked("the Raft crate returned an unexpected snapshot".to_owned()));
        }
        let (first, flushed) = (ready.entries().first().map(|entry| RaftIndex::new(entry.index)), self.flushed_index());
        if let Some(first) = first.filter(|&first| first <= self.log().last_index()) {
            self.begin_truncation(ready, first, fx);
            return Ok(());
        }

        let number = ready.number();
        let (term, last) = (self.raft.term(), self.hard_states.last());
        let vote = ready.hs().map_or(last.vote, |hs| (hs.vote != raft::INVALID_ID).then(|| ReplicaId::new(hs.vote)));
        // The commit index is not stored, so a change of only that writes nothing.
        let hard_state = ((term, vote) != (last.term, last.vote)).then(|| {
            assert!(term >= last.term, "term decreases from {} to {term}", last.term);
            self.put_hard_state(HardState { term, vote, flushed }, fx)
        });

        let flush_first = self.flushes.flushes_first();
        let entries = ready.take_entries();
        let has_entries = !entries.is_empty();
        if has_entries {
            self.write(entries, now)?;
        }
        // An append without new entries also waits if earlier writes were not flushed before their answer: a repeated
        // append acknowledges these writes.
        let write = (flush_first && (has_entries || self.flushes.is_relaxed())).then_some(self.flushes.written());

        let to_peers = |messages: Vec<raft::eraftpb::Message>| {
            messages.into_iter().filter_map(move |message| RaftAdapter::peer_message(message, flush_first))
        };
        self.confirm_leadership(ready.take_read_states());
        fx.send_now.extend(to_peers(ready.take_messages()));
        let mut messages: Vec<_> = to_peers(ready.take_persisted_messages()).collect();
        let is_vote_flushed = self.hard_states.are_all_flushed();
        fx.send_now.extend(messages.extract_if(.., |message| needs_no_flush(message, is_vote_flushed)));
        let committed = ready.take_committed_entries();
        self.raft.written(ready)?;
        self.note_acknowledgements(&messages);
        self.unflushed.push(UnflushedReady { number, write, hard_state, messages });
        if let (Some(first), Some(last)) = (committed.first(), committed.last()) {
            self.apply(RaftIndex::new(first.index), RaftIndex::new(last.index), fx)?;
        }
        Ok(())
    }

    fn write(&mut self, entries: Vec<Entry>, now: Timestamp) -> Result<(), Ended> {
        let entries = entries
            .into_iter()
            .map(|entry| {
                let index = entry.index;
                raft_log::from_raft(entry).ok_or_else(|| Ended::Panicked(format!("entry {index} is malformed")))
            })
            .collect::<Result<Vec<LogEntry>, Ended>>()?;
        let log = self.raft.log_mut();
        log.append(&entries, now).map_err(Ended::Storage)?;
        self.flushes.wrote();
        if let Leadership::Serving { next_offset, .. } = self.leadership {
            let end_offset = log.end_offset();
            let tp = self.config.tp;
            assert_eq!(end_offset, next_offset, "storage assigned different offsets than the leader reserved for {tp}");
        } else {
            // The bytes of a leader's batches are counted when they are accepted.
            self.flushes.add_bytes(entries.iter().map(|entry| entry.data_bytes() as u64).sum());
        }
        Ok(())
    }

    /// Sets up or clears the leader state if the replica has gained or lost leadership.
    fn follow_leadership(&mut self, fx: &mut Effects<M>) {
        let term = self.raft.is_leader().then(|| self.raft.term());
        if self.leadership.term() == term {
            return;
        }
        self.recent_keys.clear();
        if self.leadership != Leadership::None {
            if !is_injected(Bug::KeepOverlay) {
                self.machine.step_down();
            }
            let error = Error::new(
                ErrorCode::NotLeader,
                "leadership was lost before the write was committed; it may or may not be in the log: look up the \
                 leader and try again",
            )
            .with_partition(self.config.tp.partition);
            self.parked.fail_all(&error, &mut fx.answers);
            self.reads.fail_leaders(&error, &mut fx.answers);
            self.linearizable.fail_all(&error, &mut fx.answers);
            self.archive_waits.fail_all(&error, &mut fx.answers);
        }
        if let Some(term) = term {
            self.guard.elected(term, self.config.replica);
        }
        self.leadership = match term {
            None => Leadership::None,
            Some(term) if is_injected(Bug::ServeBeforeOwnEntry) => {
                let end_offset = self.log().end_offset();
                Leadership::serving(term, end_offset)
            }
            Some(term) => Leadership::Elected { term },
        };
    }
}

/// Returns whether a message of a replica that does not lead may overtake the replica's flushes.
fn needs_no_flush(message: &PeerMessage, is_vote_flushed: bool) -> bool {
    match message.body {
        // These only say that the replica has seen no higher term so far, which no crash can make untrue. If they
        // waited, slow disks would depose the leader. While a read is pending, every heartbeat asks for the second one.
        PeerBody::HeartbeatResponse { .. } => true,
        PeerBody::ReadIndexAnswer { .. } => !is_injected(Bug::HeartbeatWaitsForDisk),
        // A pre-vote promises nothing. But it must not start a new election while the vote in the last one is on its way.
        PeerBody::Vote { pre: true, .. } | PeerBody::VoteResponse { pre: true, .. } => is_vote_flushed,
        _ => false,
    }
}

/// Returns whether the sender of `message` votes with it, for itself or for the receiver.
fn is_vote(message: &PeerMessage) -> bool {
    matches!(message.body, PeerBody::Vote { pre: false, .. } | PeerBody::VoteResponse { pre: false, reject: false, .. })
}

impl From<Panicked> for Ended {
    fn from(Panicked(message): Panicked) -> Self {
        Self::Panicked(message)
    }
}

impl From<StorageError> for Ended {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}
