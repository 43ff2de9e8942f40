//! Takes, lists and verifies backups.

use std::time::Duration;

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{Archive, Hold, converted, present, request_id};
use crate::admin::fields::{if_not_empty, uuid};
use crate::error::Result;

/// A state of the whole cluster, from which it can be restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Backup {
    /// Number of the backup among those of its cluster, from 1.
    pub number: u64,
    /// The recovery point, in milliseconds since 1970. A complete backup has all records of archived topics that were
    /// committed before it.
    pub at: i64,
    /// Why the backup is partial; `None` if it is complete. In a partial backup, transactions may be torn.
    pub partial: Option<String>,
    /// Number of topics.
    pub topics: u32,
    /// Number of partitions.
    pub partitions: u32,
    /// Partitions that missed this backup. A restore takes them from the newest earlier backup that has them.
    pub partitions_missing: u32,
    /// Size of the objects that the backup refers to. Backups share most of their objects.
    pub bytes: u64,
    /// Whether someone has asked for the backup. It then stays for the whole `backup.retention`.
    pub by_hand: bool,
    /// Whether it is the last backup with a topic that was deleted. It then stays for `backup.retention` after that.
    pub has_deleted_topic: bool,
    /// Whether its manifest is damaged. Only its number is known then; its time and its figures mean nothing.
    pub unreadable: bool,
    /// The topics whose records a restore would lack, even if the backup is complete; `None` if the backup has not
    /// stored them.
    pub lacking: Option<LackingTopics>,
    /// The topic that was asked for with [`ListBackups::topic`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<BackedUpTopic>,
}

/// The topics of which a backup lacks all records or the newest ones: they were not archived, or missed the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LackingTopics {
    /// Number of these topics.
    pub count: u32,
    /// Names of the first ten, sorted.
    pub names: Vec<String>,
}

/// A topic as one backup has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BackedUpTopic {
    /// Id of the topic, as a UUID. Topics that had the same name have different ids.
    pub topic_id: String,
    /// Number of partitions.
    pub partitions: i32,
    /// Whether the topic was archived. If not, the backup has only its settings.
    pub archived: bool,
    /// Size of the topic's objects.
    pub bytes: u64,
    /// Whether the topic was deleted since. For another cluster, that is whether its newest backup lacks the topic.
    pub deleted: bool,
}

/// What a shorter `backup.retention` would delete, beyond what the present one does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BackupExpiry {
    /// Numbers of this cluster's backups that would expire with the next one, newest first.
    pub backups: Vec<u64>,
    /// Names of the deleted topics that only those backups have, sorted.
    pub deleted_topics: Vec<String>,
    /// Number of the adopted clusters' backups that would expire.
    pub adopted_backups: u32,
}

/// Request to list backups; by default all of this cluster.
#[derive(Clone, Debug, Default)]
pub struct ListBackups {
    request: pb::ListBackupsRequest,
}

/// Result of [`Archive::list_backups`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BackupList {
    /// Id of the cluster that `backups` and `holds` belong to.
    pub cluster_id: String,
    /// The cluster's backups, newest first.
    pub backups: Vec<Backup>,
    /// Holds on the cluster's backups.
    pub holds: Vec<Hold>,
    /// All clusters in the archive, sorted by id.
    pub clusters: Vec<ArchivedCluster>,
    /// Backups and holds that cannot be read, each with the reason.
    pub unreadable: Vec<String>,
    /// The answer to [`ListBackups::retention`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiry: Option<BackupExpiry>,
}

/// A cluster that has written to the archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ArchivedCluster {
    /// Id of the cluster.
    pub cluster_id: String,
    /// Number of its backups.
    pub backups: u32,
    /// Its newest backup that can be read.
    pub newest: Option<Backup>,
}

/// Request to verify a backup; by default the newest one of this cluster.
#[derive(Clone, Debug, Default)]
pub struct VerifyBackup {
    request: pb::VerifyBackupRequest,
}

/// Result of [`Archive::verify_backup`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Verification {
    /// Id of the cluster that made the backup.
    pub cluster_id: String,
    /// The backup that was checked.
    pub backup: Backup,
    /// Number of the objects that were checked.
    pub objects: u64,
    /// Size of the objects that were checked.
    pub bytes: u64,
    /// Number of objects that are missing or damaged. The backup is intact if it is 0.
    pub faults_total: u64,
    /// The first 100 objects that are missing or damaged.
    pub faults: Vec<ObjectFault>,
}

/// An object that is missing or damaged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ObjectFault {
    /// Path of the object in the archive.
    pub object: String,
    /// Human-readable description of the fault.
    pub what: String,
    /// Topic of the object's records; `None` for a file of the backup itself, whose other fields are 0.
    pub topic: Option<String>,
    /// Partition of the object's records.
    pub partition: i32,
    /// Offset of the object's first record.
    pub first_offset: i64,
    /// Offset after the object's last record.
    pub end_offset: i64,
}

impl ListBackups {
    /// Creates a request to list this cluster's backups.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lists the backups of another cluster.
    #[must_use]
    pub fn cluster(mut self, cluster_id: impl Into<String>) -> Self {
        self.request.cluster_id = cluster_id.into();
        self
    }

    /// Lists only the backups that have a topic with this name, each with its [`Backup::topic`].
    #[must_use]
    pub fn topic(mut self, name: impl Into<String>) -> Self {
        self.request.topic = name.into();
        self
    }

    /// Also asks what would expire if this cluster had this `backup.retention`; see [`BackupList::expiry`].
    #[must_use]
    pub fn retention(mut self, retention: Duration) -> Self {
        self.request.retention_ms = Some(u64::try_from(retention.as_millis()).unwrap_or(u64::MAX));
        self
    }
}

impl VerifyBackup {
    /// Creates a request to compare the names and sizes of the newest backup's objects with the archive.
    pub fn new() -> Self {
        Self::default()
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

    /// Sets whether to also read every object and compare its checksums.
    #[must_use]
    pub fn read(mut self, read: bool) -> Self {
        self.request.read = read;
        self
    }
}

impl Archive {
    /// Takes a backup that has all records committed before this call, unless it is [partial](Backup::partial).
    ///
    /// # Errors
    /// `INVALID_CONFIG` if the archive is not enabled.
    pub async fn create_backup(&self) -> Result<Backup> {
        self.create_backup_boxed().await
    }

    #[inline(never)]
    fn create_backup_boxed(&self) -> BoxFuture<'_, Result<Backup>> {
        Box::pin(async move {
            let answer = self.call_until_done(
                pb::CreateBackupRequest { request_id: request_id() },
                |answer: &mut pb::CreateBackupResponse| answer.progress.take(),
            );
            present(answer.await?.backup, "the backup").map(Backup::from_pb)
        })
    }

    /// Lists the backups and holds of the cluster `cluster_id`, or of this cluster. Also lists all clusters in the
    /// archive, even if this one has not enabled it.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the archive has no such cluster.
    pub async fn list_backups(&self, cluster_id: Option<&str>) -> Result<BackupList> {
        self.list_backups_with(ListBackups::new().cluster(cluster_id.unwrap_or_default())).await
    }

    /// Does what [`Self::list_backups`] does, for one topic or with a look at another retention. Both read a file of every
    /// backup.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the archive has no such cluster.
    pub async fn list_backups_with(&self, which: ListBackups) -> Result<BackupList> {
        self.list_backups_boxed(which.request).await
    }

    #[inline(never)]
    fn list_backups_boxed(&self, request: pb::ListBackupsRequest) -> BoxFuture<'_, Result<BackupList>> {
        Box::pin(async move {
            let answer = self.call_until_done(
                pb::ListBackupsRequest { request_id: request_id(), ..request },
                |answer: &mut pb::ListBackupsResponse| answer.progress.take(),
            );
            let answer = answer.await?;
            Ok(BackupList {
                cluster_id: answer.cluster_id,
                backups: converted(answer.backups, Backup::from_pb),
                holds: converted(answer.holds, Hold::from_pb),
                clusters: converted(answer.clusters, ArchivedCluster::from_pb),
                unreadable: answer.unreadable,
                expiry: answer.expiry.map(BackupExpiry::from_pb),
            })
        })
    }

    /// Checks that the archive has all that a backup needs. Missing and damaged objects are in the result, and are no
    /// error.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the archive has no such cluster or backup.
    pub async fn verify_backup(&self, which: VerifyBackup) -> Result<Verification> {
        self.verify_backup_boxed(which.request).await
    }

    #[inline(never)]
    fn verify_backup_boxed(&self, request: pb::VerifyBackupRequest) -> BoxFuture<'_, Result<Verification>> {
        Box::pin(async move {
            let answer = self.call_until_done(
                pb::VerifyBackupRequest { request_id: request_id(), ..request },
                |answer: &mut pb::VerifyBackupResponse| answer.progress.take(),
            );
            let answer = answer.await?;
            Ok(Verification {
                cluster_id: answer.cluster_id,
                backup: Backup::from_pb(present(answer.backup, "the backup")?),
                objects: answer.objects,
                bytes: answer.bytes,
                faults_total: answer.faults_total,
                faults: converted(answer.faults, ObjectFault::from_pb),
            })
        })
    }
}

impl Backup {
    pub(crate) fn from_pb(backup: pb::Backup) -> Self {
        Self {
            number: backup.number,
            at: backup.at_ms,
            partial: if_not_empty(backup.partial_reason),
            topics: backup.topics,
            partitions: backup.partitions,
            partitions_missing: backup.partitions_missing,
            bytes: backup.bytes,
            by_hand: backup.by_hand,
            has_deleted_topic: backup.has_deleted_topic,
            unreadable: backup.unreadable,
            lacking: backup.lacking.map(|pb::LackingTopics { count, names }| LackingTopics { count, names }),
            topic: backup.topic.map(BackedUpTopic::from_pb),
        }
    }
}

impl BackedUpTopic {
    fn from_pb(pb::BackedUpTopic { topic_id, partitions, archived, bytes, deleted }: pb::BackedUpTopic) -> Self {
        Self { topic_id: uuid(&topic_id), partitions, archived, bytes, deleted }
    }
}

impl BackupExpiry {
    fn from_pb(pb::BackupExpiry { backups, deleted_topics, adopted_backups }: pb::BackupExpiry) -> Self {
        Self { backups, deleted_topics, adopted_backups }
    }
}

impl ArchivedCluster {
    pub(super) fn from_pb(pb::ArchivedCluster { cluster_id, backups, newest }: pb::ArchivedCluster) -> Self {
        Self { cluster_id, backups, newest: newest.map(Backup::from_pb) }
    }
}

impl ObjectFault {
    fn from_pb(fault: pb::ObjectFault) -> Self {
        let pb::ObjectFault { object, what, topic, partition, first_offset, end_offset } = fault;
        Self { object, what, topic: if_not_empty(topic), partition, first_offset, end_offset }
    }
}
