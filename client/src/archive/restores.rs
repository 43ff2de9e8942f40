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
    /// Number of consumer groups whose offsets are restored.
    pub groups: u32,
    /// Number of the backup's groups that have offsets in these topics, whether those are restored or not.
    pub groups_in_backup: u32,
    /// For a topic, the first 1 000 offsets of those groups. Empty for a cluster.
    pub offsets: Vec<BackedUpOffset>,
    /// Number of users. Like the following numbers, it is 0 for a topic.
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
    /// The offsets whose records the archive has lost, sorted. Only a restore with `skip_lost` has any.
    pub lost: Vec<LostOffsets>,
}

/// Offsets of a [`RestoredTopic`] that have no records, because the archive has lost them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LostOffsets {
    /// The partition.
    pub partition: i32,
    /// The first lost offset.
    pub first_offset: i64,
    /// Offset after the last lost one. `None` if the partition's end is lost too; it then continues at `first_offset`.
    pub end_offset: Option<i64>,
}

/// The offset at which a consumer group continues in a restored topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BackedUpOffset {
    /// Name of the group.
    pub group: String,
    /// The partition.
    pub partition: i32,
    /// The committed offset in the backup, but at most the restored partition's end.
    pub offset: i64,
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

    /// Sets whether consumer groups get the offsets that they had in the topic. Stop their consumers first.
    #[must_use]
    pub fn with_groups(mut self, with_groups: bool) -> Self {
        self.request.with_groups = with_groups;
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

    /// Chooses the newest backup whose recovery point is not after this time, in milliseconds since 1970.
    #[must_use]
    pub fn at(mut self, time_ms: i64) -> Self {
        self.request.at_ms = Some(time_ms);
        self
    }

    /// Sets whether to read every object and compare its checksums. Otherwise only names and sizes are compared.
    #[must_use]
    pub fn read(mut self, read: bool) -> Self {
        self.request.read = read;
        self
    }

    /// Sets whether to go on past missing and damaged files. [`RestoredTopic::lost`] then has the offsets that are gone.
    #[must_use]
    pub fn skip_lost(mut self, skip_lost: bool) -> Self {
        self.request.skip_lost = skip_lost;
        self
    }

    /// Sets whether to bring back the records that were erased after the backup.
    #[must_use]
    pub fn without_erasures(mut self, without_erasures: bool) -> Self {
        self.request.without_erasures = without_erasures;
        self
    }

    /// Sets whether the topic comes back even if it exceeds a limit of its [space](crate::spaces), or breaks a rule.
    #[must_use]
    pub fn beyond_limits(mut self, beyond_limits: bool) -> Self {
        self.request.beyond_limits = beyond_limits;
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

    /// Chooses the newest backup whose recovery point is not after this time, in milliseconds since 1970.
    #[must_use]
    pub fn at(mut self, time_ms: i64) -> Self {
        self.request.at_ms = Some(time_ms);
        self
    }

    /// Sets whether to read every object and compare its checksums. Otherwise only names and sizes are compared.
    #[must_use]
    pub fn read(mut self, read: bool) -> Self {
        self.request.read = read;
        self
    }

    /// Sets whether to go on past missing and damaged files. [`RestoredTopic::lost`] then has the offsets that are gone.
    #[must_use]
    pub fn skip_lost(mut self, skip_lost: bool) -> Self {
        self.request.skip_lost = skip_lost;
        self
    }

    /// Sets whether to bring back the records that were erased after the backup.
    #[must_use]
    pub fn without_erasures(mut self, without_erasures: bool) -> Self {
        self.request.without_erasures = without_erasures;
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
    /// such cluster or backup; `CORRUPT_LOG` if an object is missing, unless [`RestoreTopic::skip_lost`] is set;
    /// `POLICY_VIOLATION` if the topic does not fit its space, unless [`RestoreTopic::beyond_limits`] is set.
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
    /// object is missing, unless [`RestoreCluster::skip_lost`] is set. Nothing is changed then.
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
            groups_in_backup: restore.groups_in_backup,
            offsets: converted(restore.offsets, BackedUpOffset::from_pb),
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
        let pb::RestoredTopic { name, partitions, replication_factor, archived, records, bytes, lost } = topic;
        Self {
            name,
            partitions,
            replication_factor,
            archived,
            records,
            bytes,
            lost: converted(lost, LostOffsets::from_pb),
        }
    }
}

impl LostOffsets {
    fn from_pb(pb::LostOffsets { partition, first_offset, end_offset }: pb::LostOffsets) -> Self {
        Self { partition, first_offset, end_offset }
    }
}

impl BackedUpOffset {
    fn from_pb(pb::BackedUpOffset { group, partition, offset }: pb::BackedUpOffset) -> Self {
        Self { group, partition, offset }
    }
}

impl TopicOrigin {
    pub(crate) fn from_pb(origin: pb::TopicOrigin) -> Self {
        let pb::TopicOrigin { topic_id, end_offsets, archived, cluster_id, backup } = origin;
        Self { topic_id: uuid(&topic_id), end_offsets, archived, cluster_id, backup }
    }
}
