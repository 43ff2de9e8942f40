//! `OffsetFetch`: returns the committed offsets of groups.

use std::collections::{BTreeMap, HashSet};

use bytestring::ByteString;
use flowstone_broker_node::access::Operation;
use flowstone_broker_node::groups::calls::offsets::{Fetched, IfPending, OffsetFetch, fetch};
use flowstone_broker_node::named_partitions::by_topic;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics, OffsetFetchResponse,
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions, OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
};
use flowstone_protocol::{PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

use super::batches::{learn_topics, topic_ids};
use crate::call::Call;
use crate::each_group::each_group;
use crate::topic_names::TopicName;

/// First `OffsetFetch` version whose response has an error code for the whole group.
const GROUP_ERROR: i16 = 2;
/// First `OffsetFetch` version whose requests can name several groups.
const SEVERAL: i16 = 8;
/// First `OffsetFetch` version that names topics by id.
const BY_ID: i16 = 10;

type Offsets = BTreeMap<TopicPartition, OffsetFetchResponsePartitions>;

pub(super) async fn offset_fetch(call: &Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let if_pending = if request.require_stable { IfPending::Refuse } else { IfPending::Ignore };
    if call.version >= SEVERAL {
        let groups =
            each_group(request.groups, |group| group.group_id.clone(), |group| of_group(call, group, if_pending)).await;
        return OffsetFetchResponse { groups, ..OffsetFetchResponse::default() };
    }
    let group = of_group(call, from_old_form(request), if_pending).await;
    let topics = group.topics.into_iter().map(to_old_form).collect();
    OffsetFetchResponse { topics, error_code: group.error_code, ..OffsetFetchResponse::default() }
}

async fn of_group(call: &Call, mut group: OffsetFetchRequestGroup, if_pending: IfPending) -> OffsetFetchResponseGroup {
    let wanted = OffsetFetch {
        group: group.group_id.to_string(),
        member: (group.member_id.is_some() || group.member_epoch >= 0)
            .then(|| (group.member_id.as_deref().unwrap_or_default().into(), group.member_epoch)),
        partitions: None,
        is_kafka: true,
        if_pending,
    };
    let found = match &mut group.topics {
        Some(topics) => of_topics(call, wanted, topics).await,
        None => of_all_topics(call, wanted).await,
    };
    let (topics, error_code) = match found {
        Ok(topics) => (topics, Code::NONE),
        Err(code) if call.version >= GROUP_ERROR => (Vec::new(), code),
        Err(code) => (
            group.topics.iter().flatten().map(|topic| to_topic(topic, |index| no_offset(index, code))).collect(),
            Code::NONE,
        ),
    };
    OffsetFetchResponseGroup { group_id: group.group_id, topics, error_code }
}

async fn of_topics(
    call: &Call,
    wanted: OffsetFetch,
    topics: &mut [OffsetFetchRequestTopics],
) -> Result<Vec<OffsetFetchResponseTopics>, Code> {
    let names: Vec<_> = topics.iter().map(|topic| TopicName { name: topic.name.clone(), id: topic.topic_id }).collect();
    if !learn_topics(&call.node, &names).await {
        // The group may have offsets in the unknown topic. "No offset" would make the consumer skip or repeat records.
        return Err(Code::COORDINATOR_LOAD_IN_PROGRESS);
    }
    let ids = topic_ids(call, Operation::Describe, &names);
    let mut partitions = HashSet::new();
    for (topic, id) in topics.iter_mut().zip(&ids) {
        // A repeated partition is answered once, because its metadata may be large.
        topic.partition_indexes.retain(|index| id.ok().is_none_or(|id| partitions.insert(tp(id, *index))));
    }
    let mut offsets =
        fetched(call, OffsetFetch { partitions: Some(partitions.into_iter().collect()), ..wanted }).await?;
    let unknown = if call.version >= BY_ID { Code::UNKNOWN_TOPIC_ID } else { Code::NONE };
    let topics = topics.iter().zip(ids).map(|(topic, id)| {
        to_topic(topic, |index| match id {
            Err(code @ Code::TOPIC_AUTHORIZATION_FAILED) => no_offset(index, code),
            _ => id.ok().and_then(|id| offsets.remove(&tp(id, index))).unwrap_or_else(|| no_offset(index, unknown)),
        })
    });
    Ok(topics.collect())
}

async fn of_all_topics(call: &Call, wanted: OffsetFetch) -> Result<Vec<OffsetFetchResponseTopics>, Code> {
    let mut offsets = fetched(call, wanted).await?;
    let ids: HashSet<Uuid> = offsets.keys().map(|tp| Uuid::from_bytes(tp.topic.to_bytes())).collect();
    let topics: Vec<_> = ids.into_iter().map(|id| TopicName { name: ByteString::new(), id }).collect();
    if !learn_topics(&call.node, &topics).await {
        // A topic that a new coordinator does not know yet would be missing from a list that looks complete.
        return Err(Code::COORDINATOR_LOAD_IN_PROGRESS);
    }
    let existing = by_topic(&call.node, offsets.keys().copied()).into_iter().filter(|topic| !topic.name.is_empty());
    let topics = existing.map(|topic| OffsetFetchResponseTopics {
        partitions: topic.partitions.iter().filter_map(|index| offsets.remove(&tp(topic.topic, index.get()))).collect(),
        name: topic.name.into(),
        topic_id: Uuid::from_bytes(topic.topic.to_bytes()),
    });
    Ok(topics.collect())
}

async fn fetched(call: &Call, wanted: OffsetFetch) -> Result<Offsets, Code> {
    let fetched = fetch(&call.node, &call.caller, wanted).await.map_err(|error| call.code(&error))?;
    Ok(fetched.into_iter().map(|fetched| (fetched.0, to_partition(call, fetched))).collect())
}

fn tp(topic: TopicId, index: i32) -> TopicPartition {
    TopicPartition::new(topic, PartitionId::new(index))
}

fn to_topic(
    topic: &OffsetFetchRequestTopics,
    offset: impl FnMut(i32) -> OffsetFetchResponsePartitions,
) -> OffsetFetchResponseTopics {
    let partitions = topic.partition_indexes.iter().copied().map(offset).collect();
    OffsetFetchResponseTopics { name: topic.name.clone(), topic_id: topic.topic_id, partitions }
}

fn to_partition(call: &Call, (tp, offset): Fetched) -> OffsetFetchResponsePartitions {
    let partition_index = tp.partition.get();
    match offset {
        Ok(Some(offset)) => OffsetFetchResponsePartitions {
            partition_index,
            committed_offset: offset.offset.get(),
            committed_leader_epoch: offset.leader_epoch.get(),
            metadata: Some((&*offset.metadata).into()),
            error_code: Code::NONE,
        },
        Ok(None) => no_offset(partition_index, Code::NONE),
        Err(error) => no_offset(partition_index, call.topic_code(&error)),
    }
}

fn no_offset(partition_index: i32, error_code: Code) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(ByteString::new()),
        error_code,
    }
}

fn from_old_form(request: OffsetFetchRequest) -> OffsetFetchRequestGroup {
    let topics = request.topics.map(|topics| {
        let topics = topics.into_iter().map(|topic| OffsetFetchRequestTopics {
            name: topic.name,
            topic_id: Uuid::nil(),
            partition_indexes: topic.partition_indexes,
        });
        topics.collect()
    });
    OffsetFetchRequestGroup { group_id: request.group_id, topics, ..OffsetFetchRequestGroup::default() }
}

fn to_old_form(topic: OffsetFetchResponseTopics) -> OffsetFetchResponseTopic {
    let partitions = topic.partitions.into_iter().map(|partition| OffsetFetchResponsePartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        metadata: partition.metadata,
        error_code: partition.error_code,
    });
    OffsetFetchResponseTopic { name: topic.name, partitions: partitions.collect() }
}
