//! Manages the staging directory that receives a snapshot from another replica. Once the snapshot is complete, this
//! directory replaces the local replica's directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::checkpoint::MANIFEST_NAME;
use crate::data_dir::layout::KEYS_DIR_NAME;
use crate::disk::Disk;
use crate::error::StorageError;

/// Name of the file with the progress of a snapshot install.
pub(crate) const PROGRESS_NAME: &str = "incoming";

/// Suffix of the directory that receives a snapshot transfer.
pub(crate) const INCOMING_SUFFIX: &str = ".incoming";

/// Returns the path of the staging directory for an incoming snapshot. When the snapshot is complete, the staging
/// directory replaces the replica's directory `dir`.
pub(crate) fn incoming_dir(dir: &Path) -> PathBuf {
    let mut name = dir.file_name().unwrap_or_default().to_owned();
    name.push(INCOMING_SUFFIX);
    dir.with_file_name(name)
}

/// Returns whether a snapshot has been received completely and is ready to replace the replica's directory `dir`.
pub(crate) fn is_whole(disk: &Arc<dyn Disk>, dir: &Path) -> io::Result<bool> {
    disk.exists(&incoming_dir(dir).join(MANIFEST_NAME))
}

/// Replaces `dir` by a completely received snapshot, if there is one. Returns whether there was one. If this is
/// interrupted, the next call finishes it.
pub(crate) fn swap_in(disk: &Arc<dyn Disk>, dir: &Path) -> Result<bool, StorageError> {
    let incoming = incoming_dir(dir);
    if !is_whole(disk, dir).map_err(StorageError::io("open", &incoming))? {
        return Ok(false);
    }
    // An earlier process may have been killed after it renamed the manifest and before it flushed the directory. The
    // new replica must be durable before the old one is removed.
    disk.sync_dir(&incoming).map_err(StorageError::io("flush", &incoming))?;
    remove_dir(disk, dir)?;
    disk.rename(&incoming, dir).map_err(StorageError::io("rename", &incoming))?;
    let parent = dir.parent().unwrap_or(Path::new("."));
    disk.sync_dir(parent).map_err(StorageError::io("flush", parent))?;
    Ok(true)
}

/// Removes a directory with its files, if it exists.
pub(crate) fn remove_dir(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), StorageError> {
    let names = match disk.read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names.map_err(StorageError::io("read", dir))?,
    };
    for name in names {
        remove_entry(disk, dir, &name)?;
    }
    disk.remove_dir(dir).map_err(StorageError::io("remove", dir))
}

/// Removes a file of the replica's directory `dir`, or the folder of its key index.
pub(crate) fn remove_entry(disk: &Arc<dyn Disk>, dir: &Path, name: &str) -> Result<(), StorageError> {
    let path = dir.join(name);
    let removed = if name == KEYS_DIR_NAME { disk.remove_dir_all(&path) } else { disk.remove_file(&path) };
    removed.map_err(StorageError::io("remove", &path))
}
