//! Read-only memory maps of segment files: the crate's only `unsafe` code.

// Mapping a file cannot be expressed in safe Rust, so this module may use `unsafe`.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

use crate::mapped_files::ListedMap;

/// Maps the first `len` bytes of `file`, read-only and shared with the page cache.
///
/// The file must have at least `len` bytes; otherwise this fails with [`io::ErrorKind::InvalidInput`].
///
/// The caller must make sure that no byte which it passes on is ever truncated or rewritten, even after the map is gone:
/// a socket may still hold the file's pages. The log guarantees this: it returns bytes from a map only up to the high
/// watermark, and never truncates or rewrites committed bytes. Deleting a file affects neither maps nor sockets.
pub(crate) fn map_file(file: &Arc<File>, len: u64) -> io::Result<Bytes> {
    if len == 0 {
        return Ok(Bytes::new());
    }
    let file_len = file.metadata()?.len();
    let len = usize::try_from(len).map_err(io::Error::other)?;
    if (len as u64) > file_len {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("cannot map {len} bytes of a file of {file_len} bytes"),
        ));
    }
    // SAFETY: the map is read-only, and no byte changes that a reader can see. One process locks the data directory. It
    // appends after the bytes that readers can see, truncates only uncommitted bytes (which never come from a map), and
    // writes no byte below the high watermark twice. A sector that cannot be read raises SIGBUS. So only bytes are
    // mapped that this process wrote to the newest two segments; everything else is read with `pread`.
    let map = unsafe { memmap2::MmapOptions::new().len(len).map(&**file)? };
    // Otherwise `sendfile` would update the access time, which can wait for the file system's journal. Only the file's
    // owner may turn that off.
    let _ = fcntl_getfl(file).and_then(|flags| fcntl_setfl(file, flags | OFlags::NOATIME));
    Ok(Bytes::from_owner(ListedMap::new(map, file)))
}
