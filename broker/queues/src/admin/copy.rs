//! The call `CopyQueue`, with which a mirror's copier lets a queue follow the one at its source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::node::Node;
use flowstone_broker_node::routing::parse_tp;
use flowstone_coordination::metadata::commands::{copy_target, unknown_topic_id};
use flowstone_coordination::metadata::queues::Queue;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::internal::{QueueAction, QueueRequest};
use flowstone_protocol::pb::queue_seek::To;
use flowstone_protocol::{Error, ErrorCode, Offset, TopicPartition, pb};
use flowstone_queues::QueueId;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};

use super::calls::{Wanted, invalid};
use super::changes::configs;
use super::controller::{self, check_holds, check_topics, find, named_topics, plan, prepare};
use super::offsets::{self, Reading, Targets};
use super::{gather, partition_progress};
use crate::Queues;

/// The permissions of a copier on a topic.
const COPIER: [Operation; 3] = [Operation::Read, Operation::Write, Operation::Alter];
/// Maximum number of partitions whose progress is stored at the same time.
const AT_ONCE: usize = 32;

type Parts = BTreeMap<TopicPartition, pb::CopiedProgress>;

/// Where a copier wants a queue to begin.
#[derive(Default)]
struct Starts {
    topics: BTreeSet<String>,
    targets: Targets,
    /// The mirror of the topics; `None` without a topic.
    mirror: Option<String>,
    /// Whether a start differs from the stored one.
    has_moved: bool,
}

/// Creates, changes or deletes the copy of a queue, and stores its progress.
///
/// # Errors
/// `NOT_A_MIRROR` if a topic is promoted; `GROUP_NOT_EMPTY` if the queue's metadata would change and it has workers.
pub fn copy<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::CopyQueueRequest,
) -> BoxFuture<'a, Result<pb::CopyQueueResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        let name = request.name.as_str();
        let mut change = controller::request(QueueAction::Copy, name)?;
        caller.check(Operation::Read, Resource::Group(name))?;
        prepare(node).await?;
        let mut parts = Parts::new();
        let mut read_at_ms = 0;
        if let Some(exact) = request.exact {
            check_exact(node, caller, name, &exact)?;
            read_at_ms = exact.read_at_ms;
            change.mirror = exact.mirror;
            change.read_at = read_at_ms;
            change.remove_topics = exact.removed_topics;
            if exact.is_deleted {
                return Ok(pb::CopyQueueResponse {
                    is_kept: !delete(node, caller, change).await?,
                    refused: Vec::new(),
                });
            }
            parts = parse_parts(exact.progress, &request.offsets)?;
        }
        change.set = configs(request.configs);
        let Some(queue) = define(node, caller, change, &request.offsets).await? else {
            return Ok(pb::CopyQueueResponse { is_kept: true, refused: Vec::new() });
        };
        Ok(pb::CopyQueueResponse { is_kept: false, refused: store(node, queue.id, parts, read_at_ms).await })
    })
}

fn check_copier(caller: &Caller, topic: &str) -> Result<(), Error> {
    COPIER.into_iter().try_for_each(|operation| caller.check(operation, Resource::Topic(topic)))
}

/// Checks that the caller is a copier of the mirror, and of all its topics that the queue reads.
fn check_exact(node: &Node, caller: &Caller, name: &str, exact: &pb::ExactQueue) -> Result<(), Error> {
    if exact.read_at_ms <= 0 {
        return Err(invalid("`read_at_ms` is not set; send a time before the queue was read"));
    }
    let is_mirrored = |topic: &&Arc<Topic>| topic.live_mirror().is_some_and(|mirror| mirror.name == exact.mirror);
    let mut topics: Vec<Arc<Topic>> = node.table.with(|table| {
        table.queue(name).into_iter().flat_map(|queue| queue.topics_in(table)).filter(is_mirrored).cloned().collect()
    });
    if topics.is_empty() {
        let all: Vec<Arc<Topic>> = node.table.with(|table| table.topics().filter(is_mirrored).cloned().collect());
        let is_allowed = |topic: &Arc<Topic>| COPIER.into_iter().all(|it| caller.may(it, Resource::Topic(&topic.name)));
        let text = "the mirror has no topic that is not promoted, and that this user may copy";
        topics.push(all.into_iter().find(is_allowed).ok_or_else(|| Error::new(ErrorCode::NotAMirror, text))?);
    }
    topics.iter().try_for_each(|topic| check_copier(caller, &topic.name))
}

fn parse_parts(progress: Vec<pb::CopiedProgress>, offsets: &[pb::CopiedOffset]) -> Result<Parts, Error> {
    let mut unused: BTreeSet<_> = offsets.iter().filter_map(|it| parse_tp(&it.topic_id, it.partition).ok()).collect();
    let parse = |part: pb::CopiedProgress| match parse_tp(&part.topic_id, part.partition)? {
        tp if unused.remove(&tp) => Ok((tp, part)),
        _ => Err(invalid("`progress` names a partition twice, or one that `offsets` lacks; send each once in both")),
    };
    progress.into_iter().map(parse).collect()
}

/// Deletes the queue unless it is this cluster's own. Returns whether it is gone.
async fn delete(node: &Node, caller: &Caller, change: QueueRequest) -> Result<bool, Error> {
    let Ok(queue) = find(node, &change.name) else { return Ok(true) };
    if node.table.with(|table| queue.owning_mirror(table) != Some(change.mirror.as_str())) {
        return Ok(false);
    }
    check_idle(node, &queue).await?;
    caller.check_change(Operation::Read, Resource::Group(&queue.name), &("CopyQueue", "deleted at the source"))?;
    controller::commit(node, &QueueRequest { action: QueueAction::Delete.into(), id: queue.id.0, ..change }).await?;
    Ok(find(node, &queue.name).is_err())
}

/// Stores the settings, topics and starts. Returns the queue, unless it is this cluster's own.
async fn define(
    node: &Node,
    caller: &Caller,
    mut change: QueueRequest,
    starts: &[pb::CopiedOffset],
) -> Result<Option<Arc<Queue>>, Error> {
    let before = find(node, &change.name).ok();
    let is_exact = !change.mirror.is_empty();
    let Starts { topics, targets, mirror, has_moved } = check_starts(node, caller, before.as_deref(), starts)?;
    change.topics = named_topics(node, &Vec::from_iter(topics))?;
    let planned = plan(node, &change)?;
    let is_own_queue = planned.mirror != Some(mirror.unwrap_or_else(|| change.mirror.clone()));
    if is_own_queue {
        return Ok(None);
    }
    check_topics(caller, &planned)?;
    check_holds(node, caller, &planned)?;
    // An exact copy goes by its progress. Any other one moves the queue by giving it new starts.
    let needs_new_starts = has_moved && !is_exact;
    if !needs_new_starts && before.as_deref() == Some(&planned) {
        return Ok(before);
    }
    offsets::resolve(node, &mut change.topics, targets, Reading { reads_committed: false, clamps: true }).await?;
    match &before {
        Some(queue) if **queue == plan(node, &change)? => return Ok(before),
        Some(queue) => check_idle(node, queue).await?,
        None => controller::check_name(node, &change.name).await?,
    }
    if is_exact || before.is_none_or(|queue| queue.mirror != planned.mirror) {
        caller.check_change(Operation::Read, Resource::Group(&change.name), &("CopyQueue", &change.set))?;
    }
    controller::commit(node, &change).await?;
    Ok(Some(find(node, &change.name)?).filter(|queue| queue.mirror == planned.mirror))
}

/// Checks that the caller may copy into the partitions of `offsets`. `before` is the queue as it is stored.
fn check_starts(
    node: &Node,
    caller: &Caller,
    before: Option<&Queue>,
    offsets: &[pb::CopiedOffset],
) -> Result<Starts, Error> {
    let mut starts = Starts::default();
    for copied in offsets {
        let tp = parse_tp(&copied.topic_id, copied.partition)?;
        let topic = node.table.with(|table| table.topic(tp.topic).cloned());
        let topic = topic.ok_or_else(|| unknown_topic_id(tp.topic))?;
        if starts.topics.insert(topic.name.clone()) {
            check_copier(caller, &topic.name)?;
        }
        node.table.with(|table| copy_target(table, tp).map(drop))?;
        starts.mirror = Some(topic.live_mirror().map(|mirror| mirror.name.clone()).unwrap_or_default());
        let stored = before.and_then(|queue| queue.start_in(&topic, tp.partition)?.offset);
        starts.has_moved |= stored != Some(Offset::new(copied.offset));
        starts.targets.insert(tp, To::Offset(copied.offset));
    }
    Ok(starts)
}

/// Fails with `GROUP_NOT_EMPTY` if the queue has workers. A silent leader gives a retriable error instead, because a
/// copier would take the queue for moved, and report a recovery point without it.
async fn check_idle(node: &Node, queue: &Arc<Queue>) -> Result<(), Error> {
    let mut gathered = gather::one(node, queue, Wanted::OFFSETS).await;
    match gathered.silence.take() {
        Some(error) if gathered.workers.is_empty() => Err(error),
        _ => gathered.check_idle(&queue.name),
    }
}

/// Passes each part to its partition's leader. Returns the errors of those that were not stored.
async fn store(node: &Node, queue: QueueId, parts: Parts, read_at_ms: i64) -> Vec<pb::ErrorDetail> {
    let began = Instant::now();
    let partitions = Vec::from_iter(parts.keys().copied());
    let copies: Vec<_> =
        parts.into_iter().map(|it| partition_progress::copy(node, queue, it, read_at_ms, began)).collect();
    let results: Vec<_> = stream::iter(copies).buffered(AT_ONCE).collect().await;
    let refusal = |(tp, result): (TopicPartition, Result<(), Error>)| {
        let error = result.err()?.with_partition(tp.partition);
        let topic = node.table.with(|table| table.topic(tp.topic).map(|topic| topic.name.clone()));
        Some(error.with_topic(topic.unwrap_or_default()).to_detail())
    };
    partitions.into_iter().zip(results).filter_map(refusal).collect()
}
