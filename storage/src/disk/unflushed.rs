//! [`Unflushed`]: what was written through a file's handle since its last flush. Only the speed of flushes depends on it.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use super::priority::SMALL_BYTES;

/// Size up to which a flush after a small one is no bulk work. A log with small appends writes 1 MiB of zeros now and
/// then.
const OUTLIER_BYTES_MAX: u64 = 2 << 20;

#[derive(Debug)]
pub(super) struct Unflushed {
    /// Lowest position that was written since a flush last looked.
    from: AtomicU64,
    /// End of the latest write.
    end: AtomicU64,
    bytes: AtomicU64,
    was_small: AtomicBool,
}

/// How a flush is ordered at the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FlushKind {
    /// Bulk work yields to it.
    Small,
    /// It yields to small flushes.
    Bulk,
    /// Neither.
    Other,
}

impl Default for Unflushed {
    fn default() -> Self {
        Self { from: u64::MAX.into(), end: 0.into(), bytes: 0.into(), was_small: false.into() }
    }
}

impl Unflushed {
    pub(super) fn note_write(&self, position: u64, bytes: u64) {
        self.from.fetch_min(position, Relaxed);
        self.end.store(position + bytes, Relaxed);
        self.bytes.fetch_add(bytes, Relaxed);
    }

    /// Returns the kind of the flush that begins.
    pub(super) fn begin_flush(&self) -> FlushKind {
        let bytes = self.bytes.load(Relaxed);
        let is_small = (1..=SMALL_BYTES).contains(&bytes);
        let was_small = self.was_small.swap(is_small, Relaxed);
        if is_small {
            FlushKind::Small
        } else if bytes == 0 || (was_small && bytes <= OUTLIER_BYTES_MAX) {
            FlushKind::Other
        } else {
            FlushKind::Bulk
        }
    }

    pub(super) fn range(&self) -> Range<u64> {
        self.from.load(Relaxed)..self.end.load(Relaxed)
    }

    /// Returns the positions that were written since the last call, and forgets them.
    pub(super) fn take(&self) -> Range<u64> {
        self.bytes.store(0, Relaxed);
        self.from.swap(u64::MAX, Relaxed)..self.end.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::FlushKind::{Bulk, Other, Small};
    use super::*;

    #[test]
    fn kind_follows_the_bytes_but_small_writer_may_write_zeros_once() {
        let unflushed = Unflushed::default();
        let flush = |kib: u64| {
            (0..kib).for_each(|number| unflushed.note_write(number << 20, 1024));
            let kind = unflushed.begin_flush();
            unflushed.take();
            kind
        };
        assert_eq!([0, 65, 64, 1025, 1025, 1, 4096].map(flush), [Other, Bulk, Small, Other, Bulk, Small, Bulk]);
    }
}
