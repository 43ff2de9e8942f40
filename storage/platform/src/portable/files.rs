//! Files and file systems.

use std::fs::File;
use std::io;
use std::path::Path;

/// Returns `None`: any read might have to wait for the disk, so the caller passes it to a thread that may wait.
pub fn read_cached(_file: &File, _buffer: &mut [u8], _position: u64) -> io::Result<Option<usize>> {
    Ok(None)
}

/// Fails, so the caller reads through the page cache.
pub fn open_for_direct_reads(_path: &Path) -> io::Result<File> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "only Linux has direct reads"))
}

/// Returns false: disk space is not allocated ahead, so the caller checks the free space instead.
pub fn allocate(_file: &File, _position: u64, _len: u64) -> io::Result<bool> {
    Ok(false)
}

/// Returns true. That holds for APFS, and is the careful answer for any other file system.
pub fn is_copy_on_write(_file: &File) -> bool {
    true
}

/// Does nothing: access times are an option of the mount.
pub fn skip_access_times(_file: &File) {}

/// Returns false, so the caller flushes each file. `sync` may return early, and reports no errors.
pub fn can_sync_file_system(_dir: &File) -> bool {
    false
}

/// Fails: see [`can_sync_file_system`].
pub fn sync_file_system(_dir: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Creates a file without a name, in the folder for temporary files.
pub fn unnamed() -> io::Result<File> {
    tempfile::tempfile()
}
