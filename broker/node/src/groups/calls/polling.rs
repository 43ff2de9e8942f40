//! Handles consumer group members that poll with Kafka's `ConsumerGroupHeartbeat` instead of using a gRPC stream. Each
//! request reports the partitions that the member owns, and the response contains the member's assignment.

use std::sync::Arc;
use std::time::Duration;

use flowstone_coordination::groups::commands::{Join, Subscription, fenced_instance, unknown_member};
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};

use super::members::{Joined, Membership, heartbeat_interval, join_with};
use super::{caught_up, coordinated, led_groups, read};
use crate::access::{Caller, Operation, Resource};
use crate::coordinator_routing::coordinator;
use crate::node::Node;

/// Response to a member's join or heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberResponse {
    pub member_epoch: i32,
    pub heartbeat_interval: Duration,
    /// The member's complete assignment. `None` if it is unchanged since the last response.
    pub partitions: Option<Vec<TopicPartition>>,
}

/// A group member's heartbeat. A field is `None` if its value is unchanged since the member's previous heartbeat.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    pub group: String,
    pub member: Arc<str>,
    /// Instance id of a static member; empty if the request has none.
    pub instance: String,
    /// Last member epoch that the member has received.
    pub epoch: i32,
    pub topics: Option<Vec<String>>,
    pub pattern: Option<String>,
    /// Partitions that the member reads.
    pub owned: Option<Vec<TopicPartition>>,
    /// Whether the response must contain the assignment even if it is unchanged.
    pub wants_all: bool,
}

/// Adds a member that uses `ConsumerGroupHeartbeat` to its group, and waits briefly for the member's first assignment.
///
/// # Errors
/// As for [`members::join`](super::members::join).
pub async fn join(node: &Arc<Node>, caller: &Caller, join: Join) -> Result<MemberResponse, Error> {
    let Joined { member, heartbeat_interval, .. } = join_with(node, caller, join, true).await?;
    member.led.polled(&member.group, &member.id, |polled| polled.report(0, std::iter::empty()));
    // If there are no partitions yet, the member gets them with a later heartbeat.
    member.led.assigned_soon(&member.group).await;
    told(&member, heartbeat_interval, true)
}

/// Handles a consumer group member's `ConsumerGroupHeartbeat` request.
///
/// # Errors
/// - as for [`leave`];
/// - `STALE_MEMBER_EPOCH` if the heartbeat's epoch is higher than the member's current epoch, or if the member has left
///   for a while. The member must rejoin.
pub async fn heartbeat(node: &Arc<Node>, caller: &Caller, heartbeat: Heartbeat) -> Result<MemberResponse, Error> {
    let Heartbeat { group, member, instance, epoch, topics, pattern, owned, wants_all } = heartbeat;
    let member = membership(node, caller, &group, member, &instance).await?;
    let known = member.led.view.with(|table| table.group(&member.group)?.members.get(&member.id).cloned());
    let known = known.filter(|known| known.polls()).ok_or_else(|| member.no_member())?;
    if epoch > known.epoch {
        let what = format!("member epoch {epoch} was never given, the current one is {}; join again", known.epoch);
        return Err(Error::new(ErrorCode::StaleMemberEpoch, what));
    }
    if known.away {
        return Err(Error::new(ErrorCode::StaleMemberEpoch, "the member has left its group; join again"));
    }
    member.note_message();
    let subscription = (topics.is_some() || pattern.is_some()).then(|| Subscription {
        topics: topics.unwrap_or_else(|| known.topics.clone()),
        pattern: pattern.unwrap_or_else(|| known.pattern.clone()),
    });
    let owned: Option<Vec<_>> = owned.map(|owned| owned.into_iter().filter(|tp| known.holds(*tp)).collect());
    let kept = member.led.polled(&member.group, &member.id, |polled| {
        if let Some(owned) = owned {
            polled.report(epoch, owned.into_iter());
        }
        let has_released = known.revoking.iter().any(|tp| !polled.may_read(*tp));
        has_released.then(|| known.held().filter(|tp| polled.may_read(*tp)).collect())
    });
    member.heartbeat(node, caller, known.epoch, kept, subscription).await?;
    // A member with an old epoch may have missed the last response.
    told(&member, heartbeat_interval(node, known.session_timeout()), wants_all || epoch < known.epoch)
}

/// Removes a member from its group. If `keep_place` is set, a static member keeps its partitions until it returns.
///
/// # Errors
/// - `UNKNOWN_GROUP` if there is no such group, or its partitions are not assigned by the coordinator;
/// - `UNKNOWN_MEMBER` if the member or its instance id is not in the group;
/// - `FENCED_INSTANCE` if another member has the instance id.
pub async fn leave(
    node: &Arc<Node>,
    caller: &Caller,
    group: &str,
    member: Arc<str>,
    instance: &str,
    keep_place: bool,
) -> Result<(), Error> {
    membership(node, caller, group, member, instance).await?.leave(node, keep_place).await
}

/// Returns whether this broker coordinates a group that `caller` may read, and in which `member` polls.
pub fn is_polling(node: &Node, caller: &Caller, group: &str, member: &str) -> bool {
    let polls = coordinator(node, InternalTopic::Groups, group).and_then(|partition| {
        read(&partition, |table| table.group(group).and_then(|it| it.members.get(member)).is_some_and(|it| it.polls()))
    });
    polls.unwrap_or(false) && caller.may(Operation::Read, Resource::Group(group))
}

async fn membership(
    node: &Node,
    caller: &Caller,
    group: &str,
    id: Arc<str>,
    instance: &str,
) -> Result<Membership, Error> {
    let (group, partition) = coordinated(node, caller, Operation::Read, group)?;
    let member = Membership { led: led_groups(node, partition.tp)?, group, id, session: Arc::default(), polls: true };
    if check_place(&member, instance).is_err() {
        // Clients give up after these errors, so a deposed coordinator must not send them.
        caught_up(node, &partition).await?;
        check_place(&member, instance)?;
    }
    Ok(member)
}

/// Checks that the coordinator assigns the partitions of the member's group, and that `instance`, unless it is empty,
/// belongs to the member.
fn check_place(member: &Membership, instance: &str) -> Result<(), Error> {
    member.led.view.with(|table| {
        let Some(group) = table.group(&member.group).filter(|group| group.has_coordinator_assignment()) else {
            let what = format!("there is no group `{}` with this group protocol; join it first", member.group);
            return Err(Error::new(ErrorCode::UnknownGroup, what));
        };
        match group.instance(instance) {
            None if !instance.is_empty() => Err(unknown_member(&member.group)),
            Some(holder) if *holder != member.id => Err(fenced_instance()),
            _ => Ok(()),
        }
    })
}

fn told(member: &Membership, heartbeat_interval: Duration, wants_all: bool) -> Result<MemberResponse, Error> {
    let found = member.led.view.with(|table| {
        let known = table.group(&member.group)?.members.get(&member.id)?;
        Some((known.epoch, known.owned.clone()))
    });
    let (member_epoch, owned) = found.ok_or_else(|| member.no_member())?;
    let is_new = member.led.polled(&member.group, &member.id, |polled| polled.send(member_epoch, &owned));
    Ok(MemberResponse { member_epoch, heartbeat_interval, partitions: (is_new || wants_all).then_some(owned) })
}
