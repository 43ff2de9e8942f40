//! Lets producers add partitions and consumer groups to a transaction before they write, as transaction protocol
//! version 1 (before KIP-890) requires.

use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::commands::unknown_topic;
use flowstone_coordination::transactions::commands::{Addition, AdditionKind, PARTITIONS_MAX, check_id};
use flowstone_protocol::{Error, ErrorCode, PartitionId, TopicPartition};

use super::add_partitions::add_here;
use super::calls::{OpenTransaction, after_ending};
use crate::access::{Caller, Operation, Resource};
use crate::coordinator_topics::ensured;
use crate::groups::calls::well_named;
use crate::names::repeated;
use crate::node::Node;
use crate::routing::closed_to_transactions;

/// Maximum time to wait until the commit or abort markers of the producer's previous transaction are written. Writing
/// them takes only a few flushes, so waiting is much faster than making the client back off and retry.
const ENDING_MAX: Duration = Duration::from_secs(1);

/// Why partitions could not be added to a transaction.
#[derive(Debug)]
pub enum NotAdded {
    /// The request as a whole was refused. The error does not concern a particular partition.
    Request(Error),
    /// Some partitions are invalid, so no partition was added to the transaction. Holds one element per partition, in
    /// request order: the error of an invalid partition, or `None` for a valid partition.
    Partitions(Vec<Option<Error>>),
}

/// Adds partitions to a transaction, and begins the transaction if it is not open. `named` gives each partition as a
/// topic name and a partition number.
///
/// # Errors
/// If the caller cannot write to one of the partitions, or the coordinator refuses the producer.
pub async fn partitions(
    node: &Arc<Node>,
    caller: &Caller,
    transaction: &OpenTransaction,
    named: &[(&str, PartitionId)],
) -> Result<(), NotAdded> {
    check(caller, transaction).map_err(NotAdded::Request)?;
    if named.len() > PARTITIONS_MAX {
        let what = format!("a transaction has at most {PARTITIONS_MAX} partitions; use smaller transactions");
        return Err(NotAdded::Request(Error::new(ErrorCode::InvalidRequest, what)));
    }
    let look = || named.iter().map(|&(topic, partition)| writable(node, caller, topic, partition)).collect::<Vec<_>>();
    let mut found = look();
    if found.iter().any(Result::is_err) {
        // The producer may have newer metadata than this broker.
        node.control.caught_up_soon().await;
        found = look();
    }
    if found.iter().any(Result::is_err) {
        return Err(NotAdded::Partitions(found.into_iter().map(Result::err).collect()));
    }
    let tps: Vec<_> = found.into_iter().flatten().collect();
    add(node, transaction, &tps, None).await.map_err(NotAdded::Request)
}

/// Adds a consumer group to a transaction, so that the transaction can commit offsets for that group. Begins the
/// transaction if it is not open.
///
/// # Errors
/// If the group's name is invalid, or the coordinator refuses the producer.
pub async fn group(node: &Arc<Node>, caller: &Caller, transaction: &OpenTransaction, group: &str) -> Result<(), Error> {
    check(caller, transaction)?;
    // Like Kafka, accepts the empty name. The commit of the offsets refuses it.
    let name = if group.is_empty() { None } else { Some(well_named(group)?) };
    caller.check(Operation::Read, Resource::Group(group))?;
    let (topic, partitions) = ensured(node, InternalTopic::Groups).await?;
    let tp = TopicPartition::new(topic, InternalTopic::partition_of(group, partitions));
    add(node, transaction, &[tp], name).await
}

fn check(caller: &Caller, transaction: &OpenTransaction) -> Result<(), Error> {
    check_id(&transaction.id)?;
    caller.check(Operation::Write, Resource::TransactionalId(&transaction.id))
}

/// Resolves a topic name and partition number. Fails if the partition does not exist or `caller` may not write to it.
fn writable(node: &Node, caller: &Caller, name: &str, partition: PartitionId) -> Result<TopicPartition, Error> {
    caller.check(Operation::Write, Resource::Topic(name))?;
    node.table.with(|table| {
        let topic = table.topic_named(name).ok_or_else(|| unknown_topic(repeated(name)))?;
        if let Some(error) = closed_to_transactions(topic) {
            return Err(error);
        }
        let unknown =
            || Error::new(ErrorCode::UnknownPartition, format!("topic `{name}` has no partition {partition}"));
        topic.partition(partition).map(|_| TopicPartition::new(topic.id, partition)).ok_or_else(unknown)
    })
}

async fn add(
    node: &Arc<Node>,
    transaction: &OpenTransaction,
    tps: &[TopicPartition],
    group: Option<Arc<str>>,
) -> Result<(), Error> {
    let addition = |partition| Addition {
        id: Arc::clone(&transaction.id),
        producer: transaction.producer,
        epoch: transaction.epoch,
        partition,
        group: group.clone(),
        kind: AdditionKind::Explicit,
    };
    // A request without partitions still begins the transaction.
    let additions: Vec<_> =
        if tps.is_empty() { vec![addition(None)] } else { tps.iter().copied().map(Some).map(addition).collect() };
    node.transactions.early.wait(&additions).await;
    let attempt =
        || async { add_here(node, additions.clone()).await.into_iter().try_for_each(|added| added.map(drop)) };
    after_ending(node, &transaction.id, ENDING_MAX, attempt).await
}
