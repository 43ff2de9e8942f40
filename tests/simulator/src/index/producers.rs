//! Writers of the indexed topic that have no condition: a plain producer, a transactional one, and trims.

use bytes::Bytes;
use flowstone_protocol::{BatchHeader, Compression, Error, RecordBatchBuilder};
use flowstone_replication::TrimTo;

use super::clients::has_turn;
use super::plan::{Cleanup, IndexPlan};
use crate::World;
use crate::broker::host::Host;
use crate::broker::process::reply_to;
use crate::clients::appending::transact;
use crate::clients::callers::To;
use crate::names::Kind;

impl World {
    pub(super) fn start_key_producers(&mut self, plan: &IndexPlan) {
        let leader = To::Leader(Kind::Indexed.first());
        self.add_finite_caller(async move |caller| {
            while has_turn(&caller, 300).await {
                let batch = caller.with(|world| new_batch(world, RecordBatchBuilder::new(Compression::None))).await;
                // The transcript tells whether it was stored.
                drop(caller.call(leader, async move |host| host.produce(Kind::Indexed.first(), batch).await));
            }
        });
        if plan.has_transactions {
            self.add_finite_caller(async |caller| {
                while has_turn(&caller, 800).await {
                    let is_committed = transact(&caller, Kind::Indexed.first(), new_batch).await;
                    caller.tell(move |world| world.counts.key_transactions_aborted += u64::from(!is_committed));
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

fn new_batch(world: &mut World, builder: RecordBatchBuilder) -> (Bytes, BatchHeader) {
    let keys: Vec<_> = (0..1 + world.random.below(4)).map(|_| world.random_key()).collect();
    let records = keys.into_iter().map(|key| world.new_record(key)).collect();
    world.new_keyed_batch(builder, records, None)
}

/// Deletes the older half of the records.
async fn trim(host: Host) -> Result<(), Error> {
    let handle = host.process.handle(Kind::Indexed.first())?;
    let status = handle.status();
    let middle = status.log_start.plus((status.last_stable_offset.get() - status.log_start.get()) / 2);
    reply_to(|reply| handle.trim(TrimTo::Offset(middle), reply)).await.map(drop)
}
