//! A simulated disk in memory that tears writes, loses them and fails. The same seed gives the same behaviour.
//!
//! Each file has two images: what programs see (the page cache), and what would survive a power failure. A flush copies
//! the cached image to the durable one. A power failure has these effects:
//! - Every 512-byte sector written since the last flush is kept or lost at random.
//! - If a file's length changed since the last flush, the file gets the old length, the new length or one in between.
//! - Every change of a directory since its last flush is kept or lost.
//!
//! If only the process is killed, everything written stays.
//!
//! The simulated disk loses more than real file systems, which keep changes of directories in order. With
//! [`SimDisk::set_loses_dirs`] a new directory may even be lost with all flushed files in it, if its parent was not
//! flushed. In one respect the simulation is simpler: removing a directory is durable at once.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use flowstone_basics::random::Random;

use crate::disk::{DirLock, Disk, DiskFile, FileSystem, OpenMode};

/// Size of a disk sector in bytes. A sector is written as a whole or not at all.
pub const SECTOR_BYTES: usize = 512;

/// How a simulated process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Crash {
    /// The process is killed. Everything that it has written stays in the page cache.
    Process,
    /// The power fails. All data that was not flushed may be lost.
    Power,
}

/// A disk operation that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Opening a file. An injected fault makes it fail with EMFILE.
    Open,
    /// Creating a file. An injected fault makes it fail with ENOSPC.
    Create,
    /// Reading from a file. An injected fault makes it fail with EIO.
    Read,
    /// Writing to a file. An injected fault makes it fail with EIO after some of the bytes were written.
    Write,
    /// Truncating or extending a file. An injected fault makes it fail with EIO.
    SetLen,
    /// Flushing a file. An injected fault makes it fail with EIO. As on Linux, later flushes do not write the bytes
    /// that the failed flush should have written.
    Sync,
    /// Flushing a directory. An injected fault makes it fail with EIO.
    SyncDir,
    /// Renaming a file or directory. An injected fault makes it fail with EIO.
    Rename,
    /// Removing something from the simulated file system. An injected fault makes it fail with EIO.
    Remove,
}

/// Counters of a simulated disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimCounts {
    /// Number of operations that modified the disk.
    pub operations: u64,
    /// Number of crashes, in the middle of an operation or between two.
    pub crashes: u64,
    /// Number of crashes that were power failures.
    pub power_failures: u64,
    /// Number of files torn by a power failure: some of their unflushed sectors survived and others were lost.
    pub torn_files: u64,
    /// Number of unflushed sectors that power failures lost.
    pub sectors_lost: u64,
    /// Number of unflushed sectors that survived a simulated power failure.
    pub sectors_kept: u64,
    /// Number of lost directory changes, such as the creation or renaming of a file.
    pub names_lost: u64,
    /// Number of whole directories lost in power failures.
    pub dirs_lost: u64,
    /// Number of operations that failed because of an injected fault.
    pub faults: u64,
}

/// A simulated disk. All clones of the value share the same state.
#[derive(Clone, Debug)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
    open_logs: Arc<AtomicUsize>,
}

/// Map from full path to inode number. Paths are normalized, so they can be compared bytewise.
type Names = BTreeMap<OsString, u64>;

#[derive(Debug)]
struct DiskState {
    random: Random,
    dirs: BTreeSet<OsString>,
    /// Directories that were created since their parent was last flushed. A power failure may remove each of them with
    /// its content.
    new_dirs: BTreeSet<OsString>,
    loses_dirs: bool,
    /// Map from path to inode number, including unflushed directory changes.
    names: Names,
    /// Map from path to inode number, reflecting only flushed directory changes.
    durable_names: Names,
    /// Directory changes that are not flushed yet, in order. Applying them to the flushed directory state
    /// (`durable_names`) gives the current state (`names`).
    name_changes: Vec<NameChange>,
    /// Old and new path of each directory that was renamed since the last flush of its parent directory. A power
    /// failure may undo any of these renames, but keeps the directory's content.
    dir_renames: Vec<(PathBuf, PathBuf)>,
    files: BTreeMap<u64, File>,
    next_file: u64,
    /// Number of simulated restarts so far. File handles from before the last restart are invalid.
    life: u64,
    /// Number of modifying disk operations that still succeed before a scheduled crash; `None` if no crash is
    /// scheduled.
    crash_in: Option<u64>,
    crashed: bool,
    bytes_max: Option<u64>,
    is_copy_on_write: bool,
    /// Pending injected faults: the kind of operation to fail, and how many of that kind succeed first.
    faults: Vec<(Operation, u64)>,
    /// Unreadable byte ranges of files, each with the file's inode number. Reading them fails with EIO.
    unreadable: Vec<(u64, Range<u64>)>,
    /// Whether the page cache counts as empty: non-blocking reads return no data, and no mapped page is in memory.
    cold: bool,
    /// Range of disk operations whose writes a flush skips, so that they do not become durable. This simulates writes
    /// that race with a flush. The bounds are operation numbers: the start is exclusive, and the end is inclusive.
    flush_horizon: Option<(u64, u64)>,
    read_only: bool,
    locks: BTreeSet<OsString>,
    counts: SimCounts,
}

#[derive(Debug)]
enum NameChange {
    Create { path: PathBuf, file: u64 },
    Remove { path: PathBuf },
    Rename { from: PathBuf, to: PathBuf },
}

impl NameChange {
    fn is_in(&self, dir: &Path) -> bool {
        let (Self::Create { path, .. } | Self::Remove { path } | Self::Rename { to: path, .. }) = self;
        is_in(path.as_os_str(), dir)
    }

    /// Returns a copy of this directory change, with its paths updated for the renaming of the directory `from` to
    /// `to`.
    fn moved(self, from: &Path, to: &Path) -> Self {
        match self {
            Self::Create { path, file } => Self::Create { path: moved(path, from, to), file },
            Self::Remove { path } => Self::Remove { path: moved(path, from, to) },
            Self::Rename { from: old, to: new } => {
                Self::Rename { from: moved(old, from, to), to: moved(new, from, to) }
            }
        }
    }
}

/// Returns whether `path` is directly in the directory `dir`.
fn is_in(path: &OsStr, dir: &Path) -> bool {
    let (path, dir) = (path.as_bytes(), dir.as_os_str().as_bytes());
    let name = path.strip_prefix(dir).map(|rest| if dir == b"/" { Some(rest) } else { rest.strip_prefix(b"/") });
    name.flatten().is_some_and(|name| !name.is_empty() && !name.contains(&b'/'))
}

/// Returns the new name of `path` after the directory `from` was renamed to `to`.
fn moved(path: PathBuf, from: &Path, to: &Path) -> PathBuf {
    match path.strip_prefix(from) {
        Ok(rest) if rest.as_os_str().is_empty() => to.to_owned(),
        Ok(rest) => to.join(rest),
        Err(_) => path,
    }
}

#[derive(Debug, Default)]
struct File {
    seen: Vec<u8>,
    durable: Vec<u8>,
    /// Maps each sector with unflushed writes to the sequence number of the first disk operation that changed the
    /// sector since the last flush.
    dirty: BTreeMap<u64, u64>,
    /// Sequence number of the disk operation that is modifying the file.
    operation: u64,
    /// Number of bytes, from the start of the simulated file, for which disk space is allocated.
    allocated: u64,
}

impl File {
    fn used(&self) -> u64 {
        self.allocated.max(self.seen.len() as u64)
    }

    fn touch(&mut self, from: usize, to: usize) {
        if from < to {
            for sector in (from / SECTOR_BYTES) as u64..to.div_ceil(SECTOR_BYTES) as u64 {
                self.dirty.entry(sector).or_insert(self.operation);
            }
        }
    }

    fn write(&mut self, bytes: &[u8], position: usize) {
        let end = position + bytes.len();
        let old = self.seen.len();
        if end > old {
            self.seen.resize(end, 0);
            self.touch(old, end);
        }
        self.seen[position..end].copy_from_slice(bytes);
        self.touch(position, end);
    }

    fn set_len(&mut self, len: usize) {
        let old = self.seen.len();
        self.seen.resize(len, 0);
        self.allocated = 0;
        self.touch(len.min(old), len.max(old));
    }

    fn sector_to(&self, image: &mut [u8], sector: u64) {
        let from = sector as usize * SECTOR_BYTES;
        let to = (from + SECTOR_BYTES).min(image.len());
        if from >= to {
            return;
        }
        let seen = self.seen.get(from..to.min(self.seen.len())).unwrap_or_default();
        image[from..from + seen.len()].copy_from_slice(seen);
        image[from + seen.len()..to].fill(0);
    }

    /// Makes the simulated file's writes durable, except for writes that race with the flush. Disk operations are
    /// numbered in order. A write counts as racing if its number is greater than `horizon` and at most `since`.
    fn flush(&mut self, horizon: u64, since: u64) {
        let mut image = std::mem::take(&mut self.durable);
        image.resize(self.seen.len(), 0);
        for (sector, operation) in std::mem::take(&mut self.dirty) {
            if operation <= horizon || operation > since {
                self.sector_to(&mut image, sector);
            } else {
                self.dirty.insert(sector, operation);
            }
        }
        self.durable = image;
    }

    /// Makes a random part of the file's unflushed sectors durable, as a power failure or a failed flush does. Returns
    /// the number of sectors that were kept and the number that were lost.
    fn flush_some(&mut self, random: &mut Random) -> (u64, u64) {
        let mut image = std::mem::take(&mut self.durable);
        let (old, new) = (image.len(), self.seen.len());
        let len = match random.below(4) {
            0 => old,
            1 => old.min(new) + random.below(old.abs_diff(new) as u64 + 1) as usize,
            _ => new,
        };
        image.resize(len, 0);
        let keep_of_8 = [0, 1, 4, 7, 8][random.below(5) as usize];
        let (mut kept, mut lost) = (0, 0);
        for sector in std::mem::take(&mut self.dirty).into_keys() {
            if random.below(8) < keep_of_8 {
                self.sector_to(&mut image, sector);
                kept += 1;
            } else {
                lost += 1;
            }
        }
        self.durable = image;
        (kept, lost)
    }
}

impl SimDisk {
    /// Creates an empty simulated disk. The seed determines its random behaviour.
    pub fn new(seed: u64) -> Self {
        Self {
            state: Arc::new(Mutex::new(DiskState {
                random: Random::from_seed(seed),
                dirs: BTreeSet::new(),
                new_dirs: BTreeSet::new(),
                loses_dirs: false,
                names: BTreeMap::new(),
                durable_names: BTreeMap::new(),
                name_changes: Vec::new(),
                dir_renames: Vec::new(),
                files: BTreeMap::new(),
                next_file: 0,
                life: 0,
                crash_in: None,
                crashed: false,
                bytes_max: None,
                is_copy_on_write: false,
                faults: Vec::new(),
                unreadable: Vec::new(),
                cold: false,
                flush_horizon: None,
                read_only: false,
                locks: BTreeSet::new(),
                counts: SimCounts::default(),
            })),
            open_logs: Arc::default(),
        }
    }

    /// Returns a handle to this simulated disk as `Arc<dyn Disk>`, the type that a log needs.
    pub fn shared(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    /// Returns the counters of the disk.
    pub fn counts(&self) -> SimCounts {
        self.lock().counts
    }

    /// Adds the counters of an earlier disk, for test runs that use several disks.
    pub fn add_counts(&self, earlier: SimCounts) {
        let counts = &mut self.lock().counts;
        counts.operations += earlier.operations;
        counts.crashes += earlier.crashes;
        counts.power_failures += earlier.power_failures;
        counts.torn_files += earlier.torn_files;
        counts.sectors_lost += earlier.sectors_lost;
        counts.sectors_kept += earlier.sectors_kept;
        counts.names_lost += earlier.names_lost;
        counts.dirs_lost += earlier.dirs_lost;
        counts.faults += earlier.faults;
    }

    /// Schedules a crash. The next `operations` modifications succeed, and the one after them is interrupted. All
    /// operations then fail until [`Self::restart`].
    pub fn crash_after(&self, operations: u64) {
        self.lock().crash_in = Some(operations);
    }

    /// Crashes the disk now: all operations fail until [`Self::restart`].
    pub fn crash(&self) {
        self.lock().crashed = true;
    }

    /// Cancels a planned crash.
    pub fn cancel_crash(&self) {
        self.lock().crash_in = None;
    }

    /// Returns whether the disk has crashed.
    pub fn is_crashed(&self) -> bool {
        self.lock().crashed
    }

    /// Ends the simulated process and starts the next one. `crash` selects whether the power fails too, so that
    /// unflushed data may be lost. Open files become unusable, locks are released, and planned failures are cancelled.
    pub fn restart(&self, crash: Crash) {
        let mut state = self.lock();
        let state = &mut *state;
        state.counts.crashes += 1;
        if crash == Crash::Power {
            state.counts.power_failures += 1;
            state.lose_power();
        }
        state.drop_nameless();
        state.life += 1;
        state.crashed = false;
        state.crash_in = None;
        state.faults.clear();
        state.locks.clear();
    }

    /// Schedules a fault: the next `go_well` operations of the kind `operation` succeed, and the one after them fails.
    pub fn fail(&self, operation: Operation, go_well: u64) {
        self.lock().faults.push((operation, go_well));
    }

    /// Cancels all planned failures.
    pub fn cancel_faults(&self) {
        self.lock().faults.clear();
    }

    /// Makes bytes of a file unreadable, as a bad sector does: reading them fails with EIO from now on. If another file
    /// gets the same name later, it is not affected.
    pub fn set_unreadable(&self, path: &Path, bytes: Range<u64>) {
        let mut state = self.lock();
        if let Some(number) = state.names.get(path.as_os_str()).copied() {
            state.unreadable.push((number, bytes));
        }
    }

    /// Limits the total size of all files. `None` removes the limit.
    pub fn set_bytes_max(&self, bytes_max: Option<u64>) {
        self.lock().bytes_max = bytes_max;
    }

    /// Sets whether the disk behaves like ZFS or Btrfs. It then allocates nothing ahead, and overwriting bytes needs as
    /// much free space as appending them. An injected fault of a write or a flush is ENOSPC, because such a file system
    /// can run out of space while it still reports some.
    pub fn set_copy_on_write(&self, is_copy_on_write: bool) {
        self.lock().is_copy_on_write = is_copy_on_write;
    }

    /// Returns the total size of all files, including allocated space.
    pub fn used_bytes(&self) -> u64 {
        self.lock().used()
    }

    /// Sets whether a power failure may remove a new directory whose parent directory has not been flushed yet.
    pub fn set_loses_dirs(&self, loses_dirs: bool) {
        self.lock().loses_dirs = loses_dirs;
    }

    /// Simulates writes that race with a flush: later flushes skip these writes. A write is skipped if it happened
    /// after the disk operation with the number `operation` (see [`SimCounts::operations`]) and before this call.
    /// Passing `None` makes flushes cover all writes again.
    pub fn set_flush_horizon(&self, operation: Option<u64>) {
        let mut state = self.lock();
        state.flush_horizon = operation.map(|operation| (operation, state.counts.operations));
    }

    /// Sets whether the page cache counts as empty: non-blocking reads return no data, and no mapped page is in memory.
    pub fn set_cold(&self, cold: bool) {
        self.lock().cold = cold;
    }

    /// Makes the disk read-only: all operations that would change something fail with EROFS.
    pub fn set_read_only(&self, read_only: bool) {
        self.lock().read_only = read_only;
    }

    /// Returns the bytes of a file, as programs see them; `None` if the file does not exist.
    pub fn bytes(&self, path: &Path) -> Option<Vec<u8>> {
        let state = self.lock();
        state.files.get(state.names.get(path.as_os_str())?).map(|file| file.seen.clone())
    }

    /// Replaces a file's bytes on the disk and in the cache, to simulate damage.
    pub fn set_bytes(&self, path: &Path, bytes: Vec<u8>) {
        let mut state = self.lock();
        let number = match state.names.get(path.as_os_str()) {
            Some(number) => *number,
            None => {
                let number = state.create(path);
                state.durable_names.insert(path.into(), number);
                number
            }
        };
        if let Some(parent) = path.parent() {
            state.dirs.extend(parent.ancestors().map(OsString::from));
        }
        let file = File { durable: bytes.clone(), seen: bytes, ..File::default() };
        state.files.insert(number, file);
    }

    /// Flips one bit of a file, on the disk and in the cache.
    pub fn flip_bit(&self, path: &Path, position: u64, bit: u8) {
        if let Some(mut bytes) = self.bytes(path) {
            bytes[position as usize] ^= 1 << bit;
            self.set_bytes(path, bytes);
        }
    }

    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn crashed() -> io::Error {
    io::Error::other("the simulated machine has crashed")
}

fn system_error(errno: rustix::io::Errno) -> io::Error {
    io::Error::from_raw_os_error(errno.raw_os_error())
}

impl DiskState {
    fn used(&self) -> u64 {
        self.names.values().filter_map(|number| self.files.get(number)).map(File::used).sum()
    }

    /// Returns the error of a write or a flush with an injected fault.
    fn write_fault(&self) -> io::Error {
        system_error(if self.is_copy_on_write { rustix::io::Errno::NOSPC } else { rustix::io::Errno::IO })
    }

    fn create(&mut self, path: &Path) -> u64 {
        let number = self.next_file;
        self.next_file += 1;
        self.files.insert(number, File::default());
        self.names.insert(path.into(), number);
        number
    }

    /// Returns whether an injected fault makes this disk operation fail. If not, advances the countdown of the next
    /// fault that is scheduled for this kind of operation.
    fn is_faulty(&mut self, operation: Operation) -> bool {
        let Some(at) = self.faults.iter().position(|(planned, _)| *planned == operation) else { return false };
        if self.faults[at].1 > 0 {
            self.faults[at].1 -= 1;
            return false;
        }
        self.faults.remove(at);
        self.counts.faults += 1;
        true
    }

    /// Counts an operation that modifies the simulated disk. Returns true if a scheduled crash interrupts this
    /// operation. Fails if the disk has already crashed or is read-only.
    fn change(&mut self) -> io::Result<bool> {
        if self.crashed {
            return Err(crashed());
        }
        if self.read_only {
            return Err(system_error(rustix::io::Errno::ROFS));
        }
        self.counts.operations += 1;
        match &mut self.crash_in {
            Some(0) => {
                self.crash_in = None;
                self.crashed = true;
                Ok(true)
            }
            Some(left) => {
                *left -= 1;
                Ok(false)
            }
            None => Ok(false),
        }
    }

    /// Applies `change` to the simulated disk atomically. If the disk crashes during the change, chance decides whether
    /// the whole change took effect or none of it. Fails without applying the change if an injected fault is due for
    /// the kind `operation`.
    fn change_at_once(&mut self, operation: Operation, change: impl FnOnce(&mut Self)) -> io::Result<()> {
        let is_last = self.change()?;
        if self.is_faulty(operation) {
            return Err(system_error(rustix::io::Errno::IO));
        }
        if !is_last {
            change(self);
            return Ok(());
        }
        if self.random.below(2) == 0 {
            change(self);
        }
        Err(crashed())
    }

    fn file(&self, path: &Path) -> io::Result<u64> {
        self.names.get(path.as_os_str()).copied().ok_or_else(|| system_error(rustix::io::Errno::NOENT))
    }

    fn lose_power(&mut self) {
        for file in self.files.values_mut() {
            let (kept, lost) = file.flush_some(&mut self.random);
            file.seen.clone_from(&file.durable);
            file.allocated = 0;
            self.counts.sectors_kept += kept;
            self.counts.sectors_lost += lost;
            self.counts.torn_files += u64::from(kept > 0 && lost > 0);
        }
        let keep_of_8 = [0, 1, 4, 7, 8][self.random.below(5) as usize];
        for change in std::mem::take(&mut self.name_changes) {
            if self.random.below(8) < keep_of_8 {
                apply(&mut self.durable_names, &change);
            } else {
                self.counts.names_lost += 1;
            }
        }
        for dir in std::mem::take(&mut self.new_dirs) {
            if self.random.below(8) >= keep_of_8 {
                self.counts.dirs_lost += 1;
                self.dirs.retain(|lost| !Path::new(lost).starts_with(&dir));
                self.durable_names.retain(|lost, _| !Path::new(lost).starts_with(&dir));
            }
        }
        for (from, to) in std::mem::take(&mut self.dir_renames).into_iter().rev() {
            if self.random.below(8) >= keep_of_8
                && self.dirs.contains(to.as_os_str())
                && !self.dirs.contains(from.as_os_str())
            {
                self.counts.names_lost += 1;
                self.move_dir(&to, &from);
            }
        }
        self.names.clone_from(&self.durable_names);
    }

    /// Renames a directory and its contents in both the cached and the durable state of the disk.
    fn move_dir(&mut self, from: &Path, to: &Path) {
        let move_one = |path: OsString| moved(path.into(), from, to).into_os_string();
        let move_all = |names: &mut Names| {
            *names = std::mem::take(names).into_iter().map(|(path, file)| (move_one(path), file)).collect();
        };
        move_all(&mut self.names);
        move_all(&mut self.durable_names);
        let move_dirs = |dirs: &mut BTreeSet<OsString>| {
            *dirs = std::mem::take(dirs).into_iter().map(move_one).collect();
        };
        move_dirs(&mut self.dirs);
        move_dirs(&mut self.new_dirs);
        let changes = std::mem::take(&mut self.name_changes);
        self.name_changes = changes.into_iter().map(|change| change.moved(from, to)).collect();
    }

    fn rename_dir(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        if self.dirs.contains(to.as_os_str()) || self.names.contains_key(to.as_os_str()) {
            return Err(system_error(rustix::io::Errno::NOTEMPTY));
        }
        self.change_at_once(Operation::Rename, |state| {
            state.move_dir(from, to);
            state.dir_renames.push((from.to_owned(), to.to_owned()));
        })
    }

    /// Frees unlinked files, unless a power failure could still restore their name.
    fn drop_nameless(&mut self) {
        let made = self.name_changes.iter().filter_map(|change| match change {
            NameChange::Create { file, .. } => Some(*file),
            NameChange::Remove { .. } | NameChange::Rename { .. } => None,
        });
        let named: BTreeSet<u64> =
            self.names.values().chain(self.durable_names.values()).copied().chain(made).collect();
        self.files.retain(|number, _| named.contains(number));
    }
}

fn apply(names: &mut Names, change: &NameChange) {
    match change {
        NameChange::Create { path, file } => {
            names.insert(path.into(), *file);
        }
        NameChange::Remove { path } => {
            names.remove(path.as_os_str());
        }
        NameChange::Rename { from, to } => {
            // If the creation of the file was lost, its renaming is lost, too.
            if let Some(file) = names.remove(from.as_os_str()) {
                names.insert(to.into(), file);
            }
        }
    }
}

impl FileSystem for SimDisk {
    fn contains(&self, _path: &Path) -> io::Result<bool> {
        Ok(true)
    }

    fn sync(&self) -> io::Result<()> {
        self.lock().change_at_once(Operation::SyncDir, |state| {
            let (horizon, since) = state.flush_horizon.unwrap_or((u64::MAX, u64::MAX));
            state.files.values_mut().for_each(|file| file.flush(horizon, since));
            state.new_dirs.clear();
            state.dir_renames.clear();
            state.name_changes.clear();
            state.durable_names = state.names.clone();
        })
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.lock();
        if state.crashed {
            return Err(crashed());
        }
        if state.is_faulty(Operation::Open) {
            return Err(system_error(rustix::io::Errno::MFILE));
        }
        if state.read_only && mode != OpenMode::Read {
            return Err(system_error(rustix::io::Errno::ROFS));
        }
        if mode == OpenMode::CreateNew {
            if state.names.contains_key(path.as_os_str()) {
                return Err(system_error(rustix::io::Errno::EXIST));
            }
            if !path.parent().is_some_and(|parent| state.dirs.contains(parent.as_os_str())) {
                return Err(system_error(rustix::io::Errno::NOENT));
            }
            if state.is_faulty(Operation::Create) {
                return Err(system_error(rustix::io::Errno::NOSPC));
            }
            state.change_at_once(Operation::Create, |state| {
                let file = state.create(path);
                state.name_changes.push(NameChange::Create { path: path.to_owned(), file });
            })?;
        }
        let number = state.file(path)?;
        let writable = mode != OpenMode::Read;
        Ok(Arc::new(SimFile { disk: self.clone(), path: path.into(), number, life: state.life, writable }))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        if state.dirs.contains(path.as_os_str()) {
            return Ok(());
        }
        state.change_at_once(Operation::Rename, |state| {
            // A released name can only be used again after the renaming is durable.
            state.dir_renames.retain(|(from, _)| !path.starts_with(from));
            for dir in path.ancestors() {
                if state.dirs.insert(dir.into()) && dir.parent().is_some() && state.loses_dirs {
                    state.new_dirs.insert(dir.into());
                }
            }
        })
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        let state = self.lock();
        if state.crashed {
            return Err(crashed());
        }
        if !state.dirs.contains(path.as_os_str()) {
            return Err(system_error(rustix::io::Errno::NOENT));
        }
        let entries = state.names.keys().chain(&state.dirs).filter(|entry| is_in(entry, path));
        Ok(entries.filter_map(|entry| Some(Path::new(entry).file_name()?.to_str()?.to_owned())).collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.lock();
        if state.dirs.contains(from.as_os_str()) {
            return state.rename_dir(from, to);
        }
        state.file(from)?;
        state.change_at_once(Operation::Rename, |state| {
            let change = NameChange::Rename { from: from.to_owned(), to: to.to_owned() };
            apply(&mut state.names, &change);
            state.name_changes.push(change);
        })
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        if state.crashed {
            return Err(crashed());
        }
        state.file(path)?;
        state.change_at_once(Operation::Remove, |state| {
            let change = NameChange::Remove { path: path.to_owned() };
            apply(&mut state.names, &change);
            state.name_changes.push(change);
        })
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        let names = self.read_dir(path)?;
        if !names.is_empty() {
            return Err(system_error(rustix::io::Errno::NOTEMPTY));
        }
        self.remove_dir_all(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        if !state.dirs.contains(path.as_os_str()) {
            return Err(system_error(rustix::io::Errno::NOENT));
        }
        state.change_at_once(Operation::Remove, |state| {
            state.names.retain(|name, _| !Path::new(name).starts_with(path));
            state.durable_names.retain(|name, _| !Path::new(name).starts_with(path));
            state.name_changes.retain(|change| {
                let (NameChange::Create { path: name, .. }
                | NameChange::Remove { path: name }
                | NameChange::Rename { to: name, .. }) = change;
                !name.starts_with(path)
            });
            state.dirs.retain(|dir| !Path::new(dir).starts_with(path));
            state.new_dirs.retain(|dir| !Path::new(dir).starts_with(path));
            state.dir_renames.retain(|(_, to)| !to.starts_with(path));
        })
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut state = self.lock();
        if !state.crashed && !state.dirs.contains(path.as_os_str()) {
            return Err(system_error(rustix::io::Errno::NOENT));
        }
        state.change_at_once(Operation::SyncDir, |state| {
            state.new_dirs.retain(|dir| !is_in(dir, path));
            state.dir_renames.retain(|(_, to)| !is_in(to.as_os_str(), path));
            let changes = std::mem::take(&mut state.name_changes);
            let (flushed, rest) = changes.into_iter().partition::<Vec<_>, _>(|change| change.is_in(path));
            for change in &flushed {
                apply(&mut state.durable_names, change);
            }
            state.name_changes = rest;
        })
    }

    fn file_system(&self, _path: &Path) -> Option<Box<dyn FileSystem>> {
        Some(Box::new(self.clone()))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let state = self.lock();
        if state.crashed {
            return Err(crashed());
        }
        Ok(state.names.contains_key(path.as_os_str()) || state.dirs.contains(path.as_os_str()))
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        let state = self.lock();
        if state.crashed {
            return Err(crashed());
        }
        let number = state.file(path)?;
        Ok(state.files[&number].seen.len() as u64)
    }

    fn available_bytes(&self, _path: &Path) -> io::Result<u64> {
        let state = self.lock();
        Ok(state.bytes_max.map_or(u64::MAX / 2, |most| most.saturating_sub(state.used())))
    }

    fn is_in_memory(&self, _mapped: &[u8]) -> bool {
        !self.lock().cold
    }

    fn open_logs(&self) -> &Arc<AtomicUsize> {
        &self.open_logs
    }

    fn lock(&self, path: &Path) -> io::Result<Option<DirLock>> {
        let mut state = self.lock();
        if state.crashed {
            return Err(crashed());
        }
        if state.read_only {
            return Err(system_error(rustix::io::Errno::ROFS));
        }
        if !state.locks.insert(path.into()) && state.names.contains_key(path.as_os_str()) {
            return Ok(None);
        }
        if !state.names.contains_key(path.as_os_str()) {
            let file = state.create(path);
            state.durable_names.insert(path.into(), file);
        }
        let life = state.life;
        Ok(Some(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), life })))
    }
}

struct SimLock {
    disk: SimDisk,
    path: PathBuf,
    life: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut state = self.disk.lock();
        if state.life == self.life {
            state.locks.remove(self.path.as_os_str());
        }
    }
}

#[derive(Debug)]
struct SimFile {
    disk: SimDisk,
    path: OsString,
    number: u64,
    life: u64,
    writable: bool,
}

impl SimFile {
    fn state(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        let state = self.disk.lock();
        if state.crashed || state.life != self.life {
            return Err(crashed());
        }
        Ok(state)
    }

    fn writable(&self) -> io::Result<MutexGuard<'_, DiskState>> {
        if self.writable { self.state() } else { Err(system_error(rustix::io::Errno::BADF)) }
    }
}

impl DiskState {
    /// Returns the simulated file with this inode number, even if it was unlinked while open.
    fn file_mut(&mut self, number: u64) -> &mut File {
        let file = self.files.entry(number).or_default();
        file.operation = self.counts.operations;
        file
    }
}

impl DiskFile for SimFile {
    fn write_vectored_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let mut state = self.writable()?;
        let is_last = state.change()?;
        let mut bytes = Vec::with_capacity(parts.iter().map(|part| part.len()).sum());
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        let position = position as usize;
        if state.is_faulty(Operation::Write) || is_last {
            let mut written = state.random.below(bytes.len() as u64 + 1) as usize;
            if written < bytes.len() {
                // Write whole sectors only: the kernel copies page by page, so not even the page cache tears a sector.
                written = ((position + written) / SECTOR_BYTES * SECTOR_BYTES).saturating_sub(position);
            }
            state.file_mut(self.number).write(&bytes[..written], position);
            return Err(if is_last { crashed() } else { state.write_fault() });
        }
        if state.is_copy_on_write && state.bytes_max.is_some_and(|most| state.used() + bytes.len() as u64 > most) {
            return Err(system_error(rustix::io::Errno::NOSPC));
        }
        let end = (position + bytes.len()) as u64;
        let used = state.file_mut(self.number).used();
        let grows = end.saturating_sub(used);
        if state.bytes_max.is_some_and(|most| state.used() + grows > most) {
            let fits = bytes.len().min((used as usize).saturating_sub(position));
            state.file_mut(self.number).write(&bytes[..fits], position);
            return Err(system_error(rustix::io::Errno::NOSPC));
        }
        state.file_mut(self.number).write(&bytes, position);
        Ok(())
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let mut state = self.state()?;
        let asked = position..position + buffer.len() as u64;
        let is_bad = |(number, bytes): &(u64, Range<u64>)| {
            *number == self.number && bytes.start < asked.end && asked.start < bytes.end
        };
        if state.is_faulty(Operation::Read) || state.unreadable.iter().any(is_bad) {
            return Err(system_error(rustix::io::Errno::IO));
        }
        let seen = &state.file_mut(self.number).seen;
        let from = (position as usize).min(seen.len());
        let count = buffer.len().min(seen.len() - from);
        buffer[..count].copy_from_slice(&seen[from..from + count]);
        Ok(count)
    }

    /// Serves every other position, so that tests reach both ways. It leaves planned faults to the read that reports them.
    fn read_directly(&self, position: u64, len: usize) -> Option<Bytes> {
        if !position.is_multiple_of(2) || self.state().ok()?.faults.iter().any(|(kind, _)| *kind == Operation::Read) {
            return None;
        }
        let mut buffer = vec![0; len];
        self.read_exact_at(&mut buffer, position).ok().map(|()| Bytes::from(buffer))
    }

    fn read_at_nowait(&self, buffer: &mut [u8], position: u64) -> io::Result<Option<usize>> {
        if self.state()?.cold {
            return Ok(None);
        }
        self.read_at(buffer, position).map(Some)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.state()?.file_mut(self.number).seen.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let number = self.number;
        self.writable()?.change_at_once(Operation::SetLen, |state| state.file_mut(number).set_len(len as usize))
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<bool> {
        let mut state = self.writable()?;
        if state.read_only {
            return Err(system_error(rustix::io::Errno::ROFS));
        }
        if state.is_copy_on_write {
            return Ok(false);
        }
        let end = position + len;
        let grows = end.saturating_sub(state.file_mut(self.number).used());
        if state.bytes_max.is_some_and(|most| state.used() + grows > most) {
            return Err(system_error(rustix::io::Errno::NOSPC));
        }
        let file = state.file_mut(self.number);
        file.allocated = file.allocated.max(end);
        Ok(true)
    }

    fn is_copy_on_write(&self) -> bool {
        self.disk.lock().is_copy_on_write
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state()?;
        let is_last = state.change()?;
        let number = self.number;
        let fails = state.is_faulty(Operation::Sync);
        let (horizon, since) = state.flush_horizon.unwrap_or((u64::MAX, u64::MAX));
        let DiskState { files, random, .. } = &mut *state;
        let file = files.entry(number).or_default();
        if fails {
            // Unwritten bytes count as clean, and no later flush tries again.
            file.flush_some(random);
            return Err(state.write_fault());
        }
        if is_last {
            // The power failure at the restart decides how much of the flush was done.
            return Err(crashed());
        }
        file.flush(horizon, since);
        Ok(())
    }

    fn map(&self, len: u64) -> io::Result<Bytes> {
        let mut state = self.state()?;
        let seen = &state.file_mut(self.number).seen;
        match seen.get(..len as usize) {
            Some(bytes) => Ok(Bytes::copy_from_slice(bytes)),
            None => Err(io::Error::from(io::ErrorKind::InvalidInput)),
        }
    }

    fn has_lost_name(&self) -> bool {
        self.state().is_ok_and(|state| state.names.get(&self.path) != Some(&self.number))
    }

    fn map_is_live(&self) -> bool {
        false
    }
}
