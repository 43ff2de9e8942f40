//! Tests with the shards of three brokers, with threads, real disks and a network in memory. They cover failover,
//! membership changes, catching up, starting without data, and recovery after the loss of a majority.

mod archive;
mod damage;
mod learners;

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::{
    BatchHeader, BrokerId, Compression, ControlFormat, DirectoryId, Error, ErrorCode, Offset, PartitionId,
    ProducerEpoch, ProducerId, RecordBatchBuilder, ReplicaId, Sequence, Timestamp, TopicId, TopicPartition,
};
use flowstone_replication::membership_plan::{PlanStep, Target};
use flowstone_replication::{
    Acks, FlushMode, GroupMessage, GroupStatus, Health, LogConfig, Membership, MembershipChange, OffsetQuery, PeerBody,
    PeerTransport, Permit, PullAnswer, PullRequest, PullWhat, ReadAnswer, ReadRequest, Reconfigure, ReplicaHandle,
    ReplicaSpec, ReplicaStatus, Reply, RetentionConfig, Role, ShardMetrics, Shards, ShardsConfig, Start, TrimTo,
    system_clock,
};
use flowstone_storage::{Checkpoint, CompactionConfig, DataDir, Disk, HardStateFile, Log, RealDisk, ReplicaIdentity};
use tokio::sync::oneshot;

use crate::ledger::{Ledger, batch};
use crate::shell::{self, wait, without_journal};

const TP: TopicPartition = TopicPartition::new(TopicId::new(5), PartitionId::new(0));
/// Maximum time that a test waits. All waits end much sooner, except on an overloaded machine.
const PATIENCE: Duration = Duration::from_secs(90);

/// The network between the brokers, with its simulated faults.
#[derive(Debug, Default)]
struct Network {
    brokers: Mutex<HashMap<BrokerId, Weak<Shards<Ledger>>>>,
    cut: Mutex<HashSet<BrokerId>>,
    /// Number of upcoming snapshot chunks that arrive with a flipped bit.
    corrupted: AtomicU32,
    /// Delay of each snapshot chunk, in milliseconds.
    transfer_delay_ms: AtomicU64,
    /// Number of snapshot chunks that brokers will still serve. After that they refuse requests, as if they did not
    /// know that the requested entries are committed. `None` for no limit.
    ranges_left: Mutex<Option<u32>>,
    /// Whether followers get only heartbeats and no entries.
    without_appends: AtomicBool,
    /// All requests so far to copy data from another replica. Each entry holds the requesting broker, the broker that
    /// was asked, and what was requested.
    pulls: Mutex<Vec<(BrokerId, BrokerId, PullWhat)>>,
}

impl Network {
    fn reach(&self, from: BrokerId, to: BrokerId) -> Option<Arc<Shards<Ledger>>> {
        let cut = self.cut.lock().unwrap();
        if cut.contains(&from) || cut.contains(&to) {
            return None;
        }
        self.brokers.lock().unwrap().get(&to)?.upgrade()
    }
}

#[derive(Debug)]
struct Link {
    network: Arc<Network>,
    own: BrokerId,
}

impl PeerTransport for Link {
    fn send(&self, to: BrokerId, mut messages: Vec<GroupMessage>) {
        if self.network.without_appends.load(Ordering::Relaxed) {
            messages.retain(|it| !matches!(it.message.body, PeerBody::Append { .. }));
        }
        if let Some(shards) = self.network.reach(self.own, to) {
            shards.deliver(self.own, messages);
        }
    }

    fn pull(&self, from: BrokerId, request: PullRequest, reply: Reply<Result<PullAnswer, Error>>) {
        self.network.pulls.lock().unwrap().push((self.own, from, request.what));
        let corrupts = matches!(request.what, PullWhat::Batches { .. })
            && self
                .network
                .corrupted
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
                .is_ok();
        let reply =
            if corrupts { Reply::new(move |answer: Result<_, _>| reply.send(answer.map(corrupted))) } else { reply };
        let takes = Duration::from_millis(self.network.transfer_delay_ms.load(Ordering::Relaxed));
        let reply = if takes.is_zero() {
            reply
        } else {
            Reply::new(move |answer| {
                std::thread::spawn(move || {
                    std::thread::sleep(takes);
                    reply.send(answer);
                });
            })
        };
        if request.what != PullWhat::Checkpoint
            && let Some(left) = self.network.ranges_left.lock().unwrap().as_mut()
        {
            match left.checked_sub(1) {
                Some(less) => *left = less,
                None => {
                    return reply.send(Err(Error::new(ErrorCode::NotLeader, "it is not known to be committed here")));
                }
            }
        }
        match self.network.reach(self.own, from) {
            Some(shards) => shards.serve_pull(request, reply),
            None => reply.send(Err(Error::new(ErrorCode::TimedOut, "not reached"))),
        }
    }
}

fn corrupted(answer: PullAnswer) -> PullAnswer {
    match answer {
        PullAnswer::Batches { bytes, next, commit } => {
            let mut bytes = bytes.to_vec();
            *bytes.last_mut().unwrap() ^= 1;
            PullAnswer::Batches { bytes: bytes.into(), next, commit }
        }
        answer => answer,
    }
}

struct Broker {
    id: BrokerId,
    shards: Arc<Shards<Ledger>>,
    data_dir: Arc<DataDir>,
    handle: Option<ReplicaHandle<Ledger>>,
}

struct Cluster {
    network: Arc<Network>,
    brokers: Vec<Option<Broker>>,
    folders: Vec<tempfile::TempDir>,
    config: ShardsConfig,
    log: LogConfig,
    flush: FlushMode,
    /// See [`Ledger::gap_error`].
    gap_error: Option<ErrorCode>,
    next_sequence: i32,
}

fn ask<T>(send: impl FnOnce(Reply<T>)) -> T {
    wait(shell::ask(send))
}

#[track_caller]
fn until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    until_or(what, String::new, look)
}

#[track_caller]
fn until_or<T>(what: &str, tell: impl Fn() -> String, mut look: impl FnMut() -> Option<T>) -> T {
    let began = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(began.elapsed() < PATIENCE, "timed out waiting until {what}\n{}", tell());
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn broker_id(at: usize) -> BrokerId {
    BrokerId::new(at as i32 + 1)
}

fn replica_id(id: u64) -> ReplicaId {
    ReplicaId::new(id)
}

/// Returns the initial voters and their brokers: replica 11 on the first broker, 12 on the second and 13 on the third.
fn initial_voters() -> Vec<(ReplicaId, BrokerId)> {
    (0..3).map(|at| (replica_id(11 + at as u64), broker_id(at))).collect()
}

impl Cluster {
    fn new(config: ShardsConfig, log: LogConfig) -> Self {
        let mut cluster = Self {
            network: Arc::default(),
            brokers: Vec::new(),
            folders: Vec::new(),
            config,
            log,
            flush: FlushMode::Quorum,
            gap_error: None,
            next_sequence: 0,
        };
        for at in 0..3 {
            cluster.folders.push(tempfile::tempdir().unwrap());
            cluster.brokers.push(None);
            cluster.start(at);
        }
        cluster
    }

    /// Starts a cluster with one partition, which has a replica on each broker.
    fn bootstrapped(config: ShardsConfig, log: LogConfig) -> Self {
        let mut cluster = Self::new(config, log);
        cluster.open_initial_voters();
        cluster
    }

    fn open_initial_voters(&mut self) {
        for at in 0..3 {
            self.open_initial_voter(at);
        }
    }

    fn open_initial_voter(&mut self, at: usize) {
        let voters = initial_voters().into_iter().map(|(replica, _)| replica).collect();
        self.open(at, 11 + at as u64, Start::FirstVoter { voters }, &initial_voters());
    }

    fn start(&mut self, at: usize) {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk::with_process_limit());
        let path = self.folders[at].path();
        let data_dir = Arc::new(DataDir::open_or_create(disk, path, DirectoryId::new(at as u128 + 1), 4).unwrap());
        let own = broker_id(at);
        let link = Arc::new(Link { network: Arc::clone(&self.network), own });
        let config = ShardsConfig { seed: at as u64, ..self.config.clone() };
        let shards = Arc::new(Shards::start(config, Arc::clone(&data_dir), system_clock(), link).unwrap());
        self.network.brokers.lock().unwrap().insert(own, Arc::downgrade(&shards));
        self.brokers[at] = Some(Broker { id: own, shards, data_dir, handle: None });
    }

    fn open(&mut self, at: usize, replica: u64, start: Start, peers: &[(ReplicaId, BrokerId)]) {
        let broker = self.brokers[at].as_mut().unwrap();
        let spec = ReplicaSpec {
            tp: TP,
            replica: replica_id(replica),
            dir: broker.data_dir.replica_dir(TP).into(),
            log: self.log.clone(),
            flush: self.flush,
            retention: RetentionConfig::default(),
            internal: false,
            control_format: ControlFormat::WithOffset,
            max_message_bytes: 1 << 20,
            peers: peers.into(),
            start,
        };
        let mut machine = Ledger::default();
        machine.gap_error = self.gap_error;
        let handle = ask(|opened| broker.shards.open(spec, machine, opened)).unwrap();
        broker.handle = Some(handle);
    }

    /// Kills a broker. If `hint` is set, the other brokers learn that their connections to it broke.
    fn kill(&mut self, at: usize, hint: bool) {
        let broker = self.brokers[at].take().unwrap();
        self.network.cut.lock().unwrap().insert(broker.id);
        let id = broker.id;
        let folder = Arc::downgrade(&broker.data_dir);
        drop(broker);
        // The data directory stays in use while a message is being delivered to the broker.
        until("its folder is free", || (folder.strong_count() == 0).then_some(()));
        if hint {
            for other in self.brokers.iter().flatten() {
                other.shards.peer_gone(id);
            }
        }
    }

    fn restart(&mut self, at: usize) {
        self.start(at);
        self.network.cut.lock().unwrap().remove(&broker_id(at));
    }

    fn handle(&self, at: usize) -> &ReplicaHandle<Ledger> {
        self.brokers[at].as_ref().unwrap().handle.as_ref().unwrap()
    }

    fn status(&self, at: usize) -> ReplicaStatus {
        self.handle(at).status()
    }

    fn metrics(&self, at: usize) -> ShardMetrics {
        self.brokers[at].as_ref().unwrap().shards.metrics().remove(0)
    }

    /// Waits until a replica is the leader and answers requests. Returns the index of that replica's broker.
    #[track_caller]
    fn leader(&self) -> usize {
        until("there is a leader", || {
            let cut = self.network.cut.lock().unwrap().clone();
            let there = (0..3).filter(|&at| {
                self.brokers[at].as_ref().is_some_and(|broker| broker.handle.is_some() && !cut.contains(&broker.id))
            });
            there.filter(|&at| self.status(at).is_ready()).max_by_key(|&at| self.status(at).term)
        })
    }

    /// Makes the initial voter on broker `at` the leader. Retries until it leads, because a leadership transfer may
    /// fail or time out.
    #[track_caller]
    fn lead(&self, at: usize) {
        until("it leads", || {
            let leader = self.leader();
            if leader != at {
                drop(ask(|reply| self.handle(leader).transfer_leader(Some(replica_id(11 + at as u64)), reply)));
            }
            (leader == at).then_some(())
        });
    }

    /// Writes one batch to the leader. Returns its offset.
    #[track_caller]
    fn write(&mut self) -> Offset {
        self.write_many(1)[0]
    }

    #[track_caller]
    fn write_many(&mut self, count: usize) -> Vec<Offset> {
        self.write_many_of(count, 900)
    }

    #[track_caller]
    fn write_many_of(&mut self, count: usize, bytes: usize) -> Vec<Offset> {
        let first = self.next_sequence;
        self.next_sequence += count as i32;
        let batches: Vec<_> = (first..self.next_sequence).map(|sequence| batch(1, sequence, 1, bytes)).collect();
        self.write_all(&batches)
    }

    /// Sends all batches to the leader at once. Returns their offsets. If the leader changes meanwhile, all batches are
    /// sent again in the same order. Their sequence numbers identify those that are already stored.
    #[track_caller]
    fn write_all(&self, batches: &[(Bytes, BatchHeader)]) -> Vec<Offset> {
        until("all writes are accepted", || {
            let leader = self.handle(self.leader()).clone();
            let produce = |(bytes, header): &(Bytes, BatchHeader)| {
                shell::ask(|reply| leader.produce(bytes.clone(), *header, Acks::Quorum, Permit::unbounded(), reply))
            };
            let answers: Vec<_> = batches.iter().map(produce).collect();
            let taken = answers.into_iter().map(|answer| wait(answer).map(|produced| produced.base_offset));
            match taken.collect::<Result<_, Error>>() {
                Ok(offsets) => Some(offsets),
                Err(error) => {
                    assert!(error.is_retriable(), "{error}");
                    None
                }
            }
        })
    }

    fn read(&self, at: usize, request: ReadRequest) -> Result<ReadAnswer, Error> {
        ask(|reply| self.handle(at).read(request, reply))
    }

    fn group(&self, at: usize) -> GroupStatus {
        ask(|reply| self.handle(at).group(reply)).unwrap()
    }

    /// Waits until the replicas on the brokers in `which` have the same high watermark and log end offset as the
    /// leader.
    #[track_caller]
    fn until_equal(&self, which: &[usize]) {
        until_or(
            "all replicas are equal",
            || which.iter().map(|&at| format!("{:?}\n{:?}\n", self.status(at), self.group(at))).collect(),
            || {
                let statuses: Vec<_> = which.iter().map(|&at| self.status(at)).collect();
                let leader = self.status(self.leader());
                let equal = statuses
                    .iter()
                    .all(|it| it.high_watermark == leader.high_watermark && it.end_offset == leader.end_offset);
                equal.then_some(())
            },
        );
        let bytes: Vec<_> = which.iter().map(|&at| self.all_bytes(at)).collect();
        assert!(bytes.iter().all(|other| *other == bytes[0]), "the replicas differ");
    }

    /// Returns the bytes of all batches that can be read from the replica on broker `at`, beginning at the leader's log
    /// start.
    fn all_bytes(&self, at: usize) -> Vec<u8> {
        let mut from = self.status(self.leader()).log_start;
        let end = self.status(at).high_watermark;
        let mut all = Vec::new();
        while from < end {
            let request = ReadRequest { any_replica: true, ..ReadRequest::new(from, 1 << 20) };
            let mut answer = self.read(at, request).unwrap();
            answer.bytes.verify().unwrap();
            let before = all.len();
            for chunk in &answer.bytes.chunks {
                all.extend_from_slice(chunk);
            }
            assert!(all.len() > before, "nothing to read at {from} below {end}");
            from = answer.bytes.next;
        }
        all
    }

    /// Changes the Raft group's members step by step, until the replicas in `wanted` are voters and those in `leaving`
    /// are removed. Returns the removed replicas.
    ///
    /// `may_remove` is whether the controller's permission to remove replicas is given from the start. Otherwise the
    /// test gives it when the leader asks for it.
    fn drive(&mut self, wanted: &[u64], leaving: &[u64], may_remove: bool) -> Vec<ReplicaId> {
        let ids = |ids: &[u64]| ids.iter().copied().map(replica_id).collect::<Vec<_>>();
        let (wanted, leaving) = (ids(wanted), ids(leaving));
        let mut may_remove = may_remove;
        let mut leaving = leaving;
        let mut all_removed = Vec::new();
        until("the change of members is done", || {
            let at = self.leader();
            let view = self.group(at);
            let target = Target { wanted: &wanted, leaving: &leaving, may_remove, down: &[] };
            let change = match target.next_step(&view) {
                PlanStep::Nothing => {
                    let done = leaving.is_empty() && view.leader == Some(view.replica);
                    let all_in = wanted.iter().all(|replica| view.membership.voters.contains(replica));
                    return (done && all_in).then(|| all_removed.clone());
                }
                // In a real cluster, the controller deletes these replicas.
                PlanStep::Done { removed } => {
                    leaving.retain(|replica| !removed.contains(replica));
                    all_removed.extend(removed);
                    return None;
                }
                PlanStep::ReportMayRemove => {
                    may_remove = true;
                    return None;
                }
                PlanStep::TransferAway(to) => {
                    // A failed transfer is requested again.
                    drop(ask(|reply| self.handle(at).transfer_leader(Some(to), reply)));
                    return None;
                }
                PlanStep::Change(change) => change,
            };
            if let Err(error) = ask(|reply| self.handle(at).change_membership(change.clone(), reply)) {
                assert!(error.is_retriable(), "{change:?}: {error}");
            }
            None
        })
    }
}

fn config() -> ShardsConfig {
    ShardsConfig { shards: 1, ..without_journal() }
}

fn small_segments() -> LogConfig {
    LogConfig { segment_bytes: 64 << 10, zero_ahead_bytes: 4 << 10, ..LogConfig::default() }
}

#[test]
fn killed_leader_is_replaced_and_returns_as_follower() {
    for hint in [true, false] {
        let mut cluster = Cluster::bootstrapped(config(), LogConfig::default());
        cluster.write_many(50);
        let old = cluster.leader();
        let before = cluster.status(old);
        cluster.kill(old, hint);
        let began = Instant::now();
        cluster.write();
        // This takes well under a second on an idle machine, but the test machine may be busy.
        assert!(began.elapsed() < PATIENCE, "no new leader for {:?}", began.elapsed());
        let new = cluster.leader();
        assert_ne!(new, old);
        assert!(cluster.status(new).term > before.term);
        assert!(cluster.status(new).high_watermark > before.high_watermark, "what was acknowledged is there");

        cluster.restart(old);
        cluster.open_initial_voter(old);
        cluster.write_many(20);
        cluster.until_equal(&[0, 1, 2]);
        assert_eq!(cluster.status(old).role, Role::Follower);
        assert_eq!(cluster.status(old).leader_broker, Some(broker_id(new)));
    }
}

#[test]
fn leadership_transfer_succeeds_and_cut_off_leader_confirms_no_read() {
    let mut cluster = Cluster::bootstrapped(config(), LogConfig::default());
    cluster.write_many(10);
    for _ in 0..3 {
        let old = cluster.leader();
        let offset = cluster.write();
        let known = ask(|reply| cluster.handle(old).read_index(reply)).unwrap();
        assert!(known > offset, "{known} does not cover what was acknowledged at {offset}");
        cluster.lead((old + 1) % 3);
        let error = ask(|reply| cluster.handle(old).read_index(reply)).unwrap_err();
        assert_eq!(error.code, ErrorCode::NotLeader, "{error}");
    }
    // A leader that is cut off from the other brokers cannot confirm its leadership.
    let old = cluster.leader();
    cluster.network.cut.lock().unwrap().insert(broker_id(old));
    ask(|reply| cluster.handle(old).read_index(reply)).unwrap_err();
    cluster.network.cut.lock().unwrap().clear();
    cluster.write();
    cluster.until_equal(&[0, 1, 2]);
}

#[test]
fn follower_reads_never_go_back() {
    let mut cluster = Cluster::bootstrapped(config(), LogConfig::default());
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    let end = cluster.status(leader).high_watermark;
    let from = Offset::new(end.get() - 1);
    assert_eq!(cluster.read(follower, ReadRequest::new(from, 1 << 20)).unwrap_err().code, ErrorCode::NotLeader);
    let request = ReadRequest { any_replica: true, ..ReadRequest::new(from, 1 << 20) };
    assert_eq!(cluster.read(follower, request).unwrap().high_watermark, end);

    // If a reader has seen an offset on another replica and this replica lacks it, the offset is not out of range.
    let request = ReadRequest { known_high_watermark: Some(end.plus(5)), from: end.plus(3), ..request };
    let error = cluster.read(follower, request).unwrap_err();
    assert!(error.is_retriable(), "{error}");
    let (sender, receiver) = oneshot::channel();
    let waiting = ReadRequest { wait: true, from: end, known_high_watermark: Some(end.plus(1)), ..request };
    cluster.handle(follower).read(waiting, Reply::from(sender));
    cluster.write();
    assert!(!wait(receiver).unwrap().bytes.is_empty());
}

#[test]
fn reader_waiting_at_cut_off_follower_gets_error() {
    let mut cluster = Cluster::bootstrapped(config(), LogConfig::default());
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
    let follower = (cluster.leader() + 1) % 3;
    let end = cluster.status(follower).high_watermark;
    let (sender, mut receiver) = oneshot::channel();
    let waiting = ReadRequest { wait: true, any_replica: true, ..ReadRequest::new(end, 1 << 20) };
    cluster.handle(follower).read(waiting, Reply::from(sender));
    cluster.cut(follower);
    let answer = until("the reader gets an answer", || receiver.try_recv().ok());
    assert_eq!(answer.unwrap_err().code, ErrorCode::NotLeader);
}

#[test]
fn deposed_leader_reports_no_missing_batch() {
    for code in [ErrorCode::OutOfOrderSequence, ErrorCode::UnknownProducer, ErrorCode::ProducerExpired] {
        only_confirmed_leader_answers_with(code);
    }
}

fn only_confirmed_leader_answers_with(code: ErrorCode) {
    let mut cluster = Cluster::new(config(), LogConfig::default());
    cluster.gap_error = Some(code);
    cluster.open_initial_voters();
    cluster.write();
    cluster.until_equal(&[0, 1, 2]);
    let old = cluster.leader();
    let produce = |handle: &ReplicaHandle<Ledger>, sequence| {
        let (bytes, header) = batch(1, sequence, 1, 10);
        let (sender, receiver) = oneshot::channel();
        handle.produce(bytes, header, Acks::Quorum, Permit::unbounded(), Reply::from(sender));
        receiver
    };
    let gap = wait(produce(cluster.handle(old), 2));
    assert_eq!(gap.unwrap_err().code, code, "a confirmed leader reports the gap");
    // From now on this leader does not know which entries the other replicas have.
    cluster.cut(old);
    let missing = produce(cluster.handle(old), 2);
    cluster.write();
    assert_eq!(wait(missing).unwrap_err().code, ErrorCode::NotLeader, "the new leader has it");
    assert!(wait(produce(cluster.handle(cluster.leader()), 2)).is_ok());
}

#[test]
fn returning_follower_copies_missing_entries() {
    let config = ShardsConfig { checkpoint_entries: 200, snapshot_after_bytes: 64 << 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many(100);
    let away = (cluster.leader() + 1) % 3;
    cluster.network.cut.lock().unwrap().insert(broker_id(away));
    for _ in 0..10 {
        cluster.write_many(100);
    }
    cluster.network.cut.lock().unwrap().clear();
    cluster.until_equal(&[0, 1, 2]);
    assert!(cluster.metrics(away).pulled_bytes > 400_000, "{:?}", cluster.metrics(away));
    cluster.write();
    cluster.until_equal(&[0, 1, 2]);
}

impl Cluster {
    fn cut(&self, at: usize) {
        self.network.cut.lock().unwrap().insert(broker_id(at));
    }

    fn join(&self, at: usize) {
        self.network.cut.lock().unwrap().remove(&broker_id(at));
    }

    /// Leaves `count` uncommitted batches in the leader's log, and disconnects the leader's broker from the other
    /// brokers. Returns the index of the disconnected broker.
    fn cut_leader_with_tail(&mut self, count: usize) -> usize {
        let old = self.leader();
        // The replica still leads while it receives the batches. A leader without messages from its followers would
        // soon refuse them.
        self.network.without_appends.store(true, Ordering::Relaxed);
        let before = self.status(old).end_offset;
        let leader = self.handle(old).clone();
        for _ in 0..count {
            // This batch is never committed. Its producer is not that of the later batches.
            let (bytes, header) = batch(2, self.next_sequence, 1, 10);
            leader.produce(bytes, header, Acks::None, Permit::unbounded(), Reply::new(drop));
            self.next_sequence += 1;
        }
        self.next_sequence -= count as i32;
        until("it has appended them", || (self.status(old).end_offset >= before.plus(count as i64)).then_some(()));
        self.cut(old);
        self.network.without_appends.store(false, Ordering::Relaxed);
        old
    }
}

#[test]
fn longer_uncommitted_tail_is_replaced() {
    let config = ShardsConfig { checkpoint_entries: 10, snapshot_after_bytes: 16 << 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many(20);
    cluster.until_equal(&[0, 1, 2]);
    let old = cluster.cut_leader_with_tail(400);
    // Writes fewer batches, but larger ones.
    for _ in 0..60 {
        cluster.write();
    }
    let new = cluster.leader();
    let third = 3 - old - new;
    cluster.until_equal(&[new, third]);
    cluster.kill(third, true);
    cluster.join(old);
    // No entry can be committed without this replica.
    cluster.until_equal(&[old, new]);
    cluster.write();
    cluster.until_equal(&[old, new]);
}

#[test]
fn uncommitted_tail_does_not_block_copy_of_whole_log() {
    let config = ShardsConfig { checkpoint_entries: 10, snapshot_after_bytes: 16 << 10, ..config() };
    let log = LogConfig { segment_bytes: 8 << 10, zero_ahead_bytes: 4 << 10, ..LogConfig::default() };
    let mut cluster = Cluster::bootstrapped(config, log);
    cluster.write_many(20);
    cluster.until_equal(&[0, 1, 2]);
    let old = cluster.cut_leader_with_tail(400);
    for _ in 0..60 {
        cluster.write();
    }
    let new = cluster.leader();
    let third = 3 - old - new;
    let (end, size) = (cluster.status(new).high_watermark, cluster.status(new).size_bytes);
    ask(|reply| cluster.handle(new).trim(TrimTo::Offset(Offset::new(end.get() - 5)), reply)).unwrap();
    until("the trimmed files are gone", || (cluster.status(new).size_bytes < size / 2).then_some(()));
    cluster.until_equal(&[new, third]);
    cluster.kill(third, true);
    cluster.join(old);
    cluster.until_equal(&[old, new]);
    assert_eq!(cluster.status(old).health, Health::Ok);
    cluster.write();
}

#[test]
fn damaged_range_is_requested_again_after_committed_entries() {
    let config = ShardsConfig { checkpoint_entries: 10, snapshot_after_bytes: 16 << 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many(20);
    cluster.until_equal(&[0, 1, 2]);
    let old = cluster.cut_leader_with_tail(40);
    for _ in 0..100 {
        cluster.write();
    }
    // Damages the answer with which the uncommitted entries are compared, if there is one, and the range that replaces
    // them.
    cluster.network.corrupted.store(2, Ordering::Relaxed);
    cluster.join(old);
    cluster.until_equal(&[0, 1, 2]);
    assert_eq!(cluster.network.corrupted.load(Ordering::Relaxed), 0);
}

#[test]
fn follower_behind_log_start_copies_whole_log() {
    let config = ShardsConfig { checkpoint_entries: 200, snapshot_after_bytes: 64 << 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many(100);
    let away = (cluster.leader() + 1) % 3;
    cluster.network.cut.lock().unwrap().insert(broker_id(away));
    for _ in 0..10 {
        cluster.write_many(100);
    }
    let leader = cluster.leader();
    let end = cluster.status(leader).high_watermark;
    let size = cluster.status(leader).size_bytes;
    ask(|reply| cluster.handle(leader).trim(TrimTo::Offset(Offset::new(end.get() - 100)), reply)).unwrap();
    until("the trimmed files are gone", || (cluster.status(leader).size_bytes < size / 2).then_some(()));
    cluster.network.cut.lock().unwrap().clear();
    cluster.write();
    cluster.until_equal(&[0, 1, 2]);
    assert!(cluster.status(away).size_bytes < size / 2, "it has what the others have");
    // The replica must vote as before.
    let old = cluster.leader();
    cluster.kill(if old == away { (old + 1) % 3 } else { old }, true);
    cluster.write();
}

/// Runs a scenario with three voters, in which the leader dies while follower A is receiving a full snapshot. Follower
/// B needs A's vote to become leader and to learn which entries are committed. If `is_restarted` is set, A restarts
/// during the snapshot transfer.
fn a_vote_is_needed_during_a_copy(is_restarted: bool) {
    let config =
        ShardsConfig { checkpoint_entries: 200, snapshot_after_bytes: 64 << 10, pull_bytes: 1 << 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many(100);
    let leader = cluster.leader();
    let (away, third) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.network.cut.lock().unwrap().insert(broker_id(away));
    for _ in 0..10 {
        cluster.write_many(100);
    }
    cluster.lead(leader);
    let (end, size) = (cluster.status(leader).high_watermark, cluster.status(leader).size_bytes);
    ask(|reply| cluster.handle(leader).trim(TrimTo::Offset(Offset::new(end.get() - 400)), reply)).unwrap();
    until("the trimmed files are gone", || {
        [leader, third].iter().all(|&at| cluster.status(at).size_bytes < size / 2).then_some(())
    });
    *cluster.network.ranges_left.lock().unwrap() = Some(30);
    cluster.network.cut.lock().unwrap().clear();
    until("a part of it is copied", || (*cluster.network.ranges_left.lock().unwrap() == Some(0)).then_some(()));
    if is_restarted {
        cluster.kill(away, true);
        cluster.restart(away);
        cluster.open_initial_voter(away);
    }
    cluster.kill(leader, true);
    until("the other one is elected", || {
        matches!(cluster.status(third).role, Role::Elected | Role::Leader).then_some(())
    });
    assert!(cluster.status(away).end_offset < end, "the copy was not complete yet");
    *cluster.network.ranges_left.lock().unwrap() = None;
    cluster.write();
    cluster.until_equal(&[away, third]);
    assert!(cluster.status(away).size_bytes < size / 2, "it has what the others have");
}

#[test]
fn refused_voter_stops_copy_and_votes() {
    a_vote_is_needed_during_a_copy(false);
}

#[test]
fn voter_restarted_during_refused_copy_votes() {
    a_vote_is_needed_during_a_copy(true);
}

/// Test fixture: a three-broker cluster in which one replica is slowly receiving a snapshot. The field `at` is the
/// index of that replica's broker. The field `places` lists the broker of every replica.
struct SlowCopy {
    cluster: Cluster,
    at: usize,
    places: Vec<(ReplicaId, BrokerId)>,
}

impl SlowCopy {
    fn begin() -> Self {
        let config = ShardsConfig { checkpoint_entries: 100, pull_bytes: 1 << 10, ..config() };
        let mut cluster = Cluster::bootstrapped(config, small_segments());
        for _ in 0..10 {
            cluster.write_many(100);
        }
        cluster.until_equal(&[0, 1, 2]);
        let at = (cluster.leader() + 1) % 3;
        cluster.kill(at, true);
        cluster.folders[at] = tempfile::tempdir().unwrap();
        cluster.restart(at);
        // One of the replicas to copy from no longer exists, so it cannot report that the data was deleted.
        let mut places = initial_voters();
        places.push((replica_id(99), broker_id(at)));
        cluster.network.transfer_delay_ms.store(20, Ordering::Relaxed);
        cluster.open(at, 99, Start::Learner, &places);
        until("it is being copied", || (cluster.metrics(at).pulled_bytes > 20_000).then_some(()));
        Self { cluster, at, places }
    }

    fn others(&self) -> [usize; 2] {
        [(self.at + 1) % 3, (self.at + 2) % 3]
    }

    /// Deletes most of the log's records while one replica is receiving a snapshot. Waits until the other two replicas
    /// have deleted the corresponding files. Returns the size of the log before the deletion.
    fn trim_most(&mut self) -> u64 {
        let (others, cluster) = (self.others(), &mut self.cluster);
        let leader = cluster.leader();
        let (end, size) = (cluster.status(leader).high_watermark, cluster.status(leader).size_bytes);
        ask(|reply| cluster.handle(leader).trim(TrimTo::Offset(Offset::new(end.get() - 100)), reply)).unwrap();
        cluster.write_many(100);
        until("the trimmed files are gone", || {
            others.iter().all(|&other| cluster.status(other).size_bytes < size / 2).then_some(())
        });
        size
    }

    /// Lets the snapshot transfer finish. Then makes the replica that received the snapshot a voter, and removes the
    /// previous replica of the same broker from the Raft group.
    fn finish(&mut self) {
        self.cluster.network.transfer_delay_ms.store(0, Ordering::Relaxed);
        for at in 0..3 {
            self.cluster.handle(at).set_peers(self.places.clone().into());
        }
        let ids = self.others().map(|other| 11 + other as u64);
        self.cluster.drive(&[ids[0], ids[1], 99], &[11 + self.at as u64], true);
        self.cluster.until_equal(&[0, 1, 2]);
    }
}

#[test]
fn interrupted_copy_restarts_if_its_data_was_trimmed() {
    let mut copy = SlowCopy::begin();
    copy.cluster.kill(copy.at, true);
    copy.trim_most();
    copy.cluster.restart(copy.at);
    copy.cluster.open(copy.at, 99, Start::Learner, &copy.places);
    copy.finish();
}

#[test]
fn copy_of_trimmed_log_has_remaining_data() {
    let mut copy = SlowCopy::begin();
    // Both other replicas delete the data that the copy needs next, while the copy is running.
    let size = copy.trim_most();
    assert!(copy.cluster.metrics(copy.at).pulled_bytes < size, "the copy was not complete yet");
    copy.finish();
    let SlowCopy { mut cluster, at, .. } = copy;
    assert!(cluster.status(at).size_bytes < size / 2, "it has what the others have");
    // The replica must vote like the others.
    let leader = cluster.leader();
    cluster.kill(if leader == at { (at + 1) % 3 } else { leader }, true);
    cluster.write();
}

#[test]
fn wiped_broker_gets_new_replica_with_whole_log() {
    let config = ShardsConfig { checkpoint_entries: 100, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    for _ in 0..5 {
        cluster.write_many(100);
    }
    let leader = cluster.leader();
    let wiped = (leader + 1) % 3;
    cluster.kill(wiped, true);
    cluster.folders[wiped] = tempfile::tempdir().unwrap();
    cluster.restart(wiped);
    let mut places = initial_voters();
    places.push((replica_id(99), broker_id(wiped)));
    cluster.open(wiped, 99, Start::Learner, &places);
    for at in 0..3 {
        cluster.handle(at).set_peers(places.clone().into());
    }
    let others: Vec<_> = (0..3).filter(|&at| at != wiped).map(|at| 11 + at as u64).collect();
    let old = 11 + wiped as u64;
    let removed = cluster.drive(&[others[0], others[1], 99], &[old], true);
    assert_eq!(removed, [replica_id(old)]);
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
    assert!(cluster.status(wiped).is_voter);
    // The new replica's vote must count: there is a majority even without another broker.
    cluster.kill(leader, true);
    cluster.write();
}

#[test]
fn single_replica_moves_across_all_brokers() {
    let mut cluster = Cluster::new(config(), LogConfig::default());
    // The only replica moves from the first broker to the second, and then to the third.
    cluster.open(0, 11, Start::alone(replica_id(11)), &[(replica_id(11), broker_id(0))]);
    cluster.write_many(100);
    for (from, to) in [(0, 1), (1, 2)] {
        let places: Vec<_> = initial_voters();
        cluster.open(to, 11 + to as u64, Start::Learner, &places);
        cluster.handle(from).set_peers(places.into());
        let removed = cluster.drive(&[11 + to as u64], &[11 + from as u64], false);
        assert_eq!(removed, [replica_id(11 + from as u64)]);
        assert_eq!(cluster.leader(), to, "the old leader transferred leadership before its removal");
        let broker = cluster.brokers[from].as_mut().unwrap();
        broker.handle = None;
        ask(|closed| broker.shards.close(TP, true, closed));
        assert!(!broker.data_dir.replica_dir(TP).exists());
        cluster.write_many(100);
    }
    let group = cluster.group(2);
    assert_eq!((group.membership.voters.len(), group.membership.learners.len()), (1, 0));
    // The state of producers must be copied too: a repeated batch gets the offset of the original.
    let (bytes, header) = batch(1, 0, 1, 900);
    let (sender, receiver) = oneshot::channel();
    cluster.handle(2).produce(bytes, header, Acks::Quorum, Permit::unbounded(), Reply::from(sender));
    assert_eq!(wait(receiver).unwrap().base_offset, Offset::new(1));
}

#[test]
fn invalid_membership_changes_are_refused() {
    let cluster = Cluster::bootstrapped(config(), LogConfig::default());
    let leader = cluster.leader();
    let own = replica_id(11 + leader as u64);
    let change = |change| ask(|reply| cluster.handle(leader).change_membership(change, reply));
    assert_eq!(change(MembershipChange::Remove(own)).unwrap_err().code, ErrorCode::InvalidRequest);
    assert_eq!(change(MembershipChange::Promote(replica_id(77))).unwrap_err().code, ErrorCode::InvalidRequest);
    assert_eq!(change(MembershipChange::AddLearner(own)).unwrap_err().code, ErrorCode::InvalidRequest);
    change(MembershipChange::Remove(replica_id(77))).expect("the replica is already removed");
    let follower = (leader + 1) % 3;
    let error = ask(|reply| cluster.handle(follower).change_membership(MembershipChange::Remove(own), reply));
    assert_eq!(error.unwrap_err().code, ErrorCode::NotLeader);
}

#[test]
fn recovered_survivor_leads_alone() {
    let mut cluster = Cluster::bootstrapped(config(), LogConfig::default());
    cluster.write_many(100);
    cluster.until_equal(&[0, 1, 2]);
    let (before, term) = (cluster.status(0).high_watermark, cluster.status(0).term);
    cluster.kill(1, true);
    cluster.kill(2, true);
    until("there is no leader", || (!cluster.status(0).is_ready()).then_some(()));
    let broker = cluster.brokers[0].as_mut().unwrap();
    broker.handle = None;
    ask(|closed| broker.shards.close(TP, false, closed));
    cluster.open(0, 50, Start::Recovered { from: replica_id(11) }, &[(replica_id(50), broker_id(0))]);
    assert_eq!(cluster.leader(), 0);
    assert!(cluster.status(0).high_watermark > before, "all of it, and the new term's first entry");
    // The term must be far higher, so that it differs from any term that the lost replicas may reach in many elections.
    assert!(cluster.status(0).term.get() > term.get() + 100_000);
    cluster.write_many(10);
    // The recovery must survive a restart.
    cluster.kill(0, false);
    cluster.restart(0);
    cluster.open(0, 50, Start::Recovered { from: replica_id(11) }, &[(replica_id(50), broker_id(0))]);
    let offset = cluster.write();
    assert!(offset.get() > before.get() + 10);
}

#[test]
fn replica_of_recovered_group_copies_nothing_from_old_group() {
    let config = ShardsConfig { checkpoint_entries: 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many(100);
    cluster.until_equal(&[0, 1, 2]);
    cluster.cut(0);
    until("the other replicas continue", || (!cluster.status(0).is_ready()).then_some(()));
    cluster.write_many(100);
    cluster.until_equal(&[1, 2]);
    let given_up = cluster.status(1).high_watermark;
    for (at, delete_files) in [(0, false), (2, true)] {
        let broker = cluster.brokers[at].as_mut().unwrap();
        broker.handle = None;
        ask(|closed| broker.shards.close(TP, delete_files, closed));
    }
    // The second broker does not know about the recovery yet, and still runs its old replica.
    let places = [(replica_id(61), broker_id(1)), (replica_id(50), broker_id(0)), (replica_id(60), broker_id(2))];
    cluster.join(0);
    cluster.open(0, 50, Start::Recovered { from: replica_id(11) }, &places);
    until_or("it leads", || format!("{:?}", cluster.status(0)), || cluster.status(0).is_ready().then_some(()));
    cluster.open(2, 60, Start::Learner, &places);
    cluster.write_many(10);
    cluster.drive(&[50, 60], &[], false);
    cluster.until_equal(&[0, 2]);
    assert!(cluster.status(2).high_watermark < given_up);
    let pulls = cluster.network.pulls.lock().unwrap().clone();
    assert!(
        pulls.iter().any(|&(by, from, _)| (by, from) == (broker_id(2), broker_id(1))),
        "the old replica was asked: {pulls:?}"
    );
}

#[test]
fn uncommitted_batches_keep_their_byte_budget() {
    for acks in [Acks::None, Acks::Leader] {
        let config = ShardsConfig { inbox_bytes_max: 64 << 10, ..config() };
        let cluster = Cluster::bootstrapped(config, LogConfig::default());
        let leader = cluster.handle(cluster.leader()).clone();
        cluster.network.without_appends.store(true, Ordering::Relaxed);
        let before = leader.status().end_offset;
        let mut taken = 0;
        while let Some(permit) = leader.try_reserve(1_024) {
            let (bytes, header) = batch(1, taken, 1, 900);
            taken += 1;
            assert!(taken <= 64, "the byte budget does not limit the batches");
            let produced = ask(|reply| leader.produce(bytes, header, acks, permit, reply)).unwrap();
            assert_eq!(produced.base_offset, before.plus(i64::from(taken) - 1));
        }
        assert_eq!(taken, 64);
        cluster.network.without_appends.store(false, Ordering::Relaxed);
        until("the byte budget is released", || leader.try_reserve(64 << 10));
    }
}

#[test]
fn idle_group_needs_no_steps() {
    let cluster = Cluster::bootstrapped(config(), LogConfig::default());
    let leader = cluster.leader();
    cluster.until_equal(&[0, 1, 2]);
    let look = |at: usize| (cluster.metrics(at).steps, cluster.metrics(at).messages_sent);
    // The Raft group becomes idle. Its heartbeats must then need no steps.
    let quiet = until("no more steps", || {
        let before: Vec<_> = (0..3).map(look).collect();
        let target = before[leader].1 + 10;
        until("heartbeats go on", || (look(leader).1 >= target).then_some(()));
        let after: Vec<_> = (0..3).map(look).collect();
        (before.iter().map(|(steps, _)| *steps).eq(after.iter().map(|(steps, _)| *steps))).then_some(after)
    });
    assert!(quiet[leader].1 > 0);
    assert_eq!(cluster.leader(), leader, "there was no election");
}

#[test]
fn relaxed_copy_that_was_never_opened_reports_its_log_after_machine_restart() {
    let mut cluster = Cluster::new(config(), LogConfig::default());
    cluster.flush = FlushMode::Relaxed;
    // Like a copy that has just ended, this log has no marker file and no hard state.
    let identity = ReplicaIdentity {
        replica: replica_id(99),
        topic_partition: TP,
        feature_level: 6,
        control_format: ControlFormat::WithOffset,
    };
    let members = Membership::of_voters(vec![replica_id(12), replica_id(13)]).encode();
    let data_dir = &cluster.brokers[0].as_ref().unwrap().data_dir;
    Log::create(data_dir.disk(), &data_dir.replica_dir(TP), identity, members).unwrap();
    cluster.kill(0, false);
    std::fs::write(cluster.folders[0].path().join("running"), "an earlier boot").unwrap();
    cluster.restart(0);
    cluster.open(0, 99, Start::Learner, &[(replica_id(99), broker_id(0)), (replica_id(12), broker_id(1))]);
    let health = cluster.status(0).health;
    assert!(matches!(health, Health::Lost { lost_memory: true, .. }), "{health:?}");
}

#[test]
fn relaxed_replica_is_lost_after_machine_restart() {
    let mut cluster = Cluster::new(config(), LogConfig::default());
    cluster.flush = FlushMode::Relaxed;
    cluster.config.boot_id = "first".to_owned();
    for at in 0..3 {
        cluster.kill(at, false);
        cluster.restart(at);
    }
    cluster.open_initial_voters();
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
    let leader = cluster.leader();
    let away = (leader + 1) % 3;
    // Restores the file that says that a broker is running, as after an unclean stop.
    let note = cluster.folders[away].path().join("running");
    let kept = std::fs::read(&note).unwrap();
    cluster.kill(away, true);
    std::fs::write(&note, kept).unwrap();
    cluster.config.boot_id = "second".to_owned();
    cluster.restart(away);
    cluster.open_initial_voter(away);
    match cluster.status(away).health {
        Health::Lost { lost_memory: true, last_index, .. } => assert!(last_index.get() > 10),
        health => panic!("{health:?}"),
    }
    // Another start with the same boot id must have the same result.
    let kept = std::fs::read(&note).unwrap();
    cluster.kill(away, false);
    std::fs::write(&note, kept).unwrap();
    cluster.restart(away);
    cluster.open_initial_voter(away);
    assert!(matches!(cluster.status(away).health, Health::Lost { lost_memory: true, .. }));

    // The replica that replaces the lost one must not be lost when only the process is killed.
    let broker = cluster.brokers[away].as_mut().unwrap();
    broker.handle = None;
    ask(|closed| broker.shards.close(TP, true, closed));
    let mut places = initial_voters();
    places.push((replica_id(99), broker_id(away)));
    cluster.open(away, 99, Start::Learner, &places);
    for at in 0..3 {
        cluster.handle(at).set_peers(places.clone().into());
    }
    let others: Vec<_> = (0..3).filter(|&at| at != away).map(|at| 11 + at as u64).collect();
    cluster.drive(&[others[0], others[1], 99], &[11 + away as u64], true);
    let kept = std::fs::read(&note).unwrap();
    cluster.kill(away, false);
    std::fs::write(&note, kept).unwrap();
    cluster.restart(away);
    cluster.open(away, 99, Start::Learner, &places);
    cluster.until_equal(&[0, 1, 2]);
    assert_eq!(cluster.status(away).health, Health::Ok);
}

#[test]
fn damage_found_by_read_of_active_segment_is_repaired() {
    let mut cluster = Cluster::bootstrapped(config(), LogConfig::default());
    cluster.write_many(100);
    cluster.until_equal(&[0, 1, 2]);
    let victim = (cluster.leader() + 1) % 3;
    let dir: PathBuf = cluster.brokers[victim].as_ref().unwrap().data_dir.replica_dir(TP);
    let file = std::fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .find(|path| path.extension().is_some_and(|extension| extension == "log"))
        .unwrap();
    let good = std::fs::read(&file).unwrap();
    {
        use std::os::unix::fs::FileExt as _;
        let file = std::fs::OpenOptions::new().write(true).open(&file).unwrap();
        file.write_all_at(&[good[20_000] ^ 0x40], 20_000).unwrap();
    }
    // The check of the returned bytes must find the damage.
    let request = ReadRequest { any_replica: true, ..ReadRequest::new(Offset::new(0), 1 << 20) };
    let error = cluster.read(victim, request).map(|mut answer| answer.bytes.verify().unwrap_err());
    let offset = match error {
        Ok(flowstone_storage::ReadError::Corrupt { offset, .. }) => offset,
        other => panic!("{other:?}"),
    };
    cluster.handle(victim).found_corrupt(offset);
    until("it is repaired", || (cluster.metrics(victim).repaired_ranges > 0).then_some(()));
    assert_eq!(std::fs::read(&file).unwrap()[20_000], good[20_000]);
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
}

#[test]
fn damage_found_by_timestamp_lookup_is_repaired() {
    let mut cluster = Cluster::bootstrapped(config(), LogConfig::default());
    cluster.write_many(100);
    cluster.until_equal(&[0, 1, 2]);
    let leader = cluster.leader();
    let dir: PathBuf = cluster.brokers[leader].as_ref().unwrap().data_dir.replica_dir(TP);
    let mut files = std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path());
    let path = files.find(|path| path.extension().is_some_and(|extension| extension == "log")).unwrap();
    // This position is in the first batch with records.
    let at = 600;
    let good = std::fs::read(&path).unwrap()[at];
    {
        use std::os::unix::fs::FileExt as _;
        let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
        file.write_all_at(&[good ^ 0x40], at as u64).unwrap();
    }
    let look_up = || {
        let query = OffsetQuery::Timestamp(Timestamp::new(1));
        ask(|reply| cluster.handle(cluster.leader()).list_offset(query, reply))
    };
    look_up().unwrap_err();
    until("it is repaired", || (cluster.metrics(leader).repaired_ranges > 0).then_some(()));
    assert_eq!(std::fs::read(&path).unwrap()[at], good);
    let found = until("the damage is found", || look_up().ok()).expect("a record of that time");
    assert_eq!(found.timestamp, Timestamp::new(1_000));
}

#[test]
fn scrubbing_finds_damage_and_repairs_it() {
    let config = ShardsConfig { scrub_every: Duration::from_millis(50), checkpoint_entries: 100, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many(300);
    cluster.until_equal(&[0, 1, 2]);
    let victim = (cluster.leader() + 1) % 3;
    let dir: PathBuf = cluster.brokers[victim].as_ref().unwrap().data_dir.replica_dir(TP);
    let mut files: Vec<_> = std::fs::read_dir(&dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .collect();
    files.sort();
    let good = std::fs::read(&files[0]).unwrap();
    let mut bad = good.clone();
    let at = bad.len() / 2;
    bad[at] ^= 0x40;
    {
        use std::os::unix::fs::FileExt as _;
        let file = std::fs::OpenOptions::new().write(true).open(&files[0]).unwrap();
        file.write_all_at(&bad[at..=at], at as u64).unwrap();
    }
    until("it is repaired", || (cluster.metrics(victim).repaired_ranges > 0).then_some(()));
    assert_eq!(std::fs::read(&files[0]).unwrap(), good);
    assert_eq!(cluster.status(victim).health, Health::Ok);
    cluster.until_equal(&[0, 1, 2]);
}

impl Cluster {
    /// Simulates a crash and reboot of the host of broker `at`. `boot_id` is the host's boot id after the reboot. A
    /// changed boot id makes the broker assume that unflushed data is lost.
    fn lose_memory(&mut self, at: usize, boot_id: &str) {
        let note = self.folders[at].path().join("running");
        let kept = std::fs::read(&note).unwrap();
        self.kill(at, true);
        std::fs::write(&note, kept).unwrap();
        self.config.boot_id = boot_id.to_owned();
        self.restart(at);
    }

    /// Starts a cluster with one partition that uses the flush mode `flush`. The brokers take `boot_id` as the id of
    /// their machine's current boot, by which they detect a reboot.
    fn bootstrapped_in(boot_id: &str, flush: FlushMode) -> Self {
        let mut cluster = Self::new(ShardsConfig { boot_id: boot_id.to_owned(), ..config() }, LogConfig::default());
        cluster.flush = flush;
        cluster.open_initial_voters();
        cluster.write_many(10);
        cluster.until_equal(&[0, 1, 2]);
        cluster
    }

    fn note_of_relaxed(&self, at: usize) -> PathBuf {
        self.brokers[at].as_ref().unwrap().data_dir.replica_dir(TP).join("relaxed")
    }

    fn reconfigure(&self, at: usize, flush: FlushMode) {
        self.handle(at).reconfigure(Reconfigure {
            log: self.log.clone(),
            retention: RetentionConfig::default(),
            flush,
            max_message_bytes: 1 << 20,
        });
    }
}

#[test]
fn flush_mode_changed_after_power_failure_does_not_hide_loss() {
    let mut cluster = Cluster::bootstrapped_in("first", FlushMode::Relaxed);
    let away = (cluster.leader() + 1) % 3;
    cluster.flush = FlushMode::Quorum;
    cluster.lose_memory(away, "second");
    cluster.open_initial_voter(away);
    assert!(
        matches!(cluster.status(away).health, Health::Lost { lost_memory: true, .. }),
        "{:?}",
        cluster.status(away)
    );
}

#[test]
fn replica_whose_journal_was_abandoned_is_lost_only_after_a_machine_restart() {
    let mut cluster = Cluster::bootstrapped_in("first", FlushMode::Quorum);
    let away = (cluster.leader() + 1) % 3;
    let note = cluster.note_of_relaxed(away);
    for (boot_id, is_lost) in [("first", false), ("second", true)] {
        cluster.lose_memory(away, boot_id);
        std::fs::write(&note, flowstone_storage::data_dir::JOURNAL_LOST_NOTE).unwrap();
        cluster.open_initial_voter(away);
        let health = cluster.status(away).health;
        assert_eq!((matches!(health, Health::Lost { .. }), note.exists()), (is_lost, is_lost), "{health:?}");
    }
}

#[test]
fn clean_stop_before_opening_does_not_hide_loss() {
    let mut cluster = Cluster::bootstrapped_in("first", FlushMode::Relaxed);
    let away = (cluster.leader() + 1) % 3;
    cluster.lose_memory(away, "second");
    // This happens if the broker was not registered yet, for example.
    cluster.kill(away, true);
    cluster.restart(away);
    cluster.open_initial_voter(away);
    assert!(
        matches!(cluster.status(away).health, Health::Lost { lost_memory: true, .. }),
        "{:?}",
        cluster.status(away)
    );
}

#[test]
fn always_flushed_replica_is_healthy_after_machine_restart() {
    let mut cluster = Cluster::bootstrapped_in("first", FlushMode::Quorum);
    let away = (cluster.leader() + 1) % 3;
    cluster.flush = FlushMode::Relaxed;
    cluster.lose_memory(away, "second");
    cluster.open_initial_voter(away);
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
    assert_eq!(cluster.status(away).health, Health::Ok);
    // From now on, the replica may lose data in memory.
    cluster.lose_memory(away, "third");
    cluster.open_initial_voter(away);
    assert!(
        matches!(cluster.status(away).health, Health::Lost { lost_memory: true, .. }),
        "{:?}",
        cluster.status(away)
    );
}

#[test]
fn relaxed_marker_file_exists_while_data_may_be_lost() {
    let mut cluster = Cluster::bootstrapped_in("first", FlushMode::Quorum);
    let (at, note) = (0, cluster.note_of_relaxed(0));
    assert!(!note.exists());
    cluster.reconfigure(at, FlushMode::Relaxed);
    until("the relaxed mode is recorded", || note.exists().then_some(()));
    cluster.write_many(10);
    cluster.reconfigure(at, FlushMode::Quorum);
    until("all of it is flushed", || (!note.exists()).then_some(()));
    // The changes must take effect in their order, however quickly they follow each other.
    for _ in 0..20 {
        cluster.reconfigure(at, FlushMode::Relaxed);
        cluster.reconfigure(at, FlushMode::Quorum);
    }
    cluster.reconfigure(at, FlushMode::Relaxed);
    until("the relaxed mode is recorded again", || note.exists().then_some(()));
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
    assert!(note.exists());
}

#[test]
fn damaged_hard_state_file_loses_old_replicas_but_serves_new_ones() {
    use std::os::unix::fs::FileExt as _;
    let mut cluster = Cluster::bootstrapped(config(), small_segments());
    cluster.write_many(100);
    cluster.until_equal(&[0, 1, 2]);
    let away = (cluster.leader() + 1) % 3;
    let file_number = cluster.brokers[away].as_ref().unwrap().data_dir.hard_state_file_of(TP);
    cluster.kill(away, true);
    let path = cluster.folders[away].path().join(format!("hard-state-{file_number:05}"));
    let file = std::fs::OpenOptions::new().read(true).write(true).open(&path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, 4096 + 40).unwrap();
    file.write_all_at(&[byte[0] ^ 1], 4096 + 40).unwrap();
    // The result must survive later starts.
    for _ in 0..2 {
        cluster.restart(away);
        cluster.open_initial_voter(away);
        assert!(matches!(cluster.status(away).health, Health::Lost { lost_memory: false, .. }));
        cluster.kill(away, true);
    }
    cluster.restart(away);
    let mut places = initial_voters();
    places.push((replica_id(99), broker_id(away)));
    cluster.open(away, 99, Start::Learner, &places);
    for at in 0..3 {
        cluster.handle(at).set_peers(places.clone().into());
    }
    let others: Vec<_> = (0..3).filter(|&at| at != away).map(|at| 11 + at as u64).collect();
    cluster.drive(&[others[0], others[1], 99], &[11 + away as u64], true);
    cluster.until_equal(&[0, 1, 2]);
    cluster.kill(away, true);
    cluster.restart(away);
    cluster.open(away, 99, Start::Learner, &places);
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
    assert_eq!((cluster.status(away).health, cluster.status(away).is_voter), (Health::Ok, true));
    // No data of the replaced replica may remain.
    cluster.kill(away, true);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::with_process_limit());
    let (_, states, rot) = HardStateFile::open(disk, cluster.folders[away].path(), file_number).unwrap();
    assert!(rot.is_none());
    assert_eq!(states.keys().copied().collect::<Vec<_>>(), [replica_id(99)]);
}

#[test]
fn voter_without_files_and_hard_state_is_not_created_again() {
    use std::os::unix::fs::FileExt as _;
    // Flips a bit in the file's header, and in another run a bit in a sector. The rest of the file still contains the
    // replica's hard state.
    for position in [0, 4096 + 512 * 8 + 40] {
        let mut cluster = Cluster::bootstrapped(config(), small_segments());
        cluster.write_many(100);
        cluster.until_equal(&[0, 1, 2]);
        let away = (cluster.leader() + 1) % 3;
        let data_dir = Arc::clone(&cluster.brokers[away].as_ref().unwrap().data_dir);
        let (file_number, dir) = (data_dir.hard_state_file_of(TP), data_dir.replica_dir(TP));
        drop(data_dir);
        cluster.kill(away, true);
        let path = cluster.folders[away].path().join(format!("hard-state-{file_number:05}"));
        let file = std::fs::OpenOptions::new().read(true).write(true).open(&path).unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, position).unwrap();
        file.write_all_at(&[byte[0] ^ 1], position).unwrap();
        std::fs::remove_dir_all(dir).unwrap();
        for _ in 0..2 {
            cluster.restart(away);
            cluster.open_initial_voter(away);
            let health = cluster.status(away).health;
            assert!(matches!(health, Health::Lost { lost_memory: false, .. }), "{position}: {health:?}");
            cluster.kill(away, true);
        }
    }
}

#[test]
fn catching_up_follower_does_not_delay_election() {
    let config =
        ShardsConfig { checkpoint_entries: 200, snapshot_after_bytes: 16 << 10, pull_bytes: 1 << 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many(100);
    let old = cluster.leader();
    let (away, third) = ((old + 1) % 3, (old + 2) % 3);
    cluster.cut(away);
    for _ in 0..20 {
        cluster.write_many(100);
    }
    cluster.until_equal(&[old, third]);
    // Copies one batch at a time, each with a delay. The whole copy takes longer than the test waits.
    cluster.network.transfer_delay_ms.store(100, Ordering::Relaxed);
    cluster.join(away);
    let pulled = cluster.metrics(away).pulled_bytes;
    until("it catches up", || (cluster.metrics(away).pulled_bytes > pulled + 10_000).then_some(()));
    cluster.kill(old, false);
    let both = || format!("{:?}\n{:?}\n", cluster.status(away), cluster.status(third));
    // This replica must serve only once the other one has all committed entries, as the two are the majority.
    let leads = || matches!(cluster.status(third).role, Role::Elected | Role::Leader).then_some(());
    until_or("another leads", both, leads);
    cluster.network.transfer_delay_ms.store(0, Ordering::Relaxed);
    cluster.until_equal(&[away, third]);
}

impl Cluster {
    /// Returns the segment files of a broker's replica, beginning with the oldest.
    fn segments(&self, at: usize) -> Vec<PathBuf> {
        let dir = self.brokers[at].as_ref().unwrap().data_dir.replica_dir(TP);
        let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let mut files: Vec<_> = files.filter(|path| path.extension().is_some_and(|it| it == "log")).collect();
        files.sort();
        files
    }

    /// Returns the index of the last entry that a checkpoint of a broker's replica covers.
    fn checkpointed(&self, at: usize) -> u64 {
        let dir = self.brokers[at].as_ref().unwrap().data_dir.replica_dir(TP);
        let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name());
        names.filter_map(|name| Checkpoint::index_of_name(name.to_str()?)).max().map_or(0, |index| index.get())
    }

    /// Replaces the replica on the broker with index `at` by a new one with the id `replica`. The old replica's files
    /// stay in the directory.
    fn replace(&mut self, at: usize, replica: u64) {
        let mut places = initial_voters();
        places.push((replica_id(replica), broker_id(at)));
        self.open(at, replica, Start::Learner, &places);
        for at in 0..3 {
            self.handle(at).set_peers(places.clone().into());
        }
        let others: Vec<_> = (0..3).filter(|&other| other != at).map(|at| 11 + at as u64).collect();
        self.drive(&[others[0], others[1], replica], &[11 + at as u64], true);
    }
}

/// Corrupts the file `path` by flipping one bit of the byte at `position`.
fn damage(path: &std::path::Path, position: u64) {
    use std::os::unix::fs::FileExt as _;
    let file = std::fs::OpenOptions::new().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, position).unwrap();
    file.write_all_at(&[byte[0] ^ 0x40], position).unwrap();
}

#[test]
fn replacement_replica_reuses_intact_data_of_old_one() {
    let config = ShardsConfig { checkpoint_entries: 10, pull_bytes: 8 << 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    for _ in 0..10 {
        cluster.write_many(100);
    }
    cluster.until_equal(&[0, 1, 2]);
    // Only entries up to the source's checkpoint are reused, and checkpoints are written in the background. A replica
    // may not have heard yet that its newest file is complete, so the test waits for one more.
    until("the checkpoints cover the writes", || (0..3).all(|at| cluster.checkpointed(at) >= 990).then_some(()));
    cluster.write_many(20);
    until("the next checkpoints are written", || (0..3).all(|at| cluster.checkpointed(at) >= 1010).then_some(()));
    let at = (cluster.leader() + 1) % 3;
    let mut segments = cluster.segments(at);
    let middle = |path: &std::path::Path| std::fs::metadata(path).unwrap().len() / 2;
    // A segment may hold nothing but the entry of a new leader.
    segments.retain(|path| middle(path) > 100);
    assert!(segments.len() > 10, "{segments:?}");
    cluster.kill(at, true);
    // Damages two bytes and deletes one file.
    damage(&segments[2], middle(&segments[2]));
    damage(&segments[5], 100);
    damage(&segments[5], middle(&segments[5]));
    std::fs::remove_file(&segments[7]).unwrap();
    // Also damages the file with the replica's id.
    damage(&segments[0].with_file_name("replica"), 20);
    cluster.restart(at);
    cluster.replace(at, 99);
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
    let (pulled, size) = (cluster.metrics(at).pulled_bytes, cluster.status(at).size_bytes);
    assert!(size > 900_000 && pulled < 150_000, "{pulled} of {size} bytes were copied");
    // The replica must work like any other and acknowledge its whole log.
    cluster.kill(at, true);
    cluster.restart(at);
    cluster.open(at, 99, Start::Learner, &initial_voters());
    cluster.until_equal(&[0, 1, 2]);
}

#[test]
fn data_of_another_history_is_not_reused() {
    let config = ShardsConfig { checkpoint_entries: 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many(20);
    cluster.until_equal(&[0, 1, 2]);
    // The replica's uncommitted entries are intact and flushed, but the Raft group has committed other entries instead.
    let old = cluster.cut_leader_with_tail(300);
    for _ in 0..300 {
        cluster.write();
    }
    cluster.kill(old, true);
    cluster.restart(old);
    cluster.replace(old, 99);
    cluster.write_many(10);
    cluster.until_equal(&[0, 1, 2]);
}

#[test]
fn many_small_missing_entries_cause_no_snapshot_transfer() {
    let config = ShardsConfig { checkpoint_entries: 10, snapshot_after_bytes: 256 << 10, ..config() };
    let mut cluster = Cluster::bootstrapped(config, small_segments());
    cluster.write_many_of(200, 20_000);
    cluster.until_equal(&[0, 1, 2]);
    let away = (cluster.leader() + 1) % 3;
    cluster.cut(away);
    // The replica may have been slower than the others before.
    let before = cluster.metrics(away).pulled_bytes;
    // An estimate from the log's average entry size would be more than a megabyte.
    for _ in 0..10 {
        cluster.write_many_of(20, 10);
    }
    cluster.join(away);
    cluster.until_equal(&[0, 1, 2]);
    assert_eq!(cluster.metrics(away).pulled_bytes, before, "the leader sent the entries");
}

// ---- compaction ----

fn compacted_topic() -> (ShardsConfig, LogConfig) {
    let compaction = CompactionConfig { dirty_per_mille_min: 1, ..CompactionConfig::default() };
    let config = ShardsConfig {
        compaction_every: Duration::from_millis(20),
        compaction_bytes_per_second: 1 << 30,
        checkpoint_bytes: 32 << 10,
        replay_entries_max: 1,
        snapshot_after_bytes: 64 << 10,
        pull_bytes: 16 << 10,
        ..config()
    };
    (config, LogConfig { compaction: Some(compaction), ..small_segments() })
}

impl Cluster {
    /// Writes one single-record batch for each element of `numbers`, with that number as the record's value. The
    /// records cycle through `keys` different keys.
    fn write_keyed(&mut self, numbers: std::ops::Range<i32>, keys: i32) {
        let batches: Vec<_> = numbers
            .map(|number| {
                let mut builder = RecordBatchBuilder::new(Compression::None).producer(
                    ProducerId::new(1),
                    ProducerEpoch::new(0),
                    Sequence::new(self.next_sequence),
                );
                self.next_sequence += 1;
                let mut value = vec![7; 900];
                value[..4].copy_from_slice(&number.to_be_bytes());
                let key = (number % keys).to_be_bytes();
                builder.append(Timestamp::new(1_000), Some(&key), Some(&value), []).unwrap();
                let bytes = builder.build();
                let header = BatchHeader::parse(&bytes).unwrap();
                (bytes, header)
            })
            .collect();
        self.write_all(&batches);
    }

    /// Reads the log on the broker with index `at`. Returns the latest value of each record key, and the number of
    /// records.
    fn view(&self, at: usize) -> (HashMap<i32, i32>, usize) {
        let number = |bytes: &[u8]| i32::from_be_bytes(bytes[..4].try_into().unwrap());
        let (mut view, mut count) = (HashMap::new(), 0);
        for split in flowstone_protocol::batch::split_batches(self.all_bytes(at).into()) {
            let (header, batch) = split.unwrap();
            if header.attributes.is_control() {
                continue;
            }
            for record in flowstone_protocol::record::records(batch, 1 << 20).unwrap() {
                let record = record.unwrap();
                view.insert(number(&record.key.unwrap()), number(&record.value.unwrap()));
                count += 1;
            }
        }
        (view, count)
    }
}

#[test]
fn follower_behind_compacted_log_copies_remaining_records() {
    let (config, log) = compacted_topic();
    let mut cluster = Cluster::bootstrapped(config, log);
    cluster.write_keyed(0..20, 10);
    let leader = cluster.leader();
    let behind = (0..3).find(|&at| at != leader).unwrap();
    cluster.kill(behind, true);
    cluster.write_keyed(20..800, 10);
    let expected: HashMap<i32, i32> = (0..10).map(|key| (key, 790 + key)).collect();
    // Readers must see the same last values during and after compaction.
    until("the log is compacted", || {
        let at = cluster.leader();
        assert_eq!(cluster.view(at).0, expected);
        (cluster.view(at).1 < 300).then_some(())
    });
    cluster.restart(behind);
    cluster.open_initial_voter(behind);
    let others = (0..3).filter(|&at| at != behind).count();
    assert_eq!(others, 2);
    until_or(
        "it has caught up",
        || format!("{:?}", cluster.status(behind)),
        || {
            let (status, leader) = (cluster.status(behind), cluster.status(cluster.leader()));
            (status.high_watermark == leader.high_watermark && status.end_offset == leader.end_offset).then_some(())
        },
    );
    let own = broker_id(behind);
    let by_offset = |pulls: &[(BrokerId, BrokerId, PullWhat)]| {
        pulls.iter().filter(|(by, _, what)| *by == own && matches!(what, PullWhat::Offsets { .. })).count()
    };
    assert!(by_offset(&cluster.network.pulls.lock().unwrap()) > 1, "the log was copied in several offset ranges");
    assert_eq!(cluster.view(behind).0, expected);
    // The replica must work like any other, and be able to lead.
    cluster.write_keyed(800..900, 10);
    let expected: HashMap<i32, i32> = (0..10).map(|key| (key, 890 + key)).collect();
    for at in 0..3 {
        until("all have it", || (cluster.view(at).0 == expected).then_some(()));
        until("removed records are not counted", || {
            (cluster.status(at).records == cluster.view(at).1 as u64).then_some(())
        });
    }
    cluster.lead(behind);
    cluster.write_keyed(900..950, 10);
    assert_eq!(cluster.view(behind).0.values().copied().max(), Some(949));
}

#[test]
fn damaged_compacted_segment_is_replaced_from_another_replica() {
    let (config, log) = compacted_topic();
    let scrubs = ShardsConfig { scrub_bytes_per_second: 64 << 20, scrub_every: Duration::from_millis(50), ..config };
    let mut cluster = Cluster::bootstrapped(scrubs, log);
    cluster.write_keyed(0..600, 10);
    let at = cluster.leader();
    let dir = cluster.brokers[at].as_ref().unwrap().data_dir.replica_dir(TP);
    let cleaned = || -> Option<PathBuf> {
        let names = std::fs::read_dir(&dir).unwrap().filter_map(|entry| entry.unwrap().file_name().into_string().ok());
        names.filter(|name| name.ends_with(".log") && name.matches('-').count() == 2).min().map(|name| dir.join(name))
    };
    until("the log is compacted", || (cluster.metrics(at).compactions > 0).then_some(()));
    let expected = cluster.view(at).0;
    // A compaction pass may replace the damaged file at this moment. If so, another file is damaged.
    let mut damaged = HashSet::new();
    until("damage is found and repaired", || {
        if let Some(path) = cleaned()
            && let Ok(bytes) = std::fs::read(&path)
            && bytes.len() > 100
            && damaged.insert(path.clone())
        {
            // The file is changed in place, as it may be open.
            use std::os::unix::fs::FileExt as _;
            let last = bytes.len() - 1;
            let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
            file.write_all_at(&[bytes[last] ^ 1], last as u64).unwrap();
        }
        (cluster.metrics(at).repaired_ranges > 0).then_some(())
    });
    until("the log is intact", || {
        let answer = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| cluster.view(at).0));
        (answer.ok()? == expected).then_some(())
    });
}

#[test]
fn damaged_entries_compacted_elsewhere_are_replaced_by_remaining_records() {
    let (compacting, log) = compacted_topic();
    let still = ShardsConfig { compaction_bytes_per_second: 0, ..compacting.clone() };
    let mut cluster = Cluster::bootstrapped(still.clone(), log);
    cluster.write_keyed(0..600, 10);
    let expected: HashMap<i32, i32> = (0..10).map(|key| (key, 590 + key)).collect();
    cluster.until_equal(&[0, 1, 2]);
    let at = (cluster.leader() + 1) % 3;
    for broker in 0..3 {
        cluster.kill(broker, false);
    }
    cluster.config = compacting;
    let others = [(at + 1) % 3, (at + 2) % 3];
    for other in others {
        cluster.restart(other);
        cluster.open_initial_voter(other);
    }
    for other in others {
        until("it is compacted", || (cluster.metrics(other).compaction_freed_bytes > 300 << 10).then_some(()));
    }
    cluster.config = ShardsConfig { scrub_bytes_per_second: 64 << 20, scrub_every: Duration::from_millis(50), ..still };
    cluster.restart(at);
    let damaged = cluster.segments(at)[3].clone();
    damage(&damaged, std::fs::metadata(&damaged).unwrap().len() / 2);
    cluster.open_initial_voter(at);
    until_or(
        "it is replaced",
        || format!("{:?}", cluster.metrics(at)),
        || (cluster.metrics(at).repaired_ranges > 0).then_some(()),
    );
    until("the damaged segment is deleted", || (!damaged.exists()).then_some(()));
    until("it has all of it", || {
        (cluster.status(at).high_watermark == cluster.status(cluster.leader()).high_watermark).then_some(())
    });
    assert_eq!(cluster.view(at).0, expected);
    let (own, pulls) = (broker_id(at), cluster.network.pulls.lock().unwrap().clone());
    assert!(pulls.iter().any(|(by, _, what)| *by == own && matches!(what, PullWhat::Offsets { .. })), "by offset");
    // The replica must work like any other, and be able to lead.
    cluster.write_keyed(600..700, 10);
    let expected: HashMap<i32, i32> = (0..10).map(|key| (key, 690 + key)).collect();
    for broker in 0..3 {
        until("all have it", || (cluster.view(broker).0 == expected).then_some(()));
    }
    cluster.lead(at);
    cluster.write_keyed(700..720, 10);
    assert_eq!(cluster.view(at).0.values().copied().max(), Some(719));
}

#[test]
fn leader_with_damaged_uncommitted_entry_is_replaced() {
    let mut cluster = Cluster::bootstrapped(config(), small_segments());
    cluster.write_many(20);
    cluster.until_equal(&[0, 1, 2]);
    let at = cluster.leader();
    let others = [(at + 1) % 3, (at + 2) % 3];
    for other in others {
        cluster.kill(other, false);
    }
    // From now on, no other replica receives the leader's entries.
    let (before, handle) = (cluster.status(at).end_offset, cluster.handle(at).clone());
    for sequence in 20..320 {
        let (bytes, header) = batch(1, sequence, 1, 900);
        let (sender, _) = oneshot::channel();
        handle.produce(bytes, header, Acks::Quorum, Permit::unbounded(), Reply::from(sender));
    }
    drop(handle);
    until("it has all of it", || (cluster.status(at).end_offset >= before.plus(300)).then_some(()));
    cluster.kill(at, false);
    cluster.restart(at);
    cluster.open_initial_voter(at);
    let damaged = cluster.segments(at)[2].clone();
    damage(&damaged, std::fs::metadata(&damaged).unwrap().len() / 2);
    // A replica with fewer entries must not get this replica's vote.
    cluster.restart(others[0]);
    cluster.open_initial_voter(others[0]);
    until_or(
        "the leader steps down",
        || format!("{:?}", cluster.status(at)),
        || matches!(cluster.status(at).health, Health::Lost { .. }).then_some(()),
    );
    cluster.restart(others[1]);
    cluster.open_initial_voter(others[1]);
    cluster.next_sequence = 20;
    cluster.write();
    assert_ne!(cluster.leader(), at);
    cluster.until_equal(&others);
}
