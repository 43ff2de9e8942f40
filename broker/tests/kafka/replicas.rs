//! Tests of the Kafka APIs that assign and move replicas, elect leaders, and describe the data directory.

use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;

use crate::kafka::client::{Client, prepare_cluster, start};
use crate::kafka::cluster::{Topic, World, until};
use crate::kafka::topics::{assigned, create, delete, grow, metadata, replicas};
use crate::kafka::world::{batch, get};

const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// Starts three brokers with a very long session timeout and with automatic preferred leader election turned off.
async fn passive_cluster() -> World {
    let mut world = prepare_cluster(3).await;
    for id in 1..=3 {
        world.set(id, "limits.broker_session_timeout", "10m");
        world.set(id, "cluster.preferred_leaders", "false");
    }
    world.start_all(&[1, 2, 3]).await;
    world
}

async fn create_orders(client: &mut Client, brokers: &[i32]) -> Topic {
    let id = create(client, assigned("orders", &[(0, brokers)])).await.topic_id;
    Topic { name: "orders".to_owned(), id: id.as_bytes().to_vec().into() }
}

fn reassignment(brokers: Option<&[i32]>) -> AlterPartitionReassignmentsRequest {
    let partitions = vec![ReassignablePartition { partition_index: 0, replicas: brokers.map(<[i32]>::to_vec) }];
    let topics = vec![ReassignableTopic { name: "orders".into(), partitions }];
    AlterPartitionReassignmentsRequest { topics, ..Default::default() }
}

async fn reassign(client: &mut Client, brokers: Option<&[i32]>) -> Code {
    client.call(0, &reassignment(brokers)).await.responses[0].partitions[0].error_code
}

/// Returns three broker lists for each partition being reassigned: all replicas, those being added, and those being
/// removed. If `only` is given, asks only about that partition of the topic `orders`.
async fn moves(client: &mut Client, only: Option<i32>) -> Vec<[Vec<i32>; 3]> {
    let topics = only
        .map(|only| vec![ListPartitionReassignmentsTopics { name: "orders".into(), partition_indexes: vec![only] }]);
    let listed = client.call(0, &ListPartitionReassignmentsRequest { topics, ..Default::default() }).await;
    assert_eq!(listed.error_code, Code::NONE);
    let partitions = listed.topics.into_iter().flat_map(|topic| topic.partitions);
    partitions.map(|moving| [moving.replicas, moving.adding_replicas, moving.removing_replicas]).collect()
}

async fn until_moves(client: &mut Client, expected: &[[Vec<i32>; 3]]) {
    until("the expected moves", async || match moves(client, None).await {
        moves if moves == expected => Ok(()),
        moves => Err(format!("{moves:?}")),
    })
    .await;
}

async fn elect(client: &mut Client, election_type: i8, only: Option<i32>) -> Vec<Code> {
    let topic_partitions = only.map(|only| vec![ElectLeadersTopic { topic: "orders".into(), partitions: vec![only] }]);
    let response = client.call(2, &ElectLeadersRequest { election_type, topic_partitions, timeout_ms: 60_000 }).await;
    let partitions = response.replica_election_results.into_iter().flat_map(|topic| topic.partition_result);
    partitions.map(|partition| partition.error_code).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_broker_creates_partitions_on_the_assigned_brokers() {
    let world = passive_cluster().await;
    for id in 1..=3 {
        let client = &mut Client::of_broker(&world, id).await;
        let created = create(client, assigned("orders", &[(1, &[3, 1]), (0, &[3, 2])])).await;
        let invalid: [&[&[i32]]; 4] = [&[&[1]], &[&[1, 1]], &[&[1, 9]], &[&[1, 2], &[2, 1]]];
        for brokers in invalid {
            assert_eq!(grow(client, "orders", 3, brokers).await, Code::INVALID_REPLICA_ASSIGNMENT, "{brokers:?}");
        }
        assert_eq!(grow(client, "orders", 3, &[&[3, 1]]).await, Code::NONE);
        assert_eq!(replicas(client, "orders").await, [[3, 2], [3, 1], [3, 1]]);
        assert_eq!(delete(client, None, created.topic_id).await.error_code, Code::NONE);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reassignment_changes_brokers_number_and_order_of_replicas() {
    let world = passive_cluster().await;
    let client = &mut Client::of_broker(&world, 1).await;
    let topic = create_orders(client, &[1]).await;
    world.produce(&topic, 0, "kept").await;
    for invalid in [&[][..], &[9], &[2, 2]] {
        assert_eq!(reassign(client, Some(invalid)).await, Code::INVALID_REPLICA_ASSIGNMENT, "{invalid:?}");
    }
    let mut same_number = reassignment(Some(&[1, 2]));
    same_number.allow_replication_factor_change = false;
    let refused = client.call(1, &same_number).await;
    assert_eq!(refused.responses[0].partitions[0].error_code, Code::INVALID_REPLICATION_FACTOR);

    for (brokers, through) in [(&[2][..], 1), (&[2, 1, 3], 2), (&[3, 2, 1], 3), (&[1, 3], 1)] {
        let client = &mut Client::of_broker(&world, through).await;
        assert_eq!(reassign(client, Some(brokers)).await, Code::NONE, "{brokers:?}");
        until_moves(client, &[]).await;
        assert_eq!(replicas(client, "orders").await, [brokers]);
        assert_eq!(world.copy(brokers[0], &topic, 0).await, ["kept"]);
    }
    assert_eq!(grow(client, "orders", 2, &[]).await, Code::NONE);
    assert_eq!(replicas(client, "orders").await[1].len(), 2, "as many replicas as the first partition has now");
}

#[tokio::test(flavor = "multi_thread")]
async fn move_to_dead_broker_is_listed_until_cancelled() {
    let mut world = passive_cluster().await;
    world.hand_over("__cluster_metadata", 0, 2).await;
    let client = &mut Client::of_broker(&world, 1).await;
    create_orders(client, &[1]).await;
    world.kill(3).await;
    assert_eq!(reassign(client, None).await, Code::NO_REASSIGNMENT_IN_PROGRESS);
    assert_eq!(reassign(client, Some(&[3])).await, Code::NONE);
    assert_eq!(reassign(client, Some(&[3])).await, Code::NONE);
    assert_eq!(reassign(client, Some(&[2])).await, Code::REASSIGNMENT_IN_PROGRESS);
    assert_eq!(moves(client, Some(0)).await, [[vec![3, 1], vec![3], vec![1]]]);
    assert!(moves(client, Some(1)).await.is_empty());
    assert_eq!(elect(client, PREFERRED, Some(0)).await, [Code::PREFERRED_LEADER_NOT_AVAILABLE]);
    assert_eq!(reassign(client, None).await, Code::NONE);
    until_moves(client, &[]).await;
    assert_eq!(replicas(client, "orders").await, [[1]]);

    // An added replica is listed until it has caught up, although none is removed.
    assert_eq!(reassign(client, Some(&[1, 3])).await, Code::NONE);
    until_moves(client, &[[vec![1, 3], vec![3], vec![]]]).await;
    assert_eq!(reassign(client, Some(&[1])).await, Code::NONE);
    until_moves(client, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn election_returns_leadership_to_the_first_replica() {
    let world = passive_cluster().await;
    let client = &mut Client::of_broker(&world, 1).await;
    create_orders(client, &[2, 1, 3]).await;
    for only in [Some(0), None] {
        // On a busy machine, a transfer may time out.
        until("an election", async || {
            world.hand_over("orders", 0, 1).await;
            let codes = elect(client, PREFERRED, only).await;
            let leader = metadata(client, "orders").await.partitions[0].leader_id;
            if codes == [Code::NONE] && leader == 2 { Ok(()) } else { Err(format!("{codes:?}, leader {leader}")) }
        })
        .await;
    }
    assert_eq!(delete(client, Some("orders"), uuid::Uuid::nil()).await.error_code, Code::NONE);

    create_orders(client, &[3]).await;
    assert_eq!(elect(client, PREFERRED, Some(0)).await, [Code::ELECTION_NOT_NEEDED]);
    assert_eq!(elect(client, UNCLEAN, Some(0)).await, [Code::ELECTION_NOT_NEEDED]);
    assert_eq!(elect(client, PREFERRED, None).await, []);
    assert_eq!(elect(client, PREFERRED, Some(1)).await, [Code::UNKNOWN_TOPIC_OR_PARTITION]);
}

#[tokio::test(flavor = "multi_thread")]
async fn unclean_election_is_refused_while_the_only_replica_is_down() {
    // The session timeout must be short. A controller that is elected during the shutdown learns of it in no other way.
    let mut world = prepare_cluster(3).await;
    world.start_all(&[1, 2, 3]).await;
    let client = &mut Client::of_broker(&world, 1).await;
    create_orders(client, &[3]).await;
    world.stop(3).await;
    until("a refusal", async || match elect(client, UNCLEAN, Some(0)).await[..] {
        [Code::ELIGIBLE_LEADERS_NOT_AVAILABLE] => Ok(()),
        ref codes => Err(format!("{codes:?}")),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn log_dir_lists_the_sizes_of_the_wanted_replicas() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 2).await;
    world.produce(&topic, 1, batch(&[&"x".repeat(50_000)])).await.expect("written");
    let client = &mut Client::of(&world).await;
    let directory = crate::kafka::world::until("measured sizes", async || {
        let directory = client.call(5, &DescribeLogDirsRequest { topics: None }).await.results.remove(0);
        (directory.total_bytes > 0 && directory.topics[0].partitions[1].partition_size > 50_000).then_some(directory)
    })
    .await;
    assert_eq!(std::path::Path::new(&*directory.log_dir), world.dir.path().join("data"));
    assert!((1..=directory.total_bytes).contains(&directory.usable_bytes));
    assert_eq!(directory.topics.len(), 1);
    assert!(directory.topics[0].partitions[0].partition_size < 1_000);

    let wanted =
        ["missing", "orders"].map(|name| DescribableLogDirTopic { topic: name.into(), partitions: vec![1, 7] });
    let some = client.call(1, &DescribeLogDirsRequest { topics: Some(wanted.to_vec()) }).await.results.remove(0);
    assert_eq!(some.topics[0].partitions, directory.topics[0].partitions[1..]);
}

/// Waits until the `Metadata` of each of the `brokers` lists these in-sync replicas for the topic `orders`.
async fn until_in_sync(world: &World, brokers: &[i32], expected: &[i32]) {
    for &id in brokers {
        let client = &mut Client::of_broker(world, id).await;
        until("the expected in-sync replicas", async || {
            let listed = metadata(client, "orders").await.partitions.remove(0).isr_nodes;
            if listed == expected { Ok(()) } else { Err(format!("broker {id} lists {listed:?}")) }
        })
        .await;
    }
}

/// Waits until the answer of a broker's `/readyz` has this status and contains `part`.
async fn until_probe(world: &World, id: i32, status: u16, part: &str) {
    until("the expected probe", async || match get(world.running[&id].admin_addr, "/readyz").await {
        (found, body) if found == status && body.contains(part) => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_of_every_broker_omits_replica_that_its_leader_misses() {
    let mut world = passive_cluster().await;
    world.hand_over("__cluster_metadata", 0, 2).await;
    create_orders(&mut Client::of_broker(&world, 1).await, &[1, 2, 3]).await;
    until_in_sync(&world, &[1, 2, 3], &[1, 2, 3]).await;
    // The session does not end, so the broker counts as alive.
    world.kill(3).await;
    until_in_sync(&world, &[1, 2], &[1, 2]).await;
    world.start(3).await;
    until_in_sync(&world, &[1, 2, 3], &[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_is_ready_and_in_sync_only_after_its_copy() {
    let mut world = prepare_cluster(3).await;
    world.start_all(&[1, 2, 3]).await;
    let topic = create_orders(&mut Client::of_broker(&world, 1).await, &[1, 2, 3]).await;
    for _ in 0..20 {
        world.produce(&topic, 0, &"x".repeat(500_000)).await;
    }
    // A stop writes the checkpoint below which a new replica copies at the limited rate.
    for id in [3, 2, 1] {
        world.stop(id).await;
    }
    world.start_all(&[1, 2]).await;
    // A partition without a leader would not be waited for.
    world.produce(&topic, 0, "led again").await;
    world.wipe(3);
    world.set(3, "limits.pull_bytes_per_second", "256 KiB");
    world.start(3).await;
    until_probe(&world, 3, 503, "1 replica(s) are not in sync yet, such as orders-0").await;
    until_in_sync(&world, &[1, 2, 3], &[1, 2]).await;

    world.stop(3).await;
    world.set(3, "limits.pull_bytes_per_second", "1 GiB");
    world.start(3).await;
    until_probe(&world, 3, 200, "ready").await;
    until_in_sync(&world, &[1, 2, 3], &[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_without_majority_does_not_keep_its_broker_from_being_ready() {
    let mut world = passive_cluster().await;
    create_orders(&mut Client::of_broker(&world, 1).await, &[2, 3]).await;
    for id in [3, 2] {
        world.stop(id).await;
    }
    world.start(2).await;
    until_probe(&world, 2, 200, "ready").await;
}
