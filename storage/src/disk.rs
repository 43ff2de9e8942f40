//! File access for the log. The trait [`Disk`] defines the file operations, and this module implements them for the
//! real disk.
//!
//! All code in this crate uses an `Arc<dyn Disk>`, so that tests can substitute [`SimDisk`](crate::sim_disk::SimDisk).
//! `SimDisk` simulates torn writes, lost writes and I/O errors.

mod blocks;
mod direct_reads;
pub(crate) mod disk_space;
pub(crate) mod file_system;
pub mod flush;
mod large_flush;
mod locked_dirs;
pub(crate) mod mapped_files;
pub(crate) mod mmap;
mod open_files;
mod priority;
pub(crate) mod protect;
pub mod small_file;
mod unflushed;

use std::any::Any;
use std::fmt::Debug;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, IoSlice};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use flowstone_platform::files;
use flowstone_protocol::Timestamp;
use rustix::io::Errno;

use self::locked_dirs::LockedDirs;
pub use self::locked_dirs::Whereabouts;
use self::open_files::{OpenFiles, RealFile};
use self::priority::SMALL_BYTES;
pub use self::priority::small_writes_come_first;
use self::protect::{DIR_MODE, FILE_MODE};
use self::unflushed::FlushKind;

/// How [`Disk::open`] opens a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Open an existing file for reading.
    Read,
    /// Open an existing file for reading and writing.
    ReadWrite,
    /// Create a file for reading and writing. Fails if the file exists.
    CreateNew,
}

/// Lock on a directory. Dropping it releases the lock.
pub type DirLock = Box<dyn Any + Send + Sync>;

/// A file system with the operations that the log needs.
pub trait Disk: Send + Sync + Debug {
    /// Opens or creates a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Creates a directory and its parents. Succeeds if the directory exists.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Makes a directory and its contents accessible to their owner only.
    fn protect(&self, path: &Path) -> io::Result<()> {
        let _ = path;
        Ok(())
    }
    /// Returns the names of the files and directories in a directory, in no particular order.
    fn read_dir(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Renames a file, and replaces any file that has the new name. Also renames a directory, if the new name is not in
    /// use.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Gives the file `from` a second name. Fails if the file system has no hard links.
    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let _ = (from, to);
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Removes a file.
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    /// Removes an empty directory.
    fn remove_dir(&self, path: &Path) -> io::Result<()>;
    /// Removes a directory and everything in it.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;
    /// Flushes a directory: makes the names of its files and directories durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Returns the file system that contains the directory `path`; `None` if it cannot be flushed reliably as a whole.
    /// Call this before the writes that are to be flushed. Otherwise their failure may go unnoticed.
    fn file_system(&self, path: &Path) -> Option<Box<dyn FileSystem>> {
        let _ = path;
        None
    }
    /// Returns whether a file or directory with this path exists.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Returns the length of a file, without opening it.
    fn file_len(&self, path: &Path) -> io::Result<u64>;
    /// Returns the time at which a file was last written; `None` if the disk does not store that time.
    fn modified(&self, path: &Path) -> io::Result<Option<Timestamp>> {
        let _ = path;
        Ok(None)
    }
    /// Returns a number that differs between the directory `path` and a copy of it, and survives a restart.
    fn fingerprint(&self, path: &Path) -> io::Result<u32> {
        Ok(crc32fast::hash(path.as_os_str().as_encoded_bytes()))
    }
    /// Returns the number of available bytes on the file system that contains `path`.
    fn available_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Returns the size of the file system that contains `path`; `None` if it is unknown.
    fn total_bytes(&self, path: &Path) -> Option<u64> {
        let _ = path;
        None
    }
    /// Returns whether `mapped`, a part of a result of [`DiskFile::map`], can be read without waiting for the disk.
    fn is_in_memory(&self, mapped: &[u8]) -> bool {
        mmap::is_in_memory(mapped)
    }
    /// Returns the shared counter of logs that are open on this disk. The reserve of free disk space grows with this
    /// count, because each log must write a little before it can delete data from a full disk.
    fn open_logs(&self) -> &Arc<AtomicUsize>;
    /// Returns how many files can be open at once. Beyond that, files are flushed and closed behind their handles.
    fn open_files_max(&self) -> usize {
        usize::MAX
    }
    /// Returns for how long large flushes and reads have waited so that small flushes come first, summed over threads.
    fn yielded(&self) -> Duration {
        Duration::ZERO
    }
    /// Locks the file at `path` for this process, creating it if needed. Returns `None` if another process holds the
    /// lock.
    fn lock(&self, path: &Path) -> io::Result<Option<DirLock>>;
    /// Returns what has become of the file that this process has locked at `path`.
    fn whereabouts(&self, path: &Path) -> io::Result<Whereabouts> {
        Ok(if self.exists(path)? { Whereabouts::InPlace } else { Whereabouts::Deleted })
    }
    /// Returns a number that changes when the directory `path` is replaced, or gains or loses a name; `None` if that is
    /// unknown. Changes within one tick of the file system's clock may give the same number.
    fn dir_stamp(&self, path: &Path) -> Option<u64> {
        let _ = path;
        None
    }
}

/// A file system that can be flushed as a whole.
pub trait FileSystem: Send + Sync + Debug {
    /// Makes all files and directories durable. Also waits for all unrelated writes, those of other programs too, so
    /// it is only worth its cost in place of many single flushes.
    fn sync(&self) -> io::Result<()>;
    /// Returns whether the existing `path` is on this file system, and not behind a mount point or link to another.
    fn contains(&self, path: &Path) -> io::Result<bool>;
}

/// An open file. All positions and lengths are in bytes.
pub trait DiskFile: Send + Sync + Debug {
    /// Writes all parts, one after another, from `position` on. After an error any of the bytes may have been written.
    fn write_vectored_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()>;

    /// Writes all of `bytes` at `position`.
    fn write_at(&self, bytes: &[u8], position: u64) -> io::Result<()> {
        self.write_vectored_at(&[IoSlice::new(bytes)], position)
    }

    /// Reads up to `buffer.len()` bytes from `position` on. Returns the number of bytes read, which is less than
    /// `buffer.len()` only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize>;

    /// Fills `buffer` with the bytes from `position` on. Fails with [`io::ErrorKind::UnexpectedEof`] if the file is too
    /// short.
    fn read_exact_at(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        match self.read_at(buffer, position)? {
            read if read == buffer.len() => Ok(()),
            read => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                format!("read only {read} of {} bytes at position {position}", buffer.len()),
            )),
        }
    }

    /// Reads like [`DiskFile::read_exact_at`], but a large read from the device lets small flushes come first.
    fn read_exact_yielding(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        self.read_exact_at(buffer, position)
    }

    /// Reads `len` bytes from `position` on past the page cache, if that delays small flushes less. Returns `None` if it
    /// does not, and after any failure. The caller then uses [`DiskFile::read_exact_yielding`].
    fn read_directly(&self, position: u64, len: usize) -> Option<Bytes> {
        let _ = (position, len);
        None
    }

    /// Reads like [`DiskFile::read_exact_yielding`], but past the page cache if the disk has direct reads. So it sees
    /// damage and read errors that cached pages hide. A write to the file may have to wait for it.
    fn read_from_device(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        self.read_exact_yielding(buffer, position)
    }

    /// Returns whether a read of `bytes` belongs on a thread pool even if they are cached, because small writes need
    /// the caller's thread.
    fn must_yield(&self, bytes: usize) -> bool {
        let _ = bytes;
        false
    }

    /// Reads like [`DiskFile::read_at`], but returns `None` if it would have to wait for the disk.
    fn read_at_nowait(&self, buffer: &mut [u8], position: u64) -> io::Result<Option<usize>>;

    /// Returns the file's length.
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Truncates the file, or extends it with zeros. Disk space allocated past `len` is freed.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Allocates disk space for `len` bytes from `position` on, so that writing there cannot fail on a full disk. The
    /// length of the file stays the same. Returns `Ok(false)` if the file system does not support this.
    fn allocate(&self, position: u64, len: u64) -> io::Result<bool>;

    /// Returns whether the file system puts every write into new blocks, as ZFS and Btrfs do. Allocating space or
    /// writing zeros ahead then reserves nothing: any write can fail on a full disk.
    fn is_copy_on_write(&self) -> bool {
        false
    }

    /// Flushes the file: makes its bytes and length durable. After an error it is unknown which of the unflushed bytes
    /// are durable. A large flush lets small ones come first at the device.
    fn sync_data(&self) -> io::Result<()>;

    /// Flushes like [`DiskFile::sync_data`], and counts as a small flush whatever its size.
    fn sync_data_first(&self) -> io::Result<()> {
        self.sync_data()
    }

    /// Memory-maps the first `len` bytes of the file read-only, or copies them if the disk cannot map files. The caller
    /// must not modify or truncate these bytes afterwards: see `mmap.rs`.
    fn map(&self, len: u64) -> io::Result<Bytes>;

    /// Returns whether later writes to the file are visible through its existing memory maps.
    fn map_is_live(&self) -> bool;

    /// Returns whether it is certain that the path by which the file was opened no longer leads to it. Writes and
    /// flushes of such a file still succeed.
    fn has_lost_name(&self) -> bool {
        false
    }
}

/// Returns whether an error means that the disk, or the user's quota, is full.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// The real file system of this machine.
///
/// The number of open files is limited. Above the limit, the least recently used files are closed, and reopened when
/// needed.
#[derive(Clone, Debug)]
pub struct RealDisk {
    open_files: Arc<OpenFiles>,
    open_logs: Arc<AtomicUsize>,
    locked_dirs: Arc<LockedDirs>,
}

impl RealDisk {
    /// Returns a disk that keeps at most about `open_files_max` files open.
    pub fn new(open_files_max: usize) -> Self {
        let open_files = Arc::new(OpenFiles::new(open_files_max.max(8)));
        Self { open_files, open_logs: Arc::default(), locked_dirs: Arc::default() }
    }

    /// Creates a `RealDisk` that keeps at most half as many files open as the process's limit allows. The other half of
    /// the limit is left for sockets.
    pub fn with_process_limit() -> Self {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(1 << 20);
        Self::new(usize::try_from(limit / 2).unwrap_or(1 << 19).min(1 << 19))
    }

    /// Makes all reads of this disk and its clones go through the page cache.
    pub fn turn_off_direct_reads(&self) {
        self.open_files.direct_reads.turn_off();
    }

    /// Returns the number of open files.
    pub fn open_files(&self) -> usize {
        self.open_files.count()
    }
}

impl Default for RealDisk {
    fn default() -> Self {
        Self::with_process_limit()
    }
}

/// Maximum number of parts that one `pwritev` accepts (`IOV_MAX`).
const PARTS_MAX: usize = 1024;

impl DiskFile for RealFile {
    fn write_vectored_at(&self, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.unflushed.note_write(position, parts.iter().map(|part| part.len() as u64).sum());
        self.change(|file| write_parts(file, parts, position))
    }

    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let file = self.file()?;
        let mut read = 0;
        while read < buffer.len() {
            let rest = &mut buffer[read..];
            match retry_interrupted(|| rustix::io::pread(&*file, &mut *rest, position + read as u64))? {
                0 => break,
                count => read += count,
            }
        }
        Ok(read)
    }

    fn read_exact_yielding(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        if (buffer.len() as u64) < SMALL_BYTES || !self.priority.is_in_force() {
            return self.read_exact_at(buffer, position);
        }
        if !self.is_cold_at(position) {
            if self.read_at_nowait(buffer, position).is_ok_and(|read| read == Some(buffer.len())) {
                return Ok(());
            }
            self.note_miss_at(position);
        }
        let mut read = 0;
        while (buffer.len() - read) as u64 >= SMALL_BYTES {
            let bytes = self.priority.wait_to_read(buffer.len() - read);
            self.read_exact_at(&mut buffer[read..read + bytes], position + read as u64)?;
            read += bytes;
        }
        if read == buffer.len() { Ok(()) } else { self.read_exact_at(&mut buffer[read..], position + read as u64) }
    }

    fn read_directly(&self, position: u64, len: usize) -> Option<Bytes> {
        self.try_direct_read(position, len)
    }

    fn read_from_device(&self, buffer: &mut [u8], position: u64) -> io::Result<()> {
        match self.read_past_cache(position, buffer.len())? {
            Some(bytes) => buffer.copy_from_slice(&bytes),
            None => self.read_exact_yielding(buffer, position)?,
        }
        Ok(())
    }

    fn must_yield(&self, bytes: usize) -> bool {
        bytes as u64 >= SMALL_BYTES && self.has_small_writers()
    }

    fn read_at_nowait(&self, buffer: &mut [u8], position: u64) -> io::Result<Option<usize>> {
        if self.must_close_others() {
            return Ok(None);
        }
        files::read_cached(&*self.file()?, buffer, position)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file()?.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(|file| file.set_len(len))
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<bool> {
        if len == 0 {
            return Ok(true);
        }
        if self.is_copy_on_write() {
            return Ok(false);
        }
        self.change(|file| files::allocate(file, position, len))
    }

    fn is_copy_on_write(&self) -> bool {
        *self.is_copy_on_write.get_or_init(|| self.file().is_ok_and(|file| files::is_copy_on_write(&file)))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.flush(self.unflushed.begin_flush())
    }

    fn sync_data_first(&self) -> io::Result<()> {
        self.flush(FlushKind::Small)
    }

    fn map(&self, len: u64) -> io::Result<Bytes> {
        mmap::map_file(&self.file()?, len)
    }

    fn has_lost_name(&self) -> bool {
        matches!(self.is_at_its_path(), Ok(false))
    }

    fn map_is_live(&self) -> bool {
        true
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode == OpenMode::CreateNew {
            self.locked_dirs.check_may_create(path)?;
        }
        let writable = mode != OpenMode::Read;
        let mut options = OpenOptions::new();
        options.read(true).write(writable).create_new(mode == OpenMode::CreateNew).mode(FILE_MODE);
        let file = self.open_files.open(|| options.open(path))?;
        Ok(self.open_files.add(file, path, writable))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.locked_dirs.check_may_create(path)?;
        // Another thread may remove an empty parent before its child is created, or between the attempt to create it and
        // the check that it exists: then try again.
        let mut left = 8;
        loop {
            match DirBuilder::new().recursive(true).mode(DIR_MODE).create(path) {
                Err(error)
                    if left > 0 && matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists) =>
                {
                    self.locked_dirs.create_deleted_target(path)?;
                    left -= 1
                }
                made => return made,
            }
        }
    }

    fn protect(&self, path: &Path) -> io::Result<()> {
        protect::protect(path)
    }

    fn read_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(path)? {
            // Ignore names that are not UTF-8: this program does not write such files.
            if let Ok(name) = entry?.file_name().into_string() {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn hard_link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.open_files.open(|| File::open(path))?.sync_all()
    }

    fn file_system(&self, path: &Path) -> Option<Box<dyn FileSystem>> {
        file_system::open(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn file_len(&self, path: &Path) -> io::Result<u64> {
        Ok(fs::metadata(path)?.len())
    }

    fn modified(&self, path: &Path) -> io::Result<Option<Timestamp>> {
        let since_1970 = fs::metadata(path)?.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(Some(Timestamp::new(i64::try_from(since_1970.as_millis()).unwrap_or(i64::MAX))))
    }

    fn fingerprint(&self, path: &Path) -> io::Result<u32> {
        // The device's number may change with a restart of the machine.
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(fs::canonicalize(path)?.as_os_str().as_encoded_bytes());
        hasher.update(&fs::metadata(path)?.ino().to_le_bytes());
        Ok(hasher.finalize())
    }

    fn available_bytes(&self, path: &Path) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(path)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn total_bytes(&self, path: &Path) -> Option<u64> {
        let stat = rustix::fs::statvfs(path).ok()?;
        Some(stat.f_blocks.saturating_mul(stat.f_frsize)).filter(|bytes| *bytes > 0)
    }

    fn open_logs(&self) -> &Arc<AtomicUsize> {
        &self.open_logs
    }

    fn open_files_max(&self) -> usize {
        self.open_files.max()
    }

    fn yielded(&self) -> Duration {
        self.open_files.yielded()
    }

    fn whereabouts(&self, path: &Path) -> io::Result<Whereabouts> {
        self.locked_dirs.whereabouts(path)
    }

    fn dir_stamp(&self, path: &Path) -> Option<u64> {
        let dir = fs::metadata(path).ok()?;
        // Unlike the time of modification, no program can set this time back.
        let state = (dir.dev(), dir.ino(), dir.ctime(), dir.ctime_nsec());
        Some(BuildHasherDefault::<DefaultHasher>::default().hash_one(state))
    }

    fn lock(&self, path: &Path) -> io::Result<Option<DirLock>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Some(Box::new(self.locked_dirs.add(path, file)?))),
            Err(fs::TryLockError::WouldBlock) => Ok(None),
            Err(fs::TryLockError::Error(error)) => Err(error),
        }
    }
}

/// Writes the buffers in `parts` to `file`, one after another, starting at byte `position`.
fn write_parts(file: &File, parts: &[IoSlice<'_>], position: u64) -> io::Result<()> {
    let mut position = position;
    for parts in parts.chunks(PARTS_MAX) {
        let whole: usize = parts.iter().map(|part| part.len()).sum();
        let mut written = retry_interrupted(|| rustix::io::pwritev(file, parts, position))?;
        // A short write is rare (2 GiB, a signal, a full disk). Write the rest part by part.
        if written < whole {
            let mut skip = written;
            for part in parts {
                let mut rest = &part[skip.min(part.len())..];
                skip = skip.saturating_sub(part.len());
                while !rest.is_empty() {
                    let at = position + written as u64;
                    match retry_interrupted(|| rustix::io::pwrite(file, rest, at))? {
                        0 => return Err(io::Error::from(io::ErrorKind::WriteZero)),
                        count => {
                            written += count;
                            rest = &rest[count..];
                        }
                    }
                }
            }
        }
        position += whole as u64;
    }
    Ok(())
}

fn retry_interrupted<T>(mut call: impl FnMut() -> rustix::io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Ok(value) => return Ok(value),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}
