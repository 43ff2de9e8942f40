//! `ShareGroupHeartbeat`: lets a share consumer join, stay in and leave its group. A heartbeat creates the queue, and
//! adds the member's topics to it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use flowstone_broker_node::access::{Operation, Resource};
use flowstone_broker_node::names::repeated;
use flowstone_broker_queues::admin;
use flowstone_coordination::metadata::table::Topic;
use flowstone_kafka::ErrorCode as Code;
use flowstone_kafka::messages::{
    ConsumerGroupAssignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicIdPartitions,
};
use flowstone_protocol::{Error, ErrorCode, TopicName};
use uuid::Uuid;

use super::coordinator::{check_no_consumer_group, coordinated, existing_queue, find_queue, known_queue};
use super::refusals::{Refused, check_group, check_member};
use crate::call::Call;
use crate::share::members::{Assignment, Coordinated, Heartbeat, JOINS, Refusal};

/// Member epoch with which a heartbeat leaves the group.
const LEAVES: i32 = -1;
/// Longest wait for the start offsets of new topics. The next heartbeat tries again.
const SUBSCRIBE_MAX: Duration = Duration::from_secs(10);

pub(super) async fn share_group_heartbeat(
    call: &Call,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    handled(call, &request).await.unwrap_or_else(|Refused { code, message }| ShareGroupHeartbeatResponse {
        error_code: code,
        error_message: message,
        ..ShareGroupHeartbeatResponse::default()
    })
}

async fn handled(call: &Call, request: &ShareGroupHeartbeatRequest) -> Result<ShareGroupHeartbeatResponse, Refused> {
    check(call, request)?;
    let (at, members) = (coordinated(call, &request.group_id)?, &call.shares().members);
    let (id, epoch) = (&*request.member_id, request.member_epoch);
    if epoch != JOINS {
        existing_queue(call, at.name).await?;
    } else if find_queue(&call.node, at.name).await.is_none() {
        check_no_consumer_group(call, at.name).await?;
    }
    let response = ShareGroupHeartbeatResponse { member_id: Some(id.into()), ..ShareGroupHeartbeatResponse::default() };
    if epoch == LEAVES {
        members.lock().leave(at, id, Instant::now()).map_err(|refusal| refused(call, refusal))?;
        return Ok(ShareGroupHeartbeatResponse { member_epoch: LEAVES, ..response });
    }
    let beat = parse(call, request);
    let topics = members.lock().heartbeat(at, beat, Instant::now()).map_err(|refusal| refused(call, refusal))?;
    let assignment = assignment(call, at, &topics).await.inspect_err(|_| {
        if epoch == JOINS {
            members.lock().leave(at, id, Instant::now()).ok();
        }
    })?;
    let (member_epoch, is_new) = members.lock().assign(at.name, id, &assignment).map_err(|it| refused(call, it))?;
    Ok(ShareGroupHeartbeatResponse {
        member_epoch,
        heartbeat_interval_ms: i32::try_from(call.shares().heartbeat_interval.as_millis()).unwrap_or(i32::MAX),
        assignment: (is_new || request.subscribed_topic_names.is_some()).then(|| to_assignment(&assignment)),
        ..response
    })
}

/// Checks the permissions, and the form of the request by Kafka's rules.
fn check(call: &Call, request: &ShareGroupHeartbeatRequest) -> Result<(), Refused> {
    check_group(call, Operation::Read, &request.group_id)?;
    check_member(&request.member_id)?;
    let topics = request.subscribed_topic_names.as_deref().unwrap_or_default();
    let may_describe = |name: &ByteString| call.check_early(Operation::Describe, Resource::Topic(repeated(name)));
    topics.iter().try_for_each(may_describe).map_err(|error| Refused::of_topic(call, error))?;
    let rules = [
        (request.group_id.trim().is_empty(), "the group id is empty"),
        (request.rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()), "the rack is empty"),
        (request.member_epoch == JOINS && topics.is_empty(), "a member that joins has to subscribe to topics"),
        (request.member_epoch < LEAVES, "the member epoch is not valid"),
    ];
    rules.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, mistake)| Err(Refused::invalid(mistake)))
}

fn parse<'a>(call: &Call, request: &'a ShareGroupHeartbeatRequest) -> Heartbeat<'a> {
    let topics = request.subscribed_topic_names.as_ref().map(|names| {
        // Kafka accepts names that no topic can have.
        let mut names: Vec<_> = names.iter().filter(|name| TopicName::new(&***name).is_ok()).collect();
        names.sort_unstable();
        names.dedup();
        names.into_iter().map(ByteString::to_string).collect()
    });
    Heartbeat {
        member: &request.member_id,
        epoch: request.member_epoch,
        rack: request.rack_id.as_deref(),
        topics,
        client_id: call.shown_client_id(),
        host: call.caller.address().map(|address| address.ip().to_string()).unwrap_or_default(),
    }
}

/// Adds a member's topics to the queue, and returns those whose start offsets are committed.
///
/// A topic that the member may only describe is not added, since that would change the queue for all workers. It is
/// assigned, as in Kafka, so that the member's fetches report the missing permission.
async fn assignment(call: &Call, at: Coordinated<'_>, names: &[String]) -> Result<Assignment, Refused> {
    let mut topics: Vec<Arc<Topic>> =
        call.node.table.with(|table| names.iter().filter_map(|name| table.topic_named(name).cloned()).collect());
    topics.retain(|topic| !topic.internal && call.may_describe(&topic.name));
    let is_missing = |topic: &Topic| {
        known_queue(&call.node, at.name).is_none_or(|queue| !queue.reads(&topic.name))
            && call.caller.may(Operation::Read, Resource::Topic(&topic.name))
    };
    let missing: Vec<_> = topics.iter().filter(|topic| is_missing(topic)).map(|topic| topic.name.clone()).collect();
    if !missing.is_empty() || known_queue(&call.node, at.name).is_none() {
        let subscribing = admin::share::subscribe(&call.shares().queues, &call.caller, at.name, missing);
        let late =
            |_| Err(Error::new(ErrorCode::TimedOut, "the queue's start offsets were not found in time; try again"));
        match tokio::time::timeout(SUBSCRIBE_MAX, subscribing).await.unwrap_or_else(late) {
            Ok(()) => {}
            // The member goes on with its other topics.
            Err(error) if is_passing(&error) && known_queue(&call.node, at.name).is_some() => {
                call.log_refusal(&format!("cannot add topics to queue `{}` yet: {}", at.name, error.message));
            }
            Err(error) if is_passing(&error) => {
                return Err(Refused::new(Code::COORDINATOR_NOT_AVAILABLE, error.message));
            }
            Err(error) => return Err(Refused::of(call, error)),
        }
        topics.retain(|topic| !is_missing(topic));
    }
    Ok(topics.iter().map(|topic| (topic.id, topic.partitions.len())).collect())
}

/// Returns whether a later heartbeat may succeed. A topic may have been deleted during this one.
fn is_passing(error: &Error) -> bool {
    error.is_retriable() || error.code == ErrorCode::UnknownTopic
}

fn to_assignment(assignment: &Assignment) -> ConsumerGroupAssignment {
    let topics = assignment.iter().map(|(topic, partitions)| TopicIdPartitions {
        topic_id: Uuid::from_bytes(topic.to_bytes()),
        partitions: (0..).take(*partitions).collect(),
    });
    ConsumerGroupAssignment { topic_partitions: topics.collect() }
}

fn refused(call: &Call, refusal: Refusal) -> Refused {
    let (code, why) = match refusal {
        Refusal::UnknownMember => (ErrorCode::UnknownMember, "the coordinator does not know this member; join again"),
        Refusal::OtherEpoch => (ErrorCode::StaleMemberEpoch, "the member has another epoch; join again"),
        Refusal::GroupFull => (ErrorCode::GroupFull, "the share group is full; stop members, or raise `group.members`"),
        Refusal::MemoryFull => (
            ErrorCode::GroupFull,
            "the share groups' members fill `limits.share_member_bytes` at this coordinator; run fewer, or raise it",
        ),
    };
    Refused::of(call, Error::new(code, why))
}
