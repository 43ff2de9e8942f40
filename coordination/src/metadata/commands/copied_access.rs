//! Decides whether a mirror may copy users, ACLs and quotas: only from its own source, and only until its promotion.

use flowstone_protocol::{Error, ErrorCode, pb};

use crate::metadata::mirror::Mirror;
use crate::metadata::table::MetadataTable;

/// Checks that the cluster may carry out `request`.
///
/// # Errors
/// - `UNKNOWN_TOPIC` if the mirror has no topic, unless the request only validates;
/// - `NOT_A_MIRROR` after the mirror's promotion;
/// - `INVALID_REQUEST` if the mirror has another source, or a verdict that its source has another history.
pub fn check_access_copy(table: &MetadataTable, request: &pb::CopyAccessRequest) -> Result<(), Error> {
    check_copy(table, request, "users, ACLs and quotas")
}

/// As [`check_access_copy`]. `things` names what is copied.
pub(super) fn check_copy(table: &MetadataTable, request: &pb::CopyAccessRequest, things: &str) -> Result<(), Error> {
    let (topics, source) = (topics_of(table, &request.mirror), &request.source_cluster_id);
    let (code, text) = if (topics.is_empty() || request.replaces_own)
        && request.validate_only
        && !request.mirror.is_empty()
    {
        return Ok(());
    } else if topics.is_empty() {
        (ErrorCode::UnknownTopic, "the mirror has no topic yet".to_owned())
    } else if was_promoted(&topics) {
        (ErrorCode::NotAMirror, "the mirror was promoted; to copy them again, use a mirror of another name".to_owned())
    } else if !topics.iter().any(|topic| topic.end.is_none() && topic.source.cluster == *source) {
        (ErrorCode::InvalidRequest, "they were read from another cluster than the mirror's source".to_owned())
    } else if !request.validate_only && has_verdict(table, &request.mirror) {
        // A copier may have read the lists before another one has stored the verdict.
        (ErrorCode::InvalidRequest, "the source has another history; see `flowstone mirror describe`".to_owned())
    } else {
        return Ok(());
    };
    Err(Error::new(code, format!("cannot copy {things}: {text}")))
}

fn has_verdict(table: &MetadataTable, name: &str) -> bool {
    table.mirror_history(name).is_some_and(|history| history.verdict.is_some())
}

/// Returns whether the mirror `name` exists, and may still copy users, ACLs and quotas.
pub fn may_copy_access(table: &MetadataTable, name: &str) -> bool {
    let topics = topics_of(table, name);
    !topics.is_empty() && !was_promoted(&topics)
}

/// Returns the topics of the mirror `name`, oldest first.
fn topics_of<'a>(table: &'a MetadataTable, name: &str) -> Vec<&'a Mirror> {
    let topics = table.topics().filter_map(|topic| topic.mirror.as_deref());
    let mut topics: Vec<&Mirror> = topics.filter(|mirror| mirror.name == name).collect();
    topics.sort_by_key(|topic| topic.created_at);
    topics
}

/// Returns whether at some moment all topics were promoted. A copier that still runs then mirrors the source's new
/// topics. Those must not let the old primary change the users of the new one.
fn was_promoted(oldest_first: &[&Mirror]) -> bool {
    let mut all_ended_at = None;
    for topic in oldest_first {
        if all_ended_at.is_some_and(|at| at < topic.created_at) {
            return true;
        }
        let Some(end) = topic.end else { return false };
        all_ended_at = all_ended_at.max(Some(end.at));
    }
    true
}
