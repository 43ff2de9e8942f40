//! Gives the brokers of `flowstone dev --archive` a directory as their archive, and enables it.

use crate::failure::{Failure, Outcome};
use flowstone_client::Client;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

/// Time limit for each call, which is generous because the brokers have just started.
const PATIENCE: Duration = Duration::from_secs(60);

/// The archive's directory.
#[derive(Debug)]
pub(super) struct Directory {
    /// Absolute, so that a broker can be restarted from any directory.
    pub(super) path: PathBuf,
    /// Removes the directory at the end, if the data are removed too.
    _temporary: Option<TempDir>,
}

impl Directory {
    /// Creates the directory `given`, or else one beside `data_dir`, or else a temporary one.
    pub(super) fn create(given: Option<&Path>, data_dir: Option<&Path>) -> Outcome<Self> {
        let beside = |data_dir: &Path| {
            let mut name = std::path::absolute(data_dir)?.components().collect::<PathBuf>().into_os_string();
            name.push("-archive");
            Ok(PathBuf::from(name))
        };
        let created = match given.map(std::path::absolute).or_else(|| data_dir.map(beside)) {
            Some(path) => path.and_then(|path| {
                std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
                Ok(Self { path, _temporary: None })
            }),
            None => (tempfile::Builder::new().prefix("flowstone-dev-archive-").tempdir())
                .map(|folder| Self { path: folder.path().to_owned(), _temporary: Some(folder) }),
        };
        created
            .map_err(|error| Failure::failed(format!("cannot create the archive's folder: {error}; use --archive DIR")))
    }
}

/// Enables the archive, through the broker at `server`.
pub(super) async fn enable(server: &str) -> Outcome {
    let client = Client::builder(server).request_timeout(PATIENCE).connect().await?;
    if !client.archive().status().await?.enabled {
        client.archive().enable().await?;
    }
    Ok(())
}
