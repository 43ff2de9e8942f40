//! Writes the data directory's own files again after another program has deleted them.
//!
//! | the locked directory | its path leads to | decision |
//! |---|---|---|
//! | is in place | itself | missing files are written again |
//! | was deleted | no manifest, on the same file system | it is created again |
//! | was deleted | a copy of it | the copy takes its place |
//! | was moved or unmounted | a copy of it | away, since the copying may still go on; at a stop, the copy takes its place |
//! | otherwise | anything | away: nothing is written |

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Instant;

use bytes::Bytes;

use super::layout::{LOCK_NAME, MANIFEST_NAME, TOPICS_NAME};
use super::manifest::Manifest;
use super::{DataDir, HISTORY_NAME};
use crate::disk::{DirLock, Whereabouts, small_file};
use crate::vanished::advice::{KEEP_RUNNING, PUT_BACK};

/// Whether the broker can still wait for a data directory that was moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The broker goes on running.
    Running,
    /// The broker stops, and its next start uses whatever the path leads to.
    Stopping,
}

/// What other programs have taken from a data directory since it was opened.
#[derive(Clone, Debug, Default)]
pub struct Vanished {
    /// Number of findings. A replica counts once, however many files it has lost.
    pub count: u64,
    /// Path and time of the latest finding.
    pub latest: Option<(PathBuf, Instant)>,
}

/// What a data directory keeps in memory for the case that its files vanish.
#[derive(Default)]
pub(super) struct Remembered {
    /// Content of the small files, by name. Never locked while waiting for the disk.
    files: Mutex<BTreeMap<String, Bytes>>,
    /// The lock that has replaced a deleted one. Writers of small files share this, and restoring excludes them.
    turn: RwLock<Option<DirLock>>,
    /// Never locked while waiting for the disk.
    vanished: Mutex<Vanished>,
}

impl Remembered {
    pub(super) fn keep(&self, name: &str, file: &Bytes) {
        // The history is large, and is soon written again anyway.
        if name != HISTORY_NAME {
            lock(&self.files).insert(name.to_owned(), file.clone());
        }
    }
}

impl DataDir {
    /// Returns what other programs have taken from the directory.
    pub fn vanished(&self) -> Vanished {
        lock(&self.remembered.vanished).clone()
    }

    /// Logs and counts that `path` was found missing or replaced.
    pub fn note_vanished(&self, path: &Path, now: Instant) {
        tracing::error!(
            path = %path.display(),
            "another program has deleted, moved or replaced files of this broker: find and stop it"
        );
        let mut vanished = lock(&self.remembered.vanished);
        vanished.count += 1;
        vanished.latest = Some((path.to_owned(), now));
    }

    /// Makes sure that the next start finds this data directory, with its own files and a whole journal. Replicas and
    /// hard states are left to their owners. Returns whether something had vanished. Blocks on disk I/O.
    ///
    /// Fails if the directory is away or cannot be written again. The text says what to do. No replica may run then.
    pub fn restore(&self, occasion: Occasion, now: Instant) -> Result<bool, String> {
        let mut vanished = None;
        if self.first_missing().is_some() {
            let mut turn = self.remembered.turn.write().unwrap_or_else(PoisonError::into_inner);
            // Another thread may have done the work meanwhile.
            vanished = self.first_missing();
            if vanished.is_some() {
                let written = self.write_again(occasion, &mut turn);
                self.note_away(written.is_err() && self.whereabouts() == Whereabouts::Moved);
                written.map_err(|error| self.advice(&error))?;
                self.renew_anchor();
            }
        } else {
            self.note_away(false);
        }
        let Some(path) = vanished.or(self.journal.renew_if_nameless()) else { return Ok(false) };
        self.note_vanished(&path, now);
        Ok(true)
    }

    pub(super) fn write_and_remember(&self, name: &str, file: &Bytes) -> io::Result<()> {
        let _turn = self.remembered.turn.read().unwrap_or_else(PoisonError::into_inner);
        small_file::replace_file(&self.disk, &self.path.join(name), file)?;
        self.remembered.keep(name, file);
        Ok(())
    }

    /// A disk that gives no answer is the matter of the broker's probe, and proves nothing here.
    fn whereabouts(&self) -> Whereabouts {
        self.disk.whereabouts(&self.path.join(LOCK_NAME)).unwrap_or(Whereabouts::InPlace)
    }

    fn first_missing(&self) -> Option<PathBuf> {
        let is_missing = |path: &PathBuf| matches!(self.disk.exists(path), Ok(false));
        let is_another_directory = match self.whereabouts() {
            Whereabouts::InPlace => false,
            // No record depends on the lock file alone.
            Whereabouts::Deleted => !is_missing(&self.path.join(LOCK_NAME)),
            Whereabouts::Moved | Whereabouts::DeletedAndUnmounted => true,
        };
        if is_another_directory {
            return Some(self.path.clone());
        }
        let small: Vec<PathBuf> = lock(&self.remembered.files).keys().map(|name| self.path.join(name)).collect();
        [MANIFEST_NAME, TOPICS_NAME].map(|name| self.path.join(name)).into_iter().chain(small).find(is_missing)
    }

    fn write_again(&self, occasion: Occasion, new_lock: &mut Option<DirLock>) -> io::Result<()> {
        let whereabouts = self.whereabouts();
        if whereabouts != Whereabouts::InPlace {
            match (whereabouts, self.is_copy()?) {
                (Whereabouts::Deleted, _) => self.create_root()?,
                (Whereabouts::DeletedAndUnmounted, true) => {}
                (Whereabouts::Moved, true) if occasion == Occasion::Stopping => {}
                _ => return Err(io::Error::other("its volume is not mounted")),
            }
            let locked = self.disk.lock(&self.path.join(LOCK_NAME))?;
            *new_lock = Some(locked.ok_or_else(|| io::Error::other("another broker uses that path"))?);
        }
        self.disk.create_dir_all(&self.topics_dir())?;
        let files = lock(&self.remembered.files).clone();
        for (name, file) in files {
            small_file::replace_file(&self.disk, &self.path.join(name), &file)?;
        }
        self.journal.write_manifest_again(&Manifest { is_migrated: self.is_migrated(), ..self.manifest.clone() })
    }

    /// Returns whether the path leads to a manifest of this data directory. Fails if it leads to another one.
    fn is_copy(&self) -> io::Result<bool> {
        let file = match small_file::read_file(&self.disk, &self.path.join(MANIFEST_NAME)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            file => file?,
        };
        match Manifest::decode(&file) {
            Ok(manifest) if manifest.id == self.id() => Ok(true),
            _ => Err(io::Error::other("another data directory is in its place")),
        }
    }

    fn create_root(&self) -> io::Result<()> {
        let root = std::path::absolute(&self.path)?;
        self.disk.create_dir_all(&root)?;
        // The journal or a person may have created the folder already, without making its name durable.
        Self::sync_parents(&*self.disk, &root).map_err(io::Error::other)
    }

    fn advice(&self, error: &io::Error) -> String {
        let path = self.path.display();
        if self.whereabouts() == Whereabouts::Moved {
            return format!(
                "the data directory {path} was moved or unmounted, and has taken the records with it: {PUT_BACK}"
            );
        }
        format!(
            "files of the data directory {path} were deleted, and cannot be written again ({error}): {KEEP_RUNNING}"
        )
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
