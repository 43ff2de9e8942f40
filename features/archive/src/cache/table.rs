//! Decides which blocks and indexes stay in memory, and which loads start. Time is an argument.
//!
//! ```text
//!   queued --memory is free--> running --> kept --read, or too late--> spare --memory is needed--> gone
//! ```
//! Running, kept and spare entries count toward the limit, and only spare ones are evicted. If a load could evict a
//! block before its reader has come back, many readers would evict each other's blocks for ever.

use std::collections::{BTreeMap, VecDeque, btree_map};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use flowstone_protocol::Offset;
use flowstone_storage::{ArchivedObject, ObjectName};
use tokio::sync::watch;

use super::CacheSettings;
use crate::object::Index;
use crate::read::{BlockPlace, ReadFault};

/// Memory that an entry takes beside its content.
const ENTRY_BYTES: usize = 512;
/// Time for which a block is kept after a first read that has left a part of it.
const REST_KEPT: Duration = Duration::from_millis(100);
/// Time for which a fault is repeated to further readers, before the store is asked again.
const FAULT_KEPT: Duration = Duration::from_secs(1);
/// Size up to which an object is loaded whole in place of its index. A second request would take longer than these bytes.
const WHOLE_BYTES_MAX: usize = 512 << 10;

/// An object, and the first offset of one of its blocks, or `None` for its index.
type Key = (ObjectName, Option<Offset>);
/// A time, and a number that makes it unique.
type Turn = (Duration, u64);

/// A request for the index of an object, or for one of its blocks.
#[derive(Clone, Debug)]
pub(super) struct Load {
    pub(super) object: ArchivedObject,
    pub(super) block: Option<BlockPlace>,
    /// Whether a request for the index covers the whole object.
    pub(super) is_whole: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Content {
    Index(Arc<Index>),
    Block(Bytes),
    /// The index and the only block of a small object. The table keeps them as two entries.
    Whole(Arc<Index>, Bytes),
}

/// Why a reader gets no content.
#[derive(Debug)]
pub(super) enum Miss {
    /// The channel closes when the load has ended.
    Loading(watch::Receiver<()>),
    QueueFull,
    Failed(ReadFault),
}

#[derive(Debug)]
struct Entry {
    /// Memory that the entry takes, or will take once its load starts.
    bytes: usize,
    /// Offset after the block; unused for an index.
    end: Offset,
    /// Distance by which this block's reader is read ahead of; 0 if it is not.
    window: usize,
    state: State,
}

#[derive(Debug)]
enum State {
    /// Queued or running.
    Wanted { ended: watch::Sender<()>, asked_at: Duration },
    /// In `kept` or in `spare`, at `turn`.
    Loaded { result: Result<Content, ReadFault>, turn: Turn },
}

#[derive(Debug)]
pub(super) struct Table {
    settings: CacheSettings,
    entries: BTreeMap<Key, Entry>,
    queue: VecDeque<Load>,
    /// Entries that must stay, by the time until which they must.
    kept: BTreeMap<Turn, Key>,
    /// Entries that may be evicted, by the time of their last use.
    spare: BTreeMap<Turn, Key>,
    queued_bytes: usize,
    /// Memory of running and kept entries.
    held_bytes: usize,
    spare_bytes: usize,
    running: usize,
    turns: u64,
}

impl Load {
    pub(super) fn of_block(object: &ArchivedObject, place: BlockPlace) -> Self {
        Self { object: *object, block: Some(place), is_whole: false }
    }

    fn key(&self) -> Key {
        (self.object.name, self.block.as_ref().map(|place| place.offsets.start))
    }

    fn bytes(&self) -> usize {
        // A decoded index is up to three times as large as a stored one.
        let index = || self.object.bytes.saturating_sub(self.object.index_position).saturating_mul(3);
        let content = self.block.as_ref().map_or_else(index, |place| place.range.end - place.range.start);
        let block = if self.is_whole { ENTRY_BYTES + self.object.bytes as usize } else { 0 };
        ENTRY_BYTES + content.min(u32::MAX.into()) as usize + block
    }
}

impl Entry {
    fn wanted(load: &Load, now: Duration) -> Self {
        let end = load.block.as_ref().map_or(Offset::ZERO, |place| place.offsets.end);
        let state = State::Wanted { ended: watch::Sender::new(()), asked_at: now };
        Self { bytes: load.bytes(), end, window: 0, state }
    }
}

impl Table {
    pub(super) fn new(settings: CacheSettings) -> Self {
        Self {
            settings,
            entries: BTreeMap::new(),
            queue: VecDeque::new(),
            kept: BTreeMap::new(),
            spare: BTreeMap::new(),
            queued_bytes: 0,
            held_bytes: 0,
            spare_bytes: 0,
            running: 0,
            turns: 0,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.held_bytes + self.spare_bytes
    }

    pub(super) fn has_queue(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn load_of_index(&self, object: &ArchivedObject) -> Load {
        // All loads that run at once take at most a quarter of the memory.
        let bytes_max = WHOLE_BYTES_MAX.min(self.settings.bytes_max / (4 * self.settings.loads_max).max(1));
        Load { object: *object, block: None, is_whole: object.bytes <= bytes_max as u64 }
    }

    /// Returns the index of `object`, or queues it.
    pub(super) fn index(&mut self, object: &ArchivedObject, now: Duration) -> Result<Arc<Index>, Miss> {
        let key = (object.name, None);
        if !self.entries.contains_key(&key) {
            self.enqueue(self.load_of_index(object), now)?;
        }
        let Content::Index(index) = self.content(key, now)? else { unreachable!("the key is that of an index") };
        self.release(key, Duration::ZERO, now);
        Ok(index)
    }

    /// Returns the block that has `offset`, or queues it. Adds the loaded blocks after it, up to about `more_bytes`.
    /// The caller reports with [`Self::note_read`] how much it has read.
    ///
    /// A block is found without its index. So a reader whose block is loaded never waits for memory.
    pub(super) fn blocks(
        &mut self,
        object: &ArchivedObject,
        offset: Offset,
        more_bytes: usize,
        now: Duration,
    ) -> Result<Vec<Bytes>, Miss> {
        let key = match self.block_at(object, offset) {
            Some(key) => key,
            None => {
                let index = self.index(object, now)?;
                let load = Load::of_block(object, BlockPlace::of(&index, index.block_of(offset)));
                self.enqueue(load, now)?
            }
        };
        let Content::Block(first) = self.content(key, now)? else { unreachable!("the key is that of a block") };
        let (mut blocks, mut end, mut bytes) = (vec![first], self.entries[&key].end, 0);
        while bytes < more_bytes
            && let Some(entry) = self.entries.get(&(object.name, Some(end)))
            && let State::Loaded { result: Ok(Content::Block(block)), .. } = &entry.state
        {
            (end, bytes) = (entry.end, bytes + block.len());
            blocks.push(block.clone());
        }
        Ok(blocks)
    }

    /// Lets the blocks with `offsets` be evicted. If the reader has passed the end of a block, returns the distance by
    /// which to read ahead of it: twice as far as before.
    pub(super) fn note_read(
        &mut self,
        object: &ArchivedObject,
        offsets: Range<Offset>,
        now: Duration,
    ) -> Option<usize> {
        let (mut offset, mut window) = (offsets.start, None);
        while offset < offsets.end
            && let Some(key) = self.block_at(object, offset)
        {
            let entry = &self.entries[&key];
            offset = entry.end;
            let is_passed = offset <= offsets.end;
            if is_passed {
                window = window.max(Some(2 * entry.window.max(entry.bytes)));
            }
            self.release(key, if is_passed { Duration::ZERO } else { REST_KEPT }, now);
        }
        window.map(|window| window.min(self.settings.ahead_bytes_max))
    }

    /// Queues a load that no reader waits for yet, unless its entry exists. Returns `false` if the cache is too busy:
    /// half of the memory and half of the requests are left to readers that wait.
    pub(super) fn load_ahead(&mut self, load: Load, window: usize, now: Duration) -> bool {
        let key = load.key();
        if !self.entries.contains_key(&key) {
            let is_busy = self.held_bytes + self.queued_bytes + load.bytes() > self.settings.bytes_max / 2
                || self.running + self.queue.len() >= self.settings.loads_max / 2;
            if is_busy || self.enqueue(load, now).is_err() {
                return false;
            }
        }
        self.entries.entry(key).and_modify(|entry| entry.window = entry.window.max(window));
        true
    }

    /// Returns the index of `object` if it is in memory.
    pub(super) fn loaded_index(&mut self, object: &ArchivedObject, now: Duration) -> Option<Arc<Index>> {
        let state = &self.entries.get(&(object.name, None))?.state;
        matches!(state, State::Loaded { result: Ok(_), .. }).then(|| self.index(object, now).ok())?
    }

    /// Takes loads off the queue, in order, while memory can be freed for them. If the next one waits for memory, also
    /// returns the time at which an entry expires.
    pub(super) fn start_loads(&mut self, now: Duration) -> (Vec<Load>, Option<Duration>) {
        self.expire(now);
        let mut started = Vec::new();
        while self.running < self.settings.loads_max
            && let Some(load) = self.queue.front()
        {
            let (key, bytes) = (load.key(), load.bytes());
            let is_abandoned = matches!(&self.entries[&key].state, State::Wanted { ended, asked_at }
                if ended.receiver_count() == 0 && *asked_at + self.settings.unread_max <= now);
            if !is_abandoned && self.held_bytes > 0 && self.held_bytes + bytes > self.settings.bytes_max {
                return (started, self.kept.first_key_value().map(|((until, _), _)| *until));
            }
            self.queued_bytes -= bytes;
            let load = self.queue.pop_front();
            if is_abandoned {
                self.entries.remove(&key);
                continue;
            }
            (self.held_bytes, self.running) = (self.held_bytes + bytes, self.running + 1);
            self.evict();
            started.extend(load);
        }
        (started, None)
    }

    /// Stores the result of a load, and wakes its readers.
    ///
    /// If the store has failed, the queued loads fail too. Otherwise their readers would wait for one round of attempts
    /// after another.
    pub(super) fn finish(&mut self, load: &Load, result: Result<Content, ReadFault>, now: Duration) {
        self.running -= 1;
        self.held_bytes -= load.bytes();
        if let Err(ReadFault::Store(_)) = &result {
            while self.held_bytes + 2 * ENTRY_BYTES <= self.settings.bytes_max
                && let Some(queued) = self.queue.pop_front()
            {
                self.queued_bytes -= queued.bytes();
                self.keep(queued.key(), result.clone(), now);
            }
        }
        let result = match result {
            Ok(Content::Whole(index, block)) => {
                self.keep_unasked(&Load::of_block(&load.object, BlockPlace::of(&index, 0)), block, now);
                Ok(Content::Index(index))
            }
            other => other,
        };
        self.entries
            .entry(load.key())
            .and_modify(|entry| entry.bytes = Load { is_whole: false, ..load.clone() }.bytes());
        self.keep(load.key(), result, now);
        self.evict();
    }

    /// Stores a block that has come with its index. It is kept only briefly, since a lookup may need only the index.
    fn keep_unasked(&mut self, load: &Load, block: Bytes, now: Duration) {
        if let btree_map::Entry::Vacant(vacant) = self.entries.entry(load.key()) {
            vacant.insert(Entry::wanted(load, now));
            self.keep(load.key(), Ok(Content::Block(block)), now);
            self.release(load.key(), REST_KEPT, now);
        }
    }

    /// Makes the entries spare whose time to be kept has ended, and forgets such faults.
    pub(super) fn expire(&mut self, now: Duration) {
        while let Some(first) = self.kept.first_entry().filter(|first| first.key().0 <= now) {
            let (turn, key) = first.remove_entry();
            let entry = &self.entries[&key];
            self.held_bytes -= entry.bytes;
            if matches!(entry.state, State::Loaded { result: Ok(_), .. }) {
                self.spare_bytes += entry.bytes;
                self.spare.insert(turn, key);
            } else {
                self.entries.remove(&key);
            }
        }
    }

    fn block_at(&self, object: &ArchivedObject, offset: Offset) -> Option<Key> {
        let blocks = (object.name, Some(Offset::ZERO))..=(object.name, Some(offset.max(Offset::ZERO)));
        self.entries.range(blocks).next_back().filter(|(_, entry)| offset < entry.end).map(|(key, _)| *key)
    }

    fn enqueue(&mut self, load: Load, now: Duration) -> Result<Key, Miss> {
        if self.queue.len() >= self.settings.queue_max {
            return Err(Miss::QueueFull);
        }
        let (key, bytes) = (load.key(), load.bytes());
        let replaced = self.entries.insert(key, Entry::wanted(&load, now));
        assert!(replaced.is_none(), "{key:?} is queued a second time");
        self.queued_bytes += bytes;
        self.queue.push_back(load);
        Ok(key)
    }

    fn content(&mut self, key: Key, now: Duration) -> Result<Content, Miss> {
        match &mut self.entries.get_mut(&key).expect("the caller has found or queued it").state {
            State::Wanted { ended, asked_at } => {
                *asked_at = now;
                Err(Miss::Loading(ended.subscribe()))
            }
            State::Loaded { result: Ok(content), .. } => Ok(content.clone()),
            State::Loaded { result: Err(fault), .. } => {
                let miss = Miss::Failed(fault.clone());
                self.release(key, FAULT_KEPT, now);
                Err(miss)
            }
        }
    }

    fn keep(&mut self, key: Key, result: Result<Content, ReadFault>, now: Duration) {
        self.turns += 1;
        let turn = (now + self.settings.unread_max, self.turns);
        let entry = self.entries.get_mut(&key).expect("a wanted entry stays until its load ends");
        if result.is_err() {
            entry.bytes = ENTRY_BYTES;
        }
        entry.state = State::Loaded { result, turn };
        self.held_bytes += entry.bytes;
        self.kept.insert(turn, key);
    }

    /// Notes a use of a loaded entry. If it is kept, it is from now on kept for `at_most`.
    fn release(&mut self, key: Key, at_most: Duration, now: Duration) {
        let Some(Entry { state: State::Loaded { turn, .. }, .. }) = self.entries.get_mut(&key) else { return };
        self.turns += 1;
        if self.kept.remove(turn).is_some() {
            *turn = (turn.0.min(now + at_most), self.turns);
            self.kept.insert(*turn, key);
        } else {
            self.spare.remove(turn);
            *turn = (now, self.turns);
            self.spare.insert(*turn, key);
        }
    }

    /// Drops the spare entries that were used longest ago, until the memory is within its limit.
    fn evict(&mut self) {
        while self.bytes() > self.settings.bytes_max
            && let Some((_, key)) = self.spare.pop_first()
        {
            self.spare_bytes -= self.entries.remove(&key).map_or(0, |entry| entry.bytes);
        }
    }
}
