//! Changes of queues and topics while workers run.

use flowstone_client::Record;
use flowstone_protocol::pb::JobOutcome;
use flowstone_protocol::{ErrorCode, pb};

use crate::queues::support::*;
use crate::queues::world::{World, batch, until};

fn change() -> pb::AlterQueueRequest {
    pb::AlterQueueRequest { name: "mail".into(), ..Default::default() }
}

#[tokio::test]
async fn added_topics_and_partitions_are_delivered_and_a_removed_topic_has_no_locks() {
    let (world, jobs) = mail(&[]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    worker.credit(10);
    let more = create_topic(&world, "more", 1, &[]).await;
    put(&world, &more, &["other topic"]).await;
    alter_queue(&world, pb::AlterQueueRequest { add_topics: vec!["more".into()], ..change() }).await;
    let held = worker.delivered(1).await;
    assert_eq!((values(&held), worker.joined.topics.len()), (vec!["other topic"], 2));

    let grow = pb::AlterTopicRequest { name: "jobs".into(), partitions: 2, ..Default::default() };
    world.any().admin.alter_topic(grow).await.expect("added");
    put_batch(&world, &jobs, 1, batch(&["other partition"])).await;
    assert_eq!(values(&worker.delivered(1).await), ["other partition"]);

    alter_queue(&world, pb::AlterQueueRequest { remove_topics: vec!["more".into()], ..change() }).await;
    worker.receive_until(|worker| worker.joined.topics.len() == 1).await;
    assert_refused(worker.try_settle(settle_jobs(&held, JobOutcome::Accept)).await, ErrorCode::LockLost, "not read");
}

#[tokio::test]
async fn seek_ends_the_locks_and_delivers_to_the_same_stream_again() {
    let (world, jobs) = mail(&[]).await;
    put(&world, &jobs, &["accepted", "held"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let before = worker.take(2).await;
    worker.accept(&before[..1]).await;

    let to = Some(pb::queue_seek::To::Start(pb::offset_query::Start {}));
    let seeks = vec![pb::QueueSeek { to, ..Default::default() }];
    let seek = pb::SeekQueueRequest { name: "mail".into(), seeks, force: true, dry_run: false };
    calls(&world).seek_queue(seek).await.expect("moved");
    let again = worker.take(2).await;
    assert_eq!((values(&again), again[1].deliveries), (vec!["accepted", "held"], 1));
    assert_eq!(worker.try_settle(settle_jobs(&before[1..], JobOutcome::Accept)).await.map(|it| it.len()), Ok(1));
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_records_are_skipped_and_open_transactions_wait_until_the_isolation_changes() {
    let (world, jobs) = mail(&[]).await;
    let mut producer = client(&world).await.producer().transactional_id("shop").build().await.expect("a producer");
    let transaction = producer.begin().await.expect("begun");
    transaction.send(Record::to("jobs").value("aborted")).await.expect("queued").await.expect("stored");
    transaction.abort().await.expect("aborted");
    put(&world, &jobs, &["plain"]).await;
    let transaction = producer.begin().await.expect("begun");
    transaction.send(Record::to("jobs").value("open")).await.expect("queued").await.expect("stored");

    let mut worker = Worker::join(&world, 1, "mail").await;
    worker.credit(10);
    let plain = worker.delivered(1).await;
    assert_eq!(values(&plain), ["plain"]);
    worker.accept(&plain).await;
    assert!(worker.jobs.is_empty());
    let set = entries(&[("share.isolation.level", "read_uncommitted")]);
    alter_queue(&world, pb::AlterQueueRequest { set, ..change() }).await;
    assert_eq!(values(&worker.delivered(1).await), ["open"]);
}

#[tokio::test]
async fn deleted_topic_ends_the_stream_and_its_successor_is_read_from_the_start() {
    let (world, _) = mail(&[("share.auto.offset.reset", "latest")]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    world.any().delete("jobs").await.expect("deleted");
    assert_refused(worker.ended().await, ErrorCode::UnknownTopic, "`jobs`");
    assert_refused(Worker::join_on(channel(&world, 1), "mail").await, ErrorCode::UnknownTopic, "`jobs`");

    put(&world, &create_topic(&world, "jobs", 1, &[]).await, &["new"]).await;
    assert_eq!(values(&Worker::join(&world, 1, "mail").await.take(1).await), ["new"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_queue_ends_the_stream_and_loses_its_state_also_where_the_leader_was_down() {
    let mut world = cluster(3, &[SPARSE]).await;
    let jobs = world.any().create("jobs", 1, 1).await.expect("created");
    put(&world, &jobs, &["job"]).await;
    let leader = world.leader(1, "jobs", 0).await;
    for name in ["first", "second", "stays"] {
        create_queue(&world, name, &["jobs"], &[]).await.expect("created");
        let mut worker = Worker::join(&world, leader, name).await;
        let job = worker.take(1).await;
        worker.accept(&job).await;
    }

    // Each entry takes an offset, and only a removal or an election writes one here.
    let mut worker = Worker::join(&world, leader, "first").await;
    let (end, _) = world.ends(&jobs, 0).await;
    let ends_at = async |world: &World, wanted: i64| {
        until("the removal", async || match world.ends(&jobs, 0).await {
            (end, _) if end == wanted => Ok(()),
            (end, _) => Err(format!("the log ends at {end} instead of {wanted}")),
        })
        .await;
    };
    delete_queue(&world, "first").await;
    assert_refused(worker.ended().await, ErrorCode::UnknownQueue, "first");
    ends_at(&world, end + 1).await;

    world.stop(leader).await;
    world.ended(leader).await;
    delete_queue(&world, "second").await;
    world.start(leader).await;
    ends_at(&world, end + 3).await;
    put(&world, &jobs, &["next"]).await;
    assert_eq!(values(&Worker::join(&world, leader, "stays").await.take(1).await), ["next"]);
}
