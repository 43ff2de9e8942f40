//! Tests of consumer groups while brokers stop and start.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use flowstone_api::coordinators_client::CoordinatorsClient;
use flowstone_api::groups_client::GroupsClient;
use flowstone_protocol::pb::session_request::Request as Ask;
use flowstone_protocol::pb::session_response::Response as Told;
use flowstone_protocol::{Error, ErrorCode, pb};
use flowstone_test_worlds::channels::lazy_channel;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::cluster::world::*;

const GROUP: &str = "readers";
const PARTITIONS: i32 = 6;
/// Session timeout of the consumer group members. It is long enough that no member times out, even on a slow machine.
const SESSION_TIMEOUT_MS: i32 = 120_000;
/// Timeout of one call. Without a timeout, a call to a killed broker would wait forever.
const CALL_MAX: Duration = Duration::from_secs(5);

/// State shared by all consumers of a test.
#[derive(Default)]
struct Seen {
    /// Client addresses of the running brokers, by broker id.
    brokers: BTreeMap<i32, SocketAddr>,
    owners: HashMap<i32, String>,
    /// For each partition, the highest offset that a consumer has tried to commit. Each attempt uses a higher offset
    /// than all earlier ones.
    attempted: BTreeMap<i32, i64>,
    acknowledged: BTreeMap<i32, i64>,
    joins: usize,
    over: bool,
}

type Shared = Arc<Mutex<Seen>>;

/// Returns the address of the group's coordinator. Asks all brokers until one of them knows it.
async fn coordinator(seen: &Shared) -> SocketAddr {
    let began = Instant::now();
    while began.elapsed() < PATIENCE {
        let brokers: Vec<SocketAddr> = seen.lock().expect("no panic").brokers.values().copied().collect();
        for address in brokers {
            let request =
                pb::FindCoordinatorsRequest { kind: pb::CoordinatorKind::Group.into(), keys: vec![GROUP.to_owned()] };
            let mut client = CoordinatorsClient::new(lazy_channel(address));
            let Ok(Ok(found)) = tokio::time::timeout(CALL_MAX, client.find_coordinators(request)).await else {
                continue;
            };
            let found = found.into_inner().coordinators.remove(0).broker;
            let found = found.and_then(|found| seen.lock().expect("no panic").brokers.get(&found.broker_id).copied());
            if let Some(address) = found {
                return address;
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("nobody knows a coordinator within {PATIENCE:?}");
}

/// Runs one consumer, which commits offsets continuously. When the coordinator changes, the consumer joins again at the
/// new one.
async fn consume(id: String, rack: String, topic: Topic, seen: Shared) {
    let (mut epoch, mut owned) = (0, BTreeSet::<i32>::new());
    while !seen.lock().expect("no panic").over {
        let address = coordinator(&seen).await;
        let (requests, receiver) = mpsc::channel(64);
        let join = pb::JoinGroup {
            group: GROUP.to_owned(),
            member_id: id.clone(),
            member_epoch: epoch,
            rack: rack.clone(),
            topics: vec![topic.name.clone()],
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: SESSION_TIMEOUT_MS,
            owned: shown(&topic, &owned),
            ..Default::default()
        };
        requests.send(pb::SessionRequest { request: Some(Ask::Join(join)) }).await.expect("space");
        let mut client = GroupsClient::new(lazy_channel(address));
        let Ok(Ok(answers)) = tokio::time::timeout(CALL_MAX, client.session(ReceiverStream::new(receiver))).await
        else {
            continue;
        };
        let mut answers = answers.into_inner();
        let mut ticks = tokio::time::interval(Duration::from_millis(20));
        let mut in_flight: HashMap<u64, Vec<(i32, i64)>> = HashMap::new();
        let mut next = 0;
        loop {
            let told = tokio::select! {
                told = answers.message() => told,
                _ = ticks.tick() => {
                    if seen.lock().expect("no panic").over {
                        return;
                    }
                    if epoch > 0 && !owned.is_empty() && in_flight.len() < 4 {
                        next += 1;
                        let offsets: Vec<(i32, i64)> = owned.iter().map(|number| (*number, attempt(&seen, *number))).collect();
                        let commit = pb::SessionCommit {
                            request_id: next,
                            member_epoch: epoch,
                            offsets: offsets.iter().map(|(number, offset)| at(&topic, *number, *offset)).collect(),
                        };
                        in_flight.insert(next, offsets);
                        drop(requests.try_send(pb::SessionRequest { request: Some(Ask::Commit(commit)) }));
                    }
                    continue;
                }
            };
            // The stream has ended, so the member joins again at the current coordinator.
            let Ok(Some(pb::SessionResponse { response: Some(told) })) = told else { break };
            match told {
                Told::Joined(joined) => {
                    epoch = epoch.max(joined.member_epoch);
                    seen.lock().expect("no panic").joins += 1;
                }
                Told::Assignment(assignment) => {
                    let now: BTreeSet<i32> =
                        assignment.partitions.iter().flat_map(|topic| topic.partitions.iter().copied()).collect();
                    apply_assignment(&seen, &id, &owned, &now);
                    (epoch, owned) = (assignment.member_epoch, now);
                    let report = pb::MemberHeartbeat {
                        owned: shown(&topic, &owned),
                        owned_set: true,
                        member_epoch: epoch,
                        ..Default::default()
                    };
                    drop(requests.send(pb::SessionRequest { request: Some(Ask::Heartbeat(report)) }).await);
                }
                Told::Committed(committed) => {
                    let refused: BTreeSet<i32> = committed.errors.iter().map(|error| error.partition).collect();
                    let sent = in_flight.remove(&committed.request_id).unwrap_or_default();
                    let mut seen = seen.lock().expect("no panic");
                    for (number, offset) in sent.into_iter().filter(|(number, _)| !refused.contains(number)) {
                        let acknowledged = seen.acknowledged.entry(number).or_default();
                        *acknowledged = offset.max(*acknowledged);
                    }
                }
                Told::Heartbeat(_) => {}
                Told::Ended(error) => {
                    let error = Error::from_detail(&error);
                    assert!(error.is_retriable(), "{id}: {error:?}");
                    break;
                }
            }
        }
    }
}

fn attempt(seen: &Shared, number: i32) -> i64 {
    let mut seen = seen.lock().expect("no panic");
    let attempted = seen.attempted.entry(number).or_default();
    *attempted += 1;
    *attempted
}

/// Records a change of a member's partitions from `before` to `now`. Panics if another member still owns one of the new
/// partitions.
fn apply_assignment(seen: &Shared, id: &str, before: &BTreeSet<i32>, now: &BTreeSet<i32>) {
    let mut seen = seen.lock().expect("no panic");
    for number in before.difference(now) {
        seen.owners.remove(number);
    }
    for number in now.difference(before) {
        let earlier = seen.owners.insert(*number, id.to_owned());
        assert_eq!(earlier, None, "partition {number} is consumed by two: {id}");
    }
}

fn shown(topic: &Topic, owned: &BTreeSet<i32>) -> Vec<pb::TopicPartitions> {
    let partitions = owned.iter().copied().collect();
    vec![pb::TopicPartitions { topic_id: topic.id.clone(), partitions, topic: String::new() }]
}

fn at(topic: &Topic, partition: i32, offset: i64) -> pb::CommitOffset {
    pb::CommitOffset { topic_id: topic.id.clone(), partition, offset, leader_epoch: -1, metadata: String::new() }
}

fn know(seen: &Shared, world: &World) {
    let brokers = world.running.iter().map(|(id, broker)| (*id, broker.client_addr)).collect();
    seen.lock().expect("no panic").brokers = brokers;
}

fn coordinates(world: &World, address: SocketAddr) -> i32 {
    *world.running.iter().find(|(_, broker)| broker.client_addr == address).expect("it runs").0
}

/// The consumers of one topic and group, and the results that they have recorded.
struct Consumers {
    topic: Topic,
    seen: Shared,
    running: tokio::task::JoinSet<()>,
}

impl Consumers {
    /// Creates the topic `orders` with this replication factor, without starting a consumer.
    async fn none(world: &World, replicas: i32) -> Consumers {
        let topic = world.any().create("orders", PARTITIONS, replicas).await.expect("created");
        let seen = Shared::default();
        know(&seen, world);
        Consumers { topic, seen, running: tokio::task::JoinSet::new() }
    }

    async fn of(world: &World) -> Consumers {
        let mut consumers = Consumers::none(world, 3).await;
        consumers.join("a");
        consumers.join("b");
        consumers.progress("commits of all partitions").await;
        consumers
    }

    fn join(&mut self, id: &str) {
        self.join_in("", id);
    }

    fn join_in(&mut self, rack: &str, id: &str) {
        self.running.spawn(consume(id.to_owned(), rack.to_owned(), self.topic.clone(), Arc::clone(&self.seen)));
    }

    /// Waits until the group has committed a newer offset in every partition. `what` names this wait in the panic
    /// message after a timeout.
    async fn progress(&self, what: &str) {
        let before = self.seen.lock().expect("no panic").acknowledged.clone();
        until(what, async || {
            let now = self.seen.lock().expect("no panic").acknowledged.clone();
            let moved = (0..PARTITIONS).all(|number| now.get(&number) > before.get(&number));
            if moved { Ok(()) } else { Err(format!("{before:?} {now:?}")) }
        })
        .await;
    }

    async fn even_shares(&self, members: usize) {
        until("even shares", async || {
            let owners = self.seen.lock().expect("no panic").owners.clone();
            let mut counts: BTreeMap<String, usize> = BTreeMap::new();
            for owner in owners.values() {
                *counts.entry(owner.clone()).or_default() += 1;
            }
            let least = PARTITIONS as usize / members;
            let even = counts.len() == members && counts.values().all(|count| (least..=least + 1).contains(count));
            if even && owners.len() == PARTITIONS as usize { Ok(()) } else { Err(format!("{counts:?}")) }
        })
        .await;
    }

    /// Stops the consumers, and checks that the coordinator has lost no acknowledged offset commit. Returns the total
    /// number of times that a consumer joined the group.
    async fn end(mut self) -> usize {
        self.seen.lock().expect("no panic").over = true;
        while let Some(ended) = self.running.join_next().await {
            ended.expect("no consumer saw what it must not");
        }
        let committed = committed(&self.seen).await;
        let seen = self.seen.lock().expect("no panic");
        for number in 0..PARTITIONS {
            let (acknowledged, attempted) = (seen.acknowledged[&number], seen.attempted[&number]);
            assert!((acknowledged..=attempted).contains(&committed[&number]), "{number}: {committed:?}");
        }
        seen.joins
    }
}

/// Returns the group's committed offsets by partition, as known by the broker at `address`.
async fn offsets(address: SocketAddr) -> Result<BTreeMap<i32, i64>, Error> {
    let request = pb::FetchOffsetsRequest { group: GROUP.to_owned(), ..Default::default() };
    let answer =
        soon("offsets", GroupsClient::new(lazy_channel(address)).fetch_offsets(request)).await.map_err(error_of)?;
    Ok(answer.into_inner().offsets.iter().map(|offset| (offset.partition, offset.offset)).collect())
}

/// Returns the group's committed offsets by partition, as known by its current coordinator.
async fn committed(seen: &Shared) -> BTreeMap<i32, i64> {
    until("what is committed", async || {
        let address = coordinator(seen).await;
        offsets(address).await.map_err(|error| error.to_string())
    })
    .await
}

/// Starts three brokers with a single `__consumer_offsets` partition, so that one broker coordinates all groups.
async fn one_coordinator() -> World {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.set(id, "cluster.internal_partitions", "1");
    }
    world.start_all(&[1, 2, 3]).await;
    world
}

#[tokio::test]
async fn coordinator_killed_during_joins_and_commits_loses_nothing() {
    let mut world = one_coordinator().await;
    let mut consumers = Consumers::of(&world).await;
    for (round, newcomer) in ["c", "d"].into_iter().enumerate() {
        // A member joins while the coordinator is killed.
        let dying = coordinates(&world, coordinator(&consumers.seen).await);
        consumers.join(newcomer);
        tokio::task::yield_now().await;
        world.kill(dying).await;
        know(&consumers.seen, &world);
        consumers.progress("commits by another coordinator").await;
        consumers.even_shares(3 + round).await;
        world.start(dying).await;
        know(&consumers.seen, &world);
    }
    let seen = Arc::clone(&consumers.seen);
    let joins = consumers.end().await;
    assert!(joins >= 4 + 2, "sessions were gone on with: {joins}");
    until("others send to the coordinator", async || {
        let leader = coordinates(&world, coordinator(&seen).await);
        let other = *world.running.keys().find(|id| **id != leader).expect("another one");
        match offsets(world.running[&other].client_addr).await {
            Err(Error { code: ErrorCode::NotCoordinator, leader_hint: Some((hint, _)), .. })
                if hint.get() == leader =>
            {
                Ok(())
            }
            answered => Err(format!("broker {other}, where {leader} coordinates: {answered:?}")),
        }
    })
    .await;
}

#[tokio::test]
async fn coordinator_handover_during_joins_and_commits_loses_nothing() {
    let world = one_coordinator().await;
    let mut consumers = Consumers::of(&world).await;
    world.healthy().await;
    let mut joins = 2;
    for (round, newcomer) in [Some("c"), None, Some("d"), None].into_iter().enumerate() {
        let before = coordinates(&world, coordinator(&consumers.seen).await);
        // A member joins while other members are committing.
        if let Some(id) = newcomer {
            consumers.join(id);
            joins += 1;
        }
        let to = before % 3 + 1;
        world.hand_over("__consumer_offsets", 0, to).await;
        consumers.progress("commits by another coordinator").await;
        consumers.even_shares(3 + round / 2).await;
    }
    let seen = consumers.end().await;
    assert!(seen > joins, "sessions were gone on with: {seen}");
}

#[tokio::test]
async fn members_get_partitions_with_replica_in_their_rack() {
    const RACKS: [&str; 3] = ["a", "b", "c"];
    let mut world = World::places(3).await;
    for (id, rack) in (1..).zip(RACKS) {
        world.set(id, "cluster.internal_partitions", "1");
        world.set(id, "node.rack", rack);
    }
    world.start_all(&[1, 2, 3]).await;
    // Each partition has only one replica, so that it is in only one rack.
    let mut consumers = Consumers::none(&world, 1).await;
    for (before, rack) in RACKS.into_iter().enumerate() {
        consumers.join_in(rack, &format!("in {rack}"));
        consumers.even_shares(before + 1).await;
    }
    let described = world.any().describe("orders").await.expect("described");
    let owners = consumers.seen.lock().expect("no panic").owners.clone();
    for partition in described.partitions {
        let rack = RACKS[partition.replicas[0] as usize - 1];
        assert_eq!(owners[&partition.partition], format!("in {rack}"), "partition {}", partition.partition);
    }
    consumers.progress("commits of all partitions").await;
    consumers.end().await;
}

#[tokio::test]
async fn offsets_topic_gets_three_replicas_when_cluster_grows() {
    let mut world = World::places(1).await;
    world.set(1, "cluster.internal_partitions", "2");
    world.start(1).await;
    let topic = world.any().create("orders", 1, 1).await.expect("created");
    let seen = Shared::default();
    know(&seen, &world);
    let commit =
        pb::CommitOffsetsRequest { group: GROUP.to_owned(), offsets: vec![at(&topic, 0, 42)], ..Default::default() };
    until("a commit", async || {
        let address = coordinator(&seen).await;
        let answer = GroupsClient::new(lazy_channel(address)).commit_offsets(commit.clone()).await;
        answer.map(drop).map_err(|status| status.to_string())
    })
    .await;
    for id in 2..=3 {
        world.add_place(id).await;
        world.start(id).await;
    }
    until("three replicas", async || {
        let described = world.client(1).describe("__consumer_offsets").await.map_err(|error| error.to_string())?;
        let counts: Vec<usize> = described.partitions.iter().map(|partition| partition.replicas.len()).collect();
        if counts == [3, 3] { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    world.healthy().await;
    assert_eq!(committed(&seen).await, [(0, 42)].into());
}
