//! Looks up an offset in a whole partition: first in the replica's files, then in the archive.
//!
//! In this order, a segment that is offloaded between the two steps is searched twice, and none is missed.

use flowstone_protocol::{Error, ErrorCode, Offset, Timestamp};
use flowstone_replication::{ArchiveState, FoundOffset, OffsetQuery, Reply};
use flowstone_storage::Settled;
use tokio::sync::oneshot;

use super::archived::{Search, Wanted, no_archive};
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Looks up an offset in a partition that this broker leads. Returns `None` if no offset matches `query`.
pub(super) async fn find_offset(
    node: &Node,
    partition: &OpenPartition,
    query: OffsetQuery,
) -> Result<Option<FoundOffset>, Error> {
    use OffsetQuery::{ArchivedEnd, MaxTimestamp, RecordsFromEnd, UncommittedFromEnd};
    let found = match ask_replica(partition, query).await {
        Ok(local) if partition.replica.status().archive.is_some() => match query {
            // As in Kafka, all of an archived topic waits for upload until there is an object.
            ArchivedEnd if local.is_none() => ask_replica(partition, OffsetQuery::Start).await,
            // Boxed, so that the futures of all other queries stay small.
            OffsetQuery::Timestamp(_) | MaxTimestamp | RecordsFromEnd(1..) | UncommittedFromEnd(1..) => {
                match Box::pin(with_offloaded(node, partition, query, local)).await {
                    // Compaction may have replaced the object during the search.
                    Err(error) if error.code == ErrorCode::CorruptLog => {
                        Box::pin(with_offloaded(node, partition, query, local)).await
                    }
                    found => found,
                }
            }
            _ => Ok(local),
        },
        local => local,
    };
    found.map_err(|error| node.explain(error, partition))
}

/// Looks up an offset in the replica's files. Asks its shard only if the published offsets do not have the answer.
async fn ask_replica(partition: &OpenPartition, query: OffsetQuery) -> Result<Option<FoundOffset>, Error> {
    if let Some(found) = partition.replica.leader_offsets().and_then(|offsets| offsets.find(query)) {
        return Ok(Some(found));
    }
    let (sender, receiver) = oneshot::channel();
    partition.replica.list_offset(query, Reply::from(sender));
    receiver.await.map_err(|_| Error::shutting_down())?
}

/// Returns the offloaded record that answers `query`, or else `local`, the answer from the replica's files.
async fn with_offloaded(
    node: &Node,
    partition: &OpenPartition,
    query: OffsetQuery,
    local: Option<FoundOffset>,
) -> Result<Option<FoundOffset>, Error> {
    let state = partition.replica.archive_state().await?;
    if state.local_start <= state.log_start {
        return Ok(local);
    }
    let wanted = match query {
        OffsetQuery::Timestamp(timestamp) => Wanted::Timestamp(timestamp),
        OffsetQuery::RecordsFromEnd(records) | OffsetQuery::UncommittedFromEnd(records) => {
            let committed = matches!(query, OffsetQuery::RecordsFromEnd(_));
            let records = records.saturating_sub(count_from(partition, state.local_start, committed).await?);
            if records == 0 {
                return Ok(local);
            }
            Wanted::FromEnd { records, settled: if committed { aborts(partition, &state).await? } else { None } }
        }
        _ => Wanted::MaxTimestamp { at_least: local.map_or(Timestamp::new(0), |local| local.timestamp) },
    };
    let search = Search { catalog: state.catalog, offsets: state.log_start..state.local_start, wanted };
    let found = node.archived_reads.get().ok_or_else(no_archive)?.find(search).await?;
    let found = found.map(|record| FoundOffset {
        offset: record.offset,
        timestamp: record.timestamp,
        leader_epoch: record.epoch,
        records: None,
        bytes: None,
    });
    Ok(found.or(local))
}

/// Counts the records from `offset` on. If `committed` is set, aborted ones do not count.
async fn count_from(partition: &OpenPartition, offset: Offset, committed: bool) -> Result<u64, Error> {
    let query = if committed { OffsetQuery::RecordsFrom(offset) } else { OffsetQuery::UncommittedFrom(offset) };
    Ok(ask_replica(partition, query).await?.and_then(|found| found.records).unwrap_or(0))
}

/// Returns how the partition's transactions have ended; `None` if none was aborted.
async fn aborts(partition: &OpenPartition, state: &ArchiveState) -> Result<Option<Settled>, Error> {
    let settled = partition.replica.settled(state.term).await?;
    Ok((settled != Settled::new(settled.last_stable(), Vec::new())).then_some(settled))
}
