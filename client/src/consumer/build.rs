//! Creates a consumer: looks up where reading of each partition starts and ends.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout_at};

use super::Consumer;
use super::partition::Partition;
use super::settings::{ConsumerBuilder, Isolation, StartAt, StopAt};
use crate::admin::{Admin, TransactionState};
use crate::cluster::Cluster;
use crate::cluster::metadata::TopicInfo;
use crate::error::{Error, ErrorCode, Result};
use crate::locked;
use crate::offsets::{OffsetSpec, known_partition, list_offsets_for};

/// Pause between two questions to a coordinator whether a transaction's markers are written.
const MARKERS_POLL: Duration = Duration::from_millis(5);

impl ConsumerBuilder {
    /// Looks up the start and end offsets, and returns the consumer. Reading starts with the first poll.
    ///
    /// End offsets are read [linearizably](crate::Admin::list_offsets_linearizable). So with [`StopAt::End`] the
    /// consumer reads every record that was acknowledged with `acks=quorum` before this call. If this client has just
    /// committed a transaction, the call waits up to five seconds until that transaction's markers are written.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`; `INVALID_REQUEST` for invalid settings, such as no topic and no partition;
    /// `TIMED_OUT` if no broker answers.
    pub async fn build(self) -> Result<Consumer> {
        self.build_boxed().await
    }

    #[inline(never)]
    fn build_boxed(self) -> BoxFuture<'static, Result<Consumer>> {
        Box::pin(async move {
            let invalid = |message: &str| Err(Error::new(ErrorCode::InvalidRequest, message));
            if self.topics.is_empty() && self.partitions.is_empty() {
                return invalid("a consumer needs a topic or a partition to read");
            }
            self.check()?;
            let mut wanted: Vec<(Arc<TopicInfo>, i32, StartAt)> = Vec::new();
            let mut add = |topic: &Arc<TopicInfo>, partition: i32, start_at: StartAt| {
                if !wanted.iter().any(|(known, number, _)| known.name == topic.name && *number == partition) {
                    wanted.push((topic.clone(), partition, start_at));
                }
            };
            for (name, partition, start_at) in &self.partitions {
                let topic = self.cluster.topic(name).await?;
                known_partition(&topic, *partition)?;
                add(&topic, *partition, start_at.unwrap_or(self.start_at));
            }
            let mut topics = Vec::new();
            for name in &self.topics {
                let topic = self.cluster.topic(name).await?;
                for partition in 0..topic.partition_count() {
                    add(&topic, partition, self.start_at);
                }
                topics.push(topic.name.clone());
            }
            let mut queries = Vec::new();
            for (topic, partition, start_at) in &wanted {
                let start = match start_at {
                    StartAt::Earliest => Some(OffsetSpec::Start),
                    StartAt::Latest => Some(OffsetSpec::End),
                    StartAt::Timestamp(millis) => Some(OffsetSpec::Timestamp(*millis)),
                    StartAt::FromEnd(records) => Some(OffsetSpec::FromEnd(*records)),
                    StartAt::Offset(_) => None,
                };
                let stop = match self.stop_at {
                    StopAt::End => Some(OffsetSpec::End),
                    StopAt::Timestamp(millis) => Some(OffsetSpec::Timestamp(millis)),
                    StopAt::Never | StopAt::Offset(_) => None,
                };
                queries.extend(start.into_iter().chain(stop).map(|at| (&*topic.name, *partition, at)));
            }
            let at_end = |(_, _, at): &(&str, i32, OffsetSpec)| matches!(at, OffsetSpec::End);
            let linearizable = queries.iter().any(at_end);
            let look_up = || list_offsets_for(self.isolation.to_pb(), &self.cluster, &queries, linearizable);
            let mut found = look_up().await?;
            let is_held_up = found.iter().any(|info| info.last_stable_offset < info.high_watermark);
            let needs_end = self.isolation == Isolation::ReadCommitted && linearizable;
            if needs_end && is_held_up && wait_for_own_markers(&self.cluster).await {
                found = look_up().await?;
            }
            let mut found = found.into_iter();
            let mut partitions = Vec::new();
            for (topic, partition, start_at) in &wanted {
                let mut high_watermark = None;
                let mut last_stable_offset = i64::MAX;
                // Returns the next found offset twice: as it is, and limited to what the consumer can read.
                let mut next = || {
                    found.next().map_or((0, 0), |info| {
                        high_watermark = high_watermark.max(Some(info.high_watermark));
                        last_stable_offset = info.last_stable_offset;
                        let readable = match self.isolation {
                            Isolation::ReadCommitted => info.offset.min(info.last_stable_offset),
                            Isolation::ReadUncommitted => info.offset,
                        };
                        (info.offset, readable)
                    })
                };
                let start = match start_at {
                    StartAt::Offset(offset) => *offset,
                    StartAt::Earliest | StartAt::Latest => next().1,
                    // Earlier records are not wanted, even if a transaction that began before this offset is still
                    // open.
                    StartAt::Timestamp(_) | StartAt::FromEnd(_) => next().0,
                };
                if start < 0 {
                    let message = format!("cannot start at offset {start}, which is negative");
                    return Err(Error::new(ErrorCode::InvalidRequest, message).at(&topic.name, *partition));
                }
                let until = match self.stop_at {
                    StopAt::Never => i64::MAX,
                    StopAt::Offset(offset) => offset,
                    StopAt::End | StopAt::Timestamp(_) => next().1,
                };
                let mut partition = Partition { high_watermark, ..Partition::new(topic, *partition, start, until) };
                partition.note_held_up(self.isolation, last_stable_offset, high_watermark.unwrap_or(0));
                partitions.push(partition);
            }
            let mut consumer = Consumer { topics, ..Consumer::empty(self) };
            for partition in partitions {
                consumer.add(partition);
            }
            Ok(consumer)
        })
    }
}

/// Waits until the markers of the transactions that this client has just committed are written. Returns false if it has
/// committed none. An error ends the wait: the consumer then sees what any other reader sees.
async fn wait_for_own_markers(cluster: &Arc<Cluster>) -> bool {
    let commits = locked(&cluster.recent_commits).pending(Instant::now());
    let admin = &Admin::new(Arc::clone(cluster));
    let waits = commits.into_iter().map(|(id, deadline)| {
        timeout_at(deadline, async move {
            while admin
                .describe_transaction(&id)
                .await
                .is_ok_and(|it| it.summary.state == TransactionState::PrepareCommit)
            {
                sleep(MARKERS_POLL).await;
            }
        })
    });
    !join_all(waits).await.is_empty()
}
