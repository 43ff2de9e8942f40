//! The two calls by which an operator lets sweeps delete more: adopting a cluster, and releasing a hold.

use std::collections::BTreeSet;

use flowstone_coordination::metadata::archive::Hold;
use flowstone_coordination::metadata::commands::ArchiveCommand;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{ClusterId, Error, ErrorCode, Timestamp, pb};

use super::controller::{Controller, Purpose};
use super::hold::{self, HoldFile, holds};
use super::index::{Found, Index, clusters, list};
use super::keys;
use super::manifest::Summary;
use super::reading::read_manifest;
use crate::names;
use crate::sweep::named::Named;

/// A cluster counts as running if it has made a backup within this many of its intervals.
const RUNNING_INTERVALS: u32 = 3;

/// Describes a cluster that has the backups `backups`, newest first.
pub fn describe_cluster(cluster: ClusterId, backups: &[Summary]) -> pb::ArchivedCluster {
    pb::ArchivedCluster {
        cluster_id: cluster.to_string(),
        backups: u32::try_from(backups.len()).unwrap_or(u32::MAX),
        newest: backups.first().map(Summary::to_pb),
    }
}

/// Returns the time until which the cluster that has made `backup` counts as running.
fn running_until(backup: &Summary) -> Timestamp {
    backup.at.after(backup.interval.saturating_mul(RUNNING_INTERVALS))
}

/// Returns whether one of `backups` names all that the partitions which were restored under `hold` use.
fn is_covered(hold: &Hold, backups: &[Summary]) -> bool {
    backups.iter().any(|it| it.id.number > hold.after_backup && it.missing == 0)
}

fn refused(text: impl Into<String>) -> Error {
    Error::new(ErrorCode::InvalidRequest, text.into())
}

fn missing(text: String) -> Error {
    Error::new(ErrorCode::UnknownBackup, text)
}

pub(super) async fn adopt(
    controller: &Controller,
    cluster: ClusterId,
    validate_only: bool,
) -> Result<pb::AdoptClusterResponse, Error> {
    let (own, store) = (controller.check()?, controller.store());
    if !clusters(store).await?.contains(&cluster) {
        return Err(missing(format!(
            "the archive has no cluster {cluster}; `flowstone cluster restore` lists its clusters"
        )));
    }
    let objects = store.list(&names::objects(cluster)).await?;
    let others = holds(store, cluster).await?.into_iter().filter_map(|(_, hold)| hold.ok());
    let others = others.filter(|hold| hold.holder != own).map(|hold| hold.to_pb()).collect();

    let turn = controller.turn().await;
    let found = Found::list(store, cluster).await?;
    let (manifests, backups) = (found.finished(), Index::of(store, &found).await?.backups);
    let latest = if cluster == own {
        match controller.stranger(&manifests) {
            Some(id) => match read_manifest(store, id).await {
                Err(error) if error.code == ErrorCode::CorruptLog => None,
                manifest => Some(manifest?.summary),
            },
            None => None,
        }
    } else {
        check_restored(controller, own, cluster).await?;
        backups.first().cloned()
    };
    let now = controller.env().now();
    if let Some(latest) = latest.filter(|latest| now < running_until(latest)) {
        let who = if cluster == own { "a copy of this cluster".to_owned() } else { format!("cluster {cluster}") };
        return Err(refused(format!(
            "{who} seems to run: it has made backup {} within three of its backup intervals; stop it for good, and try \
             again in {} s",
            latest.id.number,
            running_until(&latest).get().saturating_sub(now.get()) / 1_000 + 1
        )));
    }
    if !validate_only {
        let through = manifests.first().map_or(0, |newest| newest.number);
        controller.command(ArchiveCommand::Adopt { cluster, through }).await?;
        if cluster == own {
            disown_running(controller).await?;
            controller.take(&turn, Purpose::Adoption, &|_| {}).await?;
        }
        controller.status.lock().sweep_error = None;
    }
    Ok(pb::AdoptClusterResponse {
        progress: None,
        cluster: Some(describe_cluster(cluster, &backups)),
        objects: objects.len() as u64,
        bytes: objects.iter().map(|object| object.bytes).sum(),
        holds: others,
    })
}

/// Refuses to adopt `cluster` before it is restored, or before the restored cluster has a backup of its own.
async fn check_restored(controller: &Controller, own: ClusterId, cluster: ClusterId) -> Result<(), Error> {
    let (topics, held) = controller.with_table(|table| {
        let held = table.archive().holds().filter(|hold| hold.id.backup.cluster == cluster);
        (table.topic_count(), held.copied().collect::<Vec<_>>())
    });
    if topics == 0 && held.is_empty() {
        return Err(refused(format!(
            "this cluster has no topics, so its sweeps would delete all records of cluster {cluster}; run `flowstone \
             cluster restore {cluster}` first"
        )));
    }
    let backups = list(controller.store(), own).await?;
    if held.iter().any(|hold| !is_covered(hold, &backups)) {
        return Err(refused(
            "this cluster has no complete backup since its restore; run `flowstone backup create` first",
        ));
    }
    Ok(())
}

/// Stops sweeping the adopted clusters that have made a backup since their adoption.
async fn disown_running(controller: &Controller) -> Result<(), Error> {
    for (cluster, through) in controller.with_table(|table| table.archive().adopted().collect::<Vec<_>>()) {
        if Found::list(controller.store(), cluster)
            .await?
            .finished()
            .first()
            .is_some_and(|newest| newest.number > through)
        {
            controller.command(ArchiveCommand::Disown { cluster }).await?;
        }
    }
    Ok(())
}

pub(super) async fn release(
    controller: &Controller,
    request: &pb::ReleaseHoldRequest,
) -> Result<pb::ReleaseHoldResponse, Error> {
    let (own, store, name) = (controller.check()?, controller.store(), request.hold.trim());
    let unknown = || missing(format!("the archive has no hold {name:?}; `flowstone backup holds` shows the holds"));
    let (number, random) = keys::parse_name(name).ok_or_else(unknown)?;
    let (mut copies, mut hold) = (Vec::new(), None);
    for cluster in clusters(store).await? {
        let key = format!("{}{name}", names::holds(cluster));
        match hold::read(store, &key).await {
            Ok(None) => continue,
            Ok(Some(found)) => hold = Some(found),
            Err(error) if error.code == ErrorCode::CorruptLog && request.force => {}
            Err(error) => return Err(error),
        }
        copies.push(key);
    }
    if copies.is_empty() {
        return Err(unknown());
    }
    let is_it = |it: &&Hold| (it.id.backup.number, it.id.random) == (number, random);
    let taken = controller.with_table(|table| table.archive().holds().find(is_it).copied());
    check_needless(controller, own, taken.as_ref(), hold.as_ref()).await?;

    let mut response = pb::ReleaseHoldResponse {
        hold: Some(
            hold.as_ref().map_or_else(|| pb::Hold { name: name.to_owned(), ..Default::default() }, HoldFile::to_pb),
        ),
        ..Default::default()
    };
    if let Some(hold) = &hold {
        let (newest, now) = (list(store, hold.holder).await?.into_iter().next(), controller.env().now());
        response.holder_backup_at_ms = newest.as_ref().map_or(0, |newest| newest.at.get());
        let is_young = now < hold.at.after(controller.here.saver.timing.recent);
        // A cluster makes no backup during its restore, and records a hold of its own only after it has written it.
        let may_be_needed = match hold.holder == own {
            true => is_young && taken.is_none(),
            false => newest.filter(|it| it.at >= hold.at).map_or(is_young, |it| now < running_until(&it)),
        };
        if may_be_needed && !request.force {
            return Err(refused(format!(
                "cluster {} seems to run or to be restoring, and would lose the records that the hold keeps; stop it \
                 for good and wait for three of its backup intervals, or add `--force`",
                hold.holder
            )));
        }
    }
    if !request.validate_only {
        for key in copies {
            store.delete(&key).await?;
        }
        if let Some(taken) = taken {
            controller.command(ArchiveCommand::ForgetHold(taken.id)).await?;
        }
    }
    Ok(response)
}

/// Returns the name of a deleted topic that was restored from another cluster's objects under `hold`.
fn deleted_user(table: &MetadataTable, own: ClusterId, hold: &HoldFile) -> Option<String> {
    let foreign = hold.objects.iter().filter(|name| name.cluster != own);
    let held: BTreeSet<_> = foreign.map(|name| name.tp.topic).collect();
    let mut deleted = table.deleted_topics().all().map(|deleted| &deleted.topic);
    let user = deleted.find(|topic| topic.origins.iter().any(|origin| held.contains(&origin.topic)))?;
    Some(user.name.clone())
}

/// Refuses if this cluster needs a hold. `taken` is what its metadata knows of the hold, and `file` is the hold unless
/// that is damaged.
async fn check_needless(
    controller: &Controller,
    own: ClusterId,
    taken: Option<&Hold>,
    file: Option<&HoldFile>,
) -> Result<(), Error> {
    if taken.is_none() && file.is_none_or(|file| file.holder != own) {
        return Ok(());
    }
    let backups = list(controller.store(), own).await?;
    if taken.is_some_and(|taken| !is_covered(taken, &backups)) {
        return Err(refused(
            "this cluster needs the hold until it has a complete backup; run `flowstone backup create`",
        ));
    }
    if let Some(topic) = file.and_then(|file| controller.with_table(|table| deleted_user(table, own, file))) {
        return Err(refused(format!(
            "the deleted topic `{topic}` needs the hold if it comes back; run `flowstone topic purge {topic} --yes` first"
        )));
    }
    // This cluster's backups keep objects only from its own sweeps.
    let ids = backups.iter().map(|it| it.id).collect();
    let named = Named::of_backups(controller.store(), controller.env(), ids, 0).await?;
    let held = file.iter().flat_map(|file| &file.objects);
    match held.filter(|name| name.cluster != own).find(|name| named.contains(name)) {
        Some(name) => Err(refused(format!(
            "this cluster still uses objects of cluster {} that the hold keeps; release it once the restored records \
             are deleted and their backups have expired",
            name.cluster
        ))),
        None => Ok(()),
    }
}
