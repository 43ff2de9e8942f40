//! Tests deleting, undeleting and purging, and clients that go on across them, against a real broker.

use flowstone_client::admin::{DeletedTopicState, Kept};
use flowstone_client::{
    AlterClusterConfig, Client, DeleteQueue, DeleteTopic, ErrorCode, Isolation, NewQueue, NewTopic, Producer, Record,
    Result, StopAt, UndeleteQueue, UndeleteTopic,
};
use flowstone_test_support::{LIGHT_SETTINGS, soon, until};
use futures::StreamExt;
use std::time::Duration;

use crate::testkit::TestBroker;

/// Starts a broker that keeps deleted topics for an hour, with the topic `t`.
async fn start() -> (TestBroker, Client) {
    let broker = TestBroker::with_config(&LIGHT_SETTINGS).await.unwrap();
    let client = broker.client().await.unwrap();
    let admin = client.admin();
    admin.alter_cluster_config(AlterClusterConfig::new().set("undelete.window", "1h")).await.unwrap();
    admin.create_topic(NewTopic::new("t")).await.unwrap();
    (broker, client)
}

async fn put(producer: &Producer, topic: &str, value: &str) -> Result<()> {
    soon("an acknowledgement", async { producer.send(Record::to(topic).value(value)).await?.await.map(drop) }).await
}

async fn values(client: &Client, topic: &str) -> Vec<String> {
    let consumer = client.consumer().topic(topic).isolation(Isolation::ReadCommitted).stop_at(StopAt::End);
    let records = consumer.build().await.unwrap().map(|record| record.unwrap().value_text().into_owned());
    soon("all records", records.collect()).await
}

#[tokio::test]
async fn test_broker_deletes_at_once() {
    let broker = TestBroker::start().await.unwrap();
    let admin = broker.client().await.unwrap().admin();
    admin.create_topic(NewTopic::new("t")).await.unwrap();
    assert_eq!(admin.undelete_window().await.unwrap(), Duration::ZERO);
    assert_eq!(admin.delete_topic_with(DeleteTopic::new("t")).await.unwrap().kept, Kept::No);
    assert_eq!(admin.undelete_topic(UndeleteTopic::new("t")).await.unwrap_err().code(), ErrorCode::UnknownTopic);
    assert!(!admin.list_deleted_topics(None).await.unwrap().is_window_from_upgrade);
}

#[tokio::test]
async fn last_deleted_topic_of_a_name_comes_back_unless_an_id_chooses() {
    let (_broker, client) = start().await;
    let (admin, producer) = (client.admin(), client.producer().build().await.unwrap());
    assert_eq!(admin.undelete_window().await.unwrap(), Duration::from_secs(3600));
    put(&producer, "t", "first").await.unwrap();
    let first = admin.delete_topic_with(DeleteTopic::new("t")).await.unwrap();
    admin.create_topic(NewTopic::new("t")).await.unwrap();
    put(&client.producer().build().await.unwrap(), "t", "second").await.unwrap();
    admin.delete_topic("t").await.unwrap();

    let listed = admin.list_deleted_topics(Some("t")).await.unwrap().topics;
    let [_, earlier] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!(Some(&earlier.topic_id), first.id.as_ref());
    assert_eq!((first.kept, earlier.state), (Kept::Until(earlier.kept_until_ms), DeletedTopicState::Whole));

    admin.undelete_topic(UndeleteTopic::new("t")).await.unwrap();
    assert_eq!(values(&client, "t").await, ["second"]);
    let chosen = UndeleteTopic::new("t").id(&earlier.topic_id);
    assert_eq!(admin.undelete_topic(chosen.clone()).await.unwrap_err().code(), ErrorCode::TopicAlreadyExists);
    // The second call stands for a retry.
    for _ in 0..2 {
        assert_eq!(admin.undelete_topic(chosen.clone().new_name("old")).await.unwrap().topic_id, earlier.topic_id);
    }
    assert_eq!(values(&client, "old").await, ["first"]);
}

#[tokio::test]
async fn purge_and_deletion_at_once_leave_nothing_to_undelete() {
    let (_broker, client) = start().await;
    let admin = client.admin();
    let mut ids = Vec::new();
    for now in [false, false, false, true] {
        let deletion = admin.delete_topic_with(DeleteTopic::new("t").now(now)).await.unwrap();
        assert_eq!(deletion.kept == Kept::No, now);
        ids.push(deletion.id.unwrap());
        admin.create_topic(NewTopic::new("t")).await.unwrap();
    }
    assert_eq!(admin.purge_topic("t", Some("one")).await.unwrap_err().code(), ErrorCode::InvalidRequest);
    assert_eq!(admin.purge_topic("t", Some(&ids[1])).await.unwrap(), [ids[1].clone()]);
    assert_eq!(admin.purge_topic("t", None).await.unwrap(), [ids[2].clone(), ids[0].clone()]);
    assert_eq!(admin.purge_topic("t", None).await.unwrap_err().code(), ErrorCode::UnknownTopic);
    admin.describe_topic("t").await.expect("the living topic stays");
}

#[tokio::test]
async fn record_sent_after_the_return_is_not_taken_for_a_duplicate() {
    for name in ["t", "renamed"] {
        let (_broker, client) = start().await;
        let (admin, producer) = (client.admin(), client.producer().build().await.unwrap());
        put(&producer, "t", "before").await.unwrap();
        admin.delete_topic("t").await.unwrap();
        // `send` itself fails once the producer has dropped the topic.
        until("the deletion", async || producer.send(Record::to("t").value("between")).await.is_err()).await;
        admin.undelete_topic(UndeleteTopic::new("t").new_name(name)).await.unwrap();
        put(&producer, name, "after").await.unwrap();
        let mut stored = values(&client, name).await;
        stored.retain(|value| value != "between");
        assert_eq!(stored, ["before", "after"], "{name}");
    }
}

#[tokio::test]
async fn transaction_that_writes_before_and_after_the_return_aborts() {
    let (_broker, client) = start().await;
    let admin = client.admin();
    let mut producer = client.producer().transactional_id("x").build().await.unwrap();
    let open = producer.begin().await.unwrap();
    soon("the record", open.send(Record::to("t").value("before")).await.unwrap()).await.unwrap();
    admin.delete_topic("t").await.unwrap();
    admin.undelete_topic(UndeleteTopic::new("t").new_name("u")).await.unwrap();
    drop(open.send(Record::to("u").value("after")).await);
    assert_eq!(soon("the commit", open.commit()).await.unwrap_err().code(), ErrorCode::TransactionAborted);

    let next = soon("the next transaction", producer.begin()).await.unwrap();
    drop(next.send(Record::to("u").value("next")).await.unwrap());
    soon("its commit", next.commit()).await.unwrap();
    until("its marker", async || values(&client, "u").await == ["next"]).await;
}

#[tokio::test]
async fn member_of_a_group_reads_on_after_the_return() {
    let (_broker, client) = start().await;
    let (admin, producer) = (client.admin(), client.producer().build().await.unwrap());
    let mut member = client.group("g").topic("t").join().await.unwrap();
    put(&producer, "t", "before").await.unwrap();
    assert_eq!(soon("a record", member.next_record()).await.unwrap().unwrap().value_text(), "before");
    admin.delete_topic("t").await.unwrap();
    admin.undelete_topic(UndeleteTopic::new("t")).await.unwrap();
    put(&client.producer().build().await.unwrap(), "t", "after").await.unwrap();
    // The member may report the deletion, and may repeat the record that it has not committed.
    soon("the next record", async {
        while !member.next_record().await.expect("it goes on").is_ok_and(|record| record.value_text() == "after") {}
    })
    .await;
}

#[tokio::test]
async fn queue_comes_back_until_it_is_purged() {
    let (_broker, client) = start().await;
    let admin = client.admin();
    let created = admin.create_queue(NewQueue::new("q").topic("t")).await.unwrap();
    let deletion = admin.delete_queue_with(DeleteQueue::new("q")).await.unwrap();
    let listed = admin.list_deleted_queues().await.unwrap();
    let [deleted] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!((&deleted.queue_id, Kept::Until(deleted.kept_until_ms)), (&created.queue_id, deletion.kept));

    assert_eq!(admin.undelete_queue(UndeleteQueue::new("q").new_name("r")).await.unwrap().name, "r");
    assert_eq!(admin.describe_queue("r", 0).await.unwrap().queue.queue_id, created.queue_id);
    admin.delete_queue("r", false).await.unwrap();
    assert_eq!(admin.purge_queue("r", None).await.unwrap(), [created.queue_id]);
    assert_eq!(admin.undelete_queue(UndeleteQueue::new("r")).await.unwrap_err().code(), ErrorCode::UnknownQueue);
}
