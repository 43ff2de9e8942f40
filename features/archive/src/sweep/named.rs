//! [`Named`]: the objects and files that backups and holds name.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_coordination::metadata::archive::BackupId;
use flowstone_protocol::{Error, ErrorCode, TopicId, TopicPartition};
use flowstone_storage::ObjectName;

use crate::backup::broker_file::BrokerFile;
use crate::backup::reading::read_manifest;
use crate::env::{Env, blocking};
use crate::names;
use crate::store::{Store, StoreError};

#[derive(Debug, Default)]
pub(crate) struct Named {
    /// The objects of backups, which must exist. An object that an old backup names has its size.
    pub(super) objects: BTreeMap<ObjectName, Option<u64>>,
    /// Further objects, which need not exist.
    pub(super) noted: BTreeSet<ObjectName>,
    /// Keys of the backups' files, without manifests.
    pub(super) files: BTreeSet<String>,
    /// The topics that the backups have.
    pub(super) topics: BTreeSet<TopicId>,
}

impl Named {
    /// Reads all that `backups` name. Backups up to the number `old` count as old.
    pub(crate) async fn of_backups(
        store: &dyn Store,
        env: &dyn Env,
        backups: Vec<BackupId>,
        old: u64,
    ) -> Result<Self, Error> {
        let mut named = Self::default();
        // Backups share files, and each file is read once.
        let mut parts: BTreeMap<String, (bool, BTreeSet<TopicPartition>)> = BTreeMap::new();
        for id in backups {
            let manifest = read_manifest(store, id).await?;
            named.files.extend(manifest.files());
            for part in manifest.parts {
                named.topics.extend(part.partitions.keys().map(|tp| tp.topic));
                let (_, partitions) = parts.entry(part.key()).or_insert((part.backup.number <= old, BTreeSet::new()));
                partitions.extend(part.partitions.into_keys());
            }
        }
        for (key, (is_old, partitions)) in parts {
            let file = store.get(&key).await?;
            let add = move || {
                let cuts = BrokerFile::decode(&key, &file)?.cuts;
                for object in partitions.iter().filter_map(|tp| cuts.get(tp)).flat_map(|cut| cut.objects()) {
                    let size = named.objects.entry(object.name).or_default();
                    *size = size.or(is_old.then_some(object.bytes));
                }
                Ok::<_, Error>(named)
            };
            named = blocking(env, add).await?;
        }
        Ok(named)
    }

    /// Adds all that the leaders in a broker's file use, whether the backup takes their partitions from it or not.
    pub(super) async fn add_leaders_file(&mut self, store: &dyn Store, env: &dyn Env, key: &str) -> Result<(), Error> {
        let (file, key) = (store.get(key).await?, key.to_owned());
        let file = blocking(env, move || BrokerFile::decode(&key, &file)).await?;
        let in_catalogs = file.cuts.values().flat_map(|cut| cut.objects()).map(|object| object.name);
        self.noted.extend(in_catalogs.filter(|name| !self.objects.contains_key(name)));
        self.noted.extend(file.noted.iter().filter_map(|key| names::parse_object(key)));
        Ok(())
    }

    /// Adds the objects in a broker's file, unless that is missing or damaged.
    pub(super) async fn add_if_readable(&mut self, store: &dyn Store, env: &dyn Env, key: &str) -> Result<(), Error> {
        let (file, key) = match store.get(key).await {
            Err(StoreError::NotFound(_)) => return Ok(()),
            file => (file?, key.to_owned()),
        };
        match blocking(env, move || BrokerFile::decode(&key, &file)).await {
            Err(error) if error.code == ErrorCode::CorruptLog => {}
            file => self.noted.extend(file?.cuts.values().flat_map(|cut| cut.objects()).map(|object| object.name)),
        }
        Ok(())
    }

    pub(crate) fn contains(&self, name: &ObjectName) -> bool {
        self.objects.contains_key(name) || self.noted.contains(name)
    }

    /// Returns whether `listing` has all objects of the old backups, with their sizes. Others may be newer than it.
    pub(super) fn is_listed(&self, listing: &BTreeMap<ObjectName, u64>) -> bool {
        self.objects.iter().all(|(name, size)| size.is_none() || listing.get(name) == size.as_ref())
    }
}
