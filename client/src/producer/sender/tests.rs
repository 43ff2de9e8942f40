//! The tests' runtime has one thread, so a producer's driver runs only while a test waits.

use flowstone_test_support::{soon, until};

use super::*;
use crate::connection::{Access, ConnectionSettings};
use crate::producer::{Producer, ProducerBuilder};
use crate::record::Record;
use crate::waiting::Waits;

const NO_LEADER: i32 = -1;
const LONG: Duration = Duration::from_secs(5);

/// Returns a producer whose client has no broker to ask, so that only [`learn`] changes its metadata cache.
fn producer(delivery_timeout: Duration) -> Producer {
    let settings = ConnectionSettings {
        user_agent: "test".into(),
        rack: "".into(),
        connect_timeout: LONG,
        keep_alive_timeout: LONG,
        message_bytes_max: 1 << 20,
        access: Access::new(&[], None, None, LONG).unwrap(),
    };
    let cluster = Cluster::watching(Vec::new(), settings, LONG, true, Waits::new(None));
    ProducerBuilder::new(cluster).idempotent(false).delivery_timeout(delivery_timeout).start(None, None)
}

/// Puts the topic `t` with one partition into the metadata cache, and returns its entry.
fn learn(core: &ProducerCore, id: u8, leader_id: i32) -> Arc<TopicInfo> {
    core.cluster.know_created(&pb::TopicDescription {
        name: "t".into(),
        topic_id: vec![id; 16].into(),
        partitions: vec![pb::PartitionDescription { leader_id, ..Default::default() }],
        ..Default::default()
    });
    core.cluster.snapshot().topic("t").unwrap().clone()
}

/// Returns for each queue the broker to which it sends.
fn routes(core: &ProducerCore) -> Vec<Option<i32>> {
    core.all_queues().iter().map(|queue| locked(&queue.state).link.as_ref().map(|link| link.broker)).collect()
}

#[tokio::test]
async fn leader_that_is_elected_before_the_driver_starts_is_used() {
    let producer = producer(LONG);
    let core = producer.core();
    learn(core, 1, NO_LEADER);
    core.load_topic("t").await.unwrap();
    learn(core, 1, 7);
    until("the leader", async || routes(core) == [Some(7)]).await;
}

#[tokio::test]
async fn leader_that_is_elected_while_the_topic_is_loaded_is_used() {
    let producer = producer(LONG);
    let core = producer.core();
    let outdated = learn(core, 1, NO_LEADER);
    learn(core, 1, 7);
    // The driver looks at the cache while the producer has no topic.
    tokio::task::yield_now().await;
    core.add_topic(outdated);
    until("the leader", async || routes(core) == [Some(7)]).await;
}

#[tokio::test]
async fn slow_load_of_a_topic_keeps_the_newer_leader() {
    let producer = producer(LONG);
    let core = producer.core();
    let outdated = learn(core, 1, NO_LEADER);
    core.add_topic(learn(core, 1, 7));
    core.add_topic(outdated);
    assert_eq!(routes(core), [Some(7)]);
}

#[tokio::test]
async fn records_of_a_topic_that_is_found_with_another_id_fail() {
    let producer = producer(LONG);
    let core = producer.core();
    learn(core, 1, NO_LEADER);
    let ack = producer.send(Record::to("t").value("v")).await.unwrap();
    learn(core, 2, 7);
    core.check_missing("t".into()).await;
    assert_eq!(routes(core), [Some(7)]);
    let error = soon("the failure", ack).await.unwrap_err();
    assert!(error.message().contains("deleted and created again"), "{error}");
}

#[tokio::test]
async fn timeout_says_that_the_partition_never_had_a_leader() {
    let producer = producer(Duration::from_millis(20));
    learn(producer.core(), 1, NO_LEADER);
    let ack = producer.send(Record::to("t").value("v")).await.unwrap();
    let error = soon("the failure", ack).await.unwrap_err();
    assert!(error.message().ends_with("(it is not stored); last: the partition has no leader"), "{error}");
}

#[test]
fn abort_reason_is_fatal_only_if_next_transaction_would_fail_too() {
    for (code, abort_reason) in [
        (ErrorCode::TimedOut, ErrorCode::TransactionAborted),
        (ErrorCode::ProducerFenced, ErrorCode::TransactionAborted),
        (ErrorCode::UnknownTransaction, ErrorCode::TransactionAborted),
        (ErrorCode::BatchTooLarge, ErrorCode::BatchTooLarge),
    ] {
        assert_eq!(abort_reason_for(&Error::new(code, "told so")).code(), abort_reason);
    }
}
