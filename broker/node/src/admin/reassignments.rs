//! Starts and cancels partition reassignments, as in Kafka's `AlterPartitionReassignments`. A client may safely submit
//! the same assignment again.

use flowstone_coordination::metadata::order::OrderKind;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{Error, ErrorCode, pb};
use futures::future::BoxFuture;

use super::partitions::{begin_move, cancel_move, partition_of};
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::node::Node;

/// The replicas that a client wants a partition to have.
#[derive(Debug)]
pub struct Reassignment {
    /// Target brokers, the preferred leader first.
    pub brokers: Vec<i32>,
    /// Whether the number of replicas may change.
    pub may_resize: bool,
}

/// Reason why a request to start or cancel a partition reassignment failed.
#[derive(Debug, thiserror::Error)]
pub enum NotReassigned {
    #[error("the partition is being moved to other brokers; wait until that is done, or cancel it")]
    Moving,
    #[error(
        "the partition has no move that can be cancelled; to undo added replicas, assign it to its previous brokers"
    )]
    NotMoving,
    /// The reassignment can no longer be cancelled. Contains the controller's explanation.
    #[error("{0}")]
    TooLate(String),
    /// The controller has rejected the target brokers. Contains its explanation.
    #[error("{0}")]
    UnfitBrokers(String),
    #[error(transparent)]
    Other(#[from] Error),
}

/// Starts moving a partition's replicas to the requested brokers. Succeeds without a change if the replicas are already
/// there or are being moved there.
pub async fn reassign(
    node: &Node,
    caller: &Caller,
    topic: &Topic,
    partition: i32,
    Reassignment { brokers, may_resize }: Reassignment,
) -> Result<(), NotReassigned> {
    caller.check_change(Operation::Alter, Resource::Cluster, &("Reassign", &topic.name, partition, &brokers))?;
    let (_, entry) = partition_of(topic, partition)?;
    if entry.is_changing() {
        let is_same = entry.replicas().iter().map(|place| place.broker.get()).eq(brokers);
        return if is_same { Ok(()) } else { Err(NotReassigned::Moving) };
    }
    let (before, after) = (entry.replicas().len(), brokers.len());
    if !may_resize && before != after {
        let text = format!("the number of replicas would change from {before} to {after}, which the request forbids");
        return Err(Error::new(ErrorCode::InvalidReplicationFactor, text).into());
    }
    let request = pb::MovePartitionRequest { topic: topic.name.clone(), partition, brokers, ..Default::default() };
    node.control.run(node, caller, calls::BeginMove(request)).await.map_err(|error| match error.code {
        ErrorCode::InvalidRequest => NotReassigned::UnfitBrokers(error.message),
        _ => error.into(),
    })
}

impl Runs<calls::BeginMove> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::BeginMove(request): calls::BeginMove,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { begin_move(self, caller, Some(OrderKind::KafkaReassignment), request).await.map(drop) })
    }
}

/// Cancels the move of a partition.
pub async fn cancel(node: &Node, caller: &Caller, topic: &Topic, partition: i32) -> Result<(), NotReassigned> {
    let (_, entry) = partition_of(topic, partition)?;
    let request = pb::CancelMoveRequest { topic: topic.name.clone(), partition };
    cancel_move(node, caller, request).await.map(drop).map_err(|error| match error.code {
        ErrorCode::InvalidRequest if entry.is_changing() => NotReassigned::TooLate(error.message),
        ErrorCode::InvalidRequest => NotReassigned::NotMoving,
        _ => error.into(),
    })
}
