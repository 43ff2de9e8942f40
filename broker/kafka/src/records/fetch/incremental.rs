//! Answers a `Fetch` request that continues a session. The request names only the partitions whose positions have
//! changed, and the response only those with news.

use flowstone_broker_node::access::Operation;
use flowstone_broker_node::records::poll::{Turn, poll_session};
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{FetchRequest, FetchResponse, FetchablePartitionResponse, FetchableTopicResponse};

use super::{answers, charged, fetcher, full, position, settings, throttled};
use crate::call::Call;
use crate::fetch_sessions::SessionPartitions;
use crate::throttle::topic_ref;
use crate::topic_names::TopicName;

/// Returns the response, or the error code that makes the client start over with all its partitions.
pub(super) async fn incremental(call: &Call, request: &FetchRequest) -> Result<FetchResponse, ErrorCode> {
    let (sessions, session_id) = (&call.fetch_sessions, request.session_id);
    let mut session = sessions.resume(fetcher(call), request)?;
    if session.partitions.entries.is_empty() {
        sessions.close(fetcher(call), session_id);
        return Ok(full(call, request).await);
    }
    let wait = {
        let topics = session.partitions.entries.values().map(|entry| topic_ref(&entry.topic.name, entry.topic.id));
        call.reads.wait(&call.node, &call.caller, topics)
    };
    let response =
        if wait.is_zero() { news(call, request, &mut session.partitions).await } else { Some(throttled(wait).await) };
    let Some(response) = response else {
        sessions.close(fetcher(call), session_id);
        return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
    };
    session.suspend();
    Ok(FetchResponse { session_id, ..response })
}

/// Waits for records, and returns a response with the partitions that have news. Returns `None` if the client's login
/// ends meanwhile; `session` is then unusable.
async fn news(call: &Call, request: &FetchRequest, session: &mut SessionPartitions) -> Option<FetchResponse> {
    let (settings, rules) = (settings(call, request), call.node.access.rules());
    let (entries, mut partitions) = (&session.entries, Vec::new());
    let mut last_topic: Option<(&TopicName, _)> = None;
    let position_of = |turn: Turn| {
        let entry = &entries[&turn];
        // Neighbours of one topic share a check, so that a denial is not recorded for each.
        last_topic.take_if(|(topic, _)| **topic != entry.topic);
        let (_, id) =
            last_topic.get_or_insert_with(|| (&entry.topic, call.permitted_topic(Operation::Read, &entry.topic)));
        let from = position(id, &entry.asked);
        partitions.push(from.as_ref().ok().map(|from| from.tp));
        from
    };
    let polled = poll_session(&call.node, &call.caller, &settings, &mut session.watch, position_of);
    let (turns, results) = call.unless_revoked(polled).await.ok()?;
    let (answers, node_endpoints) = answers(call, request, &rules, results, &partitions);
    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    for (turn, answer) in turns.into_iter().zip(answers) {
        let Some((topic, partition_index)) = session.answered(turn, &answer) else { continue };
        let answer = FetchablePartitionResponse { partition_index, ..answer };
        match responses.last_mut() {
            Some(last) if last.topic_id == topic.id && last.topic == topic.name => last.partitions.push(answer),
            _ => responses.push(FetchableTopicResponse {
                topic: topic.name,
                topic_id: topic.id,
                partitions: vec![answer],
            }),
        }
    }
    Some(charged(call, FetchResponse { responses, node_endpoints, ..FetchResponse::default() }))
}
