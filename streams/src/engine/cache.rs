//! The values of keys in their own types. A value is decoded once, and encoded once per commit, however often it changes.

use std::collections::hash_map;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{HashMap, State, tag};
use crate::error::Result;
use crate::key::Key;
use crate::topic::Codec;

/// Memory for unchanged values, which the caches of a process share evenly.
pub(crate) struct CacheBudget {
    bytes: usize,
    caches: AtomicUsize,
}

impl CacheBudget {
    pub(crate) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self { bytes, caches: AtomicUsize::new(0) })
    }
}

struct Slot<V> {
    value: Option<V>,
    /// Size of key and value when they were last encoded.
    encoded_bytes: u32,
    is_stored: bool,
}

pub(crate) struct Cache<K, V> {
    codec: Codec<V>,
    changed: HashMap<K, Slot<V>>,
    changed_bytes: usize,
    /// Unchanged values. When they take half of this cache's share, they replace `older`.
    recent: HashMap<K, Slot<V>>,
    recent_bytes: usize,
    older: HashMap<K, Slot<V>>,
    budget: Arc<CacheBudget>,
    buffer: Vec<u8>,
}

/// Returns the key under which a store keeps the value of a record's key.
pub(crate) fn value_key(key: &[u8]) -> Vec<u8> {
    [&[tag::VALUE], key].concat()
}

impl<K, V> Drop for Cache<K, V> {
    fn drop(&mut self) {
        self.budget.caches.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<K: Key, V> Cache<K, V> {
    pub(crate) fn new(state: &State, codec: Codec<V>) -> Self {
        state.budget.caches.fetch_add(1, Ordering::Relaxed);
        let (changed, recent, older, buffer) = Default::default();
        Self { codec, changed, changed_bytes: 0, recent, recent_bytes: 0, older, budget: state.budget.clone(), buffer }
    }

    /// Estimates a slot's memory: a table is half empty after it has grown, and typed values are larger than their bytes.
    fn bytes_of(slot: &Slot<V>) -> usize {
        2 * size_of::<(K, Slot<V>)>() + 2 * slot.encoded_bytes as usize + 16
    }

    /// Takes a key that has not changed out of the cache, or reads it.
    fn take(&mut self, state: &State, key: &K) -> Result<(K, Slot<V>)> {
        if let Some(found) = self.recent.remove_entry(key) {
            self.recent_bytes -= Self::bytes_of(&found.1);
            return Ok(found);
        }
        if let Some(found) = self.older.remove_entry(key) {
            return Ok(found);
        }
        self.buffer.clear();
        self.buffer.push(tag::VALUE);
        key.encode(&mut self.buffer);
        state.check_key(&self.buffer[1..])?;
        let stored = state.get(&self.buffer)?;
        let encoded_bytes = (self.buffer.len() + stored.as_ref().map_or(0, Vec::len)) as u32;
        let value = stored.map(|bytes| state.decode(self.codec, &self.buffer[1..], &bytes)).transpose()?;
        Ok((key.clone(), Slot { is_stored: value.is_some(), value, encoded_bytes }))
    }

    fn keep(&mut self, key: K, slot: Slot<V>) {
        if self.recent_bytes > self.budget.bytes / self.budget.caches.load(Ordering::Relaxed) / 2 {
            std::mem::swap(&mut self.recent, &mut self.older);
            self.recent.clear();
            self.recent.shrink_to(self.older.len());
            self.recent_bytes = 0;
        }
        self.recent_bytes += Self::bytes_of(&slot);
        self.recent.insert(key, slot);
    }

    pub(crate) fn read<T>(&mut self, state: &State, key: &K, look: impl FnOnce(Option<&V>) -> T) -> Result<T> {
        if let Some(slot) = self.changed.get(key).or_else(|| self.recent.get(key)) {
            return Ok(look(slot.value.as_ref()));
        }
        let (key, slot) = self.take(state, key)?;
        let seen = look(slot.value.as_ref());
        self.keep(key, slot);
        Ok(seen)
    }

    /// Changes a key's value. A guarded step that fails here leaves it as it was, and the rest of `state` too.
    #[inline]
    pub(crate) fn update<T>(
        &mut self,
        state: &mut State,
        key: &K,
        change: impl FnOnce(&mut Option<V>, &mut State) -> Result<T>,
    ) -> Result<T>
    where
        V: Clone,
    {
        let codec = self.codec;
        self.in_place(state, key, |value, state| match state.is_guarded() {
            true => state.all_or_nothing((codec, key), value, change),
            false => change(value, state),
        })
    }

    #[inline]
    fn in_place<T>(
        &mut self,
        state: &mut State,
        key: &K,
        change: impl FnOnce(&mut Option<V>, &mut State) -> Result<T>,
    ) -> Result<T> {
        if let Some(slot) = self.changed.get_mut(key) {
            return change(&mut slot.value, state);
        }
        let (key, slot) = self.take(state, key)?;
        self.changed_bytes += Self::bytes_of(&slot);
        change(&mut self.changed.entry(key).or_insert(slot).value, state)
    }

    /// Replaces a value without reading the old one.
    pub(crate) fn set(&mut self, key: K, value: Option<V>) {
        match self.changed.entry(key) {
            hash_map::Entry::Occupied(slot) => slot.into_mut().value = value,
            hash_map::Entry::Vacant(vacant) => {
                self.recent_bytes -= self.recent.remove(vacant.key()).map_or(0, |slot| Self::bytes_of(&slot));
                self.older.remove(vacant.key());
                self.changed_bytes += Self::bytes_of(vacant.insert(Slot { value, encoded_bytes: 0, is_stored: true }));
            }
        }
    }

    pub(crate) fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    /// Encodes the changed values into `state`.
    pub(crate) fn seal(&mut self, state: &mut State) -> Result<()> {
        let mut changed = std::mem::take(&mut self.changed);
        let count = changed.len();
        self.changed_bytes = 0;
        let mut value_bytes = Vec::new();
        for (key, mut slot) in changed.drain() {
            self.buffer.clear();
            self.buffer.push(tag::VALUE);
            key.encode(&mut self.buffer);
            state.check_key(&self.buffer[1..])?;
            match &slot.value {
                Some(value) => {
                    value_bytes.clear();
                    state.encode(self.codec, &self.buffer[1..], value, &mut value_bytes)?;
                    state.put_sealed(&self.buffer, Some(&value_bytes));
                    (slot.encoded_bytes, slot.is_stored) = ((self.buffer.len() + value_bytes.len()) as u32, true);
                    self.keep(key, slot);
                }
                None if slot.is_stored => state.put_sealed(&self.buffer, None),
                None => {}
            }
        }
        changed.shrink_to(count);
        self.changed = changed;
        Ok(())
    }
}
