//! Lists, undeletes and purges the deleted topics and queues that the cluster still keeps.

use std::time::{SystemTime, UNIX_EPOCH};

use flowstone_client::admin::{DeletedQueue, DeletedTopic, Kept};
use flowstone_client::security::{Operation, Resource};
use flowstone_client::{Admin, UndeleteQueue, UndeleteTopic};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::answers::ok;
use super::asking::{given, read};
use super::list::{Listed, Listing};
use crate::call::Call;
use crate::failure::Failure;
use crate::route::Answer;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TopicUndeletion {
    #[serde(deserialize_with = "given")]
    id: Option<String>,
    #[serde(deserialize_with = "given", rename = "as")]
    new_name: Option<String>,
    accept_loss: bool,
    without_erasures: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct QueueUndeletion {
    #[serde(deserialize_with = "given")]
    id: Option<String>,
    #[serde(deserialize_with = "given", rename = "as")]
    new_name: Option<String>,
}

/// An item of a list, with the operations that the visitor may perform on its name.
#[derive(Serialize)]
struct Row<T> {
    #[serde(flatten)]
    deleted: T,
    allowed: Vec<Operation>,
}

impl Listed for DeletedTopic {
    const SORTS: &'static [&'static str] = &["name", "deleted_at_ms", "kept_until_ms", "bytes"];

    fn name(&self) -> String {
        place(&self.name, self.deleted_at_ms, &self.topic_id)
    }

    fn matched(&self) -> String {
        self.name.clone()
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        match sort {
            "deleted_at_ms" => self.deleted_at_ms.try_into().ok(),
            "kept_until_ms" => self.kept_until_ms.try_into().ok(),
            _ => Some(self.bytes),
        }
    }
}

impl Listed for DeletedQueue {
    const SORTS: &'static [&'static str] = &["name", "deleted_at_ms", "kept_until_ms"];

    fn name(&self) -> String {
        place(&self.name, self.deleted_at_ms, &self.queue_id)
    }

    fn matched(&self) -> String {
        self.name.clone()
    }

    fn figure(&self, sort: &str) -> Option<u64> {
        let time_ms = if sort == "deleted_at_ms" { self.deleted_at_ms } else { self.kept_until_ms };
        time_ms.try_into().ok()
    }
}

/// Returns a unique text that sorts by name, and within one name puts the last deletion first.
fn place(name: &str, deleted_at_ms: i64, id: &str) -> String {
    format!("{name}\0{:020}{id}", i64::MAX.abs_diff(deleted_at_ms))
}

/// Returns whether the cluster would keep a topic or queue that is deleted at this moment, with the parameter `now`.
pub(super) async fn would_be_kept(admin: &Admin, now: bool) -> Kept {
    if now {
        return Kept::No;
    }
    match read(admin.undelete_window()).await {
        Ok(window) if window.is_zero() => Kept::No,
        Ok(window) => {
            let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            Kept::Until(since_1970.saturating_add(window).as_millis().try_into().unwrap_or(i64::MAX))
        }
        Err(_) => Kept::Unknown,
    }
}

/// Returns `None` if it is unknown.
pub(super) fn can_be_undone(kept: Kept) -> Option<bool> {
    match kept {
        Kept::Until(_) => Some(true),
        Kept::No => Some(false),
        _ => None,
    }
}

pub(super) async fn list_topics(call: Call) -> Answer {
    let listing = Listing::of::<DeletedTopic>(&call.query)?;
    call.has_no_empty(&["topic"])?;
    let listed = read(call.admin()?.list_deleted_topics(call.query.text("topic")?)).await?;
    let page = listing.page(listed.topics, Vec::new())?;
    let mut answer = json!(page.map(|deleted| Row { allowed: call.allowed(&Resource::topic(&deleted.name)), deleted }));
    answer["window_ms"] = listed.window_ms.into();
    ok(&answer)
}

pub(super) async fn undelete_topic(call: Call) -> Answer {
    let TopicUndeletion { id, new_name, accept_loss, without_erasures } = call.json().await?;
    let request = UndeleteTopic::new(old_name(&call, "topic")?);
    let request = request.accept_loss(accept_loss).without_erasures(without_erasures);
    let request = id.into_iter().fold(request, UndeleteTopic::id);
    let request = refuse_empty(new_name)?.into_iter().fold(request, UndeleteTopic::new_name);
    ok(&call.admin()?.undelete_topic(request).await?)
}

pub(super) async fn purge_topic(call: Call) -> Answer {
    call.has_no_body().await?;
    let name = old_name(&call, "topic")?;
    let ids = call.admin()?.purge_topic(name, call.query.text("id")?).await?;
    ok(&json!({ "name": name, "ids": ids }))
}

pub(super) async fn list_queues(call: Call) -> Answer {
    let listing = Listing::of::<DeletedQueue>(&call.query)?;
    call.has_no_empty(&["queue"])?;
    let name = call.query.text("queue")?;
    let mut queues = read(call.admin()?.list_deleted_queues()).await?;
    queues.retain(|queue| name.is_none_or(|name| queue.name == name));
    let page = listing.page(queues, Vec::new())?;
    ok(&page.map(|deleted| Row { allowed: call.allowed(&Resource::group(&deleted.name)), deleted }))
}

pub(super) async fn undelete_queue(call: Call) -> Answer {
    let QueueUndeletion { id, new_name } = call.json().await?;
    let request = id.into_iter().fold(UndeleteQueue::new(old_name(&call, "queue")?), UndeleteQueue::id);
    let request = refuse_empty(new_name)?.into_iter().fold(request, UndeleteQueue::new_name);
    ok(&call.admin()?.undelete_queue(request).await?)
}

pub(super) async fn purge_queue(call: Call) -> Answer {
    call.has_no_body().await?;
    let name = old_name(&call, "queue")?;
    let ids = call.admin()?.purge_queue(name, call.query.text("id")?).await?;
    ok(&json!({ "name": name, "ids": ids }))
}

/// Returns the name in the path. The parameter `name` can give an empty one, which some calls take for all names.
fn old_name<'a>(call: &'a Call, placeholder: &str) -> Result<&'a str, Failure> {
    match call.name(placeholder) {
        "" => Err(Failure::invalid(format!("the name of the {placeholder} is empty; give the name that it had"))),
        name => Ok(name),
    }
}

/// Refuses an empty new name, such as a script's variable that was not set. The calls would take it for the old name.
fn refuse_empty(new_name: Option<String>) -> Result<Option<String>, Failure> {
    match new_name.as_deref() {
        Some("") => Err(Failure::invalid("`as` is empty; give a name, or leave it out to keep the old one")),
        _ => Ok(new_name),
    }
}
