//! Finds patterns in the events of a key.
//!
//! Events from several partitions arrive in any order. So they wait, sorted by time, until no earlier one can come.
//!
//! Two partial matches with the same number of events accept the same future, and the one that began later has more time
//! left. So a key keeps only that one: at most one partial match for each step of the pattern.
//!
//! An event that is matched before the firm time has passed it goes into a journal. If an earlier one then arrives, the
//! key's events are matched again from there.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::engine::{
    Entry, Journal, Keyed, Moment, Operator, Outlet, Queue, Scope, Standing, State, Tick, Timer, limit, result_id, tag,
};
use crate::error::Result;
use crate::key::Key;
use crate::topic::{Data, message_pack};

/// Most events that one tick takes.
const PIECE: usize = limit(1024, 3);
/// Bytes of the id before the key of a waiting event.
const ID_BYTES: usize = 12;
/// Begins a waiting event that is not firm. No packed value begins so. Its standing follows, and then the event.
const WITH_STANDING: &[u8] = &[0xc1, 0xc1];

/// Partial matches, shortest first: the time of the first event, and the events.
type Partials<V> = Vec<(i64, Vec<V>)>;

/// An event's time, standing and bytes.
type Event = (i64, Standing, Vec<u8>);

pub(crate) struct Step<V> {
    pub(crate) accepts: Arc<dyn Fn(&V) -> bool + Send + Sync>,
    /// Whether no other event of the key may come between the step before and this one.
    pub(crate) is_adjacent: bool,
}

/// A finished pattern. Times are milliseconds.
pub(crate) struct Sequence<V> {
    pub(crate) steps: Vec<Step<V>>,
    pub(crate) within: i64,
    pub(crate) grace: i64,
}

pub(crate) struct Detector<K, V> {
    pattern: Arc<Sequence<V>>,
    partials: Keyed<K, Partials<V>>,
    waiting: Queue,
    journal: Journal,
    /// The latest firm time that the operator has had.
    firm: i64,
    out: Arc<Outlet<K, Vec<V>>>,
}

/// Gives an event to a key's partial matches. Returns the events of a complete match, which ends all partial ones.
fn advance<V: Clone>(pattern: &Sequence<V>, partials: &mut Partials<V>, time: i64, event: &V) -> Option<Vec<V>> {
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
    pub(crate) fn open(state: State, pattern: Arc<Sequence<V>>, out: Arc<Outlet<K, Vec<V>>>) -> Result<Self> {
        let (waiting, journal) = (Queue::open(&state, tag::OWN)?, Journal::open(&state)?);
        Ok(Self { pattern, partials: Keyed::open(state)?, waiting, journal, firm: i64::MIN, out })
    }

    pub(crate) fn add(&mut self, scope: &mut Scope, key: &K, event: &V) -> Result<()> {
        let Moment { time, seen, standing } = scope.moment;
        if time + self.pattern.grace < seen.max(self.firm) {
            scope.drop_late();
            return Ok(());
        }
        let (state, mut value) = (self.partials.state(), Vec::new());
        let mut entry = self.waiting.key(time, &state.next_id());
        let key_at = entry.len();
        key.encode(&mut entry);
        state.check_key(&entry[key_at..])?;
        if standing != Standing::Firm {
            value.extend_from_slice(WITH_STANDING);
            rmp_serde::encode::write(&mut value, &standing).expect("numbers can be written to memory");
        }
        state.encode(message_pack(), &entry[key_at..], event, &mut value)?;
        self.waiting.put(state, entry, value);
        Ok(())
    }

    /// Matches a key's next event. `is_kept` puts it into the journal.
    fn take(
        &mut self,
        scope: &mut Scope,
        (key, bytes): (&K, &[u8]),
        event: &Event,
        is_kept: bool,
    ) -> Result<Option<Vec<V>>> {
        let saved = self.journal.save(self.partials.state(), bytes);
        let taken = scope.attempt_at(event.0, key, |_| self.extend((key, bytes), event, is_kept))?;
        if taken.is_none() {
            self.journal.restore(bytes, saved);
        }
        Ok(taken.flatten())
    }

    fn extend(
        &mut self,
        (key, bytes): (&K, &[u8]),
        (time, standing, event): &Event,
        is_kept: bool,
    ) -> Result<Option<Vec<V>>> {
        self.partials.update(key, |entry, state| {
            let (decoded, partials) =
                (state.decode(message_pack(), bytes, event)?, entry.value.get_or_insert_default());
            if is_kept {
                let moment = Moment { time: *time, seen: time + self.pattern.grace, standing: *standing };
                let before = |state: &State| state.encoded(message_pack(), bytes, &*partials).map(Some);
                self.journal.add(state, bytes, (moment, 0), Some(event.clone()), before)?;
            }
            let found = advance(&self.pattern, partials, *time, &decoded);
            set_timer(&self.pattern, entry);
            Ok(found)
        })
    }

    /// Matches the events of a key again, with these among them, and corrects the matches that differ.
    fn match_again(&mut self, scope: &mut Scope, key: &K, bytes: &[u8], new: Vec<Event>) -> Result<()> {
        let state = self.partials.state();
        let (mut events, mut withdrawn) = (Vec::<Event>::new(), Vec::new());
        if let Some(replay) = self.journal.rewind(state, bytes, new[0].0)? {
            let before = replay.before.map(|it| state.decode(message_pack(), bytes, &it)).transpose()?;
            let before: Partials<V> = before.unwrap_or_default();
            let mut partials = before.clone();
            for change in replay.changes {
                let event = change.bytes().unwrap_or_default();
                let found =
                    advance(&self.pattern, &mut partials, change.time, &state.decode(message_pack(), bytes, event)?);
                withdrawn.extend(found.map(|found| (change.time, found)));
                events.push((change.time, change.id.map_or(Standing::Firm, Standing::Tentative), event.to_vec()));
            }
            self.partials.update(key, |entry, _| {
                entry.value = Some(before);
                set_timer(&self.pattern, entry);
                Ok(())
            })?;
        }
        for event in new {
            let is_alike = |it: &Event| (it.0, it.1.id()) == (event.0, event.1.id());
            if !event.1.is_withdrawal() {
                events.push(event);
            } else if let Some(at) = events
                .iter()
                .position(|it| is_alike(it) && it.2 == event.2)
                .or_else(|| events.iter().position(is_alike))
            {
                events.remove(at);
            } else {
                scope.miss_withdrawal();
            }
        }
        events.sort_by_key(|event| event.0);
        let mut added = Vec::new();
        for event in &events {
            let Some(found) = self.take(scope, (key, bytes), event, true)? else { continue };
            let state = &*self.partials.state();
            let encoded = |found: &Vec<V>| state.encoded(message_pack(), bytes, found).ok();
            match withdrawn.iter().position(|(time, told)| *time == event.0 && encoded(told) == encoded(&found)) {
                Some(same) => drop(withdrawn.remove(same)),
                None => added.push((event.0, found)),
            }
        }
        let times: Vec<i64> = withdrawn.iter().map(|(time, _)| *time).collect();
        for (time, found) in withdrawn {
            self.tell(scope, (key, bytes), time, Standing::Withdrawal(0), found)?;
        }
        added.into_iter().try_for_each(|(time, found)| {
            let standing = if times.contains(&time) { Standing::Correction(0) } else { Standing::Tentative(0) };
            self.tell(scope, (key, bytes), time, standing, found)
        })
    }

    fn tell(
        &mut self,
        scope: &mut Scope,
        (key, bytes): (&K, &[u8]),
        time: i64,
        standing: Standing,
        found: Vec<V>,
    ) -> Result<()> {
        let standing = match standing {
            Standing::Firm => standing,
            _ => standing.with_id(result_id(self.partials.state().name(), bytes, &[time])),
        };
        self.out.push_at(scope, time, standing, key.clone(), found)
    }

    /// Matches some of the events that no earlier one is expected to follow.
    fn take_waiting(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        let (grace, mut behind) = (self.pattern.grace, BTreeMap::<K, (Vec<u8>, Vec<Event>)>::new());
        for (time, name, value) in self.waiting.take(self.partials.state(), tick.time - grace, PIECE)? {
            let (state, bytes) = (self.partials.state(), name.get(ID_BYTES..).unwrap_or_default());
            let key = K::decode(bytes).map_err(|error| state.undecodable(bytes, error))?;
            let event = match value.strip_prefix(WITH_STANDING) {
                Some(mut rest) => {
                    let standing = rmp_serde::from_read(&mut rest).map_err(|error| state.undecodable(bytes, error))?;
                    (time, standing, rest.to_vec())
                }
                None => (time, Standing::Firm, value),
            };
            let newest = self.journal.newest_of(state, bytes)?;
            if event.1.is_withdrawal() || newest.is_some_and(|newest| time < newest) || behind.contains_key(&key) {
                behind.entry(key).or_insert_with(|| (bytes.to_vec(), Vec::new())).1.push(event);
                continue;
            }
            let is_kept = newest.is_some() || event.1 != Standing::Firm || time + grace > tick.firm;
            if let Some(found) = self.take(scope, (&key, bytes), &event, is_kept)? {
                self.tell(
                    scope,
                    (&key, bytes),
                    time,
                    if is_kept { Standing::Tentative(0) } else { Standing::Firm },
                    found,
                )?;
            }
        }
        behind.into_iter().try_for_each(|(key, (bytes, events))| self.match_again(scope, &key, &bytes, events))
    }

    /// Returns the tick for partial matches, which expire only when no event can extend them.
    fn settled(&self, tick: Tick) -> Tick {
        Tick { time: tick.firm - self.pattern.grace, ..tick }
    }
}

fn set_timer<V>(pattern: &Sequence<V>, entry: &mut Entry<Partials<V>>) {
    let latest = entry.value.iter().flatten().map(|(first, _)| *first).max();
    entry.due[Timer::Event as usize] = latest.map(|first| first + pattern.within + 1);
    entry.value.take_if(|partials| partials.is_empty());
}

impl<K: Key, V: Data> Operator for Detector<K, V> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.firm = self.firm.max(tick.firm);
        self.waiting.first() <= tick.time - self.pattern.grace
            || self.journal.is_due(tick.firm - 1)
            || self.partials.is_due(self.settled(tick))
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        if self.waiting.first() <= tick.time - self.pattern.grace {
            return self.take_waiting(scope, tick);
        }
        if self.journal.is_due(tick.firm - 1) {
            return self.journal.expire(self.partials.state(), tick.firm - 1);
        }
        self.partials.fire(self.settled(tick), |_, _, _, entry, _| {
            entry.value = None;
            Ok(())
        })
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.journal.seal(self.partials.state())?;
        self.partials.seal()
    }

    fn changed_bytes(&self) -> usize {
        self.partials.changed_bytes() + self.journal.changed_bytes()
    }
}
