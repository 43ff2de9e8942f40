//! Handles `JoinGroup`, `SyncGroup` and `Heartbeat` in a mixed group, whose partitions the coordinator assigns. No
//! request waits for other members, and no member is the leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::groups::classic::mixed::{must_rejoin, sender};
use flowstone_coordination::groups::classic::{JoinRequest, Joined, Refusal, Sender, SyncRequest, Synced};
use flowstone_coordination::groups::commands::mixed::{ClassicJoin, JoinEnd, admit};
use flowstone_coordination::groups::commands::{GroupCommand, GroupReply, fenced_instance};
use flowstone_coordination::groups::state::Member;
use flowstone_kafka::messages::CONSUMER_PROTOCOL_TYPE;
use flowstone_protocol::{Error, ErrorCode, TopicPartition};

use super::members::NAME_BYTES_MAX;
use super::{decided, odd_answer};
use crate::access::{Caller, Operation, Resource};
use crate::groups::consumer_protocol::{Decoder, assignment};
use crate::groups::led::LedGroups;
use crate::node::Node;

/// Maximum length of a member's id. Brokers make it of a name and a UUID.
const ID_BYTES_MAX: usize = 2 * NAME_BYTES_MAX;

/// Adds a classic member to the group `name`, or lets it give up and take partitions.
pub(super) async fn join(
    node: &Node,
    caller: &Caller,
    led: &LedGroups,
    name: &Arc<str>,
    request: JoinRequest,
) -> Result<Joined, Refusal> {
    let (mut member, claimed) = subscribed(node, &request).await?;
    // The assignment would reveal the partitions of the other topics. A leader could not have assigned them either.
    member.topics.retain(|topic| caller.may(Operation::Describe, Resource::Topic(topic)));
    let protocol = member.classic_protocols.first().map(|protocol| protocol.name.clone()).unwrap_or_default();
    let (is_new, is_dynamic) = (request.member.is_empty(), member.instance.is_empty());
    let id = if is_new { request.new_id } else { request.member };
    if id.len() > ID_BYTES_MAX || (is_dynamic && id.contains(char::is_control)) {
        return Err(Refusal::UnknownMember);
    }
    let wanted = ClassicJoin { group: Arc::clone(name), id: Arc::clone(&id), is_new, member, claimed: claimed.clone() };
    if is_new && is_dynamic && request.needs_id {
        let admitted = led.view.with(|table| table.group(name).map(|group| admit(table, group, &wanted)));
        admitted.transpose().map_err(refusal)?;
        return Err(Refusal::NeedsId(id));
    }
    let reply = decided(node, &led.partition, GroupCommand::JoinClassic(Box::new(wanted))).await.map_err(refusal)?;
    let (epoch, displaced) = match reply {
        GroupReply::Joined { epoch, displaced, .. } => (epoch, displaced),
        // The group has become classic, or empty.
        GroupReply::More => return Err(Refusal::Rebalancing),
        _ => return Err(odd_answer().into()),
    };
    if let Some(displaced) = displaced {
        led.remove_member(name, &displaced, fenced_instance());
    }
    led.track(name, &id, |liveness| liveness.joined(Instant::now()));
    led.assigned_soon(name).await;
    let is_behind = led.view.with(|table| {
        table.group(name).is_some_and(|group| group.members.get(&id).is_some_and(|member| must_rejoin(group, member)))
    });
    if is_behind {
        let end = JoinEnd { group: Arc::clone(name), id: Arc::clone(&id), epoch, claimed };
        decided(node, &led.partition, GroupCommand::EndClassicJoin(end)).await?;
    }
    Ok(Joined {
        generation: epoch,
        protocol_type: request.protocol_type,
        protocol,
        leader: Arc::default(),
        member: id,
        members: Vec::new(),
        skip_assignment: false,
    })
}

/// Returns the member that `request` describes, and the partitions that it claims.
async fn subscribed(node: &Node, request: &JoinRequest) -> Result<(Member, Vec<TopicPartition>), Refusal> {
    let ms = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
    let mut member = Member {
        instance: request.instance.clone(),
        client_id: request.client_id.clone(),
        host: request.host.clone(),
        session_timeout_ms: ms(request.session_timeout),
        rebalance_timeout_ms: ms(request.rebalance_timeout),
        classic_protocols: request.protocols.clone(),
        ..Member::default()
    };
    let mut decoder = Decoder::new(node);
    let mut claimed = decoder.subscribe(&request.protocol_type, &mut member);
    if !decoder.unknown.is_empty() {
        // A claim that is left out would count as a release.
        node.control.caught_up().await?;
        claimed = decoder.subscribe(&request.protocol_type, &mut member);
    }
    Ok((member, claimed.map_err(|_| Refusal::NoCommonProtocol)?))
}

fn refusal(error: Error) -> Refusal {
    if error.code == ErrorCode::InvalidGroup { Refusal::NoCommonProtocol } else { Refusal::Failed(error) }
}

/// Returns the partitions that a classic member owns, without those that it has to give up.
pub(super) async fn sync(
    node: &Node,
    led: &LedGroups,
    name: &Arc<str>,
    request: SyncRequest,
) -> Result<Synced, Refusal> {
    let from = Sender { member: &request.member, instance: &request.instance, generation: request.generation };
    let member = led.view.with(|table| sender(table.group(name), from).map(|(_, member)| member.clone()))?;
    // After a round that the conversion has cut short, this is the protocol that the round had chosen.
    let protocol = match &request.protocol {
        Some(asked) => member.offered(asked),
        None => member.classic_protocols.first(),
    };
    let is_consumer = request.protocol_type.as_deref().is_none_or(|asked| asked == CONSUMER_PROTOCOL_TYPE);
    let protocol = protocol.filter(|_| is_consumer).ok_or(Refusal::NoCommonProtocol)?.name.clone();
    if node.table.with(|table| member.owned.iter().any(|tp| table.topic(tp.topic).is_none())) {
        // Nothing would tell the member later of a partition that is left out now.
        node.control.caught_up().await.map_err(|_| Refusal::Rebalancing)?;
    }
    led.track(name, &request.member, |liveness| {
        liveness.note_message(Instant::now());
        liveness.synced();
    });
    let assignment = assignment(node, &member, &member.owned);
    Ok(Synced { protocol_type: CONSUMER_PROTOCOL_TYPE.to_owned(), protocol, assignment })
}

/// Keeps a classic member alive. Fails with `Rebalancing` if it has partitions to give up or to take.
pub(super) fn heartbeat(led: &LedGroups, name: &Arc<str>, from: Sender<'_>) -> Result<(), Refusal> {
    let is_behind =
        led.view.with(|table| sender(table.group(name), from).map(|(group, member)| must_rejoin(group, member)))?;
    let now = Instant::now();
    led.track(name, &from.member.into(), |liveness| {
        liveness.note_message(now);
        if is_behind {
            liveness.told_to_join(now);
        }
    });
    if is_behind { Err(Refusal::Rebalancing) } else { Ok(()) }
}
