//! Simulates three replicas of one Raft group. Messages are lost, reordered and delayed, processes are killed, the
//! power fails, and flushes are slow. Acknowledged records must survive the loss of any minority, and all logs must
//! become equal.
//!
//! The simulation has no transport and no snapshot transfers, so logs keep all their entries.

mod lost_votes;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_basics::random::Random;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::{BatchHeader, Offset, ReplicaId, Term, Timestamp};
use flowstone_replication::{Acks, Event, LogConfig, PeerBody, PeerMessage, Produced, Role};
use flowstone_storage::sim_disk::Crash;
use flowstone_storage::{EntryBody, HardState, SimDisk};
use tokio::sync::oneshot::error::TryRecvError;

use crate::ledger::{Ledger, batch};
use crate::shell::{Answer, Shell, config, create, produce};

const VOTERS: [u64; 3] = [11, 22, 33];
const STEPS: u64 = 6_000;

struct Node {
    id: u64,
    disk: SimDisk,
    dir: PathBuf,
    shell: Shell<Ledger>,
    /// Whether the replica neither sends nor receives messages.
    cut_off: bool,
}

#[derive(Debug, Default)]
struct Seen {
    acknowledged: u64,
    leaders: u64,
    crashes: u64,
    truncations: u64,
}

struct Group {
    random: Random,
    nodes: Vec<Node>,
    on_the_way: Vec<PeerMessage>,
    waiting: Vec<((i64, i32), Answer<Produced>)>,
    sent: BTreeMap<(i64, i32), Bytes>,
    acknowledged: BTreeMap<(i64, i32), Offset>,
    led_by: BTreeMap<Term, u64>,
    next_sequence: i32,
    seen: Seen,
}

fn open(disk: &SimDisk, dir: &Path, id: u64, hard_state: Option<HardState>, random: &mut Random) -> Shell<Ledger> {
    let mut config = config(id);
    config.seed = random.bits();
    let log = LogConfig { segment_bytes: 1 << 20, zero_ahead_bytes: 4 << 10, ..LogConfig::default() };
    let mut shell = Shell::open(&disk.shared(), dir, log, hard_state, Ledger::default(), config)
        .unwrap_or_else(|error| panic!("replica {id} opens again: {error}"));
    shell.holds_flushes = true;
    shell.holds_hard_states = true;
    shell.holds_checkpoints = true;
    shell
}

impl Group {
    fn new(seed: u64) -> Self {
        let mut random = Random::from_seed(seed);
        let nodes = VOTERS
            .iter()
            .map(|&id| {
                let disk = SimDisk::new(seed ^ id);
                let dir = PathBuf::from("/data/replica");
                create(&disk.shared(), &dir, id, &VOTERS);
                let shell = open(&disk, &dir, id, None, &mut random);
                Node { id, disk, dir, shell, cut_off: false }
            })
            .collect();
        Self {
            random,
            nodes,
            on_the_way: Vec::new(),
            waiting: Vec::new(),
            sent: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            led_by: BTreeMap::new(),
            next_sequence: 0,
            seen: Seen::default(),
        }
    }

    fn step(&mut self, at: usize, event: Event<Ledger>) {
        let node = &mut self.nodes[at];
        let end = node.shell.replica.status().end_offset;
        node.shell.step([event]);
        assert!(node.shell.ended.is_none(), "replica {} ended: {:?}", node.id, node.shell.ended);
        let status = node.shell.replica.status();
        self.seen.truncations += u64::from(status.end_offset < end);
        if matches!(status.role, Role::Leader | Role::Elected) {
            let leader = *self.led_by.entry(status.term).or_insert(node.id);
            assert_eq!(leader, node.id, "two leaders in term {}", status.term);
        }
        self.on_the_way.append(&mut node.shell.sent);
    }

    fn work(&mut self, at: usize) {
        let shell = &mut self.nodes[at].shell;
        let event = match self.random.below(3) {
            0 => shell.run_flush(),
            1 => shell.run_hard_state(),
            _ => shell.run_checkpoint(),
        };
        if let Some(event) = event {
            self.step(at, event);
        }
    }

    fn deliver(&mut self) {
        if self.on_the_way.is_empty() {
            return;
        }
        // Delivers the oldest message in most cases, and otherwise a random one.
        let which = if self.random.one_in(4) { self.random.below(self.on_the_way.len() as u64) as usize } else { 0 };
        let message = self.on_the_way.remove(which);
        let place = |id: ReplicaId| VOTERS.iter().position(|&voter| voter == id.get()).expect("one of the three");
        let (from, to) = (place(message.from), place(message.to));
        let lost = self.nodes[from].cut_off || self.nodes[to].cut_off || self.random.one_in(50);
        if !lost {
            if self.random.one_in(50) {
                self.on_the_way.push(message.clone());
            }
            self.step(to, Event::Peer(message));
        }
    }

    fn crash(&mut self, at: usize) {
        self.seen.crashes += 1;
        let kind = if self.random.one_in(2) { Crash::Power } else { Crash::Process };
        let node = &mut self.nodes[at];
        let hard_state = node.shell.hard_state;
        node.disk.restart(kind);
        node.shell = open(&node.disk, &node.dir, node.id, hard_state, &mut self.random);
    }

    fn write(&mut self, at: usize) {
        let key = if self.random.one_in(5) && self.next_sequence > 0 {
            (7, self.random.below(self.next_sequence as u64) as i32)
        } else {
            self.next_sequence += 1;
            (7, self.next_sequence - 1)
        };
        let (bytes, header) = batch(key.0, key.1, 1, 60);
        self.sent.insert(key, bytes.clone());
        let (event, answer) = produce((bytes, header), Acks::Quorum);
        self.waiting.push((key, answer));
        self.step(at, event);
    }

    fn collect(&mut self) {
        for (key, mut answer) in std::mem::take(&mut self.waiting) {
            match answer.try_recv() {
                Ok(Ok(produced)) => {
                    self.seen.acknowledged += 1;
                    let before = *self.acknowledged.entry(key).or_insert(produced.base_offset);
                    assert_eq!(before, produced.base_offset, "{key:?} is acknowledged at one offset");
                }
                Ok(Err(error)) => assert!(error.is_retriable(), "{error}"),
                Err(TryRecvError::Empty) => self.waiting.push((key, answer)),
                // The leader crashed.
                Err(TryRecvError::Closed) => {}
            }
        }
    }

    fn leader(&self) -> Option<usize> {
        (0..3)
            .filter(|&at| self.nodes[at].shell.replica.status().role == Role::Leader)
            .max_by_key(|&at| self.nodes[at].shell.replica.status().term)
    }

    /// Runs the pending log flushes and hard-state flushes of the given replicas.
    fn flush(&mut self, which: &[usize]) {
        for &at in which {
            while let Some(event) = self.nodes[at].shell.run_hard_state().or_else(|| self.nodes[at].shell.run_flush()) {
                self.step(at, event);
            }
        }
    }

    /// Advances the clock by one tick and delivers all messages. Only the replicas listed in `flushing` complete their
    /// disk flushes.
    fn go_on(&mut self, flushing: &[usize]) {
        for at in 0..3 {
            self.step(at, Event::Tick);
        }
        self.deliver_all(flushing);
    }

    /// Works like [`Self::go_on`], but without a tick.
    fn deliver_all(&mut self, flushing: &[usize]) {
        while !self.on_the_way.is_empty() {
            let message = self.on_the_way.remove(0);
            let to = VOTERS.iter().position(|&voter| voter == message.to.get()).expect("one of the three");
            self.step(to, Event::Peer(message));
            self.flush(flushing);
        }
        self.flush(flushing);
        self.collect();
    }

    fn log_of(&mut self, at: usize) -> BTreeMap<i64, (BatchHeader, Bytes)> {
        let replica = &self.nodes[at].shell.replica;
        let (first, last) = (replica.log().first_index().get(), replica.log().committed_index().get());
        let mut shell = open_again(&mut self.nodes[at], &mut self.random);
        let log = &mut shell;
        (first..=last)
            .map(|index| {
                let bytes = log.stored_batch(index.into()).expect("a committed entry can be read");
                let (header, batch) = split_batches(bytes).next().expect("one batch").expect("a whole one");
                (header.base_offset.get(), (header, batch))
            })
            .collect()
    }
}

/// Closes a replica's log and reopens only the log, without Raft, to see which entries are on the disk.
fn open_again(node: &mut Node, random: &mut Random) -> flowstone_storage::Log {
    let hard_state = node.shell.hard_state;
    let replica = std::mem::replace(&mut node.shell, {
        // Takes the place of the replica while its log is open.
        let disk = SimDisk::new(random.bits());
        let dir = PathBuf::from("/elsewhere");
        create(&disk.shared(), &dir, node.id, &VOTERS);
        open(&disk, &dir, node.id, None, random)
    })
    .replica;
    let config = replica.log().config().clone();
    drop(replica.into_log().close());
    let flushed = hard_state.map_or(flowstone_storage::checkpoint::CREATION_INDEX, |state| state.flushed);
    flowstone_storage::Log::open(node.disk.shared(), &node.dir, config, flushed, Timestamp::new(0)).expect("it opens")
}

/// Runs the simulation with one seed, and returns counts of what happened in the run. If `stormy` is set, the run has
/// frequent elections, crashes right after votes, and hardly any writes.
fn run(seed: u64, stormy: bool) -> Seen {
    let mut group = Group::new(seed);
    for _ in 0..STEPS {
        let at = group.random.below(3) as usize;
        let what = group.random.below(100);
        if stormy {
            match what {
                0..20 => group.step(at, Event::Tick),
                20..60 => group.deliver(),
                60..90 => group.work(at),
                90..92 => group.crash(at),
                92..95 => {
                    if let Some(leader) = group.leader() {
                        group.write(leader);
                    }
                }
                _ => {}
            }
            group.collect();
            continue;
        }
        match what {
            0..12 => group.step(at, Event::Tick),
            12..50 => group.deliver(),
            50..80 => group.work(at),
            80..95 => {
                if let Some(leader) = group.leader() {
                    group.write(leader);
                }
            }
            95 => {
                let count = group.nodes.iter().filter(|node| node.cut_off).count();
                let node = &mut group.nodes[at];
                node.cut_off = !node.cut_off && count == 0;
            }
            96 if group.random.one_in(3) => group.crash(at),
            97 => group.step(at, Event::CheckpointNow),
            _ => {}
        }
        group.collect();
    }

    // No more faults occur. One replica must lead, and all logs must become equal.
    for node in &mut group.nodes {
        node.cut_off = false;
        node.shell.holds_flushes = false;
        node.shell.holds_hard_states = false;
        node.shell.holds_checkpoints = false;
    }
    let mut healed = false;
    for _ in 0..2_000 {
        for at in 0..3 {
            group.nodes[at].shell.work();
            group.step(at, Event::Tick);
        }
        while !group.on_the_way.is_empty() {
            group.deliver();
        }
        group.collect();
        let marks: Vec<_> = group
            .nodes
            .iter()
            .map(|node| (node.shell.replica.status().high_watermark, node.shell.replica.status().end_offset))
            .collect();
        healed = group.leader().is_some() && marks.iter().all(|mark| *mark == marks[0] && mark.0 == mark.1);
        if healed {
            break;
        }
    }
    assert!(healed, "seed {seed}: no leader or different logs after all faults ended");
    group.seen.leaders = group.led_by.len() as u64;
    let logs: Vec<_> = (0..3).map(|at| group.log_of(at)).collect();
    assert!(logs[0] == logs[1] && logs[1] == logs[2], "seed {seed}: the logs differ");
    for (key, offset) in &group.acknowledged {
        let (header, stored) = logs[0]
            .get(&offset.get())
            .unwrap_or_else(|| panic!("seed {seed}: {key:?}, acknowledged at {offset}, is lost"));
        assert_eq!((header.producer_id.get(), header.base_sequence.get()), *key, "seed {seed}: at {offset}");
        assert_eq!(stored[16..], group.sent[key][16..], "seed {seed}: other bytes at {offset}");
    }
    group.seen
}

#[test]
fn acknowledged_records_survive_faults_of_a_minority() {
    let mut all = Seen::default();
    for seed in 0..25 {
        let seen = run(seed, false);
        all.acknowledged += seen.acknowledged;
        all.leaders += seen.leaders;
        all.crashes += seen.crashes;
        all.truncations += seen.truncations;
    }
    assert!(all.acknowledged > 1_000 && all.leaders > 50 && all.crashes > 200 && all.truncations > 10, "{all:?}");
}

#[test]
fn votes_survive_crashes_right_after_them() {
    let seen: Vec<_> = (0..25).map(|seed| run(seed, true)).collect();
    let leaders: u64 = seen.iter().map(|seen| seen.leaders).sum();
    let crashes: u64 = seen.iter().map(|seen| seen.crashes).sum();
    assert!(leaders > 300 && crashes > 2_000, "{leaders} leaders, {crashes} crashes");
}

#[test]
fn leader_with_slowly_flushing_followers_keeps_leading() {
    let mut group = Group::new(2);
    while group.leader().is_none() {
        group.go_on(&[0, 1, 2]);
    }
    let leader = group.leader().expect("just now");
    let term = group.nodes[leader].shell.replica.status().term;
    group.write(leader);
    for _ in 0..100 {
        group.go_on(&[leader]);
    }
    assert_eq!(group.seen.acknowledged, 0, "no majority has it on its disks");
    let status = group.nodes[leader].shell.replica.status();
    assert_eq!((status.role, status.term), (Role::Leader, term), "its followers are alive");
    while group.seen.acknowledged == 0 {
        group.go_on(&[0, 1, 2]);
    }
}

#[test]
fn follower_that_answers_but_flushes_nothing_is_not_in_sync_after_100_ticks() {
    let mut group = Group::new(2);
    while group.leader().is_none() {
        group.go_on(&[0, 1, 2]);
    }
    let leader = group.leader().expect("just now");
    let (other, hung) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut lagging_after = |ticks: u32, flushing: &[usize]| {
        for _ in 0..ticks {
            group.write(leader);
            group.go_on(flushing);
        }
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        group.step(leader, Event::Group { reply: flowstone_replication::Reply::from(sender) });
        let members = receiver.try_recv().expect("answered").expect("a status").members;
        assert!(members.iter().all(|member| member.is_active), "{members:?}");
        members.iter().filter(|member| !member.in_sync).map(|member| member.replica.get()).collect::<Vec<_>>()
    };
    assert_eq!(lagging_after(5, &[0, 1, 2]), [0; 0]);
    assert_eq!(lagging_after(90, &[leader, other]), [0; 0]);
    assert_eq!(lagging_after(20, &[leader, other]), [VOTERS[hung]]);
    assert_eq!(lagging_after(5, &[0, 1, 2]), [0; 0]);
}

/// The links between brokers rely on this. They find a batch by its address, and report a lost append as below.
#[test]
fn leader_sends_the_producers_buffer_and_repeats_it_without_a_tick_if_an_empty_append_is_rejected() {
    let mut group = Group::new(2);
    for _ in 0..50 {
        group.go_on(&[0, 1, 2]);
    }
    let leader = group.leader().expect("elected by now");
    group.write(leader);
    let buffer = group.sent.values().next().expect("just written").as_ptr();
    let mut lost = 0;
    for message in &mut group.on_the_way {
        if let PeerBody::Append { previous_index, previous_term, entries, .. } = &mut message.body
            && let Some(entry) = entries.pop()
        {
            assert!(matches!(&entry.body, EntryBody::Batch(batch) if batch.as_ptr() == buffer));
            (*previous_index, *previous_term) = (entry.index, entry.term);
            lost += 1;
        }
    }
    assert_eq!(lost, 2);
    group.deliver_all(&[0, 1, 2]);
    assert_eq!(group.seen.acknowledged, 1);
}

/// A leader sends entries before flushing them, so all replicas flush in parallel. If the leader's flush ends last, the
/// acknowledgement waits for it.
#[test]
fn followers_flush_in_parallel_with_leader() {
    let mut group = Group::new(3);
    while group.leader().is_none() {
        group.go_on(&[0, 1, 2]);
    }
    let leader = group.leader().expect("just now");
    let followers: Vec<usize> = (0..3).filter(|&at| at != leader).collect();
    group.write(leader);
    group.go_on(&followers);
    group.go_on(&followers);
    let flushed = |group: &Group, at: usize| group.nodes[at].shell.replica.log().flushed_index();
    let written = group.nodes[leader].shell.replica.log().last_index();
    assert!(flushed(&group, leader) < written, "the leader has flushed");
    for &follower in &followers {
        assert_eq!(flushed(&group, follower), written, "a follower got it late");
    }
    assert_eq!(group.seen.acknowledged, 0, "the leader's own flush is missing");
    group.flush(&[leader]);
    group.collect();
    assert_eq!(group.seen.acknowledged, 1, "the leader had counted the followers' answers already");
}

#[test]
fn vote_is_sent_after_its_flush_and_once_per_term() {
    let mut group = Group::new(1);
    let ask = |from: u64| PeerMessage {
        from: ReplicaId::new(from),
        to: ReplicaId::new(VOTERS[0]),
        term: Term::new(5),
        body: PeerBody::Vote {
            pre: false,
            last_index: 9.into(),
            last_term: Term::new(4),
            commit: 1.into(),
            commit_term: Term::new(1),
            transfer: false,
        },
    };
    group.step(0, Event::Peer(ask(VOTERS[1])));
    assert!(group.on_the_way.is_empty(), "a crash now would forget it");
    let event = group.nodes[0].shell.run_hard_state().expect("the vote needs a flush");
    group.step(0, event);
    let told = group.on_the_way.pop().expect("the vote is sent after its flush");
    assert!(matches!(told.body, PeerBody::VoteResponse { pre: false, reject: false, .. }), "{told:?}");

    group.crash(0);
    group.step(0, Event::Peer(ask(VOTERS[2])));
    let told = group.on_the_way.pop().expect("nothing new to flush");
    assert!(matches!(told.body, PeerBody::VoteResponse { reject: true, .. }), "{told:?}");
}
