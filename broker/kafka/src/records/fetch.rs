//! `Fetch`: reads the batches of many partitions.
//!
//! A *full* request names all of a client's partitions, and may open a fetch session (KIP-227). An *incremental*
//! request continues a session.

mod incremental;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::metrics::Api;
use flowstone_broker_node::records::leader_epoch::Refusal;
use flowstone_broker_node::records::poll::{Content, PollFrom, PollSettings, Polled, poll};
use flowstone_broker_node::records::preferred_replica::nearer_brokers;
use flowstone_coordination::access::AccessRules;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{
    DivergingEpoch, FetchPartition, FetchRequest, FetchResponse, FetchablePartitionResponse, FetchableTopicResponse,
    LeaderIdAndEpoch, NodeEndpoint,
};
use flowstone_protocol::{Error, Offset, TopicId, TopicPartition};

use self::incremental::incremental;
use super::aborted::listed;
use super::batches::records;
use super::reading::{READ_COMMITTED, code, exceeds, known_epoch, partition_of};
use crate::call::Call;
use crate::cluster::current_leader;
use crate::fetch_sessions::{Fetcher, partition_count};
use crate::throttle::{FETCH_HOLD_MAX, throttle_ms, topic_ref};
use crate::topic_names::TopicName;

/// First `Fetch` version whose clients can read from followers (KIP-392).
const FOLLOWERS_SINCE: i16 = 11;
/// First `Fetch` version that identifies topics by id (KIP-516).
const TOPIC_IDS_SINCE: i16 = 13;
/// First `Fetch` version whose clients switch to the new leader that an error response names (KIP-951).
const HINTS_SINCE: i16 = 16;
/// Session epoch of a full request that opens a session.
const OPENING_EPOCH: i32 = 0;
/// Session epoch of a full request that wants no session.
const SESSIONLESS_EPOCH: i32 = -1;

pub(super) async fn fetch(call: &Call, request: FetchRequest) -> FetchResponse {
    call.node.metrics.received(Api::Fetch, 0);
    if matches!(request.session_epoch, OPENING_EPOCH | SESSIONLESS_EPOCH) {
        call.fetch_sessions.close(fetcher(call), request.session_id);
        return full(call, &request).await;
    }
    let answered = incremental(call, &request).await;
    answered.unwrap_or_else(|error_code| FetchResponse { error_code, ..FetchResponse::default() })
}

/// Answers for all partitions that `request` names. Opens a session if the client asks for one.
async fn full(call: &Call, request: &FetchRequest) -> FetchResponse {
    let Call { node, caller, .. } = call;
    if exceeds(call, partition_count(request), node.config.limits.fetch_partitions, "limits.fetch_partitions") {
        return response(request, std::iter::repeat_with(|| refused(ErrorCode::INVALID_REQUEST)));
    }
    let wait = call.reads.wait(node, caller, request.topics.iter().map(|it| topic_ref(&it.topic, it.topic_id)));
    if !wait.is_zero() {
        return throttled(wait).await;
    }
    let (settings, rules, positions) = (settings(call, request), node.access.rules(), positions(call, request));
    let partitions: Vec<_> = positions.iter().map(|from| from.as_ref().ok().map(|from| from.tp)).collect();
    let results = call.unless_revoked(poll(node, caller, &settings, positions)).await;
    let results = results.unwrap_or_else(|error| partitions.iter().map(|_| Err(error.clone().into())).collect());
    let (answers, node_endpoints) = answers(call, request, &rules, results, &partitions);
    let mut response = FetchResponse { node_endpoints, ..response(request, answers.into_iter()) };
    if request.session_epoch == OPENING_EPOCH {
        response.session_id = call.fetch_sessions.open(fetcher(call), request, &response);
    }
    charged(call, response)
}

fn fetcher(call: &Call) -> Fetcher<'_> {
    Fetcher { principal: call.caller.principal(), uses_topic_ids: call.version >= TOPIC_IDS_SINCE }
}

/// Returns the response for a client that gets no records for the time `wait`. As in Kafka, it has no partitions.
async fn throttled(wait: Duration) -> FetchResponse {
    let held = wait.min(FETCH_HOLD_MAX);
    tokio::time::sleep(held).await;
    // Java's client takes a response without partitions for a fault, unless it has a throttle time.
    FetchResponse { throttle_time_ms: throttle_ms(wait - held).max(1), ..FetchResponse::default() }
}

/// Charges the records of `response` to the client's quota, and adds the resulting pause to the response.
fn charged(call: &Call, response: FetchResponse) -> FetchResponse {
    let sent = response.responses.iter().filter_map(|topic| {
        let bytes: usize = topic.partitions.iter().filter_map(|answer| answer.records.as_ref()).map(Bytes::len).sum();
        (bytes > 0).then(|| (TopicName { name: topic.topic.clone(), id: topic.topic_id }, bytes))
    });
    let pause = call.reads.charge(&call.node, &call.caller, sent.collect());
    FetchResponse { throttle_time_ms: throttle_ms(pause), ..response }
}

/// Converts the results of a poll to answers, and returns them with the addresses of the leaders that they name.
/// `results[i]` belongs to `partitions[i]`.
///
/// `rules` are the access rules from before the poll. A client that has lost a permission since gets no records.
fn answers(
    call: &Call,
    request: &FetchRequest,
    rules: &Arc<AccessRules>,
    results: Vec<Result<Polled, Refusal>>,
    partitions: &[Option<TopicPartition>],
) -> (Vec<FetchablePartitionResponse>, Vec<NodeEndpoint>) {
    call.fetch_sessions.visited.inc_by(results.len() as u64);
    let have_rules_changed = !Arc::ptr_eq(rules, &call.node.access.rules());
    let mut endpoints = Vec::new();
    let answers = results.into_iter().zip(partitions).map(|(mut result, tp)| {
        if have_rules_changed
            && result.is_ok()
            && let Some(Err(error)) = tp.map(|tp| check_again(call, tp))
        {
            result = Err(error.into());
        }
        if let Err(Refusal::Failed(error)) = &result {
            call.node.metrics.refused(Api::Fetch, error);
        }
        let error_code = match result {
            Ok(polled) => return answered(call, polled, request.isolation_level == READ_COMMITTED),
            // No leader has sent this client here, so it takes the follower for the leader.
            Err(Refusal::FollowerBehind) if request.rack_id.is_empty() => ErrorCode::NOT_LEADER_OR_FOLLOWER,
            Err(refusal) => code(call, &refusal),
        };
        let hint = tp.and_then(|tp| leader_hint(call, tp, error_code, &mut endpoints));
        FetchablePartitionResponse { current_leader: hint.unwrap_or_default(), ..refused(error_code) }
    });
    (answers.collect(), endpoints)
}

/// Checks that the client still has its login, and the permission to read `tp`.
fn check_again(call: &Call, tp: TopicPartition) -> Result<(), Error> {
    let Some(topic) = call.node.table.with(|table| table.topic(tp.topic).cloned()) else { return Ok(()) };
    call.caller.still_valid()?;
    call.check_early(Operation::Read, Resource::Topic(&topic.name))
}

fn settings(call: &Call, request: &FetchRequest) -> PollSettings {
    PollSettings {
        bytes_min: usize::try_from(request.min_bytes).unwrap_or_default(),
        bytes_max: call.reads.bytes_max(&call.caller, request.max_bytes),
        wait_max: Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or_default()),
        committed: request.isolation_level == READ_COMMITTED,
        any_replica: call.version >= FOLLOWERS_SINCE,
        side: call.node.side_of(&request.rack_id),
        nearer: nearer_brokers(&call.node, &request.rack_id, |broker| {
            broker.kafka_listeners.iter().any(|listener| *listener.name == *call.listener)
        }),
    }
}

fn positions(call: &Call, request: &FetchRequest) -> Vec<Result<PollFrom, Error>> {
    let mut positions = Vec::new();
    for topic in &request.topics {
        let id = call.permitted_topic(Operation::Read, &TopicName { name: topic.topic.clone(), id: topic.topic_id });
        positions.extend(topic.partitions.iter().map(|asked| position(&id, asked)));
    }
    positions
}

fn position(topic: &Result<TopicId, Error>, asked: &FetchPartition) -> Result<PollFrom, Error> {
    Ok(PollFrom {
        tp: partition_of(topic, asked.partition)?,
        offset: Offset::new(asked.fetch_offset),
        bytes_max: usize::try_from(asked.partition_max_bytes).unwrap_or_default(),
        leader_epoch: known_epoch(asked.current_leader_epoch),
        last_epoch: known_epoch(asked.last_fetched_epoch),
    })
}

/// Builds a full response from `answers`, which must have one entry per requested partition, in the request's
/// order. No partition may be left out, because the Java consumer discards a response whose partitions differ from
/// those it requested.
fn response(request: &FetchRequest, mut answers: impl Iterator<Item = FetchablePartitionResponse>) -> FetchResponse {
    let topics = request.topics.iter().map(|topic| {
        let pairs = topic.partitions.iter().zip(&mut answers);
        let partitions =
            pairs.map(|(asked, answer)| FetchablePartitionResponse { partition_index: asked.partition, ..answer });
        let partitions = partitions.collect();
        FetchableTopicResponse { topic: topic.topic.clone(), topic_id: topic.topic_id, partitions }
    });
    FetchResponse { responses: topics.collect(), ..FetchResponse::default() }
}

fn answered(call: &Call, polled: Polled, committed: bool) -> FetchablePartitionResponse {
    let mut answer = FetchablePartitionResponse {
        high_watermark: polled.high_watermark.get(),
        last_stable_offset: polled.last_stable_offset.get(),
        log_start_offset: polled.log_start.get(),
        records: Some(Bytes::new()),
        ..FetchablePartitionResponse::default()
    };
    match polled.content {
        Content::Nothing => answer.aborted_transactions = committed.then(Vec::new),
        Content::Batches { from, bytes, aborted } => {
            call.node.metrics.sent_bytes(Api::Fetch, bytes.len());
            let records = records(bytes.chunks, from, call.version);
            answer.aborted_transactions = committed.then(|| listed(aborted, &records, from));
            answer.records = Some(records);
        }
        Content::Diverged { epoch, end } => {
            answer.diverging_epoch = DivergingEpoch { epoch: epoch.get(), end_offset: end.get() };
        }
        Content::Nearer(broker) => answer.preferred_read_replica = broker.get(),
    }
    answer
}

fn refused(error_code: ErrorCode) -> FetchablePartitionResponse {
    // Some clients fail at null records, even beside an error.
    let records = Some(Bytes::new());
    // Kafka sends an empty list if it refuses the partition before it looks at a log.
    let early =
        [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::UNKNOWN_TOPIC_ID, ErrorCode::TOPIC_AUTHORIZATION_FAILED];
    let aborted_transactions = early.contains(&error_code).then(Vec::new);
    FetchablePartitionResponse {
        error_code,
        high_watermark: -1,
        records,
        aborted_transactions,
        ..FetchablePartitionResponse::default()
    }
}

/// Returns the partition's current leader if the error `code` means that the client should retry there (KIP-951). Adds
/// the leader's address to `endpoints`.
fn leader_hint(
    call: &Call,
    tp: TopicPartition,
    code: ErrorCode,
    endpoints: &mut Vec<NodeEndpoint>,
) -> Option<LeaderIdAndEpoch> {
    let is_elsewhere = code == ErrorCode::NOT_LEADER_OR_FOLLOWER && call.node.leader(tp).by != Some(call.node.id);
    if call.version < HINTS_SINCE || !(is_elsewhere || code == ErrorCode::FENCED_LEADER_EPOCH) {
        return None;
    }
    current_leader(call, tp, endpoints)
}
