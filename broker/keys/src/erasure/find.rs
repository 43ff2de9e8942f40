//! The call `FindKeys`: reads a partition like a consumer, and counts the records of keys.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::records::offsets::confirm_leadership;
use flowstone_broker_node::records::read::{PartitionReader, ReadFrom, Turns};
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_keys::erasing::Search;
use flowstone_keys::is_quick_to_parse;
use flowstone_protocol::{Error, ErrorCode, Offset, pb};
use flowstone_storage::ReadBytes;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::Keys;

/// Time after which a call answers with what it has found, and lets another search run.
const SEARCH_FOR: Duration = Duration::from_secs(1);
/// Time for which a call waits for other searches. It then answers without progress.
const TURN_WITHIN: Duration = Duration::from_secs(2);
/// Time after which a read counts as failed.
const READ_WITHIN: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 1 << 20;
/// Size up to which a log is read without a turn.
const SMALL_LOG_BYTES: u64 = 64 << 10;

/// Counts the records of keys in a part of one partition.
#[inline(never)]
pub fn find_keys<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::FindKeysRequest,
) -> BoxFuture<'a, Result<pb::FindKeysResponse, Error>> {
    Box::pin(async move {
        let node = &keys.node;
        let partition = find(node, caller, Operation::Delete, parse_tp(&request.topic_id, request.partition)?)?;
        if request.lists_encoded {
            caller.check(Operation::Read, Resource::Topic(&partition.topic))?;
        }
        if request.from < 0 || request.end.is_some_and(|end| end < 0) {
            return Err(Error::new(ErrorCode::InvalidRequest, "`from` or `end` is negative; offsets begin at 0"));
        }
        confirm_leadership(node, &partition).await?;
        let end = partition.replica.status().high_watermark.min(Offset::new(request.end.unwrap_or(i64::MAX)));
        let from = Offset::new(request.from).min(end);
        let (keys, next) = run(keys, &partition, Search::new(request.keys, request.lists_encoded), from..end).await?;
        Ok(pb::FindKeysResponse { keys, next: next.get(), end: end.get() })
    })
}

/// Searches the beginning of `offsets`. Returns the found keys, and the offset at which to go on.
async fn run(
    Keys { node, searches, .. }: &Keys,
    partition: &Arc<OpenPartition>,
    mut search: Search,
    offsets: Range<Offset>,
) -> Result<(Vec<pb::FoundKey>, Offset), Error> {
    // The searches of many small partitions read together, and take a turn only to decompress.
    let status = partition.replica.status();
    let mut turn = None;
    if status.size_bytes > SMALL_LOG_BYTES || status.local_start() > status.log_start {
        let Ok(taken) = timeout(TURN_WITHIN, searches.acquire()).await else { return Ok((Vec::new(), offsets.start)) };
        turn = Some(taken);
    }
    let (until, mut next) = (Instant::now() + SEARCH_FOR, offsets.start);
    while next < offsets.end && !search.is_full() && Instant::now() < until {
        let read = timeout(READ_WITHIN, read(node, partition, next)).await.unwrap_or_else(|_| {
            let why = format!("the disk or the archive has not returned the records at offset {next}; try again");
            Err(node.explain(Error::new(ErrorCode::TimedOut, why), partition))
        });
        let log_start = partition.replica.status().log_start;
        match read {
            _ if next < log_start => next = log_start.min(offsets.end),
            Ok(bytes) => {
                let (offsets, erasures) = (next..bytes.next.min(offsets.end), partition.replica.erasures());
                if is_quick_to_parse(&bytes.chunks) {
                    next = search.count(&bytes.chunks, offsets, &erasures)?;
                    continue;
                }
                if turn.is_none() {
                    let Ok(taken) = timeout(TURN_WITHIN, searches.acquire()).await else { break };
                    turn = Some(taken);
                }
                let count = move || search.count(&bytes.chunks, offsets, &erasures).map(|next| (search, next));
                (search, next) = tokio::task::spawn_blocking(count).await.map_err(|_| Error::shutting_down())??;
            }
            // The caller gets what is found, and the error with its next call.
            Err(_) if next > offsets.start => break,
            Err(error) => return Err(error),
        }
    }
    Ok((search.found(), next))
}

/// Returns verified batches from `offset` on, which is below the high watermark.
async fn read(node: &Node, partition: &Arc<OpenPartition>, offset: Offset) -> Result<ReadBytes, Error> {
    // Such a read might be served from the log start.
    if offset < partition.replica.status().log_start {
        return Err(Error::new(ErrorCode::OffsetOutOfRange, "the records are deleted"));
    }
    let from = ReadFrom { offset, last_epoch: None, any_replica: false, known_high_watermark: None, committed: false };
    let (mut reader, turns) = (PartitionReader::new(Arc::clone(partition), from), Turns::default());
    loop {
        let (sender, arrived) = oneshot::channel();
        reader.start(node, &turns, READ_BYTES, move |read| drop(sender.send(read)));
        let read = arrived.await.map_err(|_| Error::shutting_down())?;
        if let Some(answer) = reader.finish(node, read)?.filter(|answer| answer.bytes.next > offset) {
            return Ok(answer.bytes);
        }
    }
}
