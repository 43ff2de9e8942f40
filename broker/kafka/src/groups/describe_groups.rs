//! `DescribeGroups`: returns the members of consumer groups. Groups with broker-side partition assignment are presented
//! as if they used Kafka's classic protocol, so that older tools can show them too.

use bytes::Bytes;
use bytestring::ByteString;
use flowstone_broker_node::access::Resource;
use flowstone_broker_node::groups::calls::describe::{GroupActivity, GroupKind, describe};
use flowstone_broker_node::named_partitions::by_topic;
use flowstone_coordination::groups::state::{Group, Member};
use flowstone_kafka::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, ConsumerProtocolTopicPartitions, DescribeGroupsRequest,
    DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use flowstone_protocol::ErrorCode;

use super::names::{assignor, classic_state, client_host, message, optional, protocol_type};
use crate::call::Call;
use crate::cluster::allowed_operations;
use crate::each_group::each_group;

/// First `DescribeGroups` version that returns an error for an unknown group. Earlier versions describe such a group as
/// dead.
const NOT_FOUND: i16 = 6;

pub(super) async fn describe_groups(call: &Call, request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    let with_operations = request.include_authorized_operations;
    let groups = each_group(request.groups, ByteString::clone, |name| described(call, name, with_operations)).await;
    DescribeGroupsResponse { groups, ..DescribeGroupsResponse::default() }
}

async fn described(call: &Call, group_id: ByteString, with_operations: bool) -> DescribedGroup {
    let dead = || DescribedGroup { group_state: "Dead".into(), ..DescribedGroup::default() };
    let mut described = match describe(&call.node, &call.caller, &group_id).await {
        Ok((group, activity)) => to_group(call, &group, activity),
        Err(error) if error.code == ErrorCode::UnknownGroup && call.version < NOT_FOUND => dead(),
        Err(error) => {
            let base = if error.code == ErrorCode::UnknownGroup { dead() } else { DescribedGroup::default() };
            return DescribedGroup {
                error_code: call.code(&error),
                error_message: Some(message(&call.node, &group_id, "classic", error).into()),
                group_id,
                ..base
            };
        }
    };
    if with_operations {
        described.authorized_operations = allowed_operations(&call.caller, Resource::Group(&group_id));
    }
    DescribedGroup { group_id, ..described }
}

fn to_group(call: &Call, group: &Group, activity: GroupActivity) -> DescribedGroup {
    // During a round, a classic group has no protocol, and its members still have their last assignments.
    let is_stable = activity == GroupActivity::Stable;
    let protocol = match &group.classic {
        Some(generation) if is_stable => &generation.protocol,
        None if activity != GroupActivity::Empty => assignor(&group.assignor),
        _ => "",
    };
    let members = group.members.iter().map(|(id, member)| {
        let (member_metadata, member_assignment) = match group.classic {
            Some(_) if is_stable => (member.metadata.clone(), member.assignment.clone()),
            Some(_) => (Bytes::new(), member.assignment.clone()),
            None => in_consumer_format(call, member),
        };
        DescribedGroupMember {
            member_id: (&**id).into(),
            group_instance_id: optional(&member.instance),
            client_id: member.client_id.as_str().into(),
            client_host: client_host(&member.host),
            member_metadata,
            member_assignment,
        }
    });
    DescribedGroup {
        group_state: classic_state(activity).into(),
        protocol_type: protocol_type(&GroupKind::of(group)).into(),
        protocol_data: protocol.into(),
        members: members.collect(),
        ..DescribedGroup::default()
    }
}

/// Returns a group member's subscription and assignment, encoded as in Kafka's classic consumer protocol. Uses version
/// 0 of that format, which every client can decode.
fn in_consumer_format(call: &Call, member: &Member) -> (Bytes, Bytes) {
    let held = by_topic(&call.node, member.held()).into_iter();
    let held = held.filter(|topic| !topic.name.is_empty() && call.may_describe(&topic.name));
    let held = held.map(|topic| ConsumerProtocolTopicPartitions {
        topic: topic.name.into(),
        partitions: topic.partitions.iter().map(|partition| partition.get()).collect(),
    });
    let assignment = ConsumerProtocolAssignment { assigned_partitions: held.collect(), user_data: None };
    // The format has no patterns, so the assigned topics stand in for the member's pattern.
    let assigned = assignment.assigned_partitions.iter().map(|assigned| assigned.topic.clone());
    let mut topics: Vec<ByteString> = member.topics.iter().map(|name| name.as_str().into()).chain(assigned).collect();
    topics.sort_unstable();
    topics.dedup();
    let subscription = ConsumerProtocolSubscription { topics, ..ConsumerProtocolSubscription::default() };
    // Encoding fails only for names that are far longer than a topic's can be.
    (subscription.encode(0).unwrap_or_default(), assignment.encode(0).unwrap_or_default())
}
