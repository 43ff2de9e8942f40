//! Tests of the Kafka APIs that create topics, add partitions, delete records and delete topics.

mod odd_requests;

use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::*;
use uuid::Uuid;

use crate::kafka::client::{Client, start, start_cluster, topic_id};
use crate::kafka::world::{Start, batch};

pub(crate) fn counted(name: &str, num_partitions: i32, replication_factor: i16) -> CreatableTopic {
    CreatableTopic { name: name.into(), num_partitions, replication_factor, ..Default::default() }
}

pub(crate) fn assigned(name: &str, partitions: &[(i32, &[i32])]) -> CreatableTopic {
    let assignments = partitions.iter().map(|&(partition_index, brokers)| CreatableReplicaAssignment {
        partition_index,
        broker_ids: brokers.to_vec(),
    });
    CreatableTopic { assignments: assignments.collect(), ..counted(name, -1, -1) }
}

pub(crate) fn configured(name: &str, configs: &[(&str, &str)]) -> CreatableTopic {
    let configs =
        configs.iter().map(|&(key, value)| CreatableTopicConfig { name: key.into(), value: Some(value.into()) });
    CreatableTopic { configs: configs.collect(), ..counted(name, -1, -1) }
}

pub(crate) async fn create(client: &mut Client, topic: CreatableTopic) -> CreatableTopicResult {
    let created =
        client.call(7, &CreateTopicsRequest { topics: vec![topic], ..Default::default() }).await.topics.remove(0);
    assert_eq!(created.error_code, Code::NONE, "{:?}", created.error_message);
    created
}

pub(crate) async fn metadata(client: &mut Client, name: &str) -> MetadataResponseTopic {
    let topics = Some(vec![MetadataRequestTopic { name: Some(name.into()), ..Default::default() }]);
    client
        .call(12, &MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() })
        .await
        .topics
        .remove(0)
}

pub(crate) async fn replicas(client: &mut Client, name: &str) -> Vec<Vec<i32>> {
    metadata(client, name).await.partitions.into_iter().map(|partition| partition.replica_nodes).collect()
}

fn growth(name: &str, count: i32, assigned: &[&[i32]]) -> CreatePartitionsRequest {
    let assignments = assigned.iter().map(|brokers| CreatePartitionsAssignment { broker_ids: brokers.to_vec() });
    let assignments = (!assigned.is_empty()).then(|| assignments.collect());
    let topics = vec![CreatePartitionsTopic { name: name.into(), count, assignments }];
    CreatePartitionsRequest { topics, timeout_ms: 60_000, validate_only: false }
}

pub(crate) async fn grow(client: &mut Client, name: &str, count: i32, assigned: &[&[i32]]) -> Code {
    client.call(3, &growth(name, count, assigned)).await.results[0].error_code
}

pub(crate) async fn delete(client: &mut Client, name: Option<&str>, topic_id: Uuid) -> DeletableTopicResult {
    let topics = vec![DeleteTopicState { name: name.map(Into::into), topic_id }];
    client.call(6, &DeleteTopicsRequest { topics, ..Default::default() }).await.responses.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn created_topic_has_default_counts_and_leaders() {
    let world = start_cluster(3).await;
    let client = &mut Client::of_broker(&world, 2).await;
    let created = create(client, counted("orders", -1, -1)).await;
    assert_eq!((created.num_partitions, created.replication_factor), (1, 3));
    assert_eq!(metadata(client, "orders").await.topic_id, created.topic_id);

    create(client, counted("wide", 12, 1)).await;
    let partitions = metadata(client, "wide").await.partitions;
    assert_eq!(partitions.iter().filter(|partition| partition.leader_epoch >= 0).count(), 12, "{partitions:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_version_creates_and_deletes_even_with_timeout_zero() {
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    for version in 2..=6 {
        let topics = vec![counted("__tool_state", 2, 1)];
        let created = client.call(version, &CreateTopicsRequest { topics, timeout_ms: 0, validate_only: false }).await;
        assert_eq!(created.topics[0].error_code, Code::NONE);
        assert_eq!(replicas(client, "__tool_state").await, [[1], [1]]);
        let request =
            DeleteTopicsRequest { topic_names: vec!["__tool_state".into(), "missing".into()], ..Default::default() };
        let deleted = client.call(version - 1, &request).await.responses;
        assert_eq!((deleted[0].error_code, deleted[1].error_code), (Code::NONE, Code::UNKNOWN_TOPIC_OR_PARTITION));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_topics_fail_without_affecting_valid_ones() {
    let mut world = start(&[]).await;
    world.create("taken", 1).await;
    let client = &mut Client::of(&world).await;
    let null = vec![CreatableTopicConfig { name: "retention.ms".into(), value: None }];
    let cases = [
        (counted("twice", 1, 1), Code::INVALID_REQUEST),
        (counted("taken", 1, 3), Code::TOPIC_ALREADY_EXISTS),
        (counted("no spaces", 1, 1), Code::INVALID_TOPIC_EXCEPTION),
        (counted(&"x".repeat(32_767), 1, 1), Code::INVALID_TOPIC_EXCEPTION),
        (counted("__consumer_offsets", 1, 1), Code::INVALID_TOPIC_EXCEPTION),
        (counted("no-partitions", 0, 1), Code::INVALID_PARTITIONS),
        (counted("huge", i32::MAX, 1), Code::POLICY_VIOLATION),
        (counted("no-replicas", 1, 0), Code::INVALID_REPLICATION_FACTOR),
        (counted("two-replicas", 1, 2), Code::INVALID_REPLICATION_FACTOR),
        (configured("unknown-key", &[("colour", "red")]), Code::INVALID_CONFIG),
        (configured("bad-value", &[("retention.ms", "soon")]), Code::INVALID_CONFIG),
        (configured("long-value", &[("flush.ms", &"9".repeat(32_767))]), Code::INVALID_CONFIG),
        (configured("tiered", &[("remote.storage.enable", "true")]), Code::INVALID_CONFIG),
        (CreatableTopic { configs: null, ..counted("null", 1, 1) }, Code::INVALID_CONFIG),
        (assigned("gap", &[(0, &[1]), (2, &[1])]), Code::INVALID_REPLICA_ASSIGNMENT),
        (assigned("unknown-broker", &[(0, &[9])]), Code::INVALID_REPLICA_ASSIGNMENT),
        (assigned("no-broker", &[(0, &[])]), Code::INVALID_REPLICA_ASSIGNMENT),
        (CreatableTopic { num_partitions: 1, ..assigned("both", &[(0, &[1])]) }, Code::INVALID_REQUEST),
        (counted("valid", 1, 1), Code::NONE),
    ];
    let topics = cases.iter().map(|(topic, _)| topic.clone()).chain([counted("twice", 1, 1)]).collect();
    let results = client.call(4, &CreateTopicsRequest { topics, ..Default::default() }).await.topics;
    assert_eq!(results.len(), cases.len());
    for ((topic, code), result) in cases.iter().zip(results) {
        assert_eq!((&result.name, result.error_code), (&topic.name, *code), "{:?}", result.error_message);
    }
    let all = client.call(12, &MetadataRequest { topics: None, ..Default::default() }).await.topics;
    assert_eq!(all.iter().filter_map(|topic| topic.name.as_deref()).collect::<Vec<_>>(), ["taken", "valid"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn request_with_too_many_topics_creates_none() {
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    let topics = (0..10_001).map(|number| counted(&format!("one-of-too-many-{number}"), 1, 1)).collect();
    let results = client.call(7, &CreateTopicsRequest { topics, ..Default::default() }).await.topics;
    assert_eq!(results.iter().filter(|result| result.error_code == Code::POLICY_VIOLATION).count(), 10_000);
    assert_eq!(metadata(client, "one-of-too-many-0").await.error_code, Code::UNKNOWN_TOPIC_OR_PARTITION);
}

#[tokio::test(flavor = "multi_thread")]
async fn validation_creates_no_topics_or_partitions() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let client = &mut Client::of(&world).await;
    for topic in [counted("maybe", 1, 1), assigned("maybe", &[(0, &[1])])] {
        let request = CreateTopicsRequest { topics: vec![topic], validate_only: true, ..Default::default() };
        assert_eq!(client.call(7, &request).await.topics[0].num_partitions, 1);
        assert_eq!(metadata(client, "maybe").await.error_code, Code::UNKNOWN_TOPIC_OR_PARTITION);
    }
    let request = CreatePartitionsRequest { validate_only: true, ..growth("orders", 3, &[]) };
    assert_eq!(client.call(0, &request).await.results[0].error_code, Code::NONE);
    assert_eq!(replicas(client, "orders").await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn number_of_partitions_can_only_grow() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 2).await;
    let client = &mut Client::of(&world).await;
    for count in [-1, 0, 1, 2, i32::MAX] {
        assert_eq!(grow(client, "orders", count, &[]).await, Code::INVALID_PARTITIONS, "{count}");
    }
    assert_eq!(grow(client, "missing", 4, &[]).await, Code::UNKNOWN_TOPIC_OR_PARTITION);
    assert_eq!(grow(client, "orders", 4, &[]).await, Code::NONE);
    assert_eq!(metadata(client, "orders").await.partitions[3].leader_id, 1);
    crate::kafka::world::until("a write", async || world.produce(&topic, 3, batch(&["a"])).await.ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_by_old_id_keeps_newer_topic_with_same_name() {
    let mut world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    let old = topic_id(&world.create("orders", 1).await);
    assert_eq!(delete(client, Some("orders"), Uuid::nil()).await.topic_id, old);
    let new = topic_id(&world.create("orders", 1).await);
    assert_eq!(delete(client, None, old).await.error_code, Code::UNKNOWN_TOPIC_ID);
    assert_eq!(delete(client, Some("orders"), new).await.error_code, Code::INVALID_REQUEST);
    assert_eq!(delete(client, None, Uuid::nil()).await.error_code, Code::INVALID_REQUEST);
    let metadata_log = Uuid::from_u128(1);
    assert_eq!(delete(client, None, metadata_log).await.error_code, Code::UNKNOWN_TOPIC_ID);
    assert_eq!(delete(client, None, new).await.name.as_deref(), Some("orders"));
    assert_eq!(metadata(client, "orders").await.error_code, Code::UNKNOWN_TOPIC_OR_PARTITION);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_records_moves_log_start_only_forward() {
    let mut world = start(&[]).await;
    let topic = world.create("orders", 1).await;
    world.create_with("table", 1, &[("cleanup.policy", "compact")]).await.expect("created");
    let first = world.produce(&topic, 0, batch(&["a", "b", "c"])).await.expect("written");
    let mut client = Client::of(&world).await;
    let mut trim = async |name: &str, partition_index, offset| {
        let partitions = vec![DeleteRecordsPartition { partition_index, offset }];
        let topics = vec![DeleteRecordsTopic { name: name.into(), partitions }];
        let result =
            &client.call(2, &DeleteRecordsRequest { topics, timeout_ms: 60_000 }).await.topics[0].partitions[0];
        (result.error_code, result.low_watermark)
    };
    assert_eq!(trim("orders", 0, first + 2).await, (Code::NONE, first + 2));
    assert_eq!(trim("orders", 0, first).await, (Code::NONE, first + 2));
    assert_eq!(trim("orders", 0, 100).await, (Code::OFFSET_OUT_OF_RANGE, -1));
    assert_eq!(trim("orders", 0, -2).await, (Code::OFFSET_OUT_OF_RANGE, -1));
    assert_eq!(trim("orders", 1, 0).await, (Code::UNKNOWN_TOPIC_OR_PARTITION, -1));
    assert_eq!(trim("table", 0, -1).await, (Code::POLICY_VIOLATION, -1));
    let start = world.offset(&topic, 0, Start).await.expect("listed");
    assert_eq!(start.offset, first + 2);
    assert_eq!(trim("orders", 0, -1).await, (Code::NONE, start.high_watermark));
}
