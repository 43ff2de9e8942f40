//! Measures the time that a broker spends on a client's requests, for the quota `request_percentage`.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::caller::Caller;
use super::quotas::Usage;

/// Adds up the time for which one task runs. Waiting does not count, nor does the work of other threads.
#[derive(Debug, Default)]
pub struct WorkClock {
    /// Set while the client has no such quota, which saves reading the time.
    is_off: AtomicBool,
    /// Time that is not charged yet.
    nanos: AtomicU64,
}

impl WorkClock {
    /// Calls `work`, and counts its time.
    pub fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        let began = (!self.is_off.load(Ordering::Relaxed)).then(Instant::now);
        let result = work();
        if let Some(began) = began {
            self.nanos.fetch_add(began.elapsed().as_nanos() as u64, Ordering::Relaxed);
        }
        result
    }

    /// Returns a future that runs `work`, and counts the time of its polls.
    pub fn run<F: Future + Unpin>(&self, mut work: F) -> impl Future<Output = F::Output> {
        poll_fn(move |cx| self.measure(|| Pin::new(&mut work).poll(cx)))
    }

    /// Charges the time since the last call. Returns how long the caller has to wait afterwards.
    pub fn charge(&self, caller: &Caller) -> Duration {
        let is_off = caller.limit(Usage::Time).is_none();
        self.is_off.store(is_off, Ordering::Relaxed);
        let micros = self.nanos.swap(0, Ordering::Relaxed).div_ceil(1_000);
        if is_off { Duration::ZERO } else { caller.throttle(Usage::Time, micros as usize) }
    }
}
