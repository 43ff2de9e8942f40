//! Replaces a committed offset of -2, Kafka's number for "the earliest offset", by the start of its partition.
//!
//! Kafka's clients get -2 back as they committed it. Clients of gRPC treat every negative offset as no commit, and a
//! member that starts at the end by default would skip records. So they get the partition's start.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use flowstone_coordination::groups::state::CommittedOffset;
use flowstone_protocol::{BrokerId, Error, ErrorCode, LeaderEpoch, Offset, TopicPartition, pb};
use flowstone_replication::OffsetQuery;
use futures::future::{BoxFuture, join_all};

use crate::access::Caller;
use crate::cluster::broker_calls::{ListOffsets, send};
use crate::node::Node;
use crate::records::offsets::{look_up, partition};

/// Timeout of a call that asks another broker where its partitions start.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Maximum number of partitions in one such call.
const QUERIES_PER_CALL: usize = 500;

/// Result of an offset fetch for one partition: the group's committed offset, `Ok(None)` if it has none, or an error.
pub type Fetched = (TopicPartition, Result<Option<CommittedOffset>, Error>);

/// Returns committed offsets without the negative ones of Kafka's clients: -2 becomes the partition's start, and any
/// other negative offset becomes `None`. A partition gets `NO_LEADER` if its start is needed and not known.
pub async fn positions(node: &Node, caller: &Caller, mut offsets: Vec<Fetched>) -> Vec<Fetched> {
    let earliest =
        offsets.iter().filter(|(_, it)| matches!(it, Ok(Some(it)) if it.offset == CommittedOffset::EARLIEST));
    let earliest = earliest.map(|(tp, _)| *tp).collect();
    let starts = log_starts(node, caller, earliest).await;
    for (tp, found) in &mut offsets {
        let Ok(Some(committed)) = found else { continue };
        match (committed.offset, starts.get(tp)) {
            (CommittedOffset::EARLIEST, Some(start)) => {
                (committed.offset, committed.leader_epoch) = (*start, LeaderEpoch::new(-1));
            }
            (CommittedOffset::EARLIEST, None) => *found = Err(unknown_start(*tp)),
            _ if !committed.is_position() => *found = Ok(None),
            _ => {}
        }
    }
    offsets
}

fn unknown_start(tp: TopicPartition) -> Error {
    let what = "the group was reset to the start of this partition, and its leader does not answer where that is; try \
                again in a moment";
    Error::new(ErrorCode::NoLeader, what).with_partition(tp.partition)
}

/// Asks the leaders of `partitions` for their first offsets. Omits the partitions whose leaders do not answer.
async fn log_starts(node: &Node, caller: &Caller, partitions: Vec<TopicPartition>) -> HashMap<TopicPartition, Offset> {
    let mut starts = HashMap::new();
    let mut elsewhere: HashMap<BrokerId, Vec<TopicPartition>> = HashMap::new();
    for tp in partitions {
        match node.leader(tp).by {
            Some(leader) if leader != node.id => elsewhere.entry(leader).or_default().push(tp),
            _ => starts.extend(start_here(node, caller, tp).await.map(|start| (tp, start))),
        }
    }
    let calls: Vec<_> = elsewhere.into_iter().map(|(leader, partitions)| starts_at(node, leader, partitions)).collect();
    starts.extend(join_all(calls).await.into_iter().flatten());
    starts
}

async fn start_here(node: &Node, caller: &Caller, tp: TopicPartition) -> Option<Offset> {
    let partition = partition(node, caller, tp).ok()?;
    look_up(node, &partition, OffsetQuery::Start, false).await.ok().map(|found| found.offset)
}

#[inline(never)]
fn starts_at(
    node: &Node,
    leader: BrokerId,
    partitions: Vec<TopicPartition>,
) -> BoxFuture<'_, Vec<(TopicPartition, Offset)>> {
    Box::pin(async move {
        let mut starts = Vec::new();
        for partitions in partitions.chunks(QUERIES_PER_CALL) {
            let request =
                pb::ListOffsetsRequest { queries: partitions.iter().map(query).collect(), ..Default::default() };
            let Ok(response) = send(&node.control.peers, leader, &ListOffsets(request), ANSWER_MAX).await else {
                break;
            };
            let answers = partitions.iter().zip(response.answers).filter(|(_, answer)| answer.error.is_none());
            starts.extend(answers.map(|(tp, answer)| (*tp, Offset::new(answer.offset))));
        }
        starts
    })
}

fn query(tp: &TopicPartition) -> pb::OffsetQuery {
    pb::OffsetQuery {
        topic_id: Bytes::copy_from_slice(&tp.topic.to_bytes()),
        partition: tp.partition.get(),
        at: Some(pb::offset_query::At::Start(Default::default())),
    }
}
