//! Calls of the gRPC service `Admin` that decide which brokers have the replicas and leaders of partitions.

use std::sync::Weak;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flowstone_basics::levels::gates;
use flowstone_coordination::metadata::change::PartitionEntry;
use flowstone_coordination::metadata::commands::{
    MetadataCommand, MetadataReply, MovePartition, PlannedMove, check_may_be_emptied, unknown_partition,
};
use flowstone_coordination::metadata::order::OrderKind;
use flowstone_coordination::metadata::table::{METADATA_PARTITION, METADATA_TOPIC, MetadataTable, Topic};
use flowstone_coordination::metadata::upgrade::check_level;
use flowstone_protocol::peer::{InstructRequest, instruct_request};
use flowstone_protocol::{BrokerId, Error, ErrorCode, PartitionId, ReplicaId, TopicPartition, pb};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

use super::describe::named;
use super::move_list::added_replicas;
use super::moves::{bytes_by_partition, bytes_to_copy, not_a_replica, show_move, show_moves};
use super::odd_answer;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Runs};
use crate::cluster::recovery;
use crate::node::Node;
use crate::partitions::calls::transfer as transfer_here;
use crate::partitions::open::LocalReplica;

/// Timeout for asking another broker to transfer the leadership of a partition. In a healthy Raft group, the transfer
/// takes less time than this.
const TRANSFER_MAX: Duration = Duration::from_secs(10);
/// Maximum time that an admin request waits for this broker to learn of recent changes, such as the new leader after a
/// leadership transfer.
const FOLLOW_UP_MAX: Duration = Duration::from_secs(2);
/// Maximum number of brokers that a leadership transfer tries while it follows redirects to the current leader.
const HOPS_MAX: usize = 4;
/// Maximum number of replica moves that one `Rebalance` call starts. The remaining moves need another call.
const MOVES_MAX: usize = 100;
/// Number of moves that a `Rebalance` call submits at once, so that they share one flush of the metadata log.
const MOVES_PER_FLUSH: usize = 50;
/// Number of leaderships that a `Rebalance` call transfers at the same time.
const TRANSFERS_AT_ONCE: usize = 16;

pub(super) fn partition_of(topic: &Topic, partition: i32) -> Result<(TopicPartition, PartitionEntry), Error> {
    let id = PartitionId::new(partition);
    let entry = topic.partition(id).ok_or_else(|| unknown_partition(topic, partition))?;
    Ok((TopicPartition { topic: topic.id, partition: id }, entry.clone()))
}

pub async fn move_partition(
    node: &Node,
    caller: &Caller,
    request: pb::MovePartitionRequest,
) -> Result<pb::MovePartitionResponse, Error> {
    caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
    node.control.run(node, caller, calls::MovePartition(request)).await
}

impl Runs<calls::MovePartition> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::MovePartition(request): calls::MovePartition,
    ) -> BoxFuture<'a, Result<pb::MovePartitionResponse, Error>> {
        Box::pin(async move {
            let moves = begin_move(self, caller, None, request).await?;
            Ok(pb::MovePartitionResponse { r#move: show_moves(self, &moves).await.pop() })
        })
    }
}

/// Starts moving a partition's replicas to the brokers in `request`. This broker must be the controller. `order`
/// is the kind of order to store; `None` if it follows from the request.
pub(super) async fn begin_move(
    node: &Node,
    caller: &Caller,
    order: Option<OrderKind>,
    request: pb::MovePartitionRequest,
) -> Result<Vec<PlannedMove>, Error> {
    let command = MovePartition {
        topic: request.topic,
        partition: request.partition,
        brokers: request.brokers.into_iter().map(BrokerId::new).collect(),
        seed: rand::random(),
        validate_only: request.validate_only,
    };
    let kind = if request.keep_pin { MetadataCommand::ShiftPartition } else { MetadataCommand::MovePartition };
    let MetadataReply::Moves { moves, .. } =
        node.control.command(kind(command).ordered_by(caller.principal(), order)).await?
    else {
        return Err(odd_answer());
    };
    Ok(moves)
}

pub async fn cancel_move(
    node: &Node,
    caller: &Caller,
    request: pb::CancelMoveRequest,
) -> Result<pb::CancelMoveResponse, Error> {
    caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
    node.control.run(node, caller, calls::CancelMove(request)).await
}

impl Runs<calls::CancelMove> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::CancelMove(request): calls::CancelMove,
    ) -> BoxFuture<'a, Result<pb::CancelMoveResponse, Error>> {
        Box::pin(async move {
            let pb::CancelMoveRequest { topic, partition } = request;
            let command = match added_replicas(self, &topic, partition).await {
                added if added.is_empty() => MetadataCommand::CancelMove { topic, partition },
                added => MetadataCommand::CancelAddition { topic, partition, added },
            };
            let MetadataReply::Moves { moves, .. } =
                self.control.command(command.ordered_by(caller.principal(), None)).await?
            else {
                return Err(odd_answer());
            };
            // Cancelling copies no data, because the previous replicas still have it.
            Ok(pb::CancelMoveResponse { r#move: moves.first().map(|planned| show_move(planned, 0)) })
        })
    }
}

pub async fn transfer_leader(
    node: &Node,
    caller: &Caller,
    request: pb::TransferLeaderRequest,
) -> Result<pb::TransferLeaderResponse, Error> {
    caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
    let topic = named(node, &request.topic).await?;
    let in_partition =
        |error: Error| error.with_topic(topic.name.as_str()).with_partition(PartitionId::new(request.partition));
    let (tp, entry) = partition_of(&topic, request.partition)?;
    let to = match request.to_broker_id {
        -1 => None,
        broker => {
            let broker = BrokerId::new(broker);
            let place = entry.replicas().iter().find(|place| place.broker == broker);
            let place = place.ok_or_else(|| in_partition(not_a_replica(node, broker, &entry)))?;
            Some((broker, place.replica))
        }
    };
    let leader = transfer(node, tp, to).await.map_err(|mut error| {
        // The Raft group knows only the ids of replicas, which no command shows.
        if let Some((broker, replica)) = to {
            error.message = error.message.replace(&format!("replica {replica}"), &format!("broker {broker}"));
        }
        in_partition(error)
    })?;
    note_chosen_leader(node, tp);
    Ok(pb::TransferLeaderResponse { leader_id: leader.map_or(-1, BrokerId::get) })
}

/// Tells the autopilot that a person has chosen the leader of `tp`.
pub(super) fn note_chosen_leader(node: &Node, tp: TopicPartition) {
    if let Some(balancer) = node.balancer.get().and_then(Weak::upgrade) {
        balancer.leader_chosen(tp);
    }
}

/// Asks the leader of a partition to transfer its leadership to the replica `to`, or to any other replica if `to` is
/// `None`. Returns the new leader, as far as this broker knows.
#[inline(never)]
pub(super) fn transfer(
    node: &Node,
    tp: TopicPartition,
    to: Option<(BrokerId, ReplicaId)>,
) -> BoxFuture<'_, Result<Option<BrokerId>, Error>> {
    Box::pin(async move {
        if let Some((broker, _)) = to {
            crate::cluster::unfit::check_may_lead(&node.control, broker, tp)?;
        }
        let no_leader = || Error::new(ErrorCode::NoLeader, "the partition has no leader at the moment; try again");
        let mut leader = node.leader(tp).by.ok_or_else(no_leader)?;
        for _ in 0..HOPS_MAX {
            if to.is_some_and(|(broker, _)| broker == leader) {
                return Ok(Some(leader));
            }
            let replica = to.map(|(_, replica)| replica);
            let handed = if leader == node.id {
                match node.replicas.get(tp) {
                    Some(LocalReplica::Open(partition)) => transfer_here(&partition.replica, replica)
                        .await
                        .map_err(|error| node.explain(error, &partition)),
                    _ => Err(no_leader()),
                }
            } else {
                let what = instruct_request::What::TransferLeaderTo(replica.map_or(0, ReplicaId::get));
                let request = InstructRequest {
                    caller: None,
                    topic_id: tp.topic.to_bytes().to_vec().into(),
                    partition: tp.partition.get(),
                    what: Some(what),
                };
                node.control.peers.instruct(leader, request, TRANSFER_MAX).await.map(|_| ())
            };
            match handed {
                Ok(()) => {
                    let before = leader;
                    let follow = async {
                        let mut changes = node.table.changes();
                        let mut replicas = node.replicas.changes();
                        loop {
                            if let Some(now) = node.leader(tp).by.filter(|now| *now != before) {
                                return Some(now);
                            }
                            tokio::select! {
                                changed = changes.changed() => changed.ok()?,
                                changed = replicas.changed() => changed.ok()?,
                            }
                        }
                    };
                    let followed =
                        tokio::time::timeout(node.control.prolonged(FOLLOW_UP_MAX), follow).await.ok().flatten();
                    return Ok(followed.or(to.map(|(broker, _)| broker)));
                }
                Err(Error { code: ErrorCode::NotLeader, leader_hint: Some((hint, _)), .. }) if hint != leader => {
                    leader = hint
                }
                Err(error) => return Err(error),
            }
        }
        Err(no_leader())
    })
}

pub async fn rebalance(
    node: &Node,
    caller: &Caller,
    request: pb::RebalanceRequest,
) -> Result<pb::RebalanceResponse, Error> {
    caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
    node.control.run(node, caller, calls::Rebalance(request)).await
}

impl Runs<calls::Rebalance> for Node {
    fn run<'a>(
        &'a self,
        caller: &'a Caller,
        calls::Rebalance(request): calls::Rebalance,
    ) -> BoxFuture<'a, Result<pb::RebalanceResponse, Error>> {
        Box::pin(async move {
            if !self.control.leads() {
                return Err(self.control.not_controller());
            }
            let balancer = self.balancer.get().and_then(Weak::upgrade).ok_or_else(Error::shutting_down)?;
            let sizes = bytes_by_partition(self).await;
            let mut plan = balancer.plan(sizes.clone(), MOVES_MAX, request.leaders_only).await?;
            let table = self.table.with(MetadataTable::clone);
            let mut leader_transfers = plan.transfers.len();
            if !request.validate_only {
                let mut begun = Vec::with_capacity(plan.moves.len());
                for together in plan.moves.chunks(MOVES_PER_FLUSH) {
                    let beginning: Vec<_> =
                        together.iter().map(|planned| begin_planned(self, caller, planned.clone())).collect();
                    begun.extend(futures::future::join_all(beginning).await.into_iter().flatten());
                }
                plan.moves = begun;
                let transfers = plan.transfers.iter().filter_map(|(tp, broker)| {
                    let place = table.partition(*tp)?.replicas().iter().find(|place| place.broker == *broker)?;
                    Some((*tp, (*broker, place.replica)))
                });
                let transferred = AtomicUsize::new(0);
                stream::iter(transfers)
                    .for_each_concurrent(TRANSFERS_AT_ONCE, |(tp, to)| {
                        let transferred = &transferred;
                        async move {
                            match transfer(self, tp, Some(to)).await {
                                Ok(_) => drop(transferred.fetch_add(1, Ordering::Relaxed)),
                                Err(error) => {
                                    tracing::debug!(%tp, %error, "cannot transfer leadership to the preferred leader");
                                }
                            }
                        }
                    })
                    .await;
                leader_transfers = transferred.into_inner();
            }
            let moves = plan.moves.into_iter().map(|(planned, reason)| pb::PlannedMove {
                reason,
                ..show_move(&planned, bytes_to_copy(&planned, &sizes))
            });
            Ok(pb::RebalanceResponse { moves: moves.collect(), leader_transfers: leader_transfers as i32 })
        })
    }
}

/// Starts one move of a rebalance, which pins nothing, and returns it. Returns `None` if the controller refuses it, for example because the
/// partition was deleted or is already being moved. The other moves are still useful then.
async fn begin_planned(node: &Node, caller: &Caller, planned: (PlannedMove, String)) -> Option<(PlannedMove, String)> {
    let PlannedMove { topic, tp, to, .. } = planned.0.clone();
    let command =
        MovePartition { topic, partition: tp.partition.get(), brokers: to, seed: rand::random(), validate_only: false };
    let command = MetadataCommand::ShiftPartition(command).ordered_by(caller.principal(), Some(OrderKind::Rebalance));
    let begun = node.control.command(command).await;
    begun.inspect_err(|error| tracing::debug!(%tp, %error, "cannot start a planned move")).ok().map(|_| planned)
}

/// Value of `from_broker_id` that asks for a recovery as an empty log.
pub(super) const EMPTY_LOG: i32 = -3;

pub async fn recover_partition(
    node: &Node,
    caller: &Caller,
    request: pb::RecoverPartitionRequest,
) -> Result<pb::RecoverPartitionResponse, Error> {
    caller.check_change(Operation::Alter, Resource::Cluster, &request)?;
    if request.min_offset.is_some_and(|offset| offset != 0) && request.from_broker_id != EMPTY_LOG {
        if request.topic == METADATA_TOPIC {
            return Err(Error::new(
                ErrorCode::InvalidRequest,
                "the metadata skips no offsets; leave `--min-offset` out",
            ));
        }
        // An older controller would ignore it.
        node.table.with(|table| check_level(table, gates::SKIPPED_OFFSETS, "`--min-offset` without `--empty`"))?;
    }
    if request.topic != METADATA_TOPIC {
        return node.control.run(node, caller, calls::RecoverPartition(request)).await;
    }
    if request.from_broker_id == EMPTY_LOG {
        check_may_be_emptied(METADATA_PARTITION)?;
    }
    // No controller can decide this, because the metadata log itself must be recovered. The surviving broker decides.
    recovery::handle_request(&node.control, caller, request).await
}
