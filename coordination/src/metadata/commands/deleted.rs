//! Commands about deleted topics that can come back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{AbsenceMadeUp, TopicConfigChanged, TopicPurged, TopicUndeleted};
use flowstone_protocol::{Error, ErrorCode, Timestamp, TopicId};

use super::super::absence::Absence;
use super::super::deletion::Deletion;
use super::super::give_way::can_promise;
use super::super::owed_markers::{OwedMarker, show_changed};
use super::super::queues::Queue;
use super::super::records::{show_configs, show_kept, show_missed_erasure, show_topic};
use super::super::table::{DeletedTopic, MetadataTable, Topic};
use super::config::check_stays_archived;
use super::denials::check_keeps_denials;
use super::protection::{cleaning_to_keep, inherited_cleaning};
use super::queues::dead_letters;
use super::{Decided, MetadataReply, mirrors, space_limits, topics, unknown_topic_id};

/// Maximum number of topics whose absences one command ends.
const ABSENCES_MAX: usize = 500;

/// A change of the deleted topics. Unless a variant says otherwise, it may be repeated, and its reply is
/// [`MetadataReply::Done`].
#[derive(Clone, Debug)]
pub enum DeletedCommand {
    /// Deletes a topic for the principal `by`, and keeps it for the cluster's `undelete.window` unless there are too
    /// many. The reply is [`MetadataReply::Deleted`]. A repetition fails.
    Delete { topic: TopicId, by: String },
    /// The same for the topic that has this name, but with a promise: it fails if the topic cannot be kept.
    DeleteNamed { name: String, by: String },
    /// Brings a topic back under `name`. The reply is [`MetadataReply::Topic`].
    Undelete { topic: TopicId, name: String, without_erasures: bool },
    /// Ends the prolonged retention of some topics that no longer need it at this time of the earliest clock.
    MakeAbsencesUp(Timestamp),
    /// Removes topics for good, as far as they are still kept. The reply is [`MetadataReply::Purged`].
    Purge(Vec<TopicId>),
    /// Notes that an erasure has not reached these topics. Fails with a retriable error if one has come back.
    MissErasure(Vec<TopicId>),
    /// Stores markers that the closed replicas of `topic` cannot take. Fails with a retriable error if it has come back.
    OweMarkers { topic: TopicId, markers: Vec<OwedMarker> },
    /// Forgets owed markers, because their partitions have them.
    MarkersWritten { topic: TopicId, markers: Vec<OwedMarker> },
}

/// Returns the error for a deleted topic that is not kept.
pub fn unknown_deleted_topic(name: &str) -> Error {
    let text = format!(
        "no deleted topic `{}` is kept; `flowstone topic list --deleted` shows those that are, and a backup may have \
         others: flowstone topic restore",
        name.escape_debug()
    );
    Error::new(ErrorCode::UnknownTopic, text).with_topic(name)
}

/// Returns the refusal of a deletion that would be final, although the cluster keeps deleted topics.
pub fn final_deletion(name: &str, why: &str) -> Error {
    let text = format!(
        "deleting topic `{name}` could not be undone, because {why}; to delete it for good, run `flowstone topic \
         delete {name} --now`"
    );
    Error::new(ErrorCode::InvalidRequest, text).with_topic(name)
}

/// Checks that the metadata has room for `topic` among the deleted ones.
///
/// # Errors
/// [`final_deletion`].
pub fn check_may_be_kept(table: &MetadataTable, topic: &Topic) -> Result<(), Error> {
    if can_promise(table, topic.partitions.len()) {
        return Ok(());
    }
    let why =
        "the cluster keeps as many deleted topics as it can, until some expire or `flowstone topic purge` removes them";
    Err(final_deletion(&topic.name, why))
}

/// Checks that `deleted` can come back under `name`.
///
/// # Errors
/// The name is invalid or taken, its space has no room, the topic has missed an erasure or lost a hold, or its settings no longer fit.
pub fn check_may_return(
    table: &MetadataTable,
    deleted: &DeletedTopic,
    name: &str,
    without_erasures: bool,
) -> Result<(), Error> {
    let topic = &deleted.topic;
    if table.topic_named(name).is_some_and(|other| !other.internal) {
        let text = format!("topic `{name}` exists; bring the deleted one back under another name: --as NAME");
        return Err(Error::new(ErrorCode::TopicAlreadyExists, text).with_topic(name));
    }
    topics::check_new_name(table, name)?;
    check_keeps_denials(table, &topic.name, name)?;
    if deleted.missed_erasure_at.is_some() && !without_erasures {
        let text = format!(
            "keys were erased from `{}` after this topic was deleted, and it may still have their records; an \
             administrator can bring it back with `--without-erasures`, and must then erase these keys again",
            topic.name
        );
        return Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(topic.name.as_str()));
    }
    if let Some(mirror) = topic.live_mirror().filter(|_| name == topic.name) {
        mirrors::check_siblings(table, &mirror.name, &mirror.source).map_err(|mut refusal| {
            refusal.message = format!(
                "mirror `{}` now copies another cluster; with `--as NAME` the topic comes back as a promoted one",
                mirror.name
            );
            refusal
        })?;
    }
    if let Some(text) = super::queues::why_topic_may_not_return(table, deleted, name) {
        return Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(topic.name.as_str()));
    }
    // Under another name, a mirror topic comes back as a promoted one.
    let mirror = topic.mirror.clone().filter(|_| name == topic.name);
    space_limits::check_return(table, deleted, &Topic { name: name.to_owned(), mirror, ..Topic::clone(topic) })?;
    let defaults = table.config().topic_defaults();
    check_stays_archived(topic, defaults, &topic.overrides).map_err(|mut refusal| {
        refusal.message = format!(
            "the archive may have the only copy of the records of `{}`, and the topic would no longer inherit \
             `remote.storage.enable`; first run: flowstone cluster config set topic.remote.storage.enable=true",
            topic.name
        );
        refusal
    })?;
    dead_letters::check_stays_dead_letter_topic(table, name, defaults, &topic.overrides)
}

pub(super) fn decide(table: &MetadataTable, command: DeletedCommand, now: Timestamp) -> Result<Decided, Error> {
    let is_kept = |id: &TopicId| table.deleted_topics().get(*id).is_some();
    match command {
        DeletedCommand::Delete { topic, by } => {
            delete(table, &table.topic(topic).ok_or_else(|| unknown_topic_id(topic))?.name, &by, false, now)
        }
        DeletedCommand::DeleteNamed { name, by } => delete(table, &name, &by, true, now),
        DeletedCommand::Undelete { topic, name, without_erasures } => {
            undelete(table, topic, name, without_erasures, now)
        }
        DeletedCommand::MakeAbsencesUp(earliest) => {
            let topics = table.absences_made_up(earliest).take(ABSENCES_MAX);
            let records = topics.map(|topic| Kind::AbsenceMadeUp(AbsenceMadeUp { topic_id: show_topic(topic) }));
            Ok((records.collect(), MetadataReply::Done))
        }
        DeletedCommand::Purge(topics) => {
            let distinct = BTreeSet::from_iter(topics).into_iter();
            let purged: Vec<_> = distinct.filter_map(|id| table.deleted_topics().get(id).cloned()).collect();
            let records = purged.iter().map(|deleted| TopicPurged { topic_id: show_topic(deleted.topic.id) });
            Ok((records.map(Kind::TopicPurged).collect(), MetadataReply::Purged(purged)))
        }
        DeletedCommand::MissErasure(topics) => {
            topics.iter().try_for_each(|topic| check_not_back(table, *topic))?;
            let records = topics.into_iter().filter(is_kept).map(|topic| show_missed_erasure(topic, now));
            Ok((records.collect(), MetadataReply::Done))
        }
        DeletedCommand::OweMarkers { topic, mut markers } => {
            check_not_back(table, topic)?;
            markers.retain(|marker| is_kept(&topic) && table.owed_markers().lacks(topic, marker));
            let record = (!markers.is_empty()).then(|| Kind::OwedMarkersChanged(show_changed(topic, &markers, &[])));
            Ok((Vec::from_iter(record), MetadataReply::Done))
        }
        DeletedCommand::MarkersWritten { topic, mut markers } => {
            markers.retain(|marker| table.owed_markers().has(topic, marker));
            let record = (!markers.is_empty()).then(|| Kind::OwedMarkersChanged(show_changed(topic, &[], &markers)));
            Ok((Vec::from_iter(record), MetadataReply::Done))
        }
    }
}

fn delete(table: &MetadataTable, name: &str, by: &str, promises: bool, now: Timestamp) -> Result<Decided, Error> {
    // This checks whether the topic may be deleted at all.
    let for_good = topics::delete(table, name)?;
    // The order of deletions decides which topic of a name comes back, so it must hold if the clock goes back.
    let previous = table.deleted_topics().named(name).next();
    let at = previous.map_or(now, |previous| now.max(Timestamp::new(previous.deletion.at.get() + 1)));
    let Some(mut deletion) = Deletion::new(by, at, table.undelete_window()) else { return Ok(for_good) };

    let topic = Arc::clone(topics::user_topic(table, name)?);
    let is_unpromised = !promises && table.allows_whole_returns();
    if promises {
        check_may_be_kept(table, &topic)?;
    } else if !is_unpromised && !can_promise(table, topic.partitions.len()) {
        // The feature level cannot mark it as one that gives way, and Kafka's clients cannot ask for a final deletion.
        return Ok(for_good);
    }
    deletion.standing = table.standing_of_topic(name);
    let inherited = if table.allows_whole_returns() { inherited_cleaning(table, &topic) } else { BTreeMap::new() };

    let queues = table.queue_table();
    let deleted_queues = queues.deleted().map(|deleted| &deleted.queue);
    let all_queues = queues.reading(name).map(|queue| &**queue).chain(deleted_queues);
    let readers: BTreeMap<_, _> =
        all_queues.filter_map(|queue| Some((queue.id, Arc::clone(queue.topics.get(name)?)))).collect();
    let deleted = DeletedTopic {
        topic,
        deletion,
        is_unpromised,
        is_name_reused: false,
        missed_erasure_at: None,
        inherited,
        readers,
    };
    Ok((vec![Kind::TopicKept(show_kept(&deleted))], MetadataReply::Deleted(deleted.topic.id)))
}

fn undelete(
    table: &MetadataTable,
    id: TopicId,
    name: String,
    without_erasures: bool,
    now: Timestamp,
) -> Result<Decided, Error> {
    // The client repeats its request, because the reply was lost.
    if let Some(topic) = table.topic(id).filter(|topic| topic.name == name) {
        return Ok((Vec::new(), MetadataReply::Topic(Arc::clone(topic))));
    }
    let deleted = table.deleted_topics().get(id).ok_or_else(|| {
        let text = format!("the deleted topic with id {id} has just been purged, or has come back under another name");
        Error::new(ErrorCode::UnknownTopic, text)
    })?;
    check_may_return(table, deleted, &name, without_erasures)?;

    let absence = table.allows_whole_returns().then(|| Absence::new(deleted.topic.absence, deleted.deletion.at, now));
    let undeleted =
        TopicUndeleted { topic_id: show_topic(id), name: name.clone(), absence: absence.map(Absence::show) };
    let mut records = vec![Kind::TopicUndeleted(undeleted)];
    // A change of the cluster's defaults during the deletion was confirmed without counting this topic's records.
    let kept = cleaning_to_keep(table, &deleted.topic, &deleted.inherited);
    if !kept.is_empty() {
        let change = TopicConfigChanged { topic_id: show_topic(id), set: show_configs(&kept), unset: Vec::new() };
        records.push(Kind::TopicConfigChanged(change));
    }
    records.extend(mirrors::end_if_renamed(&deleted.topic, &name, now));
    // A partition removes the progress of queues that do not read its topic, so they get it in the same step.
    for before in deleted.queues(table).filter(|queue| table.queue_table().with_id(queue.id).is_some()) {
        let mut after = Queue::clone(before);
        after.topics.insert(name.clone(), before.returning_topic(table, id, &deleted.readers[&before.id]));
        if after != *before {
            dead_letters::check(table, &after)?;
            records.push(Kind::QueueChanged(after.show(Some(before))));
        }
    }
    Ok((records, MetadataReply::Topic(Arc::new(Topic { name, ..Topic::clone(&deleted.topic) }))))
}

/// Refuses a command for a deleted topic that is living again. Its sender must treat the topic as a living one.
fn check_not_back(table: &MetadataTable, id: TopicId) -> Result<(), Error> {
    let Some(topic) = table.topic(id) else { return Ok(()) };
    let text = format!("the deleted topic `{}` has just come back; try again", topic.name);
    Err(Error::new(ErrorCode::LeaderNotReady, text).with_topic(topic.name.as_str()))
}
