//! Refuses the changes of topics and queues that their space's limits or rules forbid.
//!
//! A mirror topic counts for its space, but is never refused, because a limit must not stop the copy. Neither is a step
//! in the restore of a cluster.

use flowstone_protocol::{Error, ErrorCode};

use super::super::deletion::Deletion;
use super::super::table::{DeletedTopic, MetadataTable, Topic};
use crate::config::topic::TopicOverrides;
use crate::spaces::{Rule, Space, TopicShape};

/// Checks that the cluster may have the topic `after`. `before` is the same topic as it is now; `None` if it is new.
pub(super) fn check_topic(table: &MetadataTable, before: Option<&Topic>, after: &Topic) -> Result<(), Error> {
    let Some(space) = binding_space(table, after) else { return Ok(()) };
    let added = after.partitions.len().saturating_sub(before.map_or(0, |before| before.partitions.len())) as u64;
    check_partitions(table, space, &after.name, added)?;
    let defaults = table.config().topic_defaults();
    check_rules(space, &after.name, before.map(|before| before.shape(defaults)), after.shape(defaults))
}

/// Checks that `deleted` may come back as `after`. In its own space it is no new topic, so the rules do not refuse it,
/// and it has the room of its deletion.
pub(super) fn check_return(table: &MetadataTable, deleted: &DeletedTopic, after: &Topic) -> Result<(), Error> {
    let Some(space) = binding_space(table, after) else { return Ok(()) };
    let Some(room) = room_in(table, space, &deleted.topic.name, &deleted.deletion) else {
        return check_topic(table, None, after);
    };
    let added = after.partitions.len() as u64;
    if table.partitions_in(space) + added <= room { Ok(()) } else { check_partitions(table, space, &after.name, added) }
}

/// Checks that the queue that was deleted as `former` may come back under `name`.
pub(super) fn check_queue_return(
    table: &MetadataTable,
    former: &str,
    deletion: &Deletion,
    name: &str,
) -> Result<(), Error> {
    let Some(space) = table.spaces().of(name) else { return Ok(()) };
    let has_room = room_in(table, space, former, deletion).is_some_and(|room| table.queues_in(space) < room);
    if has_room { Ok(()) } else { check_queue(table, name) }
}

/// Returns how far the return of what was deleted as `former` may fill `space`; `None` if it comes from outside.
fn room_in(table: &MetadataTable, space: &Space, former: &str, deletion: &Deletion) -> Option<u64> {
    let is_own = table.spaces().of(former).is_some_and(|own| own.name == space.name);
    is_own.then(|| deletion.standing.as_ref().map_or(0, |standing| standing.room))
}

fn check_partitions(table: &MetadataTable, space: &Space, topic: &str, added: u64) -> Result<(), Error> {
    let Some(limit) = space.limits.partitions.filter(|_| added > 0) else { return Ok(()) };
    let (name, used) = (&space.name, table.partitions_in(space));
    if used + added <= limit {
        return Ok(());
    }
    let text = format!(
        "space `{name}` has {used} of its {limit} partitions, and this needs {added} more; delete topics, or ask an \
         administrator for more: `flowstone space describe {name}`"
    );
    Err(Error::new(ErrorCode::PolicyViolation, text).with_topic(topic))
}

/// Checks that a partition of `topic` may go from `before` to `after` replicas.
pub(super) fn check_resize(table: &MetadataTable, topic: &Topic, before: usize, after: usize) -> Result<(), Error> {
    let Some(space) = binding_space(table, topic) else { return Ok(()) };
    let shape = topic.shape(table.config().topic_defaults());
    let with = |replicas| TopicShape { replicas: (replicas, replicas), ..shape };
    check_rules(space, &topic.name, Some(with(before)), with(after))
}

/// Checks that no topic comes to break a rule if the cluster's defaults become `defaults`.
pub(super) fn check_inherited(table: &MetadataTable, defaults: &TopicOverrides) -> Result<(), Error> {
    for topic in table.topics() {
        let Some(space) = binding_space(table, topic).filter(|space| !space.rules.is_empty()) else { continue };
        let before = topic.shape(table.config().topic_defaults());
        if let Some((rule, value)) = first_broken(space, Some(before), TopicShape { defaults, ..before }) {
            let (name, key) = (&topic.name, rule.key());
            let text = format!(
                "topic `{name}` would inherit {key}={value}, and space `{}` requires `{rule}`; give the topic its own \
                 value first: flowstone topic alter {name} -c KEY=VALUE",
                space.name
            );
            return Err(Error::new(ErrorCode::PolicyViolation, text).with_topic(name.as_str()));
        }
    }
    Ok(())
}

/// Checks that the cluster may store a queue, or its settings, under `name`.
pub(super) fn check_queue(table: &MetadataTable, name: &str) -> Result<(), Error> {
    let space = table.spaces().of_group(name).filter(|_| table.queue_table().configs(name).is_none());
    let Some(space) = space else { return Ok(()) };
    let Some(limit) = space.limits.groups.filter(|limit| table.queues_in(space) >= *limit) else { return Ok(()) };
    let text = format!(
        "space `{}` has all of its {limit} queues, which are as many as its groups; delete some, or ask an \
         administrator for more",
        space.name
    );
    Err(Error::new(ErrorCode::PolicyViolation, text))
}

fn binding_space<'a>(table: &'a MetadataTable, topic: &Topic) -> Option<&'a Space> {
    table.space_of_topic(&topic.name).map(|space| &**space).filter(|_| topic.live_mirror().is_none())
}

fn check_rules(space: &Space, topic: &str, before: Option<TopicShape<'_>>, after: TopicShape<'_>) -> Result<(), Error> {
    let Some((rule, value)) = first_broken(space, before, after) else { return Ok(()) };
    let text = format!(
        "space `{0}` requires `{rule}`, and topic `{topic}` would have {1}={value}; choose a value that keeps the rule: \
         `flowstone space describe {0}` lists all rules",
        space.name,
        rule.key()
    );
    Err(Error::new(ErrorCode::PolicyViolation, text).with_topic(topic))
}

fn first_broken<'a>(
    space: &'a Space,
    before: Option<TopicShape<'_>>,
    after: TopicShape<'_>,
) -> Option<(&'a Rule, String)> {
    space.rules.iter().find_map(|rule| Some((rule, rule.broken_anew(before.as_ref(), &after)?)))
}
