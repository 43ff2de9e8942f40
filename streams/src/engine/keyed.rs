//! A value and two timers for each key: what sessions, joins, patterns and processors are made of.

use serde::{Deserialize, Serialize};

use super::{Cache, State, Tick, limit, tag};
use crate::error::Result;
use crate::key::Key;
use crate::plan::Query;
use crate::timestamp::{after_tag, sortable};
use crate::topic::{Data, message_pack};

/// Most timers that one tick fires.
const PIECE: usize = limit(1024, 2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    Event,
    Clock,
}

/// What an operator may change of a key.
pub(crate) struct Entry<S> {
    pub(crate) value: Option<S>,
    /// When the key is due, by [`Timer`].
    pub(crate) due: [Option<i64>; 2],
}

/// The value, when it is due, and under which times the indexes list it.
///
/// An index may list a key too early. So a timer that keeps moving on, as a session's does, costs no writes.
#[derive(Clone, Serialize, Deserialize)]
struct Stored<S>(
    // The tuple tells `None` from a value that is itself encoded as nil.
    Option<(S,)>,
    [Option<i64>; 2],
    [Option<i64>; 2],
);

/// Keys by the time at which they are due. An entry's key is the tag, the time and the record's key.
struct Index {
    tag: u8,
    /// No entry is before this one. Scans begin here, and so skip the tombstones of fired timers.
    floor: Vec<u8>,
}

pub(crate) struct Keyed<K, S> {
    state: State,
    cache: Cache<K, Stored<S>>,
    indexes: [Index; 2],
}

impl Index {
    fn new(tag: u8) -> Self {
        Self { tag, floor: [&[tag], &sortable(i64::MIN)[..]].concat() }
    }

    fn first_due(&self) -> i64 {
        after_tag(&self.floor).unwrap_or(i64::MIN)
    }

    fn bound(&self, time: i64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(32);
        bytes.push(self.tag);
        bytes.extend_from_slice(&sortable(time));
        bytes
    }

    fn entry(&self, time: i64, key: &impl Key) -> Vec<u8> {
        let mut bytes = self.bound(time);
        key.encode(&mut bytes);
        bytes
    }

    /// Lists a key no later than `due`. `listed` is the time under which it is listed.
    fn list(&mut self, state: &mut State, key: &impl Key, due: Option<i64>, listed: &mut Option<i64>) {
        if due == *listed || due.zip(*listed).is_some_and(|(due, listed)| listed <= due) {
            return;
        }
        if let Some(old) = std::mem::replace(listed, due) {
            state.remove(self.entry(old, key));
        }
        if let Some(due) = due {
            let entry = self.entry(due, key);
            if entry < self.floor {
                self.floor.clone_from(&entry);
            }
            state.put(entry, Vec::new(), true);
        }
    }
}

impl<K: Key, S: Data> Keyed<K, S> {
    pub(crate) fn new(state: State) -> Self {
        let indexes = [Index::new(tag::EVENT_TIMER), Index::new(tag::CLOCK_TIMER)];
        Self { cache: Cache::new(&state, message_pack()), state, indexes }
    }

    pub(crate) fn state(&mut self) -> &mut State {
        &mut self.state
    }

    pub(crate) fn read<T>(&mut self, key: &K, look: impl FnOnce(Option<&S>) -> T) -> Result<T> {
        self.cache.read(&self.state, key, |stored| look(stored.and_then(|stored| Some(&stored.0.as_ref()?.0))))
    }

    pub(crate) fn update<T>(
        &mut self,
        key: &K,
        change: impl FnOnce(&mut Entry<S>, &mut State) -> Result<T>,
    ) -> Result<T> {
        self.change(key, None, change)
    }

    /// As `update`. `unlisted` names the timer from whose index the key has been taken.
    fn change<T>(
        &mut self,
        key: &K,
        unlisted: Option<Timer>,
        change: impl FnOnce(&mut Entry<S>, &mut State) -> Result<T>,
    ) -> Result<T> {
        let indexes = &mut self.indexes;
        self.cache.update(&mut self.state, key, |stored, state| {
            let Stored(value, due, mut listed) = stored.take().unwrap_or(Stored(None, [None; 2], [None; 2]));
            if let Some(timer) = unlisted {
                listed[timer as usize] = None;
            }
            let mut entry = Entry { value: value.map(|(value,)| value), due };
            let result = change(&mut entry, state)?;
            for (timer, index) in indexes.iter_mut().enumerate() {
                index.list(state, key, entry.due[timer], &mut listed[timer]);
            }
            if entry.value.is_some() || entry.due != [None; 2] {
                *stored = Some(Stored(entry.value.map(|value| (value,)), entry.due, listed));
            }
            Ok(result)
        })
    }

    /// Returns whether a timer may be due.
    pub(crate) fn is_due(&self, tick: Tick) -> bool {
        self.indexes[0].first_due() <= tick.time || self.indexes[1].first_due() <= tick.now
    }

    /// Calls `fire` for some of the keys whose timer is due, earliest first. It gets the timer, which is cleared before,
    /// and the time at which that was due.
    pub(crate) fn fire(
        &mut self,
        tick: Tick,
        mut fire: impl FnMut(&K, Timer, i64, &mut Entry<S>, &mut State) -> Result<()>,
    ) -> Result<()> {
        let is_event = self.indexes[Timer::Event as usize].first_due() <= tick.time;
        let (timer, time) = if is_event { (Timer::Event, tick.time) } else { (Timer::Clock, tick.now) };
        let index = &mut self.indexes[timer as usize];
        let (later, end) = (index.bound(time + 1), index.bound(i64::MAX));
        for (entry, _) in self.state.take_first(&mut index.floor, &later, end, PIECE)? {
            let bytes = entry.get(9..).unwrap_or_default();
            let key = K::decode(bytes).map_err(|error| self.state.undecodable(bytes, error))?;
            self.change(&key, Some(timer), |entry, state| {
                match entry.due[timer as usize].take_if(|due| *due <= time) {
                    Some(due) => fire(&key, timer, due, entry, state),
                    None => Ok(()),
                }
            })?;
        }
        Ok(())
    }

    pub(crate) fn changed_bytes(&self) -> usize {
        self.cache.changed_bytes() + self.state.changed_bytes()
    }

    pub(crate) fn seal(&mut self) -> Result<Option<&mut State>> {
        self.cache.seal(&mut self.state)?;
        Ok(Some(&mut self.state))
    }
}

/// Returns what reads a key's value from a store of a [`Keyed`].
pub(crate) fn query<S: Data>() -> Query {
    Box::new(|bytes| Ok(rmp_serde::from_slice::<Stored<S>>(bytes)?.0.map(|(value,)| Box::new(value) as _)))
}
