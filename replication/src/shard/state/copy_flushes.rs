//! [`CopyFlushes`]: decides when a copy of a whole log is flushed.
//!
//! Clients' writes wait behind each such flush. So a copy that is limited in its rate flushes little and often, and
//! does not save up its bytes for one burst. One that runs at full speed has large flushes, and loses no time.

use std::time::{Duration, Instant};

/// Number of bytes after which a copy stores its progress. After a crash it resumes from there.
const PROGRESS_BYTES: u64 = 32 << 20;
/// Batches are flushed when they are this many bytes, and the first of them is [`AGE_MIN`] old.
const BYTES_MIN: u64 = 1 << 20;
const AGE_MIN: Duration = Duration::from_millis(25);

/// What is flushed after a range was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyFlush {
    Nothing,
    Batches,
    BatchesAndProgress,
}

#[derive(Debug, Default)]
pub(crate) struct CopyFlushes {
    bytes_since_progress: u64,
    unflushed_bytes: u64,
    unflushed_since: Option<Instant>,
}

impl CopyFlushes {
    /// Counts a range that has arrived.
    pub(crate) fn add(&mut self, bytes: u64, now: Instant) -> CopyFlush {
        self.bytes_since_progress += bytes;
        self.unflushed_bytes += bytes;
        let age = now.saturating_duration_since(*self.unflushed_since.get_or_insert(now));
        if self.bytes_since_progress >= PROGRESS_BYTES {
            *self = Self::default();
            CopyFlush::BatchesAndProgress
        } else if self.unflushed_bytes >= BYTES_MIN && age >= AGE_MIN {
            (self.unflushed_bytes, self.unflushed_since) = (0, None);
            CopyFlush::Batches
        } else {
            CopyFlush::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_copy_has_small_flushes_and_fast_one_has_few() {
        // The KiB of each range, the microseconds between two, and the flushes without progress in 64 MiB.
        for (kib, micros, expected) in [(64, 100_000, 62), (1_024, 125_000, 30), (1_024, 15_000, 20), (1_024, 500, 0)] {
            let (mut flushes, began) = (CopyFlushes::default(), Instant::now());
            let add = |number| flushes.add(kib << 10, began + Duration::from_micros(number * micros));
            let all: Vec<CopyFlush> = (0..(64 << 10) / kib).map(add).collect();
            let count = |kind| all.iter().filter(|flush| **flush == kind).count();
            assert_eq!([CopyFlush::Batches, CopyFlush::BatchesAndProgress].map(count), [expected, 2], "{micros} us");
        }
    }
}
