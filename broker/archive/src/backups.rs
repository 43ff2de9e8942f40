//! Runs backups and sweeps on this broker, and answers administrators' calls about them.

mod gauges;
mod node_cluster;

use std::sync::Arc;

use flowstone_archive::backup::{self, Summary, TimedStore, Timing};
use flowstone_archive::restore::parse_cluster;
use flowstone_archive::{Env, Store, StoreError, Uploads, names};
use flowstone_broker_node::access::Caller;
use flowstone_broker_node::cluster::broker_calls::{Opaque, Running, Runs};
use flowstone_broker_node::node::Node;
use flowstone_protocol::{ClusterId, Error, ErrorCode, Timestamp, pb};

use self::gauges::Gauges;
use self::node_cluster::NodeCluster;
use crate::Archive;
use crate::broker_calls::BackupStep;
use crate::jobs::Reporter;

/// This broker's backups and sweeps.
pub(crate) struct Backups(Arc<backup::Backups>);

impl Backups {
    pub(crate) fn new(
        node: &Arc<Node>,
        env: &Arc<dyn Env>,
        store: Arc<dyn Store>,
        uploads: &Arc<Uploads>,
        check_store: Arc<dyn Fn() -> Result<(), Error> + Send + Sync>,
    ) -> Self {
        let cluster = NodeCluster { node: Arc::clone(node), store: Arc::clone(&store), check_store };
        Self(Arc::new(backup::Backups::new(
            store,
            Arc::clone(env),
            Arc::new(cluster),
            Arc::clone(uploads),
            Timing::default(),
        )))
    }
}

pub(crate) fn register_metrics(archive: &Archive) {
    let (backups, table) = (Arc::downgrade(&archive.backups.0), archive.node.table.clone());
    archive.node.metrics.watch(Gauges { backups, table, env: Arc::clone(&archive.env) });
}

pub(crate) async fn run(archive: Arc<Archive>) {
    archive.backups.0.run().await;
}

impl Runs<BackupStep> for Archive {
    fn run<'a>(&'a self, _caller: &'a Caller, BackupStep(request): BackupStep) -> Running<'a, BackupStep> {
        Box::pin(async move { self.backups.0.answer(request.0).await.map(Opaque) })
    }
}

/// Fills in what the controller knows of backups and sweeps.
pub(crate) fn status(archive: &Archive, shown: &mut pb::ArchiveStatus) {
    let status = archive.backups.0.status();
    shown.newest = status.newest.as_ref().map(Summary::to_pb);
    shown.newest_complete = status.newest_complete.as_ref().map(Summary::to_pb);
    shown.backup_error = status.backup_error.unwrap_or_default();
    shown.swept_at_ms = status.swept_at.map_or(0, |at| at.get());
    shown.sweep_error = status.sweep_error.unwrap_or_default();
    shown.objects_missing = status.objects_missing;
    shown.at_risk = archive.node.table.with(|table| gauges::at_risk(&status.losses, table));
    shown.backups_damaged = status.losses.damaged_backups;
    shown.is_in_doubt = status.losses.doubted_through.is_some();
    shown.checked_at_ms = status.checked_at.map_or(0, |at| at.get());
    shown.check_error = status.check_error.unwrap_or_default();
    shown.repair_error = status.repair_error.unwrap_or_default();
    for broker in shown.brokers.iter_mut().filter(|it| status.strays.contains(&it.broker_id.into())) {
        broker.error = format!(
            "its files are not where the controller, broker {}, looks for them: {}; give all brokers the same \
             archive.url, and check that a directory is shared",
            archive.node.id, shown.url
        );
    }
}

/// Makes the controller look for lost files, because some work has missed one.
pub(crate) fn check_soon(archive: &Archive) {
    archive.backups.0.check_soon();
}

/// Returns the number of the newest backup that this controller has taken and no partition has missed; 0 for none.
pub(crate) fn newest_whole(archive: &Archive) -> u64 {
    archive.backups.0.status().newest_whole
}

pub(crate) async fn create(
    archive: Arc<Archive>,
    _request: pb::CreateBackupRequest,
    progress: Reporter,
) -> Result<pb::CreateBackupResponse, Error> {
    archive.store()?;
    Ok(pb::CreateBackupResponse { progress: None, backup: Some(archive.backups.0.create(&*progress).await?.to_pb()) })
}

pub(crate) async fn list(
    archive: Arc<Archive>,
    request: pb::ListBackupsRequest,
    _progress: Reporter,
) -> Result<pb::ListBackupsResponse, Error> {
    let (store, own) = (timed_store(&archive)?, archive.node.cluster);
    let (asked, clusters) = (parse_cluster(&request.cluster_id, own)?, backup::clusters(&store).await?);
    if asked != own && !clusters.contains(&asked) {
        let text = format!("the archive has no cluster {asked}; `flowstone cluster restore` lists its clusters");
        return Err(Error::new(ErrorCode::UnknownBackup, text));
    }
    let mut response = pb::ListBackupsResponse { cluster_id: asked.to_string(), ..Default::default() };
    for cluster in clusters {
        let listed =
            if cluster == own { backup::list_own(&store, own).await } else { backup::list(&store, cluster).await };
        let mut backups = match listed {
            Ok(backups) => backups,
            Err(error) if error.is_retriable() => return Err(error),
            Err(error) => {
                response.unreadable.push(error.message);
                Vec::new()
            }
        };
        // Skips a folder without backups and without a cluster's id file. `ProbeArchive` leaves such a folder behind
        // when it checks that a broker can write to the archive.
        if backups.is_empty() && matches!(store.get(&names::id(cluster)).await, Err(StoreError::NotFound(_))) {
            continue;
        }
        if cluster == own {
            archive.backups.0.mark_all(&mut backups).await;
        } else if let Some(oldest) = adopted_from(&archive, cluster) {
            backups.retain(|it| !it.lacks_manifest() || it.at >= oldest);
        }
        response.clusters.push(backup::describe_cluster(cluster, &backups));
        if cluster == asked {
            response.backups = backups.iter().map(Summary::to_pb).collect();
            if cluster != own {
                response.unreadable.extend(backup::unfinished(&store, cluster).await?);
            }
            for (_, hold) in backup::holds(&store, cluster).await? {
                match hold {
                    Ok(hold) => response.holds.push(hold.to_pb()),
                    Err(error) => response.unreadable.push(error.message),
                }
            }
        }
    }
    Ok(response)
}

/// Returns the time before which this cluster's sweeps delete the backups of `cluster`, if it has adopted that.
fn adopted_from(archive: &Archive, cluster: ClusterId) -> Option<Timestamp> {
    archive.node.table.with(|table| {
        let is_adopted = table.archive().adopted().any(|(adopted, _)| adopted == cluster);
        is_adopted.then(|| archive.node.clock.earliest_or_never().before(table.config().backup_retention()))
    })
}

pub(crate) async fn verify(
    archive: Arc<Archive>,
    request: pb::VerifyBackupRequest,
    progress: Reporter,
) -> Result<pb::VerifyBackupResponse, Error> {
    let cluster = parse_cluster(&request.cluster_id, archive.node.cluster)?;
    let number = Some(request.backup).filter(|number| *number != 0);
    archive.store()?;
    archive.backups.0.verify((cluster, number), request.read, &*progress).await
}

pub(crate) async fn release(
    archive: Arc<Archive>,
    request: pb::ReleaseHoldRequest,
    _progress: Reporter,
) -> Result<pb::ReleaseHoldResponse, Error> {
    archive.store()?;
    archive.backups.0.release(&request).await
}

pub(crate) async fn adopt(
    archive: Arc<Archive>,
    request: pb::AdoptClusterRequest,
    _progress: Reporter,
) -> Result<pb::AdoptClusterResponse, Error> {
    archive.store()?;
    archive.backups.0.adopt(parse_cluster(&request.cluster_id, archive.node.cluster)?, request.validate_only).await
}

pub(crate) fn timed_store(archive: &Archive) -> Result<TimedStore, Error> {
    Ok(TimedStore::new(Arc::clone(archive.store()?), Arc::clone(&archive.env), Timing::default().store))
}
