//! Lets small flushes come first at a device, by limiting what bulk work has in its queue.
//!
//! A small flush never waits here. While small flushes follow each other closely, large flushes take
//! [turns](flush_turns), direct reads share a [window](read_window), and other large reads need [credit](read_credit).
//! These limits adapt to the device. At other times nothing waits. Every wait is limited in time, so a call that hangs
//! in the device holds up no other for long.

mod flush_turns;
mod read_credit;
mod read_window;
mod small_flushes;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

pub(super) use self::flush_turns::Rest;
use self::flush_turns::{FlushTurns, Share};
use self::read_credit::ReadCredit;
pub(super) use self::read_window::PIECE_BYTES;
use self::read_window::ReadWindow;
use self::small_flushes::{PAUSE_MAX, SmallFlushes};

/// Size up to which a flush is small, and from which a read is large.
pub(super) const SMALL_BYTES: u64 = 64 << 10;
/// Longest wait of one read.
const READ_WAIT_MAX: Duration = Duration::from_millis(100);

/// Microseconds after [`STARTED`] until which [`small_writes_come_first`] holds.
static FIRST_UNTIL: AtomicU64 = AtomicU64::new(0);
static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns whether this process makes frequent small flushes, at any device. Bulk work should then keep the threads
/// that it shares with small writes only briefly.
pub fn small_writes_come_first() -> bool {
    (STARTED.elapsed().as_micros() as u64) < FIRST_UNTIL.load(Ordering::Relaxed)
}

/// The order of the work at one device.
#[derive(Debug, Default)]
pub(super) struct Priority {
    /// Never locked during a call to the device.
    state: Mutex<State>,
    /// Notified when the first waiting flush may be able to go on.
    turn_changed: Condvar,
    /// Notified when reads have new credit.
    credit_given: Condvar,
}

#[derive(Debug, Default)]
struct State {
    small: SmallFlushes,
    turns: FlushTurns,
    credit: ReadCredit,
    waiting_reads: usize,
    window: ReadWindow,
    /// Number of direct reads that have begun.
    direct_reads: u64,
    /// The threads that wait for the window, by the number of their read. The oldest read goes first, and only its thread
    /// is woken.
    at_window: BTreeMap<u64, Thread>,
    /// Sum of all waits.
    yielded: Duration,
}

/// Permission to flush a part of a file. Dropping it ends the flush's share in the turn.
#[derive(Debug)]
pub(super) struct FlushPermit<'a> {
    priority: &'a Priority,
    /// `None` if no small flushes are being made.
    share: Option<Share>,
}

impl Priority {
    /// Runs `flush` at once, and makes bulk work yield to the next small flushes.
    pub(super) fn flush_first<T>(&self, flush: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        {
            let mut state = self.lock();
            state.small.begin(began);
            state.turns.small_flush_began();
            state.credit.flush_began(began);
        }
        let flushed = flush();
        let now = Instant::now();
        let mut state = self.lock();
        state.small.end(now);
        if state.small.are_frequent(now) {
            let until = now.saturating_duration_since(*STARTED) + PAUSE_MAX;
            FIRST_UNTIL.store(until.as_micros() as u64, Ordering::Relaxed);
        }
        let ends_round = state.credit.flush_ended(began, now);
        if ends_round {
            let unloaded = state.credit.unloaded_time();
            state.window.flush_ended(now - began, unloaded);
        }
        let wakes_reads = ends_round && state.waiting_reads > 0;
        let ends_gap = state.turns.small_flush_ended(now - began);
        unlock_and_wake_next_read(state, now);
        if ends_gap {
            self.turn_changed.notify_all();
        }
        if wakes_reads {
            self.credit_given.notify_all();
        }
        flushed
    }

    /// Returns whether bulk work yields at present.
    pub(super) fn is_in_force(&self) -> bool {
        self.lock().small.are_frequent(Instant::now())
    }

    /// Waits for the turn of a large flush. Its `rest` may grow during the wait.
    pub(super) fn wait_to_flush(&self, rest: &dyn Fn() -> Rest) -> FlushPermit<'_> {
        let began = Instant::now();
        let mut state = self.lock();
        if !state.small.are_frequent(began) {
            return FlushPermit { priority: self, share: None };
        }
        let (ticket, mut now) = (state.turns.enqueue(), began);
        let share = loop {
            match state.turns.admit(ticket, rest(), now) {
                Ok(share) => break share,
                Err(time) => state = wait(&self.turn_changed, state, time),
            }
            now = Instant::now();
        };
        state.yielded += now - began;
        let may_join = state.turns.has_room_for_next();
        drop(state);
        if may_join {
            self.turn_changed.notify_all();
        }
        FlushPermit { priority: self, share: Some(share) }
    }

    /// Waits until a large read may go on. Returns how many of its `bytes` it may read now; at least one.
    pub(super) fn wait_to_read(&self, bytes: usize) -> usize {
        let began = Instant::now();
        let (mut state, mut now) = (self.lock(), began);
        let allowed = loop {
            if !state.small.are_frequent(now) || now - began >= READ_WAIT_MAX {
                break bytes;
            }
            match state.credit.take(bytes, now) {
                Ok(allowed) => break allowed,
                Err(time) => {
                    state.waiting_reads += 1;
                    state = wait(&self.credit_given, state, time.min(READ_WAIT_MAX - (now - began)));
                    state.waiting_reads -= 1;
                }
            }
            now = Instant::now();
        };
        state.yielded += now - began;
        allowed
    }

    /// Calls `read` with the numbers of the pieces that may go to the device together, in order, until all `pieces` are
    /// read or a call fails.
    pub(super) fn read_in_pieces(
        &self,
        pieces: usize,
        mut read: impl FnMut(Range<usize>) -> io::Result<()>,
    ) -> io::Result<()> {
        // The lock is kept from the end of one part to the start of the next, so that no later read gets in between.
        let mut state = self.lock();
        let (number, mut done, mut result) = (state.direct_reads, 0, Ok(()));
        state.direct_reads += 1;
        while done < pieces && result.is_ok() {
            let count = self.enter_window(state, number, pieces - done);
            result = read(done..done + count);
            done += count;
            state = self.lock();
            state.window.end(count);
        }
        unlock_and_wake_next_read(state, Instant::now());
        result
    }

    /// Waits until the direct read `number` may go on. Returns how many of its `pieces` it may read now; at least one.
    fn enter_window<'a>(&'a self, mut state: MutexGuard<'a, State>, number: u64, pieces: usize) -> usize {
        let began = Instant::now();
        let mut now = began;
        let count = loop {
            let is_first = state.at_window.range(..number).next().is_none();
            if !state.small.are_frequent(now) {
                break pieces;
            } else if is_first && state.is_window_open(now) {
                break pieces.min(state.window.room());
            } else if now - began >= READ_WAIT_MAX {
                break 1;
            }
            state.at_window.insert(number, thread::current());
            drop(state);
            // No event marks the end of the small flushes, so the thread wakes by itself to check for it.
            thread::park_timeout(PAUSE_MAX.min(READ_WAIT_MAX - (now - began)));
            (state, now) = (self.lock(), Instant::now());
        };
        state.at_window.remove(&number);
        state.window.begin(count);
        state.credit.note_read();
        state.yielded += now - began;
        unlock_and_wake_next_read(state, now);
        count
    }

    /// Returns the sum of all waits that have ended.
    pub(super) fn yielded(&self) -> Duration {
        self.lock().yielded
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn is_window_open(&self, now: Instant) -> bool {
        self.window.room() > 0 && !self.credit.is_measuring(now)
    }
}

impl FlushPermit<'_> {
    /// Returns how many bytes may be flushed; `None` if all may.
    pub(super) fn bytes_max(&self) -> Option<u64> {
        self.share.and_then(|share| share.bytes_max)
    }
}

impl Drop for FlushPermit<'_> {
    fn drop(&mut self) {
        let Some(share) = self.share else { return };
        let is_next_due = self.priority.lock().turns.end(share, Instant::now());
        if is_next_due {
            self.priority.turn_changed.notify_all();
        }
    }
}

fn unlock_and_wake_next_read(state: MutexGuard<'_, State>, now: Instant) {
    let next = state.at_window.values().next().filter(|_| state.is_window_open(now)).cloned();
    drop(state);
    if let Some(next) = next {
        next.unpark();
    }
}

fn wait<'a>(change: &Condvar, state: MutexGuard<'a, State>, time: Duration) -> MutexGuard<'a, State> {
    change.wait_timeout(state, time).unwrap_or_else(PoisonError::into_inner).0
}

#[cfg(test)]
impl Priority {
    /// Makes bulk work yield from now on, as if small flushes never paused.
    pub(super) fn keep_in_force(&self) {
        (0..100).for_each(|_| self.lock().small.begin(Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const LARGE: Rest = Rest { bytes: GIB, was_cut: false };

    #[test]
    fn without_small_flushes_nothing_is_cut_or_waits() {
        let priority = Priority::default();
        let permits = [(); 3].map(|()| priority.wait_to_flush(&|| LARGE));
        assert!(permits.iter().all(|permit| permit.bytes_max().is_none()));
        assert_eq!(priority.wait_to_read(GIB as usize), GIB as usize);
        assert_eq!(priority.yielded(), Duration::ZERO);
    }

    #[test]
    fn hanging_large_flush_stops_neither_small_nor_large_ones() {
        let priority = Priority::default();
        priority.keep_in_force();
        let _hanging = priority.wait_to_flush(&|| LARGE);
        priority.flush_first(|| ());
        assert_eq!(priority.yielded(), Duration::ZERO);
        assert_eq!(priority.wait_to_flush(&|| LARGE).bytes_max(), None);
    }

    #[test]
    fn hanging_small_flush_stops_no_read() {
        let priority = Priority::default();
        priority.keep_in_force();
        priority.flush_first(|| (0..100).for_each(|_| assert!(priority.wait_to_read(GIB as usize) > 0)));
    }

    /// Returns the parts in which a direct read of `pieces` goes to the device.
    fn parts(priority: &Priority, pieces: usize) -> Vec<Range<usize>> {
        let mut parts = Vec::new();
        let read = |part| {
            parts.push(part);
            Ok(())
        };
        priority.read_in_pieces(pieces, read).expect("read");
        parts
    }

    #[test]
    fn direct_read_is_cut_only_while_small_flushes_are_frequent() {
        let priority = Priority::default();
        assert_eq!(parts(&priority, 3).len(), 1);
        priority.keep_in_force();
        priority.flush_first(|| ());
        assert_eq!(parts(&priority, 3), [0..1, 1..2, 2..3]);
    }

    #[test]
    fn hanging_direct_read_delays_the_next_but_does_not_stop_it() {
        let priority = Priority::default();
        priority.keep_in_force();
        priority.flush_first(|| ());
        let hang = |_| {
            assert_eq!(parts(&priority, 2), [0..1, 1..2]);
            Ok(())
        };
        priority.read_in_pieces(1, hang).expect("read");
        assert!(priority.yielded() >= 2 * READ_WAIT_MAX);
    }

    #[test]
    fn failed_direct_read_ends_and_leaves_the_window() {
        let (priority, mut calls) = (Priority::default(), 0);
        priority.keep_in_force();
        let fail = |_| {
            calls += 1;
            Err(io::ErrorKind::Other.into())
        };
        assert!(priority.read_in_pieces(3, fail).is_err());
        assert_eq!((calls, priority.lock().window.room()), (1, 1));
    }

    #[test]
    fn all_direct_reads_of_many_threads_end() {
        let priority = Priority::default();
        priority.keep_in_force();
        thread::scope(|scope| {
            for pieces in 1..=4 {
                let priority = &priority;
                scope.spawn(move || {
                    for _ in 0..200 {
                        priority.flush_first(|| ());
                        assert!(parts(priority, pieces).into_iter().flatten().eq(0..pieces));
                    }
                });
            }
        });
        assert!(priority.lock().at_window.is_empty());
    }

    #[test]
    fn all_flushes_of_many_threads_get_their_turns() {
        let priority = Priority::default();
        priority.keep_in_force();
        thread::scope(|scope| {
            for bytes in [100_000, 300_000, 1_000_000, GIB] {
                let priority = &priority;
                scope.spawn(move || (0..200).for_each(|_| drop(priority.wait_to_flush(&|| Rest { bytes, ..LARGE }))));
            }
        });
    }
}
