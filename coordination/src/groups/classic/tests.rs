//! Tests of consumer groups that use Kafka's classic protocol (`JoinGroup`, `SyncGroup`). Each test covers one rule.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp};

use super::{
    ClassicGroup, ClassicRules, Effects, JoinRequest, Joined, Phase, Protocol, Refusal, Sender, SyncRequest, Synced,
};
use crate::coordinator::{COMMAND_BYTES_MAX, StateMachine};
use crate::groups::commands::{FinishedGeneration, GroupCommand, Join, Subscription};
use crate::groups::state::{GroupRules, GroupTable};

const SESSION: Duration = Duration::from_secs(10);
const REBALANCE: Duration = Duration::from_secs(60);
const DELAY: Duration = Duration::from_secs(3);

/// Test fixture for a consumer group that uses the classic protocol. It holds the group, the table that stores the
/// group's generations, and the group's responses by request number.
struct World {
    group: ClassicGroup<u32, u32>,
    now: Instant,
    next: u32,
    joins: BTreeMap<u32, Result<Joined, Refusal>>,
    syncs: BTreeMap<u32, Result<Synced, Refusal>>,
    /// Generation of the consumer group that is complete but not stored in the coordinator's state yet. The method
    /// `settle` stores it.
    unstored: Option<FinishedGeneration>,
    table: GroupTable,
    log_end: i64,
}

impl World {
    fn new(initial_delay: Duration) -> Self {
        let rules = ClassicRules { initial_delay, members_max: 5 };
        Self {
            group: ClassicGroup::new(&"readers".into(), rules),
            now: Instant::now(),
            next: 0,
            joins: BTreeMap::new(),
            syncs: BTreeMap::new(),
            unstored: None,
            table: GroupTable::new(Arc::new(GroupRules::default())),
            log_end: 0,
        }
    }

    fn take(&mut self, effects: Effects<u32, u32>) {
        for (request, answer) in effects.joins {
            assert!(self.joins.insert(request, answer).is_none(), "request {request} has two answers");
        }
        for (request, answer) in effects.syncs {
            assert!(self.syncs.insert(request, answer).is_none(), "request {request} has two answers");
        }
        self.unstored = effects.store.or(self.unstored.take());
    }

    fn run(&mut self, command: GroupCommand) -> Result<(), Error> {
        let (records, reply) = self.table.decide(command, Timestamp::new(1));
        for record in records {
            self.table.apply(record, Offset::new(self.log_end)).expect("it was decided in this state");
            self.log_end += 1;
        }
        reply.map(|_| ())
    }

    /// Stores the consumer group's newly completed generation, if any, in the coordinator's state. Then tells the group
    /// whether storing succeeded.
    fn settle(&mut self) {
        while let Some(finished) = self.unstored.take() {
            let generation = finished.generation.id;
            let result = self.run(GroupCommand::StoreGeneration(finished));
            let effects = self.group.stored(generation, result, self.now);
            self.take(effects);
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        let effects = self.group.pass_time(self.now);
        self.take(effects);
        self.settle();
    }

    fn ask(&mut self, request: JoinRequest) -> u32 {
        self.next += 1;
        let effects = self.group.join(request, self.next, self.now);
        self.take(effects);
        self.settle();
        self.next
    }

    fn joined(&self, request: u32) -> &Joined {
        self.joins[&request].as_ref().expect("joined")
    }

    fn sync_with(&mut self, member: &str, generation: i32, assignments: &[(&str, &str)]) -> u32 {
        self.next += 1;
        let request = SyncRequest {
            member: member.into(),
            instance: String::new(),
            generation,
            protocol_type: None,
            protocol: None,
            assignments: assignments.iter().map(|(id, what)| ((*id).into(), (*what).to_owned().into())).collect(),
        };
        let effects = self.group.sync(request, self.next, self.now);
        self.take(effects);
        self.next
    }

    fn assignment(&self, request: u32) -> &[u8] {
        &self.syncs[&request].as_ref().expect("synced").assignment
    }

    /// Advances the clock past the initial delay, during which an empty group waits for more members.
    fn start(&mut self) {
        self.pass(DELAY);
        self.pass(DELAY);
    }

    /// Forms a stable group of the members `ids`. Each member receives its own id as its assignment. Returns the
    /// generation.
    fn form(&mut self, ids: &[&str]) -> i32 {
        let requests: Vec<u32> = ids.iter().map(|id| self.ask(joining(id))).collect();
        self.start();
        let generation = self.joined(requests[0]).generation;
        let leader = Arc::clone(&self.joined(requests[0]).leader);
        let all: Vec<(&str, &str)> = ids.iter().map(|id| (*id, *id)).collect();
        let syncs: Vec<u32> =
            ids.iter().map(|id| self.sync_with(id, generation, if *leader == **id { &all } else { &[] })).collect();
        self.settle();
        for (id, sync) in ids.iter().zip(syncs) {
            assert_eq!(self.assignment(sync), id.as_bytes());
        }
        assert_eq!(self.group.phase(), Phase::Stable);
        generation
    }

    fn heartbeat(&mut self, member: &str, generation: i32) -> Result<(), Refusal> {
        self.group.heartbeat(member, "", generation, self.now)
    }

    fn leave(&mut self, member: &str, instance: &str) -> Result<(), Refusal> {
        let (mut results, effects) = self.group.leave([(member, instance)], self.now);
        self.take(effects);
        self.settle();
        results.remove(0)
    }
}

fn protocol(name: &str, metadata: &str) -> Protocol {
    Protocol { name: name.to_owned(), metadata: metadata.to_owned().into() }
}

/// Returns a `JoinGroup` request of a new member, to which the group will give the member id `id`.
fn joining(id: &str) -> JoinRequest {
    JoinRequest {
        member: "".into(),
        new_id: id.into(),
        instance: String::new(),
        client_id: "client".to_owned(),
        host: "127.0.0.1".to_owned(),
        session_timeout: SESSION,
        rebalance_timeout: REBALANCE,
        protocol_type: "consumer".to_owned(),
        protocols: vec![protocol("range", id)],
        needs_id: false,
        can_skip_assignment: false,
    }
}

/// Returns a `JoinGroup` request with which the existing member `id` rejoins.
fn again(id: &str) -> JoinRequest {
    JoinRequest { member: id.into(), new_id: "unused".into(), ..joining(id) }
}

fn static_member(id: &str, instance: &str) -> JoinRequest {
    JoinRequest { instance: instance.to_owned(), ..joining(id) }
}

#[test]
fn member_without_id_gets_one_that_expires() {
    let mut world = World::new(Duration::ZERO);
    let first = world.ask(JoinRequest { needs_id: true, ..joining("a") });
    assert_eq!(world.joins[&first], Err(Refusal::NeedsId("a".into())));
    let second = world.ask(again("a"));
    assert_eq!(world.joined(second).members.len(), 1);

    let late = world.ask(JoinRequest { needs_id: true, ..joining("b") });
    assert_eq!(world.joins[&late], Err(Refusal::NeedsId("b".into())));
    world.pass(SESSION);
    let late = world.ask(again("b"));
    assert_eq!(world.joins[&late], Err(Refusal::UnknownMember));
}

#[test]
fn only_empty_group_waits_for_more_members() {
    let mut world = World::new(DELAY);
    let a = world.ask(joining("a"));
    world.pass(DELAY / 2);
    let b = world.ask(joining("b"));
    world.pass(DELAY / 2);
    assert!(world.joins.is_empty(), "a member has joined meanwhile, so the group waits once more");
    world.pass(DELAY);
    assert_eq!((world.joined(a).generation, world.joined(b).generation), (1, 1));
    assert_eq!(world.joined(a).members.len() + world.joined(b).members.len(), 2, "only the leader gets the members");

    // The round of a later member ends once all have joined.
    let c = world.ask(joining("c"));
    assert!(!world.joins.contains_key(&c));
    let (a, b) = (world.ask(again("a")), world.ask(again("b")));
    for request in [a, b, c] {
        assert_eq!(world.joined(request).generation, 2);
    }
}

#[test]
fn initial_delay_never_exceeds_rebalance_timeout() {
    let mut world = World::new(DELAY);
    let short = |id: &str| JoinRequest { rebalance_timeout: DELAY * 2, ..joining(id) };
    let first = world.ask(short("a"));
    for id in ["b", "c"] {
        world.pass(DELAY * 2 / 3);
        world.ask(short(id));
    }
    assert!(world.joins.is_empty());
    world.pass(DELAY * 2 / 3);
    assert_eq!(world.joined(first).members.len(), 3);
}

#[test]
fn member_without_common_protocol_is_refused() {
    let mut world = World::new(Duration::ZERO);
    let both = vec![protocol("range", "1"), protocol("sticky", "2")];
    world.ask(JoinRequest { protocols: both.clone(), ..joining("a") });
    let refused = [
        JoinRequest { protocols: vec![protocol("roundrobin", "")], ..joining("b") },
        JoinRequest { protocol_type: "connect".to_owned(), ..joining("b") },
        JoinRequest { protocols: Vec::new(), ..joining("b") },
    ];
    for request in refused {
        let request = world.ask(request);
        assert_eq!(world.joins[&request], Err(Refusal::NoCommonProtocol));
    }
    let b = world.ask(JoinRequest { protocols: vec![protocol("sticky", "3")], ..joining("b") });
    world.ask(JoinRequest { protocols: both, ..again("a") });
    assert_eq!(world.joined(b).protocol, "sticky", "the only one that both have");
    // A member that is alone may change everything.
    world.leave("b", "").expect("a member");
    let alone = world.ask(JoinRequest { protocol_type: "connect".to_owned(), ..again("a") });
    assert_eq!(world.joined(alone).protocol_type, "connect");
}

#[test]
fn leader_that_joins_again_begins_round_and_others_do_not() {
    let mut world = World::new(DELAY);
    let generation = world.form(&["a", "b"]);
    let follower = world.ask(again("b"));
    assert_eq!(world.joined(follower).generation, generation);
    assert!(world.joined(follower).members.is_empty());
    assert_eq!(world.heartbeat("a", generation), Ok(()));

    let changed = world.ask(JoinRequest { protocols: vec![protocol("range", "other topics")], ..again("b") });
    assert_eq!(world.heartbeat("a", generation), Err(Refusal::Rebalancing));
    let leader = world.ask(again("a"));
    assert_eq!(world.joined(changed).generation, generation + 1);
    let metadata: Vec<&[u8]> = world.joined(leader).members.iter().map(|member| &*member.metadata).collect();
    assert_eq!(metadata, [b"a".as_slice(), b"other topics"], "metadata pass unchanged");

    let all = [("a", "1"), ("b", "2")];
    world.sync_with("b", generation + 1, &[]);
    world.sync_with("a", generation + 1, &all);
    world.settle();
    world.ask(again("a"));
    assert_eq!(world.heartbeat("b", generation + 1), Err(Refusal::Rebalancing), "the leader may know new topics");
}

#[test]
fn static_member_returns_without_new_round() {
    let mut world = World::new(DELAY);
    let a = world.ask(static_member("a-1", "a"));
    let b = world.ask(joining("b"));
    world.start();
    assert_eq!(*world.joined(b).leader, *"a-1");
    world.sync_with("a-1", 1, &[("a-1", "left"), ("b", "right")]);
    world.sync_with("b", 1, &[]);
    world.settle();
    assert_eq!(world.joined(a).members.len(), 2);

    let old = world.ask(static_member("a-2", "a"));
    assert_eq!((world.joined(old).generation, &*world.joined(old).leader), (1, "a-1"), "it must not assign anew");
    let new = world.ask(JoinRequest { can_skip_assignment: true, ..static_member("a-3", "a") });
    let joined = world.joined(new);
    assert_eq!((&*joined.leader, joined.skip_assignment, joined.members.len()), ("a-3", true, 2));
    let sync = world.sync_with("a-3", 1, &[]);
    assert_eq!(world.assignment(sync), b"left");
    assert_eq!(world.heartbeat("b", 1), Ok(()), "no round has begun");
    assert_eq!(world.group.heartbeat("a-1", "a", 1, world.now), Err(Refusal::FencedInstance));
    let stored = world.table.group("readers").expect("stored");
    assert!(stored.members.contains_key("a-3") && stored.members.len() == 2, "{:?}", stored.members.keys());

    assert_eq!(world.leave("", "a"), Ok(()), "an instance id is enough");
    assert_eq!(world.heartbeat("b", 1), Err(Refusal::Rebalancing));
    assert_eq!(world.leave("", "a"), Err(Refusal::UnknownMember));
}

#[test]
fn static_member_keeps_its_place_until_session_ends() {
    let mut world = World::new(Duration::ZERO);
    let long = Duration::from_secs(100);
    world.ask(JoinRequest { session_timeout: long, ..static_member("a", "a") });
    let b = world.ask(joining("b"));
    // The round ends without `a`, which is still a member.
    for _ in 0..7 {
        world.pass(REBALANCE / 6);
    }
    assert_eq!((world.joined(b).members.len(), &*world.joined(b).leader), (2, "b"));
    let sync = world.sync_with("b", 2, &[("a", "1"), ("b", "2")]);
    world.settle();
    assert_eq!(world.assignment(sync), b"2");
    for _ in 0..10 {
        world.pass(SESSION / 2);
        drop(world.heartbeat("b", 2));
    }
    assert_eq!(world.heartbeat("b", 2), Err(Refusal::Rebalancing), "`a` was silent for its session timeout");
}

#[test]
fn heartbeat_tells_when_to_join_again() {
    let mut world = World::new(DELAY);
    world.form(&["a", "b"]);
    assert_eq!(world.heartbeat("a", 1), Ok(()));
    assert_eq!(world.heartbeat("a", 0), Err(Refusal::OtherGeneration));
    assert_eq!(world.heartbeat("c", 1), Err(Refusal::UnknownMember));
    world.ask(joining("c"));
    assert_eq!(world.heartbeat("a", 1), Err(Refusal::Rebalancing));
    world.ask(again("a"));
    world.ask(again("b"));
    assert_eq!(world.heartbeat("a", 2), Ok(()), "it waits for its assignment");
}

#[test]
fn member_that_does_not_sync_is_removed() {
    let mut world = World::new(Duration::ZERO);
    world.ask(joining("a"));
    let b = world.ask(joining("b"));
    world.ask(again("a"));
    assert_eq!(*world.joined(b).leader, *"a");
    let waiting = world.sync_with("b", 2, &[]);
    for _ in 0..8 {
        world.pass(SESSION * 4 / 5);
        assert_eq!(world.heartbeat("a", 2), if world.syncs.is_empty() { Ok(()) } else { Err(Refusal::UnknownMember) });
    }
    assert_eq!(world.syncs[&waiting], Err(Refusal::Rebalancing));
    let b = world.ask(again("b"));
    assert_eq!(*world.joined(b).leader, *"b");
}

#[test]
fn member_without_assignment_gets_no_bytes() {
    let mut world = World::new(DELAY);
    let a = world.ask(joining("a"));
    world.ask(joining("b"));
    world.start();
    assert_eq!(*world.joined(a).leader, *"a");
    let b = world.sync_with("b", 1, &[]);
    let any = Bytes::from_static(b"\x00\xff any \x00 bytes");
    world.next += 1;
    let request = SyncRequest {
        member: "a".into(),
        instance: String::new(),
        generation: 1,
        protocol_type: Some("consumer".to_owned()),
        protocol: Some("range".to_owned()),
        assignments: vec![("a".into(), any.clone()), ("stranger".into(), any.clone())],
    };
    let effects = world.group.sync(request, world.next, world.now);
    world.take(effects);
    assert!(world.syncs.is_empty(), "nobody is answered before the generation is stored");
    world.settle();
    assert_eq!((world.assignment(b), world.assignment(world.next)), (&b""[..], &any[..]));
}

#[test]
fn silent_member_is_removed_but_not_one_whose_request_waits() {
    let mut world = World::new(DELAY);
    world.form(&["a", "b"]);
    world.pass(SESSION / 2);
    world.heartbeat("a", 1).expect("a member");
    world.pass(SESSION * 2 / 3);
    assert_eq!(world.heartbeat("b", 1), Err(Refusal::UnknownMember));
    let a = world.ask(again("a"));
    assert_eq!(world.joined(a).generation, 2);

    let waiting = world.ask(joining("c"));
    for _ in 0..4 {
        world.pass(SESSION * 2 / 3);
        drop(world.heartbeat("a", 2));
    }
    assert!(!world.joins.contains_key(&waiting));
    // Once its client is gone, the session timeout runs.
    world.group.drop_waiting(|join| *join == waiting, |_| false, world.now);
    let a = world.ask(again("a"));
    assert!(!world.joins.contains_key(&a), "`c` may send its request again");
    world.pass(SESSION * 2);
    assert_eq!(world.joined(a).members.len(), 1);
}

#[test]
fn group_is_stored_as_empty_after_last_member_leaves() {
    let mut world = World::new(DELAY);
    world.form(&["a"]);
    assert!(world.table.group("readers").is_some_and(|group| group.has_classic_members()));
    world.leave("a", "").expect("a member");
    let stored = world.table.group("readers").expect("it stays");
    assert!(stored.members.is_empty() && stored.empty_since.is_some());
    assert_eq!(stored.classic.as_ref().map(|it| (it.id, &*it.protocol_type)), Some((2, "consumer")));
    assert!(world.group.is_idle());
}

#[test]
fn new_coordinator_goes_on_with_last_generation() {
    let mut world = World::new(DELAY);
    let generation = world.form(&["a", "b"]);
    let stored = world.table.group("readers").expect("stored").clone();
    world.now += SESSION * 9;
    let rules = ClassicRules { initial_delay: DELAY, members_max: 5 };
    world.group = ClassicGroup::restored(&"readers".into(), &stored, rules, world.now);
    world.pass(SESSION);
    assert_eq!(world.heartbeat("a", generation), Ok(()), "it has a full session timeout");
    let sync = world.sync_with("b", generation, &[]);
    assert_eq!(world.assignment(sync), b"b");
    world.ask(joining("c"));
    world.ask(again("a"));
    let b = world.ask(again("b"));
    assert_eq!(world.joined(b).generation, generation + 2, "the last coordinator may have begun the one between");
}

#[test]
fn full_group_refuses_members() {
    let mut world = World::new(DELAY);
    for id in ["a", "b", "c"] {
        world.ask(joining(id));
    }
    world.ask(JoinRequest { needs_id: true, ..joining("d") });
    world.ask(JoinRequest { needs_id: true, ..joining("e") });
    let sixth = world.ask(joining("f"));
    assert_eq!(world.joins[&sixth], Err(Refusal::GroupFull));
    let fifth = world.ask(again("e"));
    world.start();
    assert_eq!(world.joined(fifth).generation, 1, "it has its place");

    let large = Protocol { name: "range".to_owned(), metadata: vec![0; COMMAND_BYTES_MAX].into() };
    let large = world.ask(JoinRequest { protocols: vec![large], ..again("a") });
    assert_eq!(world.joins[&large], Err(Refusal::GroupFull));
}

#[test]
fn too_large_generation_is_refused() {
    let mut world = World::new(Duration::ZERO);
    world.ask(joining("a"));
    let large = "x".repeat(COMMAND_BYTES_MAX);
    let sync = world.sync_with("a", 1, &[("a", &large)]);
    world.settle();
    let Err(Refusal::Failed(error)) = &world.syncs[&sync] else { panic!("{:?}", world.syncs[&sync]) };
    assert_eq!(error.code, ErrorCode::GroupFull);
    assert!(world.table.group("readers").is_none());
    let a = world.ask(again("a"));
    world.sync_with("a", world.joined(a).generation, &[("a", "less")]);
    world.settle();
    assert_eq!(world.group.phase(), Phase::Stable);
}

#[test]
fn kinds_of_groups_do_not_mix() {
    let mut world = World::new(Duration::ZERO);
    world.form(&["a"]);
    let join = |member: &str| {
        GroupCommand::Join(Join {
            group: "readers".into(),
            member: member.into(),
            epoch: 0,
            instance: String::new(),
            client_id: String::new(),
            host: String::new(),
            identity: None,
            rack: String::new(),
            subscription: Subscription::default(),
            assignor: String::new(),
            session_timeout_ms: 1_000,
            rebalance_timeout_ms: 1_000,
            owned: Vec::new(),
        })
    };
    assert_eq!(world.run(join("x")).map_err(|error| error.code), Err(ErrorCode::InvalidGroup));
    let removed = world.run(GroupCommand::Remove { group: "readers".into(), member: "a".into() });
    assert_eq!(removed.map_err(|error| error.code), Err(ErrorCode::UnknownMember));
    world.leave("a", "").expect("a member");
    world.run(join("x")).expect("an empty group changes its kind");
    assert!(world.table.group("readers").is_some_and(|group| group.classic.is_none() && group.members.len() == 1));

    world.ask(joining("b"));
    let sync = world.sync_with("b", 3, &[]);
    world.settle();
    assert_eq!(world.syncs[&sync], Err(Refusal::NoCommonProtocol));
    world.leave("b", "").expect("a member");
    assert!(world.table.group("readers").is_some_and(|group| group.members.len() == 1), "`x` is not touched");
    world.run(GroupCommand::Remove { group: "readers".into(), member: "x".into() }).expect("a member");
}

#[test]
fn checkpoint_keeps_classic_group() {
    let mut world = World::new(DELAY);
    world.form(&["a", "b"]);
    let mut copy = GroupTable::new(Arc::new(GroupRules::default()));
    copy.restore(&world.table.checkpoint()).expect("valid");
    let (restored, stored) = (copy.group("readers").expect("kept"), world.table.group("readers").expect("stored"));
    assert_eq!(restored.classic, stored.classic);
    assert_eq!(restored.members["b"].assignment, &b"b"[..]);
    assert_eq!(restored.members["b"].metadata, &b"b"[..]);
}

#[test]
fn commit_keeps_the_member_alive_and_needs_its_generation() {
    let mut world = World::new(DELAY);
    let generation = world.form(&["a"]);
    let commit = |world: &mut World, generation, in_transaction| {
        world.group.admit_commit(Sender { member: "a", instance: "", generation }, in_transaction, world.now)
    };
    for _ in 0..3 {
        world.pass(SESSION);
        assert_eq!(commit(&mut world, generation, false), Ok(()));
    }
    world.ask(JoinRequest { member: "a".into(), ..joining("a") });
    assert_eq!(commit(&mut world, generation, true), Err(Refusal::OtherGeneration));
    assert_eq!(commit(&mut world, generation + 1, false), Err(Refusal::Rebalancing));
    assert_eq!(commit(&mut world, generation + 1, true), Ok(()));
}

#[test]
fn member_that_waited_for_a_dead_leader_gets_a_whole_session_to_join_again() {
    let mut world = World::new(DELAY);
    let requests = [world.ask(joining("a")), world.ask(joining("b"))];
    world.start();
    let joined = world.joined(requests[0]);
    let (generation, follower) = (joined.generation, if &*joined.leader == "a" { "b" } else { "a" });
    world.sync_with(follower, generation, &[]);
    world.pass(SESSION + DELAY);
    world.pass(DELAY);
    assert_eq!(world.heartbeat(follower, generation), Err(Refusal::Rebalancing));
}
