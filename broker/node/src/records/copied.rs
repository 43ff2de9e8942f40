//! Writes the batches that a copier sends to a mirror, and changes who may append to a partition.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use flowstone_coordination::metadata::commands::copy_target;
use flowstone_parcels::Reason;
use flowstone_protocol::batch::{CopyLimits, split_batches, split_copied, validate_copied};
use flowstone_protocol::rewrite::with_narrow_zstd_window;
use flowstone_protocol::{
    BatchError, BatchHeader, Compression, Error, ErrorCode, LeaderEpoch, Offset, Writers, WritersState, pb,
};
use flowstone_replication::{Copied, Reply, WritersAnswer};
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use super::batch_rules::check_aside;
use super::write::REQUEST_BYTES_MIN;
use crate::access::{Caller, Operation, Resource};
use crate::admin::lost_ranges::store_copied;
use crate::metrics::Api;
use crate::node::Node;
use crate::partitions::open::OpenPartition;
use crate::routing::{find, parse_tp};

/// Buffer space that each batch takes besides its bytes. A request may have thousands of tiny batches.
const BATCH_OVERHEAD_BYTES: usize = 256;

/// Result of a request that its partition has received. It is ready when the batches are committed or refused.
pub type Answered = BoxFuture<'static, pb::AppendCopiedResult>;

/// Checks a copier's request, waits for buffer space, and passes the batches to their partition. To keep the order of
/// a partition's requests, await the outer future before the next call.
#[allow(clippy::async_yields_async, reason = "the caller awaits many results at once")]
pub fn append_copied<'a>(
    node: &'a Arc<Node>,
    caller: &'a Caller,
    request: pb::AppendCopiedRequest,
) -> BoxFuture<'a, Answered> {
    Box::pin(async move {
        let (request_id, expected, received) = (request.request_id, request.expected_offset, Instant::now());
        let only_asks = expected < 0 && request.batches.is_empty();
        let (answer, node) = (submit(node, caller, request).await, Arc::clone(node));
        Box::pin(async move {
            let log_start = answer.as_ref().ok().map(|(_, log_start)| log_start.get());
            let answer = async { answer?.0.await.map_err(|_| Error::shutting_down())? }.await;
            let mut result =
                pb::AppendCopiedResult { request_id, end_offset: -1, source_epoch: -1, ..Default::default() };
            let error = match answer {
                Ok(WritersAnswer { is_appended, state, end }) => {
                    result.end_offset = end.get();
                    result.source_epoch = state.source_epoch.get();
                    result.skipped_offsets = state.skipped_offsets;
                    result.log_start = log_start;
                    result.remembers_losses = true;
                    (!is_appended && !only_asks).then(|| unexpected_offset(expected, end, state.source_epoch))
                }
                Err(error) => Some(error),
            };
            node.metrics.answered(Api::Produce, received, error.as_ref());
            pb::AppendCopiedResult { error: error.map(|error| error.to_detail()), ..result }
        }) as Answered
    })
}

/// Changes who may append to a partition that this broker leads. Returns once its log has committed `version` or a
/// higher one, with the state that the log then has. With a `source_end`, a promotion stores the log's end, and skips
/// the offsets up to that one.
///
/// # Errors
/// Retriable errors if this broker does not lead the partition.
pub async fn set_writers(
    partition: &OpenPartition,
    writers: Writers,
    version: u64,
    source_end: Option<Offset>,
) -> Result<WritersState, Error> {
    let (sender, receiver) = oneshot::channel();
    if let Some(source_end) = source_end {
        partition.replica.set_writers_with_end(writers, version, source_end, Reply::from(sender));
    } else {
        partition.replica.set_writers(writers, version, Reply::from(sender));
    }
    receiver.await.map_err(|_| Error::shutting_down())?.map(|answer| answer.state)
}

/// Passes the request to its partition. Returns the receiver of the answer, and the partition's log start.
async fn submit(
    node: &Arc<Node>,
    caller: &Caller,
    mut request: pb::AppendCopiedRequest,
) -> Result<(oneshot::Receiver<Result<WritersAnswer, Error>>, Offset), Error> {
    let partition = find(node, caller, Operation::Write, parse_tp(&request.topic_id, request.partition)?)?;
    let (expected_offset, bytes) = (Offset::new(request.expected_offset), request.batches.len());
    let checked = async {
        caller.check(Operation::Alter, Resource::Topic(&partition.topic))?;
        // The log decides. The metadata only refuses earlier, and knows the mirror's name.
        node.table.with(|table| copy_target(table, partition.tp).map(drop))?;
        if bytes > 0 {
            node.disk_space.check()?;
        }
        let batches = check(node, request.batches.clone(), expected_offset).await?;
        if request.skipped_to > 0 || !request.lost.is_empty() {
            let end = batches.last().map_or(expected_offset, |(header, _)| header.next_offset());
            request.skipped_to = request.skipped_to.min(end.get());
            Box::pin(store_copied(node, &partition, &request)).await?;
        }
        Ok::<_, Error>(batches)
    };
    let batches = checked.await.map_err(|error| node.explain(error, &partition))?;
    let records = batches.iter().map(|(header, _)| header.data_records()).sum();
    let permit = partition.replica.reserve((bytes + batches.len() * BATCH_OVERHEAD_BYTES).max(REQUEST_BYTES_MIN)).await;
    let copied = Copied {
        expected_offset,
        previous_epoch: LeaderEpoch::new(request.previous_epoch),
        skipped_to: Offset::new(request.skipped_to),
        source_epoch: LeaderEpoch::new(request.source_epoch),
        batches,
    };
    if bytes > 0 {
        // Looks the counters up now, because the reply runs on the shard's thread, which must not wait for locks.
        node.counters(&partition);
        if partition.config().uses_parcels {
            node.count_direct(partition.tp.topic, Reason::Exempt.name(), bytes);
        }
    }
    let tally = (bytes > 0).then(|| node.tally_writes(caller, &partition));
    let (node, replica, (sender, receiver)) = (Arc::clone(node), partition.replica.clone(), oneshot::channel());
    let reply = Reply::new(move |answer: Result<WritersAnswer, Error>| {
        if bytes > 0 && answer.as_ref().is_ok_and(|answer| answer.is_appended) {
            node.counters(&partition).count_written(bytes, records);
            tally.iter().for_each(|tally| tally.add(bytes));
        }
        // Fails if the stream has ended.
        drop(sender.send(answer.map_err(|error| node.explain(error, &partition))));
    });
    replica.append_copied(copied, permit, reply);
    Ok((receiver, replica.status().log_start))
}

/// Splits and validates a request's batches. Compressed ones are left to another thread.
async fn check(node: &Node, batches: Bytes, first: Offset) -> Result<Vec<(BatchHeader, Bytes)>, Error> {
    let (max_bytes, max_decompressed_bytes) = (node.config.batch_bytes_max(), node.config.limits.decompressed_bytes);
    let limits = CopyLimits { max_bytes, max_decompressed_bytes };
    let is_plain = |header: &BatchHeader| header.attributes.compression() == Ok(Compression::None);
    if split_batches(batches.clone()).flatten().all(|(header, _)| is_plain(&header)) {
        return Ok(split_copied(batches, first, limits)?);
    }
    let check = move || match split_copied(batches.clone(), first, limits) {
        Err(BatchError::Compression(_)) => split_copied(narrowed(batches, max_decompressed_bytes)?, first, limits),
        split => split,
    };
    Ok(check_aside(node, check).await??)
}

/// Compresses those zstd batches again whose window is larger than readers must support, as for a producer. Kafka
/// stores such batches, so a mirror of it could otherwise never pass them.
fn narrowed(batches: Bytes, max_decompressed: usize) -> Result<Bytes, BatchError> {
    let mut all = Vec::with_capacity(batches.len());
    for batch in split_batches(batches) {
        let (header, mut batch) = batch?;
        if header.attributes.compression() == Ok(Compression::Zstd)
            && matches!(validate_copied(&batch, max_decompressed), Err(BatchError::Compression(_)))
        {
            batch = with_narrow_zstd_window(&batch, max_decompressed)?;
        }
        all.extend_from_slice(&batch);
    }
    Ok(all.into())
}

fn unexpected_offset(expected: i64, end: Offset, source_epoch: LeaderEpoch) -> Error {
    let what = format!(
        "the partition ends at offset {end} with source epoch {source_epoch}, which the batches for offset {expected} \
         do not continue; copy from there"
    );
    Error::new(ErrorCode::UnexpectedOffset, what)
}
