//! The calls `EraseKey`, `DescribeErasure` and `ListErasures`.
//!
//! An erasure is two entries: an ordinary tombstone, which tells consumers and mirrors, and then the entry that erases
//! all up to there. If only the first is committed, the key is merely deleted, and the caller repeats the call.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::clock::now;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::records::conditional::count_append;
use flowstone_broker_node::records::offsets::confirm_leadership;
use flowstone_broker_node::records::write::REQUEST_BYTES_MIN;
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_coordination::config::topic::TimestampPolicy;
use flowstone_coordination::metadata::upgrade::check_level;
use flowstone_protocol::murmur2::murmur2;
use flowstone_protocol::{
    BatchHeader, Compression, Error, ErrorCode, Offset, RecordBatchBuilder, Writers, pb, rewrite,
};
use flowstone_replication::{Acks, BatchKeys, Erased, Produce, Reply};
use flowstone_storage::data_dir::SET_ASIDE_NAME;
use flowstone_storage::{ErasureChange, Erasures, KeyHash, feature_level};
use futures::future::{BoxFuture, join_all};
use tokio::sync::oneshot;

use crate::Keys;

/// Time for which a description waits for a replica.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// Begins to erase a key from one partition.
#[inline(never)]
pub fn erase<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::EraseKeyRequest,
) -> BoxFuture<'a, Result<pb::EraseKeyResponse, Error>> {
    Box::pin(async move {
        let partition = find(&keys.node, caller, Operation::Delete, parse_tp(&request.topic_id, request.partition)?)?;
        let erased = begin(keys, caller, &partition, &request).await;
        erased.map_err(|error| {
            let mut explained = keys.node.explain(error.clone(), &partition);
            // The usual text for a mirror would only say where to write.
            if explained.code == ErrorCode::TopicReadOnly {
                explained.message = error.message;
            }
            explained
        })
    })
}

async fn begin(
    keys: &Keys,
    caller: &Caller,
    partition: &Arc<OpenPartition>,
    request: &pb::EraseKeyRequest,
) -> Result<pb::EraseKeyResponse, Error> {
    let (replica, key) = (&partition.replica, KeyHash::of(&request.key));
    let indexed = keys.index_of(partition).await?;
    keys.node.table.with(|table| check_level(table, feature_level::ERASURE, "erasing"))?;
    let remains = indexed.index.remains(&request.key).await?;
    // Version 0 changes nothing.
    let writers = answer(|reply| replica.set_writers(Writers::Clients, 0, reply)).await?.state.writers;
    let erasures = replica.erasures();
    let running = erasures.of(key).filter(|erasure| erasure.tombstone_until.is_some());
    check(writers, remains.has_records && remains.tombstone.is_none(), &erasures, key, replica.status().log_start)?;
    let had_records = remains.has_records;
    if request.validate_only {
        return Ok(pb::EraseKeyResponse { had_records, end: 0 });
    }
    // The audit log must not keep the key.
    let detail = format!("EraseKeyRequest {{ partition: {} }}", request.partition);
    caller.check_change(Operation::Delete, Resource::Topic(&partition.topic), &format_args!("{detail}"))?;
    let tombstone = match writers {
        Writers::Copier => remains.tombstone.or(running.map(|erasure| erasure.end.plus(-1))),
        // Without a new tombstone, the earlier one would go before its time.
        _ if had_records || running.is_some() => Some(append_tombstone(keys, partition, &request.key).await?),
        // Aborted, trimmed or superseded records may still be on a disk.
        _ => None,
    };
    let tombstone_until = tombstone.map(|_| now().after(partition.config().tombstones_kept));
    let end = tombstone.map_or(remains.end, Offset::next);
    replica.change_erasures(ErasureChange::Begin { key, end, tombstone_until }).await?;
    Ok(pb::EraseKeyResponse { had_records, end: end.get() })
}

/// Refuses an erasure that the partition cannot take. `lacks_tombstone` says that the key has records, but no tombstone.
fn check(
    writers: Writers,
    lacks_tombstone: bool,
    erasures: &Erasures,
    key: KeyHash,
    log_start: Offset,
) -> Result<(), Error> {
    let read_only = |why: &str| Err(Error::new(ErrorCode::TopicReadOnly, why));
    match writers {
        Writers::Nobody => read_only("the topic is frozen; erase the key after `flowstone topic unfreeze`"),
        // The copier stops for good if the source has a record that the mirror lacks, and no later one of that key.
        Writers::Copier if lacks_tombstone => read_only(
            "the topic is a mirror, and has no tombstone of this key; erase the key at the source, wait until the \
             mirror has caught up, and then erase it here",
        ),
        _ if erasures.has_room_for(key, log_start) => Ok(()),
        _ => {
            let message = format!(
                "the partition has erased {} keys, which is its limit; copy the topic into a new one with more \
                 partitions",
                Erasures::KEYS_MAX
            );
            Err(Error::new(ErrorCode::InvalidRequest, message))
        }
    }
}

/// Appends a tombstone, and returns its offset. The key's place is not checked: misplaced records are erased too.
async fn append_tombstone(keys: &Keys, partition: &OpenPartition, key: &[u8]) -> Result<Offset, Error> {
    let (mut builder, now) = (RecordBatchBuilder::new(Compression::None), now());
    builder.append(now, Some(key), None, [])?;
    let mut batch = builder.build();
    if partition.config().timestamps == TimestampPolicy::LogAppendTime {
        batch = rewrite::with_log_append_time(&batch, now)?;
    }
    let header = BatchHeader::parse(&batch)?;
    let permit = partition.replica.reserve(batch.len().max(REQUEST_BYTES_MIN)).await;
    let hashes = Some(Box::new(BatchKeys { hashes: vec![murmur2(key)], unchanged_from: None }));
    let produce = |reply| Produce {
        batch,
        header,
        number: None,
        keys: hashes,
        passes_holds: true,
        acks: Acks::Quorum,
        permit,
        reply,
    };
    let produced = answer(|reply| partition.replica.append(produce(reply))).await?;
    count_append(&keys.node, partition, &header);
    Ok(produced.base_offset)
}

async fn answer<T>(send: impl FnOnce(Reply<Result<T, Error>>)) -> Result<T, Error> {
    let (sender, answer) = oneshot::channel();
    send(Reply::from(sender));
    answer.await.map_err(|_| Error::shutting_down())?
}

/// Returns how far this broker's replicas of a topic have erased a key. The topic need not have its index any more.
#[inline(never)]
pub fn describe<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::DescribeErasureRequest,
) -> BoxFuture<'a, Result<pb::DescribeErasureResponse, Error>> {
    Box::pin(async move {
        let (id, key) = (parse_tp(&request.topic_id, 0)?.topic, KeyHash::of(&request.key));
        let topic = keys.topic(id).await?;
        caller.check(Operation::Delete, Resource::Topic(&topic.name))?;
        let data_dir = keys.node.config.node.data_dir.clone();
        let set_aside = tokio::task::spawn_blocking(move || names_in(&data_dir.join(SET_ASIDE_NAME)));
        let set_aside = set_aside.await.map_err(|_| Error::shutting_down())?.map_err(|error| {
            Error::new(ErrorCode::StorageFailed, format!("cannot read the folder `{SET_ASIDE_NAME}`: {error}"))
        })?;
        let open = keys.node.replicas.open().into_iter().filter(|partition| partition.tp.topic == id);
        let set_aside = &set_aside;
        let replicas = open.map(|partition| async move {
            let silent = |_| Err(Error::new(ErrorCode::TimedOut, "the replica does not answer"));
            let erased = tokio::time::timeout(ANSWER_WITHIN, partition.replica.erased()).await.unwrap_or_else(silent);
            let status = erased.map(|erased| status(keys, &partition, &erased, key, set_aside));
            let status =
                status.unwrap_or_else(|error| pb::ErasureStatus { problem: error.message, ..Default::default() });
            pb::ErasureStatus { partition: partition.tp.partition.get(), ..status }
        });
        Ok(pb::DescribeErasureResponse { replicas: join_all(replicas).await })
    })
}

/// Lists the erasures of a partition that this broker leads.
#[inline(never)]
pub fn list<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::ListErasuresRequest,
) -> BoxFuture<'a, Result<pb::ListErasuresResponse, Error>> {
    Box::pin(async move {
        let partition = find(&keys.node, caller, Operation::Describe, parse_tp(&request.topic_id, request.partition)?)?;
        confirm_leadership(&keys.node, &partition).await?;
        let erasures = partition.replica.erasures();
        // A mark confirms a guessed key. A reader learns the same from that key's history.
        if !erasures.is_empty() {
            caller.check(Operation::Read, Resource::Topic(&partition.topic))?;
        }
        let listed = erasures.all().iter().map(|erasure| pb::ListedErasure {
            key_mark: u128::from_le_bytes(erasure.key.0) as u32,
            end: erasure.end.get(),
        });
        Ok(pb::ListErasuresResponse { erasures: listed.collect() })
    })
}

fn names_in(folder: &std::path::Path) -> io::Result<Vec<String>> {
    match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

fn status(
    keys: &Keys,
    partition: &OpenPartition,
    erased: &Erased,
    key: KeyHash,
    set_aside: &[String],
) -> pb::ErasureStatus {
    let (tp, Erased { erasures, disk_to, is_archived }) = (partition.tp, erased);
    let Some(erasure) = erasures.of(key) else { return pb::ErasureStatus { is_known: true, ..Default::default() } };
    let prefix = format!("{}-{}-", tp.topic, tp.partition);
    let folder = set_aside.iter().find(|name| name.starts_with(&prefix));
    let archive_to = is_archived.then(|| erasures.archived_to());
    let has_done = |index| *disk_to >= index && folder.is_none() && archive_to.is_none_or(|to| to >= index);
    let is_index_done = match keys.indexed(tp) {
        Some(indexed) => indexed.index.erased_to() >= erasure.index,
        None => !keys.has_index(tp.topic),
    };
    let has_done_pass = *disk_to >= erasure.index;
    let delete = |name| format!("the folder {SET_ASIDE_NAME}/{name} may have the records; delete it");
    let obstacle = || if has_done_pass { None } else { obstacle(keys, partition, erasure.end) };
    pb::ErasureStatus {
        partition: tp.partition.get(),
        is_known: true,
        end: Some(erasure.end.get()),
        is_disk_done: has_done_pass && folder.is_none(),
        is_index_done,
        is_archive_done: archive_to.map(|to| to >= erasure.index),
        tombstone_until: erasure.tombstone_until.map(|until| until.get()),
        is_tombstone_gone: erasure.tombstone_until.is_none() && has_done(erasure.last_index),
        problem: folder.map(delete).or_else(obstacle).unwrap_or_default(),
    }
}

/// Returns what keeps a replica from beginning the pass that erases records below `end`.
fn obstacle(keys: &Keys, partition: &OpenPartition, end: Offset) -> Option<String> {
    if keys.node.config.limits.compaction_bytes_per_second == 0 {
        return Some("nothing is erased while `limits.compaction_bytes_per_second` is 0".to_owned());
    }
    let status = partition.replica.status();
    let open = status.last_stable_offset;
    (open < end.min(status.high_watermark)).then(|| format!("the transaction at offset {} is still open", open.get()))
}
