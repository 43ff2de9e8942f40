//! Files and file systems.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{FallocateFlags, MemfdFlags, OFlags, fcntl_getfl, fcntl_setfl};
use rustix::io::{Errno, ReadWriteFlags, retry_on_intr};

/// Magic numbers of ext4, XFS and Btrfs. Others, such as FUSE, may ignore `syncfs`.
const TRUSTED_TYPES: [u32; 3] = [0xEF53, 0x5846_5342, 0x9123_683E];
/// Magic numbers of ZFS, Btrfs and bcachefs. They accept `fallocate`, but a later write may still find no space.
const COPY_ON_WRITE_TYPES: [u32; 3] = [0x2FC1_2FC1, 0x9123_683E, 0xCA45_1A4E];
/// The first version of Linux whose `syncfs` reports failed writes of both data and metadata.
const LINUX_MIN: (u32, u32) = (5, 17);

/// Fills `buffer` from `position` on, up to the end of the file, and returns the number of bytes. Returns `None` if
/// that might have to wait for the disk.
#[inline]
pub fn read_cached(file: &File, buffer: &mut [u8], position: u64) -> io::Result<Option<usize>> {
    let mut read = 0;
    while read < buffer.len() {
        let mut rest = [IoSliceMut::new(&mut buffer[read..])];
        match rustix::io::preadv2(file, &mut rest, position + read as u64, ReadWriteFlags::NOWAIT) {
            Ok(0) => break,
            Ok(count) => read += count,
            Err(Errno::INTR) => {}
            // AGAIN: not cached. NOTSUP, NOSYS: the file system or kernel does not support this, so the read may wait.
            Err(Errno::AGAIN | Errno::NOTSUP | Errno::NOSYS) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Some(read))
}

/// Opens a file for reads that go past the page cache. Their position, length and memory must be aligned to the device's
/// blocks. This call or the first read fails with [`io::ErrorKind::InvalidInput`] if the file system refuses.
pub fn open_for_direct_reads(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path).inspect(skip_access_times)
}

/// Allocates disk space without changing the file's length. Returns false if the file system cannot do that.
pub fn allocate(file: &File, position: u64, len: u64) -> io::Result<bool> {
    match retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, position, len)) {
        Ok(()) => Ok(true),
        Err(Errno::NOTSUP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Returns whether the file system puts every write into new blocks.
pub fn is_copy_on_write(file: &File) -> bool {
    has_type(file, &COPY_ON_WRITE_TYPES)
}

/// Keeps reads from updating the file's access time, which can wait for the file system's journal.
pub fn skip_access_times(file: &File) {
    // Only the file's owner may do this.
    let _ = fcntl_getfl(file).and_then(|flags| fcntl_setfl(file, flags | OFlags::NOATIME));
}

/// Returns whether [`sync_file_system`] is as reliable as flushing each file.
pub fn can_sync_file_system(dir: &File) -> bool {
    let kernel = version(&rustix::system::uname().release().to_string_lossy());
    let reports_failed_writes = kernel.is_some_and(|kernel| kernel >= LINUX_MIN);
    has_type(dir, &TRUSTED_TYPES) && reports_failed_writes
}

/// Flushes the file system that contains `dir`. Reports the write errors that occurred since `dir` was opened.
pub fn sync_file_system(dir: &File) -> io::Result<()> {
    rustix::fs::syncfs(dir)?;
    // On ext4 without a journal, `syncfs` writes some metadata after it has flushed the device's cache. This call
    // flushes that cache again.
    dir.sync_all()
}

/// Creates a file without a name, in memory.
pub fn unnamed() -> io::Result<File> {
    Ok(rustix::fs::memfd_create("flowstone", MemfdFlags::CLOEXEC)?.into())
}

fn has_type(file: &File, types: &[u32]) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|system| types.contains(&(system.f_type as u32)))
}

/// Returns the first two numbers of a kernel release such as `6.1.0-18-amd64`.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|character: char| !character.is_ascii_digit()).map(str::parse);
    let major = numbers.next()?.ok()?;
    let minor = numbers.next()?.ok()?;
    Some((major, minor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_kernels_and_file_systems_are_not_trusted() {
        assert!(version("5.4.0-150-generic") < Some(LINUX_MIN));
        assert_eq!(version("6.10-rc1"), Some((6, 10)));
        assert_eq!(version("custom"), None);
        assert!(!can_sync_file_system(&File::open("/proc").expect("opened")));
    }
}
