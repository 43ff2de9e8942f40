//! The state folder of a process: its lock, the name of the instance, and the place of the stores.
//!
//! ```text
//!   lock       locked while a process uses the folder; holds its process id
//!   instance   the name of the group's member, and a part of its transactional ids
//!   stores/    the database
//! ```

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use uuid::Uuid;

use crate::error::{Error, ErrorKind, Result};

/// Parent of the state folders of apps that name none, in the working directory.
const DEFAULT_PARENT: &str = "flowstone-state";
/// Most processes of one app in one working directory.
const DEFAULT_FOLDERS_MAX: usize = 1000;
/// A disk that has no space for this many bytes counts as full.
const PROBE_BYTES: usize = 8 << 20;

pub(crate) struct Folder {
    path: PathBuf,
    pub(crate) instance: String,
    lock: File,
}

impl Drop for Folder {
    /// Closing the file is not enough: while another thread starts a program, that child has the file open too.
    fn drop(&mut self) {
        let _ = self.lock.unlock();
    }
}

fn failure(path: &Path, error: &io::Error) -> Error {
    let what = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "its disk is full. Nothing that was committed is lost: make space, and start again".to_owned()
        }
        _ => format!("{error}; mend that, or choose another with `state_dir`"),
    };
    Error::new(ErrorKind::LocalState, format!("cannot use the state folder {}: {what}", path.display()))
}

impl Folder {
    /// Takes the folder `chosen`. Without one, takes the first of the app's default folders that is not in use.
    pub(crate) fn take(app: &str, chosen: Option<&Path>) -> Result<Self> {
        let path = |number: usize| Path::new(DEFAULT_PARENT).join(app).join(number.to_string());
        if chosen.is_none() {
            for number in 1..DEFAULT_FOLDERS_MAX {
                if let Some(folder) = Self::try_take(&path(number))? {
                    return Ok(folder);
                }
            }
        }
        let path = chosen.map_or_else(|| path(DEFAULT_FOLDERS_MAX), Path::to_owned);
        Self::try_take(&path)?.ok_or_else(|| {
            let process = fs::read_to_string(path.join("lock")).unwrap_or_default();
            let message = format!(
                "the state folder {} is in use by process {}; each process needs its own",
                path.display(),
                process.trim().parse().map_or_else(|_| "?".to_owned(), |id: u32| id.to_string())
            );
            Error::new(ErrorKind::LocalState, message)
        })
    }

    /// Returns `None` if the folder is in use.
    fn try_take(path: &Path) -> Result<Option<Self>> {
        let take = || {
            fs::create_dir_all(path)?;
            let mut lock = File::options().create(true).truncate(false).write(true).open(path.join("lock"))?;
            match lock.try_lock() {
                Ok(()) => {}
                Err(TryLockError::WouldBlock) => return Ok(None),
                Err(TryLockError::Error(error)) => return Err(error),
            }
            lock.set_len(0)?;
            writeln!(lock, "{}", std::process::id())?;
            let stored = fs::read_to_string(path.join("instance")).ok().and_then(|text| text.trim().parse().ok());
            let instance: Uuid = stored.unwrap_or_else(Uuid::new_v4);
            if stored.is_none() {
                fs::write(path.join("instance"), format!("{instance}\n"))?;
            }
            Ok(Some(Self { path: std::path::absolute(path)?, instance: instance.to_string(), lock }))
        };
        take().map_err(|error| failure(path, &error))
    }

    pub(crate) fn stores(&self) -> PathBuf {
        self.path.join("stores")
    }

    /// Fails if the disk is full or takes no writes. A store's own error often hides that cause.
    pub(crate) fn check_disk(&self) -> Result<()> {
        let probe = self.path.join("probe");
        let written = File::create(&probe).and_then(|mut file| {
            file.write_all(&vec![1; PROBE_BYTES])?;
            file.sync_all()
        });
        let _ = fs::remove_file(&probe);
        written.map_err(|error| failure(&self.path, &error))
    }

    /// Removes all stores. They are renamed first, so that a crash cannot leave a part of them in use.
    pub(crate) fn discard_stores(&self) -> Result<()> {
        let discarded = self.path.join("stores.discarded");
        let ignore_missing = |result: io::Result<()>| match result {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failure(&self.path, &error)),
            _ => Ok(()),
        };
        ignore_missing(fs::remove_dir_all(&discarded))?;
        ignore_missing(fs::rename(self.stores(), &discarded))?;
        ignore_missing(fs::remove_dir_all(&discarded))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folder_is_free_although_a_child_has_inherited_its_lock_file() {
        let place = tempfile::tempdir().unwrap();
        let folder = Folder::try_take(place.path()).unwrap().unwrap();
        let _inherited = folder.lock.try_clone().unwrap();
        assert!(Folder::try_take(place.path()).unwrap().is_none());
        drop(folder);
        assert!(Folder::try_take(place.path()).unwrap().is_some());
    }
}
