//! The coordinator's part in accepting jobs inside a transaction.
//!
//! A marker cannot refuse. So a protocol [prepares](Accepting::prepare) the partition for the marker, has the queue check
//! the locks and log the accept, and [aborts](Accepting::abort) the transaction before it reports any refusal.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::cluster::broker_calls::{Running, Runs};
use flowstone_broker_node::cluster::feature_calls::call;
use flowstone_broker_node::node::Node;
use flowstone_broker_node::transactions::accepts;
use flowstone_broker_node::transactions::calls::OpenTransaction;
use flowstone_coordination::transactions::commands::check_id;
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_protocol::{Error, ErrorCode, ProducerEpoch, ProducerId, TopicPartition, pb};
use flowstone_queues::{Outcome, QueueId, Transaction};
use futures::future::BoxFuture;

use crate::broker_calls::AbortAccepting;
use crate::{Queues, stored};

/// Maximum time for the coordinator's answer.
const ABORT_MAX: Duration = Duration::from_secs(5);

/// A transaction in which a caller may accept jobs.
#[derive(Clone, Debug)]
pub struct Accepting {
    node: Arc<Node>,
    transaction: OpenTransaction,
}

impl Accepting {
    /// # Errors
    /// `PERMISSION_DENIED` without `write` on the transactional id.
    pub fn check(queues: &Queues, caller: &Caller, named: &pb::TransactionRef) -> Result<Self, Error> {
        let node = Arc::clone(&queues.node);
        let transaction = parse(named)?;
        caller.check(Operation::Write, Resource::TransactionalId(&transaction.id))?;
        Ok(Self { node, transaction })
    }

    /// Returns the outcome for the settlements. They may go to the queue only after [`Self::prepare`].
    pub fn outcome(&self) -> Outcome {
        Outcome::AcceptIn(Transaction { producer: self.transaction.producer, epoch: self.transaction.epoch })
    }

    /// Adds a partition of `queue` to the transaction.
    pub fn prepare(self, queue: QueueId, tp: TopicPartition) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let Self { node, transaction } = self;
            // Otherwise a worker could have markers written into topics on which it has no permission.
            let reads = node.table.with(|table| {
                let queue = table.queue_table().with_id(queue)?;
                let topic = table.topic(tp.topic)?;
                Some(queue.reads(&topic.name) && !topic.internal)
            });
            if reads != Some(true) {
                return Err(Error::new(
                    ErrorCode::LockLost,
                    "the queue does not read this topic, so it has no locks there",
                ));
            }
            let partition = stored::replica(&node, tp)?;
            accepts::add_partition(&node, &partition, &transaction).await
        })
    }

    /// Makes sure that the transaction cannot commit any more. After an error, the worker must repeat its accept.
    pub fn abort(self) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let Self { node, transaction: OpenTransaction { id, producer, epoch, .. } } = self;
            let named = pb::TransactionRef {
                transactional_id: id.to_string(),
                producer_id: producer.get(),
                producer_epoch: epoch.get().into(),
            };
            let aborted = match accepts::coordinator_of(&node, &id) {
                Ok(coordinator) => call(&node, coordinator, &AbortAccepting(named), ABORT_MAX).await,
                Err(error) => Err(error),
            };
            aborted.map_err(|error| {
                let text = format!("the accept was refused, and its transaction is not aborted yet: {}", error.message);
                Error::new(ErrorCode::ConcurrentTransactions, text)
            })
        })
    }
}

impl Runs<AbortAccepting> for Queues {
    fn run<'a>(&'a self, _caller: &'a Caller, AbortAccepting(named): AbortAccepting) -> Running<'a, AbortAccepting> {
        Box::pin(async move { accepts::abort(&self.node, &parse(&named)?).await })
    }
}

fn parse(named: &pb::TransactionRef) -> Result<OpenTransaction, Error> {
    check_id(&named.transactional_id)?;
    let (0.., Ok(epoch @ 0..)) = (named.producer_id, i16::try_from(named.producer_epoch)) else {
        let text = "a transaction needs the producer id and epoch that `InitTransactions` or `EndTransaction` returned";
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    };
    let producer = ProducerId::new(named.producer_id);
    let epoch = ProducerEpoch::new(epoch);
    Ok(OpenTransaction { id: named.transactional_id.as_str().into(), producer, epoch, version: TransactionVersion::V2 })
}
