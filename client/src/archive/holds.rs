//! Frees what restores and old clusters have left in the archive: releases holds, and adopts clusters.

use flowstone_protocol::pb;
use futures::future::BoxFuture;
use serde::Serialize;

use super::{Archive, ArchivedCluster, converted, present, request_id};
use crate::admin::fields::{if_ever, if_not_empty};
use crate::error::Result;

/// Keeps the objects of a backup, because a restored cluster or topic reads them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Hold {
    /// Name of the hold.
    pub name: String,
    /// Id of the cluster that made the backup.
    pub cluster_id: String,
    /// Number of the backup.
    pub backup: u64,
    /// Id of the cluster that reads the objects.
    pub holder_id: String,
    /// Name of the restored topic; `None` if the whole cluster was restored.
    pub topic: Option<String>,
    /// When the hold was made, in milliseconds since 1970.
    pub at: i64,
}

/// Request to release a hold.
#[derive(Clone, Debug)]
pub struct ReleaseHold {
    request: pb::ReleaseHoldRequest,
}

/// Result of [`Archive::release_hold`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ReleasedHold {
    /// The hold.
    pub hold: Hold,
    /// Time of the holder's newest backup, in milliseconds since 1970. A recent one shows that the holder still runs.
    pub holder_backup_at: Option<i64>,
}

/// Result of [`Archive::adopt`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Adoption {
    /// The adopted cluster, with the backups that sweeps will delete.
    pub cluster: ArchivedCluster,
    /// Number of its objects. Sweeps keep those that this cluster or a hold still needs.
    pub objects: u64,
    /// Size of its objects.
    pub bytes: u64,
    /// Holds of other clusters on its backups, which stay.
    pub holds: Vec<Hold>,
}

impl ReleaseHold {
    /// Creates a request to release the hold with this [name](Hold::name).
    pub fn new(name: impl Into<String>) -> Self {
        Self { request: pb::ReleaseHoldRequest { hold: name.into(), ..Default::default() } }
    }

    /// Sets whether to release the hold even though its holder has made a backup lately.
    #[must_use]
    pub fn force(mut self, force: bool) -> Self {
        self.request.force = force;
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
    /// Deletes a hold. **If its holder still runs, that cluster loses its restored records.** Needs the role `admin`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if there is no such hold, if this cluster needs it, or if its holder has made a backup lately.
    pub async fn release_hold(&self, release: ReleaseHold) -> Result<ReleasedHold> {
        self.release_hold_boxed(release.request).await
    }

    #[inline(never)]
    fn release_hold_boxed(&self, request: pb::ReleaseHoldRequest) -> BoxFuture<'_, Result<ReleasedHold>> {
        Box::pin(async move {
            let answer = self.call_until_done(
                pb::ReleaseHoldRequest { request_id: request_id(), ..request },
                |answer: &mut pb::ReleaseHoldResponse| answer.progress.take(),
            );
            let answer = answer.await?;
            let hold = Hold::from_pb(present(answer.hold, "the hold")?);
            Ok(ReleasedHold { hold, holder_backup_at: if_ever(answer.holder_backup_at_ms) })
        })
    }

    /// Lets this cluster **delete the backups of a cluster that is gone**, and those of its objects that nothing needs.
    /// With this cluster's own id, resumes sweeps that a backup of unknown origin has stopped. Needs the role `admin`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the archive has no such cluster, if that cluster has made a backup lately, or if this one
    /// has no complete backup yet.
    pub async fn adopt(&self, cluster_id: &str) -> Result<Adoption> {
        self.adopt_boxed(cluster_id.to_owned(), false).await
    }

    /// Returns what [`adopt`](Self::adopt) would take over.
    ///
    /// # Errors
    /// As [`adopt`](Self::adopt).
    pub async fn plan_adopt(&self, cluster_id: &str) -> Result<Adoption> {
        self.adopt_boxed(cluster_id.to_owned(), true).await
    }

    #[inline(never)]
    fn adopt_boxed(&self, cluster_id: String, validate_only: bool) -> BoxFuture<'_, Result<Adoption>> {
        Box::pin(async move {
            let answer = self.call_until_done(
                pb::AdoptClusterRequest { cluster_id, validate_only, request_id: request_id() },
                |answer: &mut pb::AdoptClusterResponse| answer.progress.take(),
            );
            let answer = answer.await?;
            Ok(Adoption {
                cluster: ArchivedCluster::from_pb(present(answer.cluster, "the cluster")?),
                objects: answer.objects,
                bytes: answer.bytes,
                holds: converted(answer.holds, Hold::from_pb),
            })
        })
    }
}

impl Hold {
    pub(super) fn from_pb(hold: pb::Hold) -> Self {
        let pb::Hold { name, cluster_id, backup, holder_id, topic, at_ms } = hold;
        Self { name, cluster_id, backup, holder_id, topic: if_not_empty(topic), at: at_ms }
    }
}
