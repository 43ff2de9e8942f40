//! Deleted topics and queues that come back, with their records, groups, jobs and transactions.

use flowstone_api::groups_client::GroupsClient;
use flowstone_client::spaces::NewSpace;
use flowstone_protocol::pb::{DeletedTopicState, JobOutcome};
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};

use crate::cluster::transactor::{Transactor, committed, settled};
use crate::queues::support::*;
use crate::queues::world::{Topic, World, error_of, sequenced, soon, until};

pub(super) const KEEPS: (&str, &str) = ("cluster.undelete_window", "1d");
const GROUP: &str = "readers";

pub(super) async fn undelete_as(world: &World, name: &str, new_name: &str, accept_loss: bool) -> Result<Topic, Error> {
    let request =
        pb::UndeleteTopicRequest { name: name.into(), new_name: new_name.into(), accept_loss, ..Default::default() };
    let back = soon("an undeletion", world.any().admin.undelete_topic(request)).await.map_err(error_of)?.into_inner();
    Ok(Topic { name: back.name, id: back.topic_id })
}

/// Waits until the states of the deleted topics are `wanted`.
async fn listed(world: &World, wanted: &[DeletedTopicState]) -> Vec<pb::DeletedTopic> {
    until("the deleted topics", async || {
        let listed = world.any().admin.list_deleted_topics(pb::ListDeletedTopicsRequest::default()).await;
        let topics = listed.map_err(|status| status.to_string())?.into_inner().topics;
        let is_wanted = topics.iter().map(pb::DeletedTopic::state).eq(wanted.iter().copied());
        if is_wanted { Ok(topics) } else { Err(format!("{topics:?}")) }
    })
    .await
}

fn folder(world: &World, broker: i32, topic: &Topic) -> std::path::PathBuf {
    world.places[&broker].dir.join("topics").join(TopicId::from_slice(&topic.id).expect("an id").to_string())
}

async fn files_are_gone(world: &World, topic: &Topic) {
    until("the removal of the files", async || {
        let left: Vec<_> = world.ids().into_iter().filter(|id| folder(world, *id, topic).exists()).collect();
        if left.is_empty() { Ok(()) } else { Err(format!("brokers {left:?} have them")) }
    })
    .await;
}

/// Calls `call` at each broker until one answers as the group's coordinator.
async fn at_group<T>(world: &World, call: impl AsyncFn(GroupsClient<tonic::transport::Channel>) -> Option<T>) -> T {
    until("the group's coordinator", async || {
        for id in world.ids() {
            if let Some(answer) = call(GroupsClient::new(channel(world, id))).await {
                return Ok(answer);
            }
        }
        let find = pb::FindCoordinatorsRequest { kind: pb::CoordinatorKind::Group.into(), keys: vec![GROUP.into()] };
        let mut coordinators =
            flowstone_api::coordinators_client::CoordinatorsClient::new(channel(world, world.ids()[0]));
        Err(format!("{:?}", coordinators.find_coordinators(find).await))
    })
    .await
}

async fn commit_offset(world: &World, topic: &Topic, offset: i64) {
    commit_offset_of(world, GROUP, topic, offset).await;
}

pub(super) async fn commit_offset_of(world: &World, group: &str, topic: &Topic, offset: i64) {
    let offset = pb::CommitOffset { topic_id: topic.id.clone(), offset, leader_epoch: -1, ..Default::default() };
    let request = pb::CommitOffsetsRequest { group: group.into(), offsets: vec![offset], ..Default::default() };
    at_group(world, async |mut groups| {
        groups.commit_offsets(request.clone()).await.ok().filter(|answer| answer.get_ref().errors.is_empty())
    })
    .await;
}

/// Returns the group's offsets: all that it shows, or that of the first partition of `topic`.
async fn offsets(world: &World, topic: Option<&Topic>) -> Vec<i64> {
    let named = topic.map(|topic| pb::TopicPartitions {
        topic_id: topic.id.clone(),
        partitions: vec![0],
        ..Default::default()
    });
    let request =
        pb::FetchOffsetsRequest { group: GROUP.into(), partitions: Vec::from_iter(named), ..Default::default() };
    let fetched = at_group(world, async |mut groups| groups.fetch_offsets(request.clone()).await.ok()).await;
    fetched.into_inner().offsets.iter().map(|committed| committed.offset).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_returns_under_another_name_with_records_offsets_and_jobs_after_restarts() {
    let mut world = cluster(3, &[KEEPS]).await;
    let jobs = create_topic(&world, "jobs", 1, &[("retention.ms", "3d")]).await;
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("created");
    put(&world, &jobs, &["done"]).await;
    let mut worker = Worker::join(&world, world.leader(1, "jobs", 0).await, "mail").await;
    let done = worker.take(1).await;
    worker.accept(&done).await;
    drop(worker);
    let open = put(&world, &jobs, &["open"]).await;
    commit_offset(&world, &jobs, open).await;

    // Broker 3 sees neither the deletion nor the return.
    world.kill(3).await;
    until("the deletion", async || match world.any().delete("jobs").await {
        Err(error) if error.code != ErrorCode::UnknownTopic => Err(error.to_string()),
        _ => Ok(()),
    })
    .await;
    assert_eq!(offsets(&world, None).await, [0; 0], "the topic is gone for clients");
    world.stop(2).await;
    world.start(2).await;
    assert!(listed(&world, &[DeletedTopicState::Whole]).await[0].bytes > 0);
    until("a new topic", async || world.any().create("jobs", 1, 1).await.map_err(|error| error.to_string())).await;
    assert_refused(undelete_as(&world, "jobs", "", false).await, ErrorCode::TopicAlreadyExists, "--as");

    let old = undelete_as(&world, "jobs", "jobs-old", false).await.expect("back");
    assert_eq!(old.id, jobs.id);
    assert_eq!(offsets(&world, None).await, [open]);
    let configs = world.described(1, "jobs-old").await.configs;
    assert!(configs.iter().any(|config| config.key == "retention.ms" && config.value == "259200000"), "{configs:?}");
    world.start(3).await;
    assert_eq!(world.copy(3, &old, 0).await, ["done", "open"]);
    world.healthy().await;
    let unfinished = described(&world, "mail", |queue| queue.figures.is_some_and(|all| all.unknown_partitions == 0));
    assert_eq!(unfinished.await.figures.expect("known").lag, 1);
}

#[tokio::test]
async fn transactions_that_end_while_the_topic_is_deleted_keep_their_outcomes() {
    let mut world = cluster(1, &[KEEPS]).await;
    let orders = create_topic(&world, "orders", 1, &[]).await;
    let other = create_topic(&world, "other", 1, &[]).await;
    let mut producers = Vec::new();
    for name in ["committed", "aborted", "open"] {
        let mut producer = Transactor::begin(&world, name, 600_000).await.expect("begun");
        producer.write(&world, &orders, 0, name).await.expect("written");
        producers.push(producer);
    }
    let [committing, aborting, open] = &mut producers[..] else { unreachable!("three were begun") };
    world.any().delete("orders").await.expect("deleted");
    committing.commit_and_begin(&world).await.expect("committed");
    aborting.end(&world, false).await.expect("aborted");
    // The deleted topic holds up neither producer.
    for producer in [&mut *committing, &mut *aborting] {
        producer.write(&world, &other, 0, "meanwhile").await.expect("written");
        producer.end(&world, false).await.expect("aborted");
    }
    settled(&world, &other, 0).await;
    world.stop(1).await;
    world.start(1).await;

    undelete_as(&world, "orders", "", false).await.expect("back");
    aborting.write(&world, &orders, 0, "later").await.expect("written");
    for producer in [open, aborting] {
        producer.end(&world, true).await.expect("committed");
    }
    let end = settled(&world, &orders, 0).await;
    assert_eq!(committed(&world, None, &orders, 0, end).await, ["committed", "open", "later"]);
}

#[tokio::test]
async fn producer_that_begins_again_after_the_return_is_not_told_that_it_repeats_itself() {
    let mut world = cluster(1, &[KEEPS]).await;
    let orders = create_topic(&world, "orders", 1, &[]).await;
    for sequence in 0..7 {
        put_batch(&world, &orders, 0, sequenced(5, 0, sequence, "before")).await;
    }
    let retried = sequenced(6, 0, 0, "retried");
    let first_attempt = put_batch(&world, &orders, 0, retried.clone()).await;
    world.any().delete("orders").await.expect("deleted");
    undelete_as(&world, "orders", "", false).await.expect("back");
    // The partition remembers the offsets of the last five batches, and only the sequence numbers of the others.
    for sequence in [0, 6] {
        let answer = until("a final answer", async || {
            match world.any().produce(&orders, 0, sequenced(5, 0, sequence, "after")).await {
                Err(error) if error.is_retriable() => Err(error.to_string()),
                answer => Ok(answer),
            }
        });
        assert_refused(answer.await, ErrorCode::ProducerExpired, "new producer id");
    }
    // Another producer keeps its sequence numbers, as librdkafka does.
    assert_eq!(put_batch(&world, &orders, 0, retried).await, first_attempt);
    assert_eq!(put_batch(&world, &orders, 0, sequenced(6, 0, 1, "next")).await, first_attempt + 1);
    // The next leader does not doubt the producers that have written since the return.
    let offset = put_batch(&world, &orders, 0, sequenced(5, 1, 0, "after")).await;
    world.stop(1).await;
    world.start(1).await;
    assert_eq!(put_batch(&world, &orders, 0, sequenced(5, 1, 0, "after")).await, offset);
}

#[tokio::test]
async fn purge_and_expiry_remove_files_and_offsets_also_after_a_restart() {
    let mut world = cluster(1, &[KEEPS]).await;
    let purged = create_topic(&world, "purged", 1, &[]).await;
    commit_offset(&world, &purged, 7).await;
    world.any().delete("purged").await.expect("deleted");
    world.stop(1).await;
    world.start(1).await;
    assert!(folder(&world, 1, &purged).exists());
    assert_eq!(offsets(&world, Some(&purged)).await, [7]);
    let purge = pb::PurgeTopicRequest { name: "purged".into(), ..Default::default() };
    soon("a purge", world.any().admin.purge_topic(purge)).await.expect("purged");
    files_are_gone(&world, &purged).await;
    until("the removal of the offset", async || match &offsets(&world, Some(&purged)).await[..] {
        [7] => Err("it is there".to_owned()),
        _ => Ok(()),
    })
    .await;
    assert_refused(undelete_as(&world, "purged", "", false).await, ErrorCode::UnknownTopic, "no deleted topic");

    let at_once = create_topic(&world, "at-once", 1, &[]).await;
    let delete = pb::DeleteTopicRequest { name: "at-once".into(), now: true };
    let deleted = soon("a deletion", world.any().admin.delete_topic(delete)).await.expect("deleted");
    assert_eq!(deleted.into_inner().kept_until_ms, 0);
    files_are_gone(&world, &at_once).await;

    let window = pb::AlterClusterConfigRequest { set: entries(&[("undelete.window", "1ms")]), ..Default::default() };
    soon("a setting", world.any().admin.alter_cluster_config(window)).await.expect("set");
    let expiring = create_topic(&world, "expiring", 1, &[]).await;
    world.any().delete("expiring").await.expect("deleted");
    files_are_gone(&world, &expiring).await;
    listed(&world, &[]).await;
}

#[tokio::test]
async fn deleted_topic_gives_way_to_a_full_disk() {
    let mut world = cluster(1, &[KEEPS]).await;
    let orders = create_topic(&world, "orders", 1, &[]).await;
    put(&world, &orders, &["one"]).await;
    world.any().delete("orders").await.expect("deleted");
    listed(&world, &[DeletedTopicState::Whole]).await;
    world.stop(1).await;
    world.set(1, "storage.free_bytes_min", "1000 TiB");
    world.start(1).await;
    files_are_gone(&world, &orders).await;
    listed(&world, &[]).await;
}

#[tokio::test]
async fn topic_without_its_files_is_incomplete_and_returns_with_a_lost_range() {
    let mut world = cluster(1, &[KEEPS]).await;
    let orders = create_topic(&world, "orders", 2, &[]).await;
    world.produce(&orders, 0, "lost").await;
    world.produce(&orders, 1, "kept").await;
    world.any().delete("orders").await.expect("deleted");
    world.stop(1).await;
    std::fs::remove_dir_all(folder(&world, 1, &orders).join("0")).expect("removed");
    world.start(1).await;
    assert_eq!(listed(&world, &[DeletedTopicState::Incomplete]).await[0].incomplete_partitions, [0]);
    assert_refused(undelete_as(&world, "orders", "", false).await, ErrorCode::InvalidRequest, "--accept-loss");

    undelete_as(&world, "orders", "", true).await.expect("back");
    let lost = world.described(1, "orders").await.partitions.iter().map(|all| all.lost.len()).collect::<Vec<_>>();
    assert!(lost[0] > 0 && lost[1] == 0, "{lost:?}");
    let repeated = pb::UndeleteTopicRequest {
        name: "orders".into(),
        topic_id: orders.id.clone(),
        accept_loss: true,
        ..Default::default()
    };
    let warnings =
        soon("a repetition", world.any().admin.undelete_topic(repeated)).await.expect("back").into_inner().warnings;
    assert!(warnings.iter().any(|warning| warning.contains("lost")), "{warnings:?}");
    world.produce(&orders, 0, "new").await;
    assert_eq!(world.values(&orders, 1).await, ["kept"]);
}

#[tokio::test]
async fn deleted_queue_returns_with_its_progress() {
    let mut world = cluster(1, &[KEEPS]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    create_queue(&world, "mail", &["jobs"], &[NO_BACKOFF]).await.expect("created");
    put(&world, &jobs, &["done", "failed"]).await;
    let mut worker = Worker::join(&world, 1, "mail").await;
    let taken = worker.take(2).await;
    worker.accept(&taken[..1]).await;
    worker.settle(&taken[1..], JobOutcome::Release).await;
    delete_queue(&world, "mail").await;
    // A new leader removes the progress of the queues that it does not know.
    world.stop(1).await;
    world.start(1).await;
    create_queue(&world, "mail", &["jobs"], &[]).await.expect("the name is free");

    let undelete = async |new_name: &str| {
        let request = pb::UndeleteQueueRequest { name: "mail".into(), id: 0, new_name: new_name.into() };
        soon("an undeletion", calls(&world).undelete_queue(request)).await.map_err(error_of)
    };
    assert_refused(undelete("").await, ErrorCode::QueueAlreadyExists, "--as");
    undelete("mail-old").await.expect("back");
    let mut worker = Worker::join(&world, 1, "mail-old").await;
    let again = worker.take(1).await;
    assert_eq!(values(&again), ["failed"]);
    worker.accept(&again).await;
    finished(&world, "mail-old").await;
    assert_refused(undelete("third").await, ErrorCode::UnknownQueue, "no deleted queue");
}

/// Waits until `is_wanted` accepts the deleted bytes of all spaces.
async fn deleted_bytes(world: &World, is_wanted: fn(&[Option<u64>]) -> bool) {
    let spaces = client(world).await.spaces();
    until("the deleted bytes", async || {
        let listed = spaces.list().await.map_err(|error| error.to_string())?;
        let bytes: Vec<_> = listed.spaces.iter().map(|space| space.used.deleted_bytes).collect();
        if is_wanted(&bytes) { Ok(()) } else { Err(format!("{bytes:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_bytes_of_a_space_are_unknown_while_one_of_their_brokers_is_silent() {
    let mut world = World::with(3, &[KEEPS]).await;
    let spaces = client(&world).await.spaces();
    for name in ["ads", "pay"] {
        spaces.create(NewSpace::new(name, format!("{name}."))).await.expect("created");
    }
    let topic = world.any().create("ads.clicks", 1, 3).await.expect("created");
    world.produce(&topic, 0, "a").await;
    world.any().delete("ads.clicks").await.expect("deleted");
    deleted_bytes(&world, |bytes| matches!(bytes, [Some(1..), Some(0)])).await;
    world.stop(3).await;
    deleted_bytes(&world, |bytes| bytes == [None, Some(0)]).await;
}
