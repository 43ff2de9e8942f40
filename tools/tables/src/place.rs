//! The kinds of place that a table's files can be in.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use flowstone_tables::{ErrorKind, Files, Result};

use crate::directory::Directory;

pub(crate) enum Place {
    Directory(PathBuf),
    /// A URL that begins with `s3://`, without a final `/`.
    Bucket(String),
}

impl Place {
    /// Returns the place that a URL or a path names.
    pub(crate) fn of(location: &str) -> Result<Self> {
        match (local_path(location), location.split_once("://")) {
            (Some(path), _) => Ok(Self::Directory(path)),
            (_, Some(("s3" | "s3a", rest))) => Ok(Self::Bucket(format!("s3://{}", rest.trim_end_matches('/')))),
            _ => Err(ErrorKind::Settings.because(format!(
                "cannot write files to `{}:`; use a directory, s3://BUCKET/PREFIX, or the http:// or https:// URL of \
                 a catalog that keeps its tables in one of those",
                location.split(':').next().unwrap_or_default().escape_debug()
            ))),
        }
    }
}

/// Returns whether `url` is in a table bucket of S3 Tables, where AWS removes unused files.
pub(crate) fn is_table_bucket(url: &str) -> bool {
    url.split('/').nth(2).is_some_and(|bucket| bucket.ends_with("--table-s3"))
}

/// Returns `None` if `url` has a scheme other than `file`, or looks like `HOST:PORT`.
pub(crate) fn local_path(url: &str) -> Option<PathBuf> {
    match url.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
        Some(("file", path)) => Some(path.strip_prefix("//").unwrap_or(path).into()),
        Some(_) => None,
        None => Some(url.into()),
    }
}

/// Fails unless a file can be written among `files`.
pub(crate) async fn probe(files: &dyn Files) -> Result<()> {
    let key = format!("probe-{:016x}", rand::random::<u64>());
    files.put(&key, Bytes::from_static(b"1")).await?;
    // A writer without upkeep needs no permission to delete.
    match files.delete(&key).await {
        Err(error) if error.kind() == ErrorKind::Denied => Ok(()),
        deleted => deleted,
    }
}

/// Fails unless the folder `path` can be created and written. Creates no folder.
pub(crate) async fn probe_directory(path: &Path) -> Result<()> {
    let existing = path.ancestors().find(|folder| folder.exists()).unwrap_or(Path::new("."));
    probe(&Directory(existing.to_owned())).await
}
