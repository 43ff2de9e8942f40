//! File permissions: only the owner may read a data directory, since it contains all records of users.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// Permissions of a new file: only the owner may read and write it.
pub(crate) const FILE_MODE: u32 = 0o600;
/// Permissions of a new directory: only the owner may use it.
pub(crate) const DIR_MODE: u32 = 0o700;
/// Permission bits of the group and of all other users.
const OF_OTHERS: u32 = 0o077;

/// Makes `dir` and everything in it accessible only to the owner. A directory's permissions are changed after those
/// of its contents, so a directory that is already private can be skipped entirely.
// STORED(0.1.0): It created data directories that others could read.
pub(crate) fn protect(dir: &Path) -> io::Result<()> {
    // The directory may be named by a symbolic link. Links inside it are not followed.
    let found = fs::metadata(dir)?;
    if found.mode() & OF_OTHERS == 0 {
        return Ok(());
    }
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            protect(&entry.path())?;
        } else if kind.is_file() {
            let found = entry.metadata()?;
            restrict(&entry.path(), found.mode())?;
        }
    }
    restrict(dir, found.mode())
}

fn restrict(path: &Path, mode: u32) -> io::Result<()> {
    if mode & OF_OTHERS == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & 0o7777 & !OF_OTHERS))
}
