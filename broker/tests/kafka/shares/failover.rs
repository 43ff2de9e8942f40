//! Tests share consumers while leaders and coordinators move or fail.

use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use tonic::transport::Channel;
use uuid::Uuid;

use super::{ACCEPT, Session, acquired, beat, codes, create_group, jobs, joining, workers_become, write};
use crate::kafka::client::{Client, prepare_cluster};
use crate::kafka::cluster::World;
use crate::kafka::membership::coordinator_in;
use crate::kafka::topics::{assigned, create};
use crate::kafka::world::{channel, until};

/// Starts three brokers, and a share group that reads `orders`. Its partitions have these replicas, and leader 1.
async fn started(replicas: &[(i32, &[i32])]) -> (World, Uuid) {
    let mut world = prepare_cluster(3).await;
    for id in 1..=3 {
        world.set(id, "cluster.preferred_leaders", "false");
    }
    world.start_all(&[1, 2, 3]).await;
    let topic = create(&mut Client::of_broker(&world, 1).await, assigned("orders", replicas)).await.topic_id;
    for (partition, _) in replicas {
        world.hand_over("orders", *partition, 1).await;
    }
    create_group(&mut coordinator_in(&world).await.1, &["orders"]).await;
    (world, topic)
}

async fn session_at(world: &World, broker: i32, topic: Uuid) -> Session {
    Session { client: Client::of_broker(world, broker).await, member: "a", topic, epoch: 0 }
}

async fn grpc(world: &World) -> Channel {
    channel(&world.running[&1]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_leadership_ends_the_wait_names_the_leader_and_unlocks_the_records_uncounted() {
    let (world, topic) = started(&[(0, &[1, 2, 3])]).await;
    let mut old = session_at(&world, 1, topic).await;
    write(&mut old.client, 0, 0..3).await;
    old.take(3).await;
    assert_eq!(old.acknowledge(&[(0, 0, &[ACCEPT])]).await, Code::NONE);
    old.begin_wait().await;
    workers_become(grpc(&world).await, &[("a", 2)]).await;
    world.hand_over("orders", 0, 2).await;
    assert_eq!(codes(&old.end_wait().await), [(0, Code::NOT_LEADER_OR_FOLLOWER)]);

    let response = until("a hint", async || {
        Some(old.fetch(&[(1, 1, &[ACCEPT])], |_| {}).await).filter(|response| !response.node_endpoints.is_empty())
    });
    let response = response.await;
    let partition = &response.responses[0].partitions[0];
    assert_eq!([partition.error_code, partition.acknowledge_error_code], [Code::NOT_LEADER_OR_FOLLOWER; 2]);
    let port = world.running[&2].kafka_addrs[0].port().into();
    assert_eq!((partition.current_leader.leader_id, response.node_endpoints[0].port), (2, port));
    assert_eq!(session_at(&world, 2, topic).await.take(2).await, jobs(1..=2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn partition_that_cannot_commit_does_not_stop_the_others() {
    let (mut world, topic) = started(&[(0, &[1, 2]), (1, &[1, 3])]).await;
    let mut a = session_at(&world, 1, topic).await;
    let both = a.topics(&[0, 1], &[]);
    assert_eq!(acquired(&a.fetch(&[], |it| it.topics = both).await), []);
    write(&mut a.client, 0, 0..2).await;
    write(&mut a.client, 1, 0..1).await;
    world.kill(3).await;
    let mut taken = Vec::new();
    until("the records of partition 0, and an error of partition 1", async || {
        let response = a.fetch(&[], |it| it.max_wait_ms = 100).await;
        taken.extend(acquired(&response));
        (taken.len() >= 2 && codes(&response).contains(&(1, Code::NOT_LEADER_OR_FOLLOWER))).then_some(())
    })
    .await;
    assert_eq!(taken, jobs(0..=1, 1));
    assert_eq!(a.acknowledge(&[(0, 1, &[ACCEPT])]).await, Code::NONE);
    write(&mut a.client, 0, 2..3).await;
    assert_eq!(a.take(1).await, jobs(2..=2, 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn one_broker_lists_the_group_and_a_new_coordinator_lets_its_members_join_again() {
    let (mut world, _) = started(&[(0, &[1, 2, 3])]).await;
    world.healthy().await;
    let (coordinator, mut client) = coordinator_in(&world).await;
    let epoch = client.call(1, &joining("a", &["orders"])).await.member_epoch;
    for id in world.ids() {
        let mut client = Client::of_broker(&world, id).await;
        let groups = until("a list", async || {
            Some(client.call(5, &ListGroupsRequest::default()).await).filter(|it| it.error_code == Code::NONE)
        });
        let expected = if id == coordinator { (1, Code::NONE) } else { (0, Code::NOT_COORDINATOR) };
        assert_eq!((groups.await.groups.len(), client.call(1, &beat("a", epoch)).await.error_code), expected);
    }
    world.kill(coordinator).await;
    let (_, mut client) = coordinator_in(&world).await;
    assert_eq!(client.call(1, &beat("a", epoch)).await.error_code, Code::UNKNOWN_MEMBER_ID);
    let assignment = client.call(1, &joining("a", &["orders"])).await.assignment.expect("an assignment");
    assert_eq!(assignment.topic_partitions[0].partitions, [0]);
}
