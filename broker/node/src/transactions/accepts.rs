//! What a queue needs of the transaction coordinators, when a worker accepts jobs in a transaction.

use std::sync::Arc;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::transactions::commands::{Addition, AdditionKind, TransactionCommand};
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition};
use futures::future::BoxFuture;
use tokio::sync::watch;

use super::add_partitions::{add, add_for_batch};
use super::calls::{OpenTransaction, decided};
use crate::coordinator_routing::coordinator_broker;
use crate::node::Node;
use crate::partitions::added_transactions::Confirmation;
use crate::partitions::open::OpenPartition;
use crate::producer_ids::fresh_producer;
use crate::routing::closed_to_transactions;

/// Makes sure that `partition` gets the marker of `transaction`. Checks no permission.
///
/// # Errors
/// The coordinator's refusal; `TOPIC_READ_ONLY` for a mirror or a frozen topic; `CONCURRENT_TRANSACTIONS` if the call
/// may be repeated.
#[inline(never)]
pub fn add_partition<'a>(
    node: &'a Arc<Node>,
    partition: &'a OpenPartition,
    transaction: &'a OpenTransaction,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        node.check_topic(partition.tp, closed_to_transactions).await?;
        let &OpenTransaction { producer, epoch, .. } = transaction;
        let leader_epoch = partition.replica.status().leader_epoch();
        tokio::select! {
            biased;
            () = partition.added().wait(producer, epoch, leader_epoch) => Ok(()),
            added = add_for_batch(node, addition(transaction, Some(partition.tp))) => {
                added.map(|number| partition.added().insert(producer, Confirmation { epoch, number, leader_epoch }))
            }
        }
    })
}

/// Returns a receiver that changes when this broker has written a marker into `partition`.
pub fn markers(partition: &OpenPartition) -> watch::Receiver<()> {
    partition.added().markers()
}

/// Returns the broker that coordinates a transactional id, as far as this broker knows.
pub fn coordinator_of(node: &Node, id: &str) -> Result<BrokerId, Error> {
    coordinator_broker(node, InternalTopic::Transactions, id)
}

/// Aborts a transaction that this broker coordinates, unless it has ended. Its producer may begin the next one.
#[inline(never)]
pub fn abort<'a>(node: &'a Arc<Node>, transaction: &'a OpenTransaction) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        use ErrorCode::{ProducerFenced, TransactionAborted, UnknownTransaction};
        // Only a transaction that has begun can be aborted. The previous one may still be writing its markers.
        let number = match add(node, addition(transaction, None)).await {
            Err(error) if matches!(error.code, ProducerFenced | TransactionAborted | UnknownTransaction) => {
                return Ok(());
            }
            added => added?,
        };
        let (id, owner) = (Arc::clone(&transaction.id), (transaction.producer, transaction.epoch, number));
        decided(node, &transaction.id, TransactionCommand::TimeOut { id, owner, fresh: fresh_producer() })
            .await
            .map(drop)
    })
}

fn addition(transaction: &OpenTransaction, partition: Option<TopicPartition>) -> Addition {
    let OpenTransaction { id, producer, epoch, .. } = transaction.clone();
    Addition { id, producer, epoch, partition, group: None, kind: AdditionKind::Implicit }
}
