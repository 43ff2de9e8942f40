//! A value and two timers for each key: what sessions, joins, patterns and processors are made of.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Cache, Queue, State, Tick, limit, tag};
use crate::error::Result;
use crate::key::Key;
use crate::plan::Query;
use crate::topic::{Data, message_pack};

/// Most timers that one tick fires.
const PIECE: usize = limit(1024, 2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timer {
    Event,
    Clock,
}

/// What an operator may change of a key.
#[derive(Clone)]
pub(crate) struct Entry<S> {
    pub(crate) value: Option<S>,
    /// When the key is due, by [`Timer`].
    pub(crate) due: [Option<i64>; 2],
}

/// An entry, and the times under which the indexes list it.
///
/// An index may list a key too early. So a timer that keeps moving on, as a session's does, costs no writes.
#[derive(Clone)]
struct Stored<S> {
    entry: Entry<S>,
    listed: [Option<i64>; 2],
}

// The inner tuple tells `None` from a value that is itself encoded as nil.
impl<S: Serialize> Serialize for Stored<S> {
    fn serialize<Out: Serializer>(&self, to: Out) -> Result<Out::Ok, Out::Error> {
        (self.entry.value.as_ref().map(|value| (value,)), self.entry.due, self.listed).serialize(to)
    }
}

impl<'a, S: Deserialize<'a>> Deserialize<'a> for Stored<S> {
    fn deserialize<In: Deserializer<'a>>(from: In) -> Result<Self, In::Error> {
        let (value, due, listed): (Option<(S,)>, _, _) = Deserialize::deserialize(from)?;
        Ok(Self { entry: Entry { value: value.map(|(value,)| value), due }, listed })
    }
}

pub(crate) struct Keyed<K, S> {
    state: State,
    cache: Cache<K, Stored<S>>,
    /// For each [`Timer`], the keys by the time at which they are due.
    indexes: [Queue; 2],
}

/// Lists a key no later than `due`. `listed` is the time under which it is listed.
pub(crate) fn list(index: &mut Queue, state: &mut State, key: &impl Key, due: Option<i64>, listed: &mut Option<i64>) {
    if due == *listed || due.zip(*listed).is_some_and(|(due, listed)| listed <= due) {
        return;
    }
    let entry = |time| {
        let mut entry = index.key(time, &[]);
        key.encode(&mut entry);
        entry
    };
    if let Some(old) = std::mem::replace(listed, due) {
        state.remove(entry(old));
    }
    if let Some(entry) = due.map(entry) {
        index.put(state, entry, Vec::new());
    }
}

impl<K: Key, S: Data> Keyed<K, S> {
    pub(crate) fn open(state: State) -> Result<Self> {
        let indexes = [Queue::open(&state, tag::EVENT_TIMER)?, Queue::open(&state, tag::CLOCK_TIMER)?];
        Ok(Self { cache: Cache::new(&state, message_pack()), state, indexes })
    }

    pub(crate) fn state(&mut self) -> &mut State {
        &mut self.state
    }

    pub(crate) fn read<T>(&mut self, key: &K, look: impl FnOnce(Option<&S>) -> T) -> Result<T> {
        self.cache.read(&self.state, key, |stored| look(stored.and_then(|stored| stored.entry.value.as_ref())))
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
            let empty = || Stored { entry: Entry { value: None, due: [None; 2] }, listed: [None; 2] };
            let Stored { entry, listed } = stored.get_or_insert_with(empty);
            if let Some(timer) = unlisted {
                listed[timer as usize] = None;
            }
            let result = change(entry, state)?;
            for (timer, index) in indexes.iter_mut().enumerate() {
                list(index, state, key, entry.due[timer], &mut listed[timer]);
            }
            if entry.value.is_none() && entry.due == [None; 2] {
                *stored = None;
            }
            Ok(result)
        })
    }

    /// Returns whether a timer may be due.
    pub(crate) fn is_due(&self, tick: Tick) -> bool {
        self.indexes[0].first() <= tick.time || self.indexes[1].first() <= tick.now
    }

    /// Calls `fire` for some of the keys whose timer is due, earliest first. It gets the timer, which is cleared before,
    /// and the time at which that was due.
    pub(crate) fn fire(
        &mut self,
        tick: Tick,
        mut fire: impl FnMut(&K, Timer, i64, &mut Entry<S>, &mut State) -> Result<()>,
    ) -> Result<()> {
        let is_event = self.indexes[Timer::Event as usize].first() <= tick.time;
        let (timer, time) = if is_event { (Timer::Event, tick.time) } else { (Timer::Clock, tick.now) };
        for (_, bytes, _) in self.indexes[timer as usize].take(&mut self.state, time, PIECE)? {
            let key = K::decode(&bytes).map_err(|error| self.state.undecodable(&bytes, error))?;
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
    Box::new(|bytes| Ok(crate::packing::decode::<Stored<S>>(bytes)?.entry.value.map(|value| Box::new(value) as _)))
}
