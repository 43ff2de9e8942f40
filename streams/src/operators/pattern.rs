//! Finds patterns in the events of a key.
//!
//! Events from several partitions arrive in any order. So they wait, sorted by time, until no earlier one can come.
//!
//! Two partial matches with the same number of events accept the same future, and the one that began later has more time
//! left. So a key keeps only that one: at most one partial match for each step of the pattern.

use std::sync::Arc;

use crate::api::Pattern;
use crate::engine::{Keyed, Moment, Operator, Outlet, Scope, State, Tick, Timer, limit, tag};
use crate::error::Result;
use crate::key::Key;
use crate::timestamp::{after_tag, sortable};
use crate::topic::{Data, message_pack};

/// Most events that one tick takes.
const PIECE: usize = limit(1024, 3);
/// Bytes of tag, time and id before the key of a waiting event.
const PREFIX_BYTES: usize = 1 + 8 + 12;

/// Partial matches, shortest first: the time of the first event, and the events.
type Partials<V> = Vec<(i64, Vec<V>)>;

pub(crate) struct Detector<K, V> {
    pattern: Arc<Pattern<V>>,
    partials: Keyed<K, Partials<V>>,
    /// No waiting event is before this entry.
    floor: Vec<u8>,
    /// The operator's time at its last tick.
    time: i64,
    out: Arc<Outlet<K, Vec<V>>>,
}

fn bound(time: i64) -> Vec<u8> {
    [&[tag::OWN], &sortable(time)[..]].concat()
}

/// Gives an event to a key's partial matches. Returns the events of a complete match, which ends all partial ones.
fn advance<V: Clone>(pattern: &Pattern<V>, partials: &mut Partials<V>, time: i64, event: &V) -> Option<Vec<V>> {
    let old = std::mem::take(partials).into_iter().filter(|(first, _)| time - first <= pattern.within);
    let mut keep = |partial: (i64, Vec<V>)| match partials.last_mut().filter(|last| last.1.len() == partial.1.len()) {
        Some(last) if last.0 < partial.0 => *last = partial,
        Some(_) => {}
        None => partials.push(partial),
    };
    for (first, events) in [(time, Vec::new())].into_iter().chain(old) {
        let Some(step) = pattern.steps.get(events.len()) else { continue };
        let longer = (step.accepts)(event).then(|| events.iter().chain([event]).cloned().collect::<Vec<_>>());
        if !events.is_empty() && !step.is_adjacent {
            keep((first, events));
        }
        match longer {
            Some(events) if events.len() == pattern.steps.len() => {
                partials.clear();
                return Some(events);
            }
            Some(events) => keep((first, events)),
            None => {}
        }
    }
    None
}

impl<K: Key, V: Data> Detector<K, V> {
    pub(crate) fn new(state: State, pattern: Arc<Pattern<V>>, out: Arc<Outlet<K, Vec<V>>>) -> Self {
        Self { pattern, partials: Keyed::new(state), floor: bound(0), time: i64::MIN, out }
    }

    pub(crate) fn add(&mut self, scope: &mut Scope, key: &K, event: &V) -> Result<()> {
        let Moment { time, seen } = scope.moment;
        if time + self.pattern.grace < seen.max(self.time) {
            scope.late += 1;
            return Ok(());
        }
        let (state, mut entry, mut value) = (self.partials.state(), bound(time), Vec::new());
        entry.extend_from_slice(&state.next_id());
        key.encode(&mut entry);
        state.check_key(&entry[PREFIX_BYTES..])?;
        state.encode(message_pack(), &entry[PREFIX_BYTES..], event, &mut value)?;
        if entry < self.floor {
            self.floor.clone_from(&entry);
        }
        state.put(entry, value, true);
        Ok(())
    }

    /// Returns the time up to which all events have arrived.
    fn settled(&self, tick: Tick) -> Tick {
        Tick { time: tick.time - self.pattern.grace, ..tick }
    }

    fn has_settled_event(&self, tick: Tick) -> bool {
        after_tag(&self.floor).is_some_and(|first| first <= self.settled(tick).time)
    }
}

impl<K: Key, V: Data> Operator for Detector<K, V> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.time = tick.time;
        self.has_settled_event(tick) || self.partials.is_due(self.settled(tick))
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        let (settled, step) = (self.settled(tick), scope.step);
        if !self.has_settled_event(tick) {
            return self.partials.fire(settled, |_, _, _, entry, _| {
                entry.value = None;
                Ok(())
            });
        }
        let (later, end) = (bound(settled.time + 1), bound(i64::MAX));
        for (entry, value) in self.partials.state().take_first(&mut self.floor, &later, end, PIECE)? {
            let (state, bytes) = (self.partials.state(), entry.get(PREFIX_BYTES..).unwrap_or_default());
            let key = K::decode(bytes).map_err(|error| state.undecodable(bytes, error))?;
            let (time, event): (_, V) = (after_tag(&entry).unwrap_or(0), state.decode(message_pack(), bytes, &value)?);
            scope.step = step;
            let found = self.partials.update(&key, |entry, _| {
                let partials = entry.value.get_or_insert_default();
                let found = advance(&self.pattern, partials, time, &event);
                let latest = partials.iter().map(|(first, _)| *first).max();
                entry.due[Timer::Event as usize] = latest.map(|first| first + self.pattern.within + 1);
                entry.value.take_if(|partials| partials.is_empty());
                Ok(found)
            })?;
            found.map_or(Ok(()), |events| self.out.push_at(scope, time, key, events))?;
        }
        Ok(())
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.partials.seal()
    }

    fn changed_bytes(&self) -> usize {
        self.partials.changed_bytes()
    }
}
