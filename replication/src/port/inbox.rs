//! [`Inbox`]: queue of messages to a shard (a thread that runs replicas). Many threads send, and the shard's thread
//! takes all waiting messages at once.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Why an [`Inbox`] refused a request. Contains the request, so that its caller can be answered.
#[derive(Debug)]
pub(crate) enum Refused<T> {
    /// The queue is full: the maximum number of requests is waiting.
    Full(T),
    /// The shard has stopped.
    Closed(T),
}

/// Queue of messages to a shard. It refuses requests once `requests_max` messages are waiting. It always accepts
/// results of background jobs, because the shard limits how many jobs it starts.
#[derive(Debug)]
pub(crate) struct Inbox<T> {
    // Locked only to push an item or to swap the queue.
    state: Mutex<InboxState<T>>,
    wake: Condvar,
    // Length of the queue, readable without the lock.
    waiting: AtomicUsize,
    requests_max: usize,
}

#[derive(Debug)]
struct InboxState<T> {
    queue: Vec<T>,
    asleep: bool,
    closed: bool,
}

impl<T> Inbox<T> {
    pub(crate) fn new(requests_max: usize) -> Self {
        Self {
            state: Mutex::new(InboxState { queue: Vec::new(), asleep: false, closed: false }),
            wake: Condvar::new(),
            waiting: AtomicUsize::new(0),
            requests_max,
        }
    }

    // Recovers from a poisoned lock: a push is a single step, so the queue is intact.
    fn lock(&self) -> MutexGuard<'_, InboxState<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn put(&self, mut state: MutexGuard<'_, InboxState<T>>, item: T) {
        state.queue.push(item);
        self.waiting.store(state.queue.len(), Ordering::Relaxed);
        let asleep = std::mem::take(&mut state.asleep);
        drop(state);
        // Only the first push after the thread fell asleep costs a system call.
        if asleep {
            self.wake.notify_one();
        }
    }

    /// Adds a request to the shard's message queue. Fails if the queue is full or closed.
    pub(crate) fn request(&self, item: T) -> Result<(), Refused<T>> {
        let state = self.lock();
        if state.closed {
            return Err(Refused::Closed(item));
        }
        if state.queue.len() >= self.requests_max {
            return Err(Refused::Full(item));
        }
        self.put(state, item);
        Ok(())
    }

    /// Adds the result of a background job, even if the queue is full. Returns `item` if the shard has stopped.
    pub(crate) fn report(&self, item: T) -> Option<T> {
        let state = self.lock();
        if state.closed {
            return Some(item);
        }
        self.put(state, item);
        None
    }

    /// Returns whether the queue is empty. The result may be outdated, as it is read without the lock.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) == 0
    }

    /// Returns the length of the queue. The result may be outdated, as it is read without the lock.
    pub(crate) fn len(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Waits for an item without sleeping. Other threads may use the core meanwhile. Returns false after `time`, even if
    /// an item has arrived: on a busy core, a thread that sleeps is back sooner than one that polls.
    pub(crate) fn poll(&self, time: Duration) -> bool {
        let until = Instant::now() + time;
        while self.is_empty() {
            std::thread::yield_now();
            if Instant::now() >= until {
                return false;
            }
        }
        true
    }

    /// Moves all waiting items into `taken`, which must be empty. If the queue is empty, first sleeps until an item
    /// arrives or `deadline` passes.
    pub(crate) fn take(&self, taken: &mut Vec<T>, deadline: Option<Instant>) {
        debug_assert!(taken.is_empty());
        let mut state = self.lock();
        while state.queue.is_empty() {
            state.asleep = true;
            state = match deadline {
                None => self.wake.wait(state).unwrap_or_else(PoisonError::into_inner),
                Some(deadline) => {
                    let Some(left) = deadline.checked_duration_since(Instant::now()).filter(|left| !left.is_zero())
                    else {
                        break;
                    };
                    self.wake.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0
                }
            };
        }
        state.asleep = false;
        std::mem::swap(&mut state.queue, taken);
        self.waiting.store(0, Ordering::Relaxed);
    }

    /// Moves all waiting items into `taken`, which must be empty. Does not sleep.
    pub(crate) fn take_waiting(&self, taken: &mut Vec<T>) {
        debug_assert!(taken.is_empty());
        std::mem::swap(&mut self.lock().queue, taken);
        self.waiting.store(0, Ordering::Relaxed);
    }

    /// Closes the queue and returns the items that still wait.
    pub(crate) fn close(&self) -> Vec<T> {
        let mut state = self.lock();
        state.closed = true;
        self.waiting.store(0, Ordering::Relaxed);
        std::mem::take(&mut state.queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    #[test]
    fn items_arrive_in_order_and_wake_sleeping_thread() {
        let inbox = Arc::new(Inbox::new(1_000));
        let sender = Arc::clone(&inbox);
        let thread = std::thread::spawn(move || {
            for i in 0..500 {
                sender.request(i).unwrap();
            }
        });
        let mut all = Vec::new();
        while all.len() < 500 {
            let mut taken = Vec::new();
            inbox.take(&mut taken, None);
            assert!(!taken.is_empty(), "without a deadline it sleeps until there is something");
            all.extend(taken);
        }
        thread.join().unwrap();
        assert_eq!(all, (0..500).collect::<Vec<_>>());
    }

    #[test]
    fn full_inbox_refuses_requests_but_not_reports() {
        let inbox = Inbox::new(2);
        inbox.request(1).unwrap();
        inbox.request(2).unwrap();
        assert!(matches!(inbox.request(3), Err(Refused::Full(3))));
        assert_eq!(inbox.report(4), None);
        assert_eq!(inbox.close(), [1, 2, 4]);
        assert!(matches!(inbox.request(5), Err(Refused::Closed(5))));
        assert_eq!(inbox.report(6), Some(6));
    }

    #[test]
    fn take_returns_empty_at_deadline() {
        let inbox = Inbox::<u8>::new(2);
        let mut taken = Vec::new();
        inbox.take(&mut taken, Some(Instant::now() + Duration::from_millis(2)));
        assert!(taken.is_empty());
    }
}
