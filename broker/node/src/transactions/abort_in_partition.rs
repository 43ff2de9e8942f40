//! Aborts the transaction that a producer has open in one partition, at an operator's request.
//!
//! A marker in that partition alone is not safe. The producer could still commit, and the records in this partition
//! would be lost from a committed transaction. So the partition's leader proceeds like this:
//!
//! 1. It asks all coordinators to abort the transaction. The operator does not know its transactional id.
//! 2. If no coordinator has the transaction, it checks that the transaction is still open in the partition. Such a
//!    transaction hangs: its coordinator has lost it, for example in a forced recovery.
//! 3. It writes the abort marker. The marker has the next epoch, like the coordinator's, so only one of them is stored.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::commands::unknown_topic;
use flowstone_coordination::producers::ActiveProducer;
use flowstone_coordination::transactions::commands::TransactionCommand;
use flowstone_coordination::transactions::state::Decision;
use flowstone_protocol::peer::TransactionMarker;
use flowstone_protocol::{Error, ErrorCode, LeaderEpoch, PartitionId, ProducerEpoch, ProducerId, TopicPartition};
use futures::future::BoxFuture;
use futures::future::join_all;

use super::calls::decided;
use super::led::led_tables;
use super::markers::mark;
use super::producers::of_partition;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{AbortOfProducer, CoordinatorsAsked, Runs, send};
use crate::coordinator_routing::{confirmed, known};
use crate::names::repeated;
use crate::node::Node;
use crate::partitions::open::OpenPartition;
use crate::producer_ids::fresh_producer;
use crate::records::offsets::confirm_leadership;
use crate::routing::local_replica;

/// Maximum duration of a call to another broker's coordinators.
const CALL_MAX: Duration = Duration::from_secs(10);

/// An open transaction, as the list of a partition's producers shows it.
#[derive(Clone, Copy, Debug)]
pub struct Blocking<'a> {
    pub topic: &'a str,
    pub partition: PartitionId,
    pub producer: ProducerId,
    pub epoch: ProducerEpoch,
    /// Epoch of the coordinator that wrote the producer's last marker.
    pub coordinator: LeaderEpoch,
}

/// Why a transaction was not aborted.
#[derive(Debug)]
pub enum NotAborted {
    /// A coordinator of a later epoch has written a marker of this producer.
    OldCoordinator,
    Failed(Error),
}

impl From<Error> for NotAborted {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Aborts a transaction in all its partitions. This broker must lead the named partition. Returns when that partition
/// has the marker. Does nothing if the producer has no open transaction there.
///
/// # Errors
/// - `PRODUCER_FENCED` if the producer has a later epoch;
/// - `INVALID_TRANSACTION_STATE` if the transaction is committed;
/// - `UNSUPPORTED` if a broker's release cannot search its coordinators;
/// - retriable errors if this broker is not the leader, or a coordinator does not respond.
pub async fn abort(node: &Arc<Node>, caller: &Caller, blocking: Blocking<'_>) -> Result<(), NotAborted> {
    let logged = Blocking { topic: repeated(blocking.topic), ..blocking };
    caller.check_change(Operation::Alter, Resource::Cluster, &("AbortTransaction", logged))?;
    let topic = node.table.with(|table| table.topic_named(blocking.topic).cloned());
    let topic = topic.ok_or_else(|| unknown_topic(logged.topic))?;
    if topic.internal {
        let what = "a transaction cannot be aborted through an internal topic; use `flowstone txn abort`";
        return Err(Error::new(ErrorCode::InternalTopic, what).into());
    }
    let tp = TopicPartition::new(topic.id, blocking.partition);
    let partition = local_replica(node, tp)?;
    let Some(open) = state_of(node, &partition, blocking.producer).await? else { return Ok(()) };
    if blocking.epoch < open.epoch {
        let what =
            format!("producer {} has epoch {} by now; list the partition's producers again", open.id, open.epoch);
        return Err(Error::new(ErrorCode::ProducerFenced, what).into());
    }
    if blocking.coordinator < open.coordinator {
        return Err(NotAborted::OldCoordinator);
    }
    if open.open_since.is_none() {
        return Ok(());
    }
    let is_aborted = abort_at_coordinator(node, tp, open.id, open.epoch).await?;
    if !is_aborted && state_of(node, &partition, open.id).await? != Some(open) {
        let what = "the transaction has ended meanwhile; list the partition's producers again";
        return Err(Error::new(ErrorCode::InvalidTransactionState, what).into());
    }
    let epoch = ProducerEpoch::new(open.epoch.get().saturating_add(1));
    let decision = Decision { producer: open.id, epoch, number: None, commit: false, begins_next: false };
    // The epoch in the request is not stored: a mistyped one would fence all future coordinators.
    match mark(node, tp, decision, open.coordinator.max(LeaderEpoch::new(0))).await {
        // The coordinator's own marker was faster.
        Err(error) if is_aborted && matches!(error.code, ErrorCode::NotCoordinator | ErrorCode::ProducerFenced) => {
            Ok(())
        }
        written => Ok(written?),
    }
}

/// Aborts a transaction that has accepted jobs in `partition`, and has outlived the longest timeout without a marker
/// there. If its marker comes meanwhile, the partition refuses this one.
#[inline(never)]
pub fn abort_overdue<'a>(
    node: &'a Arc<Node>,
    partition: &'a OpenPartition,
    producer: ProducerId,
    epoch: ProducerEpoch,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        if abort_at_coordinator(node, partition.tp, producer, epoch).await? {
            return Ok(());
        }
        let first = LeaderEpoch::new(0);
        let coordinator = state_of(node, partition, producer).await?.map_or(first, |it| it.coordinator.max(first));
        let epoch = ProducerEpoch::new(epoch.get().saturating_add(1));
        let decision = Decision { producer, epoch, number: None, commit: false, begins_next: false };
        mark(node, partition.tp, decision, coordinator).await
    })
}

async fn state_of(node: &Node, partition: &OpenPartition, id: ProducerId) -> Result<Option<ActiveProducer>, Error> {
    confirm_leadership(node, partition).await?;
    Ok(of_partition(node, partition).await?.into_iter().find(|producer| producer.id == id))
}

/// Has the coordinator of an open transaction abort it. Returns false only if it is certain that no coordinator has it.
async fn abort_at_coordinator(
    node: &Node,
    tp: TopicPartition,
    id: ProducerId,
    epoch: ProducerEpoch,
) -> Result<bool, Error> {
    let call = &AbortOfProducer(TransactionMarker {
        producer_id: id.get(),
        producer_epoch: epoch.get().into(),
        topic_id: Bytes::copy_from_slice(&tp.topic.to_bytes()),
        partition: tp.partition.get(),
        ..TransactionMarker::default()
    });
    let brokers: Vec<_> = node.table.with(|table| table.brokers().filter(|it| !it.fenced).map(|it| it.id).collect());
    let answers = join_all(brokers.into_iter().map(|broker| async move {
        match broker == node.id {
            true => abort_here(node, &call.0).await,
            false => send(&node.control.peers, broker, call, CALL_MAX).await,
        }
    }));
    let (mut searched, mut refusal) = (BTreeSet::new(), None);
    for answer in answers.await {
        match answer {
            Ok(CoordinatorsAsked::Aborted) => return Ok(true),
            Ok(CoordinatorsAsked::NotIn(partitions)) => searched.extend(partitions),
            Err(error) if error.is_retriable() => {}
            Err(error) => refusal = Some(error),
        }
    }
    match known(node, InternalTopic::Transactions) {
        Some((_, partitions)) if searched.len() == partitions => Ok(false),
        _ => Err(refusal.unwrap_or_else(|| {
            Error::new(ErrorCode::NoLeader, "a transaction coordinator does not respond; try again in a moment")
        })),
    }
}

impl Runs<AbortOfProducer> for Node {
    fn run<'a>(
        &'a self,
        _: &'a Caller,
        AbortOfProducer(marker): AbortOfProducer,
    ) -> BoxFuture<'a, Result<CoordinatorsAsked, Error>> {
        Box::pin(async move { abort_here(self, &marker).await })
    }
}

/// Searches the coordinators on this broker for the transaction that `wanted` names, and aborts it.
async fn abort_here(node: &Node, wanted: &TransactionMarker) -> Result<CoordinatorsAsked, Error> {
    let malformed = || Error::new(ErrorCode::InvalidRequest, "malformed request; this is a bug in the calling broker");
    let tp = TopicPartition::from_fields(&wanted.topic_id, wanted.partition).ok_or_else(malformed)?;
    let epoch = i16::try_from(wanted.producer_epoch).map(ProducerEpoch::new).map_err(|_| malformed())?;
    let producer = ProducerId::new(wanted.producer_id);

    let led = led_tables(node);
    let asked = led.iter().map(|(partition, _)| confirmed(node, InternalTopic::Transactions, partition));
    let confirmations = join_all(asked).await;
    let mut searched = Vec::new();
    for ((partition, view), _) in led.iter().zip(confirmations).filter(|(_, confirmed)| confirmed.is_ok()) {
        let found = view.with(|table| table.open_in(producer, tp).map(|id| id.to_string()));
        if let Some(id) = found {
            let command = TransactionCommand::AbortOf { id: id.clone(), producer, epoch, fresh: fresh_producer() };
            return decided(node, &id, command).await.map(|_| CoordinatorsAsked::Aborted);
        }
        searched.push(partition.tp.partition);
    }
    Ok(CoordinatorsAsked::NotIn(searched))
}
