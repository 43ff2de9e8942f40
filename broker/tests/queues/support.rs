//! Clusters with queues, and the calls that most tests make.

mod worker;

use std::fmt::Debug;

use bytes::Bytes;
use flowstone_api::queues_client::QueuesClient;
use flowstone_client::Client;
use flowstone_protocol::batch::split_batches;
use flowstone_protocol::record::records;
use flowstone_protocol::{Compression, Error, ErrorCode, Record, RecordBatchBuilder, pb};
use flowstone_test_worlds::channels::lazy_channel;
pub(crate) use flowstone_test_worlds::single::entries;
use flowstone_test_worlds::single::get;
use tonic::transport::Channel;

pub(crate) use self::worker::{Worker, settle_jobs, values};
use crate::queues::world::{PATIENCE, Topic, World, batch, error_of, present, soon, until};

pub(crate) const LOCK: &str = "share.record.lock.duration.ms";
pub(crate) const ATTEMPTS: &str = "share.delivery.count.limit";
pub(crate) const DEAD_LETTERS: &str = "errors.deadletterqueue.topic.name";
pub(crate) const NO_BACKOFF: (&str, &str) = ("flowstone.backoff.ms", "0");
/// The broker's setting with which each entry of a queue takes an offset.
pub(crate) const SPARSE: (&str, &str) = ("cluster.dense_offsets", "never");
pub(crate) const ORDERED: (&str, &str) = ("flowstone.order", "key");

/// Starts `brokers` brokers with these settings.
pub(crate) async fn cluster(brokers: i32, settings: &[(&str, &str)]) -> World {
    let mut world = World::places(brokers).await;
    for id in 1..=brokers {
        world.set(id, "cluster.internal_partitions", "1");
        settings.iter().for_each(|(key, value)| world.set(id, key, value));
    }
    world.start_all(&Vec::from_iter(1..=brokers)).await;
    world
}

/// Starts one broker with the topic `jobs` of one partition, and the queue `mail` with these settings.
pub(crate) async fn mail(settings: &[(&str, &str)]) -> (World, Topic) {
    let world = cluster(1, &[]).await;
    let jobs = create_topic(&world, "jobs", 1, &[]).await;
    create_queue(&world, "mail", &["jobs"], settings).await.expect("created");
    (world, jobs)
}

/// Returns a client of the client crate, which knows all running brokers.
pub(crate) async fn client(world: &World) -> Client {
    let servers: Vec<_> = world.running.values().map(|broker| broker.client_addr.to_string()).collect();
    Client::builder(servers.join(",")).request_timeout(PATIENCE).connect().await.expect("a broker answers")
}

pub(crate) fn channel(world: &World, broker: i32) -> Channel {
    lazy_channel(world.running[&broker].client_addr)
}

/// Returns the generated client of the service `Queues` at the first running broker.
pub(crate) fn calls(world: &World) -> QueuesClient<Channel> {
    QueuesClient::new(channel(world, world.ids()[0]))
}

/// Creates a topic with the default number of replicas.
pub(crate) async fn create_topic(world: &World, name: &str, partitions: i32, settings: &[(&str, &str)]) -> Topic {
    let request =
        pb::CreateTopicRequest { name: name.into(), partitions, configs: entries(settings), ..Default::default() };
    let created = soon("a topic", world.any().admin.create_topic(request)).await.expect("created");
    let topic = created.into_inner().topic.expect("described");
    Topic { name: topic.name, id: topic.topic_id }
}

pub(crate) async fn alter_topic(world: &World, name: &str, set: &[(&str, &str)]) {
    let request = pb::AlterTopicRequest { name: name.into(), set: entries(set), ..Default::default() };
    soon("a change", world.any().admin.alter_topic(request)).await.expect("changed");
}

pub(crate) async fn create_queue(
    world: &World,
    name: &str,
    topics: &[&str],
    settings: &[(&str, &str)],
) -> Result<pb::QueueDefinition, Error> {
    let topics = topics.iter().map(ToString::to_string).collect();
    let request =
        pb::CreateQueueRequest { name: name.into(), topics, configs: entries(settings), ..Default::default() };
    let created = soon("a queue", calls(world).create_queue(request)).await.map_err(error_of)?;
    Ok(created.into_inner().queue.expect("described"))
}

pub(crate) async fn alter_queue(world: &World, request: pb::AlterQueueRequest) {
    soon("a change", calls(world).alter_queue(request)).await.expect("changed");
}

/// Pauses or resumes the queue `mail`.
pub(crate) async fn set_paused(world: &World, is_paused: bool) -> Result<(), Error> {
    let set = entries(&[("flowstone.paused", &is_paused.to_string())]);
    let request = pb::AlterQueueRequest { name: "mail".into(), set, ..Default::default() };
    soon("a change", calls(world).alter_queue(request)).await.map(drop).map_err(error_of)
}

/// Retries dead letters of the queue `mail`, from the first partition of its dead-letter topic.
pub(crate) async fn retry(world: &World, offsets: &[i64], dry_run: bool) -> Result<Vec<pb::RetriedLetter>, Error> {
    let request = pb::RetryDeadLettersRequest { name: "mail".into(), partition: 0, offsets: offsets.to_vec(), dry_run };
    Ok(soon("a retry", calls(world).retry_dead_letters(request)).await.map_err(error_of)?.into_inner().letters)
}

/// Deletes a queue, even if it has workers.
pub(crate) async fn delete_queue(world: &World, name: &str) {
    let request = pb::DeleteQueueRequest { name: name.into(), force: true, now: false };
    soon("a deletion", calls(world).delete_queue(request)).await.expect("deleted");
}

/// Waits until the description of a queue, with up to 100 open records of each partition, meets `is_wanted`.
pub(crate) async fn described(
    world: &World,
    name: &str,
    is_wanted: impl Fn(&pb::DescribeQueueResponse) -> bool,
) -> pb::DescribeQueueResponse {
    let calls = calls(world);
    until("the queue's description", async || {
        let request = pb::DescribeQueueRequest { name: name.into(), open_jobs_max: 100 };
        let described = calls.clone().describe_queue(request).await.map_err(|status| status.to_string())?.into_inner();
        if is_wanted(&described) { Ok(described) } else { Err(format!("{described:?}")) }
    })
    .await
}

/// Waits until the queue's first partition is known, and meets `is_wanted`.
pub(crate) async fn first_partition(
    world: &World,
    name: &str,
    is_wanted: impl Fn(&pb::QueuePartition) -> bool,
) -> pb::QueuePartition {
    let is_wanted = |it: &pb::QueuePartition| it.error.is_none() && is_wanted(it);
    described(world, name, |it| it.partitions.first().is_some_and(is_wanted)).await.partitions.remove(0)
}

/// Waits until the queue has finished all records.
pub(crate) async fn finished(world: &World, name: &str) {
    described(world, name, |it| it.figures.as_ref().is_some_and(|it| it.lag == 0 && it.unknown_partitions == 0)).await;
}

/// Stores a batch at the partition's leader, and returns its offset.
pub(crate) async fn put_batch(world: &World, topic: &Topic, partition: i32, batch: Bytes) -> i64 {
    until("an acknowledgement", async || {
        let leader = world.leader(world.ids()[0], &topic.name, partition).await;
        world.client(leader).produce(topic, partition, batch.clone()).await.map_err(|error| error.to_string())
    })
    .await
}

/// Stores one batch with these values in partition 0, and returns its offset.
pub(crate) async fn put(world: &World, topic: &Topic, values: &[&str]) -> i64 {
    put_batch(world, topic, 0, batch(values)).await
}

/// Builds a batch of records with these keys and values. Each has `headers`.
pub(crate) fn keyed(records: &[(&str, &str)], headers: &[(&str, &str)]) -> Bytes {
    let mut batch = RecordBatchBuilder::new(Compression::None);
    for (key, value) in records {
        let headers = headers.iter().map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
        batch.append(present(), Some(key.as_bytes()), Some(value.as_bytes()), headers).expect("it fits");
    }
    batch.build()
}

/// Returns the records of batches, without control records.
pub(crate) fn records_of(batches: &Bytes) -> Vec<Record> {
    let batches = split_batches(batches.clone()).map(|batch| batch.expect("whole batches"));
    let batches = batches.filter(|(header, _)| header.data_records() > 0);
    batches.flat_map(|(_, batch)| records(batch, 64 << 20).expect("valid")).map(|it| it.expect("valid")).collect()
}

/// Returns all records of a partition whose log begins at 0.
pub(crate) async fn read_all(world: &World, topic: &Topic, partition: i32) -> Vec<Record> {
    let (end, _) = world.ends(topic, partition).await;
    let leader = world.leader(world.ids()[0], &topic.name, partition).await;
    let set = pb::FetchPartition { topic_id: topic.id.clone(), partition, last_epoch: -1, ..Default::default() };
    let mut all = Vec::new();
    let take = |response: &pb::FetchResponse| {
        all.extend(records_of(&response.batches));
        flowstone_test_worlds::single::next_offset(&response.batches)
    };
    world.client(leader).fetch(set, end, take).await.expect("readable");
    all
}

/// Returns the sum of a broker's series whose lines have all `parts`, such as a name and labels.
pub(crate) async fn metric(world: &World, broker: i32, parts: &[&str]) -> u64 {
    let (_, text) = get(world.running[&broker].admin_addr, "/metrics").await;
    let lines = text.lines().filter(|line| !line.starts_with('#') && parts.iter().all(|part| line.contains(part)));
    lines.map(|line| line.rsplit(' ').next().and_then(|it| it.parse::<f64>().ok()).expect("a number") as u64).sum()
}

/// Waits until broker 1 has counted `count` records with this outcome.
pub(crate) async fn counted(world: &World, outcome: &str, count: u64) {
    let label = format!("outcome=\"{outcome}\"");
    until(&label, async || match metric(world, 1, &["flowstone_queue_finished_total", &label]).await {
        found if found == count => Ok(()),
        found => Err(format!("{found} instead of {count}")),
    })
    .await;
}

#[track_caller]
pub(crate) fn assert_refused<T: Debug>(result: Result<T, Error>, code: ErrorCode, part: &str) {
    let error = result.expect_err("refused");
    assert!(error.code == code && error.message.contains(part), "{error:?}");
}
