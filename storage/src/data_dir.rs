//! A broker's data directory: its identity, its lock and the layout of its files.
//!
//! ```text
//! LOCK                                     locked by the process that uses the directory
//! admin.sock                               the broker's Unix socket, while it runs
//! tls/                                     certificates, if `flowstone dev --secure` has created them
//! manifest                                 format version, directory id, cluster id once known, number of hard-state
//!                                          files, and the journal's folder while that is on another disk
//! founding                                 cluster identity, encoded by the broker: the cluster's bootstrap record,
//!                                          and the id of this broker's replica of the metadata log
//! history                                  figures of the last day for charts, encoded by the broker
//! last-run                                 the time at which the broker last ran, encoded by the broker
//! progress                                 count of acknowledgements and votes, which the anchor has too
//! soft-state                               generations of all data directories and commit indexes, encoded by the
//!                                          broker
//! set-aside/                               folders of replicas that are no longer used, but were not deleted
//! hard-state-00000 ...                     the hard-state files
//! journal/                                 the newest bytes of many logs, until their segments are flushed
//! old-journals                             folders of the journal on other disks that are still to be removed
//! topics/<topic id>/<partition>/           a replica
//! topics/<topic id>/<partition>.incoming/  a replica that is being copied from other brokers
//! ```

mod anchor;
pub(crate) mod layout;
pub(crate) mod manifest;
mod migration;
mod restoring;
mod volumes;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use flowstone_protocol::{ClusterId, DirectoryId, PartitionId, ReplicaId, TopicId, TopicPartition};

use self::anchor::Anchoring;
pub use self::anchor::{ABSENCE_MAX, Anchors, Standing};
pub use self::layout::{JOURNAL_LOST_NOTE, LOCK_NAME, RELAXED_NAME};
use self::layout::{MANIFEST_NAME, TOPICS_NAME};
pub use self::manifest::DATA_DIR_FORMAT_VERSION;
use self::manifest::{Entries, HARD_STATE_FILES_MAX, Manifest};
pub use self::migration::Glance;
use self::restoring::Remembered;
pub use self::restoring::{Occasion, Vanished};
pub use self::volumes::Volumes;
use crate::checkpoint::ReplicaIdentity;
use crate::disk::{DirLock, Disk, is_disk_full};
use crate::error::{OpenError, StorageError};
use crate::hard_state::{HardState, HardStateFile};
use crate::journal::place::finding::Owner;
pub use crate::journal::place::finding::{JournalLocation, JournalPlaceError};
use crate::journal::place::{Place, loss};
use crate::journal::{Journal, JournalConfig};
use crate::repair::incoming::{INCOMING_SUFFIX, incoming_dir};
use crate::testing::injected_bugs::{Bug, is_injected};

use crate::disk::small_file::{self, FrameError};

const BOOTSTRAP_NAME: &str = "founding";
const BOOTSTRAP_MAGIC: [u8; 8] = *b"FLOWFOUN";
const BOOTSTRAP_FORMAT_VERSION: u32 = 1;
const SOFT_STATE_NAME: &str = "soft-state";
const SOFT_STATE_MAGIC: [u8; 8] = *b"FLOWSOFT";
const SOFT_STATE_FORMAT_VERSION: u32 = 1;
const LAST_RUN_NAME: &str = "last-run";
const LAST_RUN_MAGIC: [u8; 8] = *b"FLOWLAST";
const LAST_RUN_FORMAT_VERSION: u32 = 1;
const HISTORY_NAME: &str = "history";
const HISTORY_MAGIC: [u8; 8] = *b"FLOWHIST";
const HISTORY_FORMAT_VERSION: u32 = 1;
/// Name of the folder for replicas whose records may be the only copy. The broker never reads them again.
pub const SET_ASIDE_NAME: &str = "set-aside";
/// End of the name of a folder in [`SET_ASIDE_NAME`] whose replica had committed entries that its leader lacks.
pub const DIVERGED_SUFFIX: &str = ".diverged";
/// End of the name of a folder in [`SET_ASIDE_NAME`] whose replica had other records than a majority of its group.
pub const OUTVOTED_SUFFIX: &str = ".outvoted";
/// End of the name of a folder in [`SET_ASIDE_NAME`] with the damaged files of a replica that was rebuilt.
pub const DAMAGED_SUFFIX: &str = ".damaged";
/// Name of the file in the data directory that shows whether the broker is running or has stopped cleanly.
pub const RUNNING_NAME: &str = "running";
/// Name of the Unix socket on which the broker serves administrators.
pub const LOCAL_SOCKET_NAME: &str = "admin.sock";
/// Name of a directory in which `flowstone dev --secure` keeps certificates.
const TLS_NAME: &str = "tls";
/// Feature level (a version number for stored formats) that is written to the file `manifest` of a new data directory.
/// The levels for the cluster as a whole are defined in [`flowstone_basics::levels`].
pub const FEATURE_LEVEL: u32 = 1;

/// A data directory that this process has locked.
pub struct DataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// Its fields `entries` and `is_migrated` are those of the start. Both can change in the file.
    manifest: Manifest,
    is_migrated: AtomicBool,
    journal: Arc<Journal>,
    remembered: Remembered,
    /// Whether this process has created the directory.
    is_new: bool,
    anchoring: Anchoring,
    _lock: DirLock,
}

impl std::fmt::Debug for DataDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DataDir").field("path", &self.path).field("manifest", &self.manifest).finish_non_exhaustive()
    }
}

impl DataDir {
    /// Opens a data directory, or creates it if it does not exist. A new directory gets the random id `new_id`.
    /// `hard_state_files` sets its number of files for Raft hard state; this number never changes. After a crash, the
    /// journal is replayed.
    ///
    /// Fails if another process uses the directory, if the directory cannot be written, or if a newer release created
    /// it.
    pub fn open_or_create(
        disk: Arc<dyn Disk>,
        path: &Path,
        new_id: DirectoryId,
        hard_state_files: u32,
    ) -> Result<Self, DataDirError> {
        Self::open_with_journal(disk, path, new_id, hard_state_files, &JournalLocation::default())
    }

    /// Does what [`Self::open_or_create`] does, and puts new files of the journal where `location` says. Both fail if
    /// a journal that may have entries cannot be found.
    pub fn open_with_journal(
        disk: Arc<dyn Disk>,
        path: &Path,
        new_id: DirectoryId,
        hard_state_files: u32,
        location: &JournalLocation,
    ) -> Result<Self, DataDirError> {
        Self::open(disk, path, new_id, hard_state_files, location, false)
    }

    /// Does what [`Self::open_with_journal`] does. If the directory may be below the feature level at which brokers
    /// serve, first marks it as [migrated](Self::is_migrated).
    pub fn open_to_serve(
        disk: Arc<dyn Disk>,
        path: &Path,
        new_id: DirectoryId,
        hard_state_files: u32,
        location: &JournalLocation,
    ) -> Result<Self, DataDirError> {
        Self::open(disk, path, new_id, hard_state_files, location, true)
    }

    fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        new_id: DirectoryId,
        hard_state_files: u32,
        location: &JournalLocation,
        migrates: bool,
    ) -> Result<Self, DataDirError> {
        disk.create_dir_all(path).map_err(DataDirError::io(path))?;
        let lock_path = path.join(LOCK_NAME);
        let lock = disk.lock(&lock_path).map_err(DataDirError::io(path))?;
        let Some(lock) = lock else { return Err(DataDirError::Locked { path: path.to_owned() }) };
        let manifest_path = path.join(MANIFEST_NAME);
        let mut is_new = false;
        let mut manifest = match small_file::read_file(&disk, &manifest_path) {
            Ok(file) => {
                // An earlier process may have been killed after it renamed the manifest and before it flushed the
                // directory.
                disk.sync_dir(path).map_err(DataDirError::io(path))?;
                Manifest::decode(&file).map_err(|error| match error {
                    FrameError::Newer { found } => {
                        DataDirError::Newer { path: path.to_owned(), found, known: DATA_DIR_FORMAT_VERSION }
                    }
                    FrameError::Invalid(detail) => DataDirError::Damaged { path: manifest_path.clone(), detail },
                })?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let manifest = Manifest {
                    id: new_id,
                    cluster: None,
                    hard_state_files: hard_state_files.clamp(1, HARD_STATE_FILES_MAX),
                    feature_level: FEATURE_LEVEL,
                    entries: Entries::Nowhere,
                    is_migrated: false,
                };
                Self::create(&disk, path, &manifest)?;
                is_new = true;
                manifest
            }
            Err(error) => return Err(DataDirError::io(&manifest_path)(error)),
        };
        if migrates && manifest.cluster.is_some() && !has_served(&*disk, path).map_err(DataDirError::io(path))? {
            Manifest::change(&disk, path, |manifest| manifest.is_migrated = true).map_err(DataDirError::io(path))?;
            manifest.is_migrated = true;
        }
        // Only now it is certain that the files are Flowstone's.
        if let Err(error) = disk.protect(path) {
            tracing::warn!(
                path = %path.display(), %error,
                "cannot restrict access to the data directory, so other users of this machine may read it: run `chmod \
                 -R go-rwx` on it"
            );
        }
        let journal = match open_journal(&disk, path, &manifest, location) {
            Err(DataDirError::Journal(JournalPlaceError::Missing { path: lost, .. })) if location.abandons(&lost) => {
                abandon_journal(&disk, path, &lost)?;
                manifest.entries = Entries::Inside;
                open_journal(&disk, path, &manifest, location)?
            }
            opened => opened?,
        };
        Ok(Self {
            disk,
            path: path.to_owned(),
            is_migrated: AtomicBool::new(manifest.is_migrated),
            manifest,
            journal: Arc::new(journal),
            remembered: Remembered::default(),
            is_new,
            anchoring: Anchoring::default(),
            _lock: lock,
        })
    }

    /// Creates the files of a data directory. The manifest is written last, so an interrupted creation starts over the
    /// next time the directory is opened.
    fn create(disk: &Arc<dyn Disk>, path: &Path, manifest: &Manifest) -> Result<(), DataDirError> {
        let names = disk.read_dir(path).map_err(DataDirError::io(path))?;
        let is_ours = |name: &str| {
            name == LOCK_NAME
                || name == TOPICS_NAME
                || name == RUNNING_NAME
                || name == LOCAL_SOCKET_NAME
                || name == TLS_NAME
                || name.starts_with("hard-state-")
                || name.ends_with(small_file::TEMPORARY_SUFFIX)
                || name == "lost+found"
                // The Finder of macOS leaves this file in folders that it has shown.
                || name == ".DS_Store"
        };
        if let Some(other) = names.iter().find(|name| !is_ours(name)) {
            return Err(DataDirError::NotEmpty { path: path.to_owned(), found: other.clone() });
        }
        let topics = path.join(TOPICS_NAME);
        if disk.exists(&topics).map_err(DataDirError::io(path))?
            && !disk.read_dir(&topics).map_err(DataDirError::io(&topics))?.is_empty()
        {
            return Err(DataDirError::Damaged { path: path.join(MANIFEST_NAME), detail: "it is missing" });
        }
        disk.create_dir_all(&topics).map_err(DataDirError::io(&topics))?;
        for file_number in 0..manifest.hard_state_files {
            HardStateFile::create(disk, path, file_number).map_err(DataDirError::storage(path))?;
        }
        Self::sync_parents(&**disk, path)?;
        let manifest_path = path.join(MANIFEST_NAME);
        small_file::replace_file(disk, &manifest_path, &manifest.encode()).map(|_| ()).map_err(DataDirError::io(path))
    }

    /// Flushes all parent directories of `path`, so that a directory with a manifest cannot be lost.
    fn sync_parents(disk: &dyn Disk, path: &Path) -> Result<(), DataDirError> {
        for parent in path.ancestors().skip(1).filter(|parent| !parent.as_os_str().is_empty()) {
            match disk.sync_dir(parent) {
                // The directory is not readable for this user, so this process did not create it.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
                Err(error) if takes_no_flush(&error) => {}
                flushed => flushed.map_err(DataDirError::io(parent))?,
            }
        }
        Ok(())
    }

    /// Returns the journal of the data directory.
    pub fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    /// Lets logs use the journal. Before its first file, the journal changes the manifest. So call this only after [`Self::set_cluster`].
    pub fn enable_journal(&self, config: JournalConfig) {
        self.journal.enable(config);
    }

    /// Returns the id of the data directory, which was chosen at random when the directory was created.
    pub fn id(&self) -> DirectoryId {
        self.manifest.id
    }

    /// Returns the id of the cluster whose data is in this directory; `None` if it is not known yet.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.manifest.cluster
    }

    /// Stores the id of the cluster whose data is in this directory. The id is durable on return. Fails if the
    /// directory already has data of a different cluster.
    pub fn set_cluster(&mut self, cluster: ClusterId) -> Result<(), DataDirError> {
        match self.manifest.cluster {
            Some(known) if known == cluster => Ok(()),
            Some(known) => Err(DataDirError::OtherCluster { path: self.path.clone(), known, asked: cluster }),
            None => {
                Manifest::change(&self.disk, &self.path, |manifest| manifest.cluster = Some(cluster))
                    .map_err(DataDirError::io(&self.path.join(MANIFEST_NAME)))?;
                self.manifest.cluster = Some(cluster);
                Ok(())
            }
        }
    }

    /// Returns the broker's encoded cluster identity, or `None` if none is stored yet. The identity includes the
    /// cluster's bootstrap record and the id of this broker's replica of the metadata log.
    pub fn cluster_identity(&self) -> Result<Option<Bytes>, DataDirError> {
        self.read_body(BOOTSTRAP_NAME, BOOTSTRAP_MAGIC, BOOTSTRAP_FORMAT_VERSION)
    }

    /// Returns the broker's encoded soft state, or `None` if none is stored yet.
    pub fn soft_state(&self) -> Result<Option<Bytes>, DataDirError> {
        self.read_body(SOFT_STATE_NAME, SOFT_STATE_MAGIC, SOFT_STATE_FORMAT_VERSION)
    }

    /// Returns the broker's encoded history for charts, or `None` if none is stored yet.
    pub fn history(&self) -> Result<Option<Bytes>, DataDirError> {
        self.read_body(HISTORY_NAME, HISTORY_MAGIC, HISTORY_FORMAT_VERSION)
    }

    /// Returns the encoded time of the broker's last run, or `None` if none is stored yet.
    pub fn last_run(&self) -> Result<Option<Bytes>, DataDirError> {
        self.read_body(LAST_RUN_NAME, LAST_RUN_MAGIC, LAST_RUN_FORMAT_VERSION)
    }

    fn read_body(&self, name: &str, magic: [u8; 8], known: u32) -> Result<Option<Bytes>, DataDirError> {
        let path = self.path.join(name);
        let file = match small_file::read_file(&self.disk, &path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(DataDirError::io(&path)(error)),
        };
        self.remembered.keep(name, &file);
        match small_file::unframe(magic, known, &file) {
            Ok(body) => Ok(Some(Bytes::copy_from_slice(body))),
            Err(FrameError::Newer { found }) => Err(DataDirError::Newer { path: self.path.clone(), found, known }),
            Err(FrameError::Invalid(detail)) => Err(DataDirError::Damaged { path, detail }),
        }
    }

    /// Durably stores `body`, the broker's encoded cluster identity. The identity includes the cluster's bootstrap
    /// record and the id of this broker's replica of the metadata log.
    pub fn set_cluster_identity(&self, body: &[u8]) -> Result<(), DataDirError> {
        self.write_body(BOOTSTRAP_NAME, BOOTSTRAP_MAGIC, BOOTSTRAP_FORMAT_VERSION, body)
    }

    /// Durably stores `body`, the broker's encoded soft state.
    pub fn set_soft_state(&self, body: &[u8]) -> Result<(), DataDirError> {
        self.write_body(SOFT_STATE_NAME, SOFT_STATE_MAGIC, SOFT_STATE_FORMAT_VERSION, body)
    }

    /// Durably stores `body`, the broker's encoded history for charts.
    pub fn set_history(&self, body: &[u8]) -> Result<(), DataDirError> {
        self.write_body(HISTORY_NAME, HISTORY_MAGIC, HISTORY_FORMAT_VERSION, body)
    }

    /// Durably stores `body`, the encoded time of the broker's last run.
    pub fn set_last_run(&self, body: &[u8]) -> Result<(), DataDirError> {
        self.write_body(LAST_RUN_NAME, LAST_RUN_MAGIC, LAST_RUN_FORMAT_VERSION, body)
    }

    fn write_body(&self, name: &str, magic: [u8; 8], version: u32, body: &[u8]) -> Result<(), DataDirError> {
        let path = self.path.join(name);
        let file = small_file::frame(magic, version, body);
        self.write_and_remember(name, &file).map_err(DataDirError::io(&path))
    }

    /// Durably moves the folder of a diverged replica into [`SET_ASIDE_NAME`], and returns its new path. May be
    /// repeated after an error.
    pub fn set_diverged_aside(&self, tp: TopicPartition, replica: ReplicaId) -> io::Result<PathBuf> {
        let name = format!("{}-{}-{:016x}{DIVERGED_SUFFIX}", tp.topic, tp.partition, replica.get());
        self.set_aside(tp, self.path.join(SET_ASIDE_NAME).join(name))
    }

    /// Like [`Self::set_diverged_aside`], for a replica whose records differ from those of a majority.
    pub fn set_outvoted_aside(&self, tp: TopicPartition, replica: ReplicaId) -> io::Result<PathBuf> {
        if is_injected(Bug::DeleteOutvotedFiles) {
            self.disk.remove_dir_all(&self.replica_dir(tp))?;
        }
        let name = format!("{}-{}-{:016x}{OUTVOTED_SUFFIX}", tp.topic, tp.partition, replica.get());
        self.set_aside(tp, self.path.join(SET_ASIDE_NAME).join(name))
    }

    /// Like [`Self::set_diverged_aside`], for a replica that has lost files. Its new path is [`Self::damaged_dir`].
    pub fn set_damaged_aside(&self, tp: TopicPartition, replica: ReplicaId) -> io::Result<PathBuf> {
        self.set_aside(tp, self.damaged_dir(tp, replica))
    }

    fn set_aside(&self, tp: TopicPartition, to: PathBuf) -> io::Result<PathBuf> {
        let (from, aside) = (self.replica_dir(tp), self.path.join(SET_ASIDE_NAME));
        self.journal.settle(tp).map_err(io::Error::other)?;
        self.disk.create_dir_all(&aside)?;
        self.disk.sync_dir(&self.path)?;
        if self.disk.exists(&from)? {
            self.disk.rename(&from, &to)?;
        }
        self.disk.sync_dir(&aside)?;
        self.disk.sync_dir(from.parent().unwrap_or(&self.path))?;
        Ok(to)
    }

    /// Returns the folder that gets the damaged files of `replica` when its log is rebuilt.
    pub fn damaged_dir(&self, tp: TopicPartition, replica: ReplicaId) -> PathBuf {
        let name = format!("{}-{}-{:016x}{DAMAGED_SUFFIX}", tp.topic, tp.partition, replica.get());
        self.path.join(SET_ASIDE_NAME).join(name)
    }

    /// Returns the number of files in which this data directory stores its replicas' Raft hard states (term, vote and
    /// flushed index). The number never changes.
    pub fn hard_state_files(&self) -> u32 {
        self.manifest.hard_state_files
    }

    /// Returns which hard-state file stores the term and vote for this partition. The mapping never changes.
    pub fn hard_state_file_of(&self, topic_partition: TopicPartition) -> u32 {
        Self::place_among(topic_partition, self.manifest.hard_state_files)
    }

    /// Spreads partitions evenly over `places`, as over the hard-state files. Returns the place of this one.
    pub fn place_among(topic_partition: TopicPartition, places: u32) -> u32 {
        if places == 1 {
            return 0;
        }
        // Use CRC-32: unlike the hashers of the standard library it never changes.
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&topic_partition.topic.to_bytes());
        hasher.update(&topic_partition.partition.get().to_le_bytes());
        hasher.finalize() % places
    }

    /// Returns the path of the data directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the disk through which the data directory is accessed.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// Returns the directory of the hard-state files.
    pub fn hard_state_dir(&self) -> PathBuf {
        self.path.clone()
    }

    /// Returns the directory that contains all replicas.
    pub fn topics_dir(&self) -> PathBuf {
        self.path.join(TOPICS_NAME)
    }

    /// Returns the directory of a partition's replica.
    pub fn replica_dir(&self, topic_partition: TopicPartition) -> PathBuf {
        layout::replica_dir(&self.path, topic_partition)
    }

    /// Returns the partitions that have a replica directory on disk, sorted. Includes replicas that are partly created
    /// or are still being copied from another broker.
    pub fn replicas(&self) -> Result<Vec<TopicPartition>, DataDirError> {
        replicas_in(&*self.disk, &self.path)
    }

    /// Replaces the damaged hard-state file `file_number` with a new file, which new replicas can use. The votes in the
    /// old file are unknown, so every replica that used the old file is marked [`HardState::LOST`]. These replicas are
    /// found through their directories and through the readable parts of the old file. Returns the ids of these
    /// replicas.
    ///
    /// The new file is durable on return. A crash leaves either the damaged file or the new one.
    pub fn renew_hard_states(&self, file_number: u32) -> Result<Vec<ReplicaId>, DataDirError> {
        // Include replicas without a directory. Otherwise such a replica would count as new, and could vote a second
        // time in one term.
        let mut lost =
            HardStateFile::mentioned(&self.disk, &self.path, file_number).map_err(DataDirError::storage(&self.path))?;
        for topic_partition in self.replicas()?.into_iter().filter(|&it| self.hard_state_file_of(it) == file_number) {
            let dir = self.replica_dir(topic_partition);
            // An install may be about to replace the replica, so look into both directories.
            for dir in [&incoming_dir(&dir), &dir] {
                match ReplicaIdentity::read(&self.disk, dir) {
                    Ok(identity) => lost.push(identity.replica),
                    Err(OpenError::Io { path, source, .. }) if source.kind() != io::ErrorKind::NotFound => {
                        return Err(DataDirError::io(&path)(source));
                    }
                    // A directory without a readable identity is never opened.
                    Err(_) => {}
                }
            }
        }
        lost.sort_unstable();
        lost.dedup();
        let states = lost.iter().map(|&replica| (replica, HardState::LOST)).collect();
        HardStateFile::replace(&self.disk, &self.path, file_number, &states)
            .map_err(DataDirError::storage(&self.path))?;
        Ok(lost)
    }

    /// Durably deletes a partition's replica directory and any snapshot being received for it. Succeeds if neither
    /// exists.
    pub fn remove_replica(&self, topic_partition: TopicPartition) -> Result<(), DataDirError> {
        self.remove_replica_files(topic_partition)?;
        self.journal.forget(topic_partition);
        Ok(())
    }

    fn remove_replica_files(&self, topic_partition: TopicPartition) -> Result<(), DataDirError> {
        let dir = self.replica_dir(topic_partition);
        let mut removed_any = false;
        // Remove the install first: a complete one would replace the removed replica.
        for dir in [&incoming_dir(&dir), &dir] {
            match self.disk.remove_dir_all(dir) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => {
                    removed.map_err(DataDirError::io(dir))?;
                    removed_any = true;
                }
            }
        }
        if !removed_any {
            return Ok(());
        }
        let Some(topic) = dir.parent() else { return Ok(()) };
        // Another partition of the topic may be created or removed at the same time. So remove the topic's directory
        // only if it is empty, and accept that it is gone.
        let changed = match self.disk.remove_dir(topic) {
            Ok(()) => self.path.join(TOPICS_NAME),
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => topic.to_owned(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.path.join(TOPICS_NAME),
            Err(error) => return Err(DataDirError::io(topic)(error)),
        };
        match self.disk.sync_dir(&changed) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let topics = self.topics_dir();
                self.disk.sync_dir(&topics).map_err(DataDirError::io(&topics))
            }
            flushed => flushed.map_err(DataDirError::io(&changed)),
        }
    }
}

/// Returns whether a broker is known to have run in `root` at a feature level at which brokers serve.
// STORED(0.4.0): Below feature level 6, no release has written the file `last-run`.
fn has_served(disk: &dyn Disk, root: &Path) -> io::Result<bool> {
    disk.exists(&root.join(LAST_RUN_NAME))
}

/// Returns whether a flush failed because its file system has none, as may hold for the read-only root of macOS. That
/// is harmless above a data directory. On the directory's own file system, the flush of the manifest fails too.
fn takes_no_flush(error: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(error), Some(Errno::ROFS | Errno::INVAL | Errno::NOTSUP | Errno::NOTTY))
}

fn replicas_in(disk: &dyn Disk, root: &Path) -> Result<Vec<TopicPartition>, DataDirError> {
    let topics = root.join(TOPICS_NAME);
    let mut found = Vec::new();
    for topic_name in disk.read_dir(&topics).map_err(DataDirError::io(&topics))? {
        let Ok(topic) = topic_name.parse::<TopicId>() else { continue };
        let partitions = topics.join(&topic_name);
        for name in disk.read_dir(&partitions).map_err(DataDirError::io(&partitions))? {
            if let Ok(partition) = name.strip_suffix(INCOMING_SUFFIX).unwrap_or(&name).parse::<i32>() {
                found.push(TopicPartition { topic, partition: PartitionId::new(partition) });
            }
        }
    }
    found.sort_unstable();
    found.dedup();
    Ok(found)
}

/// Finds and replays the journal of the data directory `root`.
fn open_journal(
    disk: &Arc<dyn Disk>,
    root: &Path,
    manifest: &Manifest,
    location: &JournalLocation,
) -> Result<Journal, DataDirError> {
    let owner = Owner { id: manifest.id, fingerprint: disk.fingerprint(root).map_err(DataDirError::io(root))? };
    let mut place = Place::find(disk, manifest, owner, location)?;
    let failed = |source: io::Error| match &manifest.entries {
        Entries::Outside(path) => DataDirError::Journal(JournalPlaceError::Missing { path: path.clone(), source }),
        _ => DataDirError::io(root)(source),
    };
    place.copy_if_foreign(disk, root, owner).map_err(|error| match is_disk_full(&error) {
        true => DataDirError::io(root)(error),
        false => failed(error),
    })?;
    let journal = Journal::open(Arc::clone(disk), root, place).map_err(|error| match &manifest.entries {
        Entries::Outside(_) => failed(io::Error::other(error)),
        _ => DataDirError::storage(root)(error),
    })?;
    if let Err(error) = journal.remove_obsolete() {
        tracing::warn!(%error, "cannot remove an old journal, so erasures stay pending: repair or unmount its disk");
    }
    location.check(&**disk, owner, &journal.dir())?;
    Ok(journal)
}

/// Lets the data directory `root` go on without its journal in the folder `lost`. An interrupted call is repeated by
/// the next start, because the manifest changes last.
fn abandon_journal(disk: &Arc<dyn Disk>, root: &Path, lost: &Path) -> Result<(), DataDirError> {
    let mut replicas = 0;
    for tp in replicas_in(&**disk, root)? {
        let dir = layout::replica_dir(root, tp);
        replicas += usize::from(loss::mark_replica(disk, &dir).map_err(DataDirError::io(&dir))?);
    }
    Manifest::change(disk, root, |manifest| manifest.entries = Entries::Inside).map_err(DataDirError::io(root))?;
    tracing::error!(
        path = %lost.display(), replicas,
        "abandoned a journal, as `storage.abandon_journal` says: the replicas that have used it may lack acknowledged \
         records; see `flowstone cluster health`, and remove that setting"
    );
    Ok(())
}

/// Why a data directory cannot be used. The message of each error says what to do.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DataDirError {
    /// Another process uses the data directory.
    #[error(
        "the data directory {} is in use by another broker: stop that broker, or choose another directory",
        path.display()
    )]
    Locked {
        /// Path of the directory.
        path: PathBuf,
    },
    /// The directory was moved or unmounted under the broker that last used it, and is not back.
    #[error(
        "the data directory {} was moved or unmounted while its broker ran: put it back; if it is gone for good, \
         delete {} to start with an empty one",
        path.display(),
        note.display()
    )]
    Away {
        /// Path of the directory.
        path: PathBuf,
        /// Path of the file that says so.
        note: PathBuf,
    },
    /// The user that runs this program may not write to the data directory.
    #[error(
        "the data directory {} cannot be written ({source}): give this user write permission, or choose another \
         directory",
        path.display()
    )]
    NotWritable {
        /// Path of the directory, or of a file in it.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// A newer release created the data directory.
    #[error(
        "the data directory {} has format version {found}, this program knows up to {known}: start a newer Flowstone, or choose another directory",
        path.display()
    )]
    Newer {
        /// Path of the directory.
        path: PathBuf,
        /// Format version that was found in the data directory.
        found: u32,
        /// Newest format version that this release knows.
        known: u32,
    },
    /// The directory has files that are not Flowstone's.
    #[error("the directory {} is not empty (it has {found}) and is not a data directory: choose another one", path.display())]
    NotEmpty {
        /// Path of the directory.
        path: PathBuf,
        /// Name of a file in the directory that does not belong to Flowstone.
        found: String,
    },
    /// The data directory's `manifest` file is missing or damaged.
    #[error("{} is damaged ({detail}): restore it from a copy of this data directory", path.display())]
    Damaged {
        /// Path of the damaged file.
        path: PathBuf,
        /// Description of the problem.
        detail: &'static str,
    },
    /// The directory has data of another cluster.
    #[error(
        "the data directory {} belongs to cluster {known}, not {asked}: choose another directory, or correct the seeds",
        path.display()
    )]
    OtherCluster {
        /// Path of the directory.
        path: PathBuf,
        /// Id of the cluster whose data is in the directory.
        known: ClusterId,
        /// Id of the cluster that the broker should join.
        asked: ClusterId,
    },
    /// The journal is on another disk, and cannot be used.
    #[error(transparent)]
    Journal(#[from] JournalPlaceError),
    /// A file operation failed.
    #[error("the data directory {} cannot be used: {source}", path.display())]
    Io {
        /// Path of the file or directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
}

impl DataDirError {
    fn io<'a>(path: &'a Path) -> impl FnOnce(io::Error) -> Self + 'a {
        move |source| {
            let path = path.to_owned();
            match source.kind() {
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    Self::NotWritable { path, source }
                }
                _ => Self::Io { path, source },
            }
        }
    }

    fn storage<'a>(path: &'a Path) -> impl FnOnce(StorageError) -> Self + 'a {
        move |error| match error {
            StorageError::Io { path, source, .. } => Self::io(&path)(source),
            other => Self::Io { path: path.to_owned(), source: io::Error::other(other) },
        }
    }
}
