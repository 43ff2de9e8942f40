//! `ShareGroupDescribe`: returns the members of share groups. Workers that use gRPC are not members.

use std::time::Instant;

use bytestring::ByteString;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    DescribedAssignment, DescribedShareGroup, DescribedShareGroupMember, DescribedTopicPartitions,
    ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};
use uuid::Uuid;

use super::coordinator::{coordinated, existing_queue, state};
use super::refusals::{Refused, check_group};
use crate::call::Call;
use crate::cluster::allowed_operations;
use crate::each_group::each_group;
use crate::share::members::Member;

/// The name of Kafka's assignor for share groups. Here, every member gets all partitions of its topics.
const ASSIGNOR: &str = "simple";

pub(super) async fn share_group_describe(
    call: &Call,
    request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    let with_operations = request.include_authorized_operations;
    let describe = |group_id: ByteString| async move {
        match described(call, &group_id, with_operations).await {
            Ok(group) => DescribedShareGroup { group_id, ..group },
            Err(Refused { code: error_code, message: error_message }) => {
                DescribedShareGroup { group_id, error_code, error_message, ..DescribedShareGroup::default() }
            }
        }
    };
    let groups = each_group(request.group_ids, ByteString::clone, describe).await;
    ShareGroupDescribeResponse { groups, ..ShareGroupDescribeResponse::default() }
}

async fn described(call: &Call, name: &str, with_operations: bool) -> Result<DescribedShareGroup, Refused> {
    check_group(call, Operation::Describe, name)?;
    let at = coordinated(call, name)?;
    existing_queue(call, name).await?;
    let group = call.shares().members.lock().group(at, Instant::now()).cloned();
    let mut described = DescribedShareGroup {
        group_state: state(group.is_some()).into(),
        assignor_name: ASSIGNOR.into(),
        ..DescribedShareGroup::default()
    };
    if let Some(group) = group {
        (described.group_epoch, described.assignment_epoch) = (group.epoch, group.epoch);
        described.members = group.members.into_iter().map(|(id, member)| to_member(call, id, member)).collect();
    }
    let mut assigned = described.members.iter().flat_map(|member| &member.assignment.topic_partitions);
    if !assigned.all(|topic| call.may_describe(&topic.topic_name)) {
        let why = "the group's members have topics that this client may not describe";
        return Err(Refused::new(Code::TOPIC_AUTHORIZATION_FAILED, why));
    }
    if with_operations {
        described.authorized_operations = allowed_operations(&call.caller, Resource::Group(name));
    }
    Ok(described)
}

fn to_member(call: &Call, id: String, member: Member) -> DescribedShareGroupMember {
    let topics = member.assignment.iter().filter_map(|(topic, partitions)| {
        Some(DescribedTopicPartitions {
            topic_id: Uuid::from_bytes(topic.to_bytes()),
            topic_name: call.node.table.with(|table| table.topic(*topic).map(|topic| topic.name.as_str().into()))?,
            partitions: (0..).take(*partitions).collect(),
        })
    });
    DescribedShareGroupMember {
        member_id: id.into(),
        assignment: DescribedAssignment { topic_partitions: topics.collect() },
        rack_id: member.rack.map(Into::into),
        member_epoch: member.epoch,
        client_id: member.client_id.into(),
        // Some tools always strip the first character.
        client_host: format!("/{}", member.host).into(),
        subscribed_topic_names: member.topics.iter().map(|name| name.as_str().into()).collect(),
    }
}
