//! The requests of the stream `Keys/Exchange`: checks their permissions, runs them on the index, and encodes the results.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::admin::lost_ranges;
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::partitions::open::OpenPartition;
use flowstone_broker_node::routing::{find, parse_tp};
use flowstone_coordination::config::topic::key_partitioner;
use flowstone_keys::{PAGE_BYTES_MAX, PageRequest, Version};
use flowstone_protocol::partitioner::{KEY_PARTITIONER, KeyPartitioner};
use flowstone_protocol::pb::key_request::{self, History};
use flowstone_protocol::{Error, ErrorCode, Offset, Record, pb};
use flowstone_replication::Role;
use futures::future::{self, BoxFuture};

use crate::appends::Append;
use crate::placement::{check_absent, doubt};
use crate::{Indexed, Keys};

/// Memory that every call is assumed to need: its state, and a block of the index or a batch of the log.
const CALL_BYTES: usize = 32 << 10;

/// A request that has begun.
pub struct Call {
    /// Memory that the call may need until its result is sent.
    pub memory_bytes: usize,
    /// Size of the batch that the call appends, for quotas.
    pub written_bytes: usize,
    /// Dropping the future ends the call. An append may still be stored.
    pub result: BoxFuture<'static, pb::KeyResult>,
}

enum Work {
    Get { is_current: bool, ignores_losses: bool },
    History(PageRequest),
    Append(Append),
}

/// Checks `request`, and begins to answer it.
#[inline(never)]
pub fn begin(keys: &Arc<Keys>, caller: &Caller, request: pb::KeyRequest) -> Call {
    let (received, request_id, key) = (Instant::now(), request.request_id, request.key.clone());
    let looks_elsewhere = !request.own_partition_only;
    let (partition, work) = match admit(keys, caller, request) {
        Ok(admitted) => admitted,
        Err(error) => {
            let result = Box::pin(future::ready(answered(keys, request_id, received, Err(error))));
            return Call { memory_bytes: CALL_BYTES, written_bytes: 0, result };
        }
    };
    let (result_bytes, written_bytes) = match &work {
        Work::Get { .. } => (0, 0),
        Work::History(page) => (page.bytes_max, 0),
        Work::Append(append) => (0, append.batch_bytes()),
    };
    let memory_bytes = CALL_BYTES + key.len() + result_bytes + written_bytes;
    let tally = match &work {
        Work::Get { .. } | Work::History(_) => keys.node.tally_reads(caller, &partition),
        Work::Append(_) => keys.node.tally_writes(caller, &partition),
    };
    let keys = Arc::clone(keys);
    let result = Box::pin(async move {
        let result = run(&keys, &partition, &key, work, looks_elsewhere)
            .await
            .map_err(|error| keys.node.explain(error, &partition));
        if let Ok(result) = &result {
            let record_bytes = |record: &pb::KeyRecord| key.len() + record.value.as_ref().map_or(0, Bytes::len);
            tally.add(written_bytes + result.records.iter().map(record_bytes).sum::<usize>());
        }
        answered(&keys, request_id, received, result)
    });
    Call { memory_bytes, written_bytes, result }
}

fn admit(keys: &Keys, caller: &Caller, request: pb::KeyRequest) -> Result<(Arc<OpenPartition>, Work), Error> {
    let node = &keys.node;
    // A condition's answer reveals the key's state, so an append needs this permission too.
    let partition = find(node, caller, Operation::Read, parse_tp(&request.topic_id, request.partition)?)?;
    let ignores_losses = request.ignores_losses.unwrap_or(request.own_partition_only);
    let work = match request.call {
        Some(key_request::Call::Get(_)) => Ok(Work::Get { is_current: false, ignores_losses }),
        Some(key_request::Call::GetCurrent(_)) => Ok(Work::Get { is_current: true, ignores_losses }),
        Some(key_request::Call::History(history)) => page_request(history).map(Work::History),
        Some(key_request::Call::Append(append)) => caller
            .check(Operation::Write, Resource::Topic(&partition.topic))
            .and_then(|()| {
                Append::new(caller, &partition.config(), &request.key, append, ignores_losses, node.clock.stamp())
            })
            .map(Work::Append),
        None => Err(Error::new(ErrorCode::InvalidRequest, "the request has no call; set `get`, `history` or `append`")),
    };
    let work =
        work.and_then(|work| check_place(keys, &partition, &request.key, request.knows_partitioners).map(|()| work));
    let work = work.map_err(|error| node.explain(error, &partition))?;
    Ok((partition, work))
}

/// Checks that `key` belongs to `partition`. Another partition would wrongly answer that the key has no record.
fn check_place(keys: &Keys, partition: &OpenPartition, key: &[u8], knows_partitioners: bool) -> Result<(), Error> {
    let rule = keys.node.table.with(|table| {
        let topic = table.topic(partition.tp.topic)?;
        Some((key_partitioner(&topic.overrides), i32::try_from(topic.partitions.len()).ok()?))
    });
    let Some((partitioner, count)) = rule.filter(|(_, count)| *count > 0) else {
        return Err(Error::new(ErrorCode::UnknownTopic, "the topic was deleted; look its name up again"));
    };
    let own = partitioner.partition(key, count);
    if own == partition.tp.partition {
        return Ok(());
    }
    if partitioner != KeyPartitioner::Murmur2 && !knows_partitioners {
        let message = format!(
            "this key belongs to partition {own}, because the topic has `{KEY_PARTITIONER}={partitioner}`; upgrade the \
             client, which knows only murmur2"
        );
        return Err(Error::new(ErrorCode::InvalidConfig, message));
    }
    // This code makes a client look the topic up again: partitions may have been added before the index was turned on.
    let message =
        format!("this key belongs to partition {own} of {count}; send the request to that partition's leader");
    Err(Error::new(ErrorCode::UnknownPartition, message))
}

fn page_request(History { from, records_max, until, newest_first, sought }: History) -> Result<PageRequest, Error> {
    if from < 0 || until.is_some_and(|until| until < 0) {
        return Err(Error::new(ErrorCode::InvalidRequest, "`from` or `until` is negative; offsets begin at 0"));
    }
    let records_max = if records_max == 0 { usize::MAX } else { records_max as usize };
    let (from, until) = (Offset::new(from), until.map(Offset::new));
    let sought = sought.map(|ids| [ids.request, ids.append]);
    Ok(PageRequest { from, until, is_newest_first: newest_first, records_max, bytes_max: PAGE_BYTES_MAX, sought })
}

/// With `looks_elsewhere`, the key counts as absent, and its history as complete, only if no other partition has it.
async fn run(
    keys: &Keys,
    partition: &Arc<OpenPartition>,
    key: &Bytes,
    work: Work,
    looks_elsewhere: bool,
) -> Result<pb::KeyResult, Error> {
    let indexed = keys.index_of(partition).await?;
    learn_losses(keys, &indexed).await?;
    let mut doubted = None;
    let mut erased_to = Offset::ZERO;
    let (records, version, next, complete_from, losses) = match work {
        Work::Get { is_current, ignores_losses } => {
            let newest = indexed.index.newest(key, is_current).await?;
            match newest.version.last {
                _ if ignores_losses => {}
                None => newest.losses.check_absent()?,
                Some(_) => newest.losses.check_newest()?,
            }
            if looks_elsewhere && newest.version.last.is_none() {
                Box::pin(check_absent(keys, partition.tp, key)).await?;
            }
            (Vec::from_iter(newest.record), newest.version, None, newest.complete_from, newest.losses)
        }
        Work::History(request) => {
            let page = indexed.index.history(key, request).await?;
            if looks_elsewhere && let Some(doubt) = Box::pin(doubt(keys, partition.tp, key)).await {
                if doubt.is_passing {
                    return Err(doubt.error);
                }
                doubted = Some(doubt.error.to_detail());
            }
            erased_to = page.erased_to;
            (page.records, page.version, page.next, page.complete_from, page.losses)
        }
        Work::Append(append) => {
            if looks_elsewhere && append.expects_absence() {
                Box::pin(check_absent(keys, partition.tp, key)).await?;
            }
            let (version, keeps_timestamps) = append.run(keys, &indexed, key).await?;
            return Ok(pb::KeyResult { version: Some(version_to_pb(version)), keeps_timestamps, ..Default::default() });
        }
    };
    keys.counters.lookups.inc();
    let bytes = records.iter().map(|record| key.len() + record.value.as_ref().map_or(0, Bytes::len)).sum();
    keys.node.count_read(partition, bytes, records.len() as u64);
    Ok(pb::KeyResult {
        version: Some(version_to_pb(version)),
        records: records.into_iter().map(record_to_pb).collect(),
        next: next.map(Offset::get),
        erased_to: erased_to.get(),
        // Clients that do not know `doubt` must not take the history for complete either.
        complete_from: if doubted.is_some() { i64::MAX } else { complete_from.get() },
        doubt: doubted,
        loss: (losses.lost_to > Offset::ZERO).then(|| pb::KeyLoss {
            lost_to: losses.lost_to.get(),
            unacknowledged_to: losses.unacknowledged_to.get(),
            usable_from: losses.usable_from.get(),
            may_be_stale: losses.hiding.is_some(),
        }),
        ..Default::default()
    })
}

/// Waits until a mirror's new leader knows the ranges that its predecessor has stored. Its log may be ahead of its
/// metadata. Other topics get their ranges before their replicas.
async fn learn_losses(keys: &Keys, Indexed { partition, knows_losses_in, .. }: &Indexed) -> Result<(), Error> {
    let is_copied = keys
        .node
        .table
        .with(|table| table.topic(partition.tp.topic).is_some_and(|topic| topic.live_mirror().is_some()));
    let Some(status) = is_copied.then(|| partition.replica.status()) else { return Ok(()) };
    if status.role == Role::Leader && knows_losses_in.load(Ordering::Acquire) != status.term.get() {
        Box::pin(lost_ranges::catch_up(&keys.node)).await?;
        knows_losses_in.store(status.term.get(), Ordering::Release);
    }
    Ok(())
}

fn answered(keys: &Keys, request_id: u64, received: Instant, result: Result<pb::KeyResult, Error>) -> pb::KeyResult {
    // A conflict is an answer, and has its own counter.
    let failure = result.as_ref().err().filter(|error| error.code != ErrorCode::KeyChanged);
    keys.node.metrics.answered(Api::Keys, received, failure);
    let result = result.unwrap_or_else(|error| pb::KeyResult { error: Some(error.to_detail()), ..Default::default() });
    pb::KeyResult { request_id, ..result }
}

fn version_to_pb(version: Version) -> pb::KeyVersion {
    pb::KeyVersion { last_offset: version.last.map(Offset::get), since: version.since.get() }
}

fn record_to_pb(record: Record) -> pb::KeyRecord {
    let headers = record.headers.into_iter().map(|(name, value)| pb::KeyHeader { name, value }).collect();
    pb::KeyRecord { offset: record.offset.get(), timestamp: record.timestamp.get(), value: record.value, headers }
}
