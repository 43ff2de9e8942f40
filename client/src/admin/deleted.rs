//! Deletes topics, and lists, undeletes and purges those that the cluster still keeps.

use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::{TopicId, pb};
use futures::future::BoxFuture;
use serde::Serialize;

use super::Admin;
use super::fields::{if_ever, if_not_empty, uuid};
use crate::error::{Error, ErrorCode, Result};

/// A name that no deleted topic has. For its list, the broker need not ask other brokers.
const NEVER_DELETED: &str = "__cluster_metadata";

/// Request to delete a topic.
#[derive(Clone, Debug)]
#[must_use = "the request does nothing until it is sent"]
pub struct DeleteTopic(pb::DeleteTopicRequest);

/// Request to bring a deleted topic back.
#[derive(Clone, Debug)]
#[must_use = "the request does nothing until it is sent"]
pub struct UndeleteTopic {
    request: pb::UndeleteTopicRequest,
    id: Option<String>,
}

/// Result of deleting a topic or a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deletion {
    /// Id of the deleted topic or queue; `None` if the cluster has not reported it.
    pub id: Option<String>,
    /// Whether the deletion can be undone.
    pub kept: Kept,
}

/// Whether the cluster keeps a deleted topic or queue, so that it can come back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kept {
    /// It is kept until this time, in milliseconds since 1970. A topic goes earlier if a disk runs short.
    Until(i64),
    /// It is gone for good.
    No,
    /// The answer to the deletion was lost, and the client could not find out afterwards.
    Unknown,
}

/// Result of [`Admin::list_deleted_topics`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DeletedTopics {
    /// The topics, sorted by name. Of those with one name, the last that was deleted comes first.
    pub topics: Vec<DeletedTopic>,
    /// How long the cluster keeps a topic or queue that is deleted now, in milliseconds; 0 if it removes them at once.
    pub window_ms: i64,
    /// Whether the window is 0 only because the cluster was upgraded, and nobody has set it since.
    pub is_window_from_upgrade: bool,
}

/// A deleted topic that the cluster still keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DeletedTopic {
    /// The name that the topic had.
    pub name: String,
    /// Id of the topic, as a UUID. The topic keeps it when it comes back.
    pub topic_id: String,
    /// Number of partitions of the topic.
    pub partitions: i32,
    /// Time of the deletion, in milliseconds since 1970.
    pub deleted_at_ms: i64,
    /// When the files are removed, in milliseconds since 1970. They go earlier if a disk runs short.
    pub kept_until_ms: i64,
    /// The principal that has deleted the topic.
    pub deleted_by: String,
    /// Whether the topic can come back with all its records.
    pub state: DeletedTopicState,
    /// For people: why the state is not [`Whole`](DeletedTopicState::Whole).
    pub detail: Option<String>,
    /// The partitions that make the topic [`Incomplete`](DeletedTopicState::Incomplete).
    pub incomplete_partitions: Vec<i32>,
    /// Disk space of the topic's files on all brokers that have answered, in bytes.
    pub bytes: u64,
    /// Ids of the brokers that should have the topic's files.
    pub brokers: Vec<i32>,
    /// When a key was last erased in a topic with this name, but not in this one; in milliseconds since 1970.
    pub missed_erasure_at_ms: Option<i64>,
}

/// Whether a deleted topic can come back with all its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum DeletedTopicState {
    /// A majority of each partition's replicas has its files.
    Whole,
    /// A partition has lost its majority, so acknowledged records may be gone.
    Incomplete,
    /// Brokers that decide the question are down, or have not answered.
    Unknown,
}

/// A topic that has come back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UndeletedTopic {
    /// The name that the topic has now.
    pub name: String,
    /// Id of the topic, as a UUID. It is the same as before the deletion.
    pub topic_id: String,
    /// Number of partitions of the topic.
    pub partitions: i32,
    /// The queues that read the topic again, as far as the caller may describe them.
    pub queues: Vec<String>,
    /// For people: lost records, and partitions that do not serve yet.
    pub warnings: Vec<String>,
}

impl DeleteTopic {
    /// Creates a request to delete the topic `name`. The cluster keeps it for the time of its setting `undelete.window`.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::DeleteTopicRequest { name: name.into(), now: false })
    }

    /// Sets whether to remove the files at once, so that the topic cannot come back.
    pub fn now(mut self, now: bool) -> Self {
        self.0.now = now;
        self
    }
}

impl UndeleteTopic {
    /// Creates a request for the topic that was last deleted under `name`.
    pub fn new(name: impl Into<String>) -> Self {
        Self { request: pb::UndeleteTopicRequest { name: name.into(), ..Default::default() }, id: None }
    }

    /// Chooses among the deleted topics that had the name, by [`DeletedTopic::topic_id`].
    pub fn id(mut self, topic_id: impl Into<String>) -> Self {
        self.id = Some(topic_id.into());
        self
    }

    /// Gives the topic another name than the one that it had.
    pub fn new_name(mut self, name: impl Into<String>) -> Self {
        self.request.new_name = name.into();
        self
    }

    /// Sets whether an [incomplete](DeletedTopicState::Incomplete) topic may come back. Its incomplete partitions get
    /// lost ranges.
    pub fn accept_loss(mut self, accept_loss: bool) -> Self {
        self.request.accept_loss = accept_loss;
        self
    }

    /// Sets whether a topic that has missed an erasure may come back, with the erased keys. Needs the role `admin`.
    pub fn without_erasures(mut self, without_erasures: bool) -> Self {
        self.request.without_erasures = without_erasures;
        self
    }
}

impl Kept {
    /// Returns the time of [`Until`](Self::Until).
    pub fn until_ms(self) -> Option<i64> {
        match self {
            Self::Until(time_ms) => Some(time_ms),
            Self::No | Self::Unknown => None,
        }
    }

    pub(super) fn from_pb(kept_until_ms: i64) -> Self {
        if_ever(kept_until_ms).map_or(Self::No, Self::Until)
    }
}

impl Admin {
    /// Deletes a topic with all its records. The topic is gone for clients, and its name is free. It can
    /// [come back](Self::undelete_topic) for the time of the cluster's setting `undelete.window`.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, `INTERNAL_TOPIC`, and those of [`check_undoable`](Self::check_undoable).
    pub async fn delete_topic(&self, name: &str) -> Result<()> {
        self.send_topic_deletion(&DeleteTopic::new(name).0).await.map(drop)
    }

    /// Deletes a topic as [`delete_topic`](Self::delete_topic) does, or at once. Returns until when it is kept.
    ///
    /// ```no_run
    /// # async fn run(admin: flowstone_client::Admin) -> flowstone_client::Result<()> {
    /// use flowstone_client::{DeleteTopic, UndeleteTopic};
    /// let deletion = admin.delete_topic_with(DeleteTopic::new("orders")).await?;
    /// if deletion.kept.until_ms().is_some() {
    ///     admin.undelete_topic(UndeleteTopic::new("orders").new_name("orders-old")).await?;
    /// }
    /// admin.delete_topic_with(DeleteTopic::new("scratch").now(true)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`delete_topic`](Self::delete_topic).
    pub async fn delete_topic_with(&self, deletion: DeleteTopic) -> Result<Deletion> {
        self.delete_topic_boxed(deletion.0).await
    }

    #[inline(never)]
    fn delete_topic_boxed(&self, request: pb::DeleteTopicRequest) -> BoxFuture<'_, Result<Deletion>> {
        Box::pin(async move {
            let cached_id = self.cluster.snapshot().topic(&request.name).map(|topic| uuid(&topic.id));
            if let Some(response) = self.send_topic_deletion(&request).await? {
                let kept = Kept::from_pb(response.kept_until_ms);
                return Ok(Deletion { id: if_not_empty(uuid(&response.topic_id)), kept });
            }
            if request.now {
                return Ok(Deletion { id: None, kept: Kept::No });
            }
            let unknown = Deletion { id: None, kept: Kept::Unknown };
            Ok(match self.list_deleted_topics(Some(&request.name)).await {
                Ok(listed) => match listed.topics.first() {
                    Some(last) if Some(&last.topic_id) == cached_id.as_ref() => {
                        Deletion { id: cached_id, kept: Kept::Until(last.kept_until_ms) }
                    }
                    // The listed topic may be an earlier one with this name.
                    Some(_) => unknown,
                    None => Deletion { id: None, kept: Kept::No },
                },
                Err(_) => unknown,
            })
        })
    }

    /// Returns `None` if an earlier attempt has deleted the topic, but its answer was lost.
    #[inline(never)]
    fn send_topic_deletion<'a>(
        &'a self,
        request: &'a pb::DeleteTopicRequest,
    ) -> BoxFuture<'a, Result<Option<pb::DeleteTopicResponse>>> {
        Box::pin(async move {
            let mut retried = false;
            let response = match self.cluster.call_admin_once(request, &mut retried).await {
                Err(error) if retried && error.code() == ErrorCode::UnknownTopic => None,
                deleted => Some(deleted.map_err(|error| error.at_topic(&request.name))?),
            };
            self.cluster.forget(&request.name);
            Ok(response)
        })
    }

    /// Returns the deleted topics that can still come back, and that the caller may describe. With `name`, returns only
    /// those that had this name. The broker asks the other brokers for the topics' files.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn list_deleted_topics(&self, name: Option<&str>) -> Result<DeletedTopics> {
        let response = self.kept_topics(name.unwrap_or_default()).await?;
        let topics = response.topics.into_iter().map(DeletedTopic::from_pb).collect();
        Ok(DeletedTopics {
            topics,
            window_ms: response.window_ms,
            is_window_from_upgrade: response.is_window_from_upgrade,
        })
    }

    /// Returns how long the cluster keeps a topic or queue that is deleted now. Returns zero if it removes them at once.
    /// Needs no permission.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn undelete_window(&self) -> Result<Duration> {
        let window_ms = self.kept_topics(NEVER_DELETED).await?.window_ms;
        Ok(Duration::from_millis(window_ms.try_into().unwrap_or(0)))
    }

    /// Checks that the cluster has the room to keep the topic `name` if it is deleted now. Passes in a cluster that keeps
    /// no deleted topics.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the deletion would be final, so that it needs [`DeleteTopic::now`].
    pub async fn check_undoable(&self, name: &str) -> Result<()> {
        let why_final = self.kept_topics(name).await?.why_final;
        if why_final.is_empty() { Ok(()) } else { Err(Error::new(ErrorCode::InvalidRequest, why_final).at_topic(name)) }
    }

    #[inline(never)]
    fn kept_topics<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<pb::ListDeletedTopicsResponse>> {
        Box::pin(async move {
            let request = pb::ListDeletedTopicsRequest { name: name.to_owned() };
            self.cluster.call_admin(&request).await
        })
    }

    /// Brings a deleted topic back, with its id, records, settings, groups' offsets and queues' progress. Needs `read`
    /// on its old name, and `create` on its new one.
    ///
    /// The client chooses the topic before it sends the request. So a retry never brings back a second topic.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if no such topic is kept; `TOPIC_ALREADY_EXISTS` if the name is taken. The broker also refuses
    /// without [`accept_loss`](UndeleteTopic::accept_loss) or [`without_erasures`](UndeleteTopic::without_erasures),
    /// where they apply.
    pub async fn undelete_topic(&self, undeletion: UndeleteTopic) -> Result<UndeletedTopic> {
        self.undelete_topic_boxed(undeletion).await
    }

    #[inline(never)]
    fn undelete_topic_boxed(&self, undeletion: UndeleteTopic) -> BoxFuture<'_, Result<UndeletedTopic>> {
        Box::pin(async move {
            let UndeleteTopic { mut request, id } = undeletion;
            request.topic_id = self.chosen_topics(&request.name, id.as_deref()).await?.swap_remove(0);
            // A second broker would answer sooner, but without the warnings that the first one is still collecting.
            let response = self.cluster.call_admin_moving(false, &request).await?;
            // The cache may still have another topic under this name. If the call fails, the watch corrects that.
            let _ = self.cluster.ask_for_topic(&response.name).await;
            Ok(UndeletedTopic {
                topic_id: uuid(&response.topic_id),
                name: response.name,
                partitions: response.partitions,
                queues: response.queues,
                warnings: response.warnings,
            })
        })
    }

    /// Removes the files of all deleted topics that had this name, or of the one with `topic_id`. **This cannot be
    /// undone.** A living topic is never affected. Returns the ids of the removed topics. Needs `delete` on the name.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC` if no such topic is kept.
    pub async fn purge_topic(&self, name: &str, topic_id: Option<&str>) -> Result<Vec<String>> {
        self.purge_topic_boxed(name, topic_id).await
    }

    #[inline(never)]
    fn purge_topic_boxed<'a>(&'a self, name: &'a str, id: Option<&'a str>) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let mut purged = Vec::new();
            let mut missing = None;
            // Each request names its topic, so that a retry cannot remove one that was deleted in the meantime.
            for topic_id in self.chosen_topics(name, id).await? {
                let request = pb::PurgeTopicRequest { name: name.to_owned(), topic_id };
                let mut retried = false;
                match self.cluster.call_admin_once(&request, &mut retried).await {
                    Ok(response) => purged.extend(response.topic_ids.iter().map(|id| uuid(id))),
                    Err(error) if error.code() != ErrorCode::UnknownTopic => return Err(error),
                    // The first attempt removed the topic, but its answer was lost.
                    Err(_) if retried && !request.topic_id.is_empty() => purged.push(uuid(&request.topic_id)),
                    Err(error) => missing = Some(error),
                }
            }
            match missing {
                Some(error) if purged.is_empty() => Err(error.at_topic(name)),
                _ => Ok(purged),
            }
        })
    }

    /// Returns `id`, or else the ids of the kept topics with this name, the last that was deleted first. Returns one
    /// empty id if the caller sees none, so that the broker says whether the topic or a permission is missing.
    async fn chosen_topics(&self, name: &str, id: Option<&str>) -> Result<Vec<Bytes>> {
        if let Some(id) = id {
            let Ok(parsed) = id.parse::<TopicId>() else {
                let message = format!("`{id}` is not the id of a topic; take it from the list of deleted topics");
                return Err(Error::new(ErrorCode::InvalidRequest, message));
            };
            return Ok(vec![Bytes::copy_from_slice(&parsed.to_bytes())]);
        }
        // An empty name lists all topics.
        let named = self.kept_topics(name).await?.topics.into_iter().filter(|topic| topic.name == name);
        let ids: Vec<Bytes> = named.map(|topic| topic.topic_id).collect();
        Ok(if ids.is_empty() { vec![Bytes::new()] } else { ids })
    }
}

impl DeletedTopic {
    fn from_pb(topic: pb::DeletedTopic) -> Self {
        let state = match topic.state() {
            pb::DeletedTopicState::Whole => DeletedTopicState::Whole,
            pb::DeletedTopicState::Incomplete => DeletedTopicState::Incomplete,
            pb::DeletedTopicState::Unknown => DeletedTopicState::Unknown,
        };
        Self {
            name: topic.name,
            topic_id: uuid(&topic.topic_id),
            partitions: topic.partitions,
            deleted_at_ms: topic.deleted_at_ms,
            kept_until_ms: topic.kept_until_ms,
            deleted_by: topic.deleted_by,
            state,
            detail: if_not_empty(topic.detail),
            incomplete_partitions: topic.incomplete_partitions,
            bytes: topic.bytes,
            brokers: topic.broker_ids,
            missed_erasure_at_ms: if_ever(topic.missed_erasure_at_ms),
        }
    }
}
