//! Creates, changes, moves and lists queues.

mod dead_letters;
mod deleted;
mod description;
mod jobs;

use bytes::Bytes;
use flowstone_protocol::pb;
use futures::future::BoxFuture;

use super::Admin;
use crate::error::Result;

pub use dead_letters::{RefusedLetter, Retried, RetryPlan};
pub use deleted::{DeleteQueue, DeletedQueue, UndeleteQueue, UndeletedQueue};
pub use description::{
    OpenJob, OpenJobCounts, OpenJobState, QueueDefinition, QueueDescription, QueueFigures, QueueListing, QueueMove,
    QueuePartition, QueueProgress, QueueTopic, QueueWorker,
};
pub use jobs::{ChangeJob, ChangedJob};

const HOLD_BYTES: &str = "flowstone.hold.bytes";
const PAUSED: &str = "flowstone.paused";

/// Request to create a queue.
#[derive(Clone, Debug)]
#[must_use = "the request does nothing until it is sent"]
pub struct NewQueue(pub(super) pb::CreateQueueRequest);

/// Request to change a queue. All its changes are applied together.
#[derive(Clone, Debug)]
#[must_use = "the request does nothing until it is sent"]
pub struct AlterQueue(pub(super) pb::AlterQueueRequest);

/// Request to continue a queue at other offsets. All its partitions are moved, or none.
#[derive(Clone, Debug)]
#[must_use = "the request does nothing until it is sent"]
pub struct SeekQueue(pb::SeekQueueRequest);

/// Where a queue should continue in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QueuePosition {
    /// The first readable offset.
    Start,
    /// The offset after the last readable record.
    End,
    /// This offset, which must lie between the start and the end.
    Offset(i64),
    /// The first record whose timestamp, in milliseconds since 1970, is at least this.
    Timestamp(i64),
}

impl NewQueue {
    /// Creates a request for a queue that begins at the start of its topics, skips aborted records, and has a back-off
    /// of one second. It needs at least one [`topic`](Self::topic).
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::CreateQueueRequest { name: name.into(), ..Default::default() })
    }

    /// Adds a topic whose records the queue delivers.
    pub fn topic(mut self, topic: impl Into<String>) -> Self {
        self.0.topics.push(topic.into());
        self
    }

    /// Sets a configuration key of the queue, such as `share.record.lock.duration.ms`.
    pub fn config(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.configs.push(pb::ConfigEntry { key: key.into(), value: value.into() });
        self
    }

    /// Makes a partition refuse producers once it has `bytes` from its oldest unfinished job on. Needs `alter` on the
    /// topics. Without this call, retention waits up to the topic's `flowstone.hold.overdue.bytes`.
    pub fn hold_bytes(self, bytes: u64) -> Self {
        self.config(HOLD_BYTES, bytes.to_string())
    }

    /// Sets whether to only check the request, without creating the queue.
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.0.validate_only = validate_only;
        self
    }
}

impl AlterQueue {
    /// Creates an empty request to alter the queue `name`.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::AlterQueueRequest { name: name.into(), ..Default::default() })
    }

    /// Sets a configuration key of the queue.
    pub fn set(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.set.push(pb::ConfigEntry { key: key.into(), value: value.into() });
        self
    }

    /// Resets a configuration key of the queue to its default.
    pub fn unset(mut self, key: impl Into<String>) -> Self {
        self.0.unset.push(key.into());
        self
    }

    /// Adds a topic whose records the queue delivers.
    pub fn add_topic(mut self, topic: impl Into<String>) -> Self {
        self.0.add_topics.push(topic.into());
        self
    }

    /// Removes a topic. The queue forgets what it has delivered of it.
    pub fn remove_topic(mut self, topic: impl Into<String>) -> Self {
        self.0.remove_topics.push(topic.into());
        self
    }

    /// Changes the bound of [`NewQueue::hold_bytes`]. With 0, retention no longer waits for the queue.
    pub fn hold_bytes(self, bytes: u64) -> Self {
        self.set(HOLD_BYTES, bytes.to_string())
    }

    /// Pauses or resumes the queue. A paused queue delivers nothing; its workers stay connected, and can settle the jobs
    /// that they have.
    pub fn paused(self, is_paused: bool) -> Self {
        if is_paused { self.set(PAUSED, "true") } else { self.unset(PAUSED) }
    }

    /// Sets whether to only check the request, without changing the queue.
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.0.validate_only = validate_only;
        self
    }
}

impl SeekQueue {
    /// Creates a request that moves no partition of the queue `name` yet.
    pub fn new(name: impl Into<String>) -> Self {
        Self(pb::SeekQueueRequest { name: name.into(), ..Default::default() })
    }

    /// Moves partitions to `position`. `None` stands for all topics of the queue, or for all partitions.
    pub fn to(mut self, topic: Option<&str>, partition: Option<i32>, position: QueuePosition) -> Self {
        use pb::queue_seek::To;
        let to = match position {
            QueuePosition::Start => To::Start(pb::offset_query::Start {}),
            QueuePosition::End => To::End(pb::offset_query::End {}),
            QueuePosition::Offset(offset) => To::Offset(offset),
            QueuePosition::Timestamp(timestamp) => To::Timestamp(timestamp),
        };
        self.0.seeks.push(pb::QueueSeek { topic: topic.unwrap_or_default().to_owned(), partition, to: Some(to) });
        self
    }

    /// Sets whether to move a queue that has workers. They lose their locks.
    pub fn force(mut self, force: bool) -> Self {
        self.0.force = force;
        self
    }

    /// Sets whether to only return the moves, without making them.
    pub fn dry_run(mut self, dry_run: bool) -> Self {
        self.0.dry_run = dry_run;
        self
    }
}

impl Admin {
    /// Creates a queue.
    ///
    /// # Errors
    /// `QUEUE_ALREADY_EXISTS`, `UNKNOWN_TOPIC`, `INVALID_CONFIG`; `INVALID_GROUP` if a consumer group has the name.
    pub async fn create_queue(&self, queue: NewQueue) -> Result<QueueDefinition> {
        self.create_queue_boxed(queue.0).await
    }

    #[inline(never)]
    fn create_queue_boxed(&self, mut request: pb::CreateQueueRequest) -> BoxFuture<'_, Result<QueueDefinition>> {
        request.request_id = Bytes::copy_from_slice(&rand::random::<u128>().to_be_bytes());
        Box::pin(async move {
            let response = self.cluster.call_admin(&request).await?;
            Ok(QueueDefinition { warnings: response.warnings, ..QueueDefinition::from_pb(response.queue)? })
        })
    }

    /// Changes the settings of a queue, its topics, or both.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `UNKNOWN_TOPIC`, `INVALID_CONFIG`.
    pub async fn alter_queue(&self, change: AlterQueue) -> Result<QueueDefinition> {
        self.alter_queue_boxed(change.0).await
    }

    #[inline(never)]
    fn alter_queue_boxed(&self, request: pb::AlterQueueRequest) -> BoxFuture<'_, Result<QueueDefinition>> {
        Box::pin(async move {
            let response = self.cluster.call_admin(&request).await?;
            Ok(QueueDefinition { warnings: response.warnings, ..QueueDefinition::from_pb(response.queue)? })
        })
    }

    /// Continues a queue at other offsets. The moved partitions forget their open records.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`, `UNKNOWN_TOPIC`, `UNKNOWN_PARTITION`, `OFFSET_OUT_OF_RANGE`; without
    /// [`force`](SeekQueue::force), `GROUP_NOT_EMPTY` if the queue has workers.
    pub async fn seek_queue(&self, seek: SeekQueue) -> Result<Vec<QueueMove>> {
        self.seek_queue_boxed(seek.0).await
    }

    #[inline(never)]
    fn seek_queue_boxed(&self, request: pb::SeekQueueRequest) -> BoxFuture<'_, Result<Vec<QueueMove>>> {
        Box::pin(async move {
            // A second seek would deliver again what was accepted since the first one.
            let response = self.cluster.call_admin_moving(request.dry_run, &request).await?;
            Ok(response.moves.into_iter().map(QueueMove::from_pb).collect())
        })
    }

    /// Returns the queues that the caller may describe, sorted by name. With `with_figures`, the broker asks all leaders
    /// for each queue's figures.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn list_queues(&self, with_figures: bool) -> Result<Vec<QueueListing>> {
        self.list_queues_boxed(with_figures).await
    }

    #[inline(never)]
    fn list_queues_boxed(&self, with_figures: bool) -> BoxFuture<'_, Result<Vec<QueueListing>>> {
        Box::pin(async move {
            let response = self.cluster.call_admin(&pb::ListQueuesRequest { with_figures }).await?;
            response.queues.into_iter().map(|listing| QueueListing::from_pb(listing, with_figures)).collect()
        })
    }

    /// Returns a queue with its partitions and workers, and with up to `open_jobs_max` (at most 1000) of the oldest open
    /// records of each partition.
    ///
    /// # Errors
    /// `UNKNOWN_QUEUE`. A partition whose leader does not answer has its own [error](QueuePartition::error).
    pub async fn describe_queue(&self, name: &str, open_jobs_max: u32) -> Result<QueueDescription> {
        self.describe_queue_boxed(pb::DescribeQueueRequest { name: name.to_owned(), open_jobs_max }).await
    }

    #[inline(never)]
    fn describe_queue_boxed(&self, request: pb::DescribeQueueRequest) -> BoxFuture<'_, Result<QueueDescription>> {
        Box::pin(async move { QueueDescription::from_pb(self.cluster.call_admin(&request).await?) })
    }
}
