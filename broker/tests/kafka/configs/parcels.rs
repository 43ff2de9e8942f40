//! Tests the topic setting `flowstone.replication` through Kafka's APIs.

use super::*;

const REPLICATION: &str = "flowstone.replication";

#[tokio::test(flavor = "multi_thread")]
async fn replication_is_a_setting_of_topics_and_not_of_the_cluster() {
    let world = start(&[]).await;
    let client = &mut Client::of(&world).await;
    create(client, configured("orders", &[(REPLICATION, "bucket")])).await;
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["flowstone.replication=bucket"]);
    assert_eq!(change(client, ORDERS, &[(SET, REPLICATION, "s3")]).await, Code::INVALID_CONFIG);
    assert_ne!(change(client, CLUSTER, &[(SET, REPLICATION, "bucket")]).await, Code::NONE);
    assert_eq!(replace(client, ORDERS, &[("retention.ms", "-1")]).await, Code::NONE);
    assert_eq!(settings(client, ORDERS, FROM_TOPIC).await, ["retention.ms=-1"]);
}
