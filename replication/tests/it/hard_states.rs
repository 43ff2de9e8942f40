//! Tests of replicas' hard states: term, vote, and the index up to which the log is flushed.
//!
//! - Writing the flushed index must not overwrite a newer term or vote, and vice versa.
//! - A vote is sent only after it is durable, whatever happens to the replica meanwhile.
//! - A replica that is asked for entries learns from the request which entries are committed.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use flowstone_protocol::{
    BrokerId, ControlFormat, DirectoryId, Error, ErrorCode, PartitionId, RaftIndex, ReplicaId, Term, Timestamp,
    TopicPartition,
};
use flowstone_replication::{
    Event, FlushMode, GroupMessage, JobKind, LogConfig, ManualShards, PeerBody, PeerMessage, PeerTransport, PullAnswer,
    PullRequest, PullWhat, ReplicaHandle, ReplicaSpec, Reply, RetentionConfig, ShardsConfig, Start,
};
use flowstone_storage::sim_disk::{Crash, Operation};
use flowstone_storage::{DataDir, EntryBody, HardState, HardStateFile, Log, LogEntry, SimDisk};
use tokio::sync::oneshot;

use crate::ledger::{Ledger, batch};
use crate::manual::Jobs;
use crate::shell::{Shell, TP, config, create, without_journal};

const US: u64 = 11;
const LEADER: u64 = 22;
const CANDIDATE: u64 = 33;

/// Creates a replica that is a follower in term 2. The follower has written three entries, and the test holds back its
/// flushes.
fn follower() -> Shell<Ledger> {
    let disk = SimDisk::new(1);
    let dir = PathBuf::from("/data/replica");
    create(&disk.shared(), &dir, US, &[US, LEADER, CANDIDATE]);
    let mut shell =
        Shell::open(&disk.shared(), &dir, LogConfig::default(), None, Ledger::default(), config(US)).unwrap();
    shell.holds_flushes = true;
    shell.step([append(2, 2, 2)]);
    shell.step([append(3, 2, 2), append(4, 2, 2)]);
    // The flush in progress covers only the first entry.
    let first = shell.run_flush().expect("a flush was ordered");
    shell.step([first]);
    shell
}

fn message(from: u64, term: u64, body: PeerBody) -> Event<Ledger> {
    let (from, to) = (ReplicaId::new(from), ReplicaId::new(US));
    Event::Peer(PeerMessage { from, to, term: Term::new(term), body })
}

/// Returns a Raft append message with one entry, which has the given `index` and `term`. `previous_term` is the term of
/// the entry before it. The entry is a no-op if it is the first of its term, and a data batch otherwise.
fn append(index: u64, term: u64, previous_term: u64) -> Event<Ledger> {
    let previous_term = Term::new(if index == 2 { 1 } else { previous_term });
    let body = if index == 2 || term != previous_term.get() {
        EntryBody::Control { ctype: flowstone_protocol::ControlType::NoOp, payload: bytes::Bytes::new() }
    } else {
        EntryBody::Batch(batch(1, index as i32, 1, 50).0)
    };
    let entry = LogEntry { index: RaftIndex::new(index), term: Term::new(term), body };
    message(
        if term == 2 { LEADER } else { CANDIDATE },
        term,
        PeerBody::Append {
            previous_index: RaftIndex::new(index - 1),
            previous_term,
            commit: RaftIndex::new(1),
            flush_first: false,
            entries: vec![entry],
        },
    )
}

fn vote(term: u64) -> Event<Ledger> {
    message(
        CANDIDATE,
        term,
        PeerBody::Vote {
            pre: false,
            last_index: RaftIndex::new(9),
            last_term: Term::new(2),
            commit: RaftIndex::new(1),
            commit_term: Term::new(1),
            transfer: true,
        },
    )
}

/// Passes `events` to the replica and returns the hard state that would end up on disk, if any. The replica may request
/// two hard-state writes: one for its term and vote, and a later one for the index up to which its log is flushed. If
/// it requests both, the later one is returned.
fn written(shell: &mut Shell<Ledger>, events: impl IntoIterator<Item = Event<Ledger>>) -> Option<HardState> {
    let fx = shell.replica.step(events, shell.now);
    let says = fx.flushed.or(fx.hard_state.map(|(_, state)| state));
    shell.perform(fx);
    says
}

#[test]
fn flushed_index_does_not_overwrite_vote_of_same_step() {
    let mut shell = follower();
    let flushed = shell.run_flush().expect("the next flush was ordered");
    let says = written(&mut shell, [flushed, vote(3)]).unwrap();
    assert_eq!((says.term, says.vote), (Term::new(3), Some(ReplicaId::new(CANDIDATE))));
    assert_eq!(says.flushed, RaftIndex::new(4), "the flushed index is written too");
}

#[test]
fn flushed_index_excludes_entries_about_to_be_truncated() {
    let mut shell = follower();
    let flushed = shell.run_flush().expect("the next flush was ordered");
    let says = written(&mut shell, [flushed, append(4, 3, 2)]).unwrap();
    assert_eq!(says.flushed, RaftIndex::new(3), "entry 4 is about to be replaced");
}

/// Checks that the follower answers both kinds of heartbeat of the leader of term 3, and sends nothing else.
#[track_caller]
fn assert_only_heartbeats_are_answered(shell: &mut Shell<Ledger>) {
    shell.sent.retain(|message| message.term == Term::new(3));
    shell.step([
        message(CANDIDATE, 3, PeerBody::Heartbeat { commit: RaftIndex::new(0) }),
        message(CANDIDATE, 3, PeerBody::ReadIndex { request: 7 }),
    ]);
    let sent: Vec<PeerBody> = shell.sent.drain(..).map(|message| message.body).collect();
    let are_answers =
        matches!(sent[..], [PeerBody::HeartbeatResponse { .. }, PeerBody::ReadIndexAnswer { request: 7, .. }]);
    assert!(are_answers, "{sent:?}");
}

#[test]
fn heartbeats_are_answered_while_term_and_entries_are_flushed() {
    let mut shell = follower();
    shell.holds_hard_states = true;
    shell.step([append(5, 3, 2)]);
    assert_only_heartbeats_are_answered(&mut shell);
}

#[test]
fn heartbeats_are_answered_at_each_step_of_a_truncation() {
    let mut shell = follower();
    shell.step([append(4, 3, 2)]);
    // The flushes of the old entries, of the cut, and of the new entry.
    for term_of_entry in [Some(2), None, Some(3)] {
        assert_eq!(shell.replica.log().term_at(RaftIndex::new(4)), term_of_entry.map(Term::new));
        assert_only_heartbeats_are_answered(&mut shell);
        let flushed = shell.run_flush().expect("the flush is left to the pool");
        shell.step([flushed]);
    }
    assert_eq!(shell.replica.persisted(), RaftIndex::new(4));
}

#[test]
fn voter_starts_no_election_while_its_vote_is_flushed_and_does_later() {
    let mut shell = follower();
    shell.holds_flushes = false;
    shell.holds_hard_states = true;
    shell.step([vote(3)]);
    let has_campaigned_after = |shell: &mut Shell<Ledger>, ticks: usize| {
        (0..ticks).for_each(|_| shell.step([Event::Tick]));
        shell.sent.iter().any(|message| matches!(message.body, PeerBody::Vote { .. }))
    };
    has_campaigned_after(&mut shell, 30);
    shell.holds_hard_states = false;
    assert!(!has_campaigned_after(&mut shell, 60), "the other voters may be as slow");
    assert!(has_campaigned_after(&mut shell, 30), "the candidate has died");
}

/// A broker with one shard and one replica.
struct Broker {
    dir: Arc<DataDir>,
    shards: ManualShards<Ledger>,
    jobs: Arc<Jobs>,
    outbox: Arc<Outbox>,
    now: Instant,
}

/// Transport that keeps all messages that were sent.
#[derive(Debug, Default)]
struct Outbox(Mutex<Vec<PeerMessage>>);

impl PeerTransport for Outbox {
    fn send(&self, _to: BrokerId, messages: Vec<GroupMessage>) {
        self.0.lock().unwrap().extend(messages.into_iter().map(|message| message.message));
    }

    fn pull(&self, _from: BrokerId, _request: PullRequest, reply: Reply<Result<PullAnswer, Error>>) {
        reply.send(Err(Error::new(ErrorCode::NoLeader, "this benchmark has no snapshot transfers")));
    }
}

impl Broker {
    fn start(sim: &SimDisk) -> Self {
        let dir = DataDir::open_or_create(sim.shared(), Path::new("/data"), DirectoryId::new(1), 4).unwrap();
        let (dir, jobs, now) = (Arc::new(dir), Arc::new(Jobs::default()), Instant::now());
        let outbox = Arc::new(Outbox::default());
        jobs.set_now(now);
        let clock = Arc::new(|| Timestamp::new(1_700_000_000_000));
        let config = ShardsConfig { shards: 1, ..without_journal() };
        let shards = ManualShards::start(&config, Arc::clone(&dir), clock, jobs.clone(), outbox.clone()).unwrap();
        let mut broker = Self { dir, shards, jobs, outbox, now };
        let mut opened = broker.open(TP, US);
        while opened.try_recv().is_err() {
            broker.go_on();
        }
        broker
    }

    /// Opens a replica of partition `tp`, with the replica id `replica`.
    fn open(&self, tp: TopicPartition, replica: u64) -> oneshot::Receiver<Result<ReplicaHandle<Ledger>, Error>> {
        let voters = [replica, LEADER, CANDIDATE];
        let spec = ReplicaSpec {
            tp,
            replica: ReplicaId::new(replica),
            dir: self.dir.replica_dir(tp).into(),
            log: LogConfig::default(),
            flush: FlushMode::Quorum,
            retention: RetentionConfig::default(),
            internal: false,
            control_format: ControlFormat::WithOffset,
            max_message_bytes: 1 << 20,
            peers: voters.map(|it| (ReplicaId::new(it), BrokerId::new(it as i32))).into(),
            start: Start::FirstVoter { voters: voters.map(ReplicaId::new).into() },
        };
        let (sender, opened) = oneshot::channel();
        self.shards.shards().open(spec, Ledger::default(), Reply::from(sender));
        opened
    }

    fn go_on(&mut self) {
        self.now += Duration::from_millis(10);
        self.jobs.set_now(self.now);
        self.shards.round(self.now);
        self.jobs.run();
    }

    /// Runs the test broker's shard until the predicate `is_so` returns true. On timeout, panics with the text `what`.
    fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        for _ in 0..20_000 {
            if is_so(self) {
                return;
            }
            self.go_on();
        }
        panic!("timed out waiting until {what}");
    }

    /// Delivers a Raft message to the replica under test. `from` is the sender's replica id, and `term` its term.
    fn deliver(&self, from: u64, term: u64, body: PeerBody) {
        self.deliver_to((TP, US), from, term, body);
    }

    fn deliver_to(&self, (tp, to): (TopicPartition, u64), from: u64, term: u64, body: PeerBody) {
        let message = PeerMessage { from: ReplicaId::new(from), to: ReplicaId::new(to), term: Term::new(term), body };
        self.shards.shards().deliver(BrokerId::new(from as i32), vec![GroupMessage { tp, message }]);
    }

    /// Returns the votes that the replica has sent: receiver and term.
    fn votes(&self) -> Vec<(ReplicaId, Term)> {
        let sent = self.outbox.0.lock().unwrap();
        let is_vote = |body: &PeerBody| matches!(body, PeerBody::VoteResponse { pre: false, reject: false, .. });
        sent.iter().filter(|it| is_vote(&it.body)).map(|it| (it.to, it.term)).collect()
    }

    fn stop(mut self) {
        self.shards.stop();
        while self.shards.stopped().is_none() {
            self.go_on();
        }
    }
}

/// Returns a vote request from a candidate whose log is at least as up to date as that of any replica in these tests.
fn call(term: u64) -> PeerBody {
    PeerBody::Vote {
        pre: false,
        last_index: RaftIndex::new(9),
        last_term: Term::new(term - 1),
        commit: RaftIndex::new(1),
        commit_term: Term::new(1),
        transfer: true,
    }
}

/// Reads from the hard-state file the index up to which the replica's log is flushed. The replica would start from this
/// value if it were reopened.
fn noted(sim: &SimDisk) -> RaftIndex {
    let dir = DataDir::open_or_create(sim.shared(), Path::new("/data"), DirectoryId::new(1), 4).unwrap();
    let (file, ..) = HardStateFile::open(sim.shared(), &dir.hard_state_dir(), dir.hard_state_file_of(TP)).unwrap();
    file.state(ReplicaId::new(US)).expect("it has voted").flushed
}

#[test]
fn opening_records_entries_above_flushed_index() {
    let sim = SimDisk::new(1);
    let mut broker = Broker::start(&sim);
    // The replica starts an election, so it has a hard state.
    broker
        .until("it is a candidate", |it| it.shards.replicas().any(|replica| replica.hard_state().term > Term::new(0)));
    broker.stop();
    let before = noted(&sim);
    // Flushes entries. The power fails before the new flushed index is written to the hard-state file.
    let dir = DataDir::open_or_create(sim.shared(), Path::new("/data"), DirectoryId::new(1), 4).unwrap();
    let now = Timestamp::new(1_700_000_000_000);
    let mut log = Log::open(sim.shared(), &dir.replica_dir(TP), LogConfig::default(), before, now).unwrap();
    for _ in 0..3 {
        let (index, term) = (log.last_index().next(), Term::new(1));
        log.append(&[LogEntry { index, term, body: EntryBody::Batch(batch(1, index.get() as i32, 1, 50).0) }], now)
            .unwrap();
    }
    let flushed = log.flush().unwrap();
    drop((log, dir));
    sim.restart(Crash::Power);
    assert!(noted(&sim) == before && before < flushed);
    let mut broker = Broker::start(&sim);
    for _ in 0..110 {
        broker.go_on();
    }
    drop(broker);
    sim.restart(Crash::Power);
    assert_eq!(noted(&sim), flushed);
}

#[test]
fn replica_is_not_reopened_during_flush_of_its_vote() {
    let sim = SimDisk::new(1);
    let mut broker = Broker::start(&sim);
    broker.jobs.hold(Some(JobKind::HardState));
    broker.deliver(LEADER, 7, call(7));
    broker.until("its vote is being flushed", |it| it.jobs.held() > 0);
    // The replica ends before its vote is durable, as a write to its log fails.
    sim.fail(Operation::Write, 0);
    let Event::Peer(PeerMessage { body, .. }) = append(2, 7, 1) else { unreachable!("an append") };
    broker.deliver(LEADER, 7, body);
    broker.until("the replica stops", |it| it.shards.replicas().count() == 0);
    sim.cancel_faults();
    // However long the flush takes, a repeated request for a vote must get no answer.
    for _ in 0..3_000 {
        broker.deliver(LEADER, 7, call(7));
        broker.go_on();
    }
    assert_eq!((broker.shards.replicas().count(), broker.votes()), (0, vec![]));
    broker.jobs.hold(None);
    broker.until("the replica is reopened", |it| it.shards.replicas().count() == 1);
    // After the reopening, a vote must wait for its own flush.
    broker.jobs.hold(Some(JobKind::HardState));
    broker.deliver(CANDIDATE, 10_000, call(10_000));
    broker.until("that is being flushed", |it| it.jobs.held() > 0);
    for _ in 0..10 {
        broker.go_on();
    }
    assert_eq!(broker.votes(), [], "it is not durable");
    broker.jobs.hold(None);
    broker.until("it votes", |it| !it.votes().is_empty());
    assert_eq!(broker.votes(), [(ReplicaId::new(CANDIDATE), Term::new(10_000))]);
}

#[test]
fn replica_opened_during_hard_state_failure_can_vote() {
    let sim = SimDisk::new(1);
    let mut broker = Broker::start(&sim);
    let file_number = broker.dir.hard_state_file_of(TP);
    let others = (0..).map(|partition| TopicPartition::new(TP.topic, PartitionId::new(partition)));
    let other = others
        .filter(|tp| *tp != TP)
        .find(|tp| broker.dir.hard_state_file_of(*tp) == file_number)
        .expect("one in four");
    // The replica is still being opened when its hard-state file fails because of another replica.
    broker.jobs.hold(Some(JobKind::Work));
    let opened = broker.open(other, 12);
    broker.until("it is being opened", |it| it.jobs.held() > 0);
    sim.fail(Operation::Sync, 0);
    broker.deliver(LEADER, 7, call(7));
    broker.until("the other replica stops", |it| it.shards.replicas().count() == 0);
    sim.cancel_faults();
    broker.jobs.hold(None);
    for _ in 0..1_000 {
        broker.deliver_to((other, 12), CANDIDATE, 9_000, call(9_000));
        broker.go_on();
    }
    assert!(broker.votes().contains(&(ReplicaId::new(CANDIDATE), Term::new(9_000))), "{:?}", broker.votes());
    drop(opened);
}

/// A replica must serve entries that the requester knows to be committed, even if the serving replica does not know
/// that they are.
///
/// This matters if the leader dies during a snapshot transfer to the requester. The serving replica could learn the
/// commit index only from a new leader, but no leader can be elected until the requester has the entries.
#[test]
fn entries_are_copied_to_requester_that_knows_their_commit() {
    let sim = SimDisk::new(1);
    let mut broker = Broker::start(&sim);
    for (index, previous_term) in [(2, 1), (3, 7), (4, 7)] {
        let Event::Peer(PeerMessage { body, .. }) = append(index, 7, previous_term) else { unreachable!("an append") };
        broker.deliver(LEADER, 7, body);
    }
    broker.until("the replica has the entries", |it| {
        it.shards.replicas().any(|it| it.log().last_index() == RaftIndex::new(4))
    });
    let mut pull = |committed: Option<(u64, u64)>| {
        let (reply, mut answer) = oneshot::channel();
        let committed = committed.map(|(index, term)| (RaftIndex::new(index), Term::new(term)));
        let what =
            PullWhat::Batches { first: RaftIndex::new(2), last: RaftIndex::new(4), max_bytes: 1 << 20, committed };
        broker.shards.shards().serve_pull(PullRequest { tp: TP, of: ReplicaId::new(US), what }, Reply::from(reply));
        loop {
            broker.go_on();
            if let Ok(answer) = answer.try_recv() {
                return answer;
            }
        }
    };
    for unknown in [None, Some((4, 6)), Some((5, 7)), Some((1, 1))] {
        let refused = pull(unknown).expect_err("no replica knows that they are committed");
        assert!(refused.message.contains("not known to be committed"), "{refused}");
    }
    let Ok(PullAnswer::Batches { next, commit, .. }) = pull(Some((4, 7))) else {
        panic!("the entries are not returned")
    };
    assert_eq!((next, commit), (RaftIndex::new(5), RaftIndex::new(1)));
    let Ok(PullAnswer::Batches { next, .. }) = pull(Some((3, 7))) else { panic!("the entries are not returned") };
    assert_eq!(next, RaftIndex::new(4), "only committed entries are returned");
}
