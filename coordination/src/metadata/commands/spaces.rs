//! Commands about spaces. None of them changes a topic.

use std::collections::BTreeSet;

use flowstone_levels::gates;
use flowstone_protocol::internal::SpaceRemoved;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::{Error, ErrorCode, pb};

use super::super::table::MetadataTable;
use super::super::upgrade::check_level;
use super::copied_access::check_copy;
use crate::spaces::{CopyPlan, Fill, Space, Spaces, unknown_space};

/// Maximum number of spaces that one step of a restore adds.
const STEP_MAX: usize = 50;

/// A change of the spaces. A command ignores the field `validate_only` of its request.
#[derive(Clone, Debug)]
pub enum SpaceCommand {
    Create(pb::Space),
    Alter(pb::AlterSpaceRequest),
    Delete(String),
    Copy(pb::CopySpacesRequest),
    /// Stores which limits of a space are used up, unless it has other `limits` by now.
    Fill {
        name: String,
        limits: pb::SpaceLimits,
        fill: Fill,
    },
}

/// Returns the space that [`SpaceCommand::Create`] would add.
///
/// # Errors
/// Why the controller would refuse the command.
pub fn created_space(table: &MetadataTable, wanted: &pb::Space) -> Result<Space, Error> {
    check_level(table, gates::SPACES, "a space")?;
    let space = Space::from_pb(wanted)?;
    if table.spaces().named(&space.name).is_some() {
        let text = format!("space `{}` exists already; choose another name, or alter it", space.name);
        return Err(Error::new(ErrorCode::SpaceAlreadyExists, text));
    }
    table.spaces().check_fits(&space)?;
    check_gives_nothing_away(table, |spaces| spaces.put(space.clone()))?;
    Ok(space)
}

/// Returns the space as [`SpaceCommand::Alter`] would leave it.
///
/// # Errors
/// Why the controller would refuse the command.
pub fn altered_space(table: &MetadataTable, request: &pb::AlterSpaceRequest) -> Result<Space, Error> {
    let space = table.spaces().named(&request.name).ok_or_else(|| unknown_space(&request.name))?.altered(request)?;
    table.spaces().check_fits(&space)?;
    check_gives_nothing_away(table, |spaces| spaces.put(space.clone()))?;
    Ok(space)
}

/// Returns the space that [`SpaceCommand::Delete`] would remove.
///
/// # Errors
/// Why the controller would refuse the command.
pub fn deleted_space<'a>(table: &'a MetadataTable, name: &str) -> Result<&'a Space, Error> {
    let space: &Space = table.spaces().named(name).ok_or_else(|| unknown_space(name))?;
    check_gives_nothing_away(table, |spaces| spaces.remove(name))?;
    Ok(space)
}

/// Refuses a `change` by which a topic or queue of others would fall to the owner of the empty prefix. Such a change
/// does not name what it hands over, and an empty variable in a script is enough to ask for it.
fn check_gives_nothing_away(table: &MetadataTable, change: impl FnOnce(&mut Spaces)) -> Result<(), Error> {
    let (before, mut after) = (table.spaces(), Spaces::clone(table.spaces()));
    change(&mut after);
    let Some(rest) = after.of("").filter(|rest| !rest.owner.is_empty()) else { return Ok(()) };
    let falls_to_rest = |name: &&str| {
        after.of(name).is_some_and(|space| space.prefix.is_empty())
            && before.of(name).is_none_or(|space| space.name != rest.name && space.owner != rest.owner)
    };
    let topics = table.topics().chain(table.deleted_topics().all().map(|deleted| &deleted.topic));
    let topics = topics.map(|topic| topic.name.as_str()).filter(|name| !table.access().is_internal_topic(name));
    let mut names = topics.chain(table.queues().map(|queue| queue.name.as_str()));
    let Some(name) = names.find(falls_to_rest) else { return Ok(()) };
    let (space, owner) = (&rest.name, &rest.owner);
    let remedy = match before.of(name) {
        Some(left) => format!("run `flowstone space alter {} --owner {owner}` first", left.name),
        None => {
            format!("make the change without an owner, and then run `flowstone space alter {space} --owner {owner}`")
        }
    };
    let text = format!(
        "this would give `{name}` and all other names outside the spaces to {owner}, since its space `{space}` has the \
         empty prefix; if that is meant, {remedy}"
    );
    Err(Error::new(ErrorCode::InvalidRequest, text))
}

/// Returns the records that leave the spaces of deleted `users` without an owner.
pub(super) fn disown(table: &MetadataTable, users: &BTreeSet<&str>) -> Vec<Kind> {
    let owned = table.spaces().all().filter(|space| users.contains(space.owner.as_str()));
    owned.map(|space| show(&Space { owner: String::new(), ..Space::clone(space) })).collect()
}

/// Returns what [`SpaceCommand::Copy`] would do.
///
/// # Errors
/// As [`check_access_copy`](super::check_access_copy), and `UNSUPPORTED` for a space below its feature level.
pub fn copied_spaces(table: &MetadataTable, request: &pb::CopySpacesRequest) -> Result<CopyPlan, Error> {
    let as_of_access = pb::CopyAccessRequest {
        mirror: request.mirror.clone(),
        source_cluster_id: request.source_cluster_id.clone(),
        validate_only: request.validate_only,
        is_whole: request.is_whole,
        replaces_own: request.replaces_own,
        ..pb::CopyAccessRequest::default()
    };
    check_copy(table, &as_of_access, "spaces")?;
    if !request.spaces.is_empty() {
        check_level(table, gates::SPACES, "at the destination, a space")?;
    }
    Ok(CopyPlan::new(table.spaces(), request))
}

pub(super) fn decide(table: &MetadataTable, command: SpaceCommand) -> Result<Vec<Kind>, Error> {
    let spaces = table.spaces();
    let changed = match command {
        SpaceCommand::Create(wanted) => Some(created_space(table, &wanted)?),
        SpaceCommand::Alter(request) => Some(altered_space(table, &request)?),
        SpaceCommand::Delete(name) => {
            deleted_space(table, &name)?;
            return Ok(vec![Kind::SpaceRemoved(SpaceRemoved { name })]);
        }
        SpaceCommand::Copy(request) => {
            let CopyPlan { removed, stored, .. } =
                copied_spaces(table, &pb::CopySpacesRequest { validate_only: false, ..request })?;
            let removals = removed.into_iter().map(|name| Kind::SpaceRemoved(SpaceRemoved { name }));
            return Ok(removals.chain(stored.iter().map(show)).collect());
        }
        SpaceCommand::Fill { name, limits, fill } => {
            spaces.named(&name).filter(|space| space.limits == limits).map(|it| Space { fill, ..Space::clone(it) })
        }
    };
    let is_change = |space: &Space| spaces.named(&space.name).is_none_or(|stored| **stored != *space);
    Ok(Vec::from_iter(changed.filter(is_change).as_ref().map(show)))
}

/// Returns records that add some of the spaces of a backup; none if all are there that fit beside the cluster's own.
pub(super) fn restore(table: &MetadataTable, old: &Spaces) -> Result<Vec<Kind>, Error> {
    let (mut spaces, mut records) = (Spaces::clone(table.spaces()), Vec::new());
    for space in old.all() {
        check_level(table, gates::SPACES, "restoring a backup with spaces")?;
        if records.len() < STEP_MAX && spaces.named(&space.name).is_none() && spaces.check_fits(space).is_ok() {
            // The restored topics begin without local records, so the next count decides.
            let space = Space { fill: Fill::default(), ..Space::clone(space) };
            records.push(show(&space));
            spaces.put(space);
        }
    }
    Ok(records)
}

fn show(space: &Space) -> Kind {
    Kind::SpaceChanged(space.to_record())
}
