//! Deletes the keys of a table that have had no change for their time to live.
//!
//! A key is *deleted* at the provisional time: queries and later steps no longer see it. Its value is *forgotten* at the
//! firm time. A change that arrives in between, and belongs before the deletion, finds the value again.
//!
//! Values are stored as without expiry, and each has an [`Entry`] beside it. So an app can gain and lose its expiry.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::life::{Life, from_snapshot};
use super::{Apply, TableStore, Values};
use crate::engine::{
    AfterTick, AsOf, Bytes, HashMap, Moment, Outlet, Queue, Replay, Scope, Standing, State, Tick, limit, list, named,
    tag,
};
use crate::error::{BoxError, Result};
use crate::key::{self, Key};
use crate::plan::{OperatorId, Rule};
use crate::topic::{Codec, Value};

/// Most keys that one tick looks at.
const PIECE: usize = limit(1024, 2);
const MODE: [u8; 2] = [tag::PROGRESS, tag::LIFE];

/// Whether the store has had expiry when it was last used.
#[derive(Default, Serialize, Deserialize)]
struct Mode {
    is_on: bool,
    /// Counts the changes of `is_on`. An entry of another era has missed changes of its value.
    era: u64,
    /// The clock at the start of the era. Older keys count as changed then.
    since: i64,
    /// Where the era's first work goes on: giving old keys their entries, or removing all entries.
    sweep: Option<ByteBuf>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Entry {
    era: u64,
    life: Life,
    is_deleted: bool,
    /// The value, while it is deleted.
    hidden: Option<ByteBuf>,
    /// The times under which the queues list the key. They may be too early.
    listed: [Option<i64>; 2],
}

/// What [`Table::expire_after`](crate::Table::expire_after) gives a store.
#[derive(Clone)]
pub(crate) struct Expiring<K> {
    pub(crate) rule: Rule,
    pub(crate) store: OperatorId,
    pub(crate) upcoming: Arc<Outlet<K, ()>>,
    pub(crate) touched: Arc<Outlet<K, ()>>,
}

pub(super) struct Expiry<K> {
    setting: Option<Expiring<K>>,
    mode: Mode,
    /// The keys to delete, by their last change. And the keys with a span to forget, by its last change.
    queues: [Queue; 2],
    /// The entries that the open transaction has changed or removed.
    changed: HashMap<Vec<u8>, Option<Entry>>,
    changed_bytes: usize,
    /// No change and no lookup has a time before this.
    firm: i64,
    /// The keys that the last tick has found expired, with the times since which they are.
    expired: Vec<(K, i64)>,
}

fn entry_key(key: &[u8]) -> Vec<u8> {
    named(tag::LIFE, key, &[])
}

/// Computes a life and its value from a journal. `since` is [`Mode::since`].
fn replayed<V>(with: (Rule, Codec<V>, &Apply<V>), since: i64, replay: &Replay) -> Result<(Life, Option<V>), BoxError> {
    let (life, mut value) = from_snapshot(with.1, replay.before.as_deref())?;
    let mut life = life.unwrap_or_else(|| Life::up_to(since, value.as_ref()));
    replay.changes.iter().try_for_each(|change| life.add(with, &mut value, (change.seen(), change.bytes())))?;
    Ok((life, value))
}

impl<K: Key> Expiry<K> {
    pub(super) fn open(state: &State, setting: Option<Expiring<K>>) -> Result<Self> {
        Ok(Self {
            setting,
            mode: state.get_long(&MODE)?.unwrap_or_default(),
            queues: [Queue::open(state, tag::LIFE_DUE)?, Queue::open(state, tag::LIFE_KEPT)?],
            changed: HashMap::default(),
            changed_bytes: 0,
            firm: i64::MIN / 2,
            expired: Vec::new(),
        })
    }

    #[inline]
    pub(super) fn rule(&self) -> Option<Rule> {
        self.setting.as_ref().map(|setting| setting.rule)
    }

    /// Begins a new era, if the app has gained or lost its expiry.
    pub(super) fn switch(&mut self, state: &mut State, now: i64) -> Result<()> {
        let is_on = self.setting.is_some();
        if self.mode.is_on == is_on {
            return Ok(());
        }
        let sweep = Some(vec![if is_on { tag::VALUE } else { tag::LIFE }].into());
        self.mode = Mode { is_on, era: self.mode.era + 1, since: now, sweep };
        state.put_long(MODE.to_vec(), &self.mode, false)
    }

    pub(super) fn is_due(&mut self, tick: Tick) -> bool {
        self.firm = tick.firm.min(tick.needed).min(tick.time);
        self.mode.is_on != self.setting.is_some() || self.mode.sweep.is_some() || self.due_queue(tick).is_some()
    }

    /// Returns the index of a queue that has work, and the time up to which it has.
    fn due_queue(&self, tick: Tick) -> Option<(usize, i64)> {
        let time_to_live = self.rule()?.time_to_live;
        let limits = [tick.time - time_to_live, self.firm - time_to_live];
        limits.into_iter().enumerate().find(|(queue, to)| self.queues[*queue].first() <= *to)
    }

    fn stored(&self, state: &State, key: &[u8]) -> Result<Option<Entry>> {
        Ok(state.get_long::<Entry>(&entry_key(key))?.filter(|entry| entry.era == self.mode.era))
    }

    fn get(&self, state: &State, key: &[u8]) -> Result<Option<Entry>> {
        self.changed.get(key).map_or_else(|| self.stored(state, key), |entry| Ok(entry.clone()))
    }

    /// Returns a key's entry for a change, which [`put`](Self::put) ends.
    fn take(&mut self, state: &State, key: &[u8]) -> Result<Option<Entry>> {
        if let Some(entry) = self.changed.remove(key) {
            return Ok(entry);
        }
        let entry = self.stored(state, key)?;
        let bytes = |entry: &Entry| entry.life.bytes() + entry.hidden.as_ref().map_or(0, |hidden| hidden.len());
        self.changed_bytes += 2 * size_of::<(Vec<u8>, Entry)>() + key.len() + entry.as_ref().map_or(0, bytes);
        Ok(entry)
    }

    /// Returns the entry for a key that has none yet.
    fn new_entry<V>(&self, value: Option<&V>) -> Entry {
        let life = Life::up_to(self.mode.since, value);
        Entry { era: self.mode.era, life, is_deleted: false, hidden: None, listed: [None; 2] }
    }

    fn put(&mut self, state: &mut State, key: Vec<u8>, mut entry: Entry) {
        let Entry { life, is_deleted, listed, .. } = &mut entry;
        let times = [life.last().filter(|_| !*is_deleted), life.first_end().filter(|_| *is_deleted || life.has_gap())];
        for (index, queue) in self.queues.iter_mut().enumerate() {
            list(queue, state, &key, times[index], &mut listed[index]);
        }
        self.changed.insert(key, Some(entry).filter(|entry| entry.life.last().is_some()));
    }

    /// Gives some old keys their entries, or removes some entries.
    fn sweep_some(&mut self, state: &mut State, from: &[u8]) -> Result<()> {
        let (mut found, to) = (Vec::new(), if self.mode.is_on { tag::VALUE + 1 } else { tag::LIFE_KEPT + 1 });
        state.visit(from, &[to], &mut |key, _| {
            found.push(key.to_vec());
            found.len() < PIECE
        })?;
        self.mode.sweep = found.get(PIECE - 1).map(|last| [&last[..], &[0]].concat().into());
        for stored in found {
            if !self.mode.is_on {
                state.remove(stored);
            } else if self.get(state, &stored[1..])?.is_none() {
                self.put(state, stored[1..].to_vec(), self.new_entry(Some(&())));
            }
        }
        state.put_long(MODE.to_vec(), &self.mode, false)
    }

    pub(super) fn seal(&mut self, state: &mut State) -> Result<()> {
        self.changed_bytes = 0;
        std::mem::take(&mut self.changed).into_iter().try_for_each(|(key, entry)| match entry {
            Some(entry) => state.put_long(entry_key(&key), &entry, false),
            None => state.remove_long(entry_key(&key)),
        })
    }

    pub(super) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }
}

impl<K: Key, V: Value> TableStore<K, V> {
    /// Returns the value that a lookup finds. It goes by the changes alone, not by whether the key has been deleted yet.
    pub(super) fn get_expiring(&mut self, scope: &mut Scope, rule: Rule, key: &K, as_of: AsOf) -> Result<Option<V>> {
        self.expiry.switch(&mut self.values.state, scope.now)?;
        let bytes = key::bytes_of(key);
        self.redo_expiring(scope, rule, &bytes)?;
        let state = &self.values.state;
        let (life, value) = match (self.journal.as_of(state, &bytes, as_of)?, self.expiry.get(state, &bytes)?) {
            (Some(replay), _) => replayed((rule, self.codec, &self.apply), self.expiry.mode.since, &replay)
                .map_err(|error| state.undecodable(&bytes, error))?,
            (None, Some(Entry { life, hidden: Some(hidden), .. })) => {
                (life, Some(state.decode(self.codec, &bytes, &hidden)?))
            }
            (None, Some(Entry { life, .. })) => (life, self.values.get(key)?),
            (None, None) => (self.expiry.new_entry(Some(&())).life, self.values.get(key)?),
        };
        let time = if as_of.time == AsOf::NEWEST.time { scope.moment.seen } else { as_of.time };
        Ok(value.filter(|_| life.last().is_some_and(|last| last + rule.time_to_live > time)))
    }

    /// Applies an encoded change of the current moment.
    pub(super) fn change_expiring(&mut self, scope: &mut Scope, rule: Rule, key: &K, change: Bytes) -> Result<()> {
        self.expiry.switch(&mut self.values.state, scope.now)?;
        let (bytes, is_journaled) = (key::bytes_of(key), self.is_journaled(scope, key)?);
        let (Values { state, cache }, codec) = (&mut self.values, self.codec);
        let saved_entry = state.is_guarded().then(|| self.expiry.changed.get(&bytes).cloned()).flatten();
        let saved_head = self.journal.save(state, &bytes);
        let changed = cache.update(state, key, |value, state| {
            let mut entry = self.expiry.take(state, &bytes)?.unwrap_or_else(|| self.expiry.new_entry(value.as_ref()));
            if std::mem::take(&mut entry.is_deleted) {
                *value = entry.hidden.take().map(|hidden| state.decode(codec, &bytes, &hidden)).transpose()?;
            }
            if is_journaled {
                let before = |state: &State| {
                    entry.life.snapshot(codec, value.as_ref()).map_err(|error| state.undecodable(&bytes, error))
                };
                self.journal.add(state, &bytes, scope.next_change(), change.clone(), before)?;
            }
            let added = entry.life.add((rule, codec, &self.apply), value, (scope.moment.seen, change.as_deref()));
            added.map(|()| entry).map_err(|error| state.undecodable(&bytes, error))
        });
        if changed.is_err() {
            self.journal.restore(&bytes, saved_head);
            self.expiry.changed.extend(saved_entry.map(|entry| (bytes.clone(), entry)));
        }
        changed.map(|entry| self.expiry.put(state, bytes, entry))
    }

    /// Computes a key's life and value again, if changes of it have been withdrawn.
    pub(super) fn redo_expiring(&mut self, scope: &mut Scope, rule: Rule, bytes: &[u8]) -> Result<()> {
        let (state, with) = (&mut self.values.state, (rule, self.codec, &self.apply));
        self.expiry.switch(state, scope.now)?;
        let redone = self.journal.redo(state, bytes, |state, replay| {
            state.recompute(bytes, || {
                let replayed = replayed(with, self.expiry.mode.since, &replay);
                let snapshot = replayed.and_then(|(life, value)| life.snapshot(with.1, value.as_ref()));
                snapshot.map_err(|error| state.undecodable(bytes, error))
            })
        })?;
        if let Some(snapshot) = redone.value {
            let decoded = K::decode(bytes).and_then(|key| Ok((key, from_snapshot(with.1, snapshot.as_deref())?)));
            let (key, (life, value)) = decoded.map_err(|error| state.undecodable(bytes, error))?;
            let mut life = life.unwrap_or_default();
            life.forget(self.expiry.firm - rule.time_to_live);
            let value = value.filter(|_| life.last().is_some());
            let listed = self.expiry.take(state, bytes)?.map_or([None; 2], |entry| entry.listed);
            let entry = Entry { life, listed, ..self.expiry.new_entry::<V>(None) };
            self.expiry.put(state, bytes.to_vec(), entry);
            self.values.set(key, value);
        }
        if redone.has_missed {
            scope.miss_withdrawal();
        }
        Ok(())
    }

    /// Looks at some of the keys that are due, and forgets their old spans. No value may wait for a redo.
    pub(super) fn expire_some(&mut self, tick: Tick) -> Result<()> {
        let (expiry, values) = (&mut self.expiry, &mut self.values);
        if let Some(from) = expiry.mode.sweep.take() {
            return expiry.sweep_some(&mut values.state, &from);
        }
        let Some((Rule { time_to_live, .. }, (queue, to))) = expiry.rule().zip(expiry.due_queue(tick)) else {
            return Ok(());
        };
        for (listed, bytes, _) in expiry.queues[queue].take(&mut values.state, to, PIECE)? {
            let Some(mut entry) = expiry.take(&values.state, &bytes)? else {
                expiry.changed.insert(bytes, None);
                continue;
            };
            let is_listed = entry.listed[queue].take_if(|time| *time == listed).is_some();
            let due = entry.life.last().map(|last| last + time_to_live);
            match due.filter(|due| *due <= tick.time && !entry.is_deleted) {
                // An earlier era has left this place in the queue.
                _ if !is_listed => {}
                Some(due) => {
                    let key = K::decode(&bytes).map_err(|error| values.state.undecodable(&bytes, error))?;
                    expiry.expired.push((key, due));
                }
                None => entry.life.forget(expiry.firm - time_to_live),
            }
            expiry.put(&mut values.state, bytes, entry);
        }
        Ok(())
    }

    /// Returns what deletes the keys that the last tick has found, and tells later steps.
    pub(super) fn delete_expired(&mut self) -> Option<AfterTick> {
        let setting = self.expiry.setting.as_ref().filter(|_| !self.expiry.expired.is_empty())?.clone();
        let (Expiring { rule, store, upcoming, touched }, expired) =
            (setting, std::mem::take(&mut self.expiry.expired));
        let delete = move |scope: &mut Scope, key: K| {
            upcoming.push(scope, key.clone(), ())?;
            let had_value = scope.with(store, |table: &mut Self, _| table.delete(rule, &key))?;
            if had_value { touched.push(scope, key, ()) } else { Ok(()) }
        };
        Some(Box::new(move |scope| {
            scope.expiring = Some(store);
            let deleted = expired.into_iter().try_for_each(|(key, due)| {
                scope.at(Moment::of_result(due, Standing::Firm), |scope| delete(scope, key))
            });
            scope.expiring = None;
            deleted
        }))
    }

    /// Hides a key's value, and returns whether it had one.
    fn delete(&mut self, rule: Rule, key: &K) -> Result<bool> {
        let (bytes, value) = (key::bytes_of(key), self.values.update(key, Option::take)?);
        let state = &mut self.values.state;
        if let Some(mut entry) = self.expiry.take(state, &bytes)? {
            entry.life.forget(self.expiry.firm - rule.time_to_live);
            let kept = value.as_ref().filter(|_| entry.life.last().is_some());
            entry.hidden = kept.map(|value| state.encoded(self.codec, &bytes, value).map(ByteBuf::from)).transpose()?;
            entry.is_deleted = true;
            self.expiry.put(state, bytes, entry);
        }
        Ok(value.is_some())
    }
}
