//! Indexed topics, and the checks that most tests make.

use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flowstone_client::keys::IndexStatus;
use flowstone_client::{AlterTopic, Client, Condition, ErrorCode, Event, Keys, NewTopic, Record, Version};
use flowstone_test_worlds::single::get;

use crate::keys::world::{PATIENCE, World, soon, until};

pub(crate) const INDEX: &str = "flowstone.key.index";
/// Time limit of calls that are expected to fail after waiting. It allows for one of the broker's waits for the index.
pub(crate) const BRIEFLY: Duration = Duration::from_secs(4);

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

/// Returns a client that knows all running brokers.
pub(crate) async fn client(world: &World) -> Client {
    let servers: Vec<_> = world.running.values().map(|broker| broker.client_addr.to_string()).collect();
    Client::builder(servers.join(",")).request_timeout(PATIENCE).connect().await.expect("a broker answers")
}

/// Returns a topic that keeps its records, and has no index.
pub(crate) fn plain(name: &str, partitions: i32) -> NewTopic {
    NewTopic::new(name).partitions(partitions).config("retention.ms", "-1")
}

pub(crate) fn indexed(name: &str, partitions: i32) -> NewTopic {
    plain(name, partitions).config(INDEX, "true")
}

pub(crate) async fn create(client: &Client, topic: NewTopic) -> Keys {
    client.keys(client.admin().create_topic(topic).await.expect("created").name)
}

pub(crate) async fn set_index(client: &Client, topic: &str, is_on: bool) {
    client.admin().alter_topic(AlterTopic::new(topic).set(INDEX, is_on.to_string())).await.expect("changed");
}

/// Appends `value` without a condition.
pub(crate) async fn put(keys: &Keys, key: &str, value: &str) -> Version {
    keys.append(key, Condition::Any, [Event::new(value)]).await.expect("stored")
}

/// Stores a record with a producer, and returns its offset.
pub(crate) async fn produce(client: &Client, record: Record<'_>) -> flowstone_client::Result<i64> {
    let producer = client.producer().build().await?;
    Ok(soon("an acknowledgement", producer.send(record).await?).await?.offset)
}

pub(crate) async fn value(keys: &Keys, key: &str) -> Option<String> {
    keys.get(key).await.expect("an answer").record().map(|record| record.value_text().into_owned())
}

/// Returns the values of a key's history. A tombstone is an empty text.
pub(crate) async fn values(keys: &Keys, key: &str) -> Vec<String> {
    let history = keys.history(key).await.expect("an answer");
    history.records().iter().map(|record| record.value_text().into_owned()).collect()
}

/// Waits until all indexes of the topic have read their logs, and returns their state.
pub(crate) async fn caught_up(keys: &Keys) -> Vec<IndexStatus> {
    until("indexes that have caught up", async || {
        let all = keys.status().await.map_err(|error| error.to_string())?;
        let end = |of: &IndexStatus| {
            all.iter().filter(|other| other.partition == of.partition).map(|other| other.last_stable_offset).max()
        };
        let is_done = all.iter().all(|status| status.is_ready && Some(status.indexed_to) == end(status));
        if is_done { Ok(all) } else { Err(format!("{all:?}")) }
    })
    .await
}

/// Checks that every index of the topic agrees with its log.
pub(crate) async fn assert_verified(keys: &Keys) {
    for IndexStatus { partition, broker, .. } in caught_up(keys).await {
        let verified = soon("a verification", keys.verify(partition, broker, |_, _| {})).await.expect("verified");
        assert!(verified.faults.is_empty(), "{verified:?}");
    }
}

#[track_caller]
pub(crate) fn assert_refused<T: Debug>(result: flowstone_client::Result<T>, code: ErrorCode, part: &str) {
    let error = result.expect_err("refused");
    assert!(error.code() == code && error.to_string().contains(part), "{error:?}");
}

/// Returns the value of a metric. `name` has no prefix, and includes the labels.
pub(crate) async fn metric(world: &World, broker: i32, name: &str) -> u64 {
    let (_, text) = get(world.running[&broker].admin_addr, "/metrics").await;
    let value = text.lines().find_map(|line| line.strip_prefix(&format!("flowstone_{name} ")));
    value.unwrap_or_else(|| panic!("no metric {name}")).parse().expect("a number")
}

/// Returns the folder of a broker's index of the topic's partition 0.
pub(crate) async fn folder(world: &World, broker: i32, topic: &str) -> PathBuf {
    let id = client(world).await.topic_id(topic).await.expect("it exists");
    world.places[&broker].dir.join("topics").join(id).join("0/keys")
}

pub(crate) async fn removed(folder: &Path) {
    until("the folder's removal", async || if folder.exists() { Err("it exists".to_owned()) } else { Ok(()) }).await;
}

/// Returns the runs in an index's `folder`, sorted by name.
pub(crate) fn runs(folder: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut runs: Vec<_> = files.filter(|file| file.extension().is_some_and(|end| end == "keys")).collect();
    runs.sort();
    runs
}
