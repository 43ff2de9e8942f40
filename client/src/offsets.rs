//! Positions in partitions, and how they are looked up at the partitions' leaders.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use flowstone_basics::backoff::Backoff;
use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use crate::cluster::Cluster;
use crate::cluster::metadata::TopicInfo;
use crate::error::{Error, ErrorCode, Result};
use crate::retry::{REQUEST_DELAYS, jittered};

/// An offset in one partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Position {
    /// Topic of the partition.
    pub topic: Arc<str>,
    /// Number of the partition.
    pub partition: i32,
    /// Offset in the partition.
    pub offset: i64,
}

impl Position {
    /// Creates a position from topic, partition and offset.
    pub fn new(topic: impl AsRef<str>, partition: i32, offset: i64) -> Self {
        Self { topic: Arc::from(topic.as_ref()), partition, offset }
    }
}

/// An offset and the leader epoch of the preceding record. The epoch is -1 if unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) offset: i64,
    pub(crate) epoch: i32,
}

/// Which offset of a partition to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OffsetSpec {
    /// The first readable offset of the partition.
    Start,
    /// The offset after the last readable record of the partition.
    End,
    /// The offset of the first record whose timestamp, in milliseconds since 1970, is at least this value. The end of
    /// the partition if there is no such record.
    Timestamp(i64),
    /// The offset this many records before the end of the partition, or the log start if there are fewer records.
    /// Control records and records of aborted transactions do not count.
    FromEnd(u64),
}

impl OffsetSpec {
    fn to_pb(self) -> pb::offset_query::At {
        match self {
            Self::Start => pb::offset_query::At::Start(pb::offset_query::Start {}),
            Self::End => pb::offset_query::At::End(pb::offset_query::End {}),
            Self::Timestamp(millis) => pb::offset_query::At::Timestamp(millis),
            Self::FromEnd(records) => pb::offset_query::At::RecordsFromEnd(records),
        }
    }
}

/// Result of looking up an offset in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OffsetInfo {
    /// Topic of the query.
    pub topic: String,
    /// Number of the partition in which the offset was looked up.
    pub partition: i32,
    /// The offset that was found.
    pub offset: i64,
    /// Timestamp of the found record, in milliseconds since 1970; `None` if the lookup was not by timestamp.
    pub timestamp: Option<i64>,
    /// First readable offset of the partition.
    pub log_start: i64,
    /// The offset after the last readable record of the partition.
    pub high_watermark: i64,
    /// First offset of the oldest open transaction, or the high watermark if no transaction is open. Consumers with
    /// `read_committed` read up to this offset.
    pub last_stable_offset: i64,
    /// Number of records that the partition stores, including those of aborted transactions, without control records.
    pub records: u64,
    /// Changes whenever the partition erases records; `None` if the broker is too old to tell.
    #[doc(hidden)]
    #[serde(skip)]
    pub erasures_version: Option<u64>,
}

impl OffsetInfo {
    /// Returns false if the partition is known to have no erased key. It is no part of this crate's interface.
    #[doc(hidden)]
    pub fn may_have_erasures(&self) -> bool {
        self.erasures_version != Some(0)
    }
}

pub(crate) fn known_partition(topic: &TopicInfo, partition: i32) -> Result<()> {
    let count = topic.partition_count();
    if (0..count).contains(&partition) {
        return Ok(());
    }
    let message = format!("there is no partition {partition}: {} has 0 to {}", topic.name, count - 1);
    Err(Error::new(ErrorCode::UnknownPartition, message).at(&topic.name, partition))
}

/// Looks up offsets at the partitions' leaders. Repeats queries if a leader changed or is not ready, until the request
/// timeout. If `linearizable` is true, each leader first confirms its leadership with a majority.
pub(crate) async fn list_offsets(
    cluster: &Arc<Cluster>,
    queries: &[(&str, i32, OffsetSpec)],
    linearizable: bool,
) -> Result<Vec<OffsetInfo>> {
    let queries: Vec<_> = queries.iter().map(|(topic, partition, at)| (*topic, *partition, at.to_pb())).collect();
    query_offsets(cluster, &queries, linearizable).await
}

/// Like `list_offsets`, but for a consumer with this `isolation` level: [`OffsetSpec::FromEnd`] counts only the records
/// that are visible at that level.
pub(crate) async fn list_offsets_for(
    isolation: pb::IsolationLevel,
    cluster: &Arc<Cluster>,
    queries: &[(&str, i32, OffsetSpec)],
    linearizable: bool,
) -> Result<Vec<OffsetInfo>> {
    let queries: Vec<_> = queries.iter().map(|(topic, partition, at)| (*topic, *partition, at.to_pb())).collect();
    let call = pb::ListOffsetsRequest { linearizable, isolation: isolation.into(), ..Default::default() };
    look_up(cluster, &queries, call).await
}

/// Maximum number of queries in one call, well below the broker's limit (`limits.queries_per_request`, 10 000 by
/// default).
const QUERIES_PER_CALL: usize = 1_000;

/// Looks up offsets at the partitions' leaders. Takes raw protocol queries, including kinds that `OffsetSpec` cannot
/// express.
pub(crate) async fn query_offsets(
    cluster: &Arc<Cluster>,
    queries: &[(&str, i32, pb::offset_query::At)],
    linearizable: bool,
) -> Result<Vec<OffsetInfo>> {
    look_up(cluster, queries, pb::ListOffsetsRequest { linearizable, ..Default::default() }).await
}

/// Like [`query_offsets`], but each count of records comes with the timestamp of the first counted batch.
pub(crate) async fn query_with_timestamps(
    cluster: &Arc<Cluster>,
    queries: &[(&str, i32, pb::offset_query::At)],
) -> Result<Vec<OffsetInfo>> {
    look_up(cluster, queries, pb::ListOffsetsRequest { with_first_timestamps: true, ..Default::default() }).await
}

/// Like [`list_offsets`], but a query by time also finds the records that arrived since then. Retention counts their
/// age in that way.
pub(crate) async fn list_offsets_by_arrival(
    cluster: &Arc<Cluster>,
    queries: &[(&str, i32, OffsetSpec)],
) -> Result<Vec<OffsetInfo>> {
    let queries: Vec<_> = queries.iter().map(|(topic, partition, at)| (*topic, *partition, at.to_pb())).collect();
    look_up(cluster, &queries, pb::ListOffsetsRequest { by_arrival: true, ..Default::default() }).await
}

/// Looks up the offsets for `queries` at the partitions' leaders, with retries. Each `ListOffsets` request is a copy of
/// `call` with the queries filled in.
#[inline(never)]
fn look_up<'a>(
    cluster: &'a Arc<Cluster>,
    queries: &'a [(&'a str, i32, pb::offset_query::At)],
    call: pb::ListOffsetsRequest,
) -> BoxFuture<'a, Result<Vec<OffsetInfo>>> {
    Box::pin(async move {
        let deadline = tokio::time::Instant::now() + cluster.request_timeout();
        let mut found: Vec<Option<OffsetInfo>> = vec![None; queries.len()];
        let mut backoff = Backoff::default();
        // Topics that a broker did not know. Either they were deleted, or the broker's metadata is old.
        let mut doubted: HashSet<&str> = HashSet::new();
        loop {
            let mut by_leader: BTreeMap<Option<i32>, Vec<usize>> = BTreeMap::new();
            for (number, (name, partition, _)) in
                queries.iter().enumerate().filter(|(number, _)| found[*number].is_none())
            {
                let topic = match doubted.remove(name) {
                    true => cluster.ask_for_topic(name).await?,
                    false => cluster.topic(name).await?,
                };
                known_partition(&topic, *partition)?;
                by_leader.entry(cluster.snapshot().leader(name, *partition)).or_default().push(number);
            }
            let mut retriable = None;
            let mut calls: Vec<(Option<i32>, Vec<usize>)> = Vec::new();
            for (leader, numbers) in by_leader {
                calls.extend(numbers.chunks(QUERIES_PER_CALL).map(|numbers| (leader, numbers.to_vec())));
            }
            for (leader, numbers) in calls {
                let address = leader.and_then(|leader| cluster.snapshot().address(leader).cloned());
                if let Some(address) = &address {
                    cluster.check_reachable(address).await?;
                }
                let mut request = call.clone();
                for &number in &numbers {
                    let (name, partition, at) = queries[number];
                    let topic_id = cluster.topic(name).await?.id.clone();
                    request.queries.push(pb::OffsetQuery { topic_id, partition, at: Some(at) });
                }
                let response = cluster.call(address.as_ref(), &request).await?;
                if response.answers.len() != numbers.len() {
                    return Err(Error::new(
                        ErrorCode::Internal,
                        "the broker returned a wrong number of offsets; report this",
                    ));
                }
                for (number, answer) in numbers.into_iter().zip(response.answers) {
                    let (name, partition, _) = queries[number];
                    if let Some(detail) = &answer.error {
                        let error = Error::from_detail(detail).at(name, partition);
                        if error.is_not_found() {
                            // The next round checks this. Until then the topic stays in the cache, because other
                            // producers and consumers of this client use the same metadata.
                            doubted.insert(name);
                        } else if !error.is_retriable() {
                            return Err(error);
                        }
                        cluster.refused(name, partition, &error);
                        retriable = Some(error);
                        continue;
                    }
                    found[number] = Some(OffsetInfo {
                        topic: name.to_owned(),
                        partition,
                        offset: answer.offset,
                        timestamp: (answer.timestamp >= 0).then_some(answer.timestamp),
                        log_start: answer.log_start,
                        high_watermark: answer.high_watermark,
                        last_stable_offset: answer.last_stable_offset,
                        records: answer.records,
                        erasures_version: answer.erasures_version,
                    });
                }
            }
            let Some(error) = retriable else { return Ok(found.into_iter().flatten().collect()) };
            let wait = jittered(backoff.failed(REQUEST_DELAYS));
            if tokio::time::Instant::now() + wait >= deadline {
                return Err(error);
            }
            tokio::time::sleep(wait).await;
        }
    })
}

/// Checks that each position lies between its partition's log start and high watermark. Called before the positions are
/// committed: a consumer group whose offset is beyond the log's end would skip the records written next.
///
/// # Errors
/// `OFFSET_OUT_OF_RANGE` for the first position outside its log; errors of
/// [`Admin::list_offsets_linearizable`](crate::Admin::list_offsets_linearizable).
pub(crate) async fn check_range(cluster: &Arc<Cluster>, positions: &[Position]) -> Result<()> {
    let queries: Vec<_> =
        positions.iter().map(|position| (&*position.topic, position.partition, OffsetSpec::Start)).collect();
    if queries.is_empty() {
        return Ok(());
    }
    let found = list_offsets(cluster, &queries, true).await?;
    for (position, info) in positions.iter().zip(found) {
        if !(info.log_start..=info.high_watermark).contains(&position.offset) {
            let (offset, first, end) = (position.offset, info.log_start, info.high_watermark);
            let message =
                format!("there is no offset {offset}: the partition has {first} to {end}; choose one of these");
            return Err(Error::new(ErrorCode::OffsetOutOfRange, message).at(&position.topic, position.partition));
        }
    }
    Ok(())
}
