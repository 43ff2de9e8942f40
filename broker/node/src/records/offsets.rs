//! Looks up offsets of a partition: its start and end, or an offset by timestamp, by leader epoch, or by counting
//! records back from the end.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::metadata::table::METADATA_PARTITION;
use flowstone_protocol::{Error, LeaderEpoch, Offset, Timestamp, TopicPartition};
use flowstone_replication::{FoundOffset, OffsetQuery, Reply};
use tokio::sync::oneshot;

use super::leader_epoch::{Refusal, check};
use super::lookup::find_offset;
use crate::access::{Caller, Operation};
use crate::node::Node;
use crate::partitions::open::{LocalReplica, OpenPartition};
use crate::routing::find;

/// Maximum number of queries of one request that run at the same time. They may read from the disk, which other calls
/// need, too.
pub const QUERIES_AT_ONCE: usize = 32;
/// The same for a request that asks only for starts and ends. Its confirmations of leadership then share their messages.
pub const ENDS_AT_ONCE: usize = 512;
/// Maximum time that a long-polling request waits for an end offset to change. After that, the request returns the
/// unchanged end offsets.
const NEWS_MAX: Duration = Duration::from_secs(300);
/// Interval at which a waiting (long-poll) offset request checks whether its partitions have new end offsets.
const NEWS_EVERY: Duration = Duration::from_secs(2);

/// Result of an [`OffsetQuery`]: the offset found, and the start and end of its partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Located {
    pub(crate) offset: Offset,
    /// Timestamp of the record at `offset`, if the query was by time and found a record; otherwise [`Timestamp::NONE`].
    pub(crate) timestamp: Timestamp,
    /// For [`OffsetQuery::RecordsFrom`], the number of records from `offset` to the end of the partition. For other
    /// queries, the number of records in the whole partition.
    pub(crate) records: u64,
    pub(crate) log_start: Offset,
    pub(crate) high_watermark: Offset,
    pub(crate) last_stable_offset: Offset,
}

/// Returns this broker's replica of `tp`, if the caller may look up offsets in it.
///
/// # Errors
/// The errors of [`find`].
pub(crate) fn partition(node: &Node, caller: &Caller, tp: TopicPartition) -> Result<Arc<OpenPartition>, Error> {
    // A lookup in the metadata log reveals something about its records, which clients may not read.
    let operation = if tp.topic == METADATA_PARTITION.topic { Operation::Read } else { Operation::Describe };
    find(node, caller, operation, tp)
}

/// Looks up an offset in a partition. If the query is by time and no record has that timestamp or a later one, returns
/// the high watermark: reading from there returns the next record that is written.
///
/// If `is_linearizable` is set, the leader first confirms its leadership with a majority. The answer then includes
/// everything that was acknowledged before this call.
pub(crate) async fn look_up(
    node: &Node,
    partition: &OpenPartition,
    query: OffsetQuery,
    is_linearizable: bool,
) -> Result<Located, Error> {
    if is_linearizable {
        confirm_leadership(node, partition).await?;
    }
    let found = find_offset(node, partition, query).await?;
    // Read after the lookup, so that the partition's start and end are at least as new as the offset.
    let status = partition.replica.status();
    let (offset, timestamp) =
        found.map_or((status.high_watermark, Timestamp::NONE), |found| (found.offset, found.timestamp));
    Ok(Located {
        offset,
        timestamp,
        records: found.and_then(|found| found.records).unwrap_or(status.records),
        log_start: status.log_start,
        high_watermark: status.high_watermark,
        last_stable_offset: status.last_stable_offset,
    })
}

/// Looks up the offset in partition `tp` that `query` asks for, such as the end of the log or the offset of a
/// timestamp. Returns `None` if there is no such offset.
///
/// First checks that this broker is the leader, and that `leader_epoch`, if given, is the current epoch. Without a
/// `query`, only these checks are made.
///
/// If `committed` is true, the lookup treats the last stable offset as the end of the log, as `read_committed`
/// requires.
///
/// Before it looks up the end offset of the log or of a leader epoch, the broker confirms its leadership with a
/// majority. Such a lookup is thus linearizable: its result never decreases because of an election.
pub async fn look_up_at_leader(
    node: &Node,
    caller: &Caller,
    tp: TopicPartition,
    leader_epoch: Option<LeaderEpoch>,
    query: Option<OffsetQuery>,
    committed: bool,
) -> Result<Option<FoundOffset>, Refusal> {
    let partition = partition(node, caller, tp)?;
    check(&partition.replica.status(), leader_epoch, false)?;
    let Some(query) = query else { return Ok(None) };
    if matches!(query, OffsetQuery::End | OffsetQuery::EpochEnd(_)) {
        confirm_leadership(node, &partition).await?;
    }
    let found = find_offset(node, &partition, query).await?;
    if !committed {
        return Ok(found);
    }
    // A replica that was reopened meanwhile may publish an older last stable offset.
    let status = partition.replica.status();
    check(&status, leader_epoch, false)?;
    let end = status.last_stable_offset;
    Ok(match query {
        OffsetQuery::End => found.map(|found| FoundOffset { offset: end, ..found }),
        OffsetQuery::Timestamp(_) | OffsetQuery::MaxTimestamp => found.filter(|found| found.offset < end),
        _ => found,
    })
}

/// Waits until a majority has confirmed that this broker still leads the partition.
pub async fn confirm_leadership(node: &Node, partition: &OpenPartition) -> Result<(), Error> {
    if partition.replica.leader_offsets().is_some_and(|offsets| offsets.is_only_voter) {
        return Ok(());
    }
    let (sender, receiver) = oneshot::channel();
    partition.replica.read_index(Reply::from(sender));
    let answer = receiver.await.map_err(|_| Error::shutting_down()).and_then(|answer| answer);
    answer.map(drop).map_err(|error| node.explain(error, partition))
}

/// Waits up to five minutes for any partition's high watermark to differ from its value in `known`. Returns all high
/// watermarks in the order of `known`, with `None` where this broker is not the leader.
///
/// # Errors
/// `SHUTTING_DOWN` if the broker shuts down.
pub(crate) async fn ends_once_new(
    node: &Node,
    known: &[(TopicPartition, Option<Offset>)],
) -> Result<Vec<Option<Offset>>, Error> {
    let end_of = |tp: TopicPartition| {
        let Some(LocalReplica::Open(partition)) = node.replicas.get(tp) else { return None };
        let status = partition.replica.status();
        status.is_ready().then_some(status.high_watermark)
    };
    let mut drained = node.drained();
    let until = Instant::now() + NEWS_MAX;
    while Instant::now() < until && known.iter().all(|(tp, end)| end_of(*tp) == *end) {
        tokio::select! {
            () = tokio::time::sleep(NEWS_EVERY) => {}
            () = &mut drained => return Err(Error::shutting_down()),
        }
    }
    Ok(known.iter().map(|(tp, _)| end_of(*tp)).collect())
}
