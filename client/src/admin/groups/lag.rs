//! Asks the leaders of a consumer group's partitions how far the group is behind.

use std::collections::{BTreeMap, HashSet};
use std::time::{Duration, SystemTime};

use flowstone_protocol::pb::offset_query::At;
use futures::future::{BoxFuture, join_all};
use serde::Serialize;

use super::GroupDescription;
use crate::admin::Admin;
use crate::error::Result;
use crate::offsets::{OffsetInfo, query_with_timestamps};
use crate::record::unix_millis;

/// How far a consumer group is behind in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PartitionLag {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Committed offset, which is the next offset to read; `None` if the group has committed none.
    pub committed: Option<i64>,
    /// End of the partition: the offset after the last readable record.
    pub end: i64,
    /// Number of records from the committed offset to the end of the partition, excluding control records. If no offset
    /// is committed, all records count.
    pub lag: u64,
    /// Age of the first unread batch in seconds, by its timestamp and this machine's clock; 0 if nothing is unread.
    /// `None` if the batch has no timestamp or cannot be read.
    pub lag_seconds: Option<u64>,
    /// Whether the group still subscribes to this topic; always `true` for a group without members. If `false`, the
    /// committed offset is left over from an earlier subscription and will expire, so the lag is meaningless.
    pub subscribed: bool,
}

/// A topic, a partition, and the group's committed offset there.
type Committed<'a> = (&'a str, i32, Option<i64>);

impl Admin {
    /// Returns how far a consumer group is behind, sorted by topic and partition. The result has all partitions of each
    /// topic that has a committed offset or is assigned to a member. Control records are not counted. Check
    /// [`PartitionLag::subscribed`] before you add up lags.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`; `TIMED_OUT` if a partition has no leader.
    pub async fn group_lag(&self, group: &str) -> Result<Vec<PartitionLag>> {
        self.lag_of(&self.describe_group(group).await?).await
    }

    /// Like [`group_lag`](Self::group_lag), but computes the lag from the committed offsets in `described` instead of
    /// fetching them again.
    ///
    /// # Errors
    /// `TIMED_OUT` if a partition has no leader.
    pub async fn lag_of(&self, described: &GroupDescription) -> Result<Vec<PartitionLag>> {
        self.lag_of_boxed(described).await
    }

    #[inline(never)]
    fn lag_of_boxed<'a>(&'a self, described: &'a GroupDescription) -> BoxFuture<'a, Result<Vec<PartitionLag>>> {
        Box::pin(async move { self.lag_in(described, &self.read_partitions(described).await).await })
    }

    /// Like [`lag_of`](Self::lag_of), but leaves out the partitions whose leader does not answer within `patience`.
    pub async fn known_lag_of(&self, described: &GroupDescription, patience: Duration) -> Vec<PartitionLag> {
        self.known_lag_of_boxed(described, patience).await
    }

    #[inline(never)]
    fn known_lag_of_boxed<'a>(
        &'a self,
        described: &'a GroupDescription,
        patience: Duration,
    ) -> BoxFuture<'a, Vec<PartitionLag>> {
        Box::pin(async move {
            let partitions = self.read_partitions(described).await;
            // Each partition has its own request, because it may be the only one that its broker cannot serve.
            let asked = partitions.chunks(1).map(|one| tokio::time::timeout(patience, self.lag_in(described, one)));
            join_all(asked).await.into_iter().flatten().flatten().flatten().collect()
        })
    }

    /// Returns all partitions of the topics that have a committed offset or a member, sorted. Leaves out deleted topics.
    async fn read_partitions<'a>(&self, described: &'a GroupDescription) -> Vec<Committed<'a>> {
        let targets = described.members.iter().flat_map(|member| &member.target);
        let mut positions: BTreeMap<_, _> = targets.map(|it| ((it.topic.as_str(), it.partition), None)).collect();
        positions.extend(described.offsets.iter().map(|it| ((it.topic.as_str(), it.partition), Some(it.offset))));
        let topics: HashSet<&str> = positions.keys().map(|(topic, _)| *topic).collect();
        for topic in topics {
            match self.cluster.topic(topic).await {
                // Kafka's consumers commit only in the partitions from which they have got records.
                Ok(known) => {
                    for partition in 0..known.partition_count() {
                        positions.entry((topic, partition)).or_insert(None);
                    }
                }
                Err(error) if error.is_not_found() => positions.retain(|(other, _), _| *other != topic),
                // The requests to the leaders report it.
                Err(_) => {}
            }
        }
        positions.into_iter().map(|((topic, partition), committed)| (topic, partition, committed)).collect()
    }

    async fn lag_in(&self, described: &GroupDescription, partitions: &[Committed<'_>]) -> Result<Vec<PartitionLag>> {
        let mut queries = Vec::new();
        for &(topic, partition, committed) in partitions {
            queries.push((topic, partition, At::RecordsFrom(committed.unwrap_or(0))));
        }
        let found = query_with_timestamps(&self.cluster, &queries).await?;
        let now = unix_millis(SystemTime::now());
        let lag = |(&(_, partition, committed), info): (&Committed<'_>, OffsetInfo)| PartitionLag {
            partition,
            committed,
            end: info.high_watermark,
            lag: info.records,
            lag_seconds: match info.records {
                0 => Some(0),
                _ => info.timestamp.map(|written| now.saturating_sub(written).max(0).unsigned_abs() / 1_000),
            },
            subscribed: described.subscribes_to(&info.topic),
            topic: info.topic,
        };
        Ok(partitions.iter().zip(found).map(lag).collect())
    }
}
