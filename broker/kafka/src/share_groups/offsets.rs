//! `AlterShareGroupOffsets` moves a queue without members to other offsets. `DeleteShareGroupOffsets` removes topics
//! from it.

use std::collections::{BTreeMap, BTreeSet};

use bytestring::ByteString;
use flowstone_broker_node::access::Operation;
use flowstone_broker_queues::admin;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, AlterShareGroupOffsetsResponsePartition,
    AlterShareGroupOffsetsResponseTopic, DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic,
};
use flowstone_protocol::{Offset, PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

use super::coordinator::{check_empty, check_no_consumer_group, coordinated, existing_queue, known_queue};
use super::refusals::{Refused, check_group};
use crate::call::Call;
use crate::topic_names::TopicName;

pub(super) async fn alter_share_group_offsets(
    call: &Call,
    request: AlterShareGroupOffsetsRequest,
) -> AlterShareGroupOffsetsResponse {
    let (responses, Refused { code: error_code, message: error_message }) = split(altered(call, request).await);
    AlterShareGroupOffsetsResponse { responses, error_code, error_message, ..Default::default() }
}

pub(super) async fn delete_share_group_offsets(
    call: &Call,
    request: DeleteShareGroupOffsetsRequest,
) -> DeleteShareGroupOffsetsResponse {
    let (responses, Refused { code: error_code, message: error_message }) = split(deleted(call, request).await);
    DeleteShareGroupOffsetsResponse { responses, error_code, error_message, ..Default::default() }
}

async fn altered(
    call: &Call,
    request: AlterShareGroupOffsetsRequest,
) -> Result<Vec<AlterShareGroupOffsetsResponseTopic>, Refused> {
    let name = &*request.group_id;
    check_changeable(call, Operation::Read, name).await?;
    if known_queue(&call.node, name).is_none() {
        check_no_consumer_group(call, name).await?;
    }
    // A repeated partition gets its last offset.
    let (mut starts, mut responses) = (BTreeMap::new(), Vec::new());
    for topic in &request.topics {
        let id = readable(call, &topic.topic_name);
        let partitions = topic.partitions.iter().map(|asked| {
            let partition = PartitionId::new(asked.partition_index);
            let checked =
                id.clone().and_then(|id| check_start(call, TopicPartition::new(id, partition), asked.start_offset));
            if checked.is_ok() {
                starts.insert((&*topic.topic_name, partition), Offset::new(asked.start_offset));
            }
            let Refused { code: error_code, message: error_message } = checked.err().unwrap_or_default();
            AlterShareGroupOffsetsResponsePartition {
                partition_index: asked.partition_index,
                error_code,
                error_message,
            }
        });
        let (topic_name, partitions) = (topic.topic_name.clone(), partitions.collect());
        responses.push(AlterShareGroupOffsetsResponseTopic { topic_name, topic_id: shown_id(&id), partitions });
    }
    let starts = starts.into_iter().map(|((topic, partition), offset)| (topic.to_owned(), partition, offset)).collect();
    let set = call.audited(admin::share::set_offsets(&call.shares().queues, &call.caller, name, starts)).await;
    set.map(|()| responses).map_err(|error| Refused::of(call, error))
}

async fn deleted(
    call: &Call,
    request: DeleteShareGroupOffsetsRequest,
) -> Result<Vec<DeleteShareGroupOffsetsResponseTopic>, Refused> {
    let name = &*request.group_id;
    check_changeable(call, Operation::Delete, name).await?;
    let queue = existing_queue(call, name).await?;
    let (mut removed, mut responses) = (BTreeSet::new(), Vec::new());
    for topic_name in request.topics.iter().map(|topic| topic.topic_name.clone()) {
        let id = readable(call, &topic_name).and_then(|id| match queue.reads(&topic_name) {
            true => Ok(id),
            false => {
                Err(Refused::new(Code::UNKNOWN_TOPIC_OR_PARTITION, "the share group has no offsets in this topic"))
            }
        });
        removed.extend(id.is_ok().then(|| topic_name.to_string()));
        let (topic_id, Refused { code: error_code, message: error_message }) =
            (shown_id(&id), id.err().unwrap_or_default());
        responses.push(DeleteShareGroupOffsetsResponseTopic { topic_name, topic_id, error_code, error_message });
    }
    if !removed.is_empty() {
        let removing =
            admin::share::remove_topics(&call.shares().queues, &call.caller, name, removed.into_iter().collect());
        removing.await.map_err(|error| Refused::of(call, error))?;
    }
    Ok(responses)
}

/// Checks the permission, and that the group has no members.
async fn check_changeable(call: &Call, operation: Operation, name: &str) -> Result<(), Refused> {
    check_group(call, operation, name)?;
    // The queue or a topic may have just been created through another broker.
    call.node.control.caught_up_soon().await;
    check_empty(call, coordinated(call, name)?)
}

fn readable(call: &Call, name: &ByteString) -> Result<TopicId, Refused> {
    let topic = TopicName { name: name.clone(), id: Uuid::nil() };
    call.permitted_topic(Operation::Read, &topic).map_err(|error| Refused::of_topic(call, error))
}

fn check_start(call: &Call, tp: TopicPartition, offset: i64) -> Result<(), Refused> {
    if call.node.table.with(|table| table.partition(tp).is_none()) {
        return Err(Refused::new(Code::UNKNOWN_TOPIC_OR_PARTITION, "the topic has no such partition"));
    }
    if offset < 0 { Err(Refused::invalid("the start offset is negative")) } else { Ok(()) }
}

fn shown_id(id: &Result<TopicId, Refused>) -> Uuid {
    id.as_ref().map_or(Uuid::nil(), |id| Uuid::from_bytes(id.to_bytes()))
}

fn split<T>(result: Result<Vec<T>, Refused>) -> (Vec<T>, Refused) {
    result.map_or_else(|refused| (Vec::new(), refused), |topics| (topics, Refused::default()))
}
