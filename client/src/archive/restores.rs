//! Restores a topic or a whole cluster from a backup.

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{Archive, Backup, converted, present, request_id};
use crate::admin::fields::{if_not_empty, uuid};
use crate::error::Result;

/// Request to restore a topic; by default under its own name, from this cluster's newest backup that has it.
#[derive(Clone, Debug)]
pub struct RestoreTopic {
    request: pb::RestoreTopicRequest,
}

/// Request to restore a cluster; by default from its newest backup.
#[derive(Clone, Debug)]
pub struct RestoreCluster {
    request: pb::RestoreClusterRequest,
}

/// What a restore has brought back, or would if the request was only checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Restore {
    /// Id of the cluster that made the backup.
    pub cluster_id: String,
    /// The backup that is restored.
    pub backup: Backup,
    /// The new topics, sorted by name.
    pub topics: Vec<RestoredTopic>,
    /// Number of consumer groups whose offsets are restored. Like the following numbers, it is 0 for a topic.
    pub groups: u32,
    /// Number of users.
    pub users: u32,
    /// Number of ACLs.
    pub acls: u32,
    /// Number of quotas.
    pub quotas: u32,
    /// Number of the cluster's settings.
    pub settings: u32,
    /// Name of the [hold](super::Hold) on the backup; `None` if the request was only checked.
    pub hold: Option<String>,
    /// What differs from the old cluster, such as fewer replicas; for people.
    pub warnings: Vec<String>,
}

/// A topic of a [`Restore`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RestoredTopic {
    /// Name of the new topic.
    pub name: String,
    /// Number of partitions.
    pub partitions: i32,
    /// Number of replicas of each partition.
    pub replication_factor: i32,
    /// Whether the topic was archived. If not, it is empty, and its offsets continue at its old end.
    pub archived: bool,
    /// Number of records, including those of aborted transactions.
    pub records: u64,
    /// Size of the topic's objects.
    pub bytes: u64,
}

/// A topic whose records and offsets a restored topic continues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct TopicOrigin {
    /// Id of the earlier topic, as a UUID.
    pub topic_id: String,
    /// For each partition, the offset below which both topics have the same records.
    pub end_offsets: Vec<i64>,
    /// Whether the records were restored. If not, the restored topic began empty at `end_offsets`.
    pub archived: bool,
    /// Id of the cluster that made the backup.
    pub cluster_id: String,
    /// Number of the backup.
    pub backup: u64,
}

impl RestoreTopic {
    /// Creates a request to restore the topic that has this name in the backup.
    pub fn new(topic: impl Into<String>) -> Self {
        Self { request: pb::RestoreTopicRequest { topic: topic.into(), ..Default::default() } }
    }

    /// Sets the name of the new topic.
    #[must_use]
    pub fn new_name(mut self, name: impl Into<String>) -> Self {
        self.request.new_name = name.into();
        self
    }

    /// Chooses a backup of another cluster.
    #[must_use]
    pub fn cluster(mut self, cluster_id: impl Into<String>) -> Self {
        self.request.cluster_id = cluster_id.into();
        self
    }

    /// Chooses the backup with this number.
    #[must_use]
    pub fn backup(mut self, number: u64) -> Self {
        self.request.backup = number;
        self
    }

    /// Sets whether to only check the request.
    #[must_use]
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.request.validate_only = validate_only;
        self
    }
}

impl RestoreCluster {
    /// Creates a request to restore the cluster that had this id.
    pub fn new(cluster_id: impl Into<String>) -> Self {
        Self { request: pb::RestoreClusterRequest { cluster_id: cluster_id.into(), ..Default::default() } }
    }

    /// Chooses the backup with this number.
    #[must_use]
    pub fn backup(mut self, number: u64) -> Self {
        self.request.backup = number;
        self
    }

    /// Sets whether to only check the request.
    #[must_use]
    pub fn validate_only(mut self, validate_only: bool) -> Self {
        self.request.validate_only = validate_only;
        self
    }
}

impl Archive {
    /// Creates a topic with the records and settings that it has in a backup. No records are copied: readers get them
    /// from the archive. Needs the role `admin`.
    ///
    /// # Errors
    /// `TOPIC_ALREADY_EXISTS`; `UNKNOWN_TOPIC` if the backup lacks the topic; `INVALID_REQUEST` if the archive has no
    /// such cluster or backup; `CORRUPT_LOG` if an object is missing.
    pub async fn restore_topic(&self, restore: RestoreTopic) -> Result<Restore> {
        self.restore_topic_boxed(restore.request).await
    }

    #[inline(never)]
    fn restore_topic_boxed(&self, request: pb::RestoreTopicRequest) -> BoxFuture<'_, Result<Restore>> {
        Box::pin(async move {
            let answer = self.call_until_done(
                pb::RestoreTopicRequest { request_id: request_id(), ..request },
                |answer: &mut pb::RestoreTopicResponse| answer.progress.take(),
            );
            Restore::from_pb(answer.await?.restore)
        })
    }

    /// Fills this cluster with the topics, groups' offsets, users, ACLs, quotas and settings of a backup. Needs the role
    /// `admin`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if this cluster has topics, or the archive has no such cluster or backup; `CORRUPT_LOG` if an
    /// object is missing. Nothing is changed then.
    pub async fn restore_cluster(&self, restore: RestoreCluster) -> Result<Restore> {
        self.restore_cluster_boxed(restore.request).await
    }

    #[inline(never)]
    fn restore_cluster_boxed(&self, request: pb::RestoreClusterRequest) -> BoxFuture<'_, Result<Restore>> {
        Box::pin(async move {
            let answer = self.call_until_done(
                pb::RestoreClusterRequest { request_id: request_id(), ..request },
                |answer: &mut pb::RestoreClusterResponse| answer.progress.take(),
            );
            Restore::from_pb(answer.await?.restore)
        })
    }
}

impl Restore {
    fn from_pb(restore: Option<pb::Restore>) -> Result<Self> {
        let restore = present(restore, "the restore")?;
        Ok(Self {
            cluster_id: restore.cluster_id,
            backup: Backup::from_pb(present(restore.backup, "the backup")?),
            topics: converted(restore.topics, RestoredTopic::from_pb),
            groups: restore.groups,
            users: restore.users,
            acls: restore.acls,
            quotas: restore.quotas,
            settings: restore.settings,
            hold: if_not_empty(restore.hold),
            warnings: restore.warnings,
        })
    }
}

impl RestoredTopic {
    fn from_pb(topic: pb::RestoredTopic) -> Self {
        let pb::RestoredTopic { name, partitions, replication_factor, archived, records, bytes } = topic;
        Self { name, partitions, replication_factor, archived, records, bytes }
    }
}

impl TopicOrigin {
    pub(crate) fn from_pb(origin: pb::TopicOrigin) -> Self {
        let pb::TopicOrigin { topic_id, end_offsets, archived, cluster_id, backup } = origin;
        Self { topic_id: uuid(&topic_id), end_offsets, archived, cluster_id, backup }
    }
}
