//! Describes replica moves (partition reassignments): as protobuf messages for clients, and by their progress here.

use std::collections::HashMap;
use std::time::Duration;

use flowstone_coordination::metadata::change::{PartitionEntry, ReplicaLocation};
use flowstone_coordination::metadata::commands::PlannedMove;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, Error, ErrorCode, TopicPartition, pb};
use flowstone_replication::Role;
use futures::future::join_all;

use crate::cluster::report::Reports;
use crate::node::Node;
use crate::partitions::calls::group;
use crate::partitions::open::{LocalReplica, OpenPartition};

/// Timeout for asking a replica how much it has received. Its disk may hang.
const PROGRESS_MAX: Duration = Duration::from_secs(1);

/// Returns the open replicas that moves add to this broker, each with the bytes that it has received.
pub async fn copies(node: &Node) -> Vec<(TopicPartition, u64)> {
    let joining: Vec<TopicPartition> = node.table.with(|table| {
        let joining = table.changing().filter(|(_, entry)| entry.joining().any(|place| place.broker == node.id));
        joining.map(|(tp, _)| tp).collect()
    });
    let sizes = joining.into_iter().map(|tp| async move {
        let LocalReplica::Open(partition) = node.replicas.get(tp)? else { return None };
        Some((tp, received(&partition).await?))
    });
    join_all(sizes).await.into_iter().flatten().collect()
}

/// Returns the bytes that a new replica has received; `None` if it does not answer.
pub(super) async fn received(partition: &OpenPartition) -> Option<u64> {
    let status = partition.replica.status();
    if status.role != Role::Pulling {
        return Some(status.size_bytes);
    }
    let view = tokio::time::timeout(PROGRESS_MAX, group(&partition.replica)).await.ok()?.ok()?;
    Some(view.installed_bytes)
}

/// Returns the number of partitions with a replica on `broker`, including those that are still moving away from it.
pub fn replicas_on(table: &MetadataTable, broker: BrokerId) -> u32 {
    let is_among = |places: &[ReplicaLocation]| places.iter().any(|place| place.broker == broker);
    let leaving = table.changing().filter(|(_, entry)| is_among(entry.leaving()) && !is_among(entry.replicas()));
    table.load(broker).replicas + leaving.count() as u32
}

/// Converts planned replica moves to protobuf messages for clients. Each message includes an upper bound on the bytes
/// to copy: the partition's size times the number of added replicas.
pub(super) async fn show_moves(node: &Node, moves: &[PlannedMove]) -> Vec<pb::PlannedMove> {
    if moves.is_empty() {
        return Vec::new();
    }
    let bytes = bytes_by_partition(node).await;
    moves.iter().map(|planned| show_move(planned, bytes_to_copy(planned, &bytes))).collect()
}

/// Returns the bytes that a move copies at most. `sizes` has the size of each partition.
pub(super) fn bytes_to_copy(planned: &PlannedMove, sizes: &HashMap<TopicPartition, u64>) -> u64 {
    let added = planned.to.iter().filter(|broker| !planned.from.contains(broker)).count() as u64;
    sizes.get(&planned.tp).copied().unwrap_or(0) * added
}

/// Converts a planned move of replicas to a message for clients. `bytes` is the maximum number of bytes that the move
/// copies.
pub(super) fn show_move(planned: &PlannedMove, bytes: u64) -> pb::PlannedMove {
    let brokers = |brokers: &[BrokerId]| brokers.iter().map(|broker| broker.get()).collect();
    pb::PlannedMove {
        topic: planned.topic.clone(),
        partition: planned.tp.partition.get(),
        from: brokers(&planned.from),
        to: brokers(&planned.to),
        bytes,
        reason: String::new(),
    }
}

/// Returns the size of each partition's log in bytes, as reported by its leader.
pub(super) async fn bytes_by_partition(node: &Node) -> HashMap<TopicPartition, u64> {
    let alive: Vec<BrokerId> =
        node.table.with(|table| table.brokers().filter(|broker| !broker.fenced).map(|broker| broker.id).collect());
    let reports = Reports::of(node, alive, &[]).await;
    reports.leaders().into_iter().map(|(tp, (_, report))| (tp, report.log_bytes)).collect()
}

/// Returns the error for a request that names `broker`, although that broker has no replica of the partition.
pub(super) fn not_a_replica(node: &Node, broker: BrokerId, entry: &PartitionEntry) -> Error {
    let holders: Vec<String> = entry.replicas().iter().map(|place| place.broker.to_string()).collect();
    let known = node.table.with(|table| table.broker(broker).is_some());
    let what = if known { "has no replica of the partition" } else { "is not in the cluster" };
    Error::new(ErrorCode::InvalidRequest, format!("broker {broker} {what}; name one of {}", holders.join(", ")))
}
