//! Tests of the metadata that Kafka clients receive about brokers, topics and leaders.

use flowstone_kafka::messages::{
    DescribeClusterRequest, DescribeTopicPartitionsRequest, FindCoordinatorRequest, MetadataRequest,
    MetadataRequestTopic, MetadataResponse,
};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::pb;

use crate::kafka::client::{Client, prepare_cluster, start, start_cluster};
use crate::kafka::world::{World, batch, until};

fn about(names: &[&str]) -> MetadataRequest {
    let topic = |name: &&str| MetadataRequestTopic { name: Some((*name).into()), ..MetadataRequestTopic::default() };
    MetadataRequest { topics: Some(names.iter().map(topic).collect()), ..MetadataRequest::default() }
}

fn about_all() -> MetadataRequest {
    MetadataRequest { topics: None, ..MetadataRequest::default() }
}

fn names(response: &MetadataResponse) -> Vec<&str> {
    response.topics.iter().filter_map(|topic| topic.name.as_deref()).collect()
}

#[tokio::test]
async fn null_means_all_topics_and_an_empty_list_none() {
    let mut world = start(&[]).await;
    world.create("orders", 2).await;
    let mut client = Client::of(&world).await;
    assert_eq!(names(&client.call(0, &about(&[])).await), ["orders"]);
    for version in ApiKey::Metadata.versions().skip(1) {
        assert_eq!(names(&client.call(version, &about_all()).await), ["orders"]);
        assert!(client.call(version, &about(&[])).await.topics.is_empty());
    }
}

#[tokio::test]
async fn topic_is_created_only_if_broker_request_and_name_allow_it() {
    for (is_on, is_allowed) in [(false, true), (true, false), (true, true)] {
        let world = start(&[("kafka.auto_create_topics", &is_on.to_string())]).await;
        let mut client = Client::of(&world).await;
        let request = about(&["__strimzi_store", "a b", "__cluster_metadata"]);
        let response = client.call(12, &MetadataRequest { allow_auto_topic_creation: is_allowed, ..request }).await;
        let codes: Vec<ErrorCode> = response.topics.iter().map(|topic| topic.error_code).collect();
        let (is_created, unknown) = (is_on && is_allowed, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        let first = if is_created { ErrorCode::NONE } else { unknown };
        assert_eq!(codes, [first, ErrorCode::INVALID_TOPIC_EXCEPTION, unknown]);
        assert_eq!(client.call(12, &about_all()).await.topics.len(), usize::from(is_created));
    }
}

#[tokio::test]
async fn each_listener_gives_its_own_address_in_every_api() {
    let sets = [("listen.kafka", "in=127.0.0.1:0,out=127.0.0.1:0"), ("advertise.kafka", "out=kafka.example:443")];
    let world = start(&sets).await;
    let addresses = &world.broker.kafka_addrs;
    for (address, expected) in addresses.iter().zip([("127.0.0.1", addresses[0].port().into()), ("kafka.example", 443)])
    {
        let mut client = Client::connect(*address).await;
        let broker = client.call(12, &about(&[])).await.brokers.remove(0);
        assert_eq!((&*broker.host, broker.port), expected);
        let broker = client.call(1, &DescribeClusterRequest::default()).await.brokers.remove(0);
        assert_eq!((&*broker.host, broker.port), expected);
        let request = FindCoordinatorRequest { key: "readers".into(), ..FindCoordinatorRequest::default() };
        let find = async || Some(client.call(3, &request).await).filter(|found| found.error_code == ErrorCode::NONE);
        let found = until("a coordinator", find).await;
        assert_eq!((&*found.host, found.port), expected);
    }
}

#[tokio::test]
async fn pages_contain_each_partition_once() {
    let mut world = start(&[]).await;
    world.create("a", 3).await;
    world.create("b", 2).await;
    let mut client = Client::of(&world).await;
    let mut request = DescribeTopicPartitionsRequest { response_partition_limit: 2, ..Default::default() };
    let mut found = Vec::new();
    for _ in 0..3 {
        let page = client.call(0, &request).await;
        for topic in page.topics {
            let name = topic.name.expect("a name");
            found.extend(topic.partitions.iter().map(|partition| format!("{name}{}", partition.partition_index)));
        }
        request.cursor = page.next_cursor;
    }
    assert_eq!((found.join(" ").as_str(), request.cursor), ("a0 a1 a2 b0 b1", None));
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_epoch_only_grows_when_the_leader_is_killed() {
    let mut world = start_cluster(3).await;
    world.client(1).create("orders", 1, 3).await.expect("created");
    let leader = world.leader(1, "orders", 0).await;
    let mut client = Client::of_broker(&world, leader % 3 + 1).await;
    let mut partition = async || client.call(12, &about(&["orders"])).await.topics.remove(0).partitions.pop();
    let mut epoch = until("the topic", &mut partition).await.leader_epoch;
    world.kill(leader).await;
    until("another leader", async || {
        let now = partition().await?;
        assert!(now.leader_epoch >= epoch, "{now:?} after epoch {epoch}");
        epoch = now.leader_epoch;
        (now.leader_id > 0 && now.leader_id != leader && now.offline_replicas == [leader]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_without_the_listener_is_reported_with_the_code_that_the_version_knows() {
    let mut world = prepare_cluster(3).await;
    world.set(2, "listen.kafka", "other=127.0.0.1:0");
    world.start_all(&[1, 2, 3]).await;
    // Such a broker leads only if no other replica can.
    world.client(1).create("orders", 1, 1).await.expect("created");
    let request = pb::MovePartitionRequest { topic: "orders".into(), brokers: vec![2], ..Default::default() };
    world.client(1).admin.move_partition(request).await.expect("begun");
    let mut client = Client::of_broker(&world, 1).await;
    for (version, code) in [(6, ErrorCode::LISTENER_NOT_FOUND), (5, ErrorCode::LEADER_NOT_AVAILABLE)] {
        until("the error", async || {
            let partition = client.call(version, &about(&["orders"])).await.topics.remove(0).partitions.pop()?;
            (partition.error_code == code && partition.leader_id == -1).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn first_offset_is_0_if_kafka_clients_are_served() {
    for (dense, listen, first) in [("auto", "127.0.0.1:0", 0), ("auto", "[]", 1), ("never", "127.0.0.1:0", 1)] {
        let mut world = World::with(&[("cluster.dense_offsets", dense), ("listen.kafka", listen)]).await;
        let topic = world.create("orders", 1).await;
        assert_eq!(world.produce(&topic, 0, batch(&["a"])).await.expect("stored"), first, "{dense}, {listen}");
    }
}
