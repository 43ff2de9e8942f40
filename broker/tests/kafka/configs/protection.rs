//! Tests the codes that Kafka's clients get for protected topics, and for `delete.topic.enable=false`.

use flowstone_protocol::pb;
use uuid::Uuid;

use super::*;
use crate::kafka::topics::delete;

const PROTECTED: &str = "flowstone.protected";

async fn delete_orders(client: &mut Client, version: i16) -> Code {
    let request = DeleteTopicsRequest { topic_names: vec!["orders".into()], ..Default::default() };
    client.call(version, &request).await.responses[0].error_code
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_topic_refuses_every_api_until_a_request_only_ends_the_protection() {
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    let id = create(client, configured("orders", &[(PROTECTED, "true"), ("retention.ms", "-1")])).await.topic_id;
    assert_eq!(delete_orders(client, 2).await, Code::POLICY_VIOLATION);
    assert_eq!(delete_orders(client, 3).await, Code::TOPIC_DELETION_DISABLED);
    assert_eq!(delete(client, None, id).await.error_code, Code::TOPIC_DELETION_DISABLED);
    let partitions = vec![DeleteRecordsPartition { partition_index: 0, offset: -1 }];
    let topics = vec![DeleteRecordsTopic { name: "orders".into(), partitions }];
    let trimmed = client.call(2, &DeleteRecordsRequest { topics, timeout_ms: 60_000 }).await;
    assert_eq!(trimmed.topics[0].partitions[0].error_code, Code::POLICY_VIOLATION);

    for edit in [(SET, "retention.ms", "1"), (DELETE, "retention.ms", ""), (APPEND, "cleanup.policy", "compact")] {
        assert_eq!(change(client, ORDERS, &[edit]).await, Code::POLICY_VIOLATION, "{edit:?}");
    }
    assert_eq!(change(client, CLUSTER, &[(SET, "log.retention.bytes", "1")]).await, Code::POLICY_VIOLATION);
    // Each of these leaves a setting out, which would reset it.
    for configs in [[("retention.ms", "-1")], [(PROTECTED, "true")], [(PROTECTED, "false")]] {
        assert_eq!(replace(client, ORDERS, &configs).await, Code::POLICY_VIOLATION, "{configs:?}");
    }
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["flowstone.protected=true", "retention.ms=-1"]);
    assert_eq!(replace(client, ORDERS, &[(PROTECTED, "false"), ("retention.ms", "-1")]).await, Code::NONE);
    assert_eq!(delete_orders(client, 3).await, Code::NONE);
}

#[tokio::test(flavor = "multi_thread")]
async fn disabled_deletion_is_described_and_refused_as_in_kafka() {
    let mut world = start(&[]).await;
    world.create("orders", 1).await;
    let set = vec![pb::ConfigEntry { key: "delete.topic.enable".into(), value: "false".into() }];
    world.admin.alter_cluster_config(pb::AlterClusterConfigRequest { set, ..Default::default() }).await.expect("set");
    let client = &mut Client::of(&world).await;
    assert_eq!(change(client, CLUSTER, &[(SET, "delete.topic.enable", "true")]).await, Code::INVALID_REQUEST);
    assert_eq!(replace(client, CLUSTER, &[]).await, Code::NONE);
    assert_eq!(settings(client, BROKER, FROM_CLUSTER).await, ["delete.topic.enable=false"]);
    assert_eq!(delete_orders(client, 2).await, Code::INVALID_REQUEST);
    assert_eq!(delete(client, Some("orders"), Uuid::nil()).await.error_code, Code::TOPIC_DELETION_DISABLED);
}
