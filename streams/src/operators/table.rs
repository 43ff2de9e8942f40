//! The store of a table, and the step that writes a table's changes at a commit.

use std::sync::Arc;

use crate::api::{Getter, Writer};
use crate::engine::{Cache, HashMap, Moment, Operator, Scope, State};
use crate::error::Result;
use crate::key::Key;
use crate::topic::{Codec, Value};

/// Most keys of a commit that are written in their order. That is for tests and for people; more would cost time.
const SORTED_MAX: usize = 4096;

/// One value for each key.
pub(crate) struct Values<K, V> {
    state: State,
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
    pub(crate) fn update<T>(&mut self, key: &K, change: impl FnOnce(&mut Option<V>) -> T) -> Result<T> {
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

/// Writes the newest value of each changed key, once per commit.
pub(crate) struct TableWriter<K, V> {
    get: Getter<K, V>,
    writer: Arc<Writer<V>>,
    /// The time of each key's last change.
    changed: HashMap<K, i64>,
}

impl<K: Key, V> TableWriter<K, V> {
    pub(crate) fn new(get: Getter<K, V>, writer: Arc<Writer<V>>) -> Self {
        Self { get, writer, changed: HashMap::default() }
    }

    pub(crate) fn touch(&mut self, key: K, time: i64) {
        self.changed.insert(key, time);
    }
}

impl<K: Key, V: Value> Operator for TableWriter<K, V> {
    fn before_commit(&mut self, scope: &mut Scope) -> Result<()> {
        let mut changed: Vec<_> = self.changed.drain().collect();
        if changed.len() <= SORTED_MAX {
            changed.sort_unstable();
        }
        self.changed.shrink_to(changed.len());
        for (key, time) in changed {
            let value = (self.get)(scope, &key)?;
            scope.at(Moment { time, seen: time }, |scope| self.writer.write(scope, &key, value.as_ref()))?;
        }
        Ok(())
    }

    fn changed_bytes(&self) -> usize {
        self.changed.len() * 2 * (size_of::<(K, i64)>() + 32)
    }
}
