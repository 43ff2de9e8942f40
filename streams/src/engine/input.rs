//! One partition that a task reads: its queue and its position.

use std::collections::VecDeque;

use flowstone_client::Cursor;

use super::marks::Writers;
use super::{Extent, Fetch, HashMap, Raw, shuffle};
use crate::key;
use crate::plan::InputId;

pub(crate) struct Input {
    pub(super) id: InputId,
    /// Fetches with records, each with its size and the time of its arrival.
    queue: VecDeque<(Fetch, usize, i64)>,
    /// Index of the next record in the first fetch.
    pub(super) next: usize,
    queued_bytes: usize,
    /// Where fetching continues.
    fetched: Cursor,
    /// Position after the last fetch that was processed whole.
    finished: Cursor,
    pub(super) committed: Cursor,
    /// Offset up to which the partition is known to be readable.
    stable_end: i64,
    /// Time of the clock at which the last record arrived, or the task started.
    pub(super) active_at: i64,
    /// Time of the clock at which the last record arrived, also in an earlier run of the task.
    pub(super) silent_since: i64,
    /// An offset that was readable at a time of the clock. Once it is reached, the input was caught up at that time.
    pub(super) goal: Option<(i64, i64)>,
    /// Records that were written after this time of the clock are [held](Self::is_held).
    pub(super) free_to: i64,
    pub(super) writers: Writers,
    pub(super) keys: KeySample,
}

impl Input {
    pub(super) fn new(id: InputId, position: Cursor, extent: Extent, writers: Writers, now: i64) -> Self {
        Self {
            id,
            queue: VecDeque::new(),
            next: 0,
            queued_bytes: 0,
            fetched: position,
            finished: position,
            committed: position,
            stable_end: extent.stable_end,
            active_at: now,
            silent_since: now,
            goal: None,
            free_to: i64::MAX,
            writers,
            keys: KeySample::default(),
        }
    }

    pub(super) fn push(&mut self, fetch: Fetch, now: i64) {
        self.fetched = fetch.next;
        self.know_end(fetch.stable_end);
        if fetch.records.count() > 0 {
            let bytes = fetch.records.memory_bytes();
            (self.queued_bytes, self.active_at, self.silent_since) = (self.queued_bytes + bytes, now, now);
            self.queue.push_back((fetch, bytes, now));
        } else if let Some((last, ..)) = self.queue.back_mut() {
            last.next = fetch.next;
        } else {
            self.finished = fetch.next;
        }
    }

    pub(super) fn know_end(&mut self, stable_end: i64) {
        self.stable_end = self.stable_end.max(stable_end);
    }

    pub(super) fn front(&self) -> Option<&Fetch> {
        self.queue.front().map(|(fetch, ..)| fetch)
    }

    /// Returns the next record.
    pub(super) fn head(&self) -> Option<Raw<'_>> {
        self.front()?.records.raw(self.next)
    }

    /// Returns whether a record of the first fetch must wait for the table of its lookup. Its arrival counts too, because
    /// the clock of its writer may be far ahead.
    #[inline]
    pub(super) fn is_held(&self, raw: Raw<'_>) -> bool {
        raw.timestamp > self.free_to
            && self.queue.front().is_some_and(|(.., arrived)| *arrived > self.free_to)
            && !shuffle::is_mark(raw)
    }

    /// Moves past the records before index `next` of the first fetch.
    pub(super) fn advance_to(&mut self, next: usize) {
        self.next = next;
        if let Some((fetch, bytes, _)) = self.queue.pop_front_if(|(fetch, ..)| next >= fetch.records.count()) {
            (self.finished, self.next) = (fetch.next, 0);
            self.queued_bytes -= bytes;
        }
    }

    /// Returns the position after the records that were processed.
    pub(crate) fn position(&self) -> Cursor {
        match self.head().filter(|_| self.next > 0) {
            Some(head) => Cursor { offset: head.offset, leader_epoch: -1 },
            None => self.finished,
        }
    }

    /// Returns the position of the last commit.
    pub(crate) fn committed(&self) -> Cursor {
        self.committed
    }

    /// Returns whether the queue is empty although the broker has more.
    pub(super) fn is_awaited(&self) -> bool {
        self.queue.is_empty() && self.fetched.offset < self.stable_end
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Returns how many offsets are readable, but not processed.
    pub(crate) fn lag(&self) -> u64 {
        u64::try_from(self.stable_end - self.position().offset).unwrap_or(0)
    }

    /// Returns how many offsets wait for the worker, less those that it has processed since the last commit.
    pub(crate) fn backlog(&self) -> i64 {
        let waiting = if self.head().is_some_and(|raw| self.is_held(raw)) { 0 } else { self.lag() as i64 };
        waiting - (self.position().offset - self.committed.offset).max(0)
    }
}

/// Finds a key that has much of a partition's records, from a sample.
#[derive(Default)]
pub(super) struct KeySample {
    skipped: u32,
    sampled: u32,
    counts: HashMap<Vec<u8>, u32>,
    /// The result of the last full sample: the key, and its share in percent.
    pub(super) hot: Option<(String, u8)>,
}

impl KeySample {
    /// A prime, so that keys which take turns are all seen.
    const EVERY: u32 = 31;
    const SIZE: u32 = 100;
    const HOT_PERCENT: u32 = 30;
    const KEY_BYTES_MAX: usize = 256;

    #[inline]
    pub(super) fn see(&mut self, key: Option<&[u8]>) {
        self.skipped += 1;
        if self.skipped >= Self::EVERY
            && let Some(key) = key
        {
            self.sample(key);
        }
        self.skipped %= Self::EVERY;
    }

    fn sample(&mut self, key: &[u8]) {
        *self.counts.entry(key[..key.len().min(Self::KEY_BYTES_MAX)].to_vec()).or_default() += 1;
        self.sampled = (self.sampled + 1) % Self::SIZE;
        if self.sampled == 0 {
            let top = self.counts.drain().map(|(key, count)| (count * 100 / Self::SIZE, key)).max();
            let top = top.filter(|(percent, _)| *percent >= Self::HOT_PERCENT);
            self.hot = top.map(|(percent, key)| (key::shown(&key), percent as u8));
        }
    }
}
