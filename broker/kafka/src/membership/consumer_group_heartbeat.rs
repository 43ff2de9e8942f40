//! `ConsumerGroupHeartbeat`: lets a consumer join, stay in and leave a group whose partitions the broker assigns
//! (KIP-848). Clients of Flowstone's own protocol can be members of the same group.

use std::sync::Arc;
use std::time::Duration;

use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::groups::calls::members::REBALANCE_TIMEOUT_MAX;
use flowstone_broker_node::groups::calls::polling::{Heartbeat, MemberResponse, heartbeat, join, leave};
use flowstone_broker_node::groups::calls::well_named;
use flowstone_broker_node::names::repeated;
use flowstone_coordination::groups::assignment::Assignor;
use flowstone_coordination::groups::commands::{Join, Subscription};
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    ConsumerGroupAssignment, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicIdPartitions,
};
use flowstone_protocol::{Error, ErrorCode, PartitionId, TopicId, TopicName, TopicPartition};
use uuid::Uuid;

use crate::call::Call;
use crate::permissions::denied_code;

/// Member epoch with which a heartbeat asks to join the group.
const JOINS: i32 = 0;
const LEAVES: i32 = -1;
const LEAVES_FOR_A_WHILE: i32 = -2;
/// Session timeout of group members that use `ConsumerGroupHeartbeat`. That API does not let a member choose one.
const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

pub(super) async fn consumer_group_heartbeat(
    call: &Call,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    handled(call, request).await.unwrap_or_else(|(error_code, why)| ConsumerGroupHeartbeatResponse {
        error_code,
        error_message: Some(why.into()),
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

/// Kafka error code and message with which a heartbeat is refused.
type Refused = (Code, String);

async fn handled(
    call: &Call,
    request: ConsumerGroupHeartbeatRequest,
) -> Result<ConsumerGroupHeartbeatResponse, Refused> {
    let (joins, is_well_named) = (request.member_epoch == JOINS, well_named(&request.group_id).is_ok());
    let refused = |error: Error| {
        let code = match error.code {
            // The members of the group assign the partitions themselves.
            ErrorCode::InvalidGroup if is_well_named => Code::GROUP_ID_NOT_FOUND,
            // The group uses the assignor `tasks`.
            ErrorCode::Unsupported if joins => Code::INCONSISTENT_GROUP_PROTOCOL,
            ErrorCode::FencedInstance if joins => Code::UNRELEASED_INSTANCE_ID,
            _ => call.code(&error),
        };
        (code, error.message)
    };
    check_subscription(call, &request)?;
    if let Some(mistake) = mistake(call, &request) {
        return Err((Code::INVALID_REQUEST, mistake.to_owned()));
    }
    let assignor = assignor(&request)?;
    let member: Arc<str> = match &*request.member_id {
        "" => Uuid::new_v4().to_string().into(),
        id => id.into(),
    };
    let id = Some((&*member).into());
    let told = match request.member_epoch {
        JOINS => join(&call.node, &call.caller, parse_join(call, request, member, assignor)).await,
        epoch @ (LEAVES | LEAVES_FOR_A_WHILE) => {
            let keeps_place = epoch == LEAVES_FOR_A_WHILE;
            let instance = request.instance_id.as_deref().unwrap_or_default();
            leave(&call.node, &call.caller, &request.group_id, member, instance, keeps_place).await.map_err(refused)?;
            return Ok(ConsumerGroupHeartbeatResponse {
                member_id: id,
                member_epoch: epoch,
                ..ConsumerGroupHeartbeatResponse::default()
            });
        }
        _ => heartbeat(&call.node, &call.caller, parse_heartbeat(request, member)).await,
    };
    let MemberResponse { member_epoch, heartbeat_interval, partitions } = told.map_err(refused)?;
    Ok(ConsumerGroupHeartbeatResponse {
        member_id: id,
        member_epoch,
        heartbeat_interval_ms: i32::try_from(heartbeat_interval.as_millis()).unwrap_or(i32::MAX),
        assignment: partitions.map(|partitions| ConsumerGroupAssignment { topic_partitions: by_topic(&partitions) }),
        ..ConsumerGroupHeartbeatResponse::default()
    })
}

/// Checks that the caller may describe every topic in its subscription. Fails with `TOPIC_AUTHORIZATION_FAILED` if not.
/// The permission to read the group is checked before the topics, so a group authorization error takes precedence.
fn check_subscription(call: &Call, request: &ConsumerGroupHeartbeatRequest) -> Result<(), Refused> {
    let Some(topics) = request.subscribed_topic_names.as_ref().filter(|_| request.member_epoch >= JOINS) else {
        return Ok(());
    };
    let refused = |resource, error: Error| (denied_code(resource), error.message);
    let group = Resource::Group(repeated(&request.group_id));
    call.check_early(Operation::Read, group).map_err(|error| refused(group, error))?;
    let mut topics = topics.iter().map(|name| Resource::Topic(repeated(name)));
    topics.try_for_each(|topic| call.check_early(Operation::Describe, topic).map_err(|error| refused(topic, error)))
}

/// Returns what is wrong with the form of a request, by Kafka's rules.
fn mistake(call: &Call, request: &ConsumerGroupHeartbeatRequest) -> Option<&'static str> {
    let is_blank = |text: &str| text.bytes().all(|byte| byte <= b' ');
    let joins = request.member_epoch == JOINS;
    let subscribes = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let owns_nothing = request.topic_partitions.as_ref().is_some_and(Vec::is_empty);
    let lacks_instance = request.member_epoch == LEAVES_FOR_A_WHILE && request.instance_id.is_none();
    let rules = [
        (is_blank(&request.member_id) && (!joins || call.version > 0), "the member id is empty"),
        (is_blank(&request.group_id), "the group id is empty"),
        (request.instance_id.as_deref().is_some_and(is_blank), "the instance id is empty"),
        (request.rack_id.as_deref().is_some_and(is_blank), "the rack is empty"),
        (joins && request.rebalance_timeout_ms == -1, "a member that joins has to name its rebalance timeout"),
        (joins && !owns_nothing, "a member that joins has to send an empty list of partitions"),
        (joins && !subscribes, "a member that joins has to subscribe to topics"),
        (lacks_instance, "a member that leaves for a while has to name its instance id"),
        (request.member_epoch < LEAVES_FOR_A_WHILE, "the member epoch is not valid"),
    ];
    rules.into_iter().find_map(|(is_broken, mistake)| is_broken.then_some(mistake))
}

/// Returns Flowstone's name of the assignor that a request asks for; empty for any.
fn assignor(request: &ConsumerGroupHeartbeatRequest) -> Result<&'static str, Refused> {
    match request.server_assignor.as_deref() {
        None => Ok(""),
        Some("uniform") => Ok(Assignor::Sticky.name()),
        Some("range") => Ok(Assignor::Range.name()),
        Some(name) => {
            let what = format!("ServerAssignor {} is not supported; choose `uniform` or `range`", repeated(name));
            Err((Code::UNSUPPORTED_ASSIGNOR, what))
        }
    }
}

fn parse_join(call: &Call, request: ConsumerGroupHeartbeatRequest, member: Arc<str>, assignor: &str) -> Join {
    let rules = &call.node.config.group;
    let session_timeout = SESSION_TIMEOUT.clamp(rules.session_timeout_min, rules.session_timeout_max);
    Join {
        group: (&*request.group_id).into(),
        member,
        epoch: 0,
        instance: request.instance_id.unwrap_or_default().to_string(),
        client_id: call.shown_client_id(),
        host: String::new(),
        identity: None,
        rack: request.rack_id.unwrap_or_default().to_string(),
        subscription: Subscription {
            topics: names(request.subscribed_topic_names).unwrap_or_default(),
            pattern: request.subscribed_topic_regex.unwrap_or_default().to_string(),
        },
        assignor: assignor.to_owned(),
        session_timeout_ms: i32::try_from(session_timeout.as_millis()).unwrap_or(i32::MAX),
        // 0 stands for the broker's default. Many programs choose the largest number there is.
        rebalance_timeout_ms: request.rebalance_timeout_ms.clamp(0, REBALANCE_TIMEOUT_MAX.as_millis() as i32),
        owned: Vec::new(),
    }
}

fn parse_heartbeat(request: ConsumerGroupHeartbeatRequest, member: Arc<str>) -> Heartbeat {
    let subscribes = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    Heartbeat {
        group: request.group_id.to_string(),
        member,
        instance: request.instance_id.unwrap_or_default().to_string(),
        epoch: request.member_epoch,
        wants_all: request.rebalance_timeout_ms != -1 && subscribes && request.topic_partitions.is_some(),
        topics: names(request.subscribed_topic_names),
        pattern: request.subscribed_topic_regex.map(|pattern| pattern.to_string()),
        owned: request.topic_partitions.map(|topics| parse_partitions(&topics)),
    }
}

/// Returns the names of a subscription without those that no topic can have. Kafka accepts such names.
fn names(names: Option<Vec<bytestring::ByteString>>) -> Option<Vec<String>> {
    names.map(|names| {
        names.iter().map(|name| name.to_string()).filter(|name| TopicName::new(name.as_str()).is_ok()).collect()
    })
}

fn parse_partitions(topics: &[TopicIdPartitions]) -> Vec<TopicPartition> {
    let partitions = topics.iter().flat_map(|topic| {
        let id = TopicId::from_bytes(topic.topic_id.into_bytes());
        topic
            .partitions
            .iter()
            .map(move |partition| TopicPartition { topic: id, partition: PartitionId::new(*partition) })
    });
    partitions.collect()
}

/// Converts a sorted list of partitions to one entry per topic.
fn by_topic(partitions: &[TopicPartition]) -> Vec<TopicIdPartitions> {
    let topics = partitions.chunk_by(|a, b| a.topic == b.topic).map(|chunk| TopicIdPartitions {
        topic_id: Uuid::from_bytes(chunk[0].topic.to_bytes()),
        partitions: chunk.iter().map(|tp| tp.partition.get()).collect(),
    });
    topics.collect()
}
