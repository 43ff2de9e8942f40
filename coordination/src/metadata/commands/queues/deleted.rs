//! Keeps a queue that is deleted, and brings it back.

use std::sync::Arc;

use flowstone_deliveries::QueueId;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{QueuePurged, QueueRequest};
use flowstone_protocol::{Error, ErrorCode, Timestamp};

use crate::metadata::deletion::Deletion;
use crate::metadata::queues::{DeletedQueue, QUEUES_PER_TOPIC_MAX, Queue};
use crate::metadata::table::MetadataTable;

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
pub(super) fn keep(table: &MetadataTable, queue: &Queue, request: &QueueRequest, now: Timestamp) -> Option<Kind> {
    let mut deletion = Deletion::new(request.kept_for.as_deref()?, now, table.undelete_window())?;
    deletion.standing = table.standing_of_queue(&queue.name);
    Some(DeletedQueue { queue: queue.clone(), deletion }.show())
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
    }
    // A topic may have come back under another name meanwhile.
    for starts in deleted.queue.topics.values() {
        if let Some(topic) = table.topic(starts.topic) {
            queue.topics.entry(topic.name.clone()).or_insert_with(|| Arc::clone(starts));
        }
    }
    let is_full = |topic: &&String| table.queue_table().reading(topic).count() >= QUEUES_PER_TOPIC_MAX;
    if let Some(topic) = queue.topics.keys().find(is_full) {
        let text = format!("topic `{topic}` has {QUEUES_PER_TOPIC_MAX} queues, which is the limit; delete one of them");
        return Err(Error::new(ErrorCode::InvalidRequest, text).with_topic(topic.as_str()));
    }
    Ok(queue)
}
