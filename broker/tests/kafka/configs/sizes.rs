//! Tests of the cluster's settings `num.partitions` and `default.replication.factor`.

use flowstone_kafka::ErrorCode as Code;
use flowstone_protocol::pb;

use super::*;
use crate::kafka::client::prepare_cluster;
use crate::kafka::topics::{counted, replicas};
use crate::kafka::world::{entries, until};

#[tokio::test(flavor = "multi_thread")]
async fn every_way_to_create_a_topic_without_a_size_uses_the_settings() {
    let mut world = prepare_cluster(3).await;
    world.set(2, "kafka.auto_create_topics", "true");
    world.start_all(&[1, 2, 3]).await;
    let client = &mut Client::of_broker(&world, 2).await;
    assert_eq!(change(client, CLUSTER, &[(SET, "num.partitions", "4")]).await, Code::NONE);
    let set = entries(&[("default.replication.factor", "1")]);
    let request = pb::AlterClusterConfigRequest { set, ..Default::default() };
    let listed = world.client(1).admin.alter_cluster_config(request).await.expect("changed").into_inner().configs;
    assert!(listed.iter().any(|config| config.key == "num.partitions" && config.value == "4"), "{listed:?}");
    assert_eq!(settings(client, (4, "2"), FROM_CLUSTER).await, ["default.replication.factor=1", "num.partitions=4"]);

    create(client, counted("by-request", -1, -1)).await;
    let topics = Some(vec![MetadataRequestTopic { name: Some("on-demand".into()), ..Default::default() }]);
    client.call(12, &MetadataRequest { topics, allow_auto_topic_creation: true, ..Default::default() }).await;
    world.client(2).create("by-grpc", 0, 0).await.expect("created");
    create(client, counted("sized", 2, 3)).await;
    let request = FindCoordinatorRequest { key: "readers".into(), ..Default::default() };
    until("a coordinator", async || (client.call(3, &request).await.error_code == Code::NONE).then_some(())).await;
    for (topic, size) in [
        ("by-request", (4, 1)),
        ("on-demand", (4, 1)),
        ("by-grpc", (4, 1)),
        ("sized", (2, 3)),
        ("__consumer_offsets", (4, 3)),
    ] {
        let replicas = replicas(client, topic).await;
        assert_eq!((replicas.len(), replicas[0].len()), size, "{topic}");
    }

    // New topics would have too few replicas for this.
    assert_eq!(change(client, CLUSTER, &[(SET, "min.insync.replicas", "2")]).await, Code::INVALID_CONFIG);
    assert_eq!(replace(client, CLUSTER, &[]).await, Code::NONE);
    let created = create(client, counted("afterwards", -1, -1)).await;
    assert_eq!((created.num_partitions, created.replication_factor), (1, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn sizes_that_no_topic_can_have_are_refused() {
    let world = start(&[("limits.partitions_per_topic", "8")]).await;
    let client = &mut Client::of(&world).await;
    assert_eq!(change(client, CLUSTER, &[(SET, "num.partitions", "0")]).await, Code::INVALID_REQUEST);
    assert_eq!(change(client, CLUSTER, &[(SET, "num.partitions", "9")]).await, Code::INVALID_CONFIG);
    assert_eq!(change(client, CLUSTER, &[(SET, "default.replication.factor", "3")]).await, Code::NONE);
    let request = CreateTopicsRequest { topics: vec![counted("orders", -1, -1)], ..Default::default() };
    let refused = client.call(7, &request).await.topics.remove(0);
    assert_eq!(refused.error_code, Code::INVALID_REPLICATION_FACTOR);
    assert!(refused.error_message.expect("explained").contains("`default.replication.factor`"));
}
