//! The calls `ListDeletedQueues`, `UndeleteQueue` and `PurgeQueue`.

use std::sync::Arc;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::admin::deleted::may_reach;
use flowstone_broker_node::admin::ownership::check_may_leave_space;
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::commands::unknown_deleted_queue;
use flowstone_coordination::metadata::queues::DeletedQueue;
use flowstone_protocol::internal::{QueueAction, QueueRequest};
use flowstone_protocol::{Error, pb};
use futures::future::BoxFuture;

use super::controller::{self, check_holds, check_topics, plan, prepare};
use crate::Queues;

pub fn list_deleted<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    _request: pb::ListDeletedQueuesRequest,
) -> BoxFuture<'a, Result<pb::ListDeletedQueuesResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        node.control.caught_up_soon().await;
        let mut all: Vec<_> = node.table.with(|table| table.queue_table().deleted().cloned().collect());
        all.retain(|deleted| caller.may(Operation::Describe, Resource::Group(&deleted.queue.name)));
        all.retain(|deleted| is_reachable(node, caller, deleted));
        all.sort_by(|one, other| one.queue.name.cmp(&other.queue.name).then(other.deletion.at.cmp(&one.deletion.at)));
        Ok(pb::ListDeletedQueuesResponse { queues: all.iter().map(|deleted| describe(caller, deleted)).collect() })
    })
}

pub fn undelete<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::UndeleteQueueRequest,
) -> BoxFuture<'a, Result<pb::UndeleteQueueResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        let name = if request.new_name.is_empty() { &request.name } else { &request.new_name };
        // This checks the old name.
        controller::request(QueueAction::Undelete, &request.name)?;
        let mut change = controller::request(QueueAction::Undelete, name)?;
        caller.check(Operation::Read, Resource::Group(&request.name))?;
        caller.check_change(Operation::AlterConfigs, Resource::Group(name), &request)?;
        prepare(node).await?;
        check_may_leave_space(node, caller, Resource::Group(&request.name), name)?;
        let is_repeated = controller::find(node, name).is_ok_and(|queue| queue.id.0 == request.id);
        if !is_repeated {
            let deleted = find(node, caller, &request.name, request.id)?.swap_remove(0);
            check_topics(caller, &deleted.queue)?;
            change.id = deleted.queue.id.0;
            let planned = plan(node, &change)?;
            // It may get topics that have come back under other names.
            check_topics(caller, &planned)?;
            check_holds(node, caller, &planned)?;
            controller::apply(node, change, &planned).await?;
        }
        Ok(pb::UndeleteQueueResponse { name: name.clone() })
    })
}

pub fn purge<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::PurgeQueueRequest,
) -> BoxFuture<'a, Result<pb::PurgeQueueResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        let change = controller::request(QueueAction::Purge, &request.name)?;
        caller.check_change(Operation::Delete, Resource::Group(&request.name), &request)?;
        prepare(node).await?;
        let ids: Vec<u64> =
            find(node, caller, &request.name, request.id)?.iter().map(|deleted| deleted.queue.id.0).collect();
        for id in &ids {
            controller::commit(node, &QueueRequest { id: *id, ..change.clone() }).await?;
        }
        Ok(pb::PurgeQueueResponse { ids })
    })
}

/// Returns the deleted queues that had `name`, the newest first; only the one with `id`, unless that is 0. The result is
/// never empty.
fn find(node: &Node, caller: &Caller, name: &str, id: u64) -> Result<Vec<Arc<DeletedQueue>>, Error> {
    let mut found = node.table.with(|table| table.queue_table().deleted_named(name));
    found.retain(|deleted| id == 0 || deleted.queue.id.0 == id);
    found.retain(|deleted| is_reachable(node, caller, deleted));
    if found.is_empty() { Err(unknown_deleted_queue(name)) } else { Ok(found) }
}

fn is_reachable(node: &Node, caller: &Caller, deleted: &DeletedQueue) -> bool {
    node.table.with(|table| may_reach(table, caller, &deleted.queue.name, &deleted.deletion))
}

fn describe(caller: &Caller, DeletedQueue { queue, deletion }: &DeletedQueue) -> pb::DeletedQueue {
    let topics = queue.topics.keys().filter(|topic| caller.may(Operation::Describe, Resource::Topic(topic)));
    pb::DeletedQueue {
        name: queue.name.clone(),
        id: queue.id.0,
        topics: topics.cloned().collect(),
        deleted_at_ms: deletion.at.get(),
        kept_until_ms: deletion.until.get(),
        deleted_by: deletion.by.clone(),
    }
}
