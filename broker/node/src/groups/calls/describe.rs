//! Lists and describes consumer groups. Members of classic groups are read from memory, because the log records them
//! only at the end of a rebalance.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_coordination::groups::classic::Phase;
use flowstone_coordination::groups::commands::unknown_group;
use flowstone_coordination::groups::state::Group;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_protocol::{Error, Timestamp};

use super::offsets::{Fetched, may_describe};
use super::{caught_up, coordinated_or_unnamed, led_groups, read};
use crate::access::{Caller, Operation, Resource};
use crate::admin::deleted::may_reach;
use crate::coordinator_routing::{coordinator, elected_here};
use crate::groups::classic::Machine;
use crate::names::repeated;
use crate::node::Node;

/// State of a group, as shown to clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupActivity {
    /// The group has no members.
    Empty,
    /// A rebalance has begun: members of a classic group are joining, or the coordinator is computing a new assignment.
    Preparing,
    /// A rebalance is being completed: members are giving up partitions or waiting for new ones.
    Completing,
    /// Every member owns the partitions that it was assigned.
    Stable,
}

impl GroupActivity {
    fn of(group: &Group) -> Self {
        match () {
            () if group.members.is_empty() => Self::Empty,
            () if group.assigned_epoch != group.epoch => Self::Preparing,
            // Kafka counts a static member that has left as one that has not reached its target.
            () if group.members.values().any(|member| member.polls() && member.away) => Self::Completing,
            () if group.is_stable() => Self::Stable,
            () => Self::Completing,
        }
    }

    fn of_classic(machine: &Machine) -> Self {
        match machine.phase() {
            _ if !machine.has_members() => Self::Empty,
            Phase::Joining => Self::Preparing,
            Phase::Syncing => Self::Completing,
            Phase::Stable => Self::Stable,
        }
    }
}

/// Kind of a consumer group, which says whether the coordinator or a member assigns its partitions. The kind does not
/// change when the group's last member leaves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupKind {
    /// The group never had members, and only stores offsets.
    OffsetsOnly,
    /// The coordinator assigns the partitions.
    Broker,
    /// The group uses Kafka's classic protocol, in which one member (the group leader) assigns the partitions.
    Classic { protocol_type: String },
}

impl GroupKind {
    pub fn of(group: &Group) -> Self {
        match &group.classic {
            Some(generation) => Self::Classic { protocol_type: generation.protocol_type.clone() },
            None if group.epoch == 0 => Self::OffsetsOnly,
            None => Self::Broker,
        }
    }
}

/// Entry for one group in a list of groups.
#[derive(Clone, Debug)]
pub struct ListedGroup {
    pub kind: GroupKind,
    pub activity: GroupActivity,
    pub members: usize,
    pub epoch: i32,
    pub assignor: String,
}

impl ListedGroup {
    fn of(group: &Group) -> Self {
        Self {
            kind: GroupKind::of(group),
            activity: GroupActivity::of(group),
            members: group.members.len(),
            epoch: group.shown_epoch(),
            assignor: group.shown_assignor().to_owned(),
        }
    }

    fn of_classic(machine: &Machine) -> Self {
        let generation = machine.generation();
        Self {
            kind: GroupKind::Classic { protocol_type: generation.protocol_type },
            activity: GroupActivity::of_classic(machine),
            members: machine.member_count(),
            epoch: generation.id,
            assignor: generation.protocol,
        }
    }
}

/// Fails with `LEADER_NOT_READY` if this broker leads a partition of `__consumer_offsets` whose groups it has not
/// loaded yet. A list of groups would then be incomplete.
pub fn check_loaded(node: &Node) -> Result<(), Error> {
    elected_here(node, InternalTopic::Groups).try_for_each(|tp| led_groups(node, tp).map(drop))
}

/// Returns the groups that this broker coordinates, keyed by name. Omits groups that the caller may not describe.
pub fn list(node: &Node, caller: &Caller) -> BTreeMap<Arc<str>, ListedGroup> {
    let mut groups = BTreeMap::new();
    for led in node.groups.all() {
        led.view.with(|table| {
            groups.extend(table.groups().map(|(name, group)| (Arc::clone(name), ListedGroup::of(group))))
        });
        led.classic.for_each(|name, machine| {
            let is_classic = groups.get(name).is_some_and(|stored| matches!(stored.kind, GroupKind::Classic { .. }));
            if is_classic || machine.has_members() {
                groups.insert(Arc::clone(name), ListedGroup::of_classic(machine));
            }
        });
    }
    groups.retain(|name, _| caller.may(Operation::Describe, Resource::Group(name)));
    groups
}

/// Returns the tasks of other members whose state the member `id` of the group `name` should copy.
pub fn standby_tasks(node: &Node, name: &str, group: &Group, id: &Arc<str>) -> Vec<i32> {
    let Some(member) = group.members.get(id).filter(|_| group.has_tasks()) else { return Vec::new() };
    let led = coordinator(node, InternalTopic::Groups, name).ok().and_then(|partition| node.groups.get(partition.tp));
    let copies = led.and_then(|led| led.copies(&name.into(), id));
    copies.map(|copies| copies.standby_tasks(member)).unwrap_or_default()
}

/// Returns a consumer group with its members and committed offsets, and the group's state, such as `Stable`.
///
/// # Errors
/// `UNKNOWN_GROUP` if there is no group `name`; `NOT_COORDINATOR` if another broker coordinates it.
pub async fn describe(node: &Node, caller: &Caller, name: &str) -> Result<(Group, GroupActivity), Error> {
    let (name, partition) = coordinated_or_unnamed(node, caller, Operation::Describe, name)?;
    caught_up(node, &partition).await?;
    let mut stored = read(&partition, |table| table.group(&name).cloned())?;
    if let Some(group) = &mut stored {
        group.offsets.retain(|tp, _| may_describe(node, caller, *tp));
    }
    let is_classic = stored.as_ref().is_some_and(|stored| stored.classic.is_some());
    let current = node.groups.get(partition.tp).map_or(Ok(None), |led| {
        led.classic.with(&name, |machine| {
            let machine = machine.filter(|machine| is_classic || machine.has_members())?;
            Some((machine.generation(), machine.members(), GroupActivity::of_classic(machine)))
        })
    })?;
    let Some((generation, members, activity)) = current else {
        let group = stored.ok_or_else(|| unknown_group(repeated(&name)))?;
        let activity = GroupActivity::of(&group);
        return Ok((group, activity));
    };
    let mut group = stored.unwrap_or_else(|| Group::new("", Timestamp::new(-1)));
    group.classic = Some(generation);
    group.members = members.into_iter().map(|(id, member)| (id, Arc::new(member))).collect();
    Ok((group, activity))
}

/// Returns the group's offsets in deleted topics that can still come back, each with the name that its topic had.
/// [`describe`] leaves them out, because Kafka's clients would take them for offsets in a new topic of that name.
///
/// # Errors
/// `NOT_COORDINATOR` if another broker coordinates the group.
pub fn offsets_in_deleted_topics(node: &Node, caller: &Caller, name: &str) -> Result<Vec<(String, Fetched)>, Error> {
    let (name, partition) = coordinated_or_unnamed(node, caller, Operation::Describe, name)?;
    let Some(group) = read(&partition, |table| table.shared_group(&name))? else { return Ok(Vec::new()) };
    let former_name = |id| {
        let deleted = node.table.with(|table| table.deleted_topics().get(id).cloned())?;
        let name = &deleted.topic.name;
        let is_reachable = node.table.with(|table| may_reach(table, caller, name, &deleted.deletion));
        (is_reachable && caller.may(Operation::Describe, Resource::Topic(name))).then(|| name.clone())
    };
    let offsets = group.offsets.iter();
    Ok(offsets.filter_map(|(tp, it)| Some((former_name(tp.topic)?, (*tp, Ok(Some(it.clone())))))).collect())
}
