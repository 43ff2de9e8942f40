//! Purges the deleted queues whose jobs keep retention from freeing this broker's full disk. Nothing else bounds their holds.

use std::sync::Arc;

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::partitions::open::{LocalReplica, OpenPartition};
use flowstone_coordination::metadata::queues::DeletedQueue;
use flowstone_protocol::TopicPartition;
use flowstone_protocol::internal::{QueueAction, QueueRequest};
use flowstone_queues::QueueId;
use flowstone_storage::QueueHold;
use tokio::time::{Instant, timeout_at};

use super::controller;
use super::measure::{MEASURE_MAX, overdue_bytes};
use crate::{Queues, stored};

/// Purges one such queue, if the disk is full. The next call sees whether that was enough.
pub(super) async fn make_room(queues: &Queues) {
    let node = &*queues.node;
    if !node.disk_space.is_full() {
        return;
    }
    let all: Vec<_> = node.table.with(|table| table.queue_table().deleted().cloned().collect());
    for deleted in all {
        if !holds_overdue_records(queues, &deleted).await {
            continue;
        }
        let (name, id) = (&deleted.queue.name, deleted.queue.id.0);
        let purge = QueueRequest { action: QueueAction::Purge.into(), id, ..QueueRequest::default() };
        if let Err(error) = controller::commit(node, &purge).await {
            return tracing::warn!(queue = name.as_str(), %error, "cannot purge a deleted queue on a full disk; trying again");
        }
        let (by, broker) = (&deleted.deletion.by, node.id);
        let detail =
            format!("deleted by {by}, and now removed for good, because its jobs fill the disk of broker {broker}");
        // The audit log may not be written on a full disk.
        tracing::warn!(queue = name.as_str(), "{detail}");
        return node.access.audit.changed("Cluster", None, Operation::Delete, Resource::Group(name), Some(detail));
    }
}

/// Returns whether the queue holds overdue records in a partition that this broker leads.
async fn holds_overdue_records(queues: &Queues, DeletedQueue { queue, .. }: &DeletedQueue) -> bool {
    let holds: Vec<(TopicPartition, QueueHold)> = queues.node.table.with(|table| {
        let topics = queue.topics_in(table);
        let partitions = topics.flat_map(|topic| topic.entries().map(move |(tp, _)| (topic, tp)));
        let own = |hold: &QueueHold| hold.queue == queue.id.0;
        partitions
            .filter_map(|(topic, tp)| Some((tp, table.holds_in(topic, tp.partition).into_iter().find(own)?)))
            .collect()
    });
    for (tp, hold) in holds {
        if let Some(LocalReplica::Open(partition)) = queues.node.replicas.get(tp)
            && partition.replica.status().is_ready()
            && overdue(queues, partition, hold).await > Some(0)
        {
            return true;
        }
    }
    false
}

async fn overdue(queues: &Queues, partition: Arc<OpenPartition>, hold: QueueHold) -> Option<u64> {
    let until = Instant::now() + MEASURE_MAX;
    let state = timeout_at(until, stored::load(&partition, QueueId(hold.queue))).await.ok()?.ok()?.state;
    let lowest = state.filter(|state| state.generation.0 >= hold.generation).map(|state| state.lowest());
    let from = lowest.or(hold.start).unwrap_or(partition.replica.status().log_start);
    overdue_bytes(queues, &partition, from, until).await
}
