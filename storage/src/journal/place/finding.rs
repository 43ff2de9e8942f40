//! Finds the journal when a data directory is opened, and checks the folder that the settings name.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flowstone_protocol::DirectoryId;

use super::{Place, is_file_name, name_of};
use crate::data_dir::layout::{JOURNAL_NAME, LOCK_NAME};
use crate::data_dir::manifest::{Entries, Manifest};
use crate::disk::small_file::replace_file;
use crate::disk::{DirLock, Disk, OpenMode, is_disk_full};
use crate::journal::replay::read_readable;

/// Settings that say where the journal is. The default is the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalLocation {
    /// Absolute path of an existing folder on another disk. Several data directories may share it.
    pub dir: Option<PathBuf>,
    /// Random number that is new at each start. It becomes part of the name of the journal's folder.
    pub random: u64,
    /// Name of a journal's folder without which the data directory may be opened.
    pub abandon: Option<String>,
}

/// Why the journal of a data directory cannot be used. The message of each error says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JournalPlaceError {
    /// The folder that may have acknowledged records is missing or unreadable.
    #[error(
        "the broker has not stopped cleanly, and its journal {} may have acknowledged records, but cannot be used \
         ({source}): mount its disk, and let this user write there. If the folder `{name}` was moved, or you copy it \
         from a read-only disk, set `storage.journal_dir` to the folder above it. Only if that journal is lost for \
         good, start once with `storage.abandon_journal = \"{name}\"`: replicas that may lack records are then \
         replaced or quarantined",
        path.display(), name = name_of(path)
    )]
    Missing {
        /// Path of the journal's folder.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// Another process uses the journal.
    #[error(
        "its journal {} is in use by another broker, so one of the two data directories is a copy: never run both, \
         and give a new broker an empty directory",
        path.display()
    )]
    Locked {
        /// Path of the journal's folder.
        path: PathBuf,
    },
    /// The folder that the settings name is missing or cannot be written.
    #[error(
        "`storage.journal_dir` names {}, which cannot be used ({source}): mount its disk, create the folder for this \
         user, or remove the setting",
        path.display()
    )]
    Unusable {
        /// Path of the folder.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
}

/// The data directory to which a folder of the journal belongs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Owner {
    pub(crate) id: DirectoryId,
    /// See [`Disk::fingerprint`].
    pub(crate) fingerprint: u32,
}

impl Owner {
    /// Returns how the names of its folders begin.
    fn prefix(self) -> String {
        format!("{}-{:08x}", self.id, self.fingerprint)
    }

    fn has_made(self, folder: &Path) -> bool {
        name_of(folder).starts_with(&self.prefix())
    }
}

impl JournalLocation {
    /// Returns whether the operator has given up the journal in `folder`.
    pub(crate) fn abandons(&self, folder: &Path) -> bool {
        self.abandon.as_deref() == Some(&name_of(folder))
    }

    fn folder_of(&self, owner: Owner) -> Option<PathBuf> {
        self.dir.as_ref().map(|dir| dir.join(format!("{}{:016x}", owner.prefix(), self.random)))
    }

    /// Checks that the journal can get a folder in `self.dir`, and looks at the folders that are there. `in_use` is the
    /// journal's current folder.
    pub(crate) fn check(&self, disk: &dyn Disk, owner: Owner, in_use: &Path) -> Result<(), JournalPlaceError> {
        let (Some(dir), Some(folder)) = (&self.dir, self.folder_of(owner)) else { return Ok(()) };
        let unusable = |source| JournalPlaceError::Unusable { path: dir.clone(), source };
        for name in disk.read_dir(dir).map_err(unusable)? {
            let path = dir.join(&name);
            match name.rsplit_once('-').and_then(|(id, _)| id.parse::<DirectoryId>().ok()) {
                Some(id) if id != owner.id => tracing::warn!(
                    path = %path.display(),
                    "this journal belongs to another data directory: delete it only if that directory is gone for good"
                ),
                Some(_) if path != in_use => clear_leftover(disk, owner, &path),
                _ => {}
            }
        }
        match disk.create_dir_all(&folder).and_then(|()| disk.remove_dir(&folder)) {
            // Logs are flushed by themselves until there is space.
            Err(error) if is_disk_full(&error) => Ok(()),
            tried => tried.map_err(unusable),
        }
    }
}

impl Place {
    /// Locks the folder that `manifest` names. If that fails, looks for a folder of the same name in `location.dir`.
    pub(crate) fn find(
        disk: &Arc<dyn Disk>,
        manifest: &Manifest,
        owner: Owner,
        location: &JournalLocation,
    ) -> Result<Self, JournalPlaceError> {
        let wanted = location.folder_of(owner);
        let Entries::Outside(named) = &manifest.entries else {
            return Ok(Self { wanted, is_in_manifest: manifest.entries == Entries::Inside, ..Self::default() });
        };
        let (folder, held) = match lock_existing(&**disk, named) {
            Ok(held) => (named.clone(), held),
            Err(source) => {
                let moved = location.dir.as_ref().map(|dir| dir.join(name_of(named)));
                let found = moved.and_then(|moved| lock_existing(&**disk, &moved).ok().map(|held| (moved, held)));
                found.ok_or_else(|| JournalPlaceError::Missing { path: named.clone(), source })?
            }
        };
        let Some(held) = held else { return Err(JournalPlaceError::Locked { path: folder }) };
        Ok(Self { is_in_manifest: folder == *named, outside: Some((folder, held)), wanted, ..Self::default() })
    }

    /// If `owner` has not made the folder that was found, durably copies its files into the data directory `root`, and
    /// leaves the folder as it is. The next start repeats an interrupted call, because the manifest changes last.
    pub(crate) fn copy_if_foreign(&mut self, disk: &Arc<dyn Disk>, root: &Path, owner: Owner) -> io::Result<()> {
        let Some(folder) = self.outside().filter(|folder| !owner.has_made(folder)) else { return Ok(()) };
        let inside = root.join(JOURNAL_NAME);
        disk.create_dir_all(&inside)?;
        for name in disk.read_dir(&folder)?.iter().filter(|name| is_file_name(name)) {
            let file = disk.open(&folder.join(name), OpenMode::Read)?;
            replace_file(disk, &inside.join(name), &read_readable(&*file)?)?;
        }
        disk.sync_dir(root)?;
        Manifest::change(disk, root, |manifest| manifest.entries = Entries::Inside)?;
        (self.outside, self.is_in_manifest) = (None, true);
        tracing::warn!(
            path = %folder.display(),
            "the data directory was copied or moved after this journal was made: using a copy of the journal; delete \
             the folder unless the original data directory is still needed"
        );
        Ok(())
    }
}

/// Locks a journal's folder. Fails if it has no file for that, and returns `None` if another process has the lock.
fn lock_existing(disk: &dyn Disk, folder: &Path) -> io::Result<Option<DirLock>> {
    let path = folder.join(LOCK_NAME);
    disk.file_len(&path)?;
    disk.lock(&path)
}

/// Removes a folder that `owner` has made and its manifest does not name, if it has no entries. A crash during a move
/// leaves such a folder. Any other one stays, because another copy of the data directory may need it.
fn clear_leftover(disk: &dyn Disk, owner: Owner, folder: &Path) {
    let is_empty = disk.read_dir(folder).is_ok_and(|names| !names.iter().any(|name| is_file_name(name)));
    let remove = |held: Option<DirLock>| held.is_some() && disk.remove_dir_all(folder).is_ok();
    let is_removed = is_empty && owner.has_made(folder) && disk.lock(&folder.join(LOCK_NAME)).is_ok_and(remove);
    if !is_removed {
        tracing::warn!(
            path = %folder.display(),
            "this journal is not in use, and may have records that erasing a key does not reach: delete it unless \
             another copy of the data directory needs it"
        );
    }
}
