//! Knows where the directories are that this process has locked.
//!
//! The open lock file stays with its directory. So it shows whether a path still leads to that directory, or to an empty
//! mount point or a copy.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// What has become of a lock file since it was locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whereabouts {
    /// Its path still leads to it.
    InPlace,
    /// It exists elsewhere: its directory was renamed, unmounted, or covered by a mount.
    Moved,
    /// It was deleted, and its path still leads to its file system.
    Deleted,
    /// It was deleted, and its path leads to another file system.
    DeletedAndUnmounted,
}

/// The lock files with their paths. Never locked while waiting for the disk.
#[derive(Debug, Default)]
pub(super) struct LockedDirs(Mutex<Vec<(PathBuf, Weak<File>)>>);

impl LockedDirs {
    /// Remembers the lock file at `path` until it is closed.
    pub(super) fn add(&self, path: &Path, file: &Arc<File>) {
        // On a file system that gives one file several numbers, each directory would seem to be moved.
        let is_recognized = is_at(file, path).unwrap_or(false);
        let mut locks = self.locks();
        locks.retain(|(other, file)| other != path && file.strong_count() > 0);
        if is_recognized {
            locks.push((path.to_owned(), Arc::downgrade(file)));
        }
    }

    /// Returns what has become of the lock of the directory that contains `path`. Other paths count as in place.
    pub(super) fn whereabouts(&self, path: &Path) -> io::Result<Whereabouts> {
        let covers = |lock: &Path| lock.parent().is_some_and(|dir| path.starts_with(dir));
        let held = |(lock, file): &(PathBuf, Weak<File>)| Some((lock.clone(), file.upgrade()?));
        let found = self.locks().iter().filter(|(lock, _)| covers(lock)).find_map(held);
        let Some((lock, file)) = found else { return Ok(Whereabouts::InPlace) };
        if is_at(&file, &lock)? {
            return Ok(Whereabouts::InPlace);
        }
        let open = file.metadata()?;
        if open.nlink() > 0 {
            return Ok(Whereabouts::Moved);
        }
        let nearest = std::path::absolute(lock)?.ancestors().find_map(|dir| fs::metadata(dir).ok());
        let is_mounted = nearest.is_some_and(|nearest| nearest.dev() == open.dev());
        Ok(if is_mounted { Whereabouts::Deleted } else { Whereabouts::DeletedAndUnmounted })
    }

    /// Fails if `path` belongs into a locked directory, but would be created elsewhere. Such a file would fill the wrong
    /// disk, and be hidden when the volume returns.
    pub(super) fn check_may_create(&self, path: &Path) -> io::Result<()> {
        match self.whereabouts(path)? {
            Whereabouts::InPlace | Whereabouts::Deleted => Ok(()),
            Whereabouts::Moved | Whereabouts::DeletedAndUnmounted => {
                Err(io::Error::other("its directory was moved or unmounted"))
            }
        }
    }

    fn locks(&self) -> MutexGuard<'_, Vec<(PathBuf, Weak<File>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns whether `path` leads to the open `file`.
pub(super) fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    let named = match fs::metadata(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(false);
        }
        named => named?,
    };
    let open = file.metadata()?;
    Ok(open.dev() == named.dev() && open.ino() == named.ino())
}
