//! [`Place`]: the folder of the journal's files, in the data directory or on another disk.
//!
//! ```text
//! <data directory>/manifest                              names the folder below, while it may have entries
//! <journal_dir>/<directory id>-<fingerprint><random>/    one for each start
//!     LOCK                                               locked by the broker; a folder without it is not the journal
//!     00000000000000000000 ...                           the journal's files
//! ```
//! 1. Only one folder has files. The journal moves only while it has none.
//! 2. A folder is durable before the manifest names it, and the manifest before the first file is created.
//! 3. A start replays the folder that the manifest names, whatever the settings say. It fails without that folder. No
//!    name is used twice, so an empty mount point or the journal of another start cannot pass for it.
//! 4. The manifest stops naming a folder when no entry is needed: after a replay, and at a clean stop. The data
//!    directory is then complete by itself.
//! 5. A data directory with another [fingerprint](crate::Disk::fingerprint) may be a copy. It takes a copy of the
//!    journal, and leaves the folder to the original.

pub(crate) mod finding;
pub(crate) mod loss;
mod obsolete;

use std::io;
use std::path::{Path, PathBuf};

use super::{FILES_MAX, Journal, bytes_on, lock};
use crate::data_dir::layout::{JOURNAL_NAME, LOCK_NAME, MANIFEST_NAME};
use crate::data_dir::manifest::{Entries, Manifest};
use crate::disk::DirLock;
use crate::disk::small_file::replace_file;
use crate::testing::injected_bugs::{Bug, is_injected};

/// The folder that has the journal's files, and the one that should have them.
#[derive(Debug, Default)]
pub(crate) struct Place {
    /// `None` while the files are in the data directory.
    outside: Option<(PathBuf, DirLock)>,
    /// This start's folder on the journal's own disk; `None` if the settings name no such disk.
    wanted: Option<PathBuf>,
    /// Whether the manifest is known to name the current folder durably.
    is_in_manifest: bool,
    bytes_max: u64,
    /// Whether the log already says that the files are not where the settings want them.
    has_reported_delay: bool,
    /// Whether the latest attempt to create a file has failed.
    lacks_file: bool,
}

impl Place {
    fn outside(&self) -> Option<PathBuf> {
        self.outside.as_ref().map(|(folder, _)| folder.clone())
    }
}

impl Journal {
    /// Returns the folder of the journal's files.
    pub(crate) fn dir(&self) -> PathBuf {
        lock(&self.place).outside().unwrap_or_else(|| self.root.join(JOURNAL_NAME))
    }

    /// Returns the folder of the journal's files while that is on another disk. Does not wait for the disk.
    pub fn own_dir(&self) -> Option<PathBuf> {
        lock(&self.place).outside()
    }

    /// Returns the folder in which the settings want the journal's files.
    pub(super) fn wanted_dir(&self) -> PathBuf {
        lock(&self.place).wanted.clone().unwrap_or_else(|| self.root.join(JOURNAL_NAME))
    }

    /// Returns whether the journal's files are in the data directory.
    pub(super) fn is_inside(&self) -> bool {
        lock(&self.place).outside.is_none()
    }

    /// Returns an existing folder on the journal's file system.
    pub(super) fn file_system_dir(&self) -> PathBuf {
        lock(&self.place).outside().unwrap_or_else(|| self.root.clone())
    }

    /// Returns the size of the journal on its file system, and keeps `bytes_max` for a move to another one.
    pub(super) fn size_up_to(&self, bytes_max: u64) -> u64 {
        lock(&self.place).bytes_max = bytes_max;
        bytes_on(self.disk.total_bytes(&self.file_system_dir()), bytes_max)
    }

    /// Notes whether a file could be created. Returns whether the attempt before had the other result.
    pub(super) fn note_creation(&self, has_failed: bool) -> bool {
        std::mem::replace(&mut lock(&self.place).lacks_file, has_failed) != has_failed
    }

    /// Moves the journal to its own disk, if it has no files. Call this before a file is created,
    /// with the lock `upkeep`.
    pub(super) fn take_place(&self) -> io::Result<()> {
        let has_files = !self.state().files.numbers_in_use().is_empty();
        let mut place = lock(&self.place);
        if place.outside() == place.wanted {
            return Ok(());
        }
        let is_free = !has_files && place.outside.is_none();
        let Some(folder) = place.wanted.clone().filter(|_| is_free) else {
            if !std::mem::replace(&mut place.has_reported_delay, true) {
                tracing::warn!(
                    "the journal is not where `storage.journal_dir` says until a later start, as its folder from before \
                     the crash is still needed"
                );
            }
            return Ok(());
        };
        let bytes_max = place.bytes_max;
        drop(place);
        // Erasing a key looks only into the current folder, so no old file may come back after a power failure.
        self.remove_all_files()?;
        let parent = folder.parent().unwrap_or(&folder);
        // A missing parent means that the disk is gone. Creating it would put the journal on another one.
        self.disk.read_dir(parent)?;
        self.disk.create_dir_all(&folder)?;
        let held = self.disk.lock(&folder.join(LOCK_NAME))?.ok_or(io::ErrorKind::ResourceBusy)?;
        self.disk.sync_dir(&folder)?;
        // The operator may have created the parents a moment ago.
        for parent in folder.ancestors().skip(1) {
            match self.disk.sync_dir(parent) {
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => break,
                flushed => flushed?,
            }
        }
        tracing::info!(path = %folder.display(), "the journal uses its own folder");
        let mut place = lock(&self.place);
        (place.outside, place.is_in_manifest) = (Some((folder, held)), false);
        drop(place);
        let bytes = self.size_up_to(bytes_max);
        self.state().files.set_file_bytes(bytes / FILES_MAX as u64);
        Ok(())
    }

    /// Makes the manifest name the journal's folder, and creates the folder if it is in the data directory.
    pub(super) fn publish_place(&self) -> io::Result<()> {
        let (outside, is_in_manifest) = {
            let place = lock(&self.place);
            (place.outside(), place.is_in_manifest)
        };
        if !is_in_manifest && !is_injected(Bug::JournalBeforeManifest) {
            let entries = outside.clone().map_or(Entries::Inside, Entries::Outside);
            Manifest::change(&self.disk, &self.root, |manifest| manifest.entries = entries)?;
            lock(&self.place).is_in_manifest = true;
        }
        if outside.is_none() {
            self.disk.create_dir_all(&self.dir())?;
        }
        Ok(())
    }

    /// Writes a manifest that has vanished. `opened` is its content from the start, whose `entries` may be outdated.
    pub(crate) fn write_manifest_again(&self, opened: &Manifest) -> io::Result<()> {
        let _upkeep = lock(&self.upkeep);
        let place = lock(&self.place);
        let entries = match place.outside() {
            Some(folder) => Entries::Outside(folder),
            None if opened.entries == Entries::Nowhere && !place.is_in_manifest => Entries::Nowhere,
            None => Entries::Inside,
        };
        drop(place);
        let manifest = Manifest { entries, ..opened.clone() };
        replace_file(&self.disk, &self.root.join(MANIFEST_NAME), &manifest.encode()).map(drop)
    }

    /// Gives up the folder on another disk, unless a file in it is needed. Call this while no file can be created.
    pub(super) fn leave_place(&self) {
        let Some(folder) = lock(&self.place).outside() else { return };
        if !self.state().files.numbers_in_use().is_empty() {
            return;
        }
        // If the journal's disk has failed, the next start must still not need it.
        let emptied = self.remove_all_files();
        lock(&self.place).is_in_manifest = false;
        let noted = if emptied.is_ok() { Ok(()) } else { self.note_obsolete(&folder) };
        let leave = |()| Manifest::change(&self.disk, &self.root, |manifest| manifest.entries = Entries::Inside);
        if let Err(error) = noted.and_then(leave) {
            tracing::warn!(
                path = %folder.display(), %error,
                "cannot change the data directory's manifest, so the next start needs this folder of the journal"
            );
            return;
        }
        let held = lock(&self.place).outside.take();
        if let Err(error) = emptied.and_then(|()| self.disk.remove_dir_all(&folder))
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(path = %folder.display(), %error, "cannot remove a journal that is no longer needed");
        }
        drop(held);
    }

    /// Durably removes the journal's files from its current folder.
    fn remove_all_files(&self) -> io::Result<()> {
        let dir = self.dir();
        let names = match self.disk.read_dir(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            names => names?,
        };
        names.iter().filter(|name| is_file_name(name)).try_for_each(|name| self.disk.remove_file(&dir.join(name)))?;
        self.disk.sync_dir(&dir)
    }
}

/// Returns whether a file with this name has entries.
fn is_file_name(name: &str) -> bool {
    name.parse::<u64>().is_ok()
}

/// Returns the last part of a folder's path.
fn name_of(folder: &Path) -> String {
    folder.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
