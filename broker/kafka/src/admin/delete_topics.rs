//! `DeleteTopics`: deletes topics, which are given by name or by id.

use std::collections::HashSet;

use bytestring::ByteString;
use flowstone_broker_node::access::Operation;
use flowstone_broker_node::admin::mutations::Mutation;
use flowstone_broker_node::admin::topics;
use flowstone_kafka::ErrorCode;
use flowstone_kafka::messages::{DeletableTopicResult, DeleteTopicsRequest, DeleteTopicsResponse};
use flowstone_protocol::{Error, TopicId};
use uuid::Uuid;

use super::items::{Items, timeout};
use super::refusal::{Refusal, error_fields};
use super::{lookup, mutation_quota};
use crate::call::Call;
use crate::topic_names::{TopicName, topic_id};

/// Name and id of a topic to delete. A request gives either the name or the id. A successful response contains both.
type NameAndId = (Option<ByteString>, Uuid);

pub(super) async fn delete_topics(call: &Call, request: DeleteTopicsRequest) -> DeleteTopicsResponse {
    let named = request.topic_names.into_iter().map(|name| (Some(name), Uuid::nil()));
    let asked = named.chain(request.topics.into_iter().map(|topic| (topic.name, topic.topic_id)));
    let items = Items::new(merge_aliases(call, asked.collect()).into_iter().map(|topic| (topic, ())));
    let results = items.run(timeout(request.timeout_ms), |topic, ()| delete_within_quota(call, topic)).await;
    let throttle_time_ms = mutation_quota::throttle_time_ms(call, &results);
    let responses = results.into_iter().map(|(asked, result)| {
        let (error_code, error_message) = error_fields(call, &result);
        let (name, topic_id) = result.unwrap_or(asked);
        DeletableTopicResult { name, topic_id, error_code, error_message }
    });
    DeleteTopicsResponse { throttle_time_ms, responses: responses.collect() }
}

/// Merges the entries that name one topic by its name and by its id. As in Kafka, such a topic is refused once.
fn merge_aliases(call: &Call, mut asked: Vec<NameAndId>) -> Vec<NameAndId> {
    let ids: HashSet<Uuid> = asked.iter().filter(|(name, _)| name.is_none()).map(|(_, id)| *id).collect();
    let mut merged = HashSet::new();
    for (name, id) in asked.iter_mut().filter(|(_, id)| id.is_nil()) {
        let known = name.as_ref().filter(|name| !ids.is_empty() && call.may_describe(name));
        let known = known.and_then(|name| lookup::topic(call, name).ok()).map(|it| Uuid::from_bytes(it.id.to_bytes()));
        if let Some(known) = known.filter(|known| ids.contains(known)) {
            *id = known;
            merged.insert(known);
        }
    }
    asked.retain(|(name, id)| name.is_some() || !merged.contains(id));
    asked
}

async fn delete_within_quota(call: &Call, topic: NameAndId) -> Result<NameAndId, Refusal> {
    let mutation = match &topic {
        (Some(name), _) => Mutation::Delete(name),
        (None, id) => Mutation::DeleteById(TopicId::from_bytes(id.into_bytes())),
    };
    let charge = mutation_quota::charge(call, mutation, false)?;
    charge.settle(call.node.access.audit.with_outcome_by(delete(call, topic), Refusal::outcome).await)
}

async fn delete(call: &Call, (name, id): NameAndId) -> Result<NameAndId, Refusal> {
    let Call { node, caller, .. } = call;
    match name {
        Some(name) if id.is_nil() => {
            lookup::may_exist(call, Operation::Delete, &name)?;
            let deleted = topics::delete_unpromised(node, caller, &name).await?;
            Ok((Some(name), Uuid::from_bytes(deleted.to_bytes())))
        }
        None if !id.is_nil() => match delete_by_id(call, id).await {
            Ok(name) => Ok((Some(name.into()), id)),
            Err(error) if error.code == flowstone_protocol::ErrorCode::UnknownTopic => {
                Err(Refusal::new(ErrorCode::UNKNOWN_TOPIC_ID, format!("The topic does not exist: {}", error.message)))
            }
            Err(error) => Err(error.into()),
        },
        _ => Err(Refusal::invalid_request("give either the name or the id of a topic")),
    }
}

/// Deletes the topic with this id, and returns its name.
async fn delete_by_id(call: &Call, id: Uuid) -> Result<String, Error> {
    let topic = TopicName { name: ByteString::new(), id };
    if topic_id(&call.node, &topic).is_err() {
        // Another broker may have created the topic a moment ago.
        call.node.control.caught_up_soon().await;
    }
    topics::delete_by_id(&call.node, &call.caller, call.permitted_topic(Operation::Delete, &topic)?).await
}
