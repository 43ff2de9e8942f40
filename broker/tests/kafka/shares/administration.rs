//! Tests the calls of Kafka's tools for share groups: listing, deleting, offsets and settings.

use flowstone_api::queues_client::QueuesClient;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use flowstone_protocol::pb;

use super::{ACCEPT, LOCK, Session, beat, configure, create_group, grpc, jobs, joining, started, write};
use crate::kafka::client::{Client, start, topic_id};
use crate::kafka::membership::{self, GROUP};
use crate::kafka::world::until;

/// Returns name, protocol type, type and state of each listed group.
async fn listed(client: &mut Client, types: &[&str], states: &[&str]) -> Vec<String> {
    let [types_filter, states_filter] = [types, states].map(|names| names.iter().map(|&name| name.into()).collect());
    let response = client.call(5, &ListGroupsRequest { types_filter, states_filter }).await;
    assert_eq!(response.error_code, Code::NONE);
    let shown = |it: &ListedGroup| format!("{} {} {} {}", it.group_id, it.protocol_type, it.group_type, it.group_state);
    response.groups.iter().map(shown).collect()
}

/// Returns start offset and lag of the `asked` partitions of a topic, or of all partitions.
async fn offsets(client: &mut Client, asked: Option<(&str, &[i32])>) -> Vec<(i64, i64)> {
    let topics = asked.map(|(name, partitions)| {
        vec![DescribeShareGroupOffsetsRequestTopic { topic_name: name.into(), partitions: partitions.to_vec() }]
    });
    let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: GROUP.into(), topics }];
    let group = client.call(1, &DescribeShareGroupOffsetsRequest { groups }).await.groups.remove(0);
    let partitions: Vec<_> = group.topics.iter().flat_map(|topic| &topic.partitions).collect();
    assert!(group.error_code == Code::NONE && partitions.iter().all(|it| it.error_code == Code::NONE), "{group:?}");
    partitions.iter().map(|partition| (partition.start_offset, partition.lag)).collect()
}

async fn alter(client: &mut Client, starts: &[(i32, i64)]) -> AlterShareGroupOffsetsResponse {
    let start =
        |&(partition_index, start_offset)| AlterShareGroupOffsetsRequestPartition { partition_index, start_offset };
    let topic = AlterShareGroupOffsetsRequestTopic {
        topic_name: "orders".into(),
        partitions: starts.iter().map(start).collect(),
    };
    client.call(0, &AlterShareGroupOffsetsRequest { group_id: GROUP.into(), topics: vec![topic] }).await
}

async fn delete_offsets(client: &mut Client) -> DeleteShareGroupOffsetsResponse {
    let topics = vec![DeleteShareGroupOffsetsRequestTopic { topic_name: "orders".into() }];
    client.call(0, &DeleteShareGroupOffsetsRequest { group_id: GROUP.into(), topics }).await
}

async fn delete(client: &mut Client) -> Code {
    client.call(2, &DeleteGroupsRequest { groups_names: vec![GROUP.into()] }).await.results[0].error_code
}

/// Returns the settings that are set for the group, as `key=value`.
async fn own_settings(client: &mut Client) -> Vec<String> {
    let resources =
        vec![DescribeConfigsResource { resource_type: 32, resource_name: GROUP.into(), configuration_keys: None }];
    let configs =
        client.call(4, &DescribeConfigsRequest { resources, ..Default::default() }).await.results.remove(0).configs;
    let own = configs.into_iter().filter(|config| config.config_source == 8);
    own.map(|config| format!("{}={}", config.name, config.value.unwrap_or_default())).collect()
}

#[tokio::test]
async fn group_with_members_is_listed_as_stable_and_cannot_be_changed() {
    let (_world, _, mut client) = started(&[], 0).await;
    client.call(1, &joining("a", &["orders"])).await;
    assert_eq!(listed(&mut client, &["Share"], &["stable"]).await, ["readers share share Stable"]);
    assert!(listed(&mut client, &["classic", "consumer"], &[]).await.is_empty());
    assert!(listed(&mut client, &[], &["Empty"]).await.is_empty());
    let (altered, deleted) = (alter(&mut client, &[(0, 0)]).await, delete_offsets(&mut client).await);
    assert_eq!([altered.error_code, deleted.error_code, delete(&mut client).await], [Code::NON_EMPTY_GROUP; 3]);

    client.call(1, &beat("a", -1)).await;
    assert_eq!(listed(&mut client, &[], &[]).await, ["readers share share Empty"]);
    assert_eq!([delete(&mut client).await, delete(&mut client).await], [Code::NONE, Code::GROUP_ID_NOT_FOUND]);
    assert!(listed(&mut client, &[], &[]).await.is_empty());
}

#[tokio::test]
async fn queue_is_listed_before_the_cluster_has_coordinators() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let create = pb::CreateQueueRequest { name: GROUP.into(), topics: vec!["orders".into()], ..Default::default() };
    QueuesClient::new(grpc(&world).await).create_queue(create).await.expect("created");
    let mut client = Client::of(&world).await;
    let groups = until("a list", async || {
        Some(client.call(5, &ListGroupsRequest::default()).await.groups).filter(|groups| !groups.is_empty())
    });
    assert_eq!(groups.await.len(), 1);
    assert_eq!(offsets(&mut client, None).await, [(0, 0)]);
}

#[tokio::test]
async fn offsets_show_the_lowest_unfinished_record_and_the_lag() {
    let (world, topic, mut client) = started(&[], 6).await;
    let mut a = Session::of(&world, "a", topic).await;
    a.take(4).await;
    assert_eq!(a.acknowledge(&[(0, 0, &[ACCEPT]), (2, 3, &[ACCEPT])]).await, Code::NONE);
    assert_eq!(offsets(&mut client, None).await, [(1, 3), (0, 0), (0, 0), (0, 0)]);
    assert_eq!(offsets(&mut client, Some(("orders", &[9, 0]))).await, [(-1, -1), (1, 3)]);
    assert_eq!(offsets(&mut client, Some(("missing", &[0]))).await, [(-1, -1)]);
}

#[tokio::test]
async fn altered_offsets_create_the_group_and_deleted_ones_remove_the_topic() {
    let (world, topic, mut client) = membership::started(&[]).await;
    write(&mut client, 0, 0..3).await;
    write(&mut client, 1, 0..3).await;
    assert_eq!(offsets(&mut client, None).await, []);
    assert_eq!(delete_offsets(&mut client).await.error_code, Code::GROUP_ID_NOT_FOUND);
    let altered = alter(&mut client, &[(0, 1), (1, 99), (2, -1), (4, 0)]).await.responses.remove(0);
    let codes: Vec<_> = altered.partitions.iter().map(|partition| partition.error_code.0).collect();
    assert_eq!((altered.topic_id, codes), (topic_id(&topic), vec![0, 0, 42, 3]));
    assert_eq!(offsets(&mut client, None).await, [(1, 2), (3, 0), (0, 0), (0, 0)]);
    assert_eq!(Session::of(&world, "a", topic_id(&topic)).await.take(2).await, jobs(1..=2, 1));

    for code in [Code::NONE, Code::UNKNOWN_TOPIC_OR_PARTITION] {
        assert_eq!(delete_offsets(&mut client).await.responses[0].error_code, code);
    }
    assert_eq!(offsets(&mut client, None).await, []);
    assert_eq!(listed(&mut client, &[], &[]).await, ["readers share share Empty"]);
}

#[tokio::test]
async fn settings_apply_to_a_later_group_and_outlive_it() {
    let (world, topic, mut client) = membership::started(&[]).await;
    write(&mut client, 0, 0..1).await;
    let given = [("share.auto.offset.reset", "earliest"), ("share.session.timeout.ms", "50000")];
    assert_eq!(configure(&mut client, &given).await, Code::NONE);
    for wrong in [(LOCK, "1"), ("colour", "red")] {
        assert_eq!(
            configure(&mut client, &[("share.isolation.level", "read_committed"), wrong]).await,
            Code::INVALID_CONFIG
        );
    }
    assert_eq!(own_settings(&mut client).await, ["share.auto.offset.reset=earliest", "share.session.timeout.ms=50000"]);
    assert!(listed(&mut client, &[], &[]).await.is_empty());
    let resources = client.call(1, &ListConfigResourcesRequest { resource_types: vec![32] }).await.config_resources;
    assert_eq!(resources, [ConfigResource { resource_name: GROUP.into(), resource_type: 32 }]);

    create_group(&mut client, &["orders"]).await;
    assert_eq!(Session::of(&world, "a", topic_id(&topic)).await.take(1).await, jobs(0..=0, 1));
    assert_eq!(delete(&mut client).await, Code::NONE);
    assert_eq!(own_settings(&mut client).await.len(), 3);
    let configs = vec![AlterableConfig { name: LOCK.into(), value: Some("2000".into()) }];
    let resources = vec![AlterConfigsResource { resource_type: 32, resource_name: GROUP.into(), configs }];
    assert_eq!(
        client.call(2, &AlterConfigsRequest { resources, validate_only: false }).await.responses[0].error_code,
        Code::NONE
    );
    assert_eq!(own_settings(&mut client).await, [format!("{LOCK}=2000")]);
}
