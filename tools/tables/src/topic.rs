//! Compares a table's progress with its topic, and says what to do if they do not fit.

use std::ops::Range;

use flowstone_client::{Client, Cursor, ErrorCode, Isolation, OffsetInfo, OffsetSpec, RecordRef, TopicDescription};
use flowstone_tables::{Error, ErrorKind, Position, Progress, Result};

/// A topic at one moment.
#[non_exhaustive]
pub struct Topic {
    /// Its id and settings.
    pub description: TopicDescription,
    /// The start and the end of each partition, in order.
    pub offsets: Vec<OffsetInfo>,
}

impl Topic {
    /// Asks the cluster.
    pub async fn look_up(client: &Client, name: &str) -> Result<Self> {
        let description = client.admin().describe_topic(name).await.map_err(of_cluster)?;
        let queries = Vec::from_iter(description.partitions.iter().map(|info| (name, info.partition, OffsetSpec::End)));
        let offsets = client.admin().list_offsets_linearizable(&queries).await.map_err(of_cluster)?;
        Ok(Self { description, offsets })
    }

    /// Fails unless a table with `progress` can go on with these partitions. `progress` must be older than this look.
    pub fn check(&self, progress: &Progress, is_checked: impl Fn(i32) -> bool) -> Result<()> {
        check_id(&self.description, progress)?;
        let name = &progress.topic;
        let mut lost = Vec::new();
        let checked = self.offsets.iter().filter(|offsets| is_checked(offsets.partition));
        for OffsetInfo { partition, log_start, high_watermark, .. } in checked {
            let position = progress.position(*partition).offset;
            if position > *high_watermark {
                return Err(diverged(&format!(
                    "partition {partition} of {name} ends at offset {high_watermark}, and the table is at {position}"
                )));
            }
            if position < *log_start {
                lost.push(format!("offsets {position} to {} of partition {partition}", log_start - 1));
            }
        }
        if lost.is_empty() {
            return Ok(());
        }
        Err(ErrorKind::Stopped.because(format!(
            "{name} has deleted records that the table lacks: {}; `flowstone table resume` with `--skip` accepts the gap",
            lost.join(", ")
        )))
    }

    /// Returns a warning for each lost range of these partitions that the table has not passed yet.
    pub(crate) fn losses_ahead(&self, progress: &Progress, partitions: &[i32]) -> Vec<String> {
        let lost = self.description.partitions.iter().flat_map(|partition| &partition.lost);
        lost.filter(|loss| partitions.contains(&loss.partition))
            .filter(|loss| loss.end_offset.unwrap_or(loss.first_offset + 1) > progress.position(loss.partition).offset)
            .map(|loss| format!("the table cannot get what partition {} has lost: {}", loss.partition, loss.text))
            .collect()
    }

    /// Returns true also if this user may not see the topic's settings.
    pub(crate) fn may_be_compacted(&self) -> bool {
        self.description.configs.iter().all(|config| config.key != "cleanup.policy" || config.value.contains("compact"))
    }
}

/// Fails unless `topic` is the one that the table has read.
pub(crate) fn check_id(topic: &TopicDescription, progress: &Progress) -> Result<()> {
    let name = &topic.name;
    let ours = &progress.topic;
    if name != ours && topic.topic_id == progress.topic_id {
        return Err(ErrorKind::Stopped.because(format!(
            "the table's topic {ours} was undeleted as {name}; `flowstone table resume` with `--topic {name} --at same` \
             goes on with it"
        )));
    }
    if name != ours {
        let message = format!("the table has the records of {ours}, and not of {name}; choose another with `--table`");
        return Err(ErrorKind::Stopped.because(message));
    }
    let mirror = topic.mirror.as_ref().filter(|mirror| mirror.source_topic_id == progress.topic_id);
    if mirror.is_some_and(|mirror| mirror.promoted_at_ms.is_some()) {
        return Err(ErrorKind::Stopped.because(format!(
            "{name} has the id {}, and the table has read {}: it was promoted from a mirror of that topic; the table may \
             have rows that the topic has lost, and `flowstone table resume` with `--at same` goes on where the two part",
            topic.topic_id, progress.topic_id
        )));
    }
    if topic.topic_id != progress.topic_id {
        return Err(diverged(&format!(
            "{name} has the id {}, and the table has read {}: it was restored, created again, or is in another cluster \
             (`flowstone topic undelete` may bring a deleted one back)",
            topic.topic_id, progress.topic_id
        )));
    }
    Ok(())
}

/// Calls `visit` with each record of one partition in `from..end`, but the tombstones of erasures.
pub(crate) async fn scan(
    client: &Client,
    of: &OffsetInfo,
    Range { start: from, end }: Range<i64>,
    isolation: Isolation,
    mut visit: impl FnMut(RecordRef<'_>),
) -> Result<()> {
    const SILENCE_MAX: std::time::Duration = std::time::Duration::from_secs(60);
    if from >= end {
        return Ok(());
    }
    let mut reader = client.consumer().isolation(isolation).reader().map_err(of_cluster)?;
    reader.add(&of.topic, of.partition, cursor(Position::at(from))).await.map_err(of_cluster)?;
    let mut next = from;
    while next < end {
        let silent =
            |_| ErrorKind::Unavailable.because(format!("partition {} sends nothing at offset {next}", of.partition));
        let fetched = tokio::time::timeout(SILENCE_MAX, reader.next()).await.map_err(silent)?.map_err(of_cluster)?;
        fetched.batch.iter().filter(|record| record.offset() < end && !record.is_erasure()).for_each(&mut visit);
        next = fetched.next.offset;
    }
    Ok(())
}

/// Returns whether a table at `position` has yet to begin with a partition whose first offset is `start`.
pub(crate) fn is_unread(position: Position, start: i64) -> bool {
    position.epoch < 0 && position.offset <= start
}

pub(crate) fn cursor(position: Position) -> Cursor {
    Cursor { offset: position.offset, leader_epoch: position.epoch }
}

pub(crate) fn of_cluster(error: flowstone_client::Error) -> Error {
    let kind = match error.code() {
        ErrorCode::LogDiverged => return diverged(&error.to_string()),
        ErrorCode::UnknownTopic => {
            let hint =
                "if it was deleted by mistake, `flowstone topic undelete` may bring it back, and the table goes on";
            return ErrorKind::NotFound.because(format!("{error}; {hint}"));
        }
        ErrorCode::PermissionDenied | ErrorCode::Unauthenticated => ErrorKind::Denied,
        // The next check of the topic names the offsets, unless another writer has committed them.
        ErrorCode::OffsetOutOfRange | ErrorCode::UnknownPartition | ErrorCode::TimedOut => ErrorKind::Unavailable,
        _ if error.is_retriable() || error.is_unreachable() => ErrorKind::Unavailable,
        _ => ErrorKind::Stopped,
    };
    kind.because(error)
}

fn diverged(how: &str) -> Error {
    ErrorKind::Stopped.because(format!(
        "{how}; the table may have rows that the topic has lost, so choose where it goes on, by `flowstone table \
         resume` with `--at`"
    ))
}
