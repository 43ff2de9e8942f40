//! The anchor: a file in the machine's memory that shows whether a data directory is in its latest state.
//!
//! A replica makes a *promise* when it acknowledges entries or votes. Before promises leave the process, their count
//! is written to the file `progress` in the directory, and then to the anchor. Neither is flushed. Both survive
//! `kill -9`, but only the first goes back with a snapshot of the disk.
//!
//! ```text
//! progress:  | token: u64 | count: u64 |
//! anchor:    | token: u64 | count: u64 | has peers: u8 | stamp | boot id | "\n" | path of the directory |
//! stamp:     | second of the boot clock: u64 | dead brokers: 4 x i32, filled with -1 |
//! ```
//!
//! The token is random, and changes whenever the directory gets an anchor without having been proven. So a count that
//! was reached on another machine proves nothing here.
//!
//! A copy of the directory may run on another machine while the broker is absent. The other brokers then know its later
//! state, except those that were dead. A copy goes on without these only after [`ABSENCE_MAX`]. So the stamp says when
//! the broker was last in touch with its cluster, and who was dead. If anybody was, the proof lapses after that time.

use std::ffi::OsStr;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use flowstone_protocol::{BrokerId, Timestamp};

use super::layout::MANIFEST_NAME;
use super::{DataDir, DataDirError};
use crate::disk::protect::DIR_MODE;
use crate::disk::{Disk, DiskFile, OpenMode, RealDisk, small_file};

const PROGRESS_NAME: &str = "progress";
const PROGRESS_BYTES: usize = 16;
/// Position of the stamp in an anchor.
const STAMP_AT: u64 = PROGRESS_BYTES as u64 + 1;
/// Most dead brokers that a stamp names. Further ones are waited for.
const DEAD_MAX: usize = 4;
const STAMP_BYTES: usize = 8 + 4 * DEAD_MAX;
/// Time for which no copy of an absent broker goes on without a dead one.
pub const ABSENCE_MAX: Duration = Duration::from_secs(15);
/// Start of the name of an empty file which says that a directory was taken from its running broker.
const AWAY_PREFIX: &str = "away-";
/// Time for which the anchor of a missing directory is kept, since an older copy may be about to take its place.
const ORPHAN_KEPT_MS: i64 = 60_000;

/// What the anchor says about a data directory that is being opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The directory was just created.
    New,
    /// The directory has all that its broker has ever promised.
    Proven,
    /// The anchor agrees, but a copy may have run elsewhere, unknown to the [`DataDir::dead_brokers`].
    Lapsed,
    /// Nothing here knows, as after a reboot, in a new container, or at another path.
    Unproven,
    /// The directory has never had an anchor.
    NeverAnchored,
    /// The directory is an older copy.
    Outdated {
        /// Whether the cluster had other brokers in the state that was forgotten.
        had_peers: bool,
    },
}

/// The folder with the anchors of one user's data directories.
#[derive(Clone, Debug)]
pub struct Anchors {
    disk: Arc<dyn Disk>,
    folder: PathBuf,
    boot_id: String,
    boot_clock: fn() -> Duration,
}

impl Anchors {
    /// Returns the anchors in `folder`, which exists. Those of another `boot_id` count as missing.
    pub fn new(disk: Arc<dyn Disk>, folder: PathBuf, boot_id: String, boot_clock: fn() -> Duration) -> Self {
        Self { disk, folder, boot_id, boot_clock }
    }

    /// Returns the anchors of this machine and user, and creates their folder.
    pub fn of_this_machine() -> io::Result<Self> {
        let boot_id = flowstone_platform::machine::boot_id().ok_or_else(|| io::Error::other("no boot id"))?;
        // If this is on a disk, a snapshot may take it back too, but not without a new boot id.
        let folder = private_folder(&flowstone_platform::machine::shared_folder())?;
        Ok(Self::new(Arc::new(RealDisk::new(0)), folder, boot_id, flowstone_platform::machine::boot_clock))
    }

    /// Fails if `path` on `disk` has no data directory because that was moved or unmounted under its broker.
    pub fn check_not_away(&self, disk: &dyn Disk, path: &Path) -> Result<(), DataDirError> {
        let note = self.away_note(path);
        if matches!(self.disk.exists(&note), Ok(true)) && matches!(disk.exists(&path.join(MANIFEST_NAME)), Ok(false)) {
            return Err(DataDirError::Away { path: path.to_owned(), note });
        }
        Ok(())
    }

    /// Deletes the anchors whose directories are gone from `disk`. Otherwise they would fill the memory until a reboot.
    pub fn sweep(&self, disk: &dyn Disk, now: Timestamp) {
        let names = self.disk.read_dir(&self.folder).unwrap_or_default();
        for anchor in names.iter().filter(|name| !name.starts_with(AWAY_PREFIX)).map(|name| self.folder.join(name)) {
            let is_old = matches!(self.disk.modified(&anchor), Ok(Some(at)) if at.get() + ORPHAN_KEPT_MS < now.get());
            let is_orphan = |found: Anchor| matches!(disk.exists(&found.path.join(PROGRESS_NAME)), Ok(false));
            if is_old && self.read(&anchor).is_none_or(is_orphan) {
                // Another broker may be sweeping too.
                drop(self.disk.remove_file(&anchor));
            }
        }
    }

    fn away_note(&self, path: &Path) -> PathBuf {
        self.folder.join(format!("{AWAY_PREFIX}{:08x}", crc32fast::hash(absolute(path).as_os_str().as_bytes())))
    }

    fn read(&self, anchor: &Path) -> Option<Anchor> {
        let file = small_file::read_file(&self.disk, anchor).ok()?;
        let (has_peers, rest) = file.get(PROGRESS_BYTES..)?.split_first()?;
        let (stamp, text) = rest.split_first_chunk::<STAMP_BYTES>()?;
        let stamp = Stamp::decode(stamp)?;
        let absence = (self.boot_clock)().checked_sub(Duration::from_secs(stamp.second));
        let has_lapsed = !stamp.dead.is_empty() && absence.is_none_or(|absence| absence > ABSENCE_MAX);
        let path = text.strip_prefix(self.boot_id.as_bytes())?.strip_prefix(b"\n")?;
        let path = PathBuf::from(OsStr::from_bytes(path));
        Some(Anchor { progress: Progress::decode(&file)?, has_peers: *has_peers != 0, stamp, has_lapsed, path })
    }
}

/// Returns this user's folder in `shared`, and creates it if it is missing.
pub(super) fn private_folder(shared: &Path) -> io::Result<PathBuf> {
    let user = rustix::process::geteuid().as_raw();
    let folder = shared.join(format!("flowstone-{user}"));
    if let Err(error) = DirBuilder::new().mode(DIR_MODE).create(&folder)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(io::Error::other(format!("cannot create {}: {error}", folder.display())));
    }
    let found = fs::symlink_metadata(&folder)?;
    if !found.is_dir() || found.uid() != user || found.mode() & 0o022 != 0 {
        return Err(io::Error::other(format!("another user may write to {}", folder.display())));
    }
    Ok(folder)
}

/// When the broker was last in touch with its cluster, and who was dead then.
#[derive(Clone, Debug, Default)]
struct Stamp {
    second: u64,
    dead: Vec<BrokerId>,
}

impl Stamp {
    fn encode(&self) -> Vec<u8> {
        let dead = self.dead.iter().map(|broker| broker.get()).chain(std::iter::repeat(-1)).take(DEAD_MAX);
        self.second.to_le_bytes().into_iter().chain(dead.flat_map(i32::to_le_bytes)).collect()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (second, dead) = bytes.split_first_chunk()?;
        let dead = dead.as_chunks::<4>().0.iter().map(|id| i32::from_le_bytes(*id)).filter(|id| *id >= 0);
        Some(Self { second: u64::from_le_bytes(*second), dead: dead.map(BrokerId::new).collect() })
    }
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    token: u64,
    count: u64,
}

impl Progress {
    fn encode(self) -> [u8; PROGRESS_BYTES] {
        ((u128::from(self.count) << 64) | u128::from(self.token)).to_le_bytes()
    }

    fn decode(file: &[u8]) -> Option<Self> {
        let both = u128::from_le_bytes(*file.first_chunk()?);
        Some(Self { token: both as u64, count: (both >> 64) as u64 })
    }
}

struct Anchor {
    progress: Progress,
    has_peers: bool,
    stamp: Stamp,
    has_lapsed: bool,
    path: PathBuf,
}

/// A data directory's side of its anchor.
#[derive(Debug, Default)]
pub(super) struct Anchoring {
    anchors: OnceLock<Anchors>,
    promises: AtomicU64,
    is_cast: AtomicBool,
    is_away: AtomicBool,
    /// Locked during the writes, so that no count overwrites a higher one.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    token: u64,
    has_peers: bool,
    stamp: Stamp,
    /// The count that both files have.
    written: u64,
    /// The file `progress` and the anchor, once it is cast.
    files: Option<[Arc<dyn DiskFile>; 2]>,
}

impl DataDir {
    /// Compares the directory with its anchor, if the machine has `anchors`. Called once, before any replica runs.
    /// `token` is random. Later starts come to the same result until [`Self::cast_anchor`] is called.
    pub fn check_anchor(&self, anchors: Option<Anchors>, token: u64) -> Standing {
        let anchors = anchors.map(|anchors| self.anchoring.anchors.get_or_init(|| anchors));
        let anchor = anchors.and_then(|anchors| {
            drop(anchors.disk.remove_file(&anchors.away_note(&self.path)));
            let found = anchors.read(&self.anchor_path(anchors))?;
            if found.path != absolute(&self.path) {
                // The directory at that path lacks what this copy is going to promise.
                drop(anchors.disk.remove_file(&self.anchor_path(anchors)));
                return None;
            }
            Some(found)
        });
        let file = small_file::read_file(&self.disk, &self.path.join(PROGRESS_NAME));
        let own = file.as_ref().ok().and_then(|file| Progress::decode(file));
        let is_missing = file.is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        let (standing, token) = match (own, &anchor) {
            _ if self.is_new => (Standing::New, token),
            (Some(own), Some(anchor)) if own.count < anchor.progress.count => {
                (Standing::Outdated { had_peers: anchor.has_peers }, token)
            }
            (Some(own), Some(anchor)) if own.token == anchor.progress.token => match anchor.has_lapsed {
                true => (Standing::Lapsed, token),
                false => (Standing::Proven, own.token),
            },
            (None, None) if is_missing => (Standing::NeverAnchored, token),
            _ => (Standing::Unproven, token),
        };
        let counts = own.iter().chain(anchor.iter().map(|anchor| &anchor.progress)).map(|progress| progress.count);
        // Half of the range is left for counting, whatever a damaged file says.
        self.anchoring.promises.store(counts.max().unwrap_or(0) & (u64::MAX >> 1), Ordering::SeqCst);
        let (has_peers, stamp) = anchor.map(|anchor| (anchor.has_peers, anchor.stamp)).unwrap_or_default();
        *self.anchor_state() = State { token, has_peers, stamp, ..State::default() };
        standing
    }

    /// Lets the next start on this machine prove the directory. It must have all that its broker has promised.
    pub fn cast_anchor(&self) {
        let mut state = self.anchor_state();
        match self.write_anchor(&mut state) {
            Ok(()) => self.anchoring.is_cast.store(true, Ordering::SeqCst),
            Err(error) => self.lift_anchor(&mut state, &error),
        }
    }

    /// Records that the broker is in touch with its cluster, in which the brokers `dead` are dead.
    pub fn stamp_anchor(&self, dead: Vec<BrokerId>) {
        let Some(anchors) = self.anchoring.anchors.get() else { return };
        let mut state = self.anchor_state();
        state.stamp = Stamp { second: (anchors.boot_clock)().as_secs(), dead };
        let written = state.files.as_ref().map(|[_, anchor]| anchor.write_at(&state.stamp.encode(), STAMP_AT));
        if let Some(Err(error)) = written {
            self.lift_anchor(&mut state, &error);
        }
    }

    /// Returns the brokers that were dead at the last [`Self::stamp_anchor`], which may be that of an earlier run.
    pub fn dead_brokers(&self) -> Vec<BrokerId> {
        self.anchor_state().stamp.dead.clone()
    }

    /// Deletes the anchor of a directory that has come into doubt while it was open.
    pub fn withdraw_anchor(&self) {
        self.remove_anchor(&mut self.anchor_state());
    }

    /// Returns whether [`Self::cast_anchor`] has succeeded, and no write has failed since.
    pub fn is_anchored(&self) -> bool {
        self.anchoring.is_cast.load(Ordering::SeqCst)
    }

    /// Counts promises whose data is written. Called before they leave the process.
    pub fn note_promises(&self) {
        let count = self.anchoring.promises.fetch_add(1, Ordering::SeqCst) + 1;
        let mut state = self.anchor_state();
        // Another thread may have written this count together with its own.
        let Some(files) = state.files.as_ref().filter(|_| state.written < count) else { return };
        let progress = Progress { token: state.token, count: self.promises() };
        let written = files.iter().try_for_each(|file| file.write_at(&progress.encode(), 0));
        match written {
            Ok(()) => state.written = progress.count,
            Err(error) => self.lift_anchor(&mut state, &error),
        }
    }

    /// Returns a number that grows with each call of [`Self::note_promises`].
    pub fn promises(&self) -> u64 {
        self.anchoring.promises.load(Ordering::SeqCst)
    }

    /// Records in the anchor whether the cluster has other brokers.
    pub fn note_peers(&self, has_peers: bool) {
        let mut state = self.anchor_state();
        state.has_peers = has_peers;
        let written = state.files.as_ref().map(|[_, it]| it.write_at(&[u8::from(has_peers)], PROGRESS_BYTES as u64));
        if let Some(Err(error)) = written {
            self.lift_anchor(&mut state, &error);
        }
    }

    /// Casts the anchor again, after the directory's files have vanished or were replaced.
    pub(super) fn renew_anchor(&self) {
        if self.is_anchored() {
            self.cast_anchor();
        }
    }

    /// Records for [`Anchors::check_not_away`] whether the directory was moved or unmounted.
    pub(super) fn note_away(&self, is_away: bool) {
        let Some(anchors) = self.anchoring.anchors.get() else { return };
        if self.anchoring.is_away.swap(is_away, Ordering::SeqCst) == is_away {
            return;
        }
        let note = anchors.away_note(&self.path);
        let noted = match is_away {
            true => anchors.disk.open(&note, OpenMode::CreateNew).map(drop),
            false => anchors.disk.remove_file(&note),
        };
        if let Err(error) = noted {
            tracing::debug!(%error, is_away, "cannot note for the next start whether the data directory is away");
        }
    }

    fn write_anchor(&self, state: &mut State) -> io::Result<()> {
        let progress = Progress { token: state.token, count: self.promises() };
        let path = self.path.join(PROGRESS_NAME);
        // In place if possible, which needs no flush and no space.
        let own = match self.disk.open(&path, OpenMode::ReadWrite) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                small_file::replace_file(&self.disk, &path, &progress.encode())?
            }
            opened => opened?,
        };
        own.write_at(&progress.encode(), 0)?;
        let Some(anchors) = self.anchoring.anchors.get() else { return Ok(()) };
        let (dir, has_peers) = (absolute(&self.path), [u8::from(state.has_peers)]);
        let parts: [&[u8]; 6] = [
            &progress.encode(),
            &has_peers,
            &state.stamp.encode(),
            anchors.boot_id.as_bytes(),
            b"\n",
            dir.as_os_str().as_bytes(),
        ];
        let anchor = small_file::replace_file(&anchors.disk, &self.anchor_path(anchors), &parts.concat())?;
        (state.written, state.files) = (progress.count, Some([own, anchor]));
        Ok(())
    }

    /// Deletes an anchor that cannot be kept up to date, because it would prove an older copy.
    fn lift_anchor(&self, state: &mut State, error: &io::Error) {
        // A full or failing disk is reported by the replicas.
        tracing::debug!(%error, "cannot write the anchor of the data directory");
        self.remove_anchor(state);
    }

    fn remove_anchor(&self, state: &mut State) {
        state.files = None;
        self.anchoring.is_cast.store(false, Ordering::SeqCst);
        if let Some(anchors) = self.anchoring.anchors.get() {
            drop(anchors.disk.remove_file(&self.anchor_path(anchors)));
        }
    }

    fn anchor_path(&self, anchors: &Anchors) -> PathBuf {
        anchors.folder.join(self.id().to_string())
    }

    fn anchor_state(&self) -> MutexGuard<'_, State> {
        self.anchoring.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
