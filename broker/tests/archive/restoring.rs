//! Restores of clusters, topics and partitions.

mod clusters;
mod erased;
mod history;
mod left_out;
mod records;
mod salvaging;
mod schemas;
mod skipped;
mod spaces;
mod topics;
mod undeleted;

use std::time::Duration;

use flowstone_client::archive::{Restore, RestoreCluster};
use flowstone_client::{Client, ConsumerRecord, ErrorCode, Record, StopAt};

use crate::archive::support::client;
use crate::archive::world::{World, soon};

async fn restore(world: &World, request: RestoreCluster) -> flowstone_client::Result<Restore> {
    let archive = client(world).await.archive();
    let restored = tokio::time::timeout(Duration::from_secs(30), archive.restore_cluster(request)).await;
    restored.expect("the restore sees the leaders, and does not wait for its time limit")
}

/// Kills all brokers before it waits for any. A survivor could meanwhile take a partial backup, which is then the newest.
async fn kill_all(world: &mut World) {
    let ids = world.ids();
    world.running.clear();
    for id in ids {
        world.ended(id).await;
    }
}

async fn send(client: &Client, topic: &str, values: &[&str]) {
    let producer = client.producer().build().await.expect("a producer");
    for value in values {
        producer.send(Record::to(topic).partition(0).value(*value)).await.expect("queued");
    }
    soon("acknowledgements", producer.flush()).await.expect("stored");
}

/// Returns the committed records that a topic has now.
async fn records(client: &Client, topic: &str) -> Vec<ConsumerRecord> {
    let mut consumer = client.consumer().topic(topic).stop_at(StopAt::End).build().await.expect("a consumer");
    let mut records = Vec::new();
    while let Some(record) = soon("a record", consumer.next_record()).await {
        records.push(record.expect("readable"));
    }
    records
}

async fn values(client: &Client, topic: &str) -> Vec<String> {
    records(client, topic).await.iter().map(|record| record.value_text().into_owned()).collect()
}

async fn offsets(client: &Client, group: &str) -> Vec<(String, i64)> {
    let described = soon("the group", client.admin().describe_group(group)).await.expect("described");
    described.offsets.into_iter().map(|offset| (offset.topic, offset.offset)).collect()
}

/// Returns the effective value of a topic's setting.
async fn setting(client: &Client, topic: &str, key: &str) -> String {
    let configs = client.admin().describe_topic(topic).await.expect("described").configs;
    configs.into_iter().find(|config| config.key == key).expect("a known key").value
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: flowstone_client::Result<T>, code: ErrorCode, parts: &[&str]) {
    let error = result.expect_err("refused");
    assert!(error.code() == code && parts.iter().all(|part| error.to_string().contains(part)), "{error:?}");
}
