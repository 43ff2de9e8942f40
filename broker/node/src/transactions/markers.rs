//! Writes the markers that end a transaction in its partitions, on this broker and on others.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::groups::commands::{GroupCommand, GroupReply};
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_coordination::transactions::state::Decision;
use flowstone_coordination::transactions::upkeep::marker_of;
use flowstone_protocol::peer::{TransactionMarker, WriteMarkersRequest, WriteMarkersResponse};
use flowstone_protocol::{
    BrokerId, Error, ErrorCode, LeaderEpoch, ProducerEpoch, ProducerId, TopicPartition, TransactionNumber,
};
use flowstone_replication::Reply;
use futures::future::join_all;
use tokio::sync::oneshot;

use super::add_partitions::{detail, earlier_marker_is_owed, result};
use crate::coordinator_routing::submit;
use crate::node::Node;
use crate::partitions::added_transactions::Confirmation;
use crate::routing::local_replica;

/// Maximum duration of a call that writes markers on another broker.
const CALL_MAX: Duration = Duration::from_secs(5);

/// Returns which of the partitions in `unknown` were deleted. These partitions are missing from this broker's metadata,
/// which may merely be outdated. So this function first waits until the metadata has caught up with the controller.
/// Returns an empty list if catching up fails.
pub(super) async fn gone(node: &Node, unknown: Vec<TopicPartition>) -> Vec<TopicPartition> {
    if unknown.is_empty() || node.control.caught_up().await.is_err() {
        return Vec::new();
    }
    node.table.with(|table| unknown.into_iter().filter(|tp| table.partition(*tp).is_none()).collect())
}

type Written = Vec<(TopicPartition, Result<(), Error>)>;

/// Writes the markers of an ended transaction to the partitions `tps`, all of which `broker` leads. `coordinator` is
/// the epoch of the transaction coordinator. Returns each partition with its result.
pub(super) async fn write(
    node: &Arc<Node>,
    broker: BrokerId,
    tps: Vec<TopicPartition>,
    decision: Decision,
    coordinator: LeaderEpoch,
) -> Written {
    let results = if broker == node.id {
        join_all(tps.iter().map(|tp| mark(node, *tp, decision, coordinator))).await
    } else {
        let marker = |tp: &TopicPartition| TransactionMarker {
            producer_id: decision.producer.get(),
            producer_epoch: decision.epoch.get().into(),
            commit: decision.commit,
            coordinator_epoch: coordinator.get(),
            topic_id: Bytes::copy_from_slice(&tp.topic.to_bytes()),
            partition: tp.partition.get(),
            groups: Vec::new(),
            number: decision.number.map_or(0, TransactionNumber::get),
            begins_next: decision.begins_next,
        };
        let request = WriteMarkersRequest { caller: None, markers: tps.iter().map(marker).collect() };
        match node.control.peers.write_markers(broker, request, CALL_MAX).await {
            Ok(WriteMarkersResponse { results }) if results.len() == tps.len() => results.iter().map(result).collect(),
            Ok(_) => {
                vec![Err(Error::new(ErrorCode::Internal, "unexpected reply from the partition's leader")); tps.len()]
            }
            Err(error) => vec![Err(error); tps.len()],
        }
    };
    tps.into_iter().zip(results).collect()
}

/// Ends a transaction in one partition that this broker leads, by writing a commit or abort marker. In a partition of
/// `__consumer_offsets`, applies or drops the transaction's pending offsets instead.
pub(super) async fn mark(
    node: &Arc<Node>,
    tp: TopicPartition,
    decision: Decision,
    coordinator: LeaderEpoch,
) -> Result<(), Error> {
    let partition = local_replica(node, tp)?;
    if InternalTopic::named(&partition.topic) == Some(InternalTopic::Groups) {
        let Decision { producer, epoch, number, commit, .. } = decision;
        let command = GroupCommand::EndPending { producer, epoch, number, commit };
        // Large numbers of offsets are handled by several commands.
        while let PartitionReply::Groups(GroupReply::More) =
            submit(node, InternalTopic::Groups, &partition, PartitionCommand::Groups(command.clone())).await?
        {}
        return Ok(());
    }
    // The coordinator checks this too, but its metadata may be older than this broker's.
    if node.table.with(|table| table.owed_markers().comes_too_early(tp, decision)) {
        return Err(earlier_marker_is_owed());
    }
    let marker = marker_of(decision, coordinator);
    let (sender, receiver) = oneshot::channel();
    if decision.begins_next {
        // The next transaction's batches must follow the marker in this leader's log. If one came first, the marker
        // would be refused as outdated, and the coordinator would stop sending it, even if this leader is replaced.
        let leader_epoch = partition.replica.status().leader_epoch();
        let (open, confirmation) =
            (Arc::clone(&partition), Confirmation { epoch: decision.epoch, number: None, leader_epoch });
        let appended = Reply::new(move |_| open.added().insert(decision.producer, confirmation));
        partition.replica.marker_then(marker, appended, Reply::from(sender));
    } else {
        partition.replica.marker(marker, Reply::from(sender));
    }
    let written = receiver.await.unwrap_or_else(|_| Err(Error::shutting_down()));
    if decision.number.is_some() {
        partition.added().remove(decision.producer);
    }
    partition.added().marked();
    written
}

/// Answers another broker that coordinates a transaction: writes the transaction's markers to partitions that this
/// broker leads.
pub(crate) async fn answer_markers(node: &Arc<Node>, request: WriteMarkersRequest) -> WriteMarkersResponse {
    let odd =
        || Error::new(ErrorCode::InvalidRequest, "malformed transaction marker; this is a bug in the calling broker");
    let marks = request.markers.iter().map(|marker| async move {
        let tp = TopicPartition::from_fields(&marker.topic_id, marker.partition).ok_or_else(odd)?;
        let epoch = i16::try_from(marker.producer_epoch).map(ProducerEpoch::new).map_err(|_| odd())?;
        let decision = Decision {
            producer: ProducerId::new(marker.producer_id),
            epoch,
            number: TransactionNumber::new(marker.number),
            commit: marker.commit,
            begins_next: marker.begins_next,
        };
        mark(node, tp, decision, LeaderEpoch::new(marker.coordinator_epoch)).await
    });
    WriteMarkersResponse { results: join_all(marks).await.into_iter().map(detail).collect() }
}
