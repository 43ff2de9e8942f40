//! The topics of the tables.

use bytes::Bytes;
use flowstone_client::{Client, NewTopic, StartAt, StopAt, TopicDescription};
use futures::{StreamExt, TryStreamExt, stream};

use crate::error::Result;

/// A row is often larger than a topic takes by default. This is close to the most that brokers allow by default.
const RECORD_BYTES_MAX: usize = 15 << 20;
/// The keys of a truncation in a compacted topic: bare, and in Connect's JSON.
pub(super) const TRUNCATION_KEYS: [&str; 2] = ["{}", r#"{"schema":null,"payload":{}}"#];
/// How far before its end a search begins in a partition. It goes further if it has found only aborted records.
const TAILS: [u64; 3] = [16, 16 << 10, 16 << 30];
/// Number of tables for which the cluster is asked at the same time.
const TABLES_AT_ONCE: usize = 16;

/// What the pipe must know about a topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct Topic {
    pub(super) partitions: i32,
    pub(super) is_compacted: bool,
    /// Whether it takes no records.
    pub(super) is_frozen: bool,
    pub(super) record_bytes_max: usize,
}

impl Topic {
    pub(super) async fn find(client: &Client, name: &str) -> Result<Option<Self>> {
        match client.admin().describe_topic(name).await {
            Err(error) if error.is_not_found() => Ok(None),
            found => Ok(Some(Self::of(&found?))),
        }
    }

    pub(super) async fn create(client: &Client, name: &str) -> Result<Self> {
        let admin = client.admin();
        let roomy = definition(name).config("max.message.bytes", RECORD_BYTES_MAX.to_string());
        Ok(Self::of(&match admin.create_topic_if_missing(roomy).await {
            // The cluster or the space allows no such records.
            Err(error) if !error.is_retriable() => admin.create_topic_if_missing(definition(name)).await?,
            created => created?,
        }))
    }

    fn of(topic: &TopicDescription) -> Self {
        let setting = |key| topic.configs.iter().find(|config| config.key == key).map(|config| config.value.as_str());
        Self {
            partitions: topic.partitions.len() as i32,
            is_compacted: setting("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
            is_frozen: topic.frozen,
            record_bytes_max: setting("max.message.bytes").and_then(|bytes| bytes.parse().ok()).unwrap_or(usize::MAX),
        }
    }
}

/// Runs the work of several tables at a time, and returns the results in order.
pub(super) async fn concurrently<T>(work: Vec<impl Future<Output = Result<T>>>) -> Result<Vec<T>> {
    stream::iter(work).buffered(TABLES_AT_ONCE).try_collect().await
}

/// One partition keeps all changes of a table in order, also those of a changed key and a truncation.
pub(super) fn definition(name: &str) -> NewTopic {
    NewTopic::new(name).partitions(1)
}

/// Returns the newest key of a row among the topic's last records.
pub(super) async fn newest_key(client: &Client, name: &str) -> Result<Option<Bytes>> {
    let is_of_row = |key: &Bytes| TRUNCATION_KEYS.iter().all(|other| key[..] != *other.as_bytes());
    for tail in TAILS {
        let consumer = client.consumer().topic(name).start_at(StartAt::FromEnd(tail)).stop_at(StopAt::End);
        let (mut consumer, mut newest, mut has_records) = (consumer.build().await?, None, false);
        while let Some(batch) = consumer.next_batch().await {
            for record in batch?.iter().map(|record| record.to_record()) {
                newest = newest.max(record.key.filter(is_of_row).map(|key| (record.timestamp, record.offset, key)));
                has_records = true;
            }
        }
        if has_records {
            return Ok(newest.map(|(_, _, key)| key));
        }
    }
    Ok(None)
}

/// Returns whether a reader of the topic would get a record.
pub(super) async fn has_records(client: &Client, name: &str) -> Result<bool> {
    let mut consumer = client.consumer().topic(name).stop_at(StopAt::End).prefetch_bytes(64 << 10).build().await?;
    while let Some(batch) = consumer.next_batch().await {
        if batch?.iter().next().is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}
