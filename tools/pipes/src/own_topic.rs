//! The topic `NAME.pipe`, in which a pipe keeps its status, and what it must remember.

use std::time::Duration;

use flowstone_client::{Client, ConsumerRecord, Cursor, ErrorCode, Isolation, NewTopic, OffsetSpec};
use tokio::time::timeout;

use crate::error::{Error, Result};
use crate::finding::Finding;

pub(crate) const SUFFIX: &str = ".pipe";
/// Number of offsets before the end that a search reads first. Each further look goes eight times as far.
const FIRST_LOOK: i64 = 32;
/// Longest wait for one answer. A reader itself would retry for ever.
const STALL_MAX: Duration = Duration::from_secs(30);

pub(crate) fn definition(topic: &str) -> NewTopic {
    // Compaction leaves the newest segment alone, and a busy pipe writes its position with every commit.
    NewTopic::new(topic).partitions(1).config("cleanup.policy", "compact").config("segment.ms", "3600000")
}

/// Returns why `topic` cannot be a pipe's own, if that is so.
pub(crate) async fn check(client: &Client, topic: &str) -> Result<Option<Finding>> {
    match client.admin().describe_topic(topic).await {
        Ok(found) => {
            let expires = found.configs.iter().any(|it| it.key == "cleanup.policy" && it.value != "compact");
            Ok((expires || found.partitions.len() != 1).then(|| {
                Finding::refused(format!(
                    "the pipe keeps its state in the topic {topic}, which must have one partition and \
                     `cleanup.policy=compact`; change the topic, or the pipe's `name`"
                ))
            }))
        }
        Err(error) if error.is_not_found() => check_creation(client, definition(topic)).await,
        Err(error) => Err(error.into()),
    }
}

/// Returns why a topic that is missing could not be created, if that is so.
pub(crate) async fn check_creation(client: &Client, topic: NewTopic) -> Result<Option<Finding>> {
    match client.admin().create_topic(topic.validate_only(true)).await {
        Err(error) if error.is_retriable() => Err(error.into()),
        Err(error) if error.code() != ErrorCode::TopicAlreadyExists => {
            Ok(Some(Finding::refused(format!("the pipe cannot create a topic that it needs: {error}"))))
        }
        _ => Ok(None),
    }
}

/// Returns the newest record of `key` among the last `offsets_max` offsets; `None` also if the topic is missing.
///
/// It reads up to the high watermark, not only to the last stable offset: the marker of a committed transaction may still
/// be on its way.
pub(crate) async fn newest(
    client: &Client,
    topic: &str,
    key: &str,
    isolation: Isolation,
    offsets_max: i64,
) -> Result<Option<ConsumerRecord>> {
    let (floor, mut end) = match client.admin().list_offsets_linearizable(&[(topic, 0, OffsetSpec::End)]).await {
        Ok(ends) => (ends[0].log_start.max(ends[0].high_watermark - offsets_max), ends[0].high_watermark),
        Err(error) if error.is_not_found() => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let mut reader = client.consumer().isolation(isolation).prefetch_bytes(256 << 10).reader()?;
    let (mut look, mut found) = (FIRST_LOOK, None);
    while found.is_none() && end > floor {
        let start = floor.max(end - look);
        reader.add(topic, 0, Cursor { offset: start, leader_epoch: -1 }).await?;
        let mut next = start;
        while next < end {
            let stalled = |_| Error::passing(format!("{topic} cannot be read to its end; a transaction may be open"));
            let fetched = timeout(STALL_MAX, reader.next()).await.map_err(stalled)??;
            let of_key = fetched.batch.iter().filter(|record| record.key_bytes() == Some(key.as_bytes()));
            found = of_key.last().map(|record| record.to_record()).or(found);
            next = fetched.next.offset;
        }
        reader.remove(topic, 0);
        (end, look) = (start, look.saturating_mul(8));
    }
    Ok(found)
}
