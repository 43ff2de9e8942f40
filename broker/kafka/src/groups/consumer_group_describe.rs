//! `ConsumerGroupDescribe`: returns the members of consumer groups that use server-side partition assignment.

use bytestring::ByteString;
use flowstone_broker_node::access::Resource;
use flowstone_broker_node::groups::calls::describe::{GroupKind, describe};
use flowstone_broker_node::named_partitions::by_topic;
use flowstone_coordination::groups::state::Member;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, DescribedAssignment, DescribedConsumerGroup,
    DescribedConsumerGroupMember, DescribedTopicPartitions,
};
use flowstone_protocol::TopicPartition;
use uuid::Uuid;

use super::names::{assignor, client_host, consumer_state, message, optional};
use crate::call::Call;
use crate::cluster::allowed_operations;
use crate::each_group::each_group;

/// Value of `member_type` for a member that uses the classic protocol.
const CLASSIC_MEMBER: i8 = 0;
/// Value of `member_type` for a member that uses the consumer protocol of KIP-848.
const CONSUMER_MEMBER: i8 = 1;
/// Member epoch that is reported for a static member that has left temporarily.
const AWAY_EPOCH: i32 = -2;

pub(super) async fn consumer_group_describe(
    call: &Call,
    request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    let with_operations = request.include_authorized_operations;
    let groups = each_group(request.group_ids, ByteString::clone, |name| described(call, name, with_operations)).await;
    ConsumerGroupDescribeResponse { groups, ..ConsumerGroupDescribeResponse::default() }
}

async fn described(call: &Call, group_id: ByteString, with_operations: bool) -> DescribedConsumerGroup {
    let mut base = DescribedConsumerGroup { group_id, ..DescribedConsumerGroup::default() };
    if base.group_id.is_empty() {
        return DescribedConsumerGroup { error_code: Code::INVALID_GROUP_ID, ..base };
    }
    let (error_code, why) = match describe(&call.node, &call.caller, &base.group_id).await {
        Ok((group, activity)) if GroupKind::of(&group) == GroupKind::Broker => {
            if with_operations {
                base.authorized_operations = allowed_operations(&call.caller, Resource::Group(&base.group_id));
            }
            let chosen = if group.members.is_empty() { &call.node.config.group.assignor } else { &group.assignor };
            return DescribedConsumerGroup {
                group_state: consumer_state(activity).into(),
                group_epoch: group.epoch,
                assignment_epoch: group.assigned_epoch,
                assignor_name: assignor(chosen).into(),
                members: group.members.iter().map(|(id, member)| to_member(call, id, member)).collect(),
                ..base
            };
        }
        // Clients send `DescribeGroups` after this code.
        Ok(_) => (Code::GROUP_ID_NOT_FOUND, format!("Group {} is not a consumer group.", base.group_id)),
        Err(error) => (call.code(&error), message(&call.node, &base.group_id, "consumer", error)),
    };
    DescribedConsumerGroup { error_code, error_message: Some(why.into()), ..base }
}

fn to_member(call: &Call, id: &str, member: &Member) -> DescribedConsumerGroupMember {
    DescribedConsumerGroupMember {
        member_id: id.into(),
        instance_id: optional(&member.instance),
        rack_id: optional(&member.rack),
        member_epoch: if member.away { AWAY_EPOCH } else { member.epoch },
        client_id: member.client_id.as_str().into(),
        client_host: client_host(&member.host),
        subscribed_topic_names: member.topics.iter().map(|name| name.as_str().into()).collect(),
        subscribed_topic_regex: Some(member.pattern.as_str().into()),
        assignment: to_assignment(call, member.held()),
        target_assignment: to_assignment(call, member.target.iter().copied()),
        member_type: if member.is_classic() { CLASSIC_MEMBER } else { CONSUMER_MEMBER },
    }
}

fn to_assignment(call: &Call, partitions: impl Iterator<Item = TopicPartition>) -> DescribedAssignment {
    let visible = by_topic(&call.node, partitions).into_iter();
    let visible = visible.filter(|topic| !topic.name.is_empty() && call.may_describe(&topic.name));
    let topics = visible.map(|topic| DescribedTopicPartitions {
        topic_id: Uuid::from_bytes(topic.topic.to_bytes()),
        topic_name: topic.name.into(),
        partitions: topic.partitions.iter().map(|partition| partition.get()).collect(),
    });
    DescribedAssignment { topic_partitions: topics.collect() }
}
