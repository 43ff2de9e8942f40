//! Reads old records past the page cache while small flushes are frequent.
//!
//! A read through the page cache makes the system read ahead, as much as it likes, and a small flush waits behind all of
//! that. A direct read puts only its own [pieces](super::priority) into the device's queue.
//!
//! Such a read is only ever an attempt. After any trouble the caller reads through the page cache, and that read
//! reports the errors. The scan for damage also reads directly, but it wants the device's errors.

use std::fs::{File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use flowstone_platform::files;
use rustix::io::retry_on_intr;

use super::blocks::{Blocks, DIRECT_BLOCK_BYTES};
use super::mmap;
use super::priority::{PIECE_BYTES, Priority};

/// Size from which a read may be direct. A smaller one would be slow without the system's read-ahead.
pub(super) const DIRECT_BYTES_MIN: usize = PIECE_BYTES / 2;
/// Time for which a file must have been left unchanged. On ext4 and XFS a write waits for the direct reads of its file,
/// and the writer is a shard.
const UNCHANGED_MIN: Duration = Duration::from_secs(1);
/// Distance that the system's read-ahead does not reach.
const BEYOND_READ_AHEAD: u64 = 16 << 20;
/// Distance and time within which a second reader counts as following the first.
const FOLLOWING_BYTES: u64 = 64 << 20;
const FOLLOWING_TIME: Duration = Duration::from_secs(1);

/// The direct reads of one disk.
#[derive(Debug, Default)]
pub(super) struct DirectReads {
    /// Set by the configuration, or once the file system has refused one.
    is_off: AtomicBool,
}

/// A file from which to read.
pub(super) struct Target<'a> {
    pub(super) file: &'a File,
    /// Where the file was opened. It may have been deleted or replaced since.
    pub(super) path: &'a Path,
    pub(super) front: &'a Front,
    pub(super) priority: &'a Priority,
}

/// The end and the time of the latest direct read of a file.
#[derive(Debug, Default)]
pub(super) struct Front(Mutex<Option<(u64, Instant)>>);

impl DirectReads {
    pub(super) fn turn_off(&self) {
        self.is_off.store(true, Ordering::Relaxed);
    }

    pub(super) fn are_on(&self) -> bool {
        !self.is_off.load(Ordering::Relaxed)
    }

    /// Reads `len` bytes from `position` on. Returns `None` if the caller must read them through the page cache.
    pub(super) fn read(&self, target: &Target<'_>, position: u64, len: usize) -> Option<Bytes> {
        let (range, metadata) = (position..position + len as u64, target.file.metadata().ok()?);
        let is_at_rest = metadata.modified().ok()?.elapsed().is_ok_and(|time| time >= UNCHANGED_MIN);
        if !is_at_rest
            || range.end > metadata.len()
            || is_cached_for_good(target.file, &range, metadata.len()).ok()?
            || !target.front.advance(&range, Instant::now())
        {
            return None;
        }
        let read = open_again(target.path, &metadata).and_then(|file| read_pieces(&file, target.priority, &range));
        read.inspect_err(|error| self.note_failure(target.path, error)).ok()
    }

    /// Reads `len` bytes from `position` on, even if they are cached or the file is being written. Returns `None` if
    /// direct reads are off or refused, or if the file has lost its name.
    pub(super) fn read_past_cache(&self, target: &Target<'_>, position: u64, len: usize) -> io::Result<Option<Bytes>> {
        if !self.are_on() {
            return Ok(None);
        }
        let (range, metadata) = (position..position + len as u64, target.file.metadata()?);
        let read = open_again(target.path, &metadata).and_then(|file| read_pieces(&file, target.priority, &range));
        match read.inspect_err(|error| self.note_failure(target.path, error)) {
            Err(error) if !self.are_on() || error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    fn note_failure(&self, path: &Path, error: &io::Error) {
        let is_refused = matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported);
        if is_refused && !self.is_off.swap(true, Ordering::Relaxed) {
            tracing::info!(
                path = %path.display(), %error,
                "this system has no direct reads, so a reader of old records delays small writes more"
            );
        }
    }
}

impl Front {
    /// Notes a direct read of `range`. Returns false instead if another reader has just read most of it. This second
    /// reader then fills the page cache for all further ones.
    fn advance(&self, range: &Range<u64>, now: Instant) -> bool {
        let mut front = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let follows = front.is_some_and(|(end, at)| {
            (end.saturating_sub(FOLLOWING_BYTES)..end).contains(&range.start.midpoint(range.end))
                && now.saturating_duration_since(at) < FOLLOWING_TIME
        });
        if !follows {
            *front = Some((range.end, now));
        }
        !follows
    }
}

/// Returns whether `range` is in the page cache, and not just because the system reads ahead. To copy such bytes would
/// make it read the next ones, and so a reader that began before the small flushes would never change to direct reads.
fn is_cached_for_good(file: &File, range: &Range<u64>, file_len: u64) -> io::Result<bool> {
    let far = (range.end + BEYOND_READ_AHEAD).min(file_len);
    Ok(mmap::is_cached(file, range)? && mmap::is_cached(file, &(far - 1..far))?)
}

/// Opens the file that `wanted` describes for direct reads. The descriptor lasts for one read, so there are at most as
/// many as threads that read, and the limit on open files need not count them.
fn open_again(path: &Path, wanted: &Metadata) -> io::Result<File> {
    let file = files::open_for_direct_reads(path)?;
    let found = file.metadata()?;
    let is_same = (found.dev(), found.ino()) == (wanted.dev(), wanted.ino());
    if is_same { Ok(file) } else { Err(io::ErrorKind::NotFound.into()) }
}

/// Reads the whole blocks around `range`, and returns the bytes of `range` without copying them.
fn read_pieces(file: &File, priority: &Priority, range: &Range<u64>) -> io::Result<Bytes> {
    let before = (range.start % DIRECT_BLOCK_BYTES as u64) as usize;
    let (position, needed) = (range.start - before as u64, before + (range.end - range.start) as usize);
    let bytes = needed.next_multiple_of(DIRECT_BLOCK_BYTES);
    let mut blocks = Blocks::zeroed(bytes);
    // A small rest goes with the last piece.
    let pieces = bytes.saturating_sub(PIECE_BYTES / 4).div_ceil(PIECE_BYTES).max(1);
    priority.read_in_pieces(pieces, |part| {
        let (from, to) = (part.start * PIECE_BYTES, if part.end == pieces { bytes } else { part.end * PIECE_BYTES });
        let buffer = &mut blocks.bytes()[from..to];
        let read = retry_on_intr(|| rustix::io::pread(file, &mut *buffer, position + from as u64))?;
        if from + read >= to.min(needed) { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    })?;
    Ok(blocks.into_bytes().slice(before..needed))
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_a_reader_close_behind_another_is_left_to_the_page_cache() {
        let now = Instant::now();
        for (start, after, expected) in [
            (101 * MIB, Duration::ZERO, true),
            (101 * MIB - 1_000, Duration::ZERO, true),
            (100 * MIB, Duration::ZERO, false),
            (40 * MIB, FOLLOWING_TIME / 2, false),
            (30 * MIB, Duration::ZERO, true),
            (100 * MIB, FOLLOWING_TIME, true),
        ] {
            let front = Front::default();
            assert!(front.advance(&(100 * MIB..101 * MIB), now));
            assert_eq!(front.advance(&(start..start + MIB), now + after), expected, "{start} after {after:?}");
        }
    }

    #[test]
    fn only_a_refusal_turns_direct_reads_off() {
        for (errno, expected) in [(Errno::IO, true), (Errno::MFILE, true), (Errno::NOENT, true), (Errno::INVAL, false)]
        {
            let reads = DirectReads::default();
            reads.note_failure(Path::new("segment"), &errno.into());
            assert_eq!(reads.are_on(), expected, "{errno}");
        }
    }
}
