//! The directories that stand in for buckets in `flowstone dev`: that of the archive, and that of parcels.

use crate::failure::{Failure, Outcome};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The paths of the directories that the flags ask for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stores<'a> {
    pub(super) archive: Option<&'a Path>,
    pub(super) parcels: Option<&'a Path>,
}

/// A directory that all brokers share.
#[derive(Debug)]
pub(super) struct Directory {
    /// Absolute, so that a broker can be restarted from any directory.
    pub(super) path: PathBuf,
    /// Removes the directory at the end, if the data are removed too.
    _temporary: Option<TempDir>,
}

impl Directory {
    /// Creates the directory `given`, or else one beside `data_dir`, or else a temporary one. `flag` is the name of
    /// the flag that asks for it.
    pub(super) fn create(flag: &str, given: Option<&Path>, data_dir: Option<&Path>) -> Outcome<Self> {
        let beside = |data_dir: &Path| {
            let mut name = std::path::absolute(data_dir)?.components().collect::<PathBuf>().into_os_string();
            name.push(format!("-{flag}"));
            Ok(PathBuf::from(name))
        };
        let created = match given.map(std::path::absolute).or_else(|| data_dir.map(beside)) {
            Some(path) => path.and_then(|path| {
                std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
                Ok(Self { path, _temporary: None })
            }),
            None => (tempfile::Builder::new().prefix(&format!("flowstone-dev-{flag}-")).tempdir())
                .map(|folder| Self { path: folder.path().to_owned(), _temporary: Some(folder) }),
        };
        created.map_err(|error| {
            Failure::failed(format!("cannot create the folder for the {flag}: {error}; use --{flag} DIR"))
        })
    }
}
