//! Tests that the bytes between brokers are counted by rack and cause, and that an answer says what it lacks.

use std::time::Duration;

use flowstone_api::usage_client::UsageClient;
use flowstone_protocol::pb;
use flowstone_test_worlds::single::{channel, get};

use crate::cluster::world::{Topic, World, until};

/// Size of a value. A new replica copies that much, and all other entries of a test are far less.
const VALUE_BYTES: u64 = 200_000;

/// Starts a broker in each of `racks`.
async fn in_racks(racks: &[&str]) -> World {
    let mut world = World::places(racks.len() as i32).await;
    (1..).zip(racks).filter(|(_, rack)| !rack.is_empty()).for_each(|(id, rack)| world.set(id, "node.rack", rack));
    world.start_all(&Vec::from_iter(1..=racks.len() as i32)).await;
    world.healthy().await;
    world
}

async fn ask(world: &World, broker: i32) -> pb::SumRackTrafficResponse {
    let mut usage = UsageClient::new(channel(&world.running[&broker]).await);
    usage.sum_rack_traffic(pb::SumRackTrafficRequest::default()).await.expect("answered").into_inner()
}

/// Returns how many values have gone to another rack, to the same one, and to an unknown one.
fn values(bytes: Option<pb::RackBytes>) -> [u64; 3] {
    let pb::RackBytes { other_rack_bytes, same_rack_bytes, unknown_rack_bytes } = bytes.unwrap_or_default();
    [other_rack_bytes, same_rack_bytes, unknown_rack_bytes].map(|bytes| bytes / VALUE_BYTES)
}

/// Waits until `topic` has traffic for which `is_expected` holds.
async fn counted(
    world: &World,
    topic: &str,
    is_expected: impl Fn(&pb::TopicRackTraffic) -> bool,
) -> pb::TopicRackTraffic {
    until("the bytes", async || {
        let answer = ask(world, world.ids()[0]).await;
        answer.topics.iter().find(|it| it.topic == topic && is_expected(it)).cloned().ok_or(format!("{answer:?}"))
    })
    .await
}

async fn place(world: &World, topic: &Topic, brokers: &[i32]) {
    let request = pb::MovePartitionRequest { topic: topic.name.clone(), brokers: brokers.into(), ..Default::default() };
    until("the move", async || {
        let described = world.any().describe(&topic.name).await.map_err(|error| error.to_string())?;
        let moves = world.any().moves().await.map_err(|error| error.to_string())?;
        if described.partitions[0].replicas == brokers && moves.is_empty() {
            return Ok(());
        }
        Err(format!("{described:?} {:?}", world.any().admin.move_partition(request.clone()).await))
    })
    .await;
}

async fn write(world: &World, topic: &Topic) {
    world.produce(topic, 0, &"x".repeat(VALUE_BYTES as usize)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replication_and_moves_count_by_the_racks_of_both_brokers() {
    let world = in_racks(&["a", "a", "b", ""]).await;
    // Raft may send a batch again, so a side has at least one value or none.
    let sides = |bytes| values(bytes).map(|count| count > 0);
    for (name, brokers, side) in [("far", [1, 3], 0), ("near", [1, 2], 1), ("unknown", [1, 4], 2)] {
        let topic = world.any().create(name, 1, 2).await.expect("created");
        place(&world, &topic, &brokers).await;
        write(&world, &topic).await;
        let traffic = counted(&world, name, |it| sides(it.replication)[side] && sides(it.producers)[2]).await;
        let expected = [0, 1, 2].map(|at| at == side);
        assert_eq!((sides(traffic.replication), values(traffic.moves)), (expected, [0; 3]), "{traffic:?}");
        assert_eq!(values(traffic.producers), [0, 0, 1], "the producer names no rack");
    }

    let moved = world.any().create("moved", 1, 1).await.expect("created");
    place(&world, &moved, &[1]).await;
    write(&world, &moved).await;
    place(&world, &moved, &[3]).await;
    let traffic = counted(&world, "moved", |it| sides(it.moves)[0]).await;
    assert_eq!(sides(traffic.moves), [true, false, false], "{traffic:?}");

    let metrics = get(world.running[&3].admin_addr, "/metrics").await.1;
    let series = "flowstone_rack_traffic_bytes_total{cause=\"moves\",rack=\"other\"} ";
    let bytes = metrics.lines().find_map(|line| line.strip_prefix(series)?.parse::<u64>().ok());
    assert!(bytes >= Some(VALUE_BYTES), "{bytes:?}");
    assert_eq!(ask(&world, 1).await.rackless_broker_ids, [4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_bytes_outlast_their_broker_and_their_topic_and_the_silent_broker_is_named() {
    let mut world = in_racks(&["a", "b", "c"]).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    write(&world, &topic).await;
    until("all copies", async || {
        let mut copies = Vec::new();
        for id in 1..=3 {
            copies.push(world.copy(id, &topic, 0).await.len());
        }
        if copies == [1; 3] { Ok(()) } else { Err(format!("{copies:?}")) }
    })
    .await;
    let before = counted(&world, "orders", |it| values(it.replication)[0] >= 2).await;
    for broker in world.running.values() {
        until("a stored period", async || broker.store_usage().await.map_err(|error| error.to_string())).await;
    }
    world.healthy().await;
    let follower = world.leader(1, "orders", 0).await % 3 + 1;
    world.kill(follower).await;
    let has_all = |it: &pb::TopicRackTraffic| values(it.replication)[0] >= values(before.replication)[0];
    counted(&world, "orders", has_all).await;
    let coverage = ask(&world, world.ids()[0]).await.coverage.expect("a coverage");
    assert!(coverage.silent_broker_ids.contains(&follower) && !coverage.doubts.is_empty(), "{coverage:?}");
    let address = world.running[&world.ids()[0]].client_addr.to_string();
    let (admin, day) =
        (flowstone_client::Client::connect(&address).await.expect("connected").admin(), Duration::from_hours(24));
    let refusals = [admin.sum_rack_traffic(day).await.err(), admin.list_topic_clients(&["orders"], day).await.err()];
    assert!(
        refusals.iter().all(|it| it.as_ref().is_some_and(|it| it.message().contains("incomplete"))),
        "{refusals:?}"
    );
    admin.accepting_partial_usage().sum_rack_traffic(day).await.expect("a part");

    until("the deletion", async || match world.any().delete("orders").await {
        Err(error) if error.code != flowstone_protocol::ErrorCode::UnknownTopic => Err(error.to_string()),
        _ => Ok(()),
    })
    .await;
    counted(&world, "", has_all).await;
}
