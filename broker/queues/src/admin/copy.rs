//! The call `CopyQueue`, with which a mirror's copier lets a queue follow the one at its source.

use std::collections::BTreeSet;
use std::sync::Arc;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::routing::parse_tp;
use flowstone_coordination::metadata::commands::{copy_target, unknown_topic_id};
use flowstone_protocol::internal::QueueAction;
use flowstone_protocol::pb::queue_seek::To;
use flowstone_protocol::{Error, Offset, pb};
use futures::future::BoxFuture;

use super::calls::Wanted;
use super::changes::configs;
use super::controller::{self, check_topics, find, named_topics, plan, prepare};
use super::gather;
use super::offsets::{self, Reading, Targets};
use crate::Queues;

/// The permissions of a copier on a topic.
const COPIER: [Operation; 3] = [Operation::Read, Operation::Write, Operation::Alter];

/// # Errors
/// `NOT_A_MIRROR` if a topic is promoted; `GROUP_NOT_EMPTY` if the queue would change and has workers.
pub fn copy<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::CopyQueueRequest,
) -> BoxFuture<'a, Result<pb::CopyQueueResponse, Error>> {
    Box::pin(async move {
        let (node, name) = (&*queues.node, request.name.as_str());
        let mut change = controller::request(QueueAction::Copy, name)?;
        caller.check(Operation::Read, Resource::Group(name))?;
        prepare(node).await?;
        let before = find(node, name).ok();
        let (mut names, mut targets, mut has_moved) = (BTreeSet::new(), Targets::new(), false);
        let mut mirror = None;
        for copied in &request.offsets {
            let tp = parse_tp(&copied.topic_id, copied.partition)?;
            let topic = node.table.with(|table| table.topic(tp.topic).cloned());
            let topic = topic.ok_or_else(|| unknown_topic_id(tp.topic))?;
            if names.insert(topic.name.clone()) {
                COPIER.into_iter().try_for_each(|operation| caller.check(operation, Resource::Topic(&topic.name)))?;
            }
            node.table.with(|table| copy_target(table, tp).map(drop))?;
            mirror = topic.live_mirror().map(|mirror| mirror.name.clone());
            let start = before.as_ref().and_then(|queue| queue.start_in(&topic, tp.partition));
            has_moved |= start.and_then(|start| start.offset) != Some(Offset::new(copied.offset));
            targets.insert(tp, To::Offset(copied.offset));
        }
        change.set = configs(request.configs);
        change.topics = named_topics(node, &Vec::from_iter(names))?;
        let planned = plan(node, &change)?;
        if before.as_ref().is_some_and(|queue| queue.mirror != mirror) {
            return Ok(pb::CopyQueueResponse { is_kept: true });
        }
        check_topics(caller, &planned)?;
        if !has_moved && before.as_deref() == Some(&planned) {
            return Ok(pb::CopyQueueResponse { is_kept: false });
        }
        offsets::resolve(node, &mut change.topics, targets, Reading { reads_committed: false, clamps: true }).await?;
        match before {
            Some(queue) if *queue == plan(node, &change)? => return Ok(pb::CopyQueueResponse { is_kept: false }),
            Some(queue) => gather::one(node, &queue, Wanted::OFFSETS).await.check_idle(name)?,
            None => {
                controller::check_name(node, name).await?;
                caller.check_change(Operation::Read, Resource::Group(name), &("CopyQueue", &change.set))?;
            }
        }
        controller::commit(node, &change).await?;
        Ok(pb::CopyQueueResponse { is_kept: find(node, name)?.mirror != mirror })
    })
}
