//! `ListOffsets` and `OffsetForLeaderEpoch`: find the start or end offset of a partition, or an offset by timestamp or
//! by leader epoch.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::time::Duration;

use bytestring::ByteString;
use flowstone_broker_node::access::Operation;
use flowstone_broker_node::records::offsets::{QUERIES_AT_ONCE, look_up_at_leader};
use flowstone_broker_node::routing::is_known;
use flowstone_kafka::messages::{
    EpochEndOffset, ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use flowstone_kafka::{ApiKey, ErrorCode};
use flowstone_protocol::{LeaderEpoch, Timestamp};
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

pub(super) async fn list_offsets(call: &Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    // The response has one entry for each partition, in the order of the request. A repeated partition is refused.
    let (mut lookups, mut asked, mut places) = (Vec::<Lookup<'_>>::new(), Vec::new(), HashMap::<_, usize>::new());
    for topic in &request.topics {
        for partition in &topic.partitions {
            match places.entry((&topic.name, partition.partition_index)) {
                Entry::Occupied(place) => lookups[*place.get()].query = Err(ErrorCode::INVALID_REQUEST),
                Entry::Vacant(place) => {
                    place.insert(lookups.len());
                    asked.push((&topic.name, partition));
                    lookups.push(Lookup {
                        topic: &topic.name,
                        partition: partition.partition_index,
                        current_leader_epoch: partition.current_leader_epoch,
                        query: query(partition.timestamp, call.version),
                    });
                }
            }
        }
    }
    let committed = request.isolation_level == READ_COMMITTED && request.replica_id == CONSUMER;
    let (mut topics, mut places) = (Vec::<ListOffsetsTopicResponse>::new(), HashMap::new());
    for ((name, partition), result) in asked.into_iter().zip(look_up_all(call, lookups, committed).await) {
        let place = *places.entry(name).or_insert_with(|| {
            topics.push(ListOffsetsTopicResponse { name: name.clone(), partitions: Vec::new() });
            topics.len() - 1
        });
        topics[place].partitions.push(listed(partition, result));
    }
    ListOffsetsResponse { topics, ..ListOffsetsResponse::default() }
}

fn listed(
    asked: &ListOffsetsPartition,
    result: Result<Option<FoundOffset>, ErrorCode>,
) -> ListOffsetsPartitionResponse {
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
async fn look_up_all(
    call: &Call,
    lookups: Vec<Lookup<'_>>,
    committed: bool,
) -> Vec<Result<Option<FoundOffset>, ErrorCode>> {
    let Call { node, caller, .. } = call;
    if exceeds(call, lookups.len(), node.config.limits.queries_per_request, "limits.queries_per_request") {
        return vec![Err(ErrorCode::INVALID_REQUEST); lookups.len()];
    }
    let topic = |lookup: &Lookup<'_>| TopicName { name: lookup.topic.clone(), id: Uuid::nil() };
    let tp = |lookup: &Lookup<'_>| partition_of(&topic_id(node, &topic(lookup)), lookup.partition);
    if !lookups.iter().all(|lookup| tp(lookup).is_ok_and(|tp| is_known(node, tp))) {
        // Another broker may have created the partition a moment ago.
        node.control.caught_up_soon().await;
    }
    let deadline = Instant::now() + TIMEOUT;
    let results = stream::iter(0..lookups.len()).map(|at| {
        let lookup = &lookups[at];
        async move {
            let topic = call.permitted_topic(Operation::Describe, &topic(lookup));
            let tp = partition_of(&topic, lookup.partition).map_err(|error| call.code(&error));
            let (tp, query) = match (tp, lookup.query) {
                (Err(denied @ ErrorCode::TOPIC_AUTHORIZATION_FAILED), _) => return Err(denied),
                (_, Err(code)) | (Err(code), _) => return Err(code),
                (Ok(tp), Ok(query)) => (tp, query),
            };
            let epoch = Some(LeaderEpoch::new(lookup.current_leader_epoch)).filter(|epoch| *epoch != LeaderEpoch::NONE);
            let look_up = |query| look_up_at_leader(node, caller, tp, epoch, query, committed);
            let found = async {
                match look_up(query).await? {
                    // Version 0 cannot say that no record is as late as the timestamp.
                    None if (call.api, call.version) == (ApiKey::ListOffsets, 0) => {
                        look_up(Some(OffsetQuery::End)).await
                    }
                    found => Ok(found),
                }
            };
            match timeout_at(deadline, found).await {
                Ok(found) => found.map_err(|refusal| code(call, &refusal)),
                // All clients try again after this code.
                Err(_) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            }
        }
    });
    results.buffered(QUERIES_AT_ONCE).collect().await
}
