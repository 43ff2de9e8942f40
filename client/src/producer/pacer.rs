//! Makes [`Producer::send`](super::Producer::send) wait while the producer's [`Window`] is full.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task;
use tokio::time::Timeout;

use crate::locked;
use crate::producer::window::{ALLOWED_MIN, ALLOWED_MIN_IN_TRANSACTIONS, Route, Ticket, Window};

/// Size from which a closed batch is sent before the next one is filled. It is then still in the processor's cache, and
/// the broker works on it meanwhile. Otherwise a task that never waits would fill the whole window first.
const SEND_FIRST_BYTES: usize = 64 << 10;
/// Interval at which the first call in a [`Line`] checks the window, and so shows that it is still being polled.
const CHECK_EVERY: Duration = Duration::from_millis(25);
/// Time without such a check after which later calls stop waiting for the first one. Its task may have put it aside,
/// for example in a `select!`.
const PUT_ASIDE_AFTER: Duration = Duration::from_millis(200);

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
    /// The line of each task that has a waiting call. Callers outside Tokio's tasks share one line.
    lines: Mutex<HashMap<Option<task::Id>, Arc<Line>>>,
    /// Number of waiting calls in all lines.
    waiting: AtomicUsize,
    /// Provides the timers, because `send` may be polled outside the runtime.
    runtime: Handle,
}

/// Keeps the calls of one task in order. A task may have several at once, as with `join_all`. Each task has its own
/// line, because in a common one busy tasks would wait for each other at every record.
#[derive(Debug, Default)]
struct Line {
    first: tokio::sync::Mutex<()>,
    /// Number of calls in the line. Changed only under the lock of `Pacer::lines`.
    calls: AtomicUsize,
    /// How often calls have checked the window.
    checks: AtomicU64,
}

/// A call's place in its task's line.
struct Place<'a> {
    pacer: &'a Pacer,
    task: Option<task::Id>,
    line: Arc<Line>,
}

impl Pacer {
    pub(crate) fn new(runtime: Handle, is_transactional: bool) -> Self {
        let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let allowed_min = if is_transactional { ALLOWED_MIN_IN_TRANSACTIONS } else { ALLOWED_MIN };
        let window = Window::new(Instant::now(), since_1970, allowed_min);
        Self {
            window: Mutex::new(window),
            is_full: AtomicBool::new(false),
            has_large_batch: AtomicBool::new(false),
            has_space: Notify::new(),
            lines: Mutex::default(),
            waiting: AtomicUsize::new(0),
            runtime,
        }
    }

    /// Returns whether the next record must [wait](Self::wait).
    #[inline]
    pub(crate) fn must_wait(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
            || self.has_large_batch.load(Ordering::Relaxed)
            || (self.waiting.load(Ordering::Relaxed) > 0 && locked(&self.lines).contains_key(&task::try_id()))
    }

    /// Waits for the earlier calls of this task, and until the window has space. That needs no answer of a broker:
    /// batches that take too long stop counting. The caller must add its record before it awaits anything else.
    pub(crate) async fn wait(&self) {
        let place = Place::take(self);
        let checks = &place.line.checks;
        // Without `unconstrained`, a task that has run for long could be interrupted before its call is in the queue.
        let mut turn = pin!(task::unconstrained(place.line.first.lock()));
        let _first = loop {
            let checks_before = checks.load(Ordering::Relaxed);
            match self.at_most(PUT_ASIDE_AFTER, &mut turn).await {
                Ok(first) => break Some(first),
                Err(_) if checks.load(Ordering::Relaxed) != checks_before => {}
                Err(_) => {
                    locked(&self.lines).remove(&place.task);
                    break None;
                }
            }
        };
        if self.has_large_batch.swap(false, Ordering::Relaxed) {
            task::yield_now().await;
        }
        loop {
            checks.fetch_add(1, Ordering::Relaxed);
            let has_space = self.has_space.notified();
            let ((), true) = self.change(Instant::now(), |_| ()) else { return };
            let _ = self.at_most(CHECK_EVERY, has_space).await;
        }
    }

    fn at_most<F: Future>(&self, time: Duration, future: F) -> Timeout<F> {
        let _in_runtime = self.runtime.enter();
        tokio::time::timeout(time, future)
    }

    /// See [`Window::batch_bytes_max`].
    pub(crate) fn batch_bytes_max(&self) -> usize {
        locked(&self.window).batch_bytes_max()
    }

    /// Notes that a batch is under way; see [`Window::begin`].
    pub(crate) fn begin(&self, bytes: usize, counts: bool, route: Route, now: Instant) -> Ticket {
        if bytes >= SEND_FIRST_BYTES {
            self.has_large_batch.store(true, Ordering::Relaxed);
        }
        self.change(now, |window| window.begin(bytes, counts, route, now)).0
    }

    /// Ends a batch that was under way.
    pub(crate) fn end(&self, ticket: &Ticket, is_stored: bool) {
        let now = Instant::now();
        self.change(now, |window| if is_stored { window.acknowledged(ticket, now) } else { window.release(ticket) });
    }

    /// Changes the window, and wakes the waiting calls if it has space now. Also returns whether it is full.
    fn change<T>(&self, now: Instant, change: impl FnOnce(&mut Window) -> T) -> (T, bool) {
        let mut window = locked(&self.window);
        let changed = change(&mut window);
        let is_full = window.is_full(now);
        let was_full = self.is_full.swap(is_full, Ordering::Relaxed);
        drop(window);
        if was_full && !is_full {
            self.has_space.notify_waiters();
        }
        (changed, is_full)
    }
}

impl<'a> Place<'a> {
    fn take(pacer: &'a Pacer) -> Self {
        let task = task::try_id();
        pacer.waiting.fetch_add(1, Ordering::Relaxed);
        let mut lines = locked(&pacer.lines);
        let line = Arc::clone(lines.entry(task).or_default());
        line.calls.fetch_add(1, Ordering::Relaxed);
        Self { pacer, task, line }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.pacer.waiting.fetch_sub(1, Ordering::Relaxed);
        let mut lines = locked(&self.pacer.lines);
        let was_last = self.line.calls.fetch_sub(1, Ordering::Relaxed) == 1;
        if was_last && lines.get(&self.task).is_some_and(|line| Arc::ptr_eq(line, &self.line)) {
            lines.remove(&self.task);
        }
    }
}
