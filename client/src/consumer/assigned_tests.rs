//! Tests of partitions that a group assigns and revokes, with an in-process broker.

use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::pb;
use flowstone_test_worlds::single::World;
use futures::FutureExt;

use super::Consumer;
use crate::admin::NewTopic;
use crate::client::Client;
use crate::cluster::metadata::TopicInfo;
use crate::record::Record;

#[tokio::test]
async fn removing_deleted_topic_keeps_new_topic_of_same_name() {
    let world = World::new().await;
    let mut consumer = Consumer::of_group(Client::connect(world.address()).await.unwrap().consumer()).unwrap();
    let topic = |id: u8| {
        let topic_id = Bytes::copy_from_slice(&[id; 16]);
        TopicInfo::from_pb(&pb::TopicMetadata { name: "t".to_owned(), topic_id, ..Default::default() })
    };
    let (old, new) = (topic(1), topic(2));
    consumer.assign(&old, 0, 3, -1);
    consumer.assign(&new, 0, 7, -1);
    consumer.unassign(&old.id, 0);
    assert_eq!(consumer.position("t", 0).unwrap(), 7);
    consumer.unassign(&new.id, 0);
    assert!(consumer.position("t", 0).is_err());
    world.stop().await;
}

#[tokio::test]
async fn topic_briefly_missing_in_metadata_is_read_on() {
    let world = World::new().await;
    let client = Client::connect(world.address()).await.unwrap();
    client.admin().create_topic(NewTopic::new("t")).await.unwrap();
    let producer = client.producer().build().await.unwrap();
    let mut consumer = Consumer::of_group(client.consumer()).unwrap();
    let cluster = consumer.settings.cluster.clone();
    consumer.assign(&cluster.topic("t").await.unwrap(), 0, 0, -1);
    for value in ["before", "behind", "far behind"] {
        producer.send(Record::to("t").value(value)).await.unwrap().await.unwrap();
        let next = tokio::time::timeout(Duration::from_secs(120), consumer.next_record());
        let record = next.await.expect("a record in time").unwrap().unwrap();
        assert_eq!(record.value_bytes(), Some(value.as_bytes()));
        cluster.forget("t");
        assert!(consumer.next_record().now_or_never().is_none(), "it notices, and says nothing");
    }
    world.stop().await;
}
