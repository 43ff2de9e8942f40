//! Finds a table in a lake, or creates it there.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_notation::moment::now_ms;
use flowstone_tables::metadata::Metadata;
use flowstone_tables::{Catalog, ErrorKind, Files, Folder, Progress, Result, Table, Version};
use serde_json::Value;

use crate::directory::Directory;
use crate::rest::{CatalogAccess, Rest};

/// Maximum length of a table's name. With `tables.` before it, it is the name of a group.
const NAME_BYTES_MAX: usize = 200;

/// Returns the files below a URL that begins with `s3://`. Only the program links the library for buckets.
pub type OpenBucket = Arc<dyn Fn(&str) -> Result<Arc<dyn Files>> + Send + Sync>;

/// A place for tables: a directory, a bucket, or a namespace of a REST catalog.
#[derive(Clone)]
#[non_exhaustive]
pub struct Lake {
    /// A directory's path, `s3://BUCKET/PREFIX`, or the catalog's URL.
    pub url: String,
    /// The namespace in a catalog, with dots between its levels.
    pub namespace: String,
    /// The login at a catalog.
    pub catalog: CatalogAccess,
    open_bucket: OpenBucket,
}

impl Lake {
    /// Returns the lake at `url`. Nothing is checked or sent yet.
    pub fn new(url: String, open_bucket: OpenBucket) -> Self {
        Self { url, namespace: "flowstone".to_owned(), catalog: CatalogAccess::default(), open_bucket }
    }

    /// Returns whether the lake is a REST catalog.
    pub fn is_catalog(&self) -> bool {
        self.url.starts_with("http://") || self.url.starts_with("https://")
    }

    /// Opens a table that exists.
    pub async fn open(&self, name: &str) -> Result<(Table, Version)> {
        let catalog = self.catalog_of(name).await?;
        let missing = || format!("{} has no table {name}; `flowstone table run` creates one", self.url);
        let metadata = catalog.load().await?.ok_or_else(|| ErrorKind::NotFound.because(missing()))?;
        self.table(catalog, metadata)
    }

    /// Opens a table for a writer. Creates it with `schema` and `progress` if it does not exist.
    pub(crate) async fn open_or_create(
        &self,
        name: &str,
        schema: Value,
        progress: &Progress,
    ) -> Result<(Table, Version)> {
        let catalog = self.catalog_of(name).await?;
        if !self.is_catalog() {
            let location = self.location(name)?;
            make_folders(&location).await?;
            Folder::new(self.files(&location)?, location).check_store(rand::random()).await?;
        }
        if catalog.load().await?.is_none() {
            let uuid = uuid::Uuid::new_v4().to_string();
            catalog.create(uuid, schema, Version::first_properties(progress), now_ms()).await?;
        }
        let missing = || ErrorKind::Unavailable.because(format!("{} does not show the new table {name}", self.url));
        let metadata = catalog.load().await?.ok_or_else(missing)?;
        let (table, version) = self.table(catalog, metadata)?;
        make_folders(&version.metadata.location).await?;
        table.publish().await?;
        Ok((table, version))
    }

    fn table(&self, catalog: Arc<dyn Catalog>, metadata: Metadata) -> Result<(Table, Version)> {
        Ok((Table::new(catalog, self.files(&metadata.location)?, &metadata), Version::of(metadata)?))
    }

    async fn catalog_of(&self, name: &str) -> Result<Arc<dyn Catalog>> {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !is_plain || matches!(name, "" | "." | "..") || name.len() > NAME_BYTES_MAX {
            return Err(ErrorKind::Settings.because(format!(
                "`{}` cannot name a table; use up to {NAME_BYTES_MAX} letters, digits, `.`, `_` and `-`",
                name.escape_debug()
            )));
        }
        if self.is_catalog() {
            return Ok(Arc::new(Rest::connect(&self.url, self.catalog.clone(), &self.namespace, name).await?));
        }
        let location = self.location(name)?;
        let folder = Folder::new(self.files(&location)?, location);
        folder.check_newest().await?;
        Ok(Arc::new(folder))
    }

    /// Returns the URL of a table's folder, in a lake without a catalog.
    fn location(&self, name: &str) -> Result<String> {
        let Some(path) = local_path(&self.url) else { return Ok(format!("{}/{name}", self.url.trim_end_matches('/'))) };
        let unusable = |why: String| ErrorKind::Settings.because(format!("cannot use `{}` as a lake: {why}", self.url));
        let path = resolve(&std::path::absolute(path).map_err(|why| unusable(why.to_string()))?).join(name);
        if let Some(outer) = path.ancestors().skip(1).find(|it| it.join("metadata/version-hint.text").exists()) {
            return Err(unusable(format!("{} is a table; give the folder above it", outer.display())));
        }
        let text = path.to_str().filter(|text| !text.contains(['#', '?', '%', '*']) && !text.contains("/../"));
        let why = "engines misread paths that have `#`, `?`, `%`, `*` or `..`, or are not UTF-8; choose another";
        Ok(format!("file://{}", text.ok_or_else(|| unusable(why.to_owned()))?))
    }

    fn files(&self, location: &str) -> Result<Arc<dyn Files>> {
        match (local_path(location), location.split_once("://")) {
            (Some(path), _) => Ok(Arc::new(Directory(path))),
            (_, Some(("s3" | "s3a", rest))) => (self.open_bucket)(&format!("s3://{}", rest.trim_end_matches('/'))),
            _ => Err(ErrorKind::Settings.because(format!(
                "cannot write files to `{}:`; use a directory, s3://BUCKET/PREFIX, or the http:// or https:// URL of \
                 a catalog that keeps its tables in one of those",
                location.split(':').next().unwrap_or_default()
            ))),
        }
    }
}

async fn make_folders(location: &str) -> Result<()> {
    let Some(path) = local_path(location) else { return Ok(()) };
    Directory(path).make().await
}

/// Returns `None` if `url` has a scheme other than `file`, or looks like `HOST:PORT`.
fn local_path(url: &str) -> Option<PathBuf> {
    match url.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
        Some(("file", path)) => Some(path.strip_prefix("//").unwrap_or(path).into()),
        Some(_) => None,
        None => Some(url.into()),
    }
}

/// Resolves the links in the part of `path` that exists, so that each spelling gives the same location.
fn resolve(path: &Path) -> PathBuf {
    let by_parent = || Some(resolve(path.parent()?).join(path.file_name()?));
    path.canonicalize().ok().or_else(by_parent).unwrap_or_else(|| path.to_owned())
}
