//! The calls `EraseKey` and `EraseKeys`.
//!
//! An erasure is two entries: a tombstone, which tells consumers and mirrors, and then the entry that erases all up to
//! there. If only the first is committed, the key is merely deleted, and the caller repeats the call.

use std::sync::Arc;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::records::conditional::count_append;
use flowstone_broker_node::records::offsets::confirm_leadership;
use flowstone_broker_node::records::write::REQUEST_BYTES_MIN;
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_coordination::config::topic::TimestampPolicy;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_keys::erasing::{Partition, Plan, lacking_tombstone, tombstones};
use flowstone_protocol::murmur2::murmur2;
use flowstone_protocol::{BatchHeader, Error, ErrorCode, Offset, TopicPartition, Writers, pb, rewrite};
use flowstone_replication::{Acks, BatchKeys, Produce, Reply, too_many_erasures};
use flowstone_storage::{ErasedKey, ErasureChange, Finding, KeyHash};
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use crate::Keys;

/// Begins to erase a key from one partition, whose index knows the key's records.
#[inline(never)]
pub fn erase<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::EraseKeyRequest,
) -> BoxFuture<'a, Result<pb::EraseKeyResponse, Error>> {
    Box::pin(async move {
        let partition = find(&keys.node, caller, Operation::Delete, parse_tp(&request.topic_id, request.partition)?)?;
        begin(keys, caller, &partition, &request).await.map_err(|error| explained(&keys.node, &partition, error))
    })
}

/// Begins to erase keys from one partition, which the caller has searched.
#[inline(never)]
pub fn erase_all<'a>(
    keys: &'a Keys,
    caller: &'a Caller,
    request: pb::EraseKeysRequest,
) -> BoxFuture<'a, Result<pb::EraseKeysResponse, Error>> {
    Box::pin(async move {
        let node = &keys.node;
        let partition = find(node, caller, Operation::Delete, parse_tp(&request.topic_id, request.partition)?)?;
        // A deposed leader must not answer that there is nothing to erase.
        confirm_leadership(node, &partition).await?;
        begin_all(node, caller, &partition, &request).await.map_err(|error| explained(node, &partition, error))
    })
}

fn explained(node: &Node, partition: &OpenPartition, error: Error) -> Error {
    let mut explained = node.explain(error.clone(), partition);
    // The usual text for a mirror would only say where to write.
    if explained.code == ErrorCode::TopicReadOnly {
        explained.message = error.message;
    }
    explained
}

async fn begin(
    keys: &Keys,
    caller: &Caller,
    partition: &Arc<OpenPartition>,
    request: &pb::EraseKeyRequest,
) -> Result<pb::EraseKeyResponse, Error> {
    let (indexed, key) = (keys.index_of(partition).await?, KeyHash::of(&request.key));
    let leader = Leader::new(&keys.node, partition).await?;
    let remains = indexed.index.remains(&request.key).await?;
    let (had_records, earlier) = (remains.has_records, partition.replica.erasures().of(key).copied());
    if leader.is_mirror && !leader.is_stopped && had_records && remains.tombstone.is_none() {
        return Err(lacking_tombstone());
    }
    // The index does not count records, and does not know aborted ones.
    let finding = Finding { at: Some(keys.node.clock.stamp()), records: None };
    let own_end = if leader.is_stopped { partition.replica.status().high_watermark } else { remains.end };
    let erased = ErasedKey { key, end: own_end, tombstone_until: None, finding };
    leader.check_limit(&[erased])?;
    if request.validate_only {
        return Ok(pb::EraseKeyResponse { had_records, end: 0 });
    }
    leader.audit(caller, &format!("EraseKeyRequest {{ partition: {} }}", request.partition))?;
    let running = earlier.filter(|erasure| erasure.tombstone_until.is_some());
    let tombstone = match leader.is_mirror {
        true if leader.is_stopped => None,
        true => remains.tombstone.or(running.map(|erasure| erasure.end.plus(-1))),
        // Without a new tombstone, the earlier one would go before its time.
        false if had_records || running.is_some() => leader.append_tombstones(&[&request.key[..]]).await?.pop(),
        // Aborted, trimmed or superseded records may still be on a disk.
        false => None,
    };
    let tombstone_until = tombstone.map(|_| keys.node.clock.stamp().after(partition.config().tombstones_kept));
    let end = tombstone.map_or(own_end, Offset::next);
    leader.commit(vec![ErasedKey { end, tombstone_until, ..erased }]).await?;
    Ok(pb::EraseKeyResponse { had_records, end: end.get() })
}

async fn begin_all(
    node: &Node,
    caller: &Caller,
    partition: &OpenPartition,
    request: &pb::EraseKeysRequest,
) -> Result<pb::EraseKeysResponse, Error> {
    let leader = Leader::new(node, partition).await?;
    let (erased, status) = (partition.replica.erased().await?, partition.replica.status());
    let lost = node.table.with(|table| table.lost(partition.tp));
    let removed_to = lost.iter().map(|range| range.offsets().end).fold(status.log_start, Offset::max);
    let (high_watermark, tombstones_kept) = (status.high_watermark, partition.config().tombstones_kept);
    let Leader { is_mirror, is_stopped, .. } = leader;
    let plan =
        Plan::new(request, Partition { erased, removed_to, high_watermark, is_mirror, is_stopped, tombstones_kept })?;
    let expected = plan.erasures(std::iter::repeat(high_watermark), node.clock.stamp());
    leader.check_limit(&Vec::from_iter(expected.into_iter().flatten()))?;
    let mut erasures = vec![None; request.keys.len()];
    if !request.validate_only {
        let (number, count) = (request.partition, request.keys.iter().filter(|it| it.form_of.is_none()).count());
        leader.audit(caller, &format!("EraseKeysRequest {{ partition: {number}, keys: {count} }}"))?;
        erasures = plan.erasures(leader.append_tombstones(&plan.tombstones()).await?, node.clock.stamp());
        // A key's status stands for its forms, so its erasure must not begin before theirs.
        let mut ordered = Vec::from_iter(request.keys.iter().zip(&erasures));
        ordered.sort_by_key(|(key, _)| key.form_of.is_none());
        let ordered = ordered.into_iter().filter_map(|(_, erased)| *erased).collect();
        leader.commit(ordered).await?;
    }
    let keys = erasures.iter().enumerate().map(|(at, erased)| pb::KeyErased {
        end: erased.map_or(0, |erased| erased.end.get()),
        error: plan.refusal(at).map(|error| explained(node, partition, error).to_detail()),
    });
    Ok(pb::EraseKeysResponse { keys: keys.collect() })
}

/// A partition that this broker leads, and that takes erasures.
struct Leader<'a> {
    node: &'a Node,
    partition: &'a OpenPartition,
    is_mirror: bool,
    /// Whether it is a mirror whose copier has reported that it copies this partition no further.
    is_stopped: bool,
}

impl<'a> Leader<'a> {
    async fn new(node: &'a Node, partition: &'a OpenPartition) -> Result<Self, Error> {
        // Version 0 changes nothing.
        let writers = answer(|reply| partition.replica.set_writers(Writers::Clients, 0, reply)).await?.state.writers;
        if writers == Writers::Nobody {
            let why = "the topic is frozen; erase the key after `flowstone topic unfreeze`";
            return Err(Error::new(ErrorCode::TopicReadOnly, why));
        }
        let is_mirror = writers == Writers::Copier;
        let is_stopped = is_mirror && node.table.with(|table| is_reported_stopped(table, partition.tp));
        Ok(Self { node, partition, is_mirror, is_stopped })
    }

    /// Refuses keys that the list cannot take, before they get tombstones.
    fn check_limit(&self, keys: &[ErasedKey]) -> Result<(), Error> {
        let (erasures, log_start) = (self.partition.replica.erasures(), self.partition.replica.status().log_start);
        let fits = erasures.has_room_for_all(keys, self.node.clock.earliest_or_never(), log_start);
        if fits { Ok(()) } else { Err(too_many_erasures()) }
    }

    /// Writes to the audit log, which must not keep a key.
    fn audit(&self, caller: &Caller, detail: &str) -> Result<(), Error> {
        caller.check_change(Operation::Delete, Resource::Topic(&self.partition.topic), &format_args!("{detail}"))
    }

    /// Appends tombstones, and returns their offsets. The keys' places are not checked: misplaced records are erased too.
    async fn append_tombstones(&self, keys: &[&[u8]]) -> Result<Vec<Offset>, Error> {
        let (config, replica, mut offsets) = (self.partition.config(), &self.partition.replica, Vec::new());
        while offsets.len() < keys.len() {
            let (left, now) = (&keys[offsets.len()..], self.node.clock.stamp());
            let (mut batch, count) = tombstones(left, now, config.max_message_bytes)?;
            if config.timestamps == TimestampPolicy::LogAppendTime {
                batch = rewrite::with_log_append_time(&batch, now)?;
            }
            let header = BatchHeader::parse(&batch)?;
            let permit = replica.reserve(batch.len().max(REQUEST_BYTES_MIN)).await;
            let hashes = left[..count].iter().map(|key| murmur2(key)).collect();
            let keys = config.key_index.then(|| Box::new(BatchKeys { hashes, unchanged_from: None }));
            let produce = |reply| Produce {
                batch,
                header,
                number: None,
                keys,
                acks: Acks::Quorum,
                passes_holds: true,
                permit,
                reply,
            };
            let produced = answer(|reply| replica.append(produce(reply))).await?;
            count_append(self.node, self.partition, &header);
            offsets.extend((0..count as i64).map(|delta| produced.base_offset.plus(delta)));
        }
        Ok(offsets)
    }

    /// Begins the erasures, in their order.
    async fn commit(&self, keys: Vec<ErasedKey>) -> Result<(), Error> {
        if keys.is_empty() {
            return Ok(());
        }
        // The entry also forgets the erasures that are old at this time.
        let now = self.node.clock.earliest_or_never();
        self.partition.replica.change_erasures(ErasureChange::BeginAll { now, keys }).await
    }
}

fn is_reported_stopped(table: &MetadataTable, tp: TopicPartition) -> bool {
    let mirror = table.topic(tp.topic).and_then(|topic| topic.live_mirror());
    let trouble = mirror.and_then(|mirror| mirror.progress.partitions.get(&tp.partition));
    trouble.is_some_and(|trouble| !trouble.stopped.is_empty())
}

async fn answer<T>(send: impl FnOnce(Reply<Result<T, Error>>)) -> Result<T, Error> {
    let (sender, answer) = oneshot::channel();
    send(Reply::from(sender));
    answer.await.map_err(|_| Error::shutting_down())?
}
