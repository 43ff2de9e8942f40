//! Handles Kafka's classic group protocol: `JoinGroup`, `SyncGroup`, `Heartbeat` and `LeaveGroup`. A group whose
//! partitions the coordinator assigns has no rounds, and its requests go on to [`mixed`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flowstone_coordination::groups::classic::{JoinRequest, Joined, Refusal, Sender, SyncRequest, Synced};
use flowstone_coordination::groups::commands::{GroupCommand, unknown_member};
use flowstone_coordination::groups::state::Group;
use flowstone_protocol::{Error, ErrorCode};
use tokio::sync::oneshot;

use super::members::{NAME_BYTES_MAX, REBALANCE_TIMEOUT_MAX};
use super::{check_no_queue, coordinated, decided, led_groups, mixed};
use crate::access::{Caller, Operation, Resource};
use crate::groups::classic::Machine;
use crate::groups::hand_over;
use crate::groups::led::LedGroups;
use crate::groups::sessions::not_coordinator;
use crate::node::Node;

/// Maximum number of assignment protocols that a group member may list in its `JoinGroup` request.
const PROTOCOLS_MAX: usize = 64;

/// Rejects a `JoinGroup` request that offers too many protocols or contains an overlong name.
fn check_sizes(request: &JoinRequest) -> Result<(), Error> {
    let protocols = request.protocols.iter().map(|protocol| &protocol.name);
    let mut names = protocols.chain([&request.instance, &request.protocol_type]);
    if request.protocols.len() <= PROTOCOLS_MAX && names.all(|name| name.len() <= NAME_BYTES_MAX) {
        return Ok(());
    }
    let what =
        format!("a member may offer at most {PROTOCOLS_MAX} protocols, with names of at most {NAME_BYTES_MAX} bytes");
    Err(Error::new(ErrorCode::InvalidRequest, what))
}

fn led(node: &Node, caller: &Caller, group: &str) -> Result<(Arc<str>, Arc<LedGroups>), Error> {
    let (group, partition) = coordinated(node, caller, Operation::Read, group)?;
    let led = led_groups(node, partition.tp)?;
    Ok((group, led))
}

/// Waits for the response to a `JoinGroup` or `SyncGroup` request. Fails if this broker shuts down or stops
/// coordinating the group.
async fn answered<T>(node: &Node, answer: oneshot::Receiver<Result<T, Refusal>>) -> Result<T, Refusal> {
    tokio::select! {
        // The sender is dropped when this broker no longer coordinates the group.
        answer = answer => answer.unwrap_or_else(|_| Err(Refusal::Failed(not_coordinator()))),
        () = node.drained() => Err(Refusal::Failed(Error::shutting_down())),
    }
}

/// Handles `JoinGroup` for a new or rejoining member, and waits until all members have joined. A rebalance timeout of
/// zero defaults to the session timeout.
///
/// # Errors
/// Fails if the member cannot join, or has to send its request again.
pub async fn join(node: &Arc<Node>, caller: &Caller, group: &str, request: JoinRequest) -> Result<Joined, Refusal> {
    let (group, led) = led(node, caller, group)?;
    check_sizes(&request)?;
    check_no_queue(node, &led.partition, &group).await?;
    // The group is stored only after its first round, which a refusal then would repeat without end.
    led.view.with(|table| match table.group(&group) {
        Some(_) => Ok(()),
        None => table.rules().overrides.spaces().check_new_group(&group, table.groups().map(|(name, _)| name)),
    })?;
    let rules = &node.config.group;
    if !(rules.session_timeout_min..=rules.session_timeout_max).contains(&request.session_timeout) {
        return Err(Refusal::InvalidSessionTimeout);
    }
    let rebalance_timeout = match request.rebalance_timeout {
        Duration::ZERO => request.session_timeout,
        asked => asked.min(REBALANCE_TIMEOUT_MAX),
    };
    let request = JoinRequest {
        rebalance_timeout,
        host: caller.address().map(|address| address.ip().to_string()).unwrap_or_default(),
        ..request
    };
    let (sender, answer) = oneshot::channel();
    match led.classic_join(node, &group, request.clone(), sender).await? {
        true => answered(node, answer).await,
        false => mixed::join(node, caller, &led, &group, request).await,
    }
}

/// Handles `SyncGroup`: waits until the group's leader has sent the assignments, and returns this member's.
///
/// # Errors
/// Fails with the reason why the member must rejoin the group.
pub async fn sync(node: &Arc<Node>, caller: &Caller, group: &str, request: SyncRequest) -> Result<Synced, Refusal> {
    let (group, led) = led(node, caller, group)?;
    let (sender, answer) = oneshot::channel();
    let asked = request.clone();
    let sync = |machine: &mut Machine| {
        let mut asked = asked;
        if !asked.assignments.is_empty() && hand_over::needs_guard(&machine.generation()) {
            hand_over::hold_back_owned(&mut asked.assignments, &machine.members());
        }
        ((), machine.sync(asked, sender, Instant::now()))
    };
    match led.classic_event(node, &group, sync).await? {
        Some(()) => answered(node, answer).await,
        None => mixed::sync(node, &led, &group, request).await,
    }
}

/// Handles a member's `Heartbeat`, which restarts its session timeout.
///
/// # Errors
/// Fails if the member has to rejoin the group. The error gives the reason.
pub fn heartbeat(node: &Arc<Node>, caller: &Caller, group: &str, sender: Sender<'_>) -> Result<(), Refusal> {
    let (group, led) = led(node, caller, group)?;
    let Sender { member, instance, generation } = sender;
    let answer = led.aligned(&group, |machines, is_assigned_here| match machines.get_mut(&group) {
        Some(machine) => Some(machine.heartbeat(member, instance, generation, Instant::now())),
        None => (!is_assigned_here).then_some(Err(Refusal::UnknownMember)),
    })?;
    answer.unwrap_or_else(|| mixed::heartbeat(&led, &group, sender))
}

/// Handles `LeaveGroup`: removes members from a group, and returns one result per member. `leaving` holds a (member id,
/// instance id) pair for each member. One of the two ids in a pair may be empty.
///
/// # Errors
/// If this broker does not coordinate the group.
pub async fn leave(
    node: &Arc<Node>,
    caller: &Caller,
    group: &str,
    leaving: &[(&str, &str)],
) -> Result<Vec<Result<(), Refusal>>, Error> {
    let (group, led) = led(node, caller, group)?;
    let is_stored = led.view.with(|table| table.group(&group).is_some_and(|stored| stored.classic.is_some()));
    let leave = |machine: &mut Machine| machine.leave(leaving.iter().copied(), Instant::now());
    let left = loop {
        if let Some(left) = led.classic_event(node, &group, leave).await.transpose() {
            break left;
        }
        let Some(stored) = led.view.with(|table| table.shared_group(&group)).filter(|it| it.has_assigned_members())
        else {
            continue;
        };
        let results = remove(node, &led, &group, &stored, leaving).await?;
        if led.view.with(|table| table.group(&group).is_some_and(Group::has_classic_members)) {
            // The group may have become classic before the members were removed.
            drop(led.classic_event(node, &group, leave).await);
        }
        return Ok(results);
    };
    if !is_stored && left.as_ref().is_ok_and(|results| results.iter().any(Result::is_ok)) {
        // The departure may be the group's first record. This command changes nothing, and is answered after that
        // record, so the client's next request finds the group.
        drop(decided(node, &led.partition, GroupCommand::DeleteOffsets { group, partitions: Vec::new() }).await);
    }
    match left {
        Ok(results) => Ok(results),
        Err(Refusal::Failed(error)) => Err(error),
        Err(refusal) => Ok(vec![Err(refusal); leaving.len()]),
    }
}

/// Removes the members `ids` of any protocol for an administrator. Ignores an id that no member has.
///
/// # Errors
/// If this broker does not coordinate the group.
pub async fn remove_members(node: &Arc<Node>, caller: &Caller, group: &str, ids: &[String]) -> Result<(), Error> {
    led(node, caller, group)?;
    caller.check_change(Operation::Read, Resource::Group(group), &"RemoveMembers")?;
    let leaving: Vec<(&str, &str)> = ids.iter().map(|id| (id.as_str(), "")).collect();
    for result in leave(node, caller, group, &leaving).await? {
        if let Err(Refusal::Failed(error)) = result {
            return Err(error);
        }
    }
    Ok(())
}

/// Handles `LeaveGroup` for a group whose partitions the coordinator assigns. Its classic members send it, and so do
/// administrators, for example to remove a static member that will not return.
async fn remove(
    node: &Node,
    led: &LedGroups,
    name: &Arc<str>,
    group: &Group,
    leaving: &[(&str, &str)],
) -> Result<Vec<Result<(), Refusal>>, Error> {
    let find = |&(id, instance): &(&str, &str)| match group.instance(instance) {
        Some(holder) if id.is_empty() || **holder == *id => Ok(Arc::clone(holder)),
        Some(_) => Err(Refusal::FencedInstance),
        None if instance.is_empty() && group.members.contains_key(id) => Ok(id.into()),
        None => Err(Refusal::UnknownMember),
    };
    let found: Vec<Result<Arc<str>, Refusal>> = leaving.iter().map(find).collect();
    let members: BTreeSet<Arc<str>> = found.iter().flatten().cloned().collect();
    for member in members {
        let command = GroupCommand::Remove { group: Arc::clone(name), member: Arc::clone(&member) };
        match decided(node, &led.partition, command).await {
            Err(error) if error.code != ErrorCode::UnknownMember => return Err(error),
            _ => led.remove_member(name, &member, unknown_member(name)),
        }
    }
    Ok(found.into_iter().map(|found| found.map(drop)).collect())
}
