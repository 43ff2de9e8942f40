//! The procedures on a table: loading it, attempting a commit, and sweeping unused files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use flowstone_random::Random;

use crate::change::{Change, Edit, Refusal};
use crate::error::{Error, ErrorKind, Result};
use crate::injected_bugs::{Bug, is_injected};
use crate::manifest::{self, Bounds, DataFile, Entry, Manifest, Status};
use crate::metadata::{MAIN, Metadata, Snapshot};
use crate::store::{Catalog, Files};
use crate::version::Version;
use crate::{names, snapshot, upkeep};

/// An open table. It remembers only which table it is, so any procedure may be cancelled at any step.
#[derive(Clone)]
pub struct Table {
    catalog: Arc<dyn Catalog>,
    files: Arc<dyn Files>,
    uuid: String,
    location: String,
}

/// The result of an attempt to commit.
#[derive(Debug)]
pub enum Attempt {
    /// This version has the change. Other commits may have followed it.
    Committed(Box<Version>),
    /// The change does not fit the table. Its files are left to the sweep, since an earlier attempt may have added them.
    Refused(Refusal),
    /// Another commit came first. The same change can be attempted again.
    Overtaken,
}

/// The files of the current snapshot.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Contents {
    /// The data files.
    pub files: Vec<DataFile>,
    /// Whether another engine has added files that delete some of their rows.
    pub has_deletes: bool,
}

impl Table {
    /// Opens the table for which `catalog` has returned `metadata`.
    pub fn new(catalog: Arc<dyn Catalog>, files: Arc<dyn Files>, metadata: &Metadata) -> Self {
        Self { catalog, files, uuid: metadata.table_uuid.clone(), location: metadata.location.clone() }
    }

    /// Returns the newest version. Fails if it is not of the table that was opened.
    pub async fn load(&self) -> Result<Version> {
        let what = match self.catalog.load().await? {
            None => "dropped",
            Some(metadata) if metadata.table_uuid != self.uuid => "replaced by another one",
            Some(metadata) if metadata.location != self.location => "moved",
            Some(metadata) => return Version::of(metadata),
        };
        let message = format!("the table in {} was {what}; if that was intended, run the command again", self.location);
        Err(ErrorKind::Stopped.because(message))
    }

    /// Makes sure that other programs find the newest version. Call it after a commit, and from time to time.
    pub async fn publish(&self) -> Result<()> {
        self.catalog.publish().await
    }

    /// Returns the content of the file at `path`.
    pub async fn read(&self, version: &Version, path: &str) -> Result<Bytes> {
        self.get(&version.metadata, path).await
    }

    /// Stores a Parquet file for a later commit. `version` should be recent, or the file may be below the sweep limit.
    pub async fn write(
        &self,
        version: &Version,
        bytes: Bytes,
        rows: i64,
        bounds: Bounds,
        random: u64,
    ) -> Result<DataFile> {
        let path = names::new_path(&version.metadata, "data", "parquet", &mut Random::from_seed(random));
        let file =
            DataFile { path, format: "PARQUET".to_owned(), rows, bytes: bytes.len() as i64, bounds: Some(bounds) };
        self.files.put(names::key(&version.metadata, &file.path)?, bytes).await?;
        Ok(file)
    }

    /// Deletes the file at `path`, which no snapshot may use now or later.
    pub async fn delete(&self, version: &Version, path: &str) -> Result<()> {
        self.files.delete(names::key(&version.metadata, path)?).await
    }

    /// Returns the files of the current snapshot.
    pub async fn contents(&self, version: &Version) -> Result<Contents> {
        let (table, mut contents) = (&version.metadata, Contents::default());
        for manifest in self.manifests(table, table.current()).await? {
            if manifest.has_deletes {
                contents.has_deletes |= manifest.live_files() > 0;
            } else {
                contents.files.extend(self.entries(table, &manifest).await?.into_iter().map(|entry| entry.file));
            }
        }
        Ok(contents)
    }

    /// Returns the paths of the files that any snapshot of the newest version is known to use. Those behind a lost or
    /// damaged manifest are missing, so the result does not prove that a file is unused.
    pub async fn known_files(&self) -> Result<BTreeSet<String>> {
        let (table, mut used) = (self.load().await?.metadata, BTreeSet::new());
        for snapshot in &table.snapshots {
            match self.add_used(&table, snapshot, &mut used).await {
                Err(error) if error.is_damage() => {}
                added => added?,
            }
        }
        Ok(used)
    }

    /// Returns the paths of the files in the table's folder that the sweep does not list.
    pub async fn files_outside_sweep(&self) -> Result<Vec<String>> {
        let mut keys = self.files.list("").await?;
        keys.retain(|key| !key.starts_with("data/") && !key.starts_with("metadata/"));
        Ok(keys.iter().map(|key| format!("{}/{key}", self.location.trim_end_matches('/'))).collect())
    }

    /// Returns what still keeps files after all snapshots below `sequence` were to expire, with those files' paths.
    pub async fn held(&self, version: &Version, sequence: i64) -> Result<BTreeMap<String, BTreeSet<String>>> {
        let (table, mut held) = (&version.metadata, BTreeMap::new());
        let mut others = Vec::from_iter(table.snapshots.iter().filter(|it| it.sequence_number < sequence));
        for (name, reference) in &table.refs {
            if name != MAIN {
                let snapshots = snapshot::held_by(table, reference);
                others.retain(|other| snapshots.iter().all(|it| it.snapshot_id != other.snapshot_id));
                held.insert(format!("the {} `{name}`", reference.kind), self.used_by(table, snapshots).await?);
            }
        }
        held.insert("snapshots that the catalog has not expired".to_owned(), self.used_by(table, others).await?);
        Ok(held)
    }

    /// Loads the table, checks `change` against it, and tries once to commit. After an error the outcome is unknown,
    /// and another attempt is safe.
    pub async fn attempt(&self, change: &Change, now_ms: i64, random: u64) -> Result<Attempt> {
        let base = self.load().await?;
        let (table, id, mut random) = (&base.metadata, change.snapshot_id, Random::from_seed(random));
        if table.snapshot(id).is_some() {
            return Ok(Attempt::Committed(Box::new(base)));
        }
        if let Err(refusal) = change.check(&base) {
            return Ok(Attempt::Refused(refusal));
        }
        let (mut manifests, entries) = match self.rearrange(table, change).await? {
            Ok(both) => both,
            Err(refusal) => return Ok(Attempt::Refused(refusal)),
        };
        if !entries.is_empty() {
            let path = names::new_path(table, "metadata", "avro", &mut random);
            let (manifest, bytes) = Manifest::write(path, table, &snapshot::schema_after(change, &base), id, &entries);
            self.files.put(names::key(table, &manifest.path)?, bytes.into()).await?;
            manifests.insert(0, manifest);
        }
        let list = names::new_path(table, "metadata", "avro", &mut random);
        self.files.put(names::key(table, &list)?, manifest::write_list(table, id, &manifests).into()).await?;
        self.catalog.propose(table, &snapshot::updates(change, &base, list, now_ms)).await?;
        // The answer proves nothing. A repeated request conflicts with its own first copy. And in a folder, a writer
        // that was paused for long can create a version again that has been deleted for its age.
        let after = self.load().await?;
        Ok(if after.metadata.snapshot(id).is_some() { Attempt::Committed(Box::new(after)) } else { Attempt::Overtaken })
    }

    /// Deletes the files of Flowstone's writers that are below the sweep limit, and that no snapshot uses. Returns the
    /// paths of other programs' unused files: those may belong to a commit that is under way.
    pub async fn sweep(&self) -> Result<Vec<String>> {
        let keys = [self.files.list("data/").await?, self.files.list("metadata/").await?].concat();
        let Version { metadata: table, sweep_limit, .. } = self.load().await?;
        self.publish().await?;
        let mut snapshots = Vec::from_iter(&table.snapshots);
        if is_injected(Bug::SweepIgnoresOldSnapshots) {
            snapshots = Vec::from_iter(table.current());
        }
        let used = self.used_by(&table, snapshots).await?;
        // Only names are compared, because engines spell the same path differently.
        let used: BTreeSet<&str> = used.iter().map(|path| names::name(path)).collect();
        let mut foreign = Vec::new();
        for key in keys {
            match names::sequence_of(&table, &key).filter(|_| names::is_writers_key(&key)) {
                _ if used.contains(names::name(&key)) || !table.may_delete_files() => {}
                Some(sequence) if sequence >= sweep_limit && !is_injected(Bug::SweepIgnoresLimit) => {}
                Some(_) => self.files.delete(&key).await?,
                None => foreign.push(format!("{}/{key}", table.location.trim_end_matches('/'))),
            }
        }
        Ok(foreign)
    }

    /// Returns the manifests that the next snapshot keeps, and the entries of its new manifest.
    async fn rearrange(
        &self,
        table: &Metadata,
        change: &Change,
    ) -> Result<Result<(Vec<Manifest>, Vec<Entry>), Refusal>> {
        let (snapshot_id, sequence) = (change.snapshot_id, table.last_sequence_number + 1);
        let mut old = self.manifests(table, table.current()).await?;
        old.retain(|manifest| manifest.live_files() > 0);
        // Deletes name their rows by file or by age, so a rewritten file would bring those rows back.
        if matches!(change.edit, Edit::Merge | Edit::Erase) && old.iter().any(|manifest| manifest.has_deletes) {
            return Ok(Err(Refusal::DeleteFiles));
        }
        let added = |file| Entry { status: Status::Added, snapshot_id, sequence, file_sequence: sequence, file };
        let mut entries: Vec<Entry> = change.added.iter().cloned().map(added).collect();
        let mut wanted: BTreeSet<&str> = change.removed.iter().map(|file| file.path.as_str()).collect();
        let mut kept = Vec::new();
        for manifest in old {
            let is_searched = !wanted.is_empty() && !manifest.has_deletes;
            let mut found = if is_searched { self.entries(table, &manifest).await? } else { Vec::new() };
            let before = wanted.len();
            for entry in found.iter_mut().filter(|entry| wanted.remove(entry.file.path.as_str())) {
                (entry.status, entry.snapshot_id) = (Status::Deleted, snapshot_id);
            }
            if wanted.len() < before { entries.extend(found) } else { kept.push(manifest) }
        }
        if !wanted.is_empty() && !is_injected(Bug::InputsUnchecked) {
            return Ok(Err(Refusal::InputGone));
        }
        for manifest in upkeep::take_manifests(table, &mut kept) {
            entries.extend(self.entries(table, &manifest).await?);
        }
        Ok(Ok((kept, entries)))
    }

    /// Returns the paths of all files that these snapshots use.
    pub(crate) async fn used_by(&self, table: &Metadata, snapshots: Vec<&Snapshot>) -> Result<BTreeSet<String>> {
        let mut used = BTreeSet::new();
        for snapshot in snapshots {
            self.add_used(table, snapshot, &mut used).await?;
        }
        Ok(used)
    }

    async fn add_used(&self, table: &Metadata, snapshot: &Snapshot, used: &mut BTreeSet<String>) -> Result<()> {
        used.insert(snapshot.manifest_list.clone());
        for manifest in self.manifests(table, Some(snapshot)).await? {
            if used.insert(manifest.path.clone()) {
                used.extend(self.entries(table, &manifest).await?.into_iter().map(|entry| entry.file.path));
            }
        }
        Ok(())
    }

    async fn manifests(&self, table: &Metadata, snapshot: Option<&Snapshot>) -> Result<Vec<Manifest>> {
        let Some(Snapshot { manifest_list: path, summary, .. }) = snapshot else { return Ok(Vec::new()) };
        let bytes = self.get(table, path).await?;
        let manifests = manifest::read_list(&bytes).map_err(|why| Error::damaged(path, why))?;
        if manifests.is_empty() && summary.get("total-data-files").is_some_and(|total| total != "0") {
            return Err(Error::damaged(path, "it has lost its manifests"));
        }
        Ok(manifests)
    }

    async fn get(&self, table: &Metadata, path: &str) -> Result<Bytes> {
        const REMEDY: &str = "if another attempt fails too, restore the file from a copy, or write a new table";
        self.files.get(names::key(table, path)?).await.map_err(|error| match error.kind() {
            ErrorKind::NoFile => ErrorKind::NoFile.because(format!("{error}; {REMEDY}")),
            _ => error,
        })
    }

    async fn entries(&self, table: &Metadata, manifest: &Manifest) -> Result<Vec<Entry>> {
        let bytes = self.get(table, &manifest.path).await?;
        manifest.read(table, &bytes).map_err(|why| Error::damaged(&manifest.path, why))
    }
}
