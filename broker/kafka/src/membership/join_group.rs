//! `JoinGroup`: adds a member to a classic group. The response follows when all members have joined.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_broker_node::groups::calls::classic::join;
use flowstone_coordination::groups::classic::{JoinRequest, Joined, Protocol, Refusal};
use flowstone_kafka::messages::{JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember};
use uuid::Uuid;

use super::refusals::code;
use crate::call::Call;

/// First `JoinGroup` version in which a new member gets `MEMBER_ID_REQUIRED` and must rejoin with the id it was given.
const ID_FIRST: i16 = 4;
/// First `JoinGroup` version whose response can tell the group leader to skip computing an assignment.
const SKIPS_ASSIGNMENT: i16 = 9;
/// First `JoinGroup` version in which an error response has a null `protocol_name` instead of an empty one.
const NO_PROTOCOL: i16 = 7;

pub(super) async fn join_group(call: &Call, request: JoinGroupRequest) -> JoinGroupResponse {
    let (group, member, parsed) = (request.group_id.to_string(), request.member_id.to_string(), parse(call, &request));
    // Frees the frame before the wait for the other members.
    drop(request);
    let joined = call.unless_revoked(join(&call.node, &call.caller, &group, parsed)).await;
    match joined.unwrap_or_else(|error| Err(error.into())) {
        Ok(joined) => to_response(joined),
        Err(refusal) => JoinGroupResponse {
            error_code: code(call, &refusal),
            protocol_name: (call.version < NO_PROTOCOL).then(Default::default),
            member_id: match refusal {
                Refusal::NeedsId(id) => (&*id).into(),
                _ => member.into(),
            },
            ..JoinGroupResponse::default()
        },
    }
}

fn parse(call: &Call, request: &JoinGroupRequest) -> JoinRequest {
    let client_id = call.shown_client_id();
    let instance = request.group_instance_id.as_deref().unwrap_or_default().to_owned();
    let name = if instance.is_empty() { &client_id } else { &instance };
    let ms = |ms: i32| Duration::from_millis(u64::try_from(ms).unwrap_or_default());
    JoinRequest {
        member: (&*request.member_id).into(),
        new_id: format!("{name}-{}", Uuid::new_v4()).into(),
        session_timeout: ms(request.session_timeout_ms),
        rebalance_timeout: ms(request.rebalance_timeout_ms),
        protocol_type: request.protocol_type.to_string(),
        protocols: parse_protocols(request),
        needs_id: call.version >= ID_FIRST,
        can_skip_assignment: call.version >= SKIPS_ASSIGNMENT,
        host: String::new(),
        instance,
        client_id,
    }
}

/// Returns the group protocols that a `JoinGroup` request offers. Each protocol's metadata is copied, because a slice
/// would keep the whole request in memory.
fn parse_protocols(request: &JoinGroupRequest) -> Vec<Protocol> {
    let mut protocols: Vec<Protocol> = Vec::with_capacity(request.protocols.len());
    let mut names = std::collections::HashSet::new();
    for protocol in &request.protocols {
        if names.insert(&*protocol.name) {
            protocols.push(Protocol {
                name: protocol.name.to_string(),
                metadata: Bytes::copy_from_slice(&protocol.metadata),
            });
        }
    }
    protocols
}

fn to_response(joined: Joined) -> JoinGroupResponse {
    let text = |text: &Arc<str>| (&**text).into();
    let members = joined.members.iter().map(|member| JoinGroupResponseMember {
        member_id: text(&member.id),
        group_instance_id: (!member.instance.is_empty()).then(|| member.instance.as_str().into()),
        metadata: member.metadata.clone(),
    });
    JoinGroupResponse {
        generation_id: joined.generation,
        protocol_type: Some(joined.protocol_type.into()),
        protocol_name: Some(joined.protocol.into()),
        leader: text(&joined.leader),
        skip_assignment: joined.skip_assignment,
        member_id: text(&joined.member),
        members: members.collect(),
        ..JoinGroupResponse::default()
    }
}
