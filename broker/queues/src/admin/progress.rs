//! The call `GetQueueProgress`.
//!
//! A page has whole partitions. If one were read in parts, a key's earlier job could seem open and its later one finished.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::names::repeated;
use flowstone_broker_node::node::Node;
use flowstone_coordination::metadata::table::Topic;
use flowstone_protocol::{Error, TopicPartition, pb};
use flowstone_queues::QueueId;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use prost::Message;

use super::calls::show_id;
use super::controller::{find, prepare};
use super::describe::definition;
use super::partition_progress;
use crate::Queues;

/// Size, number of partitions and time at which a page ends.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_PARTITIONS: usize = 1_000;
const PAGE_TIME: Duration = Duration::from_secs(2);
/// Maximum number of partitions that are read at the same time.
const AT_ONCE: usize = 8;

pub fn progress<'a>(
    queues: &'a Arc<Queues>,
    caller: &'a Caller,
    request: pb::GetQueueProgressRequest,
) -> BoxFuture<'a, Result<pb::GetQueueProgressResponse, Error>> {
    Box::pin(async move {
        let node = &*queues.node;
        let from = request.from.unwrap_or_default();
        caller.check(Operation::Describe, Resource::Group(repeated(&request.name)))?;
        // A copier deletes its copy of an unknown queue, so only the newest metadata may answer.
        prepare(node).await?;
        let queue = find(node, &request.name)?;
        let began = Instant::now();
        let mut topics: Vec<Arc<Topic>> = node.table.with(|table| queue.topics_in(table).cloned().collect());
        topics.retain(|topic| caller.may(Operation::Describe, Resource::Topic(&topic.name)));
        let wanted = partitions_from(&topics, &from);
        let rows: Vec<_> =
            wanted.iter().take(PAGE_PARTITIONS).map(|it| row(node, caller, queue.id, *it, began)).collect();
        let mut rows = stream::iter(rows).buffered(AT_ONCE);
        let mut partitions = Vec::new();
        let mut bytes = 0;
        while let Some(row) = rows.next().await {
            bytes += row.encoded_len();
            partitions.push(row);
            if bytes >= PAGE_BYTES || began.elapsed() >= PAGE_TIME {
                break;
            }
        }
        let more = wanted.get(partitions.len());
        let more = more.map(|(topic, tp)| pb::QueuePage { topic: (*topic).to_owned(), partition: tp.partition.get() });
        Ok(pb::GetQueueProgressResponse { queue: Some(definition(node, caller, &queue)), partitions, more })
    })
}

/// Returns the partitions of a full page and the one after them, with the names of their topics.
fn partitions_from<'a>(topics: &'a [Arc<Topic>], from: &pb::QueuePage) -> Vec<(&'a str, TopicPartition)> {
    let all = topics.iter().flat_map(|topic| topic.entries().map(|(tp, _)| (topic.name.as_str(), tp)));
    let wanted = all.filter(|(topic, tp)| (*topic, tp.partition.get()) >= (from.topic.as_str(), from.partition));
    wanted.take(PAGE_PARTITIONS + 1).collect()
}

async fn row(
    node: &Node,
    caller: &Caller,
    queue: QueueId,
    (topic, tp): (&str, TopicPartition),
    began: Instant,
) -> pb::StoredProgress {
    // The hashes of keys and the workers' reasons tell something about the records.
    let read = match caller.check(Operation::Read, Resource::Topic(topic)) {
        Ok(()) => partition_progress::read(node, queue, tp, began).await,
        Err(error) => Err(error),
    };
    let read = read.unwrap_or_else(|error| pb::StoredProgress { error: Some(error.to_detail()), ..Default::default() });
    pb::StoredProgress { topic: topic.to_owned(), topic_id: show_id(tp.topic), partition: tp.partition.get(), ..read }
}
