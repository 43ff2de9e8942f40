//! Clusters with an archive, and the calls that most tests make.

mod faulty;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_api::archive_client::ArchiveClient;
use flowstone_client::Client;
use flowstone_protocol::{Error, pb};
use flowstone_test_worlds::channels::lazy_channel;
use tempfile::TempDir;
use tonic::transport::Channel;

pub(crate) use self::faulty::{Fault, FaultyStore};
use crate::archive::world::{LEADERS_STAY, NOBODY_DIES, Topic, World, error_of, soon, until};

/// Settings of a topic whose records are uploaded and offloaded within seconds.
pub(crate) const TIERED: [(&str, &str); 2] = [("segment.ms", "1000"), ("local.retention.ms", "1")];

/// A directory that several clusters can use as their archive.
pub(crate) struct TestArchive {
    directory: TempDir,
}

impl TestArchive {
    pub(crate) fn new() -> Self {
        Self { directory: tempfile::tempdir().expect("a temporary folder") }
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Prepares brokers that use the directory, without starting them. They share the store that is returned.
    pub(crate) async fn places(&self, brokers: i32) -> (World, Arc<FaultyStore>) {
        let (mut world, store) = (World::places(brokers).await, FaultyStore::new(self.path()));
        for id in 1..=brokers {
            self.give(&mut world, id, &store);
        }
        (world, store)
    }

    /// Makes the broker use `store` from its next start.
    pub(crate) fn give(&self, world: &mut World, id: i32, store: &Arc<FaultyStore>) {
        world.set(id, "archive.url", &self.path().to_string_lossy());
        world.stores.insert(id, Arc::clone(store) as _);
    }

    /// Starts a cluster that has not enabled the archive, as one that is to be restored.
    pub(crate) async fn fresh(&self, brokers: i32) -> (World, Arc<FaultyStore>) {
        let (mut world, store) = self.places(brokers).await;
        world.start_all(&(1..=brokers).collect::<Vec<_>>()).await;
        (world, store)
    }

    /// Starts a cluster and enables its archive.
    pub(crate) async fn enabled(&self, brokers: i32) -> (World, Arc<FaultyStore>) {
        let (world, store) = self.fresh(brokers).await;
        enable(&world).await.expect("the archive works");
        (world, store)
    }

    /// Like [`Self::enabled`], but no broker counts as dead and no leadership returns, however slow the machine is.
    pub(crate) async fn steady(&self, brokers: i32) -> (World, Arc<FaultyStore>) {
        let (mut world, store) = self.places(brokers).await;
        world.set_all(&[NOBODY_DIES, LEADERS_STAY]);
        world.start_all(&(1..=brokers).collect::<Vec<_>>()).await;
        enable(&world).await.expect("the archive works");
        (world, store)
    }

    /// Returns the files whose paths in the archive contain `part`, such as `/objects/`, sorted.
    pub(crate) fn files(&self, part: &str) -> Vec<PathBuf> {
        let mut files = files_below(self.path());
        files.retain(|file| file.strip_prefix(self.path()).is_ok_and(|key| key.to_string_lossy().contains(part)));
        files
    }
}

/// Returns all files below `folder`, sorted. Files and folders may be deleted meanwhile.
pub(crate) fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let is_folder = |entry: &std::fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    let mut files: Vec<_> = entries
        .flat_map(|entry| if is_folder(&entry) { files_below(&entry.path()) } else { vec![entry.path()] })
        .collect();
    files.sort();
    files
}

/// Returns the generated client of the service `Archive`. Requests without a `request_id` return when they are done.
pub(crate) fn calls(world: &World) -> ArchiveClient<Channel> {
    ArchiveClient::new(lazy_channel(world.running.values().next().expect("one runs").client_addr))
}

/// Returns a client of the client crate, which knows all running brokers.
pub(crate) async fn client(world: &World) -> Client {
    let servers: Vec<_> = world.running.values().map(|broker| broker.client_addr.to_string()).collect();
    let builder = Client::builder(servers.join(",")).request_timeout(crate::archive::world::PATIENCE);
    builder.connect().await.expect("a broker answers")
}

pub(crate) fn cluster_id(world: &World) -> String {
    world.running.values().next().expect("one runs").cluster_id.to_string()
}

pub(crate) async fn enable(world: &World) -> Result<pb::EnableArchiveResponse, Error> {
    let enabled = soon("enable", calls(world).enable_archive(pb::EnableArchiveRequest::default())).await;
    enabled.map(tonic::Response::into_inner).map_err(error_of)
}

pub(crate) async fn status(world: &World) -> pb::ArchiveStatus {
    until("the archive's status", async || {
        let described = calls(world).describe_archive(pb::DescribeArchiveRequest {}).await;
        Ok(described.map_err(|status| status.to_string())?.into_inner().status.expect("a status"))
    })
    .await
}

/// Takes backups until one is complete, and returns it.
pub(crate) async fn backup(world: &World) -> pb::Backup {
    until("a complete backup", async || {
        let created = calls(world).create_backup(pb::CreateBackupRequest::default()).await;
        let backup = created.map_err(|status| status.to_string())?.into_inner().backup.expect("a backup");
        if backup.partial_reason.is_empty() { Ok(backup) } else { Err(backup.partial_reason) }
    })
    .await
}

fn entries(settings: &[(&str, &str)]) -> Vec<pb::ConfigEntry> {
    let entry = |&(key, value): &(&str, &str)| pb::ConfigEntry { key: key.into(), value: value.into() };
    settings.iter().map(entry).collect()
}

/// Changes settings of the cluster.
pub(crate) async fn configure(world: &World, settings: &[(&str, &str)]) {
    let request = pb::AlterClusterConfigRequest { set: entries(settings), ..Default::default() };
    soon("settings", world.any().admin.alter_cluster_config(request)).await.expect("valid settings");
}

/// Creates a topic with the default number of replicas.
pub(crate) async fn create(
    world: &World,
    name: &str,
    partitions: i32,
    settings: &[(&str, &str)],
) -> Result<Topic, Error> {
    let request =
        pb::CreateTopicRequest { name: name.into(), partitions, configs: entries(settings), ..Default::default() };
    let created = soon("create", world.any().admin.create_topic(request)).await.map_err(error_of)?;
    let topic = created.into_inner().topic.expect("described");
    Ok(Topic { name: topic.name, id: topic.topic_id })
}

/// Deletes a topic so that it cannot come back.
pub(crate) async fn delete_now(world: &World, name: &str) {
    let request = pb::DeleteTopicRequest { name: name.into(), now: true };
    soon("delete", world.any().admin.delete_topic(request)).await.expect("deleted");
}

/// Waits until the partition's leader has no segment with an offset below `end`.
pub(crate) async fn offloaded(world: &World, topic: &str, partition: usize, end: i64) {
    until("offloaded segments", async || {
        let described = world.any().describe(topic).await.map_err(|error| error.to_string())?;
        let partition = &described.partitions[partition];
        if partition.local_start >= Some(end) { Ok(()) } else { Err(format!("{partition:?}")) }
    })
    .await;
}
