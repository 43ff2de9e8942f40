//! Changes queues for Kafka's calls about share groups. Each function returns once this broker's metadata has the change.
//!
//! The caller refuses a change while the group has members. Here, only the workers of other protocols count, because a
//! share session may outlive its member.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::queue::{COPIES_DEAD_RECORDS, DEAD_LETTER_TOPIC};
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::internal::{ConfigValue, QueueAction, QueueRequest};
use flowstone_protocol::pb::queue_seek::To;
use flowstone_protocol::{Error, Offset, PartitionId, pb};
use futures::future::BoxFuture;

use super::calls::Wanted;
use super::controller::{
    self, check_holding, check_holds, check_reads, check_topics, find, named_topics, plan, prepare,
};
use super::gather;
use super::offsets::{self, Reading};
use super::{seek, warnings};
use crate::Queues;

type Done<'a> = BoxFuture<'a, Result<(), Error>>;

/// Creates the queue if needed, and adds the topics that it lacks. Needs `read` on the queue and on these topics.
///
/// # Errors
/// `INVALID_GROUP` if a consumer group has the name.
pub fn subscribe<'a>(queues: &'a Arc<Queues>, caller: &'a Caller, name: &'a str, topics: Vec<String>) -> Done<'a> {
    Box::pin(async move {
        let node = &*queues.node;
        let mut change = controller::request(QueueAction::Subscribe, name)?;
        caller.check(Operation::Read, Resource::Group(name))?;
        check_reads(caller, &topics)?;
        let is_done = || find(node, name).is_ok_and(|queue| topics.iter().all(|topic| queue.reads(topic)));
        if !is_done() {
            prepare(node).await?;
        }
        if is_done() {
            return Ok(());
        }
        change.topics = named_topics(node, &topics)?;
        controller::sign(caller, &mut change);
        let planned = plan(node, &change)?;
        let is_new = |topic: &&String| !find(node, name).is_ok_and(|queue| queue.reads(topic));
        check_holding(caller, &planned, topics.iter().filter(is_new))?;
        controller::apply(node, change, &planned).await?;
        // Kafka's protocol cannot carry a warning.
        for warning in node.table.with(|table| warnings::of(table, &planned)) {
            tracing::warn!(queue = name, "{warning}");
        }
        Ok(())
    })
}

/// Moves the queue, after [subscribing](subscribe) to the topics. An offset outside its log gives the nearer end.
pub fn set_offsets<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    name: &'a str,
    offsets: Vec<(String, PartitionId, Offset)>,
) -> Done<'a> {
    Box::pin(async move {
        let node = &*queues.node;
        controller::request(QueueAction::Seek, name)?;
        caller.check_change(Operation::Read, Resource::Group(name), &offsets)?;
        prepare(node).await?;
        if let Ok(queue) = find(node, name) {
            check_idle(node, &queue).await?;
        }
        subscribe(queues, caller, name, offsets.iter().map(|(topic, ..)| topic.clone()).collect()).await?;
        if offsets.is_empty() {
            return Ok(());
        }
        let seek = |(topic, partition, offset): (String, PartitionId, Offset)| pb::QueueSeek {
            topic,
            partition: Some(partition.get()),
            to: Some(To::Offset(offset.get())),
        };
        let queue = find(node, name)?;
        let seeks = offsets.into_iter().map(seek).collect::<Vec<_>>();
        let (mut change, targets) = seek::planned(node, caller, &queue, &seeks)?;
        offsets::resolve(node, &mut change.topics, targets, Reading { reads_committed: false, clamps: true }).await?;
        commit(node, &queue, &change).await
    })
}

/// Lets the queue forget these topics. Needs `delete` on the queue, and `read` on the topics.
pub fn remove_topics<'a>(queues: &'a Arc<Queues>, caller: &'a Caller, name: &'a str, topics: Vec<String>) -> Done<'a> {
    Box::pin(async move {
        let node = &*queues.node;
        let change = controller::request(QueueAction::Alter, name)?;
        caller.check_change(Operation::Delete, Resource::Group(name), &("DeleteShareGroupOffsets", &topics))?;
        check_reads(caller, &topics)?;
        prepare(node).await?;
        let queue = find(node, name)?;
        check_holding(caller, &queue, &topics)?;
        check_idle(node, &queue).await?;
        commit(node, &queue, &QueueRequest { remove_topics: topics, ..change }).await
    })
}

/// Deletes the queue. As in Kafka, its settings stay for the next one with this name.
pub fn delete<'a>(queues: &'a Arc<Queues>, caller: &'a Caller, name: &'a str) -> Done<'a> {
    Box::pin(async move {
        let node = &*queues.node;
        let change = controller::request(QueueAction::Delete, name)?;
        caller.check_change(Operation::Delete, Resource::Group(name), &"DeleteGroup")?;
        prepare(node).await?;
        let queue = find(node, name)?;
        check_idle(node, &queue).await?;
        let kept_for = Some(caller.principal().to_owned());
        commit(node, &queue, &QueueRequest { id: queue.id.0, keeps_settings: true, kept_for, ..change }).await
    })
}

/// Changes the settings of a name, which need not have a queue yet. Needs `alter-configs`. A setting of dead letters
/// also needs `read` on the queue's topics, and `write` on the dead-letter topic.
pub fn configure<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    name: &'a str,
    set: BTreeMap<String, String>,
    unset: Vec<String>,
    validate_only: bool,
) -> Done<'a> {
    Box::pin(async move {
        let node = &*queues.node;
        let change = controller::request(QueueAction::Configure, name)?;
        caller.check_change(Operation::AlterConfigs, Resource::Group(name), &(&set, &unset))?;
        prepare(node).await?;
        let copies_records = set.contains_key(DEAD_LETTER_TOPIC) || set.contains_key(COPIES_DEAD_RECORDS);
        let set = set.into_iter().map(|(key, value)| ConfigValue { key, value }).collect();
        let mut change = QueueRequest { set, unset, ..change };
        controller::sign(caller, &mut change);
        let planned = plan(node, &change)?;
        check_holds(node, caller, &planned)?;
        let change = QueueRequest { held: controller::held(&planned), ..change };
        if copies_records {
            check_topics(caller, &planned)?;
        }
        if validate_only { Ok(()) } else { commit(node, &planned, &change).await }
    })
}

async fn check_idle(node: &Node, queue: &Arc<Queue>) -> Result<(), Error> {
    let mut gathered = gather::one(node, queue, Wanted::OFFSETS).await;
    gathered.workers.retain(|worker| !worker.is_kafka);
    // Kafka's clients cannot force a change, so they get the error that lets them try again.
    match gathered.silence.take() {
        Some(error) if gathered.workers.is_empty() => Err(error),
        _ => gathered.check_idle(&queue.name),
    }
}

async fn commit(node: &Node, queue: &Queue, change: &QueueRequest) -> Result<(), Error> {
    controller::commit(node, change).await?;
    gather::spread(node, queue.id).await;
    Ok(())
}
