//! Finds a table in a lake, or creates it there.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_notation::moment::now_ms;
use flowstone_tables::metadata::Metadata;
use flowstone_tables::{
    BucketAdvice, Buckets, Catalog, ErrorKind, Files, Folder, NewTable, OpenFolder, Period, Progress, Result, Table,
    Version,
};
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::directory::Directory;
use crate::place::{Place, local_path};
use crate::rest::{CatalogAccess, Rest, Server};

/// Maximum length of a table's name. With `tables.` before it, it is the name of a group.
const NAME_BYTES_MAX: usize = 200;

/// A place for tables: a directory, a bucket, or a namespace of a REST catalog.
///
/// Clones share their login at the catalog, and their connections to buckets. So set the fields before the first use.
#[derive(Clone)]
#[non_exhaustive]
pub struct Lake {
    /// A directory's path, `s3://BUCKET/PREFIX`, or the catalog's URL.
    pub url: String,
    /// The namespace in a catalog, with dots between its levels.
    pub namespace: String,
    /// The login at a catalog.
    pub catalog: CatalogAccess,
    buckets: Arc<dyn Buckets>,
    server: Arc<OnceCell<Arc<Server>>>,
    /// Set once the store has passed its test. All tables of a lake without a catalog are in one store.
    is_store_checked: Arc<OnceCell<()>>,
}

/// What keeps one table's newest version.
enum Keeper {
    Folder(Arc<Folder>),
    Rest(Arc<Rest>),
}

impl Keeper {
    fn catalog(&self) -> Arc<dyn Catalog> {
        match self {
            Self::Folder(folder) => folder.clone(),
            Self::Rest(rest) => rest.clone(),
        }
    }
}

impl Lake {
    /// Returns the lake at `url`. Nothing is checked or sent yet.
    pub fn new(url: String, buckets: Arc<dyn Buckets>) -> Self {
        let namespace = "flowstone".to_owned();
        Self {
            url,
            namespace,
            catalog: CatalogAccess::default(),
            buckets,
            server: Arc::default(),
            is_store_checked: Arc::default(),
        }
    }

    /// Returns whether the lake is a REST catalog.
    pub fn is_catalog(&self) -> bool {
        self.url.starts_with("http://") || self.url.starts_with("https://")
    }

    /// Fails if no table could be written to this lake, whatever its name. Creates nothing.
    pub async fn check(&self) -> Result<()> {
        if self.is_catalog() {
            return self.server().await?.check_writable();
        }
        files_at(&*self.buckets, &folder_url(&self.url)?).map(drop)
    }

    /// Opens a table that exists.
    pub async fn open(&self, name: &str) -> Result<(Table, Version)> {
        let keeper = self.keeper_of(name).await?;
        let missing = || format!("{} has no table {name}; `flowstone table run` creates one", self.url);
        let metadata = keeper.catalog().load().await?.ok_or_else(|| ErrorKind::NotFound.because(missing()))?;
        self.table(&keeper, metadata).await
    }

    /// Opens a table for a writer. Creates it with `schema`, `progress` and `period` if it does not exist.
    pub(crate) async fn open_or_create(
        &self,
        name: &str,
        schema: Value,
        progress: &Progress,
        period: Option<Period>,
    ) -> Result<(Table, Version)> {
        let keeper = self.keeper_of(name).await?;
        match &keeper {
            Keeper::Rest(_) => self.check().await?,
            Keeper::Folder(folder) => {
                make_folders(&self.location(name)?).await?;
                self.is_store_checked.get_or_try_init(|| folder.check_store(rand::random())).await?;
            }
        }

        let catalog = keeper.catalog();
        let mut metadata = catalog.load().await?;
        if metadata.is_none() {
            catalog.create(NewTable::new(uuid::Uuid::new_v4().to_string(), schema, progress, period, now_ms())).await?;
            metadata = catalog.load().await?;
        }
        let missing = || ErrorKind::Unavailable.because(format!("{} does not show the new table {name}", self.url));
        let (table, version) = self.table(&keeper, metadata.ok_or_else(missing)?).await?;

        // A catalog chooses the location itself.
        if matches!(keeper, Keeper::Rest(_)) {
            make_folders(&version.metadata.location).await?;
        }
        table.publish().await?;
        Ok((table, version))
    }

    async fn table(&self, keeper: &Keeper, metadata: Metadata) -> Result<(Table, Version)> {
        let (files, open): (_, OpenFolder) = match keeper {
            Keeper::Rest(rest) => {
                let rest = Arc::clone(rest);
                (rest.checked_files(&metadata.location).await?, Arc::new(move |folder| rest.files(folder)))
            }
            Keeper::Folder(_) => {
                let buckets = Arc::clone(&self.buckets);
                (files_at(&*buckets, &metadata.location)?, Arc::new(move |folder| files_at(&*buckets, folder)))
            }
        };
        let table = Table::new(keeper.catalog(), files, &metadata).with_other_folders(open);
        let version = table.version_of(metadata).await?;
        Ok((table, version))
    }

    async fn keeper_of(&self, name: &str) -> Result<Keeper> {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !is_plain || matches!(name, "" | "." | "..") || name.len() > NAME_BYTES_MAX {
            return Err(ErrorKind::Settings.because(format!(
                "`{}` cannot name a table; use up to {NAME_BYTES_MAX} letters, digits, `.`, `_` and `-`",
                name.escape_debug()
            )));
        }
        if self.is_catalog() {
            return Ok(Keeper::Rest(Arc::new(Rest::new(self.server().await?, &self.namespace, name))));
        }
        let location = self.location(name)?;
        let folder = Folder::new(files_at(&*self.buckets, &location)?, location);
        folder.check_newest().await?;
        Ok(Keeper::Folder(Arc::new(folder)))
    }

    async fn server(&self) -> Result<Arc<Server>> {
        let connect = || async {
            let mut access = self.catalog.clone();
            access.location = access.location.as_deref().map(folder_url).transpose()?;
            Server::connect(&self.url, access, Arc::clone(&self.buckets)).await.map(Arc::new)
        };
        self.server.get_or_try_init(connect).await.cloned()
    }

    /// Returns the URL of a table's folder, in a lake without a catalog.
    fn location(&self, name: &str) -> Result<String> {
        Ok(format!("{}/{name}", folder_url(&self.url)?))
    }
}

/// Returns the URL of a folder for tables, without a final `/`. A directory's path becomes absolute.
fn folder_url(folder: &str) -> Result<String> {
    let Place::Directory(path) = Place::of(folder)? else { return Ok(folder.trim_end_matches('/').to_owned()) };
    let unusable = |why: String| ErrorKind::Settings.because(format!("cannot use `{folder}` as a lake: {why}"));
    let path = resolve(&std::path::absolute(path).map_err(|why| unusable(why.to_string()))?);
    if let Some(outer) = path.ancestors().find(|outer| outer.join("metadata/version-hint.text").exists()) {
        return Err(unusable(format!("{} is a table; give the folder above it", outer.display())));
    }

    let is_readable = |text: &&str| !text.contains(['#', '?', '%', '*']) && !text.split('/').any(|part| part == "..");
    let why = "engines misread paths that have `#`, `?`, `%`, `*` or `..`, or are not UTF-8; choose another";
    let text = path.to_str().filter(is_readable).ok_or_else(|| unusable(why.to_owned()))?;
    Ok(format!("file://{}", text.trim_end_matches('/')))
}

/// Returns the files in a folder about which no catalog says anything.
fn files_at(buckets: &dyn Buckets, location: &str) -> Result<Arc<dyn Files>> {
    match Place::of(location)? {
        Place::Directory(path) => Ok(Arc::new(Directory(path))),
        Place::Bucket(url) => buckets.open(&url, &BucketAdvice::default()),
    }
}

async fn make_folders(location: &str) -> Result<()> {
    let Some(path) = local_path(location) else { return Ok(()) };
    Directory(path).make().await
}

/// Resolves the links in the part of `path` that exists, so that each spelling gives the same location.
fn resolve(path: &Path) -> PathBuf {
    let by_parent = || Some(resolve(path.parent()?).join(path.file_name()?));
    path.canonicalize().ok().or_else(by_parent).unwrap_or_else(|| path.to_owned())
}
