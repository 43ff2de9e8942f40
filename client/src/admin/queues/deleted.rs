//! Deletes queues, and lists, undeletes and purges those that the cluster still keeps.

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use crate::admin::{Admin, Deletion, Kept};
use crate::error::{Error, ErrorCode, Result};

/// In a request, the id that chooses no certain queue.
const ANY_QUEUE: u64 = 0;

/// Request to delete a queue.
#[derive(Clone, Debug)]
#[must_use = "the request does nothing until it is sent"]
pub struct DeleteQueue(pb::DeleteQueueRequest);

/// Request to bring a deleted queue back.
#[derive(Clone, Debug)]
#[must_use = "the request does nothing until it is sent"]
pub struct UndeleteQueue {
    request: pb::UndeleteQueueRequest,
    id: Option<String>,
}

/// A deleted queue that the cluster still keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DeletedQueue {
    /// The name that the queue had.
    pub name: String,
    /// Id of the queue, as 16 hexadecimal digits. The queue keeps it when it comes back.
    pub queue_id: String,
    /// The topics that the queue has read, as far as the caller may describe them.
    pub topics: Vec<String>,
    /// Time of the deletion, in milliseconds since 1970.
    pub deleted_at_ms: i64,
    /// When the queue's progress is removed, in milliseconds since 1970.
    pub kept_until_ms: i64,
    /// The principal that has deleted the queue.
    pub deleted_by: String,
}

/// A queue that has come back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UndeletedQueue {
    /// The name that the queue has now.
    pub name: String,
}

impl DeleteQueue {
    /// Creates a request to delete the queue `name`. The cluster keeps it for the time of its setting `undelete.window`.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::DeleteQueueRequest { name: name.into(), force: false, now: false })
    }

    /// Sets whether to delete a queue that has workers. They end with `UNKNOWN_QUEUE`.
    pub fn force(mut self, force: bool) -> Self {
        self.0.force = force;
        self
    }

    /// Sets whether to remove the progress at once, so that the queue cannot come back.
    pub fn now(mut self, now: bool) -> Self {
        self.0.now = now;
        self
    }
}

impl UndeleteQueue {
    /// Creates a request for the queue that was last deleted under `name`.
    pub fn new(name: impl Into<String>) -> Self {
        Self { request: pb::UndeleteQueueRequest { name: name.into(), ..Default::default() }, id: None }
    }

    /// Chooses among the deleted queues that had the name, by [`DeletedQueue::queue_id`].
    pub fn id(mut self, queue_id: impl Into<String>) -> Self {
        self.id = Some(queue_id.into());
        self
    }

    /// Gives the queue another name than the one that it had.
    pub fn new_name(mut self, name: impl Into<String>) -> Self {
        self.request.new_name = name.into();
        self
    }
}

impl Admin {
    /// Deletes a queue. Its topics keep their records. With `force`, its workers end with `UNKNOWN_QUEUE`. It can
    /// [come back](Self::undelete_queue) for the time of the cluster's setting `undelete.window`.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`; without `force`, `GROUP_NOT_EMPTY` if the queue has workers.
    pub async fn delete_queue(&self, name: &str, force: bool) -> Result<()> {
        self.delete_queue_with(DeleteQueue::new(name).force(force)).await.map(drop)
    }

    /// Deletes a queue as [`delete_queue`](Self::delete_queue) does, or at once. Returns until when it is kept.
    ///
    /// # Errors
    /// As [`delete_queue`](Self::delete_queue).
    pub async fn delete_queue_with(&self, deletion: DeleteQueue) -> Result<Deletion> {
        self.delete_queue_boxed(deletion.0).await
    }

    #[inline(never)]
    fn delete_queue_boxed(&self, request: pb::DeleteQueueRequest) -> BoxFuture<'_, Result<Deletion>> {
        Box::pin(async move {
            let mut retried = false;
            let kept = match self.cluster.call_admin_once(&request, &mut retried).await {
                // The first attempt deleted the queue, but its answer was lost.
                Err(error) if retried && error.code() == ErrorCode::UnknownQueue && request.now => Kept::No,
                Err(error) if retried && error.code() == ErrorCode::UnknownQueue => Kept::Unknown,
                deleted => Kept::from_pb(deleted?.kept_until_ms),
            };
            Ok(Deletion { id: None, kept })
        })
    }

    /// Returns the deleted queues that can still come back, and that the caller may describe. They are sorted by name.
    /// Of those with one name, the last that was deleted comes first.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn list_deleted_queues(&self) -> Result<Vec<DeletedQueue>> {
        Ok(self.kept_queues().await?.into_iter().map(DeletedQueue::from_pb).collect())
    }

    #[inline(never)]
    fn kept_queues(&self) -> BoxFuture<'_, Result<Vec<pb::DeletedQueue>>> {
        Box::pin(async move { Ok(self.cluster.call_admin(&pb::ListDeletedQueuesRequest {}).await?.queues) })
    }

    /// Brings a deleted queue back, with its settings and progress. Needs `read` on its old name, and the permissions to
    /// create it.
    ///
    /// The client chooses the queue before it sends the request. So a retry never brings back a second queue.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE` if no such queue is kept; `QUEUE_ALREADY_EXISTS` if the name is taken.
    pub async fn undelete_queue(&self, undeletion: UndeleteQueue) -> Result<UndeletedQueue> {
        self.undelete_queue_boxed(undeletion).await
    }

    #[inline(never)]
    fn undelete_queue_boxed(&self, undeletion: UndeleteQueue) -> BoxFuture<'_, Result<UndeletedQueue>> {
        Box::pin(async move {
            let UndeleteQueue { mut request, id } = undeletion;
            request.id = self.chosen_queues(&request.name, id.as_deref()).await?[0];
            let response = self.cluster.call_admin(&request).await?;
            Ok(UndeletedQueue { name: response.name })
        })
    }

    /// Removes the progress of all deleted queues that had this name, or of the one with `queue_id`. **This cannot be
    /// undone.** A living queue is never affected. Returns the ids of the removed queues. Needs `delete` on the name.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE` if no such queue is kept.
    pub async fn purge_queue(&self, name: &str, queue_id: Option<&str>) -> Result<Vec<String>> {
        self.purge_queue_boxed(name, queue_id).await
    }

    #[inline(never)]
    fn purge_queue_boxed<'a>(&'a self, name: &'a str, id: Option<&'a str>) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let mut purged = Vec::new();
            let mut missing = None;
            // Each request names its queue, so that a retry cannot remove one that was deleted in the meantime.
            for id in self.chosen_queues(name, id).await? {
                let request = pb::PurgeQueueRequest { name: name.to_owned(), id };
                let mut retried = false;
                match self.cluster.call_admin_once(&request, &mut retried).await {
                    Ok(response) => purged.extend(response.ids),
                    Err(error) if error.code() != ErrorCode::UnknownQueue => return Err(error),
                    // The first attempt removed the queue, but its answer was lost.
                    Err(_) if retried && id != ANY_QUEUE => purged.push(id),
                    Err(error) => missing = Some(error),
                }
            }
            match missing {
                Some(error) if purged.is_empty() => Err(error),
                _ => Ok(purged.into_iter().map(id_text).collect()),
            }
        })
    }

    /// Returns `id`, or else the ids of the kept queues with this name, the last that was deleted first. Returns
    /// [`ANY_QUEUE`] if the caller sees none, so that the broker says whether the queue or a permission is missing.
    async fn chosen_queues(&self, name: &str, id: Option<&str>) -> Result<Vec<u64>> {
        if let Some(id) = id {
            let Some(parsed) = u64::from_str_radix(id, 16).ok().filter(|parsed| *parsed != ANY_QUEUE) else {
                let message = format!("`{id}` is not the id of a queue; take it from the list of deleted queues");
                return Err(Error::new(ErrorCode::InvalidRequest, message));
            };
            return Ok(vec![parsed]);
        }
        let named = self.kept_queues().await?.into_iter().filter(|queue| queue.name == name);
        let ids: Vec<u64> = named.map(|queue| queue.id).collect();
        Ok(if ids.is_empty() { vec![ANY_QUEUE] } else { ids })
    }
}

impl DeletedQueue {
    fn from_pb(queue: pb::DeletedQueue) -> Self {
        Self {
            name: queue.name,
            queue_id: id_text(queue.id),
            topics: queue.topics,
            deleted_at_ms: queue.deleted_at_ms,
            kept_until_ms: queue.kept_until_ms,
            deleted_by: queue.deleted_by,
        }
    }
}

fn id_text(id: u64) -> String {
    format!("{id:016x}")
}
