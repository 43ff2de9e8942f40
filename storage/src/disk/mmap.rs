//! Read-only memory maps of segment files: the crate's only `unsafe` code.

// Mapping a file cannot be expressed in safe Rust, so this module may use `unsafe`.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::mapped_files::ListedMap;

/// Number of pages that one `mincore` call checks.
const PAGES_PER_CALL: usize = 512;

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
    // writes no byte below the high watermark twice. A sector that cannot be read raises SIGBUS. So the log passes on
    // only mapped bytes that this process wrote, and that [`is_in_memory`] has just found; it reads others with `pread`.
    let map = unsafe { memmap2::MmapOptions::new().len(len).map(&**file)? };
    Ok(Bytes::from_owner(ListedMap::new(map, file)))
}

/// Returns whether all pages of `mapped` are in memory, so that reading them needs no disk. Touches none of them.
/// Returns false if the system refuses to tell. The kernel may drop a page at any time after this call.
pub(crate) fn is_in_memory(mapped: &[u8]) -> bool {
    are_pages_in_memory(mapped.as_ptr(), mapped.len())
}

/// Returns whether all of `range` in `file` is in the page cache. Unlike a read that does not wait, this never makes
/// the system read ahead.
pub(super) fn is_cached(file: &File, range: &Range<u64>) -> io::Result<bool> {
    let len = (range.end - range.start) as usize;
    let map = memmap2::MmapOptions::new().offset(range.start).len(len).map_raw_read_only(file)?;
    Ok(are_pages_in_memory(map.as_ptr(), len))
}

fn are_pages_in_memory(start: *const u8, len: usize) -> bool {
    let page_bytes = rustix::param::page_size();
    let mut states = [0_u8; PAGES_PER_CALL];
    let mut checked = 0;
    while checked < len {
        let next = start.wrapping_add(checked);
        let in_page = next.addr() % page_bytes;
        let bytes = (in_page + len - checked).min(PAGES_PER_CALL * page_bytes);
        let first_page = next.wrapping_sub(in_page).cast_mut();
        // SAFETY: `mincore` does not access the memory that it checks. It writes one byte for each page of `bytes`,
        // which are at most as many as `states` holds.
        let has_failed = unsafe { libc::mincore(first_page.cast(), bytes, states.as_mut_ptr().cast()) } != 0;
        if has_failed || states[..bytes.div_ceil(page_bytes)].iter().any(|state| state & 1 == 0) {
            return false;
        }
        checked += bytes - in_page;
    }
    true
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[test]
    fn range_is_in_memory_only_if_all_its_pages_are() {
        // The hole between the two written parts was never read, so it has no pages.
        let page = rustix::param::page_size();
        let part = 3 * PAGES_PER_CALL * page;
        let file = Arc::new(tempfile::tempfile().expect("a file"));
        for position in [0, 2 * part] {
            file.write_all_at(&vec![7; part], position as u64).expect("written");
        }
        let map = map_file(&file, 3 * part as u64).expect("mapped");
        for (range, expected) in [
            (0..part, true),
            (5..part, true),
            (part - 1..part, true),
            (2 * part..3 * part, true),
            (5..part + 1, false),
            (part - 1..part + 1, false),
            (2 * part - 1..3 * part, false),
            (0..3 * part, false),
        ] {
            assert_eq!(is_in_memory(&map[range.clone()]), expected, "{range:?}");
            assert_eq!(is_cached(&file, &(range.start as u64..range.end as u64)).ok(), Some(expected), "{range:?}");
        }
    }
}
