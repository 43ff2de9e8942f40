//! Tests of quiesced (idle) Raft groups. One heartbeat between two shards must replace the heartbeats of many such
//! groups, and a group must become active again when necessary. The tests run the shards of three brokers in one
//! thread, with a manual clock and network.

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use flowstone_protocol::{
    BrokerId, ControlFormat, DirectoryId, Error, ErrorCode, Offset, PartitionId, ReplicaId, Timestamp, TopicId,
    TopicPartition,
};
use flowstone_replication::{
    Acks, FlushMode, GroupMessage, LogConfig, ManualShards, PeerBody, PeerTransport, Permit, Produced, PullAnswer,
    PullRequest, ReplicaHandle, ReplicaSpec, Reply, RetentionConfig, Role, ShardsConfig, Start,
};
use flowstone_storage::{DataDir, Disk, SimDisk};
use tokio::sync::oneshot;

use crate::ledger::{Ledger, batch};
use crate::manual::Jobs;
use crate::shell::without_journal;

const BROKERS: usize = 3;
const GROUPS: usize = 12;
const TICK: Duration = Duration::from_millis(100);
/// Maximum time for which a leader keeps a new commit index from its followers.
const COMMIT_DELAY: Duration = Duration::from_millis(5);
/// Maximum number of ticks that a test waits.
const PATIENCE: usize = 300;
/// Upper bound on a failover, in ticks: the longest election timeout plus the election itself.
const FAILED_OVER_WITHIN: usize = 7 + 1 + 2 * 3 + 4;

/// Test transport that collects a broker's outgoing messages until the test delivers them.
#[derive(Debug, Default)]
struct Outbox(Mutex<Vec<(BrokerId, Vec<GroupMessage>)>>);

impl PeerTransport for Outbox {
    fn send(&self, to: BrokerId, messages: Vec<GroupMessage>) {
        self.0.lock().unwrap().push((to, messages));
    }

    fn pull(&self, _from: BrokerId, _request: PullRequest, reply: Reply<Result<PullAnswer, Error>>) {
        reply.send(Err(Error::new(ErrorCode::NoLeader, "this benchmark has no snapshot transfers")));
    }
}

struct Running {
    shards: ManualShards<Ledger>,
    jobs: Arc<Jobs>,
    outbox: Arc<Outbox>,
    handles: Vec<ReplicaHandle<Ledger>>,
}

/// Counts of the messages that the brokers have sent, by kind.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct Sent {
    heartbeats: usize,
    group_heartbeats: usize,
    all: usize,
}

struct World {
    disks: Vec<SimDisk>,
    brokers: Vec<Option<Running>>,
    shards: usize,
    now: Instant,
    wall: Arc<AtomicI64>,
    /// Pairs of sender and receiver between which messages are lost.
    cut: HashSet<(usize, usize)>,
    paused: HashSet<usize>,
    /// Messages that have not been delivered yet, for example because the receiver is paused. The key is the receiving
    /// broker's index. Each list of messages is paired with the sending broker's index.
    held: BTreeMap<usize, Vec<(usize, Vec<GroupMessage>)>>,
    sent: Sent,
    sequence: i32,
    /// Whether the network drops messages whose only purpose is to advance a follower's commit index.
    loses_news_of_commits: bool,
}

fn broker_id(at: usize) -> BrokerId {
    BrokerId::new(at as i32 + 1)
}

fn tp(group: usize) -> TopicPartition {
    TopicPartition::new(TopicId::new(9), PartitionId::new(group as i32))
}

fn replica_id(group: usize, at: usize) -> ReplicaId {
    ReplicaId::new((group * 10 + at + 1) as u64)
}

impl World {
    /// Starts the brokers, each with `shards` shards. Waits until all Raft groups are quiesced (idle) and each broker
    /// leads some of them.
    fn at_rest(shards: usize) -> Self {
        let mut world = Self {
            disks: (0..BROKERS).map(|at| SimDisk::new(at as u64)).collect(),
            brokers: (0..BROKERS).map(|_| None).collect(),
            shards,
            now: Instant::now(),
            wall: Arc::new(AtomicI64::new(1_700_000_000_000)),
            cut: HashSet::new(),
            paused: HashSet::new(),
            held: BTreeMap::new(),
            sent: Sent::default(),
            sequence: 0,
            loses_news_of_commits: false,
        };
        for at in 0..BROKERS {
            world.start(at);
        }
        world.until_quiesced();
        world
    }

    fn start(&mut self, at: usize) {
        let disk: Arc<dyn Disk> = self.disks[at].shared();
        let dir = DataDir::open_or_create(disk, Path::new("/data"), DirectoryId::new(at as u128 + 1), 4).unwrap();
        let dir = Arc::new(dir);
        let (jobs, outbox) = (Arc::new(Jobs::default()), Arc::new(Outbox::default()));
        jobs.set_now(self.now);
        let config = ShardsConfig {
            shards: self.shards,
            // Each broker has its own seed. The order in which the voters start elections must still be the same
            // everywhere.
            seed: at as u64,
            inline_flush_bytes_max: 0,
            scrub_bytes_per_second: 0,
            ..without_journal()
        };
        let wall = Arc::clone(&self.wall);
        let clock = Arc::new(move || Timestamp::new(wall.load(Ordering::Relaxed)));
        let shards = ManualShards::start(&config, Arc::clone(&dir), clock, jobs.clone(), outbox.clone()).unwrap();
        self.brokers[at] = Some(Running { shards, jobs, outbox, handles: Vec::new() });
        let mut opened = Vec::new();
        for group in 0..GROUPS {
            let peers: Arc<[_]> = (0..BROKERS).map(|at| (replica_id(group, at), broker_id(at))).collect();
            // Each group has a different order of voters, so that the first leaders are spread over the brokers.
            let mut voters: Vec<_> = peers.iter().map(|(replica, _)| *replica).collect();
            voters.rotate_left(group % BROKERS);
            let spec = ReplicaSpec {
                tp: tp(group),
                replica: replica_id(group, at),
                dir: dir.replica_dir(tp(group)).into(),
                log: LogConfig::default(),
                flush: FlushMode::Quorum,
                retention: RetentionConfig::default(),
                internal: false,
                control_format: ControlFormat::WithOffset,
                max_message_bytes: 1 << 20,
                peers,
                start: Start::FirstVoter { voters: voters.into() },
            };
            let (sender, receiver) = oneshot::channel();
            self.brokers[at].as_ref().unwrap().shards.shards().open(spec, Ledger::default(), Reply::from(sender));
            opened.push(receiver);
        }
        self.deliver();
        let running = self.brokers[at].as_mut().unwrap();
        running.handles =
            opened.into_iter().map(|mut opened| opened.try_recv().expect("answered").expect("opened")).collect();
    }

    /// Kills a broker. The other brokers are not notified.
    fn kill(&mut self, at: usize) {
        self.brokers[at] = None;
        self.held.remove(&at);
    }

    /// Runs all brokers and delivers their messages until nothing is left to do at the current time.
    fn deliver(&mut self) {
        loop {
            let mut any = false;
            // The brokers run in parallel, so messages of one round arrive in the next.
            let mut arriving = Vec::new();
            for at in 0..BROKERS {
                if self.paused.contains(&at) {
                    continue;
                }
                let Some(running) = &mut self.brokers[at] else { continue };
                for (from, messages) in self.held.remove(&at).into_iter().flatten() {
                    running.shards.shards().deliver(broker_id(from), messages);
                }
                running.shards.round(self.now);
                // The jobs of a round run in the order of their submission.
                running.jobs.run();
                any |= running.shards.is_waiting();
                let outgoing = std::mem::take(&mut *running.outbox.0.lock().unwrap());
                for (to, mut messages) in outgoing {
                    let to = (to.get() - 1) as usize;
                    if self.loses_news_of_commits {
                        let is_news =
                            |body: &PeerBody| matches!(body, PeerBody::Append { entries, .. } if entries.is_empty());
                        messages.retain(|message| !is_news(&message.message.body));
                    }
                    self.sent.all += messages.len();
                    for message in &messages {
                        match message.message.body {
                            PeerBody::Heartbeat { .. } => self.sent.heartbeats += 1,
                            PeerBody::GroupHeartbeat(_) => self.sent.group_heartbeats += 1,
                            _ => {}
                        }
                    }
                    if !self.cut.contains(&(at, to)) && self.brokers[to].is_some() {
                        arriving.push((to, (at, messages)));
                    }
                }
            }
            for (to, messages) in arriving {
                self.held.entry(to).or_default().push(messages);
            }
            any |= self.held.keys().any(|at| !self.paused.contains(at));
            if !any {
                return;
            }
        }
    }

    fn tick(&mut self) {
        self.pass(TICK);
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.wall.fetch_add(time.as_millis() as i64, Ordering::Relaxed);
        for running in self.brokers.iter().flatten() {
            running.jobs.set_now(self.now);
        }
        self.deliver();
    }

    /// Advances the clock until `is_so` returns true, and returns the number of ticks that this took. On timeout,
    /// panics with the text `what`.
    #[track_caller]
    fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) -> usize {
        for ticks in 0..PATIENCE {
            if is_so(self) {
                return ticks;
            }
            self.tick();
        }
        let roles: Vec<_> = (0..GROUPS).map(|group| self.roles(group)).collect();
        panic!("timed out waiting until {what}: {roles:?}");
    }

    fn roles(&self, group: usize) -> Vec<Option<(Role, u64)>> {
        let status = |running: &Running| running.handles.get(group).map(|handle| handle.status());
        self.brokers
            .iter()
            .map(|it| it.as_ref().and_then(status).map(|status| (status.role, status.term.get())))
            .collect()
    }

    /// Returns the broker that leads the group. If several replicas report that they lead, returns the one with the
    /// latest term.
    fn leader(&self, group: usize) -> Option<usize> {
        let roles = self.roles(group).into_iter().enumerate();
        roles
            .filter_map(|(at, it)| it.filter(|(role, _)| *role == Role::Leader).map(|(_, term)| (term, at)))
            .max()
            .map(|(_, at)| at)
    }

    fn leaders(&self) -> Vec<Option<usize>> {
        (0..GROUPS).map(|group| self.leader(group)).collect()
    }

    fn terms(&self) -> Vec<u64> {
        (0..GROUPS).filter_map(|group| self.roles(group).into_iter().flatten().map(|(_, term)| term).max()).collect()
    }

    /// Advances the clock until every Raft group has a leader and is idle, so that the brokers send only the combined
    /// heartbeats for idle groups.
    #[track_caller]
    fn until_quiesced(&mut self) {
        for _ in 0..PATIENCE {
            self.sent = Sent::default();
            for _ in 0..12 {
                self.tick();
            }
            if self.sent.heartbeats == 0 && self.leaders().iter().all(Option::is_some) {
                assert!(self.sent.group_heartbeats > 0);
                return;
            }
        }
        panic!("the groups do not quiesce: {:?}, {:?}", self.sent, self.leaders());
    }

    fn groups_of(&self, leader: usize) -> Vec<usize> {
        (0..GROUPS).filter(|&group| self.leader(group) == Some(leader)).collect()
    }

    fn produce(&mut self, group: usize, at: usize) -> oneshot::Receiver<Result<Produced, Error>> {
        let (bytes, header) = batch(1, self.sequence, 1, 100);
        self.sequence += 1;
        let (sender, receiver) = oneshot::channel();
        let handle = &self.brokers[at].as_ref().unwrap().handles[group];
        handle.produce(bytes, header, Acks::Quorum, Permit::unbounded(), Reply::from(sender));
        receiver
    }

    fn read_index(&self, group: usize, at: usize) -> oneshot::Receiver<Result<Offset, Error>> {
        let (sender, receiver) = oneshot::channel();
        self.brokers[at].as_ref().unwrap().handles[group].read_index(Reply::from(sender));
        receiver
    }

    fn ends(&self, group: usize) -> Vec<Offset> {
        self.brokers.iter().flatten().map(|running| running.handles[group].status().high_watermark).collect()
    }
}

#[test]
fn group_heartbeats_replace_all_others_when_idle() {
    for shards in [1, 3] {
        let mut world = World::at_rest(shards);
        let (leaders, terms) = (world.leaders(), world.terms());
        assert!((0..BROKERS).all(|at| leaders.contains(&Some(at))), "{leaders:?}");
        world.sent = Sent::default();
        for _ in 0..300 {
            world.tick();
        }
        // Each pair of shards exchanges one group heartbeat and its answer every three ticks. Some pairs may have no
        // group in common.
        let sent = world.sent;
        assert_eq!(sent.heartbeats, 0, "{sent:?}");
        assert!(sent.group_heartbeats <= 101 * 6 * shards * shards && sent.group_heartbeats >= 99 * 6, "{sent:?}");
        assert!(sent.all <= 2 * sent.group_heartbeats + BROKERS, "{sent:?}");
        assert_eq!((world.leaders(), world.terms()), (leaders, terms), "there was no election");
    }
}

#[test]
fn group_stays_active_until_all_know_the_commit_index() {
    let mut world = World::at_rest(1);
    let leader = world.leader(0).unwrap();
    for (phase, quiet) in (0..3).flat_map(|phase| (0..20).map(move |quiet| (phase, quiet))) {
        for _ in 0..phase {
            world.tick();
        }
        drop(world.produce(0, leader));
        for _ in 0..quiet {
            world.tick();
        }
        world.loses_news_of_commits = true;
        let produced = world.produce(0, leader);
        world.tick();
        world.pass(COMMIT_DELAY);
        world.loses_news_of_commits = false;
        world.until_quiesced();
        let end = produced.blocking_recv().unwrap().unwrap().base_offset.next();
        assert_eq!(world.ends(0), [end; BROKERS], "written to after {quiet} quiet ticks");
    }
}

#[test]
fn commit_index_reaches_followers_with_next_write_or_after_delay() {
    let mut world = World::at_rest(1);
    let leader = world.leader(0).unwrap();
    let [first, second, ..] = world.groups_of(leader)[..] else { panic!("it leads only one group") };
    let knowing = |world: &World, group| {
        let ends = world.ends(group);
        ends.iter().filter(|end| **end == ends[leader]).count()
    };
    for group in [first, second] {
        let mut answer = world.produce(group, leader);
        world.deliver();
        answer.try_recv().expect("a write waits for no delayed message").unwrap();
        assert_eq!(knowing(&world, group), 1);
    }
    assert_eq!(knowing(&world, first), BROKERS);
    let deadline = world.brokers[leader].as_ref().unwrap().shards.next_deadline();
    assert_eq!(deadline, Some(world.now + COMMIT_DELAY));
    world.pass(COMMIT_DELAY);
    assert_eq!(knowing(&world, second), BROKERS);
}

#[test]
fn written_group_becomes_active_and_others_stay_quiesced() {
    let mut world = World::at_rest(1);
    let leader = world.leader(0).unwrap();
    for _ in 0..5 {
        world.sent = Sent::default();
        let answer = world.produce(0, leader);
        world.deliver();
        let written = answer.blocking_recv().unwrap().unwrap().base_offset;
        world.until("all know that it is committed", |world| world.ends(0).iter().all(|end| *end > written));
        for _ in 0..6 {
            world.tick();
        }
        // The active group sends its own heartbeats to its two followers.
        assert!((1..=6).contains(&world.sent.heartbeats), "{:?}", world.sent);
        world.until_quiesced();
    }
    assert_eq!(world.leader(0), Some(leader));
}

#[test]
fn silently_killed_broker_is_replaced_in_all_its_groups() {
    let mut world = World::at_rest(2);
    for killed in [1, 0, 2, 1, 0, 2] {
        let terms = world.terms();
        let groups = world.groups_of(killed);
        world.kill(killed);
        let took = world.until("others lead", |world| {
            groups.iter().all(|&group| world.leader(group).is_some_and(|leader| leader != killed))
        });
        assert!(groups.is_empty() || (7..=FAILED_OVER_WITHIN).contains(&took), "{took} ticks");
        for (group, (after, before)) in world.terms().iter().zip(&terms).enumerate() {
            // The other groups keep their terms, and no vote is split.
            assert_eq!(*after, before + u64::from(groups.contains(&group)), "group {group}");
        }
        world.start(killed);
        world.until_quiesced();
    }
}

#[test]
fn broker_with_broken_connections_is_replaced_at_once() {
    let mut world = World::at_rest(1);
    let groups = world.groups_of(1);
    world.kill(1);
    for running in world.brokers.iter().flatten() {
        running.shards.shards().unreachable(broker_id(1));
        running.shards.shards().peer_gone(broker_id(1));
    }
    let took = world.until("others lead", |world| {
        groups.iter().all(|&group| world.leader(group).is_some_and(|leader| leader != 1))
    });
    assert!(took <= 6, "{took} ticks");
}

#[test]
fn leader_that_receives_nothing_steps_down() {
    let mut world = World::at_rest(1);
    let groups = world.groups_of(0);
    world.cut.extend([(1, 0), (2, 0)]);
    let took = world.until("it steps down", |world| {
        groups.iter().all(|&group| world.roles(group)[0].is_some_and(|(role, _)| role != Role::Leader))
    });
    assert!(took <= 2 * 7 + 2, "{took} ticks");
    world.until("others lead", |world| {
        groups.iter().all(|&group| world.leader(group).is_some_and(|leader| leader != 0))
    });
    world.cut.clear();
    world.until_quiesced();
}

#[test]
fn leader_whose_messages_are_lost_is_replaced() {
    let mut world = World::at_rest(1);
    let groups = world.groups_of(0);
    world.cut.extend([(0, 1), (0, 2)]);
    let took = world.until("others lead", |world| {
        groups.iter().all(|&group| world.leader(group).is_some_and(|leader| leader != 0))
    });
    assert!(took <= FAILED_OVER_WITHIN, "{took} ticks");
    world.cut.clear();
    world.until_quiesced();
}

#[test]
fn cut_off_follower_rejoins_without_election() {
    let mut world = World::at_rest(1);
    let groups = world.groups_of(0);
    let terms = world.terms();
    world.cut.extend([(0, 2), (2, 0)]);
    for _ in 0..60 {
        world.tick();
    }
    for &group in &groups {
        assert_eq!((world.leader(group), world.terms()[group]), (Some(0), terms[group]), "pre-votes are refused");
    }
    world.cut.clear();
    world.until_quiesced();
    assert!(groups.iter().all(|&group| world.terms()[group] == terms[group]));
}

#[test]
fn restarted_follower_joins_quiesced_groups_again() {
    let mut world = World::at_rest(1);
    let groups = world.groups_of(0);
    let terms = world.terms();
    world.kill(2);
    world.start(2);
    // The sessions that the restarted broker does not know must end, and new sessions must begin.
    world.until_quiesced();
    for group in groups {
        assert_eq!((world.leader(group), world.terms()[group]), (Some(0), terms[group]));
    }
}

#[test]
fn groups_of_restarted_leader_elect_within_timeout() {
    let mut world = World::at_rest(1);
    let groups = world.groups_of(0);
    world.kill(0);
    world.start(0);
    let took = world.until("there is a leader", |world| groups.iter().all(|&group| world.leader(group).is_some()));
    assert!(took <= FAILED_OVER_WITHIN, "{took} ticks");
    world.until_quiesced();
}

#[test]
fn paused_and_replaced_leader_acknowledges_nothing() {
    let mut world = World::at_rest(1);
    let groups = world.groups_of(0);
    world.paused.insert(0);
    world.until("others lead", |world| {
        groups.iter().all(|&group| world.leader(group).is_some_and(|leader| leader != 0))
    });
    let answers: Vec<_> = groups.iter().map(|&group| world.produce(group, 0)).collect();
    let reads: Vec<_> = groups
        .iter()
        .map(|&group| {
            let (sender, receiver) = oneshot::channel();
            world.brokers[0].as_ref().unwrap().handles[group].read_index(Reply::from(sender));
            receiver
        })
        .collect();
    world.paused.clear();
    for _ in 0..30 {
        world.tick();
    }
    for answer in answers {
        assert!(answer.blocking_recv().unwrap().is_err(), "acknowledged by a deposed leader");
    }
    for read in reads {
        assert!(read.blocking_recv().unwrap().is_err(), "answered by a deposed leader");
    }
    world.until_quiesced();
}

#[test]
fn leader_of_quiesced_group_confirms_reads() {
    let mut world = World::at_rest(1);
    let leader = world.leader(3).unwrap();
    let (sender, receiver) = oneshot::channel();
    world.brokers[leader].as_ref().unwrap().handles[3].read_index(Reply::from(sender));
    world.deliver();
    assert!(receiver.blocking_recv().unwrap().is_ok());
    // A leader that is cut off cannot confirm its leadership, even if its group is quiesced.
    world.until_quiesced();
    for other in (0..BROKERS).filter(|&other| other != leader) {
        world.cut.extend([(leader, other), (other, leader)]);
    }
    let (sender, receiver) = oneshot::channel();
    world.brokers[leader].as_ref().unwrap().handles[3].read_index(Reply::from(sender));
    for _ in 0..30 {
        world.tick();
    }
    assert!(receiver.blocking_recv().unwrap().is_err());
}

#[test]
fn reads_of_quiesced_groups_share_a_group_heartbeat_and_wake_none() {
    let mut world = World::at_rest(1);
    let groups = world.groups_of(0);
    // One follower is enough for a majority.
    world.paused.insert(2);
    world.sent = Sent::default();
    let reads: Vec<_> = groups.iter().map(|&group| world.read_index(group, 0)).collect();
    world.deliver();
    for (&group, mut read) in groups.iter().zip(reads) {
        assert_eq!(read.try_recv().unwrap().unwrap(), world.ends(group)[0]);
        assert!(world.brokers[0].as_ref().unwrap().handles[group].quiesced_since().is_some());
    }
    assert_eq!(world.sent, Sent { heartbeats: 0, group_heartbeats: 2, all: 3 });
}

#[test]
fn answer_to_an_earlier_group_heartbeat_confirms_no_read() {
    let mut world = World::at_rest(1);
    let group = world.groups_of(0)[0];
    world.paused.extend([1, 2]);
    let mut first = world.read_index(group, 0);
    world.deliver();
    let mut second = world.read_index(group, 0);
    world.deliver();
    world.cut.extend([(0, 1), (0, 2)]);
    world.paused.clear();
    world.deliver();
    assert!(first.try_recv().unwrap().is_ok());
    world.until("the leader steps down", |world| world.leader(group) != Some(0));
    assert!(second.try_recv().unwrap().is_err());
}

#[test]
fn followers_that_elected_another_leader_confirm_no_read() {
    let mut world = World::at_rest(1);
    let groups = world.groups_of(0);
    // The clock of broker 0 does not tick meanwhile, and it learns nothing of the elections.
    world.paused.insert(0);
    world.cut.extend([(1, 0), (2, 0)]);
    let paused_at = world.now;
    world.until("others lead", |world| groups.iter().all(|&group| world.leader(group).is_some_and(|at| at != 0)));
    let mut reads: Vec<_> = groups.iter().map(|&group| world.read_index(group, 0)).collect();
    let now = std::mem::replace(&mut world.now, paused_at);
    world.paused.clear();
    world.cut.clear();
    world.deliver();
    world.now = now;
    world.until_quiesced();
    for read in &mut reads {
        assert!(read.try_recv().unwrap().is_err(), "answered by a deposed leader");
    }
}

#[test]
fn only_a_leader_publishes_offsets_and_they_cover_its_acknowledgements() {
    let mut world = World::at_rest(1);
    let group = world.groups_of(0)[0];
    let offsets = |world: &World, at: usize| world.brokers[at].as_ref().unwrap().handles[group].leader_offsets();
    let mut answer = world.produce(group, 0);
    world.deliver();
    let produced = answer.try_recv().unwrap().unwrap();
    let published = offsets(&world, 0).unwrap();
    assert_eq!((published.high_watermark, published.is_only_voter), (produced.base_offset.next(), false));
    assert_eq!(offsets(&world, 1), None);
    world.cut.extend([(1, 0), (2, 0)]);
    world.until("the leader steps down", |world| world.roles(group)[0].unwrap().0 != Role::Leader);
    assert_eq!(offsets(&world, 0), None);
}

#[test]
fn lost_group_heartbeats_cause_no_elections() {
    let mut world = World::at_rest(1);
    let (leaders, terms) = (world.leaders(), world.terms());
    for round in 0..20 {
        // Loses one group heartbeat of broker 0, or one answer to a group heartbeat.
        world.sent = Sent::default();
        let cut = if round % 2 == 0 { (0, 1) } else { (1, 0) };
        world.cut.insert(cut);
        while world.sent.group_heartbeats == 0 {
            world.tick();
        }
        world.cut.clear();
        world.until_quiesced();
    }
    assert_eq!((world.leaders(), world.terms()), (leaders, terms), "there was no election");
}
