//! Creates the directories of new replicas.
//!
//! The manifest gets its name last, when all else is durable. A directory without a manifest is incomplete, and is
//! created again from scratch.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::Log;
use crate::checkpoint::{Checkpoint, MANIFEST_NAME, ReplicaIdentity};
use crate::disk::small_file::{FrameError, temporary_path};
use crate::disk::{Disk, DiskFile, FileSystem, OpenMode};
use crate::error::StorageError;
use crate::repair::incoming::remove_entry;
use crate::segment::segment_name::SegmentName;

/// One of the logs that [`Log::create_many`] creates.
#[derive(Debug)]
pub struct NewLog<'a> {
    /// Directory of the replica.
    pub dir: &'a Path,
    /// Content of the manifest.
    pub identity: ReplicaIdentity,
    /// Encoded members of the Raft group, for the first checkpoint.
    pub membership: Bytes,
}

impl Log {
    /// Creates the directory of a new replica, with the first checkpoint, an empty segment and the manifest. All files
    /// are durable on return.
    ///
    /// Fails with [`StorageError::Io`] of kind `AlreadyExists` if the directory already has a replica.
    pub fn create(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        identity: ReplicaIdentity,
        membership: Bytes,
    ) -> Result<(), StorageError> {
        Self::create_from(disk, dir, identity, &Checkpoint::creation(membership))
    }

    /// Does what [`Log::create`] does for a replica that begins after `checkpoint`, such as a backup's. The replica has
    /// no records of its own, so the checkpoint's objects must have all records from its log start on.
    ///
    /// Fails with [`StorageError::NotInstallable`] if they do not, or if the checkpoint is inconsistent.
    pub fn create_from(
        disk: &Arc<dyn Disk>,
        dir: &Path,
        identity: ReplicaIdentity,
        checkpoint: &Checkpoint,
    ) -> Result<(), StorageError> {
        let refused = |detail| StorageError::NotInstallable { path: dir.to_owned(), detail };
        if let Err(FrameError::Invalid(detail)) = checkpoint.check() {
            return Err(refused(detail.to_owned()));
        }
        let (from, to) = (checkpoint.offloadable_to(), checkpoint.end_offset_at_applied);
        if from != to {
            return Err(refused(format!("no object has the offsets from {from} up to {to}")));
        }
        let checkpoint = write_checkpoint_and_segment(disk, dir, checkpoint)?;
        checkpoint.sync_data().map_err(StorageError::io("flush a file in", dir))?;
        // Flush the names of this directory and of the topic's directory before the manifest is written. Otherwise a
        // power failure could lose a replica that has a manifest, together with its parent directory.
        for parent in dir.ancestors().skip(1).take(2).filter(|parent| !parent.as_os_str().is_empty()) {
            disk.sync_dir(parent).map_err(StorageError::io("flush", parent))?;
        }
        // Flush the checkpoint's name before the manifest as well. If both were flushed together, a power failure could
        // keep only the manifest, and a replica with a manifest and no checkpoint is lost.
        disk.sync_dir(dir).map_err(StorageError::io("flush", dir))?;
        identity.write(disk, dir)
    }

    /// Does what [`Log::create`] does for each of `logs`, with two flushes of `file_system` in place of six flushes per
    /// log. Fails if a directory is on another file system.
    ///
    /// After a failure, each log is in a state that a failed [`Log::create`] can leave.
    pub fn create_many(
        disk: &Arc<dyn Disk>,
        file_system: &dyn FileSystem,
        logs: &[NewLog<'_>],
    ) -> Result<(), StorageError> {
        let Some(first) = logs.first() else { return Ok(()) };
        let flush = || file_system.sync().map_err(StorageError::io("flush the file system of", first.dir));
        for log in logs {
            write_checkpoint_and_segment(disk, log.dir, &Checkpoint::creation(log.membership.clone()))?;
            if !file_system.contains(log.dir).map_err(StorageError::io("open", log.dir))? {
                return Err(StorageError::io("flush", log.dir)(io::ErrorKind::CrossesDevices.into()));
            }
            write_new(disk, &temporary_path(&log.dir.join(MANIFEST_NAME)), &log.identity.encode())?;
        }
        flush()?;
        for log in logs {
            let manifest = log.dir.join(MANIFEST_NAME);
            disk.rename(&temporary_path(&manifest), &manifest).map_err(StorageError::io("write", &manifest))?;
        }
        flush()
    }
}

/// Makes `dir` a directory with only the first checkpoint and an empty segment. Flushes nothing, and returns the
/// checkpoint's file.
fn write_checkpoint_and_segment(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    checkpoint: &Checkpoint,
) -> Result<Arc<dyn DiskFile>, StorageError> {
    if Log::exists(disk, dir).map_err(StorageError::io("open", dir))? {
        let source = io::Error::new(io::ErrorKind::AlreadyExists, "a replica already exists there");
        return Err(StorageError::Io { action: "create", path: dir.to_owned(), source });
    }
    disk.create_dir_all(dir).map_err(StorageError::io("create", dir))?;
    for name in disk.read_dir(dir).map_err(StorageError::io("read", dir))? {
        remove_entry(disk, dir, &name)?;
    }
    let file = write_new(disk, &dir.join(Checkpoint::file_name(checkpoint.applied)), &checkpoint.encode())?;
    let path = SegmentName::of_raft(checkpoint.end_offset_at_applied, checkpoint.applied.next()).log_path(dir);
    disk.open(&path, OpenMode::CreateNew).map_err(StorageError::io("create", &path))?;
    Ok(file)
}

fn write_new(disk: &Arc<dyn Disk>, path: &Path, bytes: &[u8]) -> Result<Arc<dyn DiskFile>, StorageError> {
    let write = || {
        let file = disk.open(path, OpenMode::CreateNew)?;
        file.write_at(bytes, 0).map(|()| file)
    };
    write().map_err(StorageError::io("write", path))
}
