//! Decides which backups the owner of a space may list and restore.

use flowstone_basics::levels::gates;
use flowstone_broker_node::access::{Caller, Operation, Resource};
use flowstone_broker_node::admin::archive_health::hide_in_backups;
use flowstone_broker_node::node::Node;
use flowstone_protocol::{Error, ErrorCode, TopicId, pb};

/// Returns the owner as which the caller restores a topic; `None` if it is an administrator, or has to be one.
///
/// # Errors
/// `PERMISSION_DENIED` if an owner asks for more than a topic of its own.
pub(crate) fn of_restore(
    node: &Node,
    caller: &Caller,
    request: &pb::RestoreTopicRequest,
) -> Result<Option<String>, Error> {
    if !is_served_as_owner(node, caller, Operation::Alter) {
        return Ok(None);
    }
    let name = new_name(request);
    let (old, new) = (Resource::Topic(&request.topic), Resource::Topic(name));
    // The request's id becomes the topic's, and a request with the id of an existing topic continues its restore.
    let is_of_other_topic = TopicId::from_slice(&request.request_id).is_some_and(|id| {
        node.table.with(|table| {
            table.topic(id).is_some_and(|topic| topic.name != name) || table.deleted_topics().get(id).is_some()
        })
    });
    let owner = caller.as_owner_of(old);
    let what = if owner.is_none() || caller.as_owner_of(new).is_none() || is_of_other_topic {
        "a topic outside its spaces"
    } else if !is_own_cluster(node, &request.cluster_id) {
        "from the backups of another cluster"
    } else if request.beyond_limits {
        "beyond the limits of its space"
    } else if request.without_erasures {
        "erased records"
    } else {
        caller.check(Operation::Read, old)?;
        caller.check(Operation::Create, new)?;
        return Ok(owner);
    };
    let text = format!("{} may not restore {what}; this is for administrators, so ask one", caller.principal());
    Err(Error::new(ErrorCode::PermissionDenied, text))
}

pub(crate) fn new_name(request: &pb::RestoreTopicRequest) -> &str {
    if request.new_name.is_empty() { &request.topic } else { &request.new_name }
}

/// Returns the owner as which the caller asks only for the backups that have a topic of its own; `None` if it is an
/// administrator, or has to be one.
pub(crate) fn of_list(node: &Node, caller: &Caller, request: &pb::ListBackupsRequest) -> Option<String> {
    let asks_for_more = !request.cluster_id.is_empty() || request.retention_ms.is_some();
    if asks_for_more || !is_served_as_owner(node, caller, Operation::Describe) {
        return None;
    }
    caller.as_owner_of(Resource::Topic(&request.topic))
}

fn is_served_as_owner(node: &Node, caller: &Caller, operation: Operation) -> bool {
    // An older controller would not look at who has owned the topic in the backup.
    caller.is_confined(operation) && node.table.with(|table| gates::OWNERS.is_open_at(table.feature_level()))
}

/// Removes the names, the number and the size of other teams' topics.
pub(crate) fn hide_others<'a>(caller: &Caller, backups: impl Iterator<Item = &'a mut pb::Backup>) {
    for backup in backups {
        let own = backup.topic.as_ref().map(|topic| (1, topic.partitions.unsigned_abs(), topic.bytes));
        (backup.topics, backup.partitions, backup.bytes) = own.unwrap_or_default();
        if !backup.partial_reason.is_empty() {
            "some partitions of the cluster have missed it".clone_into(&mut backup.partial_reason);
        }
        hide_in_backups(caller, std::iter::once(backup));
    }
}

fn is_own_cluster(node: &Node, id: &str) -> bool {
    id.is_empty() || id == node.cluster.to_string()
}
