//! Tables: the newest value of each key. Streams look values up in them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use super::lineage::{Lineage, NewStore};
use super::{Stream, Writer};
use crate::engine::{Outlet, Raw, Scope};
use crate::error::Result;
use crate::key::{self, Key};
use crate::operators::table::{TableWriter, Values};
use crate::plan::{OperatorId, Query, StepId};
use crate::topic::{Codec, Data, Topic, Value};

/// Returns a key's current value in a table.
pub(crate) type Getter<K, V> = Arc<dyn Fn(&mut Scope, &K) -> Result<Option<V>> + Send + Sync>;

/// The newest value of each key. Each task has the keys of its partitions.
pub struct Table<K, V> {
    lineage: Lineage,
    get: Getter<K, V>,
    /// Gets the key of each change, after the change.
    pub(super) touched: Arc<Outlet<K, ()>>,
    /// The stores from which the values come.
    stores: Vec<OperatorId>,
    /// Setting these keeps aggregates from adding up values before their shuffles.
    pub(super) wants_each_change: Vec<Arc<AtomicBool>>,
}

impl<K: Key, V: Value> Table<K, V> {
    /// Returns a table with a store of its own, named as `lineage` is, and the operator that holds it.
    pub(super) fn stored(lineage: &Lineage, kind: &str, step: StepId, codec: Codec<V>) -> (Self, OperatorId) {
        let query: Query = Box::new(move |bytes| Ok(Some(Box::new((codec.decode)(bytes)?))));
        let store = NewStore { name: &lineage.name, kind: kind.to_owned(), step, is_timed: false, query: Some(query) };
        let id = lineage.store::<K, _>(store, move |state| Ok(Values::<K, V>::new(state, codec)));
        let get: Getter<K, V> =
            Arc::new(move |scope, key| scope.with(id, |values: &mut Values<K, V>, _| values.get(key)));
        let (lineage, stores) = (lineage.clone(), vec![id]);
        (Self { lineage, get, touched: Outlet::new(), stores, wants_each_change: Vec::new() }, id)
    }

    /// At each commit, writes the newest value of each key that has changed. A deleted key gets a tombstone.
    #[track_caller]
    pub fn to(&self, topic: Topic<K, V>) {
        let (writer, get) = (Arc::new(Writer::new(&mut self.lineage.plan(), &topic)), self.get.clone());
        let id = self.lineage.operator(writer.step, move || TableWriter::new(get.clone(), writer.clone()));
        self.touched.add(move |scope, key, ()| {
            scope.with(id, |writer: &mut TableWriter<K, V>, scope| writer.touch(key, scope.moment.time));
            Ok(())
        });
    }

    /// Returns the new value after each single change, in order. Deletions are left out.
    ///
    /// An aggregate whose changes are read sends every record through its shuffle, which is slower than [`to`](Self::to).
    pub fn changes(&self) -> Stream<K, V> {
        self.wants_each_change.iter().for_each(|flag| flag.store(true, Ordering::Relaxed));
        let next = Stream::new(self.lineage.clone());
        let (out, get) = (next.outlet.clone(), self.get.clone());
        self.touched.add(move |scope, key, ()| get(scope, &key)?.map_or(Ok(()), |value| out.push(scope, key, value)));
        next
    }

    /// Returns a table of the keys that both tables have. It takes no space: `f` runs whenever a value is needed.
    #[track_caller]
    pub fn join<W: Value, U: Value>(
        &self,
        other: &Table<K, W>,
        f: impl Fn(&V, &W) -> U + Send + Sync + 'static,
    ) -> Table<K, U> {
        let (step, lineage) = (self.lineage.plan().step("join"), self.lineage.with(&other.lineage));
        lineage.meet();
        let touched = Outlet::new();
        // One record can delete a key from two tables that share a store. Then neither finds its partner.
        let is_related = self.stores.iter().any(|store| other.stores.contains(store));
        self.touch_if_in(other, is_related, touched.clone());
        other.touch_if_in(self, is_related, touched.clone());
        let (left, right) = (self.get.clone(), other.get.clone());
        let get: Getter<K, U> = Arc::new(move |scope, key| {
            let Some(left) = left(scope, key)? else { return Ok(None) };
            let right = right(scope, key)?;
            scope.step = step;
            Ok(right.map(|right| f(&left, &right)))
        });
        let wants_each_change = [&self.wants_each_change[..], &other.wants_each_change].concat();
        Table { lineage, get, touched, stores: [&self.stores[..], &other.stores].concat(), wants_each_change }
    }

    /// Passes this table's changes on, if `other` has their key or `always` is set.
    fn touch_if_in<W: Value>(&self, other: &Table<K, W>, always: bool, touched: Arc<Outlet<K, ()>>) {
        let get = other.get.clone();
        self.touched.add(move |scope, key, ()| match always || get(scope, &key)?.is_some() {
            true => touched.push(scope, key, ()),
            false => Ok(()),
        });
    }
}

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
    /// Gives each record the value that its key has in a table at that moment. Later changes of the table give no result.
    ///
    /// A task takes the older record first, by the timestamps in both topics.
    #[track_caller]
    pub fn lookup<T: Value, U: Value>(
        &self,
        table: &Table<K, T>,
        f: impl Fn(V, Option<&T>) -> U + Send + Sync + 'static,
    ) -> Stream<K, U>
    where
        V: Data,
    {
        let (step, get) = (self.step("lookup"), table.get.clone());
        let placed = self.in_place(&format!("{}.{}", self.lineage.name, table.lineage.name), step);
        let mut next = placed.then(step, move |scope, key, value, out| {
            let found = get(scope, &key)?;
            scope.step = step;
            out.push(scope, key, f(value, found.as_ref()))
        });
        next.lineage = placed.lineage.with(&table.lineage);
        // The table's time does not matter to later steps: its records give no results.
        next.lineage.clocks = placed.lineage.clocks;
        next.lineage.meet();
        next
    }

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
