//! The store of a table, and the step that writes a table's changes at a commit.

mod expiry;
mod life;

use std::sync::Arc;

use crate::engine::injected_bugs::{Bug, is_injected};
use crate::engine::{
    AfterTick, AsOf, Bytes, Cache, Found, HashMap, Journal, Notice, Operator, Replay, Scope, Standing, State, Tick,
};
use crate::error::{BoxError, Result};
use crate::key::{self, Key};
use crate::timestamp::millis;
use crate::topic::{Codec, Value};

pub(crate) use expiry::Expiring;
use expiry::Expiry;
use life::{from_snapshot, plain_snapshot};

/// Most keys of a commit that are written in their order. That is for tests and for people; more would cost time.
const SORTED_MAX: usize = 4096;

/// Returns a key's value in a table: the current one, unless [`Scope::as_of`] is set.
pub(crate) type Getter<K, V> = Arc<dyn Fn(&mut Scope, &K) -> Result<Option<V>> + Send + Sync>;

/// One value for each key.
pub(crate) struct Values<K, V> {
    pub(crate) state: State,
    cache: Cache<K, V>,
}

impl<K: Key, V> Values<K, V> {
    pub(crate) fn new(state: State, codec: Codec<V>) -> Self {
        Self { cache: Cache::new(&state, codec), state }
    }

    pub(crate) fn get(&mut self, key: &K) -> Result<Option<V>>
    where
        V: Clone,
    {
        self.cache.read(&self.state, key, |value| value.cloned())
    }

    pub(crate) fn set(&mut self, key: K, value: Option<V>) {
        self.cache.set(key, value);
    }

    #[inline]
    pub(crate) fn update<T>(&mut self, key: &K, change: impl FnOnce(&mut Option<V>) -> T) -> Result<T>
    where
        V: Clone,
    {
        self.cache.update(&mut self.state, key, |value, _| Ok(change(value)))
    }
}

impl<K: Key, V: 'static> Operator for Values<K, V> {
    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.cache.seal(&mut self.state)?;
        Ok(Some(&mut self.state))
    }

    fn changed_bytes(&self) -> usize {
        self.cache.changed_bytes()
    }
}

/// Applies an encoded change to a key's value. A change without bytes is a deletion.
pub(crate) type Apply<V> = Arc<dyn Fn(&mut Option<V>, Option<&[u8]>) -> Result<(), BoxError> + Send + Sync>;

/// The values of a table, with the recent changes that lookups and corrections need.
pub(crate) struct TableStore<K, V> {
    /// A change may go here directly, unless the store [keeps](Self::keeps_change) it.
    pub(crate) values: Values<K, V>,
    /// Its values are snapshots, which also tell when an expiring key has changed.
    journal: Journal,
    expiry: Expiry<K>,
    codec: Codec<V>,
    apply: Apply<V>,
    is_looked_up: bool,
}

fn replayed<V>((state, key): (&State, &[u8]), codec: Codec<V>, apply: &Apply<V>, replay: Replay) -> Result<Option<V>> {
    let (_, mut value) =
        from_snapshot(codec, replay.before.as_deref()).map_err(|error| state.undecodable(key, error))?;
    for change in replay.changes {
        apply(&mut value, change.bytes()).map_err(|error| state.undecodable(key, error))?;
    }
    Ok(value)
}

impl<K: Key, V: Value> TableStore<K, V> {
    pub(crate) fn open(
        state: State,
        codec: Codec<V>,
        apply: Apply<V>,
        is_looked_up: bool,
        expiring: Option<Expiring<K>>,
    ) -> Result<Self> {
        let (journal, expiry) = (Journal::open(&state)?, Expiry::open(&state, expiring)?);
        Ok(Self { journal, expiry, values: Values::new(state, codec), codec, apply, is_looked_up })
    }

    /// Returns a key's value: the current one, or else the one for which a lookup asks.
    pub(crate) fn get(&mut self, scope: &mut Scope, key: &K) -> Result<Option<V>> {
        if let Some(mut found) = scope.found.take() {
            let value = self.get_as_found(scope, key, &mut found);
            scope.found = Some(found);
            return value;
        }
        if let Some((rule, as_of)) = self.expiry.rule().zip(scope.as_of) {
            return self.get_expiring(scope, rule, key, as_of);
        }
        if self.journal.is_empty() && self.journal.next_to_redo().is_none() {
            return self.values.get(key);
        }
        let bytes = key::bytes_of(key);
        self.redo(scope, &bytes)?;
        let earlier = scope.as_of.map(|as_of| self.journal.as_of(&self.values.state, &bytes, as_of)).transpose()?;
        let Some(replay) = earlier.flatten() else { return self.values.get(key) };
        let value = replayed((&self.values.state, &bytes), self.codec, &self.apply, replay)?;
        if let (None, Some(AsOf { time, known: None })) = (&value, scope.as_of)
            && let Some(newest) = self.journal.newest_of(&self.values.state, &bytes)?
            && newest - time > millis(scope.layout.plan.settings.lookup_history)
            && self.values.get(key)?.is_some()
        {
            scope.note(Notice::BeforeTable, |scope| {
                format!(
                    "a lookup for {} finds no value of key {} at its time, {time}; the table has one of {newest}. If \
                     the table was filled after the records were made, use `lookup_newest`",
                    scope.place(),
                    key::shown(&bytes)
                )
            });
        }
        Ok(value)
    }

    /// Returns the value that `found` has of this store. If it has none, the current one is added.
    fn get_as_found(&mut self, scope: &mut Scope, key: &K, found: &mut Found) -> Result<Option<V>> {
        let (bytes, state) = (key::bytes_of(key), &self.values.state);
        if let Some((_, earlier)) = found.iter().find(|(store, _)| store == state.name()) {
            return earlier.as_ref().map(|earlier| state.decode(self.codec, &bytes, earlier)).transpose();
        }
        let value = self.get(scope, key)?;
        let state = &self.values.state;
        let encoded = value.as_ref().map(|value| state.encoded(self.codec, &bytes, value)).transpose()?;
        found.push((state.name().to_owned(), encoded.map(Into::into)));
        Ok(value)
    }

    /// Returns whether the current change of a key must go through [`change`](Self::change).
    #[inline]
    pub(crate) fn keeps_change(&self, scope: &Scope, key: &K) -> Result<bool> {
        Ok(self.expiry.rule().is_some() || self.is_journaled(scope, key)?)
    }

    #[inline]
    fn is_journaled(&self, scope: &Scope, key: &K) -> Result<bool> {
        Ok(self.is_looked_up
            || scope.moment.standing != Standing::Firm
            || !self.journal.is_empty() && self.journal.newest_of(&self.values.state, &key::bytes_of(key))?.is_some())
    }

    /// Replaces a key's value, for a change that the store does not keep.
    #[inline]
    pub(crate) fn replace(&mut self, key: K, value: Option<V>) -> Result<()> {
        self.values.state.check(self.codec, &key, value.as_ref())?;
        self.values.set(key, value);
        Ok(())
    }

    /// Applies an encoded change of the current moment and keeps it, or withdraws it.
    pub(crate) fn change(&mut self, scope: &mut Scope, key: &K, change: Bytes) -> Result<()> {
        if let Some(rule) = self.expiry.rule().filter(|_| !scope.moment.standing.is_withdrawal()) {
            return self.change_expiring(scope, rule, key, change);
        }
        let (bytes, Values { state, cache }) = (key::bytes_of(key), &mut self.values);
        if scope.moment.standing.is_withdrawal() {
            self.journal.withdraw(state, &bytes, scope.next_change(), change);
            return Ok(());
        }
        let saved = self.journal.save(state, &bytes);
        let changed = cache.update(state, key, |value, state| {
            let before = |state: &State| {
                value.as_ref().map(|value| state.encoded(self.codec, &bytes, value).map(plain_snapshot)).transpose()
            };
            self.journal.add(state, &bytes, scope.next_change(), change.clone(), before)?;
            (self.apply)(value, change.as_deref()).map_err(|error| state.undecodable(&bytes, error))
        });
        changed.inspect_err(|_| self.journal.restore(&bytes, saved))
    }

    /// Computes a key's value again, if changes of it have been withdrawn.
    fn redo(&mut self, scope: &mut Scope, bytes: &[u8]) -> Result<()> {
        if let Some(rule) = self.expiry.rule() {
            return self.redo_expiring(scope, rule, bytes);
        }
        let redone = self.journal.redo(&mut self.values.state, bytes, |state, replay| {
            state.recompute(bytes, || {
                let value = replayed((state, bytes), self.codec, &self.apply, replay)?;
                value.map(|value| state.encoded(self.codec, bytes, &value).map(plain_snapshot)).transpose()
            })
        })?;
        if let Some(value) = redone.value {
            let state = &self.values.state;
            let key = K::decode(bytes).map_err(|error| state.undecodable(bytes, error))?;
            let (_, value) =
                from_snapshot(self.codec, value.as_deref()).map_err(|error| state.undecodable(bytes, error))?;
            self.values.set(key, value);
        }
        if redone.has_missed {
            scope.miss_withdrawal();
        }
        Ok(())
    }
}

impl<K: Key, V: Value> Operator for TableStore<K, V> {
    fn is_due(&mut self, tick: Tick) -> bool {
        self.expiry.is_due(tick)
            || self.journal.is_due(tick.needed.min(tick.firm - 1)) && !is_injected(Bug::JournalNeverExpires)
    }

    fn tick(&mut self, scope: &mut Scope, tick: Tick) -> Result<()> {
        self.before_commit(scope)?;
        self.expire_some(tick)?;
        self.journal.expire(&mut self.values.state, tick.needed.min(tick.firm - 1))
    }

    fn after_tick(&mut self) -> Option<AfterTick> {
        self.delete_expired()
    }

    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        self.expiry.switch(&mut self.values.state, scope.now)?;
        while let Some(key) = self.journal.next_to_redo().map(<[u8]>::to_vec) {
            self.redo(scope, &key)?;
        }
        Ok(())
    }

    fn seal(&mut self) -> Result<Option<&mut State>> {
        self.journal.seal(&mut self.values.state)?;
        self.expiry.seal(&mut self.values.state)?;
        self.values.seal()
    }

    fn changed_bytes(&self) -> usize {
        self.values.changed_bytes()
            + self.values.state.changed_bytes()
            + self.journal.changed_bytes()
            + self.expiry.changed_bytes()
    }
}

/// Writes a key's value somewhere, or its deletion.
pub(crate) type Write<K, V> = Arc<dyn Fn(&mut Scope, &K, Option<V>) -> Result<()> + Send + Sync>;

/// Writes the newest value of each changed key, once per commit.
pub(crate) struct TableWriter<K, V> {
    get: Getter<K, V>,
    write: Write<K, V>,
    changed: HashMap<K, LastChange<V>>,
}

/// The time of a key's last change, and if steps are guarded, its value.
type LastChange<V> = (i64, Option<Box<Option<V>>>);

impl<K: Key, V> TableWriter<K, V> {
    pub(crate) fn new(get: Getter<K, V>, write: Write<K, V>) -> Self {
        Self { get, write, changed: HashMap::default() }
    }

    /// Notes a change. A guarded step computes the value at once, so that the current record is blamed for a panic.
    pub(crate) fn touch(&mut self, scope: &mut Scope, key: K) -> Result<()> {
        let value = if scope.is_guarded { Some(Box::new((self.get)(scope, &key)?)) } else { None };
        self.changed.insert(key, (scope.moment.time, value));
        Ok(())
    }
}

impl<K: Key, V: Value> Operator for TableWriter<K, V> {
    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        let mut changed: Vec<_> = self.changed.drain().collect();
        if changed.len() <= SORTED_MAX {
            changed.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        }
        self.changed.shrink_to(changed.len());
        for (key, (time, known)) in changed {
            scope.attempt_at(time, &key, |scope| {
                let value = known.map_or_else(|| (self.get)(scope, &key), |value| Ok(*value))?;
                (self.write)(scope, &key, value)
            })?;
        }
        Ok(())
    }

    fn changed_bytes(&self) -> usize {
        self.changed.len() * 2 * (size_of::<(K, i64)>() + 32)
    }
}
