//! Tables that each process has whole.

use std::collections::HashMap;
use std::sync::{Arc, PoisonError, RwLock};

use super::Stream;
use crate::engine::Raw;
use crate::key::{self, Key};
use crate::topic::{Codec, Value};

/// A table that each process has whole, in memory; made by [`App::everywhere`](crate::App::everywhere).
pub struct Everywhere<K, V> {
    /// Each value has the memory that its entry takes. The lock is held for one entry.
    entries: Arc<RwLock<HashMap<K, (V, isize)>>>,
}

impl<K: Key, V: Value + Sync> Everywhere<K, V> {
    /// Returns an empty table, and what applies a record to it.
    pub(super) fn new(codec: Codec<V>) -> (Self, impl Fn(Raw<'_>) -> Result<isize, String> + Send + Sync) {
        let table = Self { entries: Arc::default() };
        let entries = table.entries.clone();
        let apply = move |raw: Raw<'_>| {
            let (key, value) = (key::of_record(raw.key)?, raw.value.map(|bytes| codec.of_record(bytes)).transpose()?);
            let encoded = raw.key.map_or(0, <[u8]>::len) + raw.value.map_or(0, <[u8]>::len);
            let bytes = value.as_ref().map_or(0, |_| (2 * size_of::<(K, V, isize)>() + encoded) as isize);
            let mut entries = entries.write().unwrap_or_else(PoisonError::into_inner);
            let old = match value {
                Some(value) => entries.insert(key, (value, bytes)),
                None => entries.remove(&key),
            };
            Ok(bytes - old.map_or(0, |(_, bytes)| bytes))
        };
        (table, apply)
    }
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Gives each record the value that `key` has in a table that each process has whole. This needs no shuffle. A replay
    /// may find newer values than the first run did.
    #[track_caller]
    pub fn lookup_by<L: Key, T: Value + Sync, U: Value>(
        &self,
        table: &Everywhere<L, T>,
        key: impl Fn(&V) -> L + Send + Sync + 'static,
        f: impl Fn(V, Option<&T>) -> U + Send + Sync + 'static,
    ) -> Stream<K, U> {
        let entries = table.entries.clone();
        self.then(self.step("lookup_by"), move |scope, own, value, out| {
            let (key, entries) = (key(&value), entries.read().unwrap_or_else(PoisonError::into_inner));
            let result = f(value, entries.get(&key).map(|(found, _)| found));
            drop(entries);
            out.push(scope, own, result)
        })
    }
}
