//! [`Shell`]: a test harness that runs one replica without threads. The test decides when each action that the replica
//! requests, such as a flush, is performed.

// The benchmarks include this file too, and use only a part of it.
#![allow(dead_code, missing_docs, unreachable_pub)]

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::control::ControlFormat;
use flowstone_protocol::{BatchHeader, Error, Offset, PartitionId, ReplicaId, Timestamp, TopicId, TopicPartition};
use flowstone_replication::effects::{CountOrder, Fetched, FlushOrder, HardStateNumber, SnapshotRequest};
use flowstone_replication::{
    Acks, Effects, Ended, Event, FlushMode, LogConfig, Machine, Membership, PeerMessage, Permit, Produce, Produced,
    ReadAnswer, ReadRequest, Replica, ReplicaConfig, Reply, RetentionConfig, Role, ShardsConfig,
};
use flowstone_storage::checkpoint::CREATION_INDEX;
use flowstone_storage::{CheckpointJob, Disk, HardState, Log, RangeTicket, ReadError, RealDisk, ReplicaIdentity};
use tokio::sync::oneshot;

pub type Answer<T> = oneshot::Receiver<Result<T, Error>>;

pub const TP: TopicPartition = TopicPartition::new(TopicId::new(7), PartitionId::new(3));

pub fn config(replica: u64) -> ReplicaConfig {
    ReplicaConfig {
        tp: TP,
        replica: ReplicaId::new(replica),
        flush: FlushMode::Quorum,
        retention: RetentionConfig::default(),
        internal: false,
        max_message_bytes: 1 << 20,
        checkpoint_bytes: 1 << 20,
        checkpoint_entries: 1_000,
        parked_reads_max: 100,
        seed: 1,
        snapshot_after_bytes: 1 << 40,
        campaigns_first: false,
    }
}

/// Returns the settings of shards whose logs are flushed by themselves. The tests damage, delay and count the writes
/// to these files.
pub fn without_journal() -> ShardsConfig {
    let mut config = ShardsConfig::default();
    config.journal.bytes_max = 0;
    config
}

/// Waits for an answer. Fails if the request is dropped without one.
pub fn wait<T>(answer: oneshot::Receiver<T>) -> T {
    answer.blocking_recv().expect("every request is answered")
}

/// Waits until `condition` returns true. The test runner limits the time.
pub fn until(condition: impl Fn() -> bool) {
    while !condition() {
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
}

/// Calls `send` with a new reply handle, which `send` should attach to a request. Returns the channel on which the
/// answer will arrive.
pub fn ask<T>(send: impl FnOnce(Reply<T>)) -> oneshot::Receiver<T> {
    let (sender, answer) = oneshot::channel();
    send(Reply::from(sender));
    answer
}

/// Creates the directory `dir` for a new replica with the id `replica`. `voters` are the voters of its Raft group.
pub fn create(disk: &Arc<dyn Disk>, dir: &Path, replica: u64, voters: &[u64]) {
    let identity = ReplicaIdentity {
        replica: ReplicaId::new(replica),
        topic_partition: TP,
        feature_level: 6,
        control_format: ControlFormat::WithOffset,
    };
    let membership = Membership::of_voters(voters.iter().copied().map(ReplicaId::new).collect());
    Log::create(disk, dir, identity, membership.encode()).expect("a new replica is made");
}

/// A directory with a replica that is its Raft group's only voter.
pub struct Place<M> {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    machine: PhantomData<M>,
    _temporary: tempfile::TempDir,
}

impl<M: Machine + Default> Place<M> {
    pub fn new() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::with_process_limit());
        let dir = temporary.path().join("replica");
        create(&disk, &dir, 1, &[1]);
        Self { disk, dir, machine: PhantomData, _temporary: temporary }
    }

    pub fn open(&self) -> Shell<M> {
        Shell::open(&self.disk, &self.dir, LogConfig::default(), None, M::default(), config(1)).unwrap()
    }

    pub fn leader(&self) -> Shell<M> {
        let mut shell = self.open();
        shell.step([Event::Campaign]);
        assert_eq!(shell.replica.status().role, Role::Leader);
        shell
    }
}

/// Test harness for one replica. The harness holds the replica's pending flushes, messages and other effects.
pub struct Shell<M: Machine> {
    pub replica: Replica<M>,
    pub now: Timestamp,
    /// Log flush that the replica has requested and that has not run yet.
    pub flush: Option<FlushOrder>,
    pub checkpoint: Option<CheckpointJob>,
    pub hard_state_waiting: Option<(HardStateNumber, HardState)>,
    /// Last flushed hard state of the replica.
    pub hard_state: Option<HardState>,
    pub sent: Vec<PeerMessage>,
    pub ended: Option<Ended>,
    /// Log entries that the test harness has read for sending to followers, but has not yet handed to the replica under
    /// test.
    pub fetched: Vec<Fetched>,
    pub offered: Option<SnapshotRequest>,
    pub count: Option<CountOrder>,
    /// Whether the harness delays the replica's log flushes until the test runs them. If false, flushes run at once.
    /// `holds_hard_states` and `holds_checkpoints` delay hard-state writes and checkpoints in the same way.
    pub holds_flushes: bool,
    pub holds_hard_states: bool,
    pub holds_checkpoints: bool,
}

impl<M: Machine> Shell<M> {
    pub fn open(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        log: LogConfig,
        hard_state: Option<HardState>,
        machine: M,
        config: ReplicaConfig,
    ) -> Result<Self, String> {
        let now = Timestamp::new(1_000_000);
        let flushed = hard_state.map_or(CREATION_INDEX, |state| state.flushed);
        let log = Log::open(Arc::clone(disk), dir, log, flushed, now).map_err(|error| error.to_string())?;
        let replica = Replica::open(log, hard_state, machine, config).map_err(|error| error.to_string())?;
        Ok(Self {
            replica,
            now,
            flush: None,
            checkpoint: None,
            hard_state_waiting: None,
            hard_state,
            sent: Vec::new(),
            ended: None,
            fetched: Vec::new(),
            offered: None,
            count: None,
            holds_flushes: false,
            holds_hard_states: false,
            holds_checkpoints: false,
        })
    }

    /// Passes `events` to `Replica::step` and performs the actions that the replica requests, except those that the
    /// test delays. Repeats until nothing is left to do.
    pub fn step(&mut self, events: impl IntoIterator<Item = Event<M>>) {
        let effects = self.replica.step(events, self.now);
        self.perform(effects);
        self.work();
    }

    /// Performs the pending actions that the replica has requested, such as flushes, except those that the test delays.
    pub fn work(&mut self) {
        loop {
            let event = if let Some(fetched) = self.fetched.pop() {
                Some(Event::Fetched(fetched))
            } else if let Some(order) = self.count.take() {
                Some(Event::Counted(order.run()))
            } else if !self.holds_hard_states && self.hard_state_waiting.is_some() {
                self.run_hard_state()
            } else if !self.holds_flushes && self.flush.is_some() {
                self.run_flush()
            } else if !self.holds_checkpoints && self.checkpoint.is_some() {
                self.run_checkpoint()
            } else {
                return;
            };
            let Some(event) = event else { return };
            let effects = self.replica.step([event], self.now);
            self.perform(effects);
        }
    }

    pub fn run_flush(&mut self) -> Option<Event<M>> {
        self.flush.take().map(|order| Event::Flushed(order.job.run()))
    }

    pub fn run_hard_state(&mut self) -> Option<Event<M>> {
        self.hard_state_waiting.take().map(|(number, state)| {
            self.hard_state = Some(state);
            Event::HardStateFlushed(number)
        })
    }

    pub fn run_checkpoint(&mut self) -> Option<Event<M>> {
        self.checkpoint.take().map(|job| Event::CheckpointWritten(job.run()))
    }

    pub fn perform(&mut self, effects: Effects<M>) {
        let Effects {
            send_now,
            send_flushed,
            hard_state,
            flushed,
            flush,
            checkpoint,
            answers,
            tickets,
            lookups,
            fetches,
            count,
            offered,
            is_disk_slow: _,
            has_new_members: _,
            ended,
        } = effects;
        self.sent.extend(send_now);
        self.sent.extend(send_flushed);
        if hard_state.is_some() {
            self.hard_state_waiting = hard_state;
        }
        if let Some(state) = flushed {
            self.hard_state = Some(state);
        }
        if let Some(order) = flush {
            assert!(self.flush.is_none(), "one flush at a time");
            self.flush = Some(order);
        }
        if let Some(job) = checkpoint {
            assert!(self.checkpoint.is_none(), "one checkpoint at a time");
            self.checkpoint = Some(job);
        }
        for answer in answers {
            answer.send();
        }
        for order in tickets {
            let (reply, answer) = order.run();
            reply.send(answer.map_err(|error| Error::new(flowstone_protocol::ErrorCode::Internal, error.to_string())));
        }
        for order in fetches {
            let ticket = self.replica.log().range(order.first, order.last, order.max_bytes as usize);
            let entries = ticket.map_err(ReadError::from).and_then(RangeTicket::run_entries);
            self.fetched.push(order.done(entries));
        }
        if count.is_some() {
            self.count = count;
        }
        if offered.is_some() {
            self.offered = offered;
        }
        for order in lookups {
            order.run();
        }
        if ended.is_some() {
            self.ended = ended;
        }
    }

    pub fn produce(&mut self, (batch, header): (Bytes, BatchHeader), acks: Acks) -> Answer<Produced> {
        let (event, answer) = produce((batch, header), acks);
        self.step([event]);
        answer
    }

    pub fn read(&mut self, from: i64) -> Answer<ReadAnswer> {
        let (reply, answer) = reply();
        let request = ReadRequest { wait: true, ..ReadRequest::new(Offset::new(from), 1 << 20) };
        self.step([Event::Read { request, reply }]);
        answer
    }
}

pub fn produce<M: Machine>((batch, header): (Bytes, BatchHeader), acks: Acks) -> (Event<M>, Answer<Produced>) {
    let (reply, answer) = reply();
    (
        Event::Produce(Produce {
            batch,
            header,
            number: None,
            keys: None,
            passes_holds: false,
            acks,
            permit: Permit::unbounded(),
            reply,
        }),
        answer,
    )
}

pub fn reply<T>() -> (Reply<Result<T, Error>>, Answer<T>) {
    let (sender, answer) = oneshot::channel();
    (Reply::from(sender), answer)
}

/// Returns the replica's response to a request, without waiting. Panics if the response has not arrived.
#[track_caller]
pub fn answered<T>(mut answer: Answer<T>) -> Result<T, Error> {
    answer.try_recv().expect("it is answered")
}

/// Asserts that the replica has not answered a request yet. Returns `answer`, the channel on which the answer will
/// arrive.
#[track_caller]
pub fn unanswered<T: std::fmt::Debug>(mut answer: Answer<T>) -> Answer<T> {
    assert!(matches!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty)), "it must not be answered yet");
    answer
}
