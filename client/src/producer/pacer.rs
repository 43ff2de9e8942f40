//! Makes [`Producer::send`](super::Producer::send) wait while the producer's [`Window`] is full.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use tokio::sync::Notify;

use crate::locked;
use crate::producer::window::{Ticket, Window};

/// Size from which a closed batch is sent before the next one is filled. It is then still in the processor's cache, and
/// the broker works on it meanwhile. Otherwise a task that never waits would fill the whole window first.
const SEND_FIRST_BYTES: usize = 64 << 10;

/// A [`Window`] that the threads of one producer share.
#[derive(Debug)]
pub(crate) struct Pacer {
    /// No other lock is taken while this one is held.
    window: Mutex<Window>,
    /// Whether the window was full at its last change. Each record reads this, without the lock.
    is_full: AtomicBool,
    /// Whether a batch of at least [`SEND_FIRST_BYTES`] was closed since the last wait.
    has_large_batch: AtomicBool,
    has_space: Notify,
}

impl Pacer {
    pub(crate) fn new() -> Self {
        let window = Window::new(Instant::now(), SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
        Self {
            window: Mutex::new(window),
            is_full: AtomicBool::new(false),
            has_large_batch: AtomicBool::new(false),
            has_space: Notify::new(),
        }
    }

    /// Returns whether the next record must [wait](Self::wait).
    #[inline]
    pub(crate) fn must_wait(&self) -> bool {
        self.is_full.load(Ordering::Relaxed) || self.has_large_batch.load(Ordering::Relaxed)
    }

    /// Waits until the window has space. That needs no answer of a broker: batches that take too long stop counting.
    pub(crate) async fn wait(&self) {
        if self.has_large_batch.swap(false, Ordering::Relaxed) {
            tokio::task::yield_now().await;
        }
        loop {
            let has_space = self.has_space.notified();
            let ((), Some(until)) = self.change(Instant::now(), |_| ()) else { return };
            let _ = tokio::time::timeout_at(until.into(), has_space).await;
        }
    }

    /// Notes that a batch is under way; see [`Window::begin`].
    pub(crate) fn begin(&self, bytes: usize, counts: bool, now: Instant) -> Ticket {
        if bytes >= SEND_FIRST_BYTES {
            self.has_large_batch.store(true, Ordering::Relaxed);
        }
        self.change(now, |window| window.begin(bytes, counts, now)).0
    }

    /// Ends a batch that was under way.
    pub(crate) fn end(&self, ticket: &Ticket, is_stored: bool) {
        let now = Instant::now();
        self.change(now, |window| if is_stored { window.acknowledged(ticket, now) } else { window.failed(ticket) });
    }

    /// Changes the window, and wakes the waiting tasks if it has space now. Also returns [`Window::full_until`].
    fn change<T>(&self, now: Instant, change: impl FnOnce(&mut Window) -> T) -> (T, Option<Instant>) {
        let mut window = locked(&self.window);
        let changed = change(&mut window);
        let full_until = window.full_until(now);
        let was_full = self.is_full.swap(full_until.is_some(), Ordering::Relaxed);
        drop(window);
        if was_full && full_until.is_none() {
            self.has_space.notify_waiters();
        }
        (changed, full_until)
    }
}
