//! Keeps a queue that is deleted, and brings it back.

use std::sync::Arc;

use flowstone_basics::levels::gates;
use flowstone_deliveries::QueueId;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{QueuePurged, QueueRequest};
use flowstone_protocol::pb::FormerQueueName;
use flowstone_protocol::{Error, ErrorCode, Timestamp, shell};

use crate::metadata::deletion::Deletion;
use crate::metadata::queues::in_topics::shared_ends;
use crate::metadata::queues::{DeletedQueue, Queue};
use crate::metadata::table::{DeletedTopic, MetadataTable};
use crate::metadata::upgrade::level_refusal;

/// Maximum number of former names that a queue remembers.
const FORMER_NAMES_MAX: usize = 16;

/// Returns the error for a deleted queue that is not kept.
pub fn unknown_deleted_queue(name: &str) -> Error {
    let name: String = name.chars().take(255).flat_map(char::escape_debug).collect();
    let text = format!("no deleted queue `{name}` is kept; `flowstone queue list --deleted` shows those that are");
    Error::new(ErrorCode::UnknownQueue, text)
}

pub(super) fn name_is_taken(name: &str) -> Error {
    let text =
        format!("queue `{}` exists; bring the deleted one back under another name: --as NAME", name.escape_debug());
    Error::new(ErrorCode::QueueAlreadyExists, text)
}

/// Returns the record that keeps `queue`, if the deletion `request` and the cluster's window ask for that.
pub(super) fn keep(
    table: &MetadataTable,
    queue: &Queue,
    request: &QueueRequest,
    now: Timestamp,
) -> Result<Option<Kind>, Error> {
    let deletion = request.kept_for.as_deref().and_then(|by| Deletion::new(by, now, table.undelete_window()));
    let Some(mut deletion) = deletion else { return Ok(None) };
    if !crate::metadata::give_way::can_keep_queue(table, queue) {
        let text = format!(
            "deleting queue `{}` could not be undone, because the cluster or one of the queue's topics keeps as many \
             deleted queues as it can; purge some, or delete it for good with `flowstone queue delete {} --now`",
            queue.name.escape_debug(),
            shell::quoted(&queue.name)
        );
        // Only Kafka's protocol keeps the settings. It promises no undo, and cannot confirm a final deletion.
        return if request.keeps_settings { Ok(None) } else { Err(Error::new(ErrorCode::InvalidRequest, text)) };
    }
    deletion.standing = table.standing_of_queue(&queue.name);
    Ok(Some(DeletedQueue { queue: queue.clone(), deletion }.show()))
}

pub(super) fn purge(table: &MetadataTable, id: QueueId) -> Option<Kind> {
    table.queue_table().deleted_with_id(id).map(|_| Kind::QueuePurged(QueuePurged { id: id.0 }))
}

/// Returns the deleted queue `id` as it comes back under `name`.
pub(super) fn returning(table: &MetadataTable, id: QueueId, name: &str) -> Result<Queue, Error> {
    let deleted = table.queue_table().deleted_with_id(id).ok_or_else(|| unknown_deleted_queue(name))?;
    let mut queue = Queue { name: name.to_owned(), ..deleted.queue.clone() };
    if name != deleted.queue.name {
        // The mirror's source has no queue with this name, so its copier would delete it again.
        queue.mirror = None;
        if gates::KEPT_WORK.is_open_at(table.feature_level()) {
            queue.former_names.push(former_name(deleted));
            queue.former_names.drain(..queue.former_names.len().saturating_sub(FORMER_NAMES_MAX));
        }
    }
    // A topic may have come back under another name meanwhile.
    for starts in deleted.queue.topics.values() {
        if let Some(topic) = table.topic(starts.topic).filter(|topic| !queue.reads(&topic.name)) {
            let own = queue.returning_topic(table, topic.id, starts);
            queue.topics.insert(topic.name.clone(), own);
        }
    }
    Ok(queue)
}

fn former_name(DeletedQueue { queue, deletion }: &DeletedQueue) -> FormerQueueName {
    // A standby's copy is younger than its letters.
    let created_ms = if queue.mirror.is_some() { 0 } else { queue.created_at.get() };
    let from_ms = queue.former_names.last().map_or(created_ms, |before| before.until_ms);
    FormerQueueName { name: queue.name.clone(), from_ms, until_ms: deletion.at.get() }
}

/// Returns a refusal if a queue of a deleted topic would lose or repeat jobs when it comes back under `name`.
pub(in crate::metadata::commands) fn why_topic_may_not_return(
    table: &MetadataTable,
    deleted: &DeletedTopic,
    name: &str,
) -> Option<String> {
    let (topic, level) = (&deleted.topic, table.feature_level());
    for queue in deleted.queues(table) {
        let shown = queue.name.escape_debug();
        let is_deleted = table.queue_table().deleted_with_id(queue.id).is_some();
        if is_deleted && queue.settings.holds_jobs() && !queue.has_read(name, topic.id) {
            return Some(format!(
                "the deleted queue `{shown}` has jobs in this topic, which it could not find under the new name; first \
                 run `flowstone queue undelete {0}`, or give its jobs up with `flowstone queue purge {0}`",
                shell::quoted(&queue.name)
            ));
        }
        let reads_copy = queue.topics_in(table).any(|copy| !shared_ends(copy, topic.id).is_empty());
        if reads_copy && !gates::KEPT_WORK.is_open_at(level) {
            return Some(level_refusal(
                level,
                gates::KEPT_WORK,
                "undeleting a topic whose restored copy a queue reads",
            ));
        }
        // Only the copy's own log knows which of the jobs were finished there.
        let is_read_copy = |copy: &&Arc<DeletedTopic>| {
            copy.readers.contains_key(&queue.id) && !shared_ends(&copy.topic, topic.id).is_empty()
        };
        if let Some(copy) = table.deleted_topics().all().find(is_read_copy) {
            let (copy, id) = (&copy.topic.name, copy.topic.id);
            return Some(format!(
                "queue `{shown}` has read a restored copy of this topic, and would run the jobs again that it has \
                 finished there; first run `flowstone topic undelete {copy} --id {id}`, or accept that with `flowstone \
                 topic purge {copy} --id {id}`"
            ));
        }
    }
    None
}
