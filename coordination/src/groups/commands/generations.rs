//! Stores the generations of groups that use Kafka's classic protocol. The rebalance itself (`JoinGroup` and
//! `SyncGroup`) runs outside the replicated state machine, which only stores the result.

use std::collections::HashSet;

use flowstone_protocol::{Error, ErrorCode, Timestamp};

use super::{Decided, FinishedGeneration, GroupReply, check_new_group};
use crate::coordinator::COMMAND_BYTES_MAX;
use crate::groups::records::{GroupLogRecord, show_group, show_member};
use crate::groups::state::{Group, GroupTable, Member};

/// Stores the result of a rebalance in Kafka's classic protocol: replaces the group's members and generation. A group
/// without members switches to the classic protocol.
///
/// # Errors
/// - `INVALID_GROUP` if the group has members and uses server-side assignment instead of the classic protocol;
/// - `GROUP_FULL` if the members' metadata and assignments exceed the size limit for the log records of one command.
pub(super) fn store(table: &GroupTable, finished: FinishedGeneration, now: Timestamp) -> Result<Decided, Error> {
    let FinishedGeneration { group: name, generation, members } = finished;
    let base = table.group(&name);
    if !members.is_empty() && base.is_some_and(|base| base.classic.is_none() && !base.members.is_empty()) {
        let what = format!(
            "Flowstone assigns the partitions of group `{name}`; stop its members first, or join another group"
        );
        return Err(Error::new(ErrorCode::InvalidGroup, what));
    }
    match base {
        None if !members.is_empty() => check_new_group(table, &name)?,
        None if check_new_group(table, &name).is_ok() => {}
        Some(base) if base.classic.is_some() || base.members.is_empty() => {}
        // Every member has left before its generation was stored, and the empty group cannot be stored either.
        _ => return Ok((Vec::new(), GroupReply::Done)),
    }
    let mut group = Group::new(base.map_or(&table.rules().assignor, |base| &base.assignor), now);
    // No targets have to be computed.
    group.epoch = base.map_or(0, |base| base.epoch);
    group.assigned_epoch = group.epoch;
    group.classic = Some(generation);
    group.empty_since = members.is_empty().then(|| base.and_then(|base| base.empty_since).unwrap_or(now));
    let is_as_before = base.is_some_and(|base| {
        (base.assigned_epoch, base.empty_since, &base.classic)
            == (group.assigned_epoch, group.empty_since, &group.classic)
    });
    let mut records = Vec::with_capacity(members.len() + 1);
    if !is_as_before {
        records.push(show_group(&name, Some(&group)));
    }
    let known = base.map(|base| &base.members);
    for (id, member) in &members {
        let before = known.and_then(|known| known.get(id));
        let is_same = |before: &Member| Member { changed_at: before.changed_at, ..member.clone() } == *before;
        if !before.is_some_and(|before| is_same(before)) {
            records.push(show_member(&name, id, Some(member)));
        }
    }
    let stay: HashSet<&str> = members.iter().map(|(id, _)| &**id).collect();
    let gone = known.into_iter().flat_map(|known| known.keys()).filter(|id| !stay.contains(&***id));
    records.extend(gone.map(|id| show_member(&name, id, None)));
    let bytes: usize = records.iter().map(GroupLogRecord::bytes).sum();
    if bytes > COMMAND_BYTES_MAX {
        let what = format!(
            "the metadata and assignments of group `{name}` are {bytes} bytes together, and {COMMAND_BYTES_MAX} is the \
             limit; run fewer members, or let them read fewer topics"
        );
        return Err(Error::new(ErrorCode::GroupFull, what));
    }
    Ok((records, GroupReply::Done))
}
