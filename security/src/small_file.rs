//! Reads a file that a user has named, and that must be small: a certificate, a key or a configuration.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// A system's bundle of all public CAs has about a tenth of this.
const MIB_MAX: u64 = 4;

/// Returns the content of a file.
///
/// # Errors
/// Also if it has more than 4 MiB. No more is read, so the file may be endless. The error does not contain the path.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(path, MIB_MAX)
}

/// Like [`read`], with another limit.
///
/// # Errors
/// As [`read`].
pub fn read_at_most(path: &Path, mib_max: u64) -> io::Result<Vec<u8>> {
    let (file, bytes_max) = (File::open(path)?, mib_max << 20);
    // A buffer that grows would leave copies of a private key in freed memory.
    let mut bytes = Vec::with_capacity(file.metadata()?.len().min(bytes_max) as usize + 1);
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it is larger than {mib_max} MiB")));
    }
    Ok(bytes)
}
