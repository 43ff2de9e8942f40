//! The clients of a run with erasures, and what a broker does for them.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_keys::erasing::{Partition, Plan, Search, tombstones};
use flowstone_protocol::{BatchHeader, Compression, Error, Offset, RecordBatchBuilder, pb};
use flowstone_replication::{Acks, Permit, Produce, ReadRequest};
use flowstone_storage::{ErasureChange, KeyHash, ReadBytes};

use super::ledger::{ErasureLedger, Promise};
use super::plan::ErasurePlan;
use crate::World;
use crate::broker::host::Host;
use crate::broker::process::reply_to;
use crate::clients::appending::transact;
use crate::clients::callers::{Caller, To};
use crate::errors::nobody_there;
use crate::names::Kind;

const READ_BYTES: usize = 4 << 10;

impl World {
    pub(crate) fn start_erasure_clients(&mut self) {
        let Some(plan) = self.plan.erasures else { return };
        let tp = Kind::Records.first();
        let partitions = self.plan.groups as i32;
        self.add_finite_caller(async move |caller| {
            while has_turn(&caller, 150).await {
                // Only the first partition is erased and judged.
                for tp in (0..partitions).map(|number| Kind::Records.partition(number)) {
                    let batch =
                        caller.with(|world| world.new_erasable(RecordBatchBuilder::new(Compression::None))).await;
                    // The transcript tells whether it was stored.
                    drop(caller.call(To::Leader(tp), async move |host| host.produce(tp, batch).await));
                }
            }
        });
        self.add_finite_caller(async move |caller| {
            while !plan.is_compacted && has_turn(&caller, 800).await {
                transact(&caller, tp, World::new_erasable).await;
            }
        });
        self.add_finite_caller(async move |caller| {
            while has_turn(&caller, 1_200).await {
                let keys: BTreeSet<Bytes> = caller.with(|world| (0..3).map(|_| world.erasable_key()).collect()).await;
                let keys = Vec::from_iter(keys);
                caller.insist(To::Leader(tp), async move |host| erase(host, keys, plan).await).await;
            }
        });
        self.add_finite_caller(async |caller| {
            while has_turn(&caller, 300).await {
                caller.tell(|world| drop(world.inspect_erasures()));
                let broker = caller.with(|world| world.random.index(world.brokers.len())).await;
                drop(caller.call(To::Broker(broker), read_all));
            }
        });
    }

    pub(super) fn read_erased_replicas(&mut self) {
        for place in 0..self.wanted_brokers_of(0).len() {
            self.add_finite_caller(async move |caller| {
                // A replica that turns out to be damaged may be replaced meanwhile.
                while let Some(broker) = caller.with(move |world| world.wanted_brokers_of(0).get(place).copied()).await
                    && caller.call(To::Broker(broker), read_all).await.is_err()
                {
                    caller.idle(20, 150).await;
                }
            });
        }
    }
}

/// Waits for up to `millis`. Returns false once the faults have ended.
async fn has_turn(caller: &Caller, millis: u64) -> bool {
    caller.until(|world| world.groups[0].version > 0).await;
    caller.idle(1, millis).await;
    caller.with(|world| !world.stops_sending).await
}

/// Reads from this broker's replica, and hides the erased records as a broker does.
async fn read(host: &Host, from: Offset) -> Result<ReadBytes, Error> {
    let tp = Kind::Records.first();
    let handle = host.process.handle(tp)?;
    let before = handle.reads_erased_to();
    let request = ReadRequest { any_replica: true, wait: false, ..ReadRequest::new(from, READ_BYTES) };
    let mut bytes = host.read(tp, request).await?.bytes;
    let applied = handle.hide_erased(&mut bytes.chunks, before)?.last_index();
    let judged = bytes.clone();
    host.process.tell(move |world| world.judge_erased_read(from, &judged, applied));
    if bytes.next > from { Ok(bytes) } else { Err(nobody_there()) }
}

async fn read_all(host: Host) -> Result<(), Error> {
    let status = host.process.handle(Kind::Records.first())?.status();
    let mut next = status.log_start;
    while next < status.high_watermark {
        next = read(&host, next).await?.next;
    }
    Ok(())
}

/// Searches the log up to `end`, and returns the request that erases `keys`.
async fn find(host: &Host, keys: &[Bytes], end: Offset) -> Result<pb::EraseKeysRequest, Error> {
    let handle = host.process.handle(Kind::Records.first())?;
    let (mut search, mut next) = (Search::new(keys.to_vec(), false), handle.status().log_start);
    while next < end {
        let bytes = read(host, next).await?;
        next = search.count(&bytes.chunks, next..bytes.next.min(end), &handle.erasures())?;
    }
    let found = search.found();
    let keys = keys.iter().map(|key| {
        let records = found.iter().find(|it| it.key == *key).map_or(0, |it| it.records);
        pb::KeyToErase { key: key.clone(), records, ..Default::default() }
    });
    Ok(pb::EraseKeysRequest { keys: keys.collect(), ..Default::default() })
}

/// Changes the ledger before the broker goes on.
async fn note(host: &Host, change: impl FnOnce(&mut ErasureLedger) + Send + 'static) {
    let noted = host.process.ask(move |world, waiting| {
        change(&mut world.erasure_ledger);
        waiting.answer_now(());
    });
    noted.await;
}

async fn erase(host: Host, keys: Vec<Bytes>, ErasurePlan { tombstones_kept, .. }: ErasurePlan) -> Result<(), Error> {
    let handle = host.process.handle(Kind::Records.first())?;
    reply_to(|reply| handle.read_index(reply)).await?;
    let end = handle.status().high_watermark;
    let request = find(&host, &keys, end).await?;
    host.process.idle(0, 100).await;

    reply_to(|reply| handle.read_index(reply)).await?;
    let (erased, status, now) = (handle.erased().await?, handle.status(), host.process.clock.wall());
    let (removed_to, high_watermark) = (status.log_start, status.high_watermark);
    let partition =
        Partition { erased, removed_to, high_watermark, is_mirror: false, is_stopped: false, tombstones_kept };
    let plan = Plan::new(&request, partition)?;
    let (found, mut first) = (plan.tombstones(), high_watermark);
    if !found.is_empty() {
        let (batch, _) = tombstones(&found, now, usize::MAX)?;
        let (header, acks, permit) = (BatchHeader::parse(&batch)?, Acks::Quorum, Permit::unbounded());
        let deleted = found.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        note(&host, move |ledger| ledger.add_tombstones(&header, deleted)).await;
        let produce =
            |reply| Produce { batch, header, number: None, keys: None, passes_holds: true, acks, permit, reply };
        first = reply_to(|reply| handle.append(produce(reply))).await?.base_offset;
    }
    let allowed = keys.clone();
    note(&host, move |ledger| ledger.allow(allowed, first)).await;
    let erasures = Vec::from_iter(plan.erasures((first.get()..).map(Offset::new), now).into_iter().flatten());
    let unfound = erasures.iter().filter(|it| it.finding.is_nothing()).count() as u64;
    if !erasures.is_empty() {
        handle.change_erasures(ErasureChange::BeginAll { now, keys: erasures }).await?;
    }
    let listed = handle.erasures();
    host.process.tell(move |world| {
        world.counts.erasure_requests += 1;
        world.counts.erasure_keys_not_found += unfound;
        for key in keys {
            let index = listed.of(KeyHash::of(&key)).map(|it| it.index).unwrap_or_default();
            world.note("erased", &[index.get()], || format!("{key:?} below offset {end}"));
            world.erasure_ledger.promises.push(Promise { key, end, index });
        }
    });
    Ok(())
}
