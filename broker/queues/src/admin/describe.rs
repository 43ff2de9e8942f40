//! The calls `ListQueues` and `DescribeQueue`. A topic that the caller may not describe has no name there, and
//! counts as one unknown partition, so that its queue does not look drained.
//!
//! Without a controller, queues are described by the metadata that this broker has.

use std::sync::Arc;

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use flowstone_coordination::config::queue::{CONTROL_KEYS, QUEUE_KEYS, QueueKey, effective};
use flowstone_coordination::metadata::queues::Queue;
use flowstone_protocol::{Error, pb};
use futures::future::BoxFuture;

use super::calls::{Wanted, invalid, show_id};
use super::controller::find;
use super::gather::{self, Gathered};
use crate::Queues;

/// Maximum number of open records that a caller may ask of each partition.
const JOBS_MAX: u32 = 1_000;
/// Number of open records that all partitions of one description share.
const ALL_JOBS_MAX: usize = 100_000;

pub fn list<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::ListQueuesRequest,
) -> BoxFuture<'a, Result<pb::ListQueuesResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        caller.must_log_in()?;
        node.control.caught_up_soon().await;
        let mut listed: Vec<Arc<Queue>> = node.table.with(|table| table.queues().cloned().collect());
        listed.retain(|queue| caller.may(Operation::Describe, Resource::Group(&queue.name)));
        let measured = if request.with_figures { &listed[..] } else { &[] };
        let mut gathered = gather::all(node, measured, Wanted { jobs_max: 0, with_lag: true }).await.into_iter();
        let listings = listed.iter().map(|queue| pb::QueueListing {
            queue: Some(definition(node, caller, queue)),
            figures: gathered.next().map(|gathered| shown(caller, queue, gathered).0),
        });
        Ok(pb::ListQueuesResponse { queues: listings.collect(), has_progress: true })
    })
}

pub fn describe<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::DescribeQueueRequest,
) -> BoxFuture<'a, Result<pb::DescribeQueueResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        caller.check(Operation::Describe, Resource::Group(repeated(&request.name)))?;
        if request.open_jobs_max > JOBS_MAX {
            return Err(invalid(format!(
                "a description has at most {JOBS_MAX} open records of a partition; ask for fewer"
            )));
        }
        node.control.caught_up_soon().await;
        let queue = find(node, &request.name)?;
        let count: usize = node.table.with(|table| queue.topics_in(table).map(|topic| topic.partitions.len()).sum());
        let jobs_max = request.open_jobs_max.min(ALL_JOBS_MAX.div_ceil(count.max(1)) as u32);
        let (figures, gathered) =
            shown(caller, &queue, gather::one(node, &queue, Wanted { jobs_max, with_lag: true }).await);
        Ok(pb::DescribeQueueResponse {
            queue: Some(definition(node, caller, &queue)),
            figures: Some(figures),
            partitions: gathered.partitions,
            workers: gathered.workers,
        })
    })
}

/// Returns what the caller may see of a queue's metadata.
pub(super) fn definition(node: &Node, caller: &Caller, queue: &Queue) -> pb::QueueDefinition {
    let names = queue.topics.keys().filter(|name| caller.may(Operation::Describe, Resource::Topic(name)));
    let topics = names.map(|name| {
        let topic_id = node.table.with(|table| table.topic_named(name).map(|topic| show_id(topic.id)));
        pb::QueueTopicName { name: name.clone(), topic_id: topic_id.unwrap_or_default() }
    });
    let topics = topics.chain(std::iter::repeat_n(pb::QueueTopicName::default(), hidden_count(caller, queue)));
    let is_set = |name: &str| queue.configs.contains_key(name);
    let shows_configs = caller.may(Operation::DescribeConfigs, Resource::Group(&queue.name));
    let is_always_listed = |key: &QueueKey| !key.is_only_for_kafka() && !CONTROL_KEYS.contains(&key.name);
    let keys = QUEUE_KEYS.iter().filter(|key| shows_configs && (is_set(key.name) || is_always_listed(key)));
    let configs = keys.map(|key| pb::ConfigValue {
        key: key.name.to_owned(),
        value: effective(&queue.configs, key.name).to_owned(),
        source: if is_set(key.name) { pb::ConfigSource::Topic } else { pb::ConfigSource::Default }.into(),
        default_value: key.default.to_owned(),
        help: key.doc.to_owned(),
    });
    pb::QueueDefinition {
        name: queue.name.clone(),
        queue_id: queue.id.0,
        topics: topics.collect(),
        configs: configs.collect(),
        created_at: queue.created_at.get(),
        dead_letter_topic: queue.settings.dead_letter_topic.clone().unwrap_or_default(),
        is_ordered: queue.settings.is_ordered,
        is_paused: queue.settings.is_paused,
        hold_bytes: queue.settings.hold_bytes.unwrap_or(0),
        holds_jobs: queue.settings.holds_jobs(),
        former_names: queue.former_names.clone(),
        mirror: node.table.with(|table| queue.owning_mirror(table).unwrap_or_default().to_owned()),
    }
}

fn hidden_count(caller: &Caller, queue: &Queue) -> usize {
    queue.topics.keys().filter(|name| !caller.may(Operation::Describe, Resource::Topic(name))).count()
}

/// Removes the partitions that the caller may not describe, and sums the others.
fn shown(caller: &Caller, queue: &Queue, mut gathered: Gathered) -> (pb::QueueFigures, Gathered) {
    gathered.partitions.retain(|row| caller.may(Operation::Describe, Resource::Topic(&row.topic)));
    let mut figures = summed(&gathered.partitions);
    let hidden = hidden_count(caller, queue) as u32;
    figures.workers = gathered.workers.len() as u32;
    figures.partitions += hidden;
    figures.unknown_partitions += hidden;
    (figures, gathered)
}

/// Returns the sums of `rows`, without workers.
pub(super) fn summed(rows: &[pb::QueuePartition]) -> pb::QueueFigures {
    let mut open = pb::OpenJobCounts::default();
    for counts in rows.iter().filter_map(|row| row.open.as_ref()) {
        open.available = open.available.saturating_add(counts.available);
        open.locked = open.locked.saturating_add(counts.locked);
        open.waiting = open.waiting.saturating_add(counts.waiting);
        open.blocked = open.blocked.saturating_add(counts.blocked);
        open.dying = open.dying.saturating_add(counts.dying);
    }
    pb::QueueFigures {
        lag: rows.iter().map(|row| row.lag).sum(),
        open: Some(open),
        // `None` is less than every timestamp, so one unknown timestamp makes the result unknown.
        oldest_timestamp: rows.iter().filter(|row| row.lag > 0).map(|row| row.oldest_timestamp).min().flatten(),
        workers: 0,
        stalled_partitions: rows.iter().filter(|row| !row.stall.is_empty()).count() as u32,
        partitions: rows.len() as u32,
        unknown_partitions: rows.iter().filter(|row| row.error.is_some()).count() as u32,
    }
}
