//! Background task that finishes what `cluster stop-waiting` has begun on a broker whose data directory is an older copy.
//!
//! Its replicas do not vote. So without the broker that the operator has given up, their partitions have no majority,
//! and the replicas end as lost. The controller may replace them at once, but without a leader the successors never
//! vote either. In both cases this task recovers the partitions, which stores their lost ranges.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_net::beat;
use flowstone_coordination::metadata::change::ReplicaLocation;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{BrokerId, ReplicaId, pb};
use flowstone_replication::Health;
use futures::future::{BoxFuture, join_all};

use super::recovery::BEST_SURVIVOR;
use crate::access::Caller;
use crate::cluster::broker_calls::RecoverPartition;
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Time between two looks at the replicas.
const PAUSE: Duration = Duration::from_secs(1);
/// Maximum number of recoveries that run at once.
const AT_ONCE_MAX: usize = 16;

/// Runs until aborted.
#[inline(never)]
pub fn run(node: Arc<Node>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        loop {
            beat::sleep(PAUSE).await;
            let due = due(&node);
            for some in due.chunks(AT_ONCE_MAX) {
                let recoveries: Vec<_> = some.iter().map(|partition| recover(&node, partition)).collect();
                join_all(recoveries).await;
            }
        }
    })
}

/// Returns the replicas whose partitions are to be recovered now.
fn due(node: &Node) -> Vec<Arc<OpenPartition>> {
    let doubt = &node.control.book.generations().doubt;
    let given_up = doubt.given_up();
    if given_up.is_empty() {
        return Vec::new();
    }
    let gone_back = doubt.gone_back();
    let is_due = |partition: &Arc<OpenPartition>| {
        let is_lost = gone_back.binary_search(&partition.replica_id).is_ok()
            && matches!(partition.replica.status().health, Health::Lost { .. });
        !partition.internal
            && (is_lost || node.table.with(|table| is_stuck_successor(table, partition, &gone_back)))
            && node.table.with(|table| lacks_only(table, partition, &given_up))
    };
    node.replicas.open().into_iter().filter(is_due).collect()
}

/// Returns whether `partition` replaces one of the replicas `gone_back`, and too few voters are left to let it join.
/// During a replacement, the controller would also recover a partition that is only electing its leader.
fn is_stuck_successor(table: &MetadataTable, partition: &OpenPartition, gone_back: &[ReplicaId]) -> bool {
    let Some(entry) = table.partition(partition.tp) else { return false };
    let is_replaced = |old: &ReplicaLocation| {
        entry.leaving().contains(old) && entry.replicas().iter().any(|new| new.broker == old.broker)
    };
    if !entry.leaving().iter().any(|old| is_replaced(old) && gone_back.binary_search(&old.replica).is_ok()) {
        return false;
    }
    let voters = entry.voters();
    let left = voters.iter().filter(|&voter| !is_replaced(voter) && !is_down(table, voter.broker)).count();
    left <= voters.len() / 2
}

fn is_down(table: &MetadataTable, broker: BrokerId) -> bool {
    table.broker(broker).is_some_and(|known| known.fenced)
}

/// Returns whether `partition` has a replica on one of the brokers `given_up`, and none on another broker that is down.
/// A recovery would drop that replica too, and nobody has agreed to that.
fn lacks_only(table: &MetadataTable, partition: &OpenPartition, given_up: &BTreeSet<BrokerId>) -> bool {
    let Some(entry) = table.partition(partition.tp) else { return false };
    entry.place(partition.replica_id).is_some()
        && entry.places().any(|place| given_up.contains(&place.broker))
        && entry.places().all(|place| given_up.contains(&place.broker) || !is_down(table, place.broker))
}

/// The controller refuses this while the partition has a majority, as when the broker has returned after all.
async fn recover(node: &Node, partition: &OpenPartition) {
    let request = pb::RecoverPartitionRequest {
        topic: partition.topic.to_string(),
        partition: partition.tp.partition.get(),
        from_broker_id: BEST_SURVIVOR,
        ..pb::RecoverPartitionRequest::default()
    };
    let tp = partition.tp;
    match node.control.run(node, &Caller::broker(node.id), RecoverPartition(request)).await {
        Ok(recovered) => {
            // A recovery that has begun goes on by itself, so this is the only warning of it.
            let done = if recovered.is_pending { "began to recover" } else { "recovered" };
            tracing::warn!(
                %tp, topic = &*partition.topic, detail = recovered.detail,
                "{done} a partition without the broker that an operator has given up: it may have lost records"
            );
            // The replica stays due until this broker's metadata has the recovery.
            node.control.caught_up_soon().await;
        }
        Err(error) => {
            tracing::debug!(%tp, %error, "cannot recover a partition after the end of its wait; trying again")
        }
    }
}
