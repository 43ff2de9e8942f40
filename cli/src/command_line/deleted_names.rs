//! Tells how a topic or queue that was not found comes back, if the cluster still keeps it.

use super::similar_names::{ANSWER_MAX, mentions};
use crate::command_line::args::Common;
use crate::commands::completion::Kind;
use crate::commands::undoing::Thing;
use crate::connect;

/// Returns a remark on the first of the `typed` names that the error `message` mentions, if it is that of a deleted
/// topic or queue, and of no living one.
pub(crate) async fn remark(common: &Common, typed: &[(Kind, String)], message: &str) -> Option<String> {
    // The command has already said what to do with the deleted topic.
    if message.contains("`flowstone topic purge ") {
        return None;
    }
    let is_missing =
        |(kind, name): &&(Kind, String)| matches!(kind, Kind::Topic | Kind::Queue) && mentions(message, name);
    let (kind, name) = typed.iter().find(is_missing)?;
    let timeout = common.timeout.min(ANSWER_MAX);
    let admin = connect::quiet_lazy(common, timeout).ok()?.admin();
    let looked = async {
        // Only lists are asked: they need no permission, so the audit log records no denial.
        if *kind == Kind::Topic {
            let until_ms = admin.list_deleted_topics(Some(name)).await.ok()?.topics.first()?.kept_until_ms;
            let is_living = admin.list_topics().await.ok()?.iter().any(|topic| topic.name == *name);
            (!is_living).then_some((Thing::Topic, until_ms))
        } else {
            let deleted = admin.list_deleted_queues().await.ok()?.into_iter().find(|queue| queue.name == *name)?;
            let is_living = admin.list_queues(false).await.ok()?.iter().any(|listing| listing.queue.name == *name);
            (!is_living).then_some((Thing::Queue, deleted.kept_until_ms))
        }
    };
    let (thing, until_ms) = tokio::time::timeout(timeout, looked).await.ok()??;
    Some(format!("the {} was deleted, and {}", thing.word(), thing.way_back(name, until_ms, common)))
}
