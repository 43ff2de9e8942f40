//! Limits the rate of reading, and tells how far it is.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

/// Time for which an unused share of the rate is kept.
const BURST: Duration = Duration::from_millis(100);

/// How far the comparison of records is.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Progress {
    /// Number of offsets that are compared.
    pub offsets: u64,
    /// Number of offsets that both sides have.
    pub offsets_total: u64,
    /// Uncompressed bytes that were read from both sides together.
    pub bytes: u64,
}

pub(super) struct Meter<'a> {
    bytes_per_second: u64,
    /// For each side, the time at which the rate allows all that was read.
    paid_at: [Cell<Instant>; 2],
    progress: Cell<Progress>,
    on_progress: &'a dyn Fn(Progress),
}

impl<'a> Meter<'a> {
    pub(super) fn new(bytes_per_second: u64, offsets_total: u64, on_progress: &'a dyn Fn(Progress)) -> Self {
        let progress = Cell::new(Progress { offsets_total, ..Progress::default() });
        Self { bytes_per_second, paid_at: [Instant::now(); 2].map(Cell::new), progress, on_progress }
    }

    /// Counts bytes that `side` has sent, and waits until the rate allows the earlier ones.
    pub(super) async fn read(&self, side: usize, bytes: usize) {
        self.progress.update(|progress| Progress { bytes: progress.bytes + bytes as u64, ..progress });
        (self.on_progress)(self.progress.get());
        if self.bytes_per_second > 0 {
            let cost = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
            let now = Instant::now();
            // The wait for these bytes comes with the next ones, so that the waits of both sides overlap.
            let from = self.paid_at[side].get().max(now.checked_sub(BURST).unwrap_or(now));
            self.paid_at[side].set(from + cost);
            if from > now {
                tokio::time::sleep_until(from).await;
            }
        }
    }

    pub(super) fn compared(&self, offsets: u64) {
        self.progress.update(|progress| Progress {
            offsets: progress.offsets.saturating_add(offsets).min(progress.offsets_total),
            ..progress
        });
    }
}
