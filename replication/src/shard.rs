//! [`Shard`]: one thread that runs many replicas, with its queues, thread pools and clocks. The shard performs the
//! flushes, background reads and network sends that its replicas request.
//!
//! Each shard has one thread, which owns its replicas and writes their hard states. In each round the thread takes all
//! messages from the inbox, calls `Replica::step` for every replica that has new events, starts flushes, and sends the
//! answers:
//!
//! ```text
//!  inbox -> events by replica -> step -> hard states: one append and one flush per file
//!                                     -> log flushes: small ones together in the journal, others on a thread pool
//!                                     -> answers to callers
//!                                     -> reads from the disk: on another thread pool, which sends the answers
//! ```
//!
//! A log flush runs on the shard's own thread only if it is the only one, it is small, and recent flushes were fast.
//!
//! Queues, the settings that limit them, and what happens at each limit:
//!
//! - Requests in the inbox: `inbox_requests_max`, then `OVERLOADED`.
//! - Bytes of produce requests in progress: `inbox_bytes_max`, then [`ReplicaHandle::reserve`] waits.
//! - Reads that wait at the end of a log: `parked_reads_max`, then `OVERLOADED`.
//! - Reads that wait for the disk: `disk_reads_max`, then `OVERLOADED`.
//! - Results of the thread pools are limited by the number of jobs: one checkpoint or opening per replica, and one
//!   flush, or up to 64 small ones in the journal.

mod compaction;
mod comparing;
pub(crate) mod config;
mod confirmations;
mod disk_reads;
mod file_watch;
mod flushes;
mod hard_states;
pub(crate) mod journal_queue;
mod lifecycle;
mod offloading;
mod peers;
mod perform;
pub(crate) mod poll_backoff;
mod quiescence;
mod repair;
mod rollbacks;
mod scrub;
mod settings;
mod shutdown;
mod snapshot_serving;
mod snapshot_transfer;
pub(crate) mod state;
mod status;
mod timers;
pub(crate) mod wall_clock;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use flowstone_protocol::{Error, ErrorCode, TopicPartition};
use flowstone_storage::error::names_full_disk;
use flowstone_storage::{DataDir, Disk};
use foldhash::HashMap;
use tokio::sync::watch;

use self::config::{Clock, ShardsConfig};
use self::journal_queue::JournalQueue;
use self::state::compaction::Compacting;
use self::state::comparing::Comparing;
use self::state::file_watch::FileWatch;
use self::state::flushes::LogFlushes;
use self::state::lost_log::LostLog;
use self::state::outbox::Outbox;
use self::state::polling::{POLL_MAX, Polling};
use self::state::quiescence::{HeartbeatSessions, QuiescedState};
use self::state::repair::Repairs;
use self::state::scrub::Scrubbing;
use self::state::slot::{ReplicaSlot, State};
use self::state::timers::Timers;
use self::wall_clock::Times;
use crate::effects::{Answer, Event};
use crate::hard_state_writer::HardStateWriter;
use crate::new_replicas::NewReplicas;
use crate::opening::Lost;
use crate::peer::PeerMessage;
use crate::port::{Message, Port, SlotKey};
use crate::replica::Replica;
use crate::state_machine::Machine;
use crate::transport::PeerTransport;
use crate::workers::Workers;

/// Lower bound on the number of entries that a replica applies between checkpoints, when the shard derives that number
/// by dividing the setting `replay_entries_max` among its replicas. Each checkpoint requires disk flushes, so more
/// frequent checkpoints would cost more than they save in replay after a restart.
const REPLAY_ENTRIES_MIN: u64 = 1_000;
/// Maximum capacity, in messages, that a shard's buffer for inbox messages retains between iterations of the event
/// loop. If a burst has grown the buffer beyond this, the excess memory is freed.
const TAKEN_KEPT: usize = 1_024;

/// State that all shards of a broker share.
#[derive(Clone)]
pub(crate) struct ShardContext {
    pub(crate) config: ShardsConfig,
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) clock: Clock,
    /// Whether the machine crashed since the last clean stop, so that unflushed data may be lost.
    pub(crate) lost_memory: bool,
    pub(crate) workers: Arc<dyn Workers>,
    pub(crate) transport: Arc<dyn PeerTransport>,
    /// Number of reads that wait for the disk, in all shards of the broker.
    pub(crate) disk_reads: Arc<AtomicUsize>,
    /// Feature level of the cluster, which determines the storage formats that may be written.
    pub(crate) feature_level: Arc<AtomicU32>,
    /// Counter that is incremented to wake watchers when the role, term, leader or health of any replica changes.
    pub(crate) changes: Arc<watch::Sender<u64>>,
}

/// One shard: its replicas, its hard-state files and its queues. Runs on one thread.
pub(crate) struct Shard<M: Machine> {
    shared: ShardContext,
    disk: Arc<dyn Disk>,
    hard_state_dir: PathBuf,
    port: Arc<Port<M>>,
    /// Time at which the current event-loop iteration began.
    now: Instant,
    /// Messages taken from the inbox for the current event-loop iteration. Empty between iterations.
    taken: Vec<Message<M>>,
    /// Writers of the shard's hard-state files, keyed by file number. A sorted map keeps the order of writes
    /// deterministic.
    hard_states: BTreeMap<u32, HardStateWriter>,
    slots: Vec<ReplicaSlot<M>>,
    free: Vec<u32>,
    by_partition: HashMap<TopicPartition, u32>,
    lost_logs: HashMap<TopicPartition, LostLog>,
    /// The [`Doubt::revocations`](crate::Doubt::revocations) that the shard has acted on.
    revocations: u64,
    new_replicas: Arc<NewReplicas<M>>,
    touched: Vec<u32>,
    flushes: LogFlushes,
    journal: Arc<JournalQueue<M>>,
    polling: Polling,
    answers: Vec<Answer<M>>,
    outbox: Outbox,
    /// Scratch buffer for Raft heartbeat messages, kept to avoid allocations. Empty when not in use.
    heartbeats: Vec<PeerMessage>,
    /// The shard's logical clock, in ticks. The replicas' timers (in the field `wakes`) are measured on this clock.
    ticks: u64,
    wakes: Vec<u64>,
    /// Cached Raft state of each quiesced (idle) replica, and `None` for every other replica. Uses the same indexes as
    /// `slots`, the shard's table of replicas.
    quiet: Vec<Option<QuiescedState>>,
    sessions: HeartbeatSessions,
    /// Replicas that are receiving a snapshot, as indexes into `slots`, the shard's table of replicas.
    pulls: Vec<u32>,
    scrubbing: Scrubbing,
    comparing: Comparing,
    file_watch: FileWatch,
    repairs: Repairs,
    compacting: Compacting,
    timers: Timers,
    stopping: Option<mpsc::Sender<bool>>,
    /// Whether any log failed to close cleanly. If so, the shutdown is not recorded as clean.
    unclean: bool,
}

impl<M: Machine> std::fmt::Debug for Shard<M> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("slots", &self.slots).finish_non_exhaustive()
    }
}

impl<M: Machine> Shard<M> {
    /// Creates a shard without replicas.
    pub(crate) fn new(
        shared: ShardContext,
        port: Arc<Port<M>>,
        journal: Arc<JournalQueue<M>>,
        hard_states: BTreeMap<u32, HardStateWriter>,
        sessions: HeartbeatSessions,
    ) -> Self {
        let now = shared.workers.now();
        Self {
            scrubbing: Scrubbing::new(&shared.config, now),
            comparing: Comparing::new(&shared.config, now),
            file_watch: FileWatch::new(&shared.config, now),
            compacting: Compacting::new(&shared.config, now),
            timers: Timers::new(&shared.config),
            disk: Arc::clone(shared.data_dir.disk()),
            hard_state_dir: shared.data_dir.hard_state_dir(),
            new_replicas: NewReplicas::new(&shared.data_dir, shared.config.created_together_min, &shared.workers),
            shared,
            port,
            now,
            taken: Vec::new(),
            hard_states,
            slots: Vec::new(),
            free: Vec::new(),
            by_partition: HashMap::default(),
            lost_logs: HashMap::default(),
            revocations: 0,
            touched: Vec::new(),
            flushes: LogFlushes::default(),
            journal,
            polling: Polling::default(),
            answers: Vec::new(),
            outbox: Outbox::default(),
            heartbeats: Vec::new(),
            ticks: 0,
            wakes: Vec::new(),
            quiet: Vec::new(),
            sessions,
            pulls: Vec::new(),
            repairs: Repairs::default(),
            stopping: None,
            unclean: false,
        }
    }

    /// Runs the shard's event loop until the shard is stopped.
    pub(crate) fn run(mut self) {
        loop {
            let deadline = self.next_deadline();
            let polls = self.shared.config.busy_poll
                && self.port.inbox.is_empty()
                && self.polling.is_due(self.flushes.in_flight > 0);
            let is_in_time = polls && self.port.inbox.poll(POLL_MAX);
            self.port.inbox.take(&mut self.taken, deadline);
            if polls {
                // A consumer's read follows nearly every write, however slow the writer is. So it does not count.
                let is_read =
                    |message: &Message<M>| matches!(message, Message::Event { event: Event::Read { .. }, .. });
                self.polling.polled(is_in_time && !self.taken.iter().all(is_read));
            }
            if self.round(self.shared.workers.now()) {
                return;
            }
        }
    }

    /// Runs one event-loop iteration with the messages in the inbox. Returns whether the shard has stopped.
    pub(crate) fn round_at(&mut self, now: Instant) -> bool {
        self.port.inbox.take_waiting(&mut self.taken);
        self.round(now)
    }

    /// Returns the running replicas.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = &Replica<M>> {
        self.slots.iter().filter_map(|slot| match &slot.state {
            State::Running(replica) => Some(&**replica),
            _ => None,
        })
    }

    /// Runs one event-loop iteration: handles the messages taken from the inbox, and all due timers. Returns whether
    /// the shard has stopped.
    fn round(&mut self, now: Instant) -> bool {
        self.now = now;
        self.reopen_those_revoked();
        let mut taken = std::mem::take(&mut self.taken);
        for message in taken.drain(..) {
            self.take(message);
        }
        taken.shrink_to(TAKEN_KEPT);
        self.taken = taken;
        self.on_time(now);
        self.settle(now);
        if self.settle_confirmations() {
            self.settle(now);
        }
        self.submit_flushes();
        self.stopping.is_some() && self.try_finish()
    }

    fn take(&mut self, message: Message<M>) {
        match message {
            Message::Event { slot, event } => self.on_request(slot, event),
            Message::Open { spec, machine, opened } => self.on_open(*spec, machine, opened),
            Message::Close { tp, delete_files, closed } => self.on_close(tp, delete_files, closed),
            Message::Forget { tp, replica } => self.hard_states_of(tp).forget(replica),
            Message::Opened { slot, outcome } => self.on_opened(slot, outcome),
            Message::Flushed { slot, done, took } => self.on_flushed(slot, done, took),
            Message::Journaled { done, refused, took } => self.on_journaled(done, refused, took),
            Message::CheckpointWritten { slot, done } => self.report(slot, Event::CheckpointWritten(done)),
            Message::Removed { slot } => self.on_removed(slot),
            Message::HardStatesFlushed { file, done } => self.on_hard_states_flushed(file, done),
            Message::LogClosed { slot, says, is_clean } => self.on_log_closed(slot, says, is_clean),
            Message::Peers { from, messages, bytes } => self.on_peers(from, messages, bytes),
            Message::Unreachable { broker } => self.on_unreachable(broker),
            Message::PeerGone { broker } => self.on_peer_gone(broker),
            Message::ServePull { request, reply } => self.on_serve_pull(request, reply),
            Message::ReadOffsets { slot, offsets, max_bytes, reply } => {
                self.on_read_offsets(slot, offsets, max_bytes, reply)
            }
            Message::Survey { slot, reply } => reply.send(self.survey_job(slot)),
            Message::AllowOffloading(time) => self.timers.offload_until = self.now.checked_add(time),
            Message::KeepLocal(kept) => self.timers.kept_local = kept,
            Message::SetPeers { slot, peers } => self.on_set_peers(slot, peers),
            Message::Looked(looked) => self.on_looked(looked),
            Message::Corrupt { slot, offset } => self.on_corrupt(slot, offset),
            Message::Pulled { slot, number, answer } => self.on_transfer_answer(slot, number, answer),
            Message::Installed { slot, installed } => self.on_installed(slot, installed),
            Message::Scrubbed { slot, scrubbed, by_read } => self.on_scrubbed(slot, scrubbed, by_read),
            Message::Compared { turn, stage } => self.on_compared(turn, stage),
            Message::Compacted { slot, compaction, stepped } => self.on_compacted(slot, compaction, stepped),
            Message::Repaired { slot, number, outcome } => self.on_repaired(slot, number, outcome),
            Message::Fetched { slot, fetched } => self.report(slot, Event::Fetched(fetched)),
            Message::Counted { slot, counted } => self.report(slot, Event::Counted(counted)),
            Message::Noted { slot, relaxed } => self.on_noted(slot, relaxed),
            Message::SoftStates { reply } => {
                self.stop_those_gone_back();
                reply.send(self.soft_states());
            }
            Message::Shutdown { done } => self.on_shutdown(done),
        }
    }

    fn on_request(&mut self, key: SlotKey, event: Event<M>) {
        if let Event::Produce(produce) = &event {
            self.polling.note_write(produce.batch.len());
        }
        if let Event::Reconfigure(change) = &event
            && let Some(slot) = self.slots.get_mut(key.index as usize).filter(|slot| slot.life == key.life)
        {
            // Stored in every state, as the next opening uses these settings.
            slot.spec.log = change.log.clone();
            slot.spec.retention = change.retention;
            slot.spec.flush = change.flush;
            slot.spec.max_message_bytes = change.max_message_bytes;
            self.reconfigure(key.index);
            return;
        }
        if let Some(slot) = self.slots.get(key.index as usize).filter(|slot| slot.life == key.life)
            && matches!(slot.state, State::Pulling { .. })
            && let Event::Group { reply } = event
        {
            let result = Ok(self.transfer_status(key.index));
            self.answers.push(Answer::Group { reply, result });
            return;
        }
        let partition = self.slots.get(key.index as usize).map(|slot| slot.spec.tp.partition);
        let refusal = if self.stopping.is_some() {
            Error::shutting_down()
        } else {
            match self.slots.get_mut(key.index as usize).filter(|slot| slot.life == key.life) {
                None => gone(),
                Some(slot) if slot.closing.is_some() => gone(),
                Some(slot) => match &slot.state {
                    State::Running(_) => {
                        if let Event::ReadIndex { reply } = event {
                            return self.on_read_index(key, reply);
                        }
                        slot.events.push(event);
                        self.touch(key.index);
                        return;
                    }
                    State::Opening => {
                        Error::new(ErrorCode::LeaderNotReady, "the partition is being opened; try again in a moment")
                    }
                    State::Failed { message, .. } | State::Mending { message, .. } => Error::new(
                        if names_full_disk(message) { ErrorCode::DiskFull } else { ErrorCode::StorageFailed },
                        format!("the replica failed and is being reopened: {message}"),
                    ),
                    State::Quarantined { message } | State::Lost(Lost { message, .. }) => {
                        Error::new(ErrorCode::Quarantined, message.clone())
                    }
                    State::Pulling { .. } => Error::new(
                        ErrorCode::NotLeader,
                        "this replica is being copied from other replicas; look up the leader and try again",
                    ),
                    State::Free | State::Ending => gone(),
                },
            }
        };
        let refusal = match partition {
            Some(partition) => refusal.with_partition(partition),
            None => refusal,
        };
        self.answers.extend(event.refused(refusal));
    }

    /// Handles completion of a replica's background job.
    fn report(&mut self, key: SlotKey, event: Event<M>) {
        let slot = &mut self.slots[key.index as usize];
        assert_eq!(slot.life, key.life, "a slot is not reused while a job of its replica is in flight");
        slot.jobs -= 1;
        if matches!(slot.state, State::Running(_)) {
            slot.events.push(event);
            self.touch(key.index);
        } else {
            // A closing or a snapshot transfer may have waited for this job.
            self.close_if_idle(key.index);
            self.drive_transfer(key.index);
        }
    }

    fn touch(&mut self, index: u32) {
        self.apply_skipped_heartbeats(index);
        let slot = &mut self.slots[index as usize];
        if !slot.touched {
            slot.touched = true;
            self.touched.push(index);
        }
    }

    fn key(&self, index: u32) -> SlotKey {
        SlotKey { index, life: self.slots[index as usize].life }
    }

    /// Calls `Replica::step` for each replica that has pending events, and writes the resulting hard states. Repeats
    /// this until no replica has events.
    fn settle(&mut self, now: Instant) {
        loop {
            self.step_touched();
            self.write_hard_states(now);
            if self.touched.is_empty() {
                return;
            }
        }
    }

    fn step_touched(&mut self) {
        if self.touched.is_empty() {
            return;
        }
        let times = self.times();
        let mut touched = std::mem::take(&mut self.touched);
        let mut has_promised = false;
        for index in touched.drain(..) {
            has_promised |= self.step(index, times);
        }
        // The steps have only queued their messages and answers.
        if has_promised {
            self.shared.data_dir.note_promises();
        }
        if self.touched.is_empty() {
            self.touched = touched;
        }
    }

    fn times(&self) -> Times {
        self.shared.config.agreed_clock.read(self.now, (self.shared.clock)())
    }

    /// Returns whether the replica may now acknowledge further entries, or send a vote.
    fn step(&mut self, index: u32, times: Times) -> bool {
        let slot = &mut self.slots[index as usize];
        slot.touched = false;
        if !matches!(slot.state, State::Running(_)) {
            self.close_if_idle(index);
            return false;
        }
        let closing = slot.closing.is_some();
        self.pass_ticks(index);
        let offloading = self.offloading(index);
        let slot = &mut self.slots[index as usize];
        let State::Running(replica) = &mut slot.state else { return false };
        let mut events = std::mem::take(&mut slot.events);
        let share = self.shared.config.replay_entries_max / self.by_partition.len().max(1) as u64;
        replica.checkpoint_after(share.max(REPLAY_ENTRIES_MIN).min(self.shared.config.checkpoint_entries));
        replica.set_feature_level(self.shared.feature_level.load(Ordering::Relaxed));
        rollbacks::pass_doubt(&self.shared.config.doubt, &slot.places, slot.spec.replica, replica);
        replica.set_expiry(times.expiry);
        replica.set_offloading(offloading);
        replica.set_watched(slot.status.new_records.are_awaited());
        let persisted = replica.persisted();
        let has_new_hard_state = events.iter().any(|event| matches!(event, Event::HardStateFlushed(_)));
        let fx = replica.step(events.drain(..), times.stamp);
        let has_promised = has_new_hard_state || replica.persisted() != persisted;
        self.port.counters.steps.fetch_add(1, Ordering::Relaxed);
        slot.events = events;
        self.perform(index, fx);
        if closing {
            self.close_if_idle(index);
        }
        has_promised
    }

    fn send_answers(&mut self) {
        for answer in self.answers.drain(..) {
            answer.send();
        }
    }

    fn event(&mut self, index: u32, event: Event<M>) {
        let slot = &mut self.slots[index as usize];
        if matches!(slot.state, State::Running(_)) && slot.closing.is_none() {
            slot.events.push(event);
            self.touch(index);
        }
    }
}

fn gone() -> Error {
    Error::new(ErrorCode::NotLeader, "this broker no longer has the partition; look up the leader and try again")
}
