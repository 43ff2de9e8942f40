//! Send queue for the Raft messages of one link to another broker.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use flowstone_replication::GroupMessage;
use futures::task::AtomicWaker;
use parking_lot::Mutex;

use super::config::QueueLimits;
use super::wire::{bytes_of, items_of};

/// Number of messages for which an empty queue keeps memory allocated. Memory beyond that is freed after a burst.
const MESSAGES_KEPT: usize = 256;

/// Bounded queue of messages to one broker. Any thread may add messages. One sending task removes them in the same
/// order. Messages that do not fit are dropped. The sending task is then woken up, so that it can report the loss.
#[derive(Debug)]
pub(crate) struct Queue {
    limits: QueueLimits,
    /// Messages in the queue. Locked only to add or remove messages, never while waiting.
    waiting: Mutex<Waiting>,
    /// Size of the messages in this queue and its siblings.
    shared_bytes: Arc<AtomicUsize>,
    /// Waker of the task that sends the queued messages.
    task: AtomicWaker,
}

#[derive(Debug, Default)]
struct Waiting {
    messages: VecDeque<GroupMessage>,
    bytes: usize,
    /// Whether messages were dropped since the last call of [`Queue::take_overflow`].
    overflowed: bool,
}

impl Queue {
    pub(crate) fn new(limits: QueueLimits) -> Self {
        Self { limits, waiting: Mutex::default(), shared_bytes: Arc::default(), task: AtomicWaker::new() }
    }

    /// Returns an empty queue that shares the limit on bytes with this one.
    pub(crate) fn sibling(&self) -> Self {
        Self { shared_bytes: Arc::clone(&self.shared_bytes), ..Self::new(self.limits) }
    }

    /// Adds messages in their order. If one does not fit, drops it and all messages after it. Returns the number of
    /// dropped messages.
    pub(crate) fn push(&self, messages: Vec<GroupMessage>) -> usize {
        let mut left = messages.len();
        let mut waiting = self.waiting.lock();
        let was_empty = waiting.messages.is_empty();
        let (shared_bytes, mut added) = (self.shared_bytes.load(Ordering::Relaxed), 0);
        for message in messages {
            let bytes = bytes_of(&message);
            let is_full = waiting.messages.len() >= self.limits.messages_max
                || shared_bytes + added + bytes > self.limits.bytes_max;
            if is_full && !waiting.messages.is_empty() {
                break;
            }
            added += bytes;
            waiting.messages.push_back(message);
            left -= 1;
        }
        waiting.bytes += added;
        self.shared_bytes.fetch_add(added, Ordering::Relaxed);
        let first_dropped = left > 0 && !waiting.overflowed;
        waiting.overflowed |= left > 0;
        drop(waiting);
        // Otherwise the task has already been woken up.
        if was_empty || first_dropped {
            self.task.wake();
        }
        left
    }

    /// Moves the oldest messages to `into`, up to `bytes_aim` bytes and `items_max` items (messages and their log
    /// entries). The first message is moved even if it exceeds these limits.
    pub(crate) fn take(&self, into: &mut Vec<GroupMessage>, items_max: usize, bytes_aim: usize) {
        let (mut items, mut bytes) = (0, 0);
        let mut waiting = self.waiting.lock();
        while let Some(next) = waiting.messages.front() {
            let (next_items, next_bytes) = (items_of(next), bytes_of(next));
            if items > 0 && (items + next_items > items_max || bytes + next_bytes > bytes_aim) {
                break;
            }
            items += next_items;
            bytes += next_bytes;
            waiting.bytes -= next_bytes;
            into.extend(waiting.messages.pop_front());
        }
        self.shared_bytes.fetch_sub(bytes, Ordering::Relaxed);
        if waiting.messages.is_empty() {
            waiting.messages.shrink_to(MESSAGES_KEPT);
        }
    }

    /// Returns `Ready` if there are messages to send or dropped messages to report. Otherwise the task of `cx` is woken
    /// when there are.
    pub(crate) fn poll_work(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.task.register(cx.waker());
        let waiting = self.waiting.lock();
        if waiting.messages.is_empty() && !waiting.overflowed { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Returns the number of messages in the queue, and their size in bytes.
    pub(crate) fn waiting(&self) -> (usize, usize) {
        let waiting = self.waiting.lock();
        (waiting.messages.len(), waiting.bytes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.lock().messages.is_empty()
    }

    /// Returns whether messages were dropped since the last call of this function.
    pub(crate) fn take_overflow(&self) -> bool {
        std::mem::take(&mut self.waiting.lock().overflowed)
    }

    /// Drops all messages in the queue and returns their number.
    pub(crate) fn clear(&self) -> usize {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        self.shared_bytes.fetch_sub(waiting.bytes, Ordering::Relaxed);
        waiting.messages.len()
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Wake, Waker};

    use super::super::tests::{append, heartbeat};
    use super::*;

    fn queue(messages_max: usize, bytes_max: usize) -> Queue {
        Queue::new(QueueLimits { messages_max, bytes_max })
    }

    fn taken(queue: &Queue, items_max: usize, bytes_aim: usize) -> usize {
        let mut taken = Vec::new();
        queue.take(&mut taken, items_max, bytes_aim);
        taken.len()
    }

    #[test]
    fn full_queue_drops_messages_and_reports_once() {
        let queue = queue(3, usize::MAX);
        assert_eq!(queue.push(vec![heartbeat(1), heartbeat(2)]), 0);
        assert!(!queue.take_overflow());
        assert_eq!(queue.push(vec![heartbeat(3), heartbeat(4), heartbeat(5)]), 2);
        assert!(queue.take_overflow());
        assert!(!queue.take_overflow());
        assert_eq!(taken(&queue, 100, usize::MAX), 3);
        assert_eq!(queue.push(vec![heartbeat(6)]), 0);
        assert_eq!(queue.clear(), 1);
    }

    #[test]
    fn too_large_message_is_accepted_only_by_empty_queue() {
        let queue = queue(100, 10_000);
        assert_eq!(queue.push(vec![append(1, &[20_000])]), 0);
        assert_eq!(queue.push(vec![append(2, &[10])]), 1);
        assert_eq!(taken(&queue, 100, usize::MAX), 1);
        assert_eq!(queue.push(vec![append(3, &[6_000]), append(4, &[6_000])]), 1);
        assert_eq!(queue.clear(), 1);
        assert_eq!(queue.push(vec![append(5, &[6_000])]), 0, "cleared messages take no buffer space");
    }

    #[test]
    fn siblings_share_the_limit_on_bytes() {
        let one = queue(100, 10_000);
        let other = one.sibling();
        assert_eq!(one.push(vec![append(1, &[6_000])]), 0);
        assert_eq!(other.push(vec![append(2, &[2_000]), append(3, &[2_000])]), 1);
        assert_eq!(taken(&one, 100, usize::MAX), 1);
        assert_eq!(other.push(vec![append(3, &[2_000])]), 0);
    }

    #[test]
    fn take_stops_at_item_and_byte_limits() {
        let queue = queue(100, usize::MAX);
        queue.push((1..=10).map(|at| append(at, &[1_000])).collect());
        let one = bytes_of(&append(1, &[1_000]));
        assert_eq!(taken(&queue, 100, 1), 1, "at least one");
        assert_eq!(taken(&queue, 100, 3 * one), 3);
        assert_eq!(taken(&queue, 4, usize::MAX), 2, "each counts for itself and its entry");
        assert_eq!(taken(&queue, 100, usize::MAX), 4);
        assert_eq!(taken(&queue, 100, usize::MAX), 0);
    }

    #[test]
    fn empty_queue_frees_capacity_after_burst() {
        let queue = queue(usize::MAX, usize::MAX);
        let capacity = || queue.waiting.lock().messages.capacity();
        queue.push((0..10 * MESSAGES_KEPT as u64).map(heartbeat).collect());
        assert_eq!(taken(&queue, MESSAGES_KEPT, usize::MAX), MESSAGES_KEPT);
        assert!(capacity() >= 10 * MESSAGES_KEPT, "kept while some wait: {}", capacity());
        taken(&queue, usize::MAX, usize::MAX);
        assert!(queue.is_empty() && capacity() <= MESSAGES_KEPT, "capacity for {} messages", capacity());
    }

    /// Waker that counts how often it was called.
    struct Woken(AtomicUsize);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn task_is_woken_by_first_message_and_first_drop() {
        let queue = queue(2, usize::MAX);
        let woken = Arc::new(Woken(AtomicUsize::new(0)));
        let waker = Waker::from(Arc::clone(&woken));
        let mut cx = Context::from_waker(&waker);
        let mut check = |expected: Poll<()>, times: usize| {
            assert_eq!(queue.poll_work(&mut cx), expected);
            assert_eq!(woken.0.swap(0, Ordering::Relaxed), times);
        };
        check(Poll::Pending, 0);
        queue.push(vec![heartbeat(1)]);
        check(Poll::Ready(()), 1);
        queue.push(vec![heartbeat(2)]);
        check(Poll::Ready(()), 0);
        queue.push(vec![heartbeat(3)]);
        check(Poll::Ready(()), 1);
        queue.push(vec![heartbeat(4)]);
        check(Poll::Ready(()), 0);
        queue.clear();
        check(Poll::Pending, 0);
    }
}
