//! The memory that all reads on a broker share.
//!
//! How large a batch is shows only when it is decompressed. So a read reports what it holds after each step, and fails
//! at once if that does not fit: waiting would keep the bytes. Only a read that has not begun waits. Whole MiB are
//! counted, so a stream that follows a quiet topic takes none.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::slots::{Counted, Slot, Slots};
use crate::failure::Failure;

const MIB: usize = 1 << 20;
const TOTAL_MIB: usize = 512;
/// What a read counts at least while it has records to fetch.
pub(super) const READ_BYTES_MIN: usize = 4 * MIB;
/// What must be free for a read to begin, so that new reads wait before running ones fail.
const FREE_BYTES_MIN: usize = 64 * MIB;
const WAIT_MAX: Duration = Duration::from_secs(3);
const WAIT_STEP: Duration = Duration::from_millis(10);

pub(super) fn budget() -> Slots {
    Slots::new("MiB of memory for reads", TOTAL_MIB)
}

/// The part of the budget that one read, or one piece of its answer, holds.
pub(super) struct Memory(pub(super) Slot);

impl Memory {
    pub(super) fn another(&self) -> Self {
        Self(self.0.another())
    }

    /// Waits a little for enough free memory to begin a read.
    pub(super) async fn admit(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + WAIT_MAX;
        while let Err(refusal) = self.resize(FREE_BYTES_MIN) {
            if Instant::now() >= deadline {
                return Err(refusal);
            }
            sleep(WAIT_STEP).await;
        }
        self.resize(READ_BYTES_MIN)
    }

    pub(super) fn resize(&mut self, bytes: usize) -> Result<(), Failure> {
        // A user who reads nothing else can read any record.
        self.0.resize((bytes / MIB).min(TOTAL_MIB / 2))
    }

    /// Keeps the memory taken for as long as `bytes` exist.
    pub(super) fn keep_with<T>(self, bytes: T) -> Counted<T> {
        Counted(bytes, self.0)
    }
}
