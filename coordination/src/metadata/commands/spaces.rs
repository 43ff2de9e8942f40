//! Commands about spaces. None of them changes a topic.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_basics::levels::gates;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{FormerOwner, FormerOwnersChanged, SpaceRemoved};
use flowstone_protocol::{Error, ErrorCode, pb, shell};

use super::super::table::MetadataTable;
use super::super::upgrade::check_level;
use super::copied_access::check_copy;
use crate::access::EndedGrants;
use crate::spaces::{CopyPlan, Fill, Space, Spaces, unknown_space};

/// Maximum number of spaces that one step of a restore adds.
const STEP_MAX: usize = 50;
/// Maximum number of prefixes whose last owner is remembered although no topic or queue is left there.
const VACATED_MAX: usize = 256;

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
    let space = Space::from_pb(wanted)?;
    if table.spaces().named(&space.name).is_some() {
        let text = format!("space `{}` exists already; choose another name, or alter it", space.name);
        return Err(Error::new(ErrorCode::SpaceAlreadyExists, text));
    }
    check_stores(table, &space)?;
    let remedy = format!(
        "create the space without an owner, and then run `flowstone space alter {} --owner {}`",
        space.name,
        shell::quoted(&space.owner)
    );
    check_takes_nothing(table, &space, &remedy)?;
    Ok(space)
}

/// Returns the space as [`SpaceCommand::Alter`] would leave it.
///
/// # Errors
/// Why the controller would refuse the command.
pub fn altered_space(table: &MetadataTable, request: &pb::AlterSpaceRequest) -> Result<Space, Error> {
    let space = table.spaces().named(&request.name).ok_or_else(|| unknown_space(&request.name))?.altered(request)?;
    check_stores(table, &space)?;
    if !request.takes_over {
        check_takes_nothing(table, &space, "add `--take-over`")?;
        check_no_outside_queue_stops(table, &space)?;
        return Ok(space);
    }
    check_level(table, gates::OWNERS, "taking a space over")?;
    if space.owner.is_empty() {
        return Err(Error::new(ErrorCode::InvalidRequest, "only an owner can take something over; name one"));
    }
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

/// Checks that the cluster may store `space`, in place of one with its name.
fn check_stores(table: &MetadataTable, space: &Space) -> Result<(), Error> {
    if !space.more_prefixes.is_empty() {
        check_level(table, gates::OWNERS, "a space with several prefixes")?;
    }
    if table.access().principal(&space.owner).is_some_and(|owner| owner.is_of_space()) {
        let text = format!("the owner of a space knows the password of {}; name another owner", space.owner);
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    table.spaces().check_fits(space)?;
    check_gives_nothing_away(table, |spaces| spaces.put(space.clone()))
}

/// Refuses a `space` whose new prefixes would give its owner a topic, queue or prefix that has or last had another owner.
fn check_takes_nothing(table: &MetadataTable, space: &Space, remedy: &str) -> Result<(), Error> {
    if space.owner.is_empty() {
        return Ok(());
    }
    let (before, after) = (table.spaces(), replaced(table, &space.name, Some(space)));
    let is_inside = |spaces: &Spaces, name: &str| spaces.of(name).is_some_and(|own| own.name == space.name);
    let of_another = |name: &str| {
        let is_new = is_inside(&after, name) && !is_inside(before, name);
        before.last_owner(name).filter(|(_, former)| is_new && *former != space.owner)
    };
    let owner = &space.owner;
    if let Some((name, (_, former))) = names(table).find_map(|name| Some((name, of_another(name)?))) {
        let text =
            format!("this would give `{name}`, whose last owner is {former}, to {owner}; if that is meant, {remedy}");
        return Err(Error::new(ErrorCode::InvalidRequest, text));
    }
    // The metadata knows neither groups nor subjects, so it assumes that a former owner has left some.
    let mut taken = before.former_prefixes().chain(space.prefixes()).filter_map(of_another);
    let Some((prefix, former)) = taken.find(|(prefix, _)| !prefix.is_empty()) else { return Ok(()) };
    let text = format!(
        "this would give groups and subjects with the prefix `{prefix}`, whose last owner is {former}, to {owner}; if \
         that is meant, {remedy}"
    );
    Err(Error::new(ErrorCode::InvalidRequest, text))
}

/// Refuses to hand a topic over to the owner of `space` while a queue that this owner cannot change may stop its
/// producers. Ending the hold instead could lose jobs, and nothing says whether an administrator has asked for it.
fn check_no_outside_queue_stops(table: &MetadataTable, space: &Space) -> Result<(), Error> {
    if space.owner.is_empty() {
        return Ok(());
    }
    let (before, after) = (table.spaces(), replaced(table, &space.name, Some(space)));
    let is_handed_over = |topic: &str| {
        after.of(topic).is_some_and(|own| own.name == space.name)
            && before.last_owner(topic).is_some_and(|(_, former)| former != space.owner)
    };
    for queue in table.queues().filter(|queue| after.of_group(&queue.name).is_none_or(|own| own.owner != space.owner)) {
        if let Some(topic) = queue.topics.keys().find(|topic| queue.may_stop_producers(topic) && is_handed_over(topic))
        {
            let text = format!(
                "queue `{}` can stop the producers of `{topic}`, and {} could not change that; delete the queue, or run \
                 `flowstone queue alter {} --hold 0`, or, if that is meant, add `--take-over`",
                queue.name.escape_debug(),
                space.owner,
                shell::quoted(&queue.name)
            );
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
    }
    Ok(())
}

/// Returns the names of the queues, and of the topics that are not internal.
fn names(table: &MetadataTable) -> impl Iterator<Item = &str> {
    let topics = table.topics().map(|topic| topic.name.as_str());
    topics.filter(|name| !table.access().is_internal_topic(name)).chain(table.queues().map(|queue| queue.name.as_str()))
}

/// Returns the table's spaces, with `space` in place of the one called `name`.
fn replaced(table: &MetadataTable, name: &str, space: Option<&Space>) -> Spaces {
    let mut spaces = Spaces::clone(table.spaces());
    match space {
        Some(space) => spaces.put(space.clone()),
        None => spaces.remove(name),
    }
    spaces
}

impl MetadataTable {
    /// Returns what ends if `space` replaces the one called `name`. With `takes_over`, a change of its owner ends nothing.
    pub fn ended_grants(&self, name: &str, space: Option<&Space>, takes_over: bool) -> EndedGrants {
        let mut before = Spaces::clone(self.spaces());
        if let (true, Some(old), Some(new)) = (takes_over, self.spaces().named(name), space) {
            before.put(Space { owner: new.owner.clone(), ..Space::clone(old) });
        }
        ended_between(self, &before, &replaced(self, name, space))
    }
}

fn ended_between(table: &MetadataTable, before: &Spaces, after: &Spaces) -> EndedGrants {
    if !gates::OWNERS.is_open_at(table.feature_level()) {
        return EndedGrants::default();
    }
    table.access().with_owners(before.owners()).ended_by(&table.access().with_owners(after.owners()))
}

/// Returns the records that remove `ended`, and that remember the owners who leave something behind in `after`.
fn aftermath(table: &MetadataTable, ended: &EndedGrants, after: &Spaces) -> Vec<Kind> {
    if !gates::OWNERS.is_open_at(table.feature_level()) {
        return Vec::new();
    }
    let before = table.spaces();
    let is_unowned = |name: &&str| after.of(name).is_none_or(|space| space.owner.is_empty());
    let mut former = BTreeMap::from_iter(names(table).filter(is_unowned).filter_map(|name| before.last_owner(name)));
    // Groups and subjects may be left too. The prefixes that lose their owner now come first.
    let prefixes = before.owners().map(|(_, prefix, _)| prefix).chain(before.former_prefixes());
    let vacated = prefixes.filter(is_unowned).filter_map(|prefix| before.last_owner(prefix));
    former.extend(vacated.filter(|(prefix, _)| !prefix.is_empty()).take(VACATED_MAX));
    let shown = |(prefix, owner): (&str, &str)| FormerOwner { prefix: prefix.to_owned(), owner: owner.to_owned() };
    let record = FormerOwnersChanged { owners: former.into_iter().map(shown).collect() };
    let mut records = table.access().remove_ended(ended, table.applied());
    if record != table.spaces().former_owners().unwrap_or_default() {
        records.push(Kind::FormerOwnersChanged(record));
    }
    records
}

/// Returns the records that put `space` in place of the one called `name`.
fn replace(table: &MetadataTable, name: &str, space: Option<&Space>, takes_over: bool) -> Vec<Kind> {
    if table.spaces().named(name).map(|stored| &**stored) == space {
        return Vec::new();
    }
    let ended = table.ended_grants(name, space, takes_over);
    let mut records = aftermath(table, &ended, &replaced(table, name, space));
    records.push(space.map_or_else(|| Kind::SpaceRemoved(SpaceRemoved { name: name.to_owned() }), show));
    records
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
    let disowned = Vec::from_iter(owned.map(|space| Space { owner: String::new(), ..Space::clone(space) }));
    if disowned.is_empty() {
        return Vec::new();
    }
    let mut after = Spaces::clone(table.spaces());
    disowned.iter().for_each(|space| after.put(space.clone()));
    let mut records = aftermath(table, &ended_between(table, table.spaces(), &after), &after);
    records.extend(disowned.iter().map(show));
    records
}

/// Returns what [`SpaceCommand::Copy`] would do.
///
/// # Errors
/// As [`check_access_copy`](super::check_access_copy), and `UNSUPPORTED` for several prefixes below their feature level.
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
    if request.spaces.iter().any(|space| !space.more_prefixes.is_empty()) {
        check_level(table, gates::OWNERS, "at the destination, a space with several prefixes")?;
    }
    Ok(CopyPlan::new(table.spaces(), request))
}

pub(super) fn decide(table: &MetadataTable, command: SpaceCommand) -> Result<Vec<Kind>, Error> {
    Ok(match command {
        SpaceCommand::Create(wanted) => replace(table, &wanted.name, Some(&created_space(table, &wanted)?), false),
        SpaceCommand::Alter(request) => {
            replace(table, &request.name, Some(&altered_space(table, &request)?), request.takes_over)
        }
        SpaceCommand::Delete(name) => replace(table, &deleted_space(table, &name)?.name, None, false),
        SpaceCommand::Copy(request) => {
            let CopyPlan { removed, stored, .. } =
                copied_spaces(table, &pb::CopySpacesRequest { validate_only: false, ..request })?;
            let mut after = Spaces::clone(table.spaces());
            removed.iter().for_each(|name| after.remove(name));
            stored.iter().for_each(|space| after.put(space.clone()));
            // The source has ended the grants, and the copier follows that by itself.
            let mut records = aftermath(table, &EndedGrants::default(), &after);
            records.extend(removed.into_iter().map(|name| Kind::SpaceRemoved(SpaceRemoved { name })));
            records.extend(stored.iter().map(show));
            records
        }
        SpaceCommand::Fill { name, limits, fill } => {
            let counted = table.spaces().named(&name).filter(|space| space.limits == limits && space.fill != fill);
            Vec::from_iter(counted.map(|space| show(&Space { fill, ..Space::clone(space) })))
        }
    })
}

/// Returns records that add some of the spaces of a backup; none if all are there that fit beside the cluster's own.
pub(super) fn restore(table: &MetadataTable, old: &Spaces) -> Result<Vec<Kind>, Error> {
    let (mut spaces, mut records) = (Spaces::clone(table.spaces()), Vec::new());
    for space in old.all() {
        if !space.more_prefixes.is_empty() {
            check_level(table, gates::OWNERS, "restoring a space with several prefixes")?;
        }
        if records.len() < STEP_MAX && spaces.named(&space.name).is_none() && spaces.check_fits(space).is_ok() {
            // The restored topics begin without local records, so the next count decides.
            let space = Space { fill: Fill::default(), ..Space::clone(space) };
            records.push(show(&space));
            spaces.put(space);
        }
    }
    if spaces.former_owners().is_none() && gates::OWNERS.is_open_at(table.feature_level()) {
        records.extend(old.former_owners().map(Kind::FormerOwnersChanged));
    }
    Ok(records)
}

fn show(space: &Space) -> Kind {
    Kind::SpaceChanged(space.to_record())
}
