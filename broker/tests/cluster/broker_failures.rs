//! Tests of brokers that die, restart, or lose their disks.

mod restores;

use std::time::Duration;

use flowstone_api::peer_client::PeerClient;
use flowstone_protocol::{ErrorCode, pb, peer};
use futures::FutureExt;
use prost::Message;

use super::world::{PATIENCE, World, batch, soon, until};

#[tokio::test(flavor = "multi_thread")]
async fn each_broker_killed_in_turn_loses_no_records() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 3, 3).await.expect("created");
    let mut written = vec![Vec::new(); 3];
    for dead in [1, 2, 3] {
        for partition in 0..3 {
            let value = format!("before {dead} dies");
            world.produce(&topic, partition, &value).await;
            written[partition as usize].push(value);
        }
        world.kill(dead).await;
        for partition in 0..3 {
            let value = format!("while {dead} is dead");
            world.produce(&topic, partition, &value).await;
            written[partition as usize].push(value);
        }
        world.start(dead).await;
        world.healthy().await;
    }
    for partition in 0..3 {
        assert_eq!(world.values(&topic, partition).await, written[partition as usize]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_brokers_killed_lose_no_records() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    for id in [1, 2, 3] {
        world.kill(id).await;
    }
    world.start_all(&[3, 1, 2]).await;
    assert_eq!(world.values(&topic, 0).await, ["kept"]);
    world.produce(&topic, 0, "more").await;
    assert_eq!(world.values(&topic, 0).await, ["kept", "more"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_with_lost_disk_gets_all_records_again() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 2, 3).await.expect("created");
    for number in 0..10 {
        world.produce(&topic, number % 2, &number.to_string()).await;
    }
    for wiped in [2, 1] {
        world.kill(wiped).await;
        world.wipe(wiped);
        world.start(wiped).await;
        world.healthy().await;
        for partition in 0..2 {
            let written: Vec<String> = (0..10).filter(|n| n % 2 == partition).map(|n| n.to_string()).collect();
            assert_eq!(world.copy(wiped, &topic, partition).await, written, "on broker {wiped}");
        }
    }
    // Two of the three initial data directories are lost, and no running broker has the metadata.
    for id in [1, 2, 3] {
        world.kill(id).await;
    }
    world.start_all(&[1, 2, 3]).await;
    world.healthy().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_to_lost_replica_is_redirected() {
    let mut world = World::of(3).await;
    // The topic has two replicas. The remaining one is not a majority, so the lost one cannot be replaced during the
    // test.
    let topic = world.any().create("orders", 1, 2).await.expect("created");
    world.produce(&topic, 0, "kept").await;
    let lost = world.leader(world.ids()[0], "orders", 0).await;
    world.kill(lost).await;
    let id = uuid::Uuid::from_slice(&topic.id).expect("16 bytes").to_string();
    std::fs::remove_dir_all(world.places[&lost].dir.join("topics").join(id)).expect("removed");
    world.start(lost).await;
    let answer = until("an answer for good", async || {
        let answer = world.client(lost).produce(&topic, 0, batch(&["more"])).await;
        match answer.expect_err("it has no log") {
            error if error.code == ErrorCode::LeaderNotReady => Err(error.to_string()),
            error => Ok(error),
        }
    })
    .await;
    assert_eq!(answer.code, ErrorCode::NotLeader, "{answer}");
    assert!(answer.message.contains("replica is unavailable"), "{answer}");
    let described = world.client(lost).describe("orders").await.expect("described");
    let told = described.partitions[0].error.as_ref().expect("it is not well");
    assert_eq!(flowstone_protocol::Error::from_detail(told).code, ErrorCode::Quarantined, "{told:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_restarts_under_new_address() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.kill(2).await;
    let moved = super::world::free_address();
    world.places.get_mut(&2).expect("a place").peer = moved;
    world.start(2).await;
    world.healthy().await;
    world.kill(1).await;
    world.produce(&topic, 0, "by the broker that moved").await;
    assert_eq!(world.values(&topic, 0).await, ["by the broker that moved"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_broker_finds_leader_that_moved() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "before").await;
    world.healthy().await;
    // Broker 2 has only the old address of broker 3, in its seeds and in its metadata.
    world.kill(2).await;
    world.kill(3).await;
    let moved = super::world::free_address();
    world.places.get_mut(&3).expect("a place").peer = moved;
    world.start(3).await;
    world.hand_over("orders", 0, 3).await;
    world.hand_over("__cluster_metadata", 0, 3).await;
    world.produce(&topic, 0, "by the leader that moved").await;
    // Only the leader with the new address can tell that address to broker 2.
    world.kill(1).await;
    world.start(2).await;
    world.produce(&topic, 0, "once it was found").await;
    let written = ["before", "by the leader that moved", "once it was found"];
    assert_eq!(world.values(&topic, 0).await, written);
    assert_eq!(world.copy(2, &topic, 0).await, written);
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_broker_hands_over_its_leaderships() {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        // Leaderships must change only because a broker stops.
        world.set(id, "cluster.preferred_leaders", "false");
    }
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("orders", 6, 3).await.expect("created");
    // On a busy disk, a vote can be slow. The transfer of a leadership then fails, and another election follows. So the
    // test tries three times.
    let mut stops_seen = Vec::new();
    for _ in 0..3 {
        world.healthy().await;
        let before = world.described(1, "orders").await.partitions;
        let stops = before[0].leader_id;
        world.stop(stops).await;
        let ask = world.ids()[0];
        let mut followed = Vec::new();
        for led in before.iter().filter(|it| it.leader_id == stops) {
            // The partition already has a new leader, before a session or election timeout could have expired.
            let leader = world.leader(ask, "orders", led.partition).await;
            let now = world.client(ask).describe("orders").await.expect("described").partitions;
            followed.push((leader, now[led.partition as usize].leader_epoch - led.leader_epoch));
            world.produce(&topic, led.partition, "x").await;
        }
        if followed.iter().all(|&(leader, elections)| leader != stops && elections == 1) {
            return;
        }
        stops_seen.push((stops, followed));
        world.start(stops).await;
    }
    panic!("one election, no more; who stopped, then who led and after how many elections: {stops_seen:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_broker_does_not_wait_for_brokers_that_have_ended() {
    /// A transfer to a broker that has ended fails after 0.6 s or more.
    const QUICK: Duration = Duration::from_millis(500);
    let mut world = World::of(3).await;
    world.any().create("orders", 6, 3).await.expect("created");
    // A busy machine can delay any shutdown, so one quick shutdown is enough.
    let mut took = Vec::new();
    for _ in 0..10 {
        world.healthy().await;
        let last = world.leader(1, "orders", 0).await;
        let broker = world.running.remove(&last).expect("it runs");
        world.running.clear();
        took.push(soon("shutdown", broker.shutdown(PATIENCE)).await.took);
        if took.last() < Some(&QUICK) {
            return;
        }
        for id in 1..=3 {
            world.ended(id).await;
        }
        world.start_all(&[1, 2, 3]).await;
    }
    panic!("no shutdown was quick: {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn creation_stops_waiting_for_leaders_when_its_topic_is_deleted() {
    let mut world = World::places(3).await;
    for id in 1..=3 {
        world.set(id, "limits.broker_session_timeout", "10m");
    }
    world.start_all(&[1, 2, 3]).await;
    world.healthy().await;
    // Broker 3 still gets partitions. They get no leader, so a creation would wait for ten seconds.
    world.kill(3).await;
    let mut attempts = 0;
    until("a creation ends soon after the deletion", async || {
        attempts += 1;
        let (name, mut client) = (format!("orders-{attempts}"), world.client(1));
        let delete = until("deleted", async || world.client(2).delete(&name).await.map_err(|error| error.to_string()));
        let both = async { tokio::try_join!(client.create(&name, 6, 1), delete.map(Ok)) };
        match tokio::time::timeout(Duration::from_secs(5), both).await {
            Ok(ended) => ended.map(drop).map_err(|error| error.to_string()),
            Err(_) => Err("it still waits".to_owned()),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_recreated_while_broker_is_down_has_only_new_records() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 2, 3).await.expect("created");
    world.produce(&topic, 0, "old").await;
    world.kill(3).await;
    world.any().delete("orders").await.expect("deleted");
    // The controller may place replicas on a broker until it considers the broker dead.
    until("broker 3 is known to be dead", async || {
        let health = world.client(2).health().await.map_err(|error| error.to_string())?;
        let third = health.brokers.iter().find(|broker| broker.broker_id == 3).ok_or("unknown")?;
        if third.state() == pb::BrokerState::Dead { Ok(()) } else { Err(format!("{third:?}")) }
    })
    .await;
    let again = world.client(2).create("orders", 1, 2).await.expect("created anew");
    assert_ne!(again.id, topic.id);
    world.produce(&again, 0, "new").await;
    world.start(3).await;
    world.healthy().await;
    assert_eq!(world.values(&again, 0).await, ["new"]);
    let folder = world.places[&3].dir.join("topics");
    until("the old topic's files are gone", async || {
        let old = flowstone_protocol::TopicId::from_slice(&topic.id).expect("an id").to_string();
        let names: Vec<String> = std::fs::read_dir(&folder)
            .expect("a folder")
            .map(|entry| entry.expect("read").file_name().to_string_lossy().into_owned())
            .collect();
        if names.contains(&old) { Err(format!("{names:?}")) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn produce_to_wrong_broker_returns_leader_address() {
    let world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    let single = world.any().create("single", 1, 1).await.expect("created");
    for topic in [&topic, &single] {
        until("all others name the leader", async || {
            let leader = world.client(1).leader(&topic.name, 0).await?;
            for id in world.ids().into_iter().filter(|id| *id != leader) {
                let Err(error) = world.client(id).produce(topic, 0, batch(&["x"])).await else {
                    return Err(format!("broker {id} leads, and not {leader}"));
                };
                assert!(matches!(error.code, ErrorCode::NotLeader | ErrorCode::NoLeader), "{error}");
                match error.leader_hint {
                    Some((hint, address)) if hint.get() == leader => {
                        assert_eq!(address, world.running[&leader].client_addr.to_string());
                    }
                    hint => return Err(format!("broker {id} names {hint:?}, and not {leader}")),
                }
            }
            Ok(())
        })
        .await;
    }
    soon("nothing hangs", async {}).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_broker_that_missed_nothing_is_in_sync() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 3, 3).await.expect("created");
    for partition in 0..3 {
        world.produce(&topic, partition, "before").await;
    }
    world.healthy().await;
    for away in [1, 2, 3] {
        world.kill(away).await;
        // The leaderships of the killed broker move. In partitions that it only follows, nothing must change.
        for partition in 0..3 {
            world.leader(world.ids()[0], "orders", partition).await;
        }
        world.start(away).await;
        world.healthy().await;
    }
}

/// Returns the id of the broker that is expected to relay broker 4's heartbeats to the controller, when broker 4 cannot
/// reach the controller directly. `controller` is the controller's broker id.
fn relaying_broker(controller: i32) -> i32 {
    if controller == 1 { 2 } else { 1 }
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_heartbeats_keep_broker_alive() {
    let mut world = World::of(3).await;
    world.add_place(4).await;
    world.start(4).await;
    let fourth = format!("http://{}", world.places[&4].peer);
    let caller = hello(&fourth, None).await.expect("it answers").answerer.expect("said");
    // From here on, the test sends the heartbeats for broker 4, and always by way of one other broker.
    world.kill(4).await;
    let mut first = world.client(1);
    let addresses = [1, 2].map(|id| format!("http://{}", world.places[&id].peer));
    let speaking = tokio::spawn(async move {
        loop {
            // Another broker may have become the controller.
            let controller = first.cluster().await.expect("described").controller_id;
            let by = relaying_broker(controller);
            let mut client = PeerClient::connect(addresses[by as usize - 1].clone()).await.expect("it listens");
            let heartbeat = peer::BrokerHeartbeatRequest {
                caller: Some(peer::Caller { to_broker_id: controller, ..caller.clone() }),
                ..peer::BrokerHeartbeatRequest::default()
            };
            let request = peer::ForwardRequest {
                caller: Some(peer::Caller { to_broker_id: by, ..caller.clone() }),
                method: "HandOnHeartbeat".to_owned(),
                request: heartbeat.encode_to_vec().into(),
                ..peer::ForwardRequest::default()
            };
            match client.forward(request).await.map_err(super::world::error_of) {
                Ok(answered) => {
                    let answer = answered.into_inner().response;
                    let answer = peer::BrokerHeartbeatResponse::decode(answer).expect("the controller's");
                    assert!(answer.metadata_replica_id != 0, "{answer:?}");
                }
                // The cluster has no controller at the moment.
                Err(error) => assert!(error.is_retriable(), "{error}"),
            }
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
    });
    until("it is heard of by another one", async || {
        let health = world.any().health().await.map_err(|error| error.to_string())?;
        let fourth = health.brokers.iter().find(|broker| broker.broker_id == 4).ok_or("unknown")?;
        let by = relaying_broker(health.controller_id);
        let is_heard =
            fourth.state() == pb::BrokerState::Alive && fourth.detail.contains(&format!("only through broker {by}"));
        if is_heard { Ok(()) } else { Err(format!("{fourth:?}")) }
    })
    .await;
    assert!(!speaking.is_finished());
    speaking.abort();
    until("its session ends with that", async || {
        let health = world.any().health().await.map_err(|error| error.to_string())?;
        let fourth = health.brokers.iter().find(|broker| broker.broker_id == 4).ok_or("unknown")?;
        if fourth.state() == pb::BrokerState::Dead { Ok(()) } else { Err(format!("{fourth:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_directory_of_running_broker_is_refused() {
    let mut world = World::of(3).await;
    world.add_place(4).await;
    world.start(4).await;
    world.add_place(5).await;
    world.set(5, "node.id", "4");
    copy_at_rest(&mut world, 4, 5).await;
    let error = soon("refusal", world.starting(5)).await.expect_err("the first one runs");
    // Either the controller refuses the copy, or the original broker does if the copy already has its address.
    let refusals = ["same data directory", "runs on a copy of this data directory"];
    assert!(refusals.iter().any(|refusal| error.to_string().contains(refusal)), "{error}");
    // The original broker still works.
    until("it serves", async || {
        let health = world.client(4).health().await.map_err(|error| error.to_string())?;
        let fourth = health.brokers.iter().find(|broker| broker.broker_id == 4).ok_or("unknown")?;
        if fourth.state() == pb::BrokerState::Alive { Ok(()) } else { Err(format!("{fourth:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_metadata_voter_neither_votes_nor_takes_address() {
    let mut world = World::of(3).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    world.produce(&topic, 0, "before").await;
    world.healthy().await;
    world.add_place(5).await;
    world.set(5, "node.id", "3");
    // The seeds of the copy do not include the original broker.
    let others = world.seeds[..2].join(",");
    world.set(5, "cluster.seeds", &others);
    copy_at_rest(&mut world, 3, 5).await;
    let error = soon("refusal", world.starting(5)).await.expect_err("the first one runs");
    assert!(error.to_string().contains("runs on a copy of this data directory"), "{error}");
    // Simulates a copy that skips this check and tells the other brokers that broker 3 has another address.
    let third = format!("http://{}", world.places[&3].peer);
    let mut caller = hello(&third, None).await.expect("it answers").answerer.expect("said");
    (caller.incarnation, caller.to_broker_id) = (1, -1);
    for told in [1, 2] {
        let address = format!("http://{}", world.places[&told].peer);
        hello(&address, Some(caller.clone())).await.expect("it answers");
    }
    world.produce(&topic, 0, "after").await;
    world.healthy().await;
    assert_eq!(world.copy(3, &topic, 0).await, ["before", "after"]);
}

/// Sends the broker-to-broker call `Hello` to `address`, and returns the response. The call claims to come from
/// `caller`, or from a broker outside the cluster if `caller` is `None`.
pub(crate) async fn hello(address: &str, caller: Option<peer::Caller>) -> Result<peer::HelloResponse, String> {
    let stranger = || peer::Caller {
        protocol_version: 1,
        broker_id: 9,
        directory_id: vec![9; 16].into(),
        to_broker_id: -1,
        ..peer::Caller::default()
    };
    let mut client = PeerClient::connect(address.to_owned()).await.map_err(|error| error.to_string())?;
    let request = peer::HelloRequest {
        caller: Some(caller.unwrap_or_else(stranger)),
        peer_address: "127.0.0.1:9".to_owned(),
        ..peer::HelloRequest::default()
    };
    let answered = soon("hello", client.hello(request)).await;
    answered.map(tonic::Response::into_inner).map_err(|status| status.to_string())
}

/// Copies the data directory of broker `from` to that of broker `to`. Stops broker `from` during the copy, because a
/// running broker could delete files while they are being copied.
async fn copy_at_rest(world: &mut World, from: i32, to: i32) {
    world.stop(from).await;
    copy(&world.places[&from].dir, &world.places[&to].dir);
    world.start(from).await;
}

fn copy(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).expect("a folder");
    for entry in std::fs::read_dir(from).expect("read") {
        let entry = entry.expect("read");
        let to = to.join(entry.file_name());
        if entry.file_type().expect("known").is_dir() {
            copy(&entry.path(), &to);
        } else if entry.file_type().expect("known").is_file() {
            std::fs::copy(entry.path(), to).expect("copied");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn decommissioned_broker_refuses_clients() {
    let mut world = World::of(3).await;
    world.add_place(4).await;
    world.start(4).await;
    world.client(4).cluster().await.expect("it is one of them");
    let drain = pb::DrainBrokerRequest { broker_id: 4, ..Default::default() };
    soon("drain", world.client(1).admin.drain_broker(drain)).await.expect("it holds nothing");
    until("broker 4 is decommissioned", async || {
        let request = pb::DecommissionBrokerRequest { broker_id: 4, validate_only: false };
        let answered = soon("decommission", world.client(1).admin.decommission_broker(request)).await;
        answered.map(|_| ()).map_err(|status| super::world::error_of(status).to_string())
    })
    .await;
    until("its clients are sent elsewhere", async || match world.client(4).cluster().await {
        Err(error) if error.code == ErrorCode::ShuttingDown && error.message.contains("decommissioned") => Ok(()),
        answered => Err(format!("{answered:?}")),
    })
    .await;
    world.client(1).cluster().await.expect("the others serve");
}
