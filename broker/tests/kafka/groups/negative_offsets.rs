//! Tests of the negative offsets that Kafka's clients commit to reset a group: -2 for the start, -1 for the end.

use flowstone_api::groups_client::GroupsClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb;
use tonic::transport::Channel;
use uuid::Uuid;

use super::{OUTSIDER, codes, commit, commit_request, committed, fetch, fetch_request, producer};
use crate::kafka::client::{Client, prepare_cluster};
use crate::kafka::cluster;
use crate::kafka::membership::{GROUP, coordinator_in, started};
use crate::kafka::world::{batch, channel, get, until};

/// Deletes the first two records of partition 0 of `orders`.
async fn trim(client: &mut Client) {
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: 2 }];
    let topics = vec![DeleteRecordsTopic { name: "orders".into(), partitions }];
    let request = DeleteRecordsRequest { topics, timeout_ms: 60_000 };
    cluster::until("a trimmed partition", async || {
        let result = client.call(2, &request).await.topics.remove(0).partitions.remove(0);
        if result.low_watermark == 2 { Ok(()) } else { Err(format!("{result:?}")) }
    })
    .await;
}

/// Returns the offsets of the group as `FetchOffsets` and `DescribeGroup` of gRPC give them.
async fn through_grpc(channel: Channel) -> [Vec<(i32, i64)>; 2] {
    let mut groups = GroupsClient::new(channel);
    let request = pb::FetchOffsetsRequest { group: GROUP.into(), ..Default::default() };
    let fetched = groups.fetch_offsets(request).await.expect("fetched").into_inner().offsets;
    let described = groups.describe_group(pb::DescribeGroupRequest { group: GROUP.into() }).await.expect("known");
    [fetched, described.into_inner().offsets].map(|all| all.iter().map(|it| (it.partition, it.offset)).collect())
}

#[tokio::test]
async fn negative_offsets_are_returned_as_committed_after_a_restart() {
    let (world, _, mut client) = started(&[]).await;
    let offsets = [(0, -2), (1, -1), (2, -1001), (3, i64::MIN)];
    assert_eq!(codes(&client.call(9, &commit_request(OUTSIDER, "orders", &offsets)).await), [Code::NONE; 4]);
    let world = world.restart().await;
    let mut client = Client::of(&world).await;
    crate::kafka::membership::coordinator(&mut client, GROUP).await;
    let named = fetch_request("orders", Uuid::nil(), &[0, 1, 2, 3]);
    for request in [OffsetFetchRequest { topics: None, ..named.clone() }, named] {
        assert_eq!(fetch(&mut client, 7, &request).await, offsets.map(|(_, offset)| (offset, Code::NONE)));
    }
}

#[tokio::test]
async fn negative_offset_in_a_transaction_is_stored_at_its_commit() {
    let (_world, _, mut client) = started(&[]).await;
    commit(&mut client, OUTSIDER, "orders", 1).await;
    let InitProducerIdResponse { producer_id, producer_epoch, .. } = producer(&mut client).await;
    let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset: -2, ..Default::default() }];
    let request = TxnOffsetCommitRequest {
        transactional_id: "a".into(),
        group_id: GROUP.into(),
        producer_id,
        producer_epoch,
        topics: vec![TxnOffsetCommitRequestTopic { name: "orders".into(), partitions }],
        ..Default::default()
    };
    assert_eq!(client.call(5, &request).await.topics[0].partitions[0].error_code, Code::NONE);
    assert_eq!(committed(&mut client, "orders").await, 1);
    let end = EndTxnRequest { transactional_id: "a".into(), producer_id, producer_epoch, committed: true };
    assert_eq!(client.call(5, &end).await.error_code, Code::NONE);
    until("the offset", async || (committed(&mut client, "orders").await == -2).then_some(())).await;
}

#[tokio::test]
async fn grpc_and_lag_count_minus_2_as_the_start_and_others_as_no_commit() {
    let (mut world, topic, mut client) = started(&[]).await;
    for partition in 0..2 {
        world.produce(&topic, partition, batch(&["a", "b", "c", "d", "e"])).await.expect("written");
    }
    trim(&mut client).await;
    client.call(9, &commit_request(OUTSIDER, "orders", &[(0, -2), (1, -1)])).await;
    assert_eq!(through_grpc(channel(&world.broker).await).await, [[(0, 2)], [(0, 2)]]);
    until("the lag", async || {
        let (_, metrics) = get(world.broker.admin_addr, "/metrics").await;
        // Three records behind the start, and all five of the partition without a commit.
        metrics.lines().any(|line| line.contains("group=\"readers\"") && line.ends_with(" 8")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn negative_offset_expires_like_any_other() {
    let (_world, _, mut client) = started(&[("group.offsets_retention", "1s")]).await;
    assert_eq!(commit(&mut client, OUTSIDER, "orders", -2).await, Code::NONE);
    until("expiry", async || (committed(&mut client, "orders").await == -1).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_gets_the_start_for_minus_2_wherever_the_partition_is_led() {
    let mut world = prepare_cluster(3).await;
    (1..=3).for_each(|id| world.set(id, "cluster.preferred_leaders", "false"));
    world.start_all(&[1, 2, 3]).await;
    let topic = world.any().create("orders", 1, 3).await.expect("created");
    for value in ["a", "b", "c"] {
        world.produce(&topic, 0, value).await;
    }
    coordinator_in(&world).await;
    world.healthy().await;
    world.hand_over("orders", 0, 1).await;
    trim(&mut Client::of_broker(&world, 1).await).await;
    let (id, mut client) = coordinator_in(&world).await;
    assert_eq!(commit(&mut client, OUTSIDER, "orders", -2).await, Code::NONE);
    let groups = GroupsClient::new(channel(&world.running[&id]).await);
    for leader in [id % 3 + 1, id] {
        world.hand_over("orders", 0, leader).await;
        cluster::until("the start", async || {
            let request = pb::FetchOffsetsRequest { group: GROUP.into(), ..Default::default() };
            let fetched = groups.clone().fetch_offsets(request).await.map_err(|status| status.to_string())?;
            let offsets = fetched.into_inner().offsets;
            if matches!(&offsets[..], [only] if only.offset == 2) { Ok(()) } else { Err(format!("{offsets:?}")) }
        })
        .await;
    }
}
