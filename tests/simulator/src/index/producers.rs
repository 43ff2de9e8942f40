//! Writers of the indexed topic that have no condition: a plain producer, a transactional one, and trims.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::{
    BatchHeader, Compression, Error, LeaderEpoch, Marker, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence,
};
use flowstone_replication::{Acks, BatchKeys, Permit, Produce, TrimTo};

use super::clients::has_turn;
use super::{Cleanup, IndexPlan};
use crate::broker::host::Host;
use crate::broker::process::reply_to;
use crate::clients::callers::{Caller, To};
use crate::groups::Kind;
use crate::transactions::nobody_there;
use crate::world::World;

impl World {
    pub(super) fn start_key_producers(&mut self, plan: &IndexPlan) {
        let leader = To::Leader(Kind::Indexed.first());
        self.add_finite_caller(async move |caller| {
            while has_turn(&caller, 300).await {
                let batch = new_batch(&caller, RecordBatchBuilder::new(Compression::None)).await;
                // The transcript tells whether it was stored.
                drop(caller.call(leader, async move |host| host.produce(batch).await));
            }
        });
        if plan.has_transactions {
            self.add_finite_caller(async |caller| {
                while has_turn(&caller, 800).await {
                    transact(&caller).await;
                }
            });
        }
        if let Cleanup::Delete { .. } = plan.cleanup {
            self.add_finite_caller(async move |caller| {
                while has_turn(&caller, 3_000).await {
                    drop(caller.call(leader, trim).await);
                }
            });
        }
    }
}

async fn new_batch(caller: &Caller, builder: RecordBatchBuilder) -> (Bytes, BatchHeader) {
    let build = |world: &mut World| {
        let keys: Vec<_> = (0..1 + world.random.below(4)).map(|_| world.random_key()).collect();
        let records = keys.into_iter().map(|key| world.new_record(key)).collect();
        world.new_keyed_batch(builder, records, None)
    };
    caller.with(build).await
}

/// Writes one transaction, and acts as its coordinator.
async fn transact(caller: &Caller) {
    let leader = To::Leader(Kind::Indexed.first());
    let (number, commits) = caller.with(|world| (world.new_number(), !world.random.one_in(3))).await;
    let producer_id = ProducerId::new(number as i64);
    let builder =
        RecordBatchBuilder::new(Compression::None).producer(producer_id, ProducerEpoch::new(0), Sequence::new(0));
    let batch = new_batch(caller, builder.transactional()).await;
    // A broker asks the coordinator before it appends, so that a late batch opens no transaction.
    let is_open = Rc::new(Cell::new(true));
    let may_append = Rc::clone(&is_open);
    let write = async move |host: Host| if may_append.get() { host.produce(batch).await } else { Err(nobody_there()) };
    let commit = caller.call(leader, write).await.is_ok() && commits;
    caller.idle(0, if number % 8 == 0 { 1_000 } else { 100 }).await;
    is_open.set(false);
    let (producer_epoch, coordinator_epoch) = (ProducerEpoch::new(1), LeaderEpoch::new(0));
    let marker = Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch };
    let end = async move |host: Host| {
        let handle = host.process.handle(Kind::Indexed.first())?;
        reply_to(|reply| handle.marker(marker, reply)).await
    };
    caller.insist(leader, end).await;
    caller.tell(move |world| world.counts.key_transactions_aborted += u64::from(!commit));
}

/// Deletes the older half of the records.
async fn trim(host: Host) -> Result<(), Error> {
    let handle = host.process.handle(Kind::Indexed.first())?;
    let status = handle.status();
    let middle = status.log_start.plus((status.last_stable_offset.get() - status.log_start.get()) / 2);
    reply_to(|reply| handle.trim(TrimTo::Offset(middle), reply)).await.map(drop)
}

impl Host {
    async fn produce(&self, (batch, header): (Bytes, BatchHeader)) -> Result<(), Error> {
        let handle = self.process.handle(Kind::Indexed.first())?;
        let hashes = KeyPartitioner::Murmur2.placed_key_hashes(batch.clone(), 1 << 20, handle.tp().partition, 1)?;
        // A broker that does not know of the index yet sends no hashes.
        let has_hashes = !self.process.random.lock().one_in(15);
        let keys = has_hashes.then(|| Box::new(BatchKeys { hashes, unchanged_from: None }));
        let (acks, permit) = (Acks::Quorum, Permit::unbounded());
        reply_to(|reply| handle.append(Produce { batch, header, number: None, keys, acks, permit, reply }))
            .await
            .map(drop)
    }
}
