//! The records that a worker writes before it accepts a job, and a consumer before it commits an offset.

use std::time::Duration;

use bytes::Bytes;
use flowstone_archive::Env;
use flowstone_coordination::transactions::commands::AdditionKind;
use flowstone_coordination::transactions::state::TransactionVersion::V2;
use flowstone_protocol::{BatchHeader, Compression, Offset, ProducerId, RecordBatchBuilder, Sequence, TopicPartition};

use super::ledger::{CONSUMER, Written};
use super::plan::Focus;
use crate::World;
use crate::broker::host::Host;
use crate::clients::callers::{Caller, To};
use crate::coordination::{Answered, Command};
use crate::names::Kind;

/// Time after which the coordinator aborts a transaction whose writer has given up.
pub(crate) const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(1);

impl World {
    /// Writes one result for the jobs of `tp` with these `values`. Tells `then` whether that is acknowledged.
    pub(crate) fn write_result(
        &mut self,
        tp: TopicPartition,
        values: Vec<u64>,
        then: impl FnOnce(&mut Self, bool) + 'static,
    ) {
        let is_job = self.plan.has_focus(Focus::Circle) && !self.stops_sending && self.random.one_in(5);
        let transacts = self.plan.has_focus(Focus::Transactions) && !self.stops_sending && self.random.one_in(2);
        self.add_finite_caller(async move |caller| {
            let builder = RecordBatchBuilder::new(Compression::None);
            let written = if transacts {
                transact(&caller).await
            } else if is_job {
                let jobs = caller.with(|world| world.new_jobs(builder)).await;
                write(&caller, Kind::Records.partition(1 - tp.partition.get()), jobs).await
            } else {
                write(&caller, Kind::Plain.first(), caller.with(|world| world.new_result(builder)).await).await
            };
            caller.tell(move |world| {
                if let Some(written) = written {
                    world.counts.combined_results_as_jobs += u64::from(is_job);
                    world.counts.combined_results_in_transactions += u64::from(transacts);
                    world.effects.add(values, written);
                }
                then(world, written.is_some());
            });
        });
    }

    pub(crate) fn new_result(&mut self, mut builder: RecordBatchBuilder) -> (Bytes, BatchHeader) {
        let value = self.new_number().to_be_bytes();
        builder.append(self.brokers[0].clock.wall(), None, Some(&value), []).expect("a small record");
        let batch = builder.build();
        let header = BatchHeader::parse(&batch).expect("just built");
        (batch, header)
    }
}

/// Commits one transaction after another. After each, commits their number as an offset, outside any transaction.
pub(super) async fn consume(caller: Caller) {
    caller.until(World::has_queue).await;
    while !caller.with(|world| world.stops_sending).await {
        caller.idle(50, 400).await;
        let Some(written) = transact(&caller).await else { continue };
        let count = caller.with(move |world| world.effects.add_of_consumer(written)).await;
        let commit = async move |host: Host| {
            let command = Command::commit_offsets(CONSUMER, None, &[(Kind::Plain.first(), Offset::new(count))], None);
            host.process.submit(Kind::Groups.first(), command).await.map(drop)
        };
        // The next commit makes up for one that fails.
        drop(caller.call(To::Leader(Kind::Groups.first()), commit).await);
    }
}

async fn write(caller: &Caller, tp: TopicPartition, batch: (Bytes, BatchHeader)) -> Option<Written> {
    let header = batch.1;
    caller.call(To::Leader(tp), async move |host| host.produce(tp, batch).await).await.ok().map(|()| (tp, header))
}

/// Writes a result in a transaction of the real coordinator. Returns it if the commit is acknowledged.
async fn transact(caller: &Caller) -> Option<Written> {
    let (id, tp) = (caller.with(World::new_number).await, Kind::Plain.first());
    let init = move |fresh| Command::init_transactions(&id.to_string(), TRANSACTION_TIMEOUT, fresh);
    let Answered::Producer { producer, epoch } = ask_coordinator(caller, init).await? else { return None };
    let (owner, kind) = ((producer, epoch), AdditionKind::before_write(V2));
    let add = move |_| Command::add_to_transaction(&id.to_string(), owner, &[tp], None, kind);
    let Answered::Added(Ok(_)) = ask_coordinator(caller, add).await? else { return None };
    let builder =
        RecordBatchBuilder::new(Compression::None).producer(producer, epoch, Sequence::new(0)).transactional();
    let written = write(caller, tp, caller.with(|world| world.new_result(builder)).await).await?;
    let commit = move |fresh| Command::end_transaction(&id.to_string(), owner, true, false, V2, fresh);
    matches!(ask_coordinator(caller, commit).await?, Answered::Producer { .. }).then_some(written)
}

/// Sends the command that `command` makes of a new producer id.
pub(crate) async fn ask_coordinator(
    caller: &Caller,
    command: impl FnOnce(ProducerId) -> Command + Clone + 'static,
) -> Option<Answered> {
    let tp = Kind::Transactions.first();
    let ask = async move |host: Host| {
        let (broker, fresh) = (host.process.broker, ProducerId::new((host.process.random() >> 65) as i64));
        let answer = host.process.submit(tp, command(fresh)).await?;
        host.process.tell(move |world| world.coordinates_after(broker, Duration::from_micros(500)));
        Ok(answer.told())
    };
    caller.call(To::Leader(tp), ask).await.ok()
}
