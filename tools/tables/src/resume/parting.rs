//! Finds where the history that a table has read parts from the topic's.
//!
//! Offsets alone do not show that: after a failover or a loss, new records take offsets that the table has passed.

use std::time::Duration;

use flowstone_client::{Client, Cursor, ErrorCode, Isolation, OffsetInfo, TopicDescription};
use flowstone_tables::{Position, Progress, Result};

use crate::topic::of_cluster;

/// Time after which a partition that does not answer counts as not checked.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Returns the offset up to which the table has read the very records that this partition has; `None` if that is unknown.
/// It is at most the table's position.
pub(super) async fn shared_to(
    client: &Client,
    progress: &Progress,
    topic: &TopicDescription,
    partition: &OffsetInfo,
) -> Result<Option<i64>> {
    let position = progress.position(partition.partition);
    let parting = if position.offset == 0 {
        Some(0)
    } else if topic.topic_id == progress.topic_id {
        by_epochs(client, partition, position).await?
    } else {
        by_restores(topic, &progress.topic_id, partition.partition)
            .or_else(|| by_mirror(topic, &progress.topic_id, partition))
    };
    Ok(parting.map(|offset| offset.min(position.offset)))
}

/// Returns where the backup ended, if `topic` was restored from the topic `read`.
pub(super) fn by_restores(topic: &TopicDescription, read: &str, partition: i32) -> Option<i64> {
    let oldest = topic.origins.iter().position(|origin| origin.topic_id == read)?;
    // A topic that was restored several times shares only what all those backups had.
    let backups = &topic.origins[..=oldest];
    backups.iter().map(|origin| origin.end_offsets.get(partition as usize).copied().unwrap_or(0)).min()
}

/// Returns where the copied records end, if `topic` is or was a mirror of the topic `read`.
fn by_mirror(topic: &TopicDescription, read: &str, partition: &OffsetInfo) -> Option<i64> {
    let mirror = topic.mirror.as_ref().filter(|mirror| mirror.source_topic_id == read)?;
    let Some(promoted_at_ms) = mirror.promoted_at_ms else { return Some(partition.high_watermark) };
    if mirror.copied_ends.is_empty() {
        return None;
    }
    // A partition that was added after the promotion has no copied record.
    let copied_end = mirror.copied_ends.get(partition.partition as usize).copied().unwrap_or(Some(0))?;

    // If the partition has lost its end since, new records have taken those offsets.
    let losses = topic.partitions.iter().flat_map(|described| &described.lost);
    let lost_ends = losses.filter(|lost| {
        lost.partition == partition.partition && lost.end_offset.is_none() && lost.at_ms >= promoted_at_ms
    });
    Some(lost_ends.fold(copied_end, |end, lost| end.min(lost.first_offset)))
}

/// Returns where the leader epoch of the table's last record ends in the same topic.
async fn by_epochs(client: &Client, partition: &OffsetInfo, position: Position) -> Result<Option<i64>> {
    if position.offset <= partition.log_start {
        return Ok(Some(position.offset));
    }
    if position.epoch < 0 {
        return Ok(None);
    }
    let end = position.offset.min(partition.high_watermark);
    match reaches(client, partition, position.epoch, end).await? {
        // A log that ends earlier in the same epoch may be from an older disk, and may have used the epoch again.
        Some(true) => return Ok((end == position.offset).then_some(end)),
        Some(false) => {}
        None => return Ok(None),
    }

    // No request returns the end of an epoch, so it is found by halving the range.
    let mut reached = partition.log_start;
    let mut unreached = end;
    while unreached - reached > 1 {
        let middle = reached.midpoint(unreached);
        match reaches(client, partition, position.epoch, middle).await? {
            Some(true) => reached = middle,
            Some(false) => unreached = middle,
            None => return Ok(None),
        }
    }
    Ok(Some(reached))
}

/// Returns whether all records below `offset` have `epoch` or an earlier one; `None` if the partition does not answer.
async fn reaches(client: &Client, partition: &OffsetInfo, epoch: i32, offset: i64) -> Result<Option<bool>> {
    // A leader refuses a cursor that is beyond its epoch's end. At the log's end it would wait for a record instead of
    // agreeing, so the last record's epoch decides there.
    let is_at_end = offset == partition.high_watermark;
    let cursor = Cursor { offset: if is_at_end { offset - 1 } else { offset }, leader_epoch: epoch };
    if cursor.offset < partition.log_start {
        return Ok(None);
    }

    let mut reader = client.consumer().isolation(Isolation::ReadUncommitted).reader().map_err(of_cluster)?;
    reader.add(&partition.topic, partition.partition, cursor).await.map_err(of_cluster)?;
    match tokio::time::timeout(ANSWER_MAX, reader.next()).await {
        Ok(Ok(fetched)) => Ok(Some(!is_at_end || fetched.next.leader_epoch <= epoch)),
        Ok(Err(error)) if error.code() == ErrorCode::LogDiverged => Ok(Some(false)),
        // A user who may not read the topic can still resume its table.
        Ok(Err(_)) | Err(_) => Ok(None),
    }
}
