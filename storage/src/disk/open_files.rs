//! Limits the number of file descriptors of a disk. A file that is not in use may be closed, and is opened again when
//! needed.
//!
//! The operating system reports a write error only to descriptors that were open when it occurred. So a file with
//! unflushed writes is closed only as a last resort, and is flushed first.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use rustix::io::Errno;

use super::direct_reads::{DIRECT_BYTES_MIN, DirectReads, Front, Target};
use super::large_flush::flush_in_pieces;
use super::locked_dirs::is_at;
use super::priority::Priority;
use super::unflushed::{FlushKind, Unflushed};

/// Maximum number of files that are flushed at once so that they can be closed.
const CLOSING_FLUSHES_MAX: usize = 8;
/// Number of bytes after a miss of the page cache that count as cold.
const COLD_BYTES: u64 = 64 << 20;

/// Tracks the files of one disk, and limits how many of them have an open descriptor.
#[derive(Debug)]
pub(super) struct OpenFiles {
    open_files_max: usize,
    /// Number of files that currently have an open descriptor.
    open: AtomicUsize,
    /// Number of open files that triggers closing the least recently used files. It normally equals `open_files_max`.
    /// It is raised if too few files could be closed last time, so that not every opening repeats the futile search.
    close_files_at: AtomicUsize,
    /// Logical clock for LRU eviction. Only an opening advances it, and only an opening evicts. So the threads that use
    /// open files share no counter that they write.
    clock: AtomicU64,
    /// All live file handles, with or without an open descriptor. Locked only while files are registered or closed, and
    /// never while waiting for the disk.
    files: Mutex<Vec<Weak<RealFile>>>,
    /// The order of the work at each device, by its number. The journal and an archive may have their own.
    priorities: Mutex<BTreeMap<u64, Arc<Priority>>>,
    pub(super) direct_reads: DirectReads,
}

impl OpenFiles {
    pub(super) fn new(open_files_max: usize) -> Self {
        Self {
            open_files_max,
            open: AtomicUsize::new(0),
            close_files_at: AtomicUsize::new(open_files_max),
            clock: AtomicU64::new(0),
            files: Mutex::default(),
            priorities: Mutex::default(),
            direct_reads: DirectReads::default(),
        }
    }

    /// Returns the number of files that have an open descriptor.
    pub(super) fn count(&self) -> usize {
        self.open.load(Ordering::Relaxed)
    }

    pub(super) fn max(&self) -> usize {
        self.open_files_max
    }

    /// See [`Disk::yielded`](super::Disk::yielded).
    pub(super) fn yielded(&self) -> Duration {
        lock(&self.priorities).values().map(|priority| priority.yielded()).sum()
    }

    /// Takes over a file that was just opened at `path`.
    pub(super) fn add(self: &Arc<Self>, file: File, path: &Path, writable: bool) -> Arc<RealFile> {
        let device = file.metadata().map_or(0, |metadata| metadata.dev());
        let priority = Arc::clone(lock(&self.priorities).entry(device).or_default());
        let file = Arc::new(RealFile {
            path: path.to_owned(),
            writable,
            is_copy_on_write: OnceLock::new(),
            open_files: Arc::clone(self),
            last_use: AtomicU64::new(self.clock.fetch_add(1, Ordering::Relaxed)),
            dirty: AtomicBool::new(false),
            unflushed: Unflushed::default(),
            priority,
            missed_at: AtomicU64::new(u64::MAX),
            front: Front::default(),
            descriptor: Mutex::new(Descriptor { file: Some(Arc::new(file)), closing_flush: None }),
        });
        self.open.fetch_add(1, Ordering::Relaxed);
        let mut files = lock(&self.files);
        // Remove dead entries only when the list is full, so that the average cost is constant.
        if files.len() == files.capacity() {
            files.retain(|file| file.strong_count() > 0);
        }
        files.push(Arc::downgrade(&file));
        file
    }

    fn is_at_limit(&self) -> bool {
        self.count() >= self.close_files_at.load(Ordering::Relaxed)
    }

    /// Closes the least recently used files if the open-file limit is reached. Tries to free an eighth of the allowed
    /// descriptors at once, so that eviction is rare.
    fn close_files_at_limit(&self) {
        if !self.is_at_limit() {
            return;
        }
        let step = self.open_files_max.div_ceil(8);
        self.close_oldest((self.count() + step).saturating_sub(self.open_files_max).max(1));
        // Files in use cannot be closed. Trying again at each opening would find no more, so raise the threshold.
        let open = self.count();
        let next = if open < self.open_files_max { self.open_files_max } else { open + step / 2 };
        self.close_files_at.store(next, Ordering::Relaxed);
    }

    /// Closes up to `count` files that are not in use: those without unflushed writes first, and of each kind the least
    /// recently used first.
    fn close_oldest(&self, count: usize) {
        let files: Vec<Arc<RealFile>> = lock(&self.files).iter().filter_map(Weak::upgrade).collect();
        let mut candidates: Vec<((bool, u64), Arc<RealFile>)> = files
            .into_iter()
            .filter(|file| file.descriptor.try_lock().is_ok_and(|descriptor| descriptor.file.is_some()))
            .map(|file| ((file.dirty.load(Ordering::Acquire), file.last_use.load(Ordering::Relaxed)), file))
            .collect();
        candidates.sort_unstable_by_key(|(order, _)| *order);
        let mut closed = 0;
        for ((is_dirty, _), file) in candidates {
            // Each flush delays the caller, so only a few are made at once.
            if closed >= if is_dirty { count.min(CLOSING_FLUSHES_MAX) } else { count } {
                break;
            }
            closed += usize::from(file.close_if_idle());
        }
    }

    /// Opens a file. If the process has run out of file descriptors, closes some other files of this disk and tries
    /// again. Without this retry, a flush that needs a descriptor could fail and stop a replica.
    pub(super) fn open(&self, open: impl Fn() -> io::Result<File>) -> io::Result<File> {
        self.close_files_at_limit();
        let file = match open() {
            Err(error) if is_out_of_descriptors(&error) => {
                self.close_oldest(self.open_files_max.div_ceil(8));
                open()
            }
            opened => opened,
        }?;
        flowstone_platform::files::skip_access_times(&file);
        Ok(file)
    }
}

fn is_out_of_descriptors(error: &io::Error) -> bool {
    [Errno::MFILE, Errno::NFILE].iter().any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

/// A file on the real disk. Its descriptor is opened on demand, and may be closed between uses.
#[derive(Debug)]
pub(super) struct RealFile {
    path: PathBuf,
    writable: bool,
    /// Whether the file system copies on write. Looked up at first use.
    pub(super) is_copy_on_write: OnceLock<bool>,
    open_files: Arc<OpenFiles>,
    last_use: AtomicU64,
    /// Whether the file has unflushed writes.
    dirty: AtomicBool,
    pub(super) unflushed: Unflushed,
    pub(super) priority: Arc<Priority>,
    /// Position of the latest large read that missed the page cache; `u64::MAX` if there was none.
    missed_at: AtomicU64,
    front: Front,
    /// Not locked during reads, writes and the user's flushes.
    descriptor: Mutex<Descriptor>,
}

#[derive(Debug)]
struct Descriptor {
    /// `None` while the file is closed.
    file: Option<Arc<File>>,
    /// Result of the flush that was made to close the file. The user's next flush reports it. An error stays for good.
    closing_flush: Option<Result<(), Errno>>,
}

impl Descriptor {
    /// Returns whether the file was flushed for closing since the last call. Fails if such a flush has ever failed.
    fn take_closing_flush(&mut self) -> io::Result<bool> {
        self.closing_flush.transpose()?;
        Ok(self.closing_flush.take().is_some())
    }
}

impl RealFile {
    /// Returns whether using the file would first close others, which may wait for their flushes.
    pub(super) fn must_close_others(&self) -> bool {
        self.open_files.is_at_limit() && !self.descriptor.try_lock().is_ok_and(|descriptor| descriptor.file.is_some())
    }

    pub(super) fn file(&self) -> io::Result<Arc<File>> {
        self.last_use.store(self.open_files.clock.load(Ordering::Relaxed), Ordering::Relaxed);
        if let Some(file) = &lock(&self.descriptor).file {
            return Ok(Arc::clone(file));
        }
        let opened = self.open_files.open(|| OpenOptions::new().read(true).write(self.writable).open(&self.path))?;
        let mut descriptor = lock(&self.descriptor);
        if let Some(file) = &descriptor.file {
            // Another thread has opened it meanwhile.
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(opened);
        self.open_files.open.fetch_add(1, Ordering::Relaxed);
        self.open_files.clock.fetch_add(1, Ordering::Relaxed);
        descriptor.file = Some(Arc::clone(&file));
        Ok(file)
    }

    /// Returns whether the file's path still leads to it. Does not count as a use, and opens no descriptor.
    pub(super) fn is_at_its_path(&self) -> io::Result<bool> {
        let open = lock(&self.descriptor).file.clone();
        open.map_or_else(|| self.path.try_exists(), |file| is_at(&file, &self.path))
    }

    /// Returns whether a read at `position` follows one that missed the page cache. It may then find its bytes cached
    /// only because the system reads ahead, and cause more of that.
    pub(super) fn is_cold_at(&self, position: u64) -> bool {
        position.checked_sub(self.missed_at.load(Ordering::Relaxed)).is_some_and(|after| after < COLD_BYTES)
    }

    pub(super) fn note_miss_at(&self, position: u64) {
        self.missed_at.store(position, Ordering::Relaxed);
    }

    /// See [`DiskFile::read_directly`](super::DiskFile::read_directly).
    pub(super) fn try_direct_read(&self, position: u64, len: usize) -> Option<Bytes> {
        let reads = &self.open_files.direct_reads;
        if len < DIRECT_BYTES_MIN || !reads.are_on() || !self.priority.is_in_force() {
            return None;
        }
        let file = self.file().ok()?;
        let target = Target { file: &file, path: &self.path, front: &self.front, priority: &self.priority };
        reads.read(&target, position, len)
    }

    /// Reads `len` bytes from the device. Returns `None` if direct reads of this file are off or impossible.
    pub(super) fn read_past_cache(&self, position: u64, len: usize) -> io::Result<Option<Bytes>> {
        let file = self.file()?;
        let target = Target { file: &file, path: &self.path, front: &self.front, priority: &self.priority };
        self.open_files.direct_reads.read_past_cache(&target, position, len)
    }

    /// Returns whether small flushes come first at any device of the file's disk.
    pub(super) fn has_small_writers(&self) -> bool {
        lock(&self.open_files.priorities).values().any(|priority| priority.is_in_force())
    }

    /// Runs an operation that modifies the file, and marks the file as having unflushed writes.
    pub(super) fn change<T>(&self, change: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
        let file = self.file()?;
        self.dirty.store(true, Ordering::Release);
        let changed = change(&file);
        // Set it again: a flush that began during the change has cleared it and may not cover the change. Do so before
        // this reference to the descriptor is dropped, so that the file is never seen as idle and clean.
        self.dirty.store(true, Ordering::Release);
        changed
    }

    /// Makes the file's bytes and length durable.
    pub(super) fn flush(&self, kind: FlushKind) -> io::Result<()> {
        let open = {
            let mut descriptor = lock(&self.descriptor);
            if descriptor.take_closing_flush()? && !self.dirty.load(Ordering::Acquire) {
                // It may have been deleted since, and could then not be opened again.
                return Ok(());
            }
            descriptor.file.clone()
        };
        let file = open.map_or_else(|| self.file(), Ok)?;
        // Check again: another thread may have flushed and closed the file since the first check. That cannot happen
        // any more, because `file` holds its descriptor.
        lock(&self.descriptor).take_closing_flush()?;
        // Clear it first: a write during the flush may not be covered, and sets it again.
        self.dirty.store(false, Ordering::Release);
        self.flush_written(&file, kind).inspect_err(|_| self.dirty.store(true, Ordering::Release))
    }

    fn flush_written(&self, file: &File, kind: FlushKind) -> io::Result<()> {
        let whole = || {
            self.unflushed.take();
            file.sync_data()
        };
        match kind {
            FlushKind::Small => self.priority.flush_first(whole),
            FlushKind::Bulk => flush_in_pieces(file, &self.unflushed, &self.priority),
            FlushKind::Other => whole(),
        }
    }

    /// Closes the file unless it is in use, and returns whether it did.
    fn close_if_idle(&self) -> bool {
        let Ok(mut descriptor) = self.descriptor.try_lock() else { return false };
        // The descriptor is all that is left of a deleted file.
        if descriptor.file.as_ref().is_some_and(|file| file.metadata().is_ok_and(|file| file.nlink() == 0)) {
            return false;
        }
        // A use in progress holds a second reference. If it is a write, it may not have set `dirty` yet.
        let Some(file) = descriptor.file.take_if(|file| Arc::strong_count(file) == 1) else { return false };
        // The count is read without ordering, and the last write has set `dirty` before it dropped its reference.
        fence(Ordering::Acquire);
        // The lock is held during the flush, so that the user's next flush waits for its result.
        if self.dirty.swap(false, Ordering::AcqRel) && !matches!(descriptor.closing_flush, Some(Err(_))) {
            // The caller may be a shard, so this flush waits for no turn.
            let flushed = flush_in_pieces(&file, &self.unflushed, &Priority::default());
            descriptor.closing_flush = Some(flushed.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO)));
        }
        self.open_files.open.fetch_sub(1, Ordering::Relaxed);
        true
    }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        if lock(&self.descriptor).file.is_some() {
            self.open_files.open.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Locks a mutex even if a thread panicked while it held the lock. The protected data is always consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, DiskFile, OpenMode, RealDisk};

    const OPEN_MAX: usize = 8;

    /// Creates many more files than may be open, and writes each one's number into it without a flush.
    fn unflushed_files(disk: &RealDisk, dir: &Path) -> Vec<Arc<dyn DiskFile>> {
        let create = |number: u8| {
            let file = disk.open(&dir.join(number.to_string()), OpenMode::CreateNew).expect("created");
            file.write_at(&[number], 0).expect("written");
            assert!(disk.open_files() <= OPEN_MAX, "{} files are open", disk.open_files());
            file
        };
        (0..30).map(create).collect()
    }

    #[test]
    fn unflushed_files_keep_the_limit_and_their_bytes() {
        let (disk, dir) = (RealDisk::new(OPEN_MAX), tempfile::tempdir().expect("a folder"));
        for (file, number) in unflushed_files(&disk, dir.path()).iter().zip(0..) {
            let mut byte = [0];
            file.read_exact_at(&mut byte, 0).expect("read");
            assert_eq!(byte, [number]);
            file.sync_data().expect("flushed");
        }
    }

    #[test]
    fn reading_will_not_update_the_access_time() {
        let (disk, dir) = (RealDisk::new(OPEN_MAX), tempfile::tempdir().expect("a folder"));
        let file = disk.open_files.open(|| File::create(dir.path().join("segment"))).expect("created");
        let flags = rustix::fs::fcntl_getfl(&file).expect("open");
        assert_eq!(flags.contains(rustix::fs::OFlags::NOATIME), !flowstone_platform::IS_PORTABLE);
    }

    #[test]
    fn read_from_device_gets_unflushed_bytes_and_fails_beyond_the_end() {
        let (disk, dir) = (RealDisk::new(OPEN_MAX), tempfile::tempdir().expect("a folder"));
        let file = disk.open(&dir.path().join("segment"), OpenMode::CreateNew).expect("created");
        let written: Vec<u8> = (0..10_000_u32).map(|number| (number % 251) as u8).collect();
        file.write_at(&written, 0).expect("written");
        let mut read = vec![0; 5_001];
        file.read_from_device(&mut read, 4_999).expect("read");
        assert_eq!(read, written[4_999..]);
        let error = file.read_from_device(&mut read, 5_000).expect_err("too short");
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn deleted_file_can_be_flushed_after_it_was_closed() {
        let (disk, dir) = (RealDisk::new(OPEN_MAX), tempfile::tempdir().expect("a folder"));
        let files = unflushed_files(&disk, dir.path());
        disk.remove_file(&dir.path().join("0")).expect("removed");
        files[0].sync_data().expect("flushed");
    }

    #[test]
    fn read_that_must_not_wait_closes_no_file() {
        let (disk, dir) = (RealDisk::new(OPEN_MAX), tempfile::tempdir().expect("a folder"));
        let files = unflushed_files(&disk, dir.path());
        assert_eq!(files[0].read_at_nowait(&mut [0], 0).expect("no error"), None);
    }

    #[test]
    fn large_flush_ends_and_cut_read_keeps_its_bytes_while_they_yield() {
        let (disk, dir) = (RealDisk::new(OPEN_MAX), tempfile::tempdir().expect("a folder"));
        let path = dir.path().join("segment");
        let file = disk.open_files.add(File::create_new(&path).expect("created"), &path, true);
        let written: Vec<u8> = (0..3_000_000_u32).map(|number| (number % 251) as u8).collect();
        assert!(!file.must_yield(written.len()));
        file.priority.keep_in_force();
        file.priority.flush_first(|| ());
        assert!(file.must_yield(written.len()) && !file.must_yield(1_000));
        file.write_at(&written, 5).expect("written");
        file.sync_data().expect("flushed");
        assert!(file.unflushed.range().is_empty());
        file.note_miss_at(5);
        assert_eq!([4, 5, 4 + COLD_BYTES, 5 + COLD_BYTES].map(|at| file.is_cold_at(at)), [false, true, true, false]);
        let mut read = vec![0; written.len()];
        file.read_exact_yielding(&mut read, 5).expect("read");
        assert!(read == written);
        assert_eq!(file.read_exact_yielding(&mut read, 6).map_err(|it| it.kind()), Err(io::ErrorKind::UnexpectedEof));
    }

    #[test]
    fn file_that_is_used_between_openings_stays_open() {
        let (disk, dir) = (RealDisk::new(OPEN_MAX), tempfile::tempdir().expect("a folder"));
        let path = dir.path().join("used");
        let used = disk.open_files.add(File::create_new(&path).expect("created"), &path, true);
        let create = |number: u8| {
            used.len().expect("a length");
            let other = disk.open(&dir.path().join(number.to_string()), OpenMode::CreateNew).expect("created");
            assert!(lock(&used.descriptor).file.is_some(), "closed for file {number}");
            other
        };
        let _others: Vec<_> = (0..30).map(create).collect();
    }

    #[test]
    fn flushed_files_are_closed_first() {
        let (disk, dir) = (RealDisk::new(OPEN_MAX), tempfile::tempdir().expect("a folder"));
        let oldest = disk.open_files.add(tempfile::tempfile().expect("a file"), Path::new(""), true);
        oldest.write_at(b"x", 0).expect("written");
        let create = |number: u8| disk.open(&dir.path().join(number.to_string()), OpenMode::CreateNew);
        let _others: Vec<_> = (0..30).map(|number| create(number).expect("created")).collect();
        assert!(lock(&oldest.descriptor).file.is_some());
    }

    #[test]
    fn failed_flush_before_closing_fails_the_later_flushes() {
        let (disk, dir) = (RealDisk::new(OPEN_MAX), tempfile::tempdir().expect("a folder"));
        // `/dev/null` can be written but not flushed. The file that is opened again in its place could be flushed.
        let healthy = tempfile::NamedTempFile::new().expect("a file");
        let broken = OpenOptions::new().write(true).open("/dev/null").expect("opened");
        let file = disk.open_files.add(broken, healthy.path(), true);
        file.write_at(b"lost", 0).expect("written");
        let _others = unflushed_files(&disk, dir.path());
        assert!(lock(&file.descriptor).file.is_none());
        assert!(file.sync_data().is_err());
        file.write_at(b"later", 4).expect("written");
        assert!(file.sync_data().is_err());
    }
}

#[cfg(test)]
mod direct_read_tests {
    use std::time::SystemTime;

    use rustix::fs::{Advice, fadvise};

    use super::*;
    use crate::disk::mmap::is_cached;
    use crate::disk::{DiskFile, RealDisk};

    const MIB: usize = 1 << 20;

    /// A file that was written long ago and has left the page cache, beside frequent small flushes.
    struct Old {
        disk: RealDisk,
        file: Arc<RealFile>,
        written: Vec<u8>,
        _dir: tempfile::TempDir,
    }

    impl Old {
        /// Returns `None` where temporary files have no direct reads, or stay in memory.
        fn new(bytes: usize) -> Option<Self> {
            let (disk, dir) = (RealDisk::new(8), tempfile::tempdir().expect("a folder"));
            let path = dir.path().join("segment");
            let file = disk.open_files.add(File::create_new(&path).expect("created"), &path, true);
            let written: Vec<u8> = (0..bytes).map(|number| (number % 251) as u8).collect();
            file.write_at(&written, 0).and_then(|()| file.sync_data()).expect("written");
            file.priority.keep_in_force();
            let old = Self { disk, file, written, _dir: dir };
            old.set_modified(SystemTime::UNIX_EPOCH);
            old.evict_from(0);
            (flowstone_platform::files::open_for_direct_reads(&path).is_ok() && !old.is_cached(0)).then_some(old)
        }

        fn set_modified(&self, time: SystemTime) {
            self.file.file().and_then(|file| file.set_modified(time)).expect("set");
        }

        fn evict_from(&self, position: usize) {
            fadvise(&*self.file.file().expect("open"), position as u64, None, Advice::DontNeed).expect("evicted");
        }

        fn is_cached(&self, position: u64) -> bool {
            is_cached(&self.file.file().expect("open"), &(position..position + 1)).expect("mapped")
        }

        fn truncate(&self) {
            self.file.set_len(5).expect("truncated");
            self.set_modified(SystemTime::UNIX_EPOCH);
        }

        fn replace(&self) {
            std::fs::remove_file(&self.file.path).expect("removed");
            std::fs::write(&self.file.path, vec![0; self.written.len()]).expect("written");
        }

        /// Returns whether the read is direct. If so, checks its bytes.
        fn reads_directly(&self, position: usize, len: usize) -> bool {
            self.file.priority.flush_first(|| ());
            let read = self.file.read_directly(position as u64, len);
            read.inspect(|read| assert!(read[..] == self.written[position..position + len])).is_some()
        }
    }

    #[test]
    fn direct_reads_return_any_range_and_leave_the_page_cache_alone() {
        let lens = [MIB, MIB + 1, DIRECT_BYTES_MIN, 320 << 10, 700_001, 3 * MIB - 5];
        let Some(old) = Old::new(lens.iter().sum()) else { return };
        let mut position = 0;
        for len in lens {
            assert!(old.reads_directly(position, len), "{len} bytes at {position}");
            assert!(!old.is_cached(position as u64));
            position += len;
        }
        assert_eq!(old.disk.open_files(), 1);
    }

    #[test]
    fn read_is_not_direct_if_it_is_small_turned_off_or_its_file_is_in_use_or_gone() {
        type Change = fn(&Old);
        let cases: [(&str, Change, usize); 7] = [
            ("small", |_| (), DIRECT_BYTES_MIN - 1),
            ("turned off", |old| old.disk.turn_off_direct_reads(), MIB),
            ("cached", |old| drop(std::fs::read(&old.file.path)), MIB),
            ("written", |old| old.set_modified(SystemTime::now() + Duration::from_secs(600)), MIB),
            ("truncated", Old::truncate, MIB),
            ("deleted", |old| std::fs::remove_file(&old.file.path).expect("removed"), MIB),
            ("replaced", Old::replace, MIB),
        ];
        for (name, change, len) in cases {
            let Some(old) = Old::new(MIB) else { return };
            change(&old);
            assert!(!old.reads_directly(0, len), "{name}");
        }
    }

    #[test]
    fn bytes_that_the_system_has_read_ahead_are_read_directly() {
        let Some(old) = Old::new(20 * MIB) else { return };
        old.file.read_exact_at(&mut vec![0; 20 * MIB], 0).expect("read");
        assert!(!old.reads_directly(0, MIB));
        old.evict_from(4 * MIB);
        assert!(old.reads_directly(0, MIB));
    }
}
