//! Checks that the archive has the files and objects of a backup.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_coordination::metadata::losses::{LISTED_MAX, Losses};
use flowstone_protocol::{ClusterId, Error, ErrorCode, TopicId, TopicPartition, pb};
use flowstone_storage::{ArchivedObject, ObjectName};
use futures::{StreamExt, stream};

use super::cluster::{Report, report};
use super::index::clusters;
use super::keys;
use super::reading::{Loaded, find, load, read_manifest, read_metadata, read_part};
use crate::env::{Env, blocking};
use crate::names;
use crate::object::Index;
use crate::read::ReadFault;
use crate::store::Store;

/// Maximum number of faults that are described. The others are only counted.
const FAULTS_MAX: usize = 100;
/// Maximum number of objects that are in memory at once.
const READS_AT_ONCE: usize = 2;

/// The result of [`verify`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Verified {
    /// Number of the objects that were checked.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// Number of objects that are missing or damaged.
    pub faults_total: u64,
    /// The first of them.
    pub faults: Vec<pb::ObjectFault>,
    /// The first of those that exist and are damaged, which a listing may not show.
    pub damaged: Vec<ArchivedObject>,
}

/// Checks the files and objects of a cluster's backup with the number `number`, or of its newest backup. Without all
/// files, the objects are not checked. Even without `read`, it reads the suspects in `known` and in the backup's own
/// metadata. Also returns [`Verified::damaged`].
///
/// # Errors
/// If there is no such backup, or the store fails. What is missing or damaged is in the result.
pub async fn verify_backup(
    store: &dyn Store,
    env: &dyn Env,
    (cluster, number): (ClusterId, Option<u64>),
    (read, known): (bool, &Losses),
    progress: &Report,
) -> Result<(pb::VerifyBackupResponse, Vec<ArchivedObject>), Error> {
    let mut summary = find(store, cluster, number).await?;
    report(progress, "reading the backup", 0, 0);
    let loaded = async { load(store, read_manifest(store, summary.id).await?).await };
    let Verified { objects, bytes, faults_total, faults, damaged } = match loaded.await {
        Ok(loaded) => {
            let suspects = known.suspects.iter().chain(&loaded.table.archive().losses().suspects);
            let suspects = suspects.map(|it| it.object.name).collect();
            verify_with(store, env, (&loaded, None), (read, &suspects), progress).await?
        }
        Err(error) if error.code == ErrorCode::CorruptLog => {
            let faults = faulty_files(store, summary.id).await;
            if faults.is_empty() {
                return Err(error);
            }
            Verified { faults_total: faults.len() as u64, faults, ..Verified::default() }
        }
        Err(error) => return Err(error),
    };
    if faults_total > 0 && summary.is_complete() {
        summary.partial = format!("{faults_total} of its files are missing or damaged");
    }
    let (cluster_id, backup) = (cluster.to_string(), Some(summary.to_pb()));
    Ok((pb::VerifyBackupResponse { progress: None, cluster_id, backup, objects, bytes, faults_total, faults }, damaged))
}

/// Returns the files of a backup that are missing or damaged.
async fn faulty_files(store: &dyn Store, id: BackupId) -> Vec<pb::ObjectFault> {
    let mut errors = Vec::new();
    match read_manifest(store, id).await {
        Err(error) => errors.push((keys::manifest(id), Some(error))),
        Ok(manifest) => {
            errors.push((keys::metadata(id), read_metadata(store, id).await.err()));
            for part in &manifest.parts {
                errors.push((part.key(), read_part(store, part).await.err()));
            }
        }
    }
    let faults = errors.into_iter().filter_map(|(object, error)| {
        let what = error.filter(|error| error.code == ErrorCode::CorruptLog)?.message;
        Some(pb::ObjectFault { object, what, ..Default::default() })
    });
    faults.take(FAULTS_MAX).collect()
}

/// Checks the names and sizes of the objects of `topic`, or of all topics. With `read`, also checks every checksum.
///
/// # Errors
/// Only if the store fails. Missing and damaged objects are in the result.
pub async fn verify(
    store: &dyn Store,
    env: &dyn Env,
    loaded: &Loaded,
    topic: Option<TopicId>,
    read: bool,
    progress: &Report,
) -> Result<Verified, Error> {
    verify_with(store, env, (loaded, topic), (read, &BTreeSet::new()), progress).await
}

/// Does what [`verify`] does, and reads the `suspects` in any case.
async fn verify_with(
    store: &dyn Store,
    env: &dyn Env,
    (loaded, topic): (&Loaded, Option<TopicId>),
    (read, suspects): (bool, &BTreeSet<ObjectName>),
    progress: &Report,
) -> Result<Verified, Error> {
    let objects: Vec<(TopicPartition, ArchivedObject)> = loaded.objects(topic).map(|(tp, it)| (tp, *it)).collect();
    report(progress, "listing objects", 0, 0);
    let sizes = list_sizes(store, &objects, topic.is_some()).await?;
    let bytes = objects.iter().map(|(_, object)| object.bytes).sum();
    let mut verified = Verified { objects: objects.len() as u64, bytes, ..Verified::default() };
    let check = |(tp, object): (TopicPartition, ArchivedObject)| {
        let size = sizes.get(&names::object(&object.name)).copied();
        let read = read || suspects.contains(&object.name);
        async move { (tp, object, check(store, env, object, size, read).await) }
    };
    let (mut checks, mut done) = (stream::iter(objects).map(check).buffered(READS_AT_ONCE), 0);
    while let Some((tp, object, checked)) = checks.next().await {
        match checked {
            Ok(()) => {}
            Err(ReadFault::Store(error)) => return Err(error.into()),
            Err(fault) => {
                verified.faults_total += 1;
                if fault != ReadFault::Missing && verified.damaged.len() < LISTED_MAX {
                    verified.damaged.push(object);
                }
                if verified.faults.len() < FAULTS_MAX {
                    verified.faults.push(pb::ObjectFault {
                        object: names::object(&object.name),
                        what: fault.to_string(),
                        topic: loaded.table.topic(tp.topic).map(|topic| topic.name.clone()).unwrap_or_default(),
                        partition: tp.partition.get(),
                        first_offset: object.name.first.get(),
                        end_offset: object.end.get(),
                    });
                }
            }
        }
        done += object.bytes;
        if read {
            progress(pb::Progress { step: "reading objects".to_owned(), done, total: bytes, in_bytes: true });
        }
    }
    Ok(verified)
}

/// Lists the prefixes that `objects` are in: those of their topics, or of their clusters.
async fn list_sizes(
    store: &dyn Store,
    objects: &[(TopicPartition, ArchivedObject)],
    by_topic: bool,
) -> Result<BTreeMap<String, u64>, Error> {
    let present = clusters(store).await?;
    let names = objects.iter().map(|(_, object)| object.name).filter(|name| present.contains(&name.cluster));
    let folders: BTreeSet<_> = names.map(|name| (name.cluster, by_topic.then_some(name.tp.topic))).collect();
    let mut sizes = BTreeMap::new();
    for (cluster, topic) in folders {
        let prefix = names::objects(cluster) + &topic.map_or_else(String::new, |topic| format!("{topic}/"));
        sizes.extend(store.list(&prefix).await?.into_iter().map(|file| (file.key, file.bytes)));
    }
    Ok(sizes)
}

/// Checks one object. `size` is its size in the listing.
pub(crate) async fn check(
    store: &dyn Store,
    env: &dyn Env,
    object: ArchivedObject,
    size: Option<u64>,
    read: bool,
) -> Result<(), ReadFault> {
    let check_size = move |size: u64| match size == object.bytes {
        true => Ok(()),
        false => Err(ReadFault::Damaged(format!("it has {size} bytes instead of {}", object.bytes))),
    };
    check_size(size.ok_or(ReadFault::Missing)?)?;
    if !read {
        return Ok(());
    }
    let file = store.get(&names::object(&object.name)).await?;
    check_size(file.len() as u64)?;
    let check_blocks = move || {
        let index = Index::decode(&object, file.get(object.index_position as usize..).unwrap_or_default())?;
        (0..index.blocks.len()).try_for_each(|block| {
            let range = index.range(block);
            index.check(block, file.get(range.start as usize..range.end as usize).unwrap_or_default())
        })
    };
    Ok(blocking(env, check_blocks).await?)
}
