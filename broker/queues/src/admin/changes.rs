//! The calls `CreateQueue`, `AlterQueue` and `DeleteQueue`.

use std::sync::Arc;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::queue::OF_CREATION;
use flowstone_coordination::metadata::commands::unknown_queue;
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::internal::{ConfigValue, QueueAction, QueueRequest};
use flowstone_protocol::{Error, pb};
use flowstone_queues::QueueId;
use futures::future::BoxFuture;

use super::calls::{Wanted, invalid};
use super::controller::{self, check_holds, check_reads, check_topics, find, named_topics, plan, prepare};
use super::describe::definition;
use super::{gather, warnings};
use crate::Queues;

pub fn create<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::CreateQueueRequest,
) -> BoxFuture<'a, Result<pb::CreateQueueResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        let mut change = controller::request(QueueAction::Create, &request.name)?;
        caller.check_change(Operation::AlterConfigs, Resource::Group(&request.name), &request)?;
        check_reads(caller, &request.topics)?;
        prepare(node).await?;
        if request.topics.is_empty() {
            return Err(invalid("a queue needs at least one topic; name one"));
        }
        if !request.request_id.is_empty() {
            let id = <[u8; 16]>::try_from(&request.request_id[..]).map(u128::from_be_bytes);
            let id = id.map_err(|_| invalid("`request_id` must have 16 bytes, or be empty"))?;
            change.id = (((id >> 64) ^ id) as u64).max(1);
        }
        change.set = configs(request.configs);
        for (key, value) in OF_CREATION {
            if change.set.iter().all(|given| given.key != key) {
                change.set.push(ConfigValue { key: key.to_owned(), value: value.to_owned() });
            }
        }
        // A client that has yet to create the topics can still check the settings.
        plan(node, &change)?;
        change.topics = named_topics(node, &request.topics)?;
        let queue = changed(node, caller, change, request.validate_only).await?;
        let mut warnings = node.table.with(|table| warnings::of(table, &queue));
        warnings.extend(warnings::of_bound(node, None, &queue).await);
        Ok(pb::CreateQueueResponse { queue: Some(definition(node, caller, &queue)), warnings })
    })
}

pub fn alter<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::AlterQueueRequest,
) -> BoxFuture<'a, Result<pb::AlterQueueResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        let change = controller::request(QueueAction::Alter, &request.name)?;
        caller.check_change(Operation::AlterConfigs, Resource::Group(&request.name), &request)?;
        check_reads(caller, request.add_topics.iter().chain(&request.remove_topics))?;
        prepare(node).await?;
        let pb::AlterQueueRequest { set, unset, add_topics, remove_topics, validate_only, .. } = request;
        let mut change = QueueRequest { set: configs(set), unset, remove_topics, ..change };
        plan(node, &change)?;
        change.topics = named_topics(node, &add_topics)?;
        let before = find(node, &change.name)?;
        let queue = changed(node, caller, change, validate_only).await?;
        let mut warnings = node.table.with(|table| warnings::of(table, &queue));
        warnings.extend(warnings::of_bound(node, Some(&before.settings), &queue).await);
        Ok(pb::AlterQueueResponse { queue: Some(definition(node, caller, &queue)), warnings })
    })
}

/// Deletes a queue, or the settings that Kafka's tools have stored for a name without one.
pub fn delete<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::DeleteQueueRequest,
) -> BoxFuture<'a, Result<pb::DeleteQueueResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        let name = request.name.as_str();
        let mut change = controller::request(QueueAction::Delete, name)?;
        caller.check_change(Operation::Delete, Resource::Group(name), &request)?;
        prepare(node).await?;
        if node.table.with(|table| table.queue_table().configs(name).is_none()) {
            return Err(unknown_queue(name));
        }
        let queue = find(node, name).ok();
        if let Some(queue) = queue.as_ref().filter(|_| !request.force) {
            gather::one(node, queue, Wanted::OFFSETS).await.check_idle(name)?;
        }
        change.id = queue.map_or(0, |queue| queue.id.0);
        change.kept_for = (!request.now).then(|| caller.principal().to_owned());
        controller::commit(node, &change).await?;
        let id = QueueId(change.id);
        let kept_until = node.table.with(|table| Some(table.queue_table().deleted_with_id(id)?.deletion.until.get()));
        gather::spread(node, id).await;
        Ok(pb::DeleteQueueResponse { kept_until_ms: kept_until.unwrap_or_default() })
    })
}

pub(super) fn configs(entries: Vec<pb::ConfigEntry>) -> Vec<ConfigValue> {
    entries.into_iter().map(|pb::ConfigEntry { key, value }| ConfigValue { key, value }).collect()
}

/// Carries out a creation or an alteration, and returns the queue after it.
async fn changed(
    node: &Node,
    caller: &Caller,
    mut change: QueueRequest,
    validate_only: bool,
) -> Result<Arc<Queue>, Error> {
    controller::sign(caller, &mut change);
    let planned = plan(node, &change)?;
    check_topics(caller, &planned)?;
    check_holds(node, caller, &planned)?;
    if validate_only {
        if change.action() == QueueAction::Create {
            controller::check_name(node, &change.name).await?;
        }
        return Ok(Arc::new(planned));
    }
    controller::apply(node, change, &planned).await?;
    find(node, &planned.name)
}
