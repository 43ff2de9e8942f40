//! Clients that read keys and append to them on a condition, and the last reads of a run.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_keys::{Append, PAGE_BYTES_MAX, PageRequest, Verified, Version};
use flowstone_protocol::{BatchHeader, Compression, Error, ErrorCode, Offset, RecordBatchBuilder, TopicPartition};
use flowstone_replication::Permit;
use futures::future::{BoxFuture, join_all};

use super::batches::Conditional;
use crate::World;
use crate::broker::host::Host;
use crate::broker::process::reply_to;
use crate::clients::callers::{Caller, To};
use crate::errors::may_pass;
use crate::names::Kind;

/// Number of clients that append on a condition.
const WRITERS: usize = 3;

fn leader() -> To {
    To::Leader(Kind::Indexed.first())
}

impl World {
    pub(crate) fn start_key_clients(&mut self) {
        let Some(plan) = self.plan.index.clone() else { return };
        for _ in 0..WRITERS {
            self.add_finite_caller(async |caller| {
                while has_turn(&caller, 400).await {
                    update(&caller).await;
                }
            });
        }
        self.add_finite_caller(async |caller| {
            while has_turn(&caller, 250).await {
                read(&caller, caller.with(Self::any_key).await).await;
            }
        });
        self.start_key_producers(&plan);
    }

    /// Reads every key once more, compares each index with its log, and judges all appends.
    pub(crate) fn finish_indexes(&mut self) {
        for key in 0..self.keys_end() {
            self.add_finite_caller(async move |caller| {
                while read(&caller, key).await.is_none() {
                    caller.idle(50, 200).await;
                }
            });
        }
        self.wait_for_callers("a key cannot be read");
        let groups =
            self.groups.iter().filter(|it| matches!(Kind::of(it.tp.topic), Kind::Indexed | Kind::IndexedMirror));
        let replicas: Vec<_> = groups.flat_map(|it| it.wanted.iter().map(|place| (it.tp, place.broker))).collect();
        for (tp, broker) in replicas {
            self.add_finite_caller(async move |caller| verify(&caller, tp, broker).await);
        }
        self.wait_for_callers("an index does not catch up");
        if let Err(what) = self.judge_appends() {
            self.fail(&format!("keys: {what}"));
        }
    }
}

/// Waits for up to `millis`, and while the operator has stopped the clients. Returns false once the faults have ended.
pub(super) async fn has_turn(caller: &Caller, millis: u64) -> bool {
    caller.idle(1, millis).await;
    let has_topic = |world: &World| world.groups[world.group_of(Kind::Indexed.first())].version > 0;
    while !caller.with(move |world| has_topic(world) && !world.mirroring.stops_clients).await {
        caller.idle(100, 200).await;
    }
    caller.with(|world| !world.stops_sending).await
}

/// Notes the error of a call by key, which must be one that passes.
fn refused(caller: &Caller, error: Error) {
    caller.tell(move |world| {
        world.counts.key_calls_not_ready += u64::from(error.code == ErrorCode::IndexNotReady);
        world.note("key call refused", &[], || error.to_string());
        if !may_pass(&error) && error.code != ErrorCode::CorruptLog {
            world.fail(&format!("keys: a call is refused: {error:?}"));
        }
    });
}

async fn stable_offset(caller: &Caller) -> Offset {
    caller.with(|world| world.transcripts.of(Kind::Indexed.first()).stable()).await
}

/// Reads a key in one of the possible ways, and returns its version.
async fn read(caller: &Caller, key: u64) -> Option<Version> {
    match caller.with(|world| world.random.index(9)).await {
        way @ 0..3 => history(caller, key, [3, 5, 1_000][way], false).await,
        3 => history(caller, key, 4, true).await,
        _ => get(caller, key).await,
    }
}

async fn get(caller: &Caller, key: u64) -> Option<Version> {
    let stable = stable_offset(caller).await;
    let get = async move |host: Host| host.indexes.get(Kind::Indexed.first())?.get(key.to_string().as_bytes()).await;
    let newest = caller.call(leader(), get).await.map_err(|error| refused(caller, error)).ok()?;
    let version = newest.version;
    caller.tell(move |world| {
        world.counts.key_gets += 1;
        world.note("get", &[key, version.since.get() as u64], || format!("key {key}: {newest:?}"));
        if let Err(what) = world.judge_newest(key, &newest, stable) {
            world.fail(&format!("keys: get of key {key}: {what}"));
        }
    });
    Some(version)
}

/// Reads up to three pages of a key's history.
async fn history(caller: &Caller, key: u64, records_max: usize, is_newest_first: bool) -> Option<Version> {
    let mut request = PageRequest {
        from: Offset::ZERO,
        until: None,
        is_newest_first,
        records_max,
        bytes_max: PAGE_BYTES_MAX,
        sought: None,
    };
    let mut version = None;
    for _ in 0..3 {
        let stable = stable_offset(caller).await;
        let page = async move |host: Host| {
            host.indexes.get(Kind::Indexed.first())?.history(key.to_string().as_bytes(), request).await
        };
        let page = caller.call(leader(), page).await.map_err(|error| refused(caller, error)).ok()?;
        let next = page.next;
        version = Some(page.version);
        caller.tell(move |world| {
            world.counts.key_pages += 1;
            world.counts.key_pages_incomplete += u64::from(page.complete_from > Offset::ZERO);
            world.note("history", &[key, page.records.len() as u64], || format!("key {key}: {request:?}: {page:?}"));
            if let Err(what) = world.judge_page(key, &request, &page, stable) {
                world.fail(&format!(
                    "keys: history of key {key} from {} until {:?}: {what}",
                    request.from, request.until
                ));
            }
        });
        match next {
            None => break,
            Some(_) if is_newest_first => request.until = next,
            Some(next) => request.from = next,
        }
    }
    version
}

/// Reads a key, and then appends on that version: once, or twice at the same time.
async fn update(caller: &Caller) {
    let (key, way) = caller.with(|world| (world.random_key(), world.random.below(20))).await;
    let Some(mut version) = read(caller, key).await else { return };
    if let (Some(last), 0..4) = (version.last, way) {
        // As with `--if-last`.
        version.since = last.next();
    }
    caller.idle(0, if way % 5 == 0 { 2_000 } else { 20 }).await;
    let appends = (0..1 + u64::from(way % 4 == 1)).map(|_| append(caller, key, version));
    if let Some(version) = join_all(appends).await.into_iter().flatten().next().filter(|_| way % 3 == 0) {
        append(caller, key, version).await;
    }
}

/// Sends an append until it has a final answer. Returns the key's new version if it was stored.
async fn append(caller: &Caller, key: u64, version: Version) -> Option<Version> {
    let begin = move |world: &mut World| {
        let (id, count) = (world.key_log.appends.len(), 1 + world.random.index(2));
        world.key_log.appends.push(Conditional { key, version, result: None });
        let records: Vec<_> = (0..count).map(|_| world.new_record(key)).collect();
        let deletes = records[count - 1].1.is_none();
        (id, deletes, world.new_keyed_batch(RecordBatchBuilder::new(Compression::None), records, Some(id)))
    };
    let (id, deletes, batch) = caller.with(begin).await;
    let mut is_resent = false;
    let result = loop {
        let batch = batch.clone();
        let attempt = async move |host: Host| {
            let (key, id) = (key.to_string(), id.to_string());
            let append =
                Append { key: key.as_bytes(), version, id: id.as_bytes(), is_resent, deletes, ignores_losses: false };
            host.append(append, batch).await
        };
        let result = caller.call(leader(), attempt).await;
        // A connection may break at any moment, and the client may take long to come back.
        let look = |world: &mut World| {
            (!world.is_healing && world.random.one_in(8), world.may_have_lost(Kind::Indexed.first()))
        };
        let (is_broken, has_lost) = caller.with(look).await;
        match result {
            _ if is_broken => caller.idle(0, 2_000).await,
            Err(error) if has_lost && matches!(error.code, ErrorCode::RecordsLost | ErrorCode::OffsetOutOfRange) => {
                break Err(error);
            }
            Err(error) if error.code != ErrorCode::KeyChanged && !is_unknown(&error) => {
                refused(caller, error);
                caller.idle(10, 200).await;
            }
            result => break result,
        }
        is_resent = true;
    };
    let version = result.as_ref().ok().map(|appended| appended.version);
    caller.tell(move |world| {
        world.note("append", &[id as u64, u64::from(result.is_ok())], || format!("{id} to key {key}: {result:?}"));
        let counts = &mut world.counts;
        match &result {
            Ok(appended) => {
                counts.key_appends += 1;
                counts.key_deletes += u64::from(deletes);
                counts.key_appends_found += u64::from(appended.is_duplicate);
            }
            Err(error) if is_unknown(error) => counts.key_appends_unknown += 1,
            Err(_) => counts.key_conflicts += 1,
        }
        world.key_log.appends[id].result = Some(result.map(|appended| appended.last_offset));
    });
    version
}

/// Returns whether an error says that the outcome of a resent append cannot be told.
fn is_unknown(error: &Error) -> bool {
    error.code == ErrorCode::TimedOut && !error.is_retriable()
}

impl Host {
    async fn append(
        &self,
        append: Append<'_>,
        (batch, header): (Bytes, BatchHeader),
    ) -> Result<flowstone_keys::Appended, Error> {
        let (tp, process, key) = (Kind::Indexed.first(), &self.process, append.key);
        let (index, handle) = (self.indexes.get(tp)?, process.handle(tp)?);
        let submit = |indexed_to| -> BoxFuture<'_, Result<Offset, Error>> {
            let (batch, handle, process) = (batch.clone(), handle.clone(), Arc::clone(process));
            Box::pin(async move {
                // A broker may wait for buffer space here.
                if process.random.lock().one_in(8) {
                    process.idle(0, 300).await;
                }
                let permit = Permit::unbounded();
                let result =
                    reply_to(|reply| handle.append_if_unchanged(batch, header, key, indexed_to, permit, reply)).await;
                if result.as_ref().is_err_and(|error| error.code == ErrorCode::IndexNotReady) {
                    process.tell(|world| world.counts.key_appends_held_back += 1);
                }
                result.map(|produced| produced.base_offset.plus(header.offsets() - 1))
            })
        };
        index.append(append, &submit).await
    }
}

/// Compares a replica's index with its log. Only the first comparison may find damage that the simulator has caused.
async fn verify(caller: &Caller, tp: TopicPartition, broker: usize) {
    let end = caller.with(move |world| world.transcripts.of(tp).stable()).await;
    let verify = async move |host: Host| {
        let index = host.indexes.get(tp)?;
        let status = index.status();
        if status.end < end {
            return Err(Error::new(ErrorCode::IndexNotReady, format!("the log is stable up to {end}: {status:?}")));
        }
        index.verify(&|_, _| {}).await
    };
    let mut verified: Verified = caller.insist(To::Broker(broker), verify).await;
    if !verified.problems.is_empty()
        && caller.with(|world| world.counts.index_runs_damaged + world.counts.rot > 0).await
    {
        verified = caller.insist(To::Broker(broker), verify).await;
    }
    caller.tell(move |world| {
        world.counts.indexes_verified += 1;
        if !verified.problems.is_empty() {
            world.fail(&format!("keys: the index of {tp} on broker {broker} differs from its log: {verified:?}"));
        }
    });
}
