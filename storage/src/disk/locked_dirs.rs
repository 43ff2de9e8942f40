//! Knows where the directories are that this process has locked.
//!
//! The open lock file stays with its directory. So it shows whether a path still leads to that directory, or to an empty
//! mount point or a copy.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rustix::fs::{AtFlags, statat};

use super::protect::DIR_MODE;
use crate::data_dir::layout::{MANIFEST_NAME, TOPICS_NAME};

/// What has become of a lock file since it was locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whereabouts {
    /// Its path still leads to it.
    InPlace,
    /// Its directory, or the volume with that directory's topics, was renamed, unmounted, or covered by a mount.
    Moved,
    /// It was deleted, and its path still leads to its file system.
    Deleted,
    /// It was deleted, and its path leads to another file system.
    DeletedAndUnmounted,
}

/// A directory as it was when it was locked. Dropping this releases the lock.
#[derive(Debug)]
pub(super) struct LockedDir {
    lock: File,
    /// Tells a move from a deletion once the lock file is gone.
    dir: File,
    /// The directory's path without symbolic links.
    target: PathBuf,
    /// The device of the topics' folder, if that is a mount point or a link to another volume.
    topics_device: Option<u64>,
}

impl LockedDir {
    /// `path` is that of the lock file.
    fn whereabouts(&self, path: &Path) -> io::Result<Whereabouts> {
        if self.topics_device.is_some_and(|device| has_left(&path.with_file_name(TOPICS_NAME), device)) {
            return Ok(Whereabouts::Moved);
        }
        if is_at(&self.lock, path)? {
            return Ok(Whereabouts::InPlace);
        }
        let has_manifest = statat(&self.dir, MANIFEST_NAME, AtFlags::empty()).is_ok();
        if self.lock.metadata()?.nlink() > 0 || (has_manifest && !is_at(&self.dir, &path.with_file_name("."))?) {
            return Ok(Whereabouts::Moved);
        }
        let path = std::path::absolute(path)?;
        let place = if has_dangling_link(&path) { &self.target } else { &path };
        let is_mounted = place.ancestors().find_map(device_of) == Some(self.dir.metadata()?.dev());
        Ok(if is_mounted { Whereabouts::Deleted } else { Whereabouts::DeletedAndUnmounted })
    }
}

/// The directories with the paths of their lock files. Never locked while waiting for the disk.
#[derive(Debug, Default)]
pub(super) struct LockedDirs(Mutex<Vec<(PathBuf, Weak<LockedDir>)>>);

impl LockedDirs {
    /// Remembers the file `lock` at `path` until the result is dropped.
    pub(super) fn add(&self, path: &Path, lock: File) -> io::Result<Arc<LockedDir>> {
        let target = fs::canonicalize(path.with_file_name("."))?;
        let topics_device = device_of(&target.join(TOPICS_NAME)).filter(|device| Some(*device) != device_of(&target));
        let locked = Arc::new(LockedDir { lock, dir: File::open(&target)?, target, topics_device });
        // On a file system that gives one file several numbers, each directory would seem to be moved.
        let is_recognized = is_at(&locked.lock, path).unwrap_or(false);
        let mut locks = self.locks();
        locks.retain(|(other, file)| other != path && file.strong_count() > 0);
        if is_recognized {
            locks.push((path.to_owned(), Arc::downgrade(&locked)));
        }
        Ok(locked)
    }

    /// Returns what has become of the lock of the directory that contains `path`. Other paths count as in place.
    pub(super) fn whereabouts(&self, path: &Path) -> io::Result<Whereabouts> {
        self.around(path).map_or(Ok(Whereabouts::InPlace), |(lock, dir)| dir.whereabouts(&lock))
    }

    /// Durably creates the locked directory that contains `path` again, if it was deleted behind a symbolic link.
    pub(super) fn create_deleted_target(&self, path: &Path) -> io::Result<()> {
        let Some((lock, dir)) = self.around(path) else { return Ok(()) };
        if !has_dangling_link(&lock) || dir.whereabouts(&lock)? != Whereabouts::Deleted {
            return Ok(());
        }
        let missing = dir.target.ancestors().take_while(|folder| !folder.exists()).count();
        DirBuilder::new().recursive(true).mode(DIR_MODE).create(&dir.target)?;
        dir.target.ancestors().skip(1).take(missing).try_for_each(|parent| File::open(parent)?.sync_all())
    }

    /// Returns the locked directory that contains `path`, with the path of its lock file.
    fn around(&self, path: &Path) -> Option<(PathBuf, Arc<LockedDir>)> {
        let covers = |lock: &Path| lock.parent().is_some_and(|dir| path.starts_with(dir));
        let held = |(lock, dir): &(PathBuf, Weak<LockedDir>)| Some((lock.clone(), dir.upgrade()?));
        self.locks().iter().filter(|(lock, _)| covers(lock)).find_map(held)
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

    fn locks(&self) -> MutexGuard<'_, Vec<(PathBuf, Weak<LockedDir>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn device_of(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|found| found.dev())
}

/// Returns whether `path` still has a name, but no longer leads to `device`.
fn has_left(path: &Path, device: u64) -> bool {
    device_of(path).map_or_else(|| path.is_symlink(), |found| found != device)
}

fn has_dangling_link(path: &Path) -> bool {
    path.ancestors().any(|part| part.is_symlink() && !part.exists())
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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::data_dir::layout::LOCK_NAME;
    use crate::disk::{Disk, RealDisk};

    #[test]
    fn directory_that_has_lost_its_lock_file_is_still_known_to_be_moved() -> io::Result<()> {
        let folder = tempfile::tempdir()?;
        let data = folder.path().join("data");
        let lock = data.join(LOCK_NAME);
        fs::create_dir(&data)?;
        fs::write(data.join(MANIFEST_NAME), "")?;
        let disk = RealDisk::new(8);
        let _held = disk.lock(&lock)?;
        fs::remove_file(&lock)?;
        assert_eq!(disk.whereabouts(&lock)?, Whereabouts::Deleted);
        fs::rename(&data, folder.path().join("away"))?;
        assert_eq!(disk.whereabouts(&lock)?, Whereabouts::Moved);
        Ok(())
    }

    #[test]
    fn directory_that_was_deleted_behind_a_link_is_created_again() -> io::Result<()> {
        let folder = tempfile::tempdir()?;
        let target = folder.path().join("target");
        let data = folder.path().join("data");
        fs::create_dir(&target)?;
        symlink(&target, &data)?;
        let disk = RealDisk::new(8);
        let _held = disk.lock(&data.join(LOCK_NAME))?;
        fs::remove_dir_all(&target)?;
        disk.create_dir_all(&data)?;
        assert!(target.is_dir());
        Ok(())
    }

    #[test]
    fn nothing_is_created_in_place_of_the_volume_of_the_topics() -> io::Result<()> {
        let folder = tempfile::tempdir()?;
        let topics = folder.path().join(TOPICS_NAME);
        let lock = folder.path().join(LOCK_NAME);
        // This is another file system everywhere. Nothing is written through the link.
        symlink("/dev", &topics)?;
        let disk = RealDisk::new(8);
        let _held = disk.lock(&lock)?;
        assert_eq!(disk.whereabouts(&lock)?, Whereabouts::InPlace);
        fs::remove_file(&topics)?;
        fs::create_dir(&topics)?;
        assert!(disk.create_dir_all(&topics.join("topic")).is_err());
        Ok(())
    }
}
