//! The calls of the service `Spaces`. [`watch`] is the controller's task that finds out which spaces are full.

mod activity;
mod count;
mod metrics;
pub mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_coordination::access::{EndedGrants, Mode};
use flowstone_coordination::metadata::commands::{
    MetadataCommand, SpaceCommand, altered_space, copied_spaces, created_space, deleted_space,
};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::spaces::{Space, show_size, unknown_space};
use flowstone_protocol::{Error, pb};
use futures::future::BoxFuture;

use self::count::{Count, deleted_bytes};
use super::spread::spread_rules;
use crate::access::{Caller, Operation, Resource};
use crate::cluster::broker_calls::{self as calls, Running, Runs};
use crate::node::Node;

/// Maximum number of broken rules in a space's description.
const BREACHES_MAX: usize = 1_000;

type Answer<'a, T> = BoxFuture<'a, Result<T, Error>>;

#[inline(never)]
pub fn create<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::CreateSpaceRequest,
) -> Answer<'a, pb::CreateSpaceResponse> {
    Box::pin(async move {
        let table = begin_change(node, caller, &request, request.validate_only).await?;
        let wanted = request.space.unwrap_or_default();
        let space = created_space(&table, &wanted)?;
        if !request.validate_only {
            node.control.run(node, caller, calls::CreateSpace(wanted)).await?;
            spread_rules(node).await;
        }
        let (space, warnings) = outcome(node, &table, space, false).await;
        Ok(pb::CreateSpaceResponse { space, warnings })
    })
}

#[inline(never)]
pub fn alter<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::AlterSpaceRequest,
) -> Answer<'a, pb::AlterSpaceResponse> {
    Box::pin(async move {
        let table = begin_change(node, caller, &request, request.validate_only).await?;
        let space = altered_space(&table, &request)?;
        let before = table.spaces().named(&request.name).map(|before| before.to_pb());
        let takes_over = request.takes_over;
        if !request.validate_only {
            node.control.run(node, caller, calls::AlterSpace(request)).await?;
            spread_rules(node).await;
        }
        let (space, warnings) = outcome(node, &table, space, takes_over).await;
        Ok(pb::AlterSpaceResponse { space, warnings, before })
    })
}

#[inline(never)]
pub fn delete<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::DeleteSpaceRequest,
) -> Answer<'a, pb::DeleteSpaceResponse> {
    Box::pin(async move {
        let table = begin_change(node, caller, &request, request.validate_only).await?;
        let space = deleted_space(&table, &request.name)?.to_pb();
        let warnings = warnings_of(&table.ended_grants(&request.name, None, false));
        if !request.validate_only {
            node.control.run(node, caller, calls::DeleteSpace(request)).await?;
            spread_rules(node).await;
        }
        Ok(pb::DeleteSpaceResponse { space: Some(space), warnings })
    })
}

#[inline(never)]
pub fn list<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::ListSpacesRequest,
) -> Answer<'a, pb::ListSpacesResponse> {
    Box::pin(async move {
        let is_complete = caller.may(Operation::Describe, Resource::Cluster);
        if is_complete && request.skip_use {
            // A copier deletes the spaces that this list lacks, so it must not come from a broker that is cut off.
            node.control.caught_up().await?;
        } else {
            node.control.caught_up_soon().await;
        }
        let table = node.table.with(MetadataTable::clone);
        let shown: Vec<_> = table.spaces().all().filter(|space| caller.may_see_space(&space.name)).cloned().collect();
        let count = if request.skip_use || shown.is_empty() { None } else { Some(Count::of(node, &table, true).await) };
        let deleted = match count {
            Some(_) => deleted_bytes(node, &table, &shown).await,
            None => BTreeMap::new(),
        };
        let spaces =
            shown.iter().map(|space| described(&table, space, count.as_ref(), deleted.get(&space.name).copied()));
        let warning = count.as_ref().filter(|_| is_complete).and_then(|count| beyond_disks(&table, count));
        Ok(pb::ListSpacesResponse { spaces: spaces.collect(), warnings: Vec::from_iter(warning), is_complete })
    })
}

#[inline(never)]
pub fn describe<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::DescribeSpaceRequest,
) -> Answer<'a, pb::DescribeSpaceResponse> {
    Box::pin(async move {
        node.control.caught_up_soon().await;
        let table = node.table.with(MetadataTable::clone);
        let space = table.spaces().named(&request.name).filter(|space| caller.may_see_space(&space.name));
        let space = space.ok_or_else(|| unknown_space(&request.name))?;
        let (count, activity) = tokio::join!(Count::of(node, &table, true), activity::gather(node, &table, space));
        let described = described_whole(node, &table, space, &count).await;
        Ok(pb::DescribeSpaceResponse { space: Some(pb::SpaceDescription { activity: Some(activity), ..described }) })
    })
}

#[inline(never)]
pub fn copy<'a>(
    node: &'a Node,
    caller: &'a Caller,
    request: pb::CopySpacesRequest,
) -> Answer<'a, pb::CopySpacesResponse> {
    Box::pin(async move {
        caller.check_admin()?;
        // "Nothing differs" must not rest on outdated metadata.
        node.control.caught_up().await?;
        let response = node.table.with(|table| copied_spaces(table, &request))?.described;
        if !request.validate_only && !response.changes.is_empty() {
            for change in &response.changes {
                caller.record_change(
                    Operation::Alter,
                    Resource::Cluster,
                    format!("mirror {}: {change}", request.mirror),
                );
            }
            node.control.run(node, caller, calls::CopySpaces(request)).await?;
            spread_rules(node).await;
        }
        Ok(response)
    })
}

impl Runs<calls::CreateSpace> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, call: calls::CreateSpace) -> Running<'a, calls::CreateSpace> {
        Box::pin(decide(self, SpaceCommand::Create(call.0)))
    }
}

impl Runs<calls::AlterSpace> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, call: calls::AlterSpace) -> Running<'a, calls::AlterSpace> {
        Box::pin(decide(self, SpaceCommand::Alter(call.0)))
    }
}

impl Runs<calls::DeleteSpace> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, call: calls::DeleteSpace) -> Running<'a, calls::DeleteSpace> {
        Box::pin(decide(self, SpaceCommand::Delete(call.0.name)))
    }
}

impl Runs<calls::CopySpaces> for Node {
    fn run<'a>(&'a self, _caller: &'a Caller, call: calls::CopySpaces) -> Running<'a, calls::CopySpaces> {
        Box::pin(decide(self, SpaceCommand::Copy(call.0)))
    }
}

async fn decide(node: &Node, command: SpaceCommand) -> Result<(), Error> {
    node.control.command(MetadataCommand::Space(Box::new(command))).await.map(drop)
}

/// Checks the caller's permission, and returns the current metadata. The caller plans the change with that first, so
/// that an older controller never gets a change that it would misread.
async fn begin_change(
    node: &Node,
    caller: &Caller,
    request: &(dyn std::fmt::Debug + Sync),
    validate_only: bool,
) -> Result<MetadataTable, Error> {
    caller.check(Operation::Alter, Resource::Cluster)?;
    if !validate_only {
        caller.record_change(Operation::Alter, Resource::Cluster, format!("{request:?}"));
    }
    node.control.caught_up().await?;
    Ok(node.table.with(MetadataTable::clone))
}

/// Describes `space` as a change of `before` leaves it, with the warnings about it.
async fn outcome(
    node: &Node,
    before: &MetadataTable,
    space: Space,
    takes_over: bool,
) -> (Option<pb::SpaceDescription>, Vec<String>) {
    let table = before.with_space(space.clone());
    let count = Count::of(node, &table, true).await;
    let mut warnings = Vec::from_iter(beyond_disks(&table, &count));
    if table.access().mode() != Mode::Enforce {
        warnings.push(
            "permissions are not enforced, so any client can change the space or use its names; set \
             `security.access=enforce`"
                .to_owned(),
        );
    }
    let ended = before.ended_grants(&space.name, Some(&space), takes_over);
    warnings.extend(warnings_of(&ended));
    let (rules, ended_acls) = (table.access(), BTreeSet::from_iter(&ended.acls));
    let wider = space.prefixes().flat_map(|prefix| rules.acls_reaching_into(prefix));
    let wider = BTreeSet::from_iter(wider.filter(|acl| !ended_acls.contains(acl)));
    if let Some(first) = wider.first() {
        let number = wider.len();
        warnings.push(format!("{number} ACL(s) for wider names also allow access to the space, such as: {first}"));
    }
    let old = before.spaces().named(&space.name);
    let is_new = |prefix: &&str| !prefix.is_empty() && old.is_none_or(|old| old.prefixes().all(|it| it != *prefix));
    let older = space.prefixes().filter(is_new).flat_map(|prefix| rules.acls_within(prefix));
    let older = BTreeSet::from_iter(older.filter(|acl| !ended_acls.contains(acl)));
    if let Some(first) = older.first() {
        let number = older.len();
        warnings.push(format!("{number} ACL(s) already apply to names of the space, and stay, such as: {first}"));
    }
    (Some(described_whole(node, &table, &Arc::new(space.clone()), &count).await), warnings)
}

fn warnings_of(EndedGrants { users, acls }: &EndedGrants) -> Vec<String> {
    let users = users
        .first()
        .map(|first| format!("{} user(s) of the owner end with this change, such as {first}", users.len()));
    let acls =
        acls.first().map(|first| format!("{} ACL(s) of the owner end with this change, such as: {first}", acls.len()));
    users.into_iter().chain(acls).collect()
}

async fn described_whole(
    node: &Node,
    table: &MetadataTable,
    space: &Arc<Space>,
    count: &Count,
) -> pb::SpaceDescription {
    let deleted = deleted_bytes(node, table, std::slice::from_ref(space)).await.remove(&space.name);
    let breaches = table.breaches_in(space).take(BREACHES_MAX).collect();
    pb::SpaceDescription { breaches, ..described(table, space, Some(count), deleted) }
}

fn described(
    table: &MetadataTable,
    space: &Space,
    count: Option<&Count>,
    deleted_bytes: Option<u64>,
) -> pb::SpaceDescription {
    let (counted, partitions) =
        (count.map(|count| count.of_space(space)).unwrap_or_default(), table.partitions_in(space));
    let fill = if count.is_some() { counted.fill(space) } else { space.fill };
    let reached = [
        (pb::SpaceLimit::Partitions, space.limits.partitions.is_some_and(|limit| partitions >= limit)),
        (pb::SpaceLimit::Disk, fill.disk),
        (pb::SpaceLimit::Groups, fill.groups),
        (pb::SpaceLimit::TransactionalIds, fill.transactional_ids),
    ];
    pb::SpaceDescription {
        space: Some(space.to_pb()),
        used: Some(pb::SpaceUse {
            topics: table.topics_in(space).count() as u64,
            partitions,
            queues: table.queues_in(space),
            disk_bytes: counted.disk.known(),
            deleted_bytes,
            groups: counted.groups.known(),
            transactional_ids: counted.transactional_ids.known(),
            silent_brokers: count.map(|count| count.silent_brokers.clone()).unwrap_or_default(),
        }),
        reached: reached.into_iter().filter(|(_, is_reached)| *is_reached).map(|(limit, _)| limit.into()).collect(),
        breach_count: table.breaches_in(space).count() as u64,
        breaches: Vec::new(),
        mirror: space.mirror.clone(),
        activity: None,
    }
}

/// Returns a warning if the spaces together may take more than the brokers' disks have.
fn beyond_disks(table: &MetadataTable, count: &Count) -> Option<String> {
    let promised = table.spaces().all().filter_map(|space| space.limits.disk_bytes).fold(0, u64::saturating_add);
    let disks = count.disks_bytes.filter(|disks| promised > *disks)?;
    Some(format!(
        "the spaces may take {} together, and the brokers' disks have {}; a disk can fill before any space does",
        show_size(promised),
        show_size(disks)
    ))
}
