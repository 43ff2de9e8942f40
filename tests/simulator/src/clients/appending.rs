//! Appends of clients that are written as tasks: single batches, and transactions without a coordinator.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use flowstone_protocol::partitioner::KeyPartitioner;
use flowstone_protocol::{
    BatchHeader, Compression, Error, LeaderEpoch, Marker, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence,
    TopicPartition,
};
use flowstone_replication::{Acks, BatchKeys, Permit, Produce};

use super::callers::{Caller, To};
use crate::World;
use crate::broker::host::Host;
use crate::broker::process::reply_to;
use crate::errors::nobody_there;
use crate::names::Kind;

/// Writes one transaction with the batch that `build` makes, and acts as its coordinator. Returns whether it is
/// committed.
pub(crate) async fn transact(
    caller: &Caller,
    tp: TopicPartition,
    build: fn(&mut World, RecordBatchBuilder) -> (Bytes, BatchHeader),
) -> bool {
    let (number, commits) = caller.with(|world| (world.new_number(), !world.random.one_in(3))).await;
    let producer_id = ProducerId::new(number as i64);
    let builder =
        RecordBatchBuilder::new(Compression::None).producer(producer_id, ProducerEpoch::new(0), Sequence::new(0));
    let batch = caller.with(move |world| build(world, builder.transactional())).await;
    // A broker asks the coordinator before it appends, so that a late batch opens no transaction.
    let is_open = Rc::new(Cell::new(true));
    let may_append = Rc::clone(&is_open);
    let write =
        async move |host: Host| if may_append.get() { host.produce(tp, batch).await } else { Err(nobody_there()) };
    let commit = caller.call(To::Leader(tp), write).await.is_ok() && commits;
    caller.idle(0, if number % 8 == 0 { 1_000 } else { 100 }).await;
    is_open.set(false);
    let (producer_epoch, coordinator_epoch) = (ProducerEpoch::new(1), LeaderEpoch::new(0));
    let marker = Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch };
    let end = async move |host: Host| {
        let handle = host.process.handle(tp)?;
        reply_to(|reply| handle.marker(marker, reply)).await
    };
    caller.insist(To::Leader(tp), end).await;
    commit
}

impl Host {
    /// Appends a batch to this broker's replica, and waits for its commit.
    pub(crate) async fn produce(&self, tp: TopicPartition, (batch, header): (Bytes, BatchHeader)) -> Result<(), Error> {
        let handle = self.process.handle(tp)?;
        let mut keys = None;
        // A broker that does not know of the index yet sends no hashes.
        if Kind::of(tp.topic) == Kind::Indexed && !self.process.random.lock().one_in(15) {
            let hashes = KeyPartitioner::Murmur2.placed_key_hashes(batch.clone(), 1 << 20, tp.partition, 1)?;
            keys = Some(Box::new(BatchKeys { hashes, unchanged_from: None }));
        }
        let (acks, permit) = (Acks::Quorum, Permit::unbounded());
        reply_to(|reply| {
            handle.append(Produce { batch, header, number: None, keys, passes_holds: false, acks, permit, reply })
        })
        .await
        .map(drop)
    }
}
