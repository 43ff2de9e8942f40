//! Plans how a consumer group's committed offsets change if the group is moved to another position.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_protocol::pb::offset_query::At;
use futures::future::BoxFuture;
use serde::Serialize;

use crate::admin::Admin;
use crate::error::{Error, ErrorCode, Result};
use crate::offsets::{OffsetInfo, OffsetSpec, Position, query_offsets};

/// Where a consumer group should continue in each partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResetTo {
    /// The first readable offset.
    Start,
    /// The offset after the last readable record.
    End,
    /// This offset, which must lie between the start and the end.
    Offset(i64),
    /// As [`OffsetSpec::FromEnd`].
    FromEnd(u64),
    /// As [`OffsetSpec::Timestamp`].
    Timestamp(i64),
}

/// A planned change of a consumer group's committed offset in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OffsetChange {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// The offset that is committed now; `None` if there is none.
    pub from: Option<i64>,
    /// The new offset.
    pub to: i64,
    /// Number of records that the group skips. Negative if it reads them again. Without a committed offset, the count
    /// begins at the partition's start. Records that are written during the planning can make it slightly too large.
    pub records: i64,
    /// Where a shift or a copy ends before its goal; `None` if it does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stopped_at: Option<Boundary>,
}

/// A place in a partition beyond which a consumer group is not moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Boundary {
    /// The first readable offset.
    Start,
    /// The offset after the last record.
    End,
    /// The first offset of the oldest open transaction.
    OpenTransaction,
}

impl OffsetChange {
    /// Returns a change in the partition that `log` describes, whose records are not counted yet.
    pub(super) fn new(log: &OffsetInfo, from: Option<i64>, to: i64) -> Self {
        Self { topic: log.topic.clone(), partition: log.partition, from, to, records: 0, stopped_at: None }
    }

    /// Returns the new offset as an argument for [`Admin::reset_offsets`].
    pub fn position(&self) -> Position {
        Position::new(&self.topic, self.partition, self.to)
    }
}

impl Admin {
    /// Returns the changes that move a consumer group to `to`, sorted by topic and partition. Changes nothing, so the
    /// group may have members. Give the changes' [positions](OffsetChange::position) to
    /// [`reset_offsets`](Self::reset_offsets) to carry them out.
    ///
    /// The plan covers all partitions of `topics`, or of the topics with a committed offset if `topics` is empty. If
    /// `partitions` is not empty, it covers only the partitions with these numbers.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP` if `topics` is empty and the group does not exist or has no committed offsets; `UNKNOWN_TOPIC`,
    /// `UNKNOWN_PARTITION`, `OFFSET_OUT_OF_RANGE`.
    pub async fn plan_reset(
        &self,
        group: &str,
        to: ResetTo,
        topics: &[String],
        partitions: &[i32],
    ) -> Result<Vec<OffsetChange>> {
        self.plan_reset_boxed(group, to, topics, partitions).await
    }

    #[inline(never)]
    fn plan_reset_boxed<'a>(
        &'a self,
        group: &'a str,
        to: ResetTo,
        topics: &'a [String],
        partitions: &'a [i32],
    ) -> BoxFuture<'a, Result<Vec<OffsetChange>>> {
        Box::pin(async move {
            let offsets = match self.describe_group(group).await {
                Ok(described) => described.offsets,
                // A reset in named topics creates the group.
                Err(error) if error.code() == ErrorCode::UnknownGroup && !topics.is_empty() => Vec::new(),
                Err(error) => return Err(error),
            };
            let committed: BTreeMap<(&str, i32), i64> =
                offsets.iter().map(|it| ((it.topic.as_str(), it.partition), it.offset)).collect();
            let mut names: BTreeSet<&str> = topics.iter().map(String::as_str).collect();
            if names.is_empty() {
                // A deleted topic has no name.
                names.extend(committed.keys().map(|(topic, _)| *topic).filter(|topic| !topic.is_empty()));
            }
            let mut places: BTreeSet<(&str, i32)> = BTreeSet::new();
            for topic in names {
                let count = self.cluster.ask_for_topic(topic).await?.partition_count();
                places.extend((0..count).map(|partition| (topic, partition)));
            }
            select(group, &mut places, partitions)?;
            let spec = match to {
                ResetTo::Start | ResetTo::Offset(_) => OffsetSpec::Start,
                ResetTo::End => OffsetSpec::End,
                ResetTo::FromEnd(records) => OffsetSpec::FromEnd(records),
                ResetTo::Timestamp(ms) => OffsetSpec::Timestamp(ms),
            };
            let queries: Vec<_> = places.into_iter().map(|(topic, partition)| (topic, partition, spec)).collect();
            let mut changes = Vec::new();
            for info in self.list_offsets_linearizable(&queries).await? {
                let from = committed.get(&(info.topic.as_str(), info.partition)).copied();
                changes.push(OffsetChange::new(&info, from, target(to, &info)?));
            }
            self.count_records(&mut changes).await?;
            Ok(changes)
        })
    }

    /// Sets the field `records` of each change.
    pub(super) async fn count_records(&self, changes: &mut [OffsetChange]) -> Result<()> {
        // A leader counts from an offset to the end, which may move between two counts. With the later offset first,
        // the difference is never too small. It is also at most that of the offsets, which is usually exact.
        let mut queries = Vec::new();
        for change in &*changes {
            let from = change.from.unwrap_or(0);
            for offset in [from.max(change.to), from.min(change.to)] {
                queries.push((change.topic.as_str(), change.partition, At::RecordsFrom(offset)));
            }
        }
        let counts = query_offsets(&self.cluster, &queries, false).await?;
        for (change, [later, earlier]) in changes.iter_mut().zip(counts.as_chunks().0) {
            let counted = i64::try_from(earlier.records.saturating_sub(later.records)).unwrap_or(i64::MAX);
            let records = counted.min(later.offset - earlier.offset).max(0);
            change.records = if change.from.is_some_and(|from| from > change.to) { -records } else { records };
        }
        Ok(())
    }
}

/// Keeps the `places` whose number is among `partitions`, or all if that is empty.
pub(super) fn select(group: &str, places: &mut BTreeSet<(&str, i32)>, partitions: &[i32]) -> Result<()> {
    let known: BTreeSet<i32> = places.iter().map(|(_, partition)| *partition).collect();
    if let Some(unknown) = partitions.iter().find(|partition| !known.contains(partition)) {
        let message = format!("there is no partition {unknown} to seek in; name no partition to seek in all of them");
        return Err(Error::new(ErrorCode::UnknownPartition, message));
    }
    if places.is_empty() {
        let message = format!("group {group} has no committed offsets; name the topics");
        return Err(Error::new(ErrorCode::UnknownGroup, message));
    }
    let wanted: BTreeSet<i32> = partitions.iter().copied().collect();
    places.retain(|(_, partition)| wanted.is_empty() || wanted.contains(partition));
    Ok(())
}

/// Returns the new offset in the partition that `found` describes.
fn target(to: ResetTo, found: &OffsetInfo) -> Result<i64> {
    let OffsetInfo { topic, partition, log_start, high_watermark, .. } = found;
    match to {
        ResetTo::Offset(offset) if (*log_start..=*high_watermark).contains(&offset) => Ok(offset),
        ResetTo::Offset(offset) => Err(Error::new(
            ErrorCode::OffsetOutOfRange,
            format!(
                "offset {offset} is out of range: {topic}/{partition} has {log_start} to {high_watermark}; choose one \
                 of these"
            ),
        )),
        _ => Ok(found.offset),
    }
}
