//! Drops one job of a queue, makes it a dead letter, or ends its wait.

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::description::OpenJobState;
use crate::admin::Admin;
use crate::error::Result;

/// Request to change one unfinished job.
#[derive(Clone, Debug)]
#[must_use = "the request does nothing until it is sent"]
pub struct ChangeJob(pb::ChangeJobRequest);

/// The result of [`Admin::change_job`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ChangedJob {
    /// Topic of the job.
    pub topic: String,
    /// Partition of the job.
    pub partition: i32,
    /// Offset of the job.
    pub offset: i64,
    /// The job's state before the change; `None` if nothing has changed, because the offset has no unfinished job.
    pub before: Option<OpenJobState>,
}

impl ChangeJob {
    /// Creates a request to finish a job without a dead letter. A worker that has the job loses its lock.
    pub fn drop(queue: impl Into<String>, partition: i32, offset: i64) -> Self {
        Self::new(queue.into(), partition, offset, pb::JobChange::Drop, String::new())
    }

    /// Creates a request to make a job a dead letter, with the first 256 bytes of `reason`. A worker that has the job
    /// loses its lock.
    pub fn reject(queue: impl Into<String>, partition: i32, offset: i64, reason: impl Into<String>) -> Self {
        Self::new(queue.into(), partition, offset, pb::JobChange::DeadLetter, reason.into())
    }

    /// Creates a request to end a job's delay or back-off.
    pub fn run_now(queue: impl Into<String>, partition: i32, offset: i64) -> Self {
        Self::new(queue.into(), partition, offset, pb::JobChange::RunNow, String::new())
    }

    /// Sets the job's topic. Only a queue with several topics needs it.
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.0.topic = topic.into();
        self
    }

    fn new(name: String, partition: i32, offset: i64, change: pb::JobChange, reason: String) -> Self {
        Self(pb::ChangeJobRequest { name, topic: String::new(), partition, offset, change: change.into(), reason })
    }
}

impl Admin {
    /// Changes one job of a queue. Needs `read` on the queue and the topic.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`; `INVALID_REQUEST` if the job's state does not allow the
    /// change, or for a rejection without a dead-letter topic.
    pub async fn change_job(&self, change: ChangeJob) -> Result<ChangedJob> {
        self.change_job_boxed(change.0).await
    }

    #[inline(never)]
    fn change_job_boxed(&self, request: pb::ChangeJobRequest) -> BoxFuture<'_, Result<ChangedJob>> {
        Box::pin(async move {
            let response = self.cluster.call_admin(&request).await?;
            let is_changed = response.before != i32::from(pb::OpenJobState::Unspecified);
            let before = is_changed.then(|| OpenJobState::from_pb(response.before()));
            Ok(ChangedJob { topic: response.topic, partition: request.partition, offset: request.offset, before })
        })
    }
}
