//! Enables the archive, and reports its state.

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{Archive, Backup, Progress, converted, present, request_id};
use crate::admin::fields::{if_ever, if_not_empty};
use crate::error::Result;

/// State of a cluster's archive and backups. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ArchiveStatus {
    /// Whether the cluster archives topics and takes backups.
    pub enabled: bool,
    /// The controller's `archive.url`, if it has one.
    pub url: Option<String>,
    /// Id of the cluster, which a restore needs.
    pub cluster_id: String,
    /// What an operator must look at, the most serious first.
    pub problems: Vec<ArchiveProblem>,
    /// The newest backup, which may be partial.
    pub newest: Option<Backup>,
    /// The newest backup that is complete. Its time is the cluster's recovery point.
    pub newest_complete: Option<Backup>,
    /// Age of the newest complete backup in milliseconds, by the controller's clock.
    pub backup_age_ms: Option<i64>,
    /// Why the latest attempt at a backup has failed, if it has.
    pub backup_error: Option<String>,
    /// The value of `backup.interval`.
    pub interval_ms: i64,
    /// The value of `backup.retention`.
    pub retention_ms: i64,
    /// Number of topics that are archived.
    pub topics_archived: u32,
    /// Number of topics that are not archived, and so would be empty after a restore.
    pub topics_not_archived: u32,
    /// Names of those topics, sorted; at most 1 000.
    pub not_archived: Vec<String>,
    /// Committed bytes that wait for upload, on the brokers that have answered.
    pub pending_bytes: u64,
    /// Size of the partitions' objects, on the brokers that have answered. Older backups keep further objects.
    pub stored_bytes: u64,
    /// Objects and files that a partition or a kept backup needs, and that are known to be missing or damaged.
    pub objects_missing: u64,
    /// The records of those that a partition or the newest backup needs; at most 1 000 ranges.
    pub at_risk: Vec<RecordsAtRisk>,
    /// Number of kept backups that are known to lack an object or a file.
    pub backups_damaged: u32,
    /// When the controller last compared the backups with the archive's files; `None` if it has not yet.
    pub checked_at: Option<i64>,
    /// When the controller's latest sweep ended. Sweeps delete the objects that nothing needs.
    pub swept_at: Option<i64>,
    /// Why the latest sweep has failed or stopped, if it has.
    pub sweep_error: Option<String>,
    /// Progress of this cluster's restore, while that goes on.
    pub restore: Option<Progress>,
    /// All brokers, sorted by id.
    pub brokers: Vec<BrokerArchive>,
}

/// Records of one partition that the archive lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RecordsAtRisk {
    /// Name of the topic; its id if it is deleted.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Offset of the first record.
    pub first_offset: i64,
    /// Offset after the last record.
    pub end_offset: i64,
}

/// Result of [`Archive::start_afresh`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FreshArchive {
    /// The controller's `archive.url`.
    pub url: String,
    /// Whether the archive is started afresh. If not, it was in order or not enabled, and the call did what
    /// [`Archive::enable`] does.
    pub is_afresh: bool,
    /// The records that neither a broker's disk nor the new archive has. Both offsets are -1 for a partition without a running replica.
    pub only_in_old: Vec<RecordsAtRisk>,
    /// Whether the start must be confirmed: there are such records, or the archive is a directory.
    pub needs_confirmation: bool,
}

/// One broker's use of the archive. The figures are about the partitions that it leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct BrokerArchive {
    /// Id of the broker.
    pub id: i32,
    /// Whether the broker has answered. If not, the other fields are empty.
    pub answered: bool,
    /// The broker's `archive.url`, if it has one.
    pub url: Option<String>,
    /// Committed bytes that wait for upload.
    pub pending_bytes: u64,
    /// Size of the partitions' objects.
    pub stored_bytes: u64,
    /// Number of the partitions' objects.
    pub objects: u64,
    /// Why the broker cannot use the archive now, if it cannot.
    pub error: Option<String>,
}

/// Something about the archive that an operator must look at.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ArchiveProblem {
    /// Human-readable description of the problem.
    pub what: String,
    /// Human-readable advice on how to fix the problem.
    pub remedy: String,
    /// Id of the broker that has the problem; `None` if it is not about a single broker.
    pub broker: Option<i32>,
}

/// Result of [`Archive::enable`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct EnabledArchive {
    /// The controller's `archive.url`.
    pub url: String,
    /// Whether the archive was enabled before the call.
    pub was_enabled: bool,
    /// Ids of the brokers that have written, read, listed and deleted an object.
    pub brokers: Vec<i32>,
}

impl Archive {
    /// Returns the recovery point, what waits for upload, and problems. It answers even while the archive does not.
    ///
    /// # Errors
    /// Only errors that every call may return, such as `TIMED_OUT`.
    pub async fn status(&self) -> Result<ArchiveStatus> {
        self.status_boxed().await
    }

    #[inline(never)]
    fn status_boxed(&self) -> BoxFuture<'_, Result<ArchiveStatus>> {
        Box::pin(async move {
            let request = pb::DescribeArchiveRequest {};
            let answer = self.cluster.call_admin(&request).await?;
            present(answer.status, "the status").map(ArchiveStatus::from_pb)
        })
    }

    /// Tests the archive from every broker. Then archives all topics that do not set `remote.storage.enable` to
    /// `false`, and starts the backups. Needs the role `admin`.
    ///
    /// # Errors
    /// Fails, and names the brokers, if some cannot use the archive or see another one.
    pub async fn enable(&self) -> Result<EnabledArchive> {
        self.enable_boxed(false).await
    }

    /// Only runs the test of [`enable`](Self::enable).
    ///
    /// # Errors
    /// As [`enable`](Self::enable).
    pub async fn plan_enable(&self) -> Result<EnabledArchive> {
        self.enable_boxed(true).await
    }

    /// Makes the brokers' `archive.url` the cluster's archive, in place of one that is emptied or gone. The brokers then
    /// upload the records on their disks again. The old archive and its backups are no longer used. Needs the role
    /// `admin`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the start [needs a confirmation](FreshArchive::needs_confirmation) and `is_confirmed` is
    /// false. Otherwise as [`enable`](Self::enable).
    pub async fn start_afresh(&self, is_confirmed: bool) -> Result<FreshArchive> {
        self.afresh_boxed(false, is_confirmed).await
    }

    /// Returns what [`start_afresh`](Self::start_afresh) would do.
    ///
    /// # Errors
    /// As [`enable`](Self::enable).
    pub async fn plan_start_afresh(&self) -> Result<FreshArchive> {
        self.afresh_boxed(true, false).await
    }

    #[inline(never)]
    fn afresh_boxed(&self, validate_only: bool, is_confirmed: bool) -> BoxFuture<'_, Result<FreshArchive>> {
        Box::pin(async move {
            let answer = self.call_until_done(
                pb::EnableArchiveRequest { validate_only, request_id: request_id(), afresh: true, is_confirmed },
                |answer: &mut pb::EnableArchiveResponse| answer.progress.take(),
            );
            let pb::EnableArchiveResponse { url, is_afresh, only_in_old, needs_confirmation, .. } = answer.await?;
            let only_in_old = converted(only_in_old, RecordsAtRisk::from_pb);
            Ok(FreshArchive { url, is_afresh, only_in_old, needs_confirmation })
        })
    }

    #[inline(never)]
    fn enable_boxed(&self, validate_only: bool) -> BoxFuture<'_, Result<EnabledArchive>> {
        Box::pin(async move {
            let answer = self.call_until_done(
                pb::EnableArchiveRequest { validate_only, request_id: request_id(), ..Default::default() },
                |answer: &mut pb::EnableArchiveResponse| answer.progress.take(),
            );
            let answer = answer.await?;
            Ok(EnabledArchive { url: answer.url, was_enabled: answer.was_enabled, brokers: answer.broker_ids })
        })
    }
}

impl ArchiveStatus {
    pub(crate) fn from_pb(status: pb::ArchiveStatus) -> Self {
        let sum = |of: fn(&pb::BrokerArchive) -> u64| status.brokers.iter().map(of).fold(0, u64::saturating_add);
        let age = |backup: &pb::Backup| status.now_ms.saturating_sub(backup.at_ms).max(0);
        Self {
            pending_bytes: sum(|broker| broker.pending_bytes),
            stored_bytes: sum(|broker| broker.stored_bytes),
            backup_age_ms: status.newest_complete.as_ref().map(age),
            enabled: status.enabled,
            url: if_not_empty(status.url),
            cluster_id: status.cluster_id,
            problems: converted(status.problems, ArchiveProblem::from_pb),
            newest: status.newest.map(Backup::from_pb),
            newest_complete: status.newest_complete.map(Backup::from_pb),
            backup_error: if_not_empty(status.backup_error),
            interval_ms: status.interval_ms,
            retention_ms: status.retention_ms,
            topics_archived: status.topics_archived,
            topics_not_archived: status.topics_not_archived,
            not_archived: status.not_archived,
            objects_missing: status.objects_missing,
            at_risk: converted(status.at_risk, RecordsAtRisk::from_pb),
            backups_damaged: status.backups_damaged,
            checked_at: if_ever(status.checked_at_ms),
            swept_at: if_ever(status.swept_at_ms),
            sweep_error: if_not_empty(status.sweep_error),
            restore: status.restore.map(Progress::from_pb),
            brokers: converted(status.brokers, BrokerArchive::from_pb),
        }
    }
}

impl RecordsAtRisk {
    fn from_pb(pb::RecordsAtRisk { topic, partition, first_offset, end_offset }: pb::RecordsAtRisk) -> Self {
        Self { topic, partition, first_offset, end_offset }
    }
}

impl BrokerArchive {
    fn from_pb(broker: pb::BrokerArchive) -> Self {
        Self {
            id: broker.broker_id,
            answered: !broker.is_silent,
            url: if_not_empty(broker.url),
            pending_bytes: broker.pending_bytes,
            stored_bytes: broker.stored_bytes,
            objects: broker.objects,
            error: if_not_empty(broker.error),
        }
    }
}

impl ArchiveProblem {
    fn from_pb(pb::ArchiveProblem { what, remedy, broker_id }: pb::ArchiveProblem) -> Self {
        Self { what, remedy, broker: (broker_id >= 0).then_some(broker_id) }
    }
}
