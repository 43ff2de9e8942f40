//! An open table: loading it, and reading and writing its files. `committing.rs` and `sweep.rs` have its other procedures.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_basics::random::Random;

use crate::error::{Error, ErrorKind, Result};
use crate::manifest::{self, Bounds, DataFile, Entry, Manifest};
use crate::metadata::{Metadata, Snapshot};
use crate::names::{self, Kind};
use crate::partition::{Partition, Spec};
use crate::places::{OpenFolder, Places};
use crate::store::{Catalog, Files};
use crate::version::{PROGRESS, Version};

/// An open table. It remembers nothing of the table's content, so any procedure may be cancelled at any step.
#[derive(Clone)]
pub struct Table {
    pub(crate) catalog: Arc<dyn Catalog>,
    pub(crate) places: Places,
    uuid: String,
    pub(crate) location: String,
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
        Self {
            catalog,
            places: Places::new(files),
            uuid: metadata.table_uuid.clone(),
            location: metadata.location.clone(),
        }
    }

    /// Lets the table have files outside its folder, as its property `write.data.path` can ask for.
    #[must_use]
    pub fn with_other_folders(mut self, open: OpenFolder) -> Self {
        self.places.open = Some(open);
        self
    }

    /// Returns whether only the catalog may list and delete the table's files.
    pub fn is_managed(&self) -> bool {
        self.places.own.is_managed()
    }

    /// Checks `metadata`, which the catalog has returned for this table, and finds its progress.
    pub async fn version_of(&self, metadata: Metadata) -> Result<Version> {
        let Some(path) = Version::list_with_progress(&metadata) else { return Version::of(metadata, None) };
        let bytes = self.get(&metadata, path).await?;
        let listed = manifest::read_list_property(&bytes, PROGRESS).map_err(|why| Error::damaged(path, why))?;
        Version::of(metadata, Some(&listed))
    }

    /// Returns the newest version. Fails if it is not of the table that was opened.
    pub async fn load(&self) -> Result<Version> {
        let what = match self.catalog.load().await? {
            None => "dropped",
            Some(metadata) if metadata.table_uuid != self.uuid => "replaced by another one",
            Some(metadata) if metadata.location != self.location => "moved",
            Some(metadata) => return self.version_of(metadata).await,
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
    ///
    /// All rows must be in one [period](Version::period) of the table.
    pub async fn write(
        &self,
        version: &Version,
        bytes: Bytes,
        rows: i64,
        bounds: Bounds,
        random: u64,
    ) -> Result<DataFile> {
        let partition = Spec::for_new_rows(&version.metadata)?.partition_of(bounds.time_us);
        let partition = partition.ok_or_else(|| ErrorKind::Stopped.because("a file has rows of several partitions"))?;
        self.write_in(partition, version, bytes, rows, bounds, random).await
    }

    /// As [`Self::write`], for rows that were taken from files of `partition`, which may be any engine's.
    pub async fn write_in(
        &self,
        partition: Partition,
        version: &Version,
        bytes: Bytes,
        rows: i64,
        bounds: Bounds,
        random: u64,
    ) -> Result<DataFile> {
        let file = DataFile {
            path: names::new_path(&version.metadata, Kind::Data, &mut Random::from_seed(random))?,
            format: "PARQUET".to_owned(),
            rows,
            bytes: bytes.len() as i64,
            bounds: Some(bounds),
            partition,
        };
        self.places.put(&version.metadata, &file.path, bytes).await?;
        Ok(file)
    }

    /// Deletes the file at `path`, which no snapshot may use now or later.
    pub async fn delete(&self, version: &Version, path: &str) -> Result<()> {
        self.places.delete(&version.metadata, path).await
    }

    /// Returns the files of the current snapshot.
    pub async fn contents(&self, version: &Version) -> Result<Contents> {
        let table = &version.metadata;
        let mut contents = Contents::default();
        for manifest in self.manifests(table, table.current()).await? {
            if manifest.has_deletes {
                contents.has_deletes |= manifest.live_files() > 0;
            } else {
                contents.files.extend(self.entries(table, &manifest).await?.into_iter().map(|entry| entry.file));
            }
        }
        Ok(contents)
    }

    pub(crate) async fn manifests(&self, table: &Metadata, snapshot: Option<&Snapshot>) -> Result<Vec<Manifest>> {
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
        self.places.get(table, path).await.map_err(|error| match error.kind() {
            ErrorKind::NoFile => ErrorKind::NoFile.because(format!("{error}; {REMEDY}")),
            _ => error,
        })
    }

    pub(crate) async fn entries(&self, table: &Metadata, manifest: &Manifest) -> Result<Vec<Entry>> {
        let bytes = self.get(table, &manifest.path).await?;
        manifest.read(table, &bytes).map_err(|why| Error::damaged(&manifest.path, why))
    }
}
