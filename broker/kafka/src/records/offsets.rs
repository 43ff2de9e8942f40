//! `ListOffsets` and `OffsetForLeaderEpoch`: find the start or end offset of a partition, or an offset by timestamp or
//! by leader epoch.

use std::collections::HashMap;
use std::time::Duration;

use bytestring::ByteString;
use flowstone_broker_node::access::Operation;
use flowstone_broker_node::records::offsets::{ENDS_AT_ONCE, QUERIES_AT_ONCE, look_up_at_leader};
use flowstone_broker_node::records::published::PublishedOffsets;
use flowstone_broker_node::routing::is_known;
use flowstone_coordination::metadata::table::METADATA_TOPIC_ID;
use flowstone_kafka::messages::{
    EpochEndOffset, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::{LeaderEpoch, PartitionId, Timestamp, TopicPartition};
use flowstone_replication::{FoundOffset, OffsetQuery};
use futures::{StreamExt, stream};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::reading::{READ_COMMITTED, code, exceeds, known_epoch, partition_of};
use crate::call::Call;
use crate::topic_names::{TopicName, topic_id};

/// Maximum total time for the offset lookups of one request.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The `replica_id` of consumers. Other senders have no isolation level.
const CONSUMER: i32 = -1;

// Timestamps with a special meaning in `ListOffsets`.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The offset lookup for one partition in a request.
struct Lookup<'a> {
    topic: &'a ByteString,
    partition: i32,
    current_leader_epoch: i32,
    /// Query that says which offset to look up. `Ok(None)` if the client asked for the end of an unknown epoch.
    query: Result<Option<OffsetQuery>, ErrorCode>,
}

impl Lookup<'_> {
    fn topic(&self) -> TopicName {
        TopicName { name: self.topic.clone(), id: Uuid::nil() }
    }

    fn leader_epoch(&self) -> Option<LeaderEpoch> {
        Some(LeaderEpoch::new(self.current_leader_epoch)).filter(|epoch| *epoch != LeaderEpoch::NONE)
    }
}

/// Result of a [`Lookup`]. `Ok(None)` if no offset matches.
type Found = Result<Option<FoundOffset>, ErrorCode>;

/// A partition that a request names, and whether it names it more than once.
type Asked<'a> = (&'a ListOffsetsPartition, bool);

pub(super) async fn list_offsets(call: &Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let asked = distinct(&request);
    let mut lookups = Vec::with_capacity(asked.iter().map(|(_, partitions)| partitions.len()).sum());
    for (topic, partitions) in &asked {
        lookups.extend(partitions.iter().map(|&(partition, is_repeated)| Lookup {
            topic,
            partition: partition.partition_index,
            current_leader_epoch: partition.current_leader_epoch,
            query: if is_repeated { Err(ErrorCode::INVALID_REQUEST) } else { query(partition.timestamp, call.version) },
        }));
    }
    let committed = request.isolation_level == READ_COMMITTED && request.replica_id == CONSUMER;
    let mut results = look_up_all(call, lookups, committed).await.into_iter();
    let topics = asked.into_iter().map(|(name, partitions)| {
        let partitions = partitions.into_iter().zip(&mut results).map(|((asked, _), result)| listed(asked, result));
        ListOffsetsTopicResponse { name: name.clone(), partitions: partitions.collect() }
    });
    ListOffsetsResponse { topics: topics.collect(), ..ListOffsetsResponse::default() }
}

/// Returns each topic and each of its partitions once, in the order of the request.
fn distinct(request: &ListOffsetsRequest) -> Vec<(&ByteString, Vec<Asked<'_>>)> {
    let (mut topics, mut places) = (Vec::new(), HashMap::new());
    for topic in request.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        let place = *places.entry(&topic.name).or_insert_with(|| {
            topics.push((&topic.name, Vec::new()));
            topics.len() - 1
        });
        topics[place].1.extend(topic.partitions.iter().map(|partition| (partition, false)));
    }
    for (_, partitions) in &mut topics {
        // Sorting is much faster than a hash set.
        let mut sorted: Vec<(i32, usize)> = partitions.iter().map(|(it, _)| it.partition_index).zip(0..).collect();
        sorted.sort_unstable();
        let mut is_kept = vec![false; sorted.len()];
        for same in sorted.chunk_by(|a, b| a.0 == b.0) {
            let first = same[0].1;
            (is_kept[first], partitions[first].1) = (true, same.len() > 1);
        }
        let mut is_kept = is_kept.into_iter();
        partitions.retain(|_| is_kept.next() == Some(true));
    }
    topics
}

fn listed(asked: &ListOffsetsPartition, result: Found) -> ListOffsetsPartitionResponse {
    let none = ListOffsetsPartitionResponse { partition_index: asked.partition_index, ..Default::default() };
    match result {
        Ok(Some(found)) => ListOffsetsPartitionResponse {
            // In version 0, Kafka lists the starts of segments. Clients use the first offset of the list.
            old_style_offsets: if asked.max_num_offsets > 0 { vec![found.offset.get()] } else { Vec::new() },
            timestamp: found.timestamp.get(),
            offset: found.offset.get(),
            leader_epoch: found.leader_epoch.get(),
            ..none
        },
        Ok(None) => none,
        Err(error_code) => ListOffsetsPartitionResponse { error_code, ..none },
    }
}

fn query(timestamp: i64, version: i16) -> Result<Option<OffsetQuery>, ErrorCode> {
    match (timestamp, version) {
        (0.., _) => Ok(Some(OffsetQuery::Timestamp(Timestamp::new(timestamp)))),
        (LATEST, _) => Ok(Some(OffsetQuery::End)),
        (EARLIEST, _) => Ok(Some(OffsetQuery::Start)),
        (MAX_TIMESTAMP, 7..) => Ok(Some(OffsetQuery::MaxTimestamp)),
        (EARLIEST_LOCAL, 8..) => Ok(Some(OffsetQuery::LocalStart)),
        (LATEST_TIERED, 9..) => Ok(Some(OffsetQuery::LastArchived)),
        (EARLIEST_PENDING_UPLOAD, 11..) => Ok(Some(OffsetQuery::ArchivedEnd)),
        _ => Err(ErrorCode::UNSUPPORTED_VERSION),
    }
}

pub(super) async fn offset_for_leader_epoch(
    call: &Call,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut lookups = Vec::new();
    for topic in &request.topics {
        lookups.extend(topic.partitions.iter().map(|asked| Lookup {
            topic: &topic.topic,
            partition: asked.partition,
            current_leader_epoch: asked.current_leader_epoch,
            query: Ok(known_epoch(asked.leader_epoch).map(OffsetQuery::EpochEnd)),
        }));
    }
    let mut results = look_up_all(call, lookups, false).await.into_iter();
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut results).map(|(asked, result)| {
            let found = result.unwrap_or_default();
            EpochEndOffset {
                error_code: result.err().unwrap_or(ErrorCode::NONE),
                partition: asked.partition,
                leader_epoch: found.map_or(LeaderEpoch::NONE, |found| found.leader_epoch).get(),
                end_offset: found.map_or(-1, |found| found.offset.get()),
            }
        });
        OffsetForLeaderTopicResult { topic: topic.topic, partitions: partitions.collect() }
    });
    OffsetForLeaderEpochResponse { topics: topics.collect(), ..OffsetForLeaderEpochResponse::default() }
}

/// Looks up an offset for each entry of `lookups`, and returns the results in the same order.
async fn look_up_all(call: &Call, lookups: Vec<Lookup<'_>>, committed: bool) -> Vec<Found> {
    let Call { node, caller, .. } = call;
    if exceeds(call, lookups.len(), node.config.limits.queries_per_request, "limits.queries_per_request") {
        return vec![Err(ErrorCode::INVALID_REQUEST); lookups.len()];
    }
    let mut published = PublishedOffsets::new(node, caller);
    // `open` has the lookups that the published offsets do not answer, each with its index in `results`.
    let (mut results, mut open, mut are_known) = (Vec::with_capacity(lookups.len()), Vec::new(), true);
    for of_topic in lookups.chunk_by(|a, b| a.topic == b.topic) {
        let topic = topic_id(node, &of_topic[0].topic()).ok();
        for lookup in of_topic {
            let tp = topic.map(|topic| TopicPartition::new(topic, PartitionId::new(lookup.partition)));
            let found = match (tp, lookup.query) {
                (Some(tp), Ok(Some(query))) if tp.topic != METADATA_TOPIC_ID => {
                    published.find(tp, lookup.leader_epoch(), query, committed)
                }
                _ => None,
            };
            if found.is_none() {
                are_known = are_known && tp.is_some_and(|tp| is_known(node, tp));
                open.push((results.len(), lookup));
            }
            results.push(Ok(found));
        }
    }
    if !are_known {
        // Another broker may have created the partition a moment ago.
        node.control.caught_up_soon().await;
    }
    let are_ends =
        open.iter().all(|(_, lookup)| matches!(lookup.query, Ok(Some(OffsetQuery::Start | OffsetQuery::End))));
    let deadline = Instant::now() + TIMEOUT;
    let answers = stream::iter(0..open.len()).map(|at| {
        let (place, lookup) = open[at];
        async move {
            // All clients try again after this code.
            let too_late = Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            (place, timeout_at(deadline, look_up(call, lookup, committed)).await.unwrap_or(too_late))
        }
    });
    let mut answers = answers.buffer_unordered(if are_ends { ENDS_AT_ONCE } else { QUERIES_AT_ONCE });
    while let Some((place, found)) = answers.next().await {
        results[place] = found;
    }
    results
}

async fn look_up(call: &Call, lookup: &Lookup<'_>, committed: bool) -> Found {
    let topic = call.permitted_topic(Operation::Describe, &lookup.topic());
    let tp = partition_of(&topic, lookup.partition).map_err(|error| call.code(&error));
    let (tp, query) = match (tp, lookup.query) {
        (Err(denied @ ErrorCode::TOPIC_AUTHORIZATION_FAILED), _) => return Err(denied),
        (_, Err(code)) | (Err(code), _) => return Err(code),
        (Ok(tp), Ok(query)) => (tp, query),
    };
    let ask = |query| look_up_at_leader(&call.node, &call.caller, tp, lookup.leader_epoch(), query, committed);
    let mut found = ask(query).await;
    // Version 0 cannot say that no record is as late as the timestamp.
    if matches!(found, Ok(None)) && (call.api, call.version) == (ApiKey::ListOffsets, 0) {
        found = ask(Some(OffsetQuery::End)).await;
    }
    found.map_err(|refusal| code(call, &refusal))
}

#[cfg(test)]
mod tests {
    use flowstone_kafka::messages::ListOffsetsTopic;

    use super::*;

    #[test]
    fn repeated_topics_and_partitions_are_listed_once_in_order() {
        let topic = |name: &'static str, numbers: &[i32]| {
            let partition = |&partition_index| ListOffsetsPartition { partition_index, ..Default::default() };
            ListOffsetsTopic { name: name.into(), partitions: numbers.iter().map(partition).collect() }
        };
        let topics = vec![topic("a", &[]), topic("b", &[5, 1, 5, 3]), topic("a", &[1]), topic("b", &[0, 3, 5])];
        let request = ListOffsetsRequest { topics, ..Default::default() };
        let mut listed = Vec::new();
        for (name, partitions) in distinct(&request) {
            listed.extend(partitions.iter().map(|(it, is_repeated)| (&**name, it.partition_index, *is_repeated)));
        }
        assert_eq!(listed, [("b", 5, true), ("b", 1, false), ("b", 3, true), ("b", 0, false), ("a", 1, false)]);
    }
}
