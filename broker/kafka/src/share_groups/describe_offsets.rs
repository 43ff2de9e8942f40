//! `DescribeShareGroupOffsets`: returns a queue's lowest unfinished offset and its lag in each partition. Any broker
//! answers it.

use std::collections::BTreeMap;

use flowstone_broker_node::access::Operation;
use flowstone_broker_node::groups::calls::well_named;
use flowstone_broker_queues::admin;
use flowstone_kafka::messages::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup,
    DescribeShareGroupOffsetsResponsePartition as Partition, DescribeShareGroupOffsetsResponseTopic as Topic,
};
use flowstone_protocol::{Error, ErrorCode, pb};
use uuid::Uuid;

use super::refusals::{Refused, check_group};
use crate::call::Call;
use crate::each_group::each_group;
use crate::topic_names::{TopicName, topic_id};

/// The partitions of a queue by topic and number.
type Offsets = BTreeMap<String, BTreeMap<i32, Partition>>;

pub(super) async fn describe_share_group_offsets(
    call: &Call,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let groups = each_group(request.groups, |group| group.group_id.clone(), |group| described(call, group)).await;
    DescribeShareGroupOffsetsResponse { groups, ..DescribeShareGroupOffsetsResponse::default() }
}

async fn described(
    call: &Call,
    asked: DescribeShareGroupOffsetsRequestGroup,
) -> DescribeShareGroupOffsetsResponseGroup {
    let DescribeShareGroupOffsetsRequestGroup { group_id, topics } = asked;
    let (topics, refused) = match (offsets(call, &group_id).await, topics) {
        (Err(refused), _) => (Vec::new(), refused),
        (Ok(all), None) => {
            (all.into_iter().map(|(name, it)| whole_topic(call, name, it)).collect(), Refused::default())
        }
        (Ok(all), Some(topics)) => {
            (topics.into_iter().map(|it| asked_topic(call, &all, it)).collect(), Refused::default())
        }
    };
    DescribeShareGroupOffsetsResponseGroup {
        group_id,
        topics,
        error_code: refused.code,
        error_message: refused.message,
    }
}

/// Returns the partitions of the topics that the caller may describe. As in Kafka, an unknown group has none.
async fn offsets(call: &Call, name: &str) -> Result<Offsets, Refused> {
    check_group(call, Operation::Describe, name)?;
    well_named(name).map_err(|error| Refused::of(call, error))?;
    let request = pb::DescribeQueueRequest { name: name.to_owned(), open_jobs_max: 0 };
    let partitions = match admin::describe(&call.shares().queues, &call.caller, request).await {
        Ok(described) => described.partitions,
        Err(error) if error.code == ErrorCode::UnknownQueue => Vec::new(),
        Err(error) => return Err(Refused::of(call, error)),
    };
    let mut offsets = Offsets::new();
    for partition in partitions {
        let shown = match partition.error {
            Some(error) => without_offset(partition.partition, Refused::of(call, Error::from_detail(&error))),
            None => Partition {
                partition_index: partition.partition,
                start_offset: partition.lowest_unfinished,
                leader_epoch: partition.leader_epoch,
                lag: i64::try_from(partition.lag).unwrap_or(i64::MAX),
                ..Partition::default()
            },
        };
        offsets.entry(partition.topic).or_default().insert(shown.partition_index, shown);
    }
    Ok(offsets)
}

fn whole_topic(call: &Call, name: String, partitions: BTreeMap<i32, Partition>) -> Topic {
    let topic = TopicName { name: name.into(), id: Uuid::nil() };
    let topic_id = topic_id(&call.node, &topic).map_or(Uuid::nil(), |id| Uuid::from_bytes(id.to_bytes()));
    Topic { topic_name: topic.name, topic_id, partitions: partitions.into_values().collect() }
}

fn asked_topic(call: &Call, offsets: &Offsets, asked: DescribeShareGroupOffsetsRequestTopic) -> Topic {
    let topic_name = asked.topic_name;
    let id = call.permitted_topic(Operation::Describe, &TopicName { name: topic_name.clone(), id: Uuid::nil() });
    let (topic_id, refused) = match id {
        Ok(id) => (Uuid::from_bytes(id.to_bytes()), Refused::default()),
        Err(error) if error.code == ErrorCode::UnknownTopic => (Uuid::nil(), Refused::default()),
        Err(error) => (Uuid::nil(), Refused::of_topic(call, error)),
    };
    let known = offsets.get(&*topic_name).filter(|_| !topic_id.is_nil());
    let partition = |index: i32| {
        known.and_then(|known| known.get(&index).cloned()).unwrap_or_else(|| without_offset(index, refused.clone()))
    };
    Topic { partitions: asked.partitions.into_iter().map(partition).collect(), topic_name, topic_id }
}

fn without_offset(partition_index: i32, Refused { code, message }: Refused) -> Partition {
    Partition { partition_index, start_offset: -1, error_code: code, error_message: message, ..Partition::default() }
}
