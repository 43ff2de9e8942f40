//! Handles client calls to the consumer groups that this broker coordinates. These functions check the request and the
//! caller's permission, and submit commands to the group's coordinator. They do not depend on a wire format.
//!
//! [`members`] has the calls of group members, and [`offsets`] the calls about committed offsets. Two more modules
//! serve only Kafka clients: [`classic`] handles Kafka's classic group protocol, and [`polling`] handles members that
//! send separate heartbeat requests instead of keeping a stream open.

pub mod classic;
pub mod copied_offsets;
pub mod delete_offsets;
pub mod describe;
pub mod earliest;
pub mod furthest;
pub mod members;
mod mixed;
pub(crate) mod namesakes;
pub mod offsets;
pub mod polling;
pub mod progress;

use std::sync::Arc;

use flowstone_coordination::groups::commands::{GroupCommand, GroupReply};
use flowstone_coordination::groups::state::GroupTable;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::partition_machine::{MachineView, PartitionCommand, PartitionReply};
use flowstone_protocol::{Error, ErrorCode, Term, TopicPartition};

use super::led::LedGroups;
use crate::access::{Caller, Operation, Resource};
use crate::coordinator_routing::{confirmed, coordinator, submit};
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Maximum length of a consumer group's name, in bytes.
const GROUP_BYTES_MAX: usize = 249;

/// Deletes a consumer group that has no members.
///
/// # Errors
/// - `UNKNOWN_GROUP` if there is no group `name`;
/// - `GROUP_NOT_EMPTY` if the group has members;
/// - `CONCURRENT_TRANSACTIONS` if an open transaction contains offsets of the group.
pub async fn delete(node: &Node, caller: &Caller, name: &str) -> Result<(), Error> {
    let (group, partition) = coordinated_or_unnamed(node, caller, Operation::Delete, name)?;
    caller.check_change(Operation::Delete, Resource::Group(name), &"DeleteGroup")?;
    check_no_classic_members(node, &partition, &group)?;
    // A very large group is deleted by several commands.
    while decided(node, &partition, GroupCommand::Delete { group: Arc::clone(&group) }).await? == GroupReply::More {}
    if let Some(led) = node.groups.get(partition.tp) {
        led.classic.forget_if_idle(&group);
    }
    Ok(())
}

/// Checks a group's name and the caller's permission. Returns the name, and the partition of `__consumer_offsets` that
/// coordinates the group.
///
/// # Errors
/// `INVALID_GROUP` if `name` is not a valid group name; `NOT_COORDINATOR` if another broker coordinates the group.
fn coordinated(
    node: &Node,
    caller: &Caller,
    operation: Operation,
    name: &str,
) -> Result<(Arc<str>, Arc<OpenPartition>), Error> {
    well_named(name)?;
    coordinated_or_unnamed(node, caller, operation, name)
}

/// Like [`coordinated`], but also accepts the empty name. Kafka's consumers before 2.2 commit under it if they have no
/// `group.id`. That group never has members.
fn coordinated_or_unnamed(
    node: &Node,
    caller: &Caller,
    operation: Operation,
    name: &str,
) -> Result<(Arc<str>, Arc<OpenPartition>), Error> {
    let name = if name.is_empty() { name.into() } else { well_named(name)? };
    caller.check(operation, Resource::Group(&name))?;
    let partition = coordinator(node, InternalTopic::Groups, &name)?;
    Ok((name, partition))
}

/// Returns the consumer groups stored in partition `tp` of `__consumer_offsets`.
///
/// # Errors
/// `LEADER_NOT_READY` if this broker has only begun to lead the partition and is still loading its groups.
fn led_groups(node: &Node, tp: TopicPartition) -> Result<Arc<LedGroups>, Error> {
    node.groups.get(tp).ok_or_else(|| {
        let what = "the group's coordinator on this broker is still loading; try again in a moment";
        Error::new(ErrorCode::LeaderNotReady, what)
    })
}

/// Fails with `GROUP_NOT_EMPTY` if the group has members that use Kafka's classic protocol. Checks the in-memory state,
/// because members are not written to the log until their first rebalance ends.
fn check_no_classic_members(node: &Node, partition: &OpenPartition, group: &str) -> Result<(), Error> {
    if node.groups.get(partition.tp).is_some_and(|led| led.has_classic_members(group)) {
        return Err(Error::new(ErrorCode::GroupNotEmpty, format!("group `{group}` has members: stop them first")));
    }
    Ok(())
}

/// Fails with `QUEUE_ALREADY_EXISTS` if a call would create a consumer group with the name of a queue.
async fn check_no_queue(node: &Node, partition: &OpenPartition, group: &str) -> Result<(), Error> {
    let is_queue = || node.table.with(|table| table.queue(group).is_some());
    if !is_queue() || read(partition, |table| table.group(group).is_some())? {
        return Ok(());
    }
    // The client may have deleted the queue a moment ago. Boxed, so that the futures of all other calls stay small.
    Box::pin(node.control.caught_up_soon()).await;
    if !is_queue() {
        return Ok(());
    }
    let what = format!("`{group}` is a queue, so no consumer group can have this name; choose another one");
    Err(Error::new(ErrorCode::QueueAlreadyExists, what))
}

/// Returns the term in which this broker coordinates the group or queue `name`. Checks no permission.
///
/// # Errors
/// `NOT_COORDINATOR` if another broker coordinates it.
pub fn coordinator_term(node: &Node, name: &str) -> Result<Term, Error> {
    Ok(coordinator(node, InternalTopic::Groups, name)?.replica.status().term)
}

pub fn well_named(group: &str) -> Result<Arc<str>, Error> {
    let why = match group {
        "" => "a group's name is empty; name the group",
        name if name.len() > GROUP_BYTES_MAX => "a group's name is longer than 249 bytes; choose a shorter one",
        name if name.chars().any(char::is_control) => "a group's name contains a control character; choose another one",
        name => return Ok(name.into()),
    };
    Err(Error::new(ErrorCode::InvalidGroup, why))
}

/// Calls the closure `read` with the committed state of the consumer groups that are stored in one partition of
/// `__consumer_offsets`.
fn read<R>(partition: &OpenPartition, read: impl FnOnce(&GroupTable) -> R) -> Result<R, Error> {
    match &partition.view {
        MachineView::Groups(view) => Ok(view.with(read)),
        _ => Err(Error::new(ErrorCode::Internal, "`__consumer_offsets` has the wrong state machine; report this bug")),
    }
}

/// Waits until this broker's view of the committed groups in `partition` includes every change that was acknowledged to
/// a client before this call. Fails if this broker is no longer the coordinator of these groups.
async fn caught_up(node: &Node, partition: &OpenPartition) -> Result<(), Error> {
    let end = confirmed(node, InternalTopic::Groups, partition).await?;
    if let MachineView::Groups(view) = &partition.view {
        drop(view.changes().wait_for(|committed| *committed >= end).await);
    }
    Ok(())
}

async fn decided(node: &Node, partition: &OpenPartition, command: GroupCommand) -> Result<GroupReply, Error> {
    match submit(node, InternalTopic::Groups, partition, PartitionCommand::Groups(command)).await? {
        PartitionReply::Groups(reply) => Ok(reply),
        _ => Err(odd_answer()),
    }
}

fn odd_answer() -> Error {
    Error::new(ErrorCode::Internal, "unexpected reply from the group coordinator; report this bug")
}
