//! Tables: the newest value of each key. Streams look values up in them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::lineage::{Lineage, NewStore, TimeUse};
use super::{Stream, Writer};
use crate::engine::{Outlet, Scope};
use crate::error::Result;
use crate::key::Key;
use crate::operators::table::{Apply, TableStore, TableWriter};
use crate::plan::{OperatorId, Query, StepId};
use crate::topic::{Codec, Topic, Value};

/// Returns a key's value in a table: the current one, unless [`Scope::as_of`] is set.
pub(crate) type Getter<K, V> = Arc<dyn Fn(&mut Scope, &K) -> Result<Option<V>> + Send + Sync>;

/// The newest value of each key. Each task has the keys of its partitions.
pub struct Table<K, V> {
    pub(super) lineage: Lineage,
    pub(super) get: Getter<K, V>,
    /// Gets the key of each change, after the change.
    pub(super) touched: Arc<Outlet<K, ()>>,
    /// The stores from which the values come, each with the outlet that gets the keys of its changes.
    pub(super) stores: Vec<(OperatorId, Arc<Outlet<K, ()>>)>,
    /// Setting these keeps aggregates from adding up values before their shuffles.
    pub(super) wants_each_change: Vec<Arc<AtomicBool>>,
}

impl<K: Key, V: Value> Table<K, V> {
    /// Returns a table with a store of its own, named as `lineage` is, and the operator that holds it.
    pub(super) fn stored(
        lineage: &Lineage,
        (kind, step, time): (&str, StepId, TimeUse),
        codec: Codec<V>,
        apply: Apply<V>,
    ) -> (Self, OperatorId) {
        let query: Query = Box::new(move |bytes| Ok(Some(Box::new((codec.decode)(bytes)?))));
        let store = NewStore { name: &lineage.name, kind: kind.to_owned(), step, time, query: Some(query) };
        let id = lineage.store::<K, _>(store, move |state, layout, id| {
            let is_looked_up = layout.corrects && !layout.plan.operators[id].lookups.is_empty();
            TableStore::<K, V>::open(state, codec, apply.clone(), is_looked_up)
        });
        let get: Getter<K, V> =
            Arc::new(move |scope, key| scope.with(id, |store: &mut TableStore<K, V>, scope| store.get(scope, key)));
        let (lineage, touched) = (lineage.clone(), Outlet::new());
        (Self { lineage, get, stores: vec![(id, touched.clone())], touched, wants_each_change: Vec::new() }, id)
    }

    /// Keeps aggregates from adding up values before their shuffles.
    pub(super) fn want_each_change(&self) {
        self.wants_each_change.iter().for_each(|flag| flag.store(true, Ordering::Relaxed));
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
        let changes = self.changes_with_tombstones();
        let next = Stream::new(self.lineage.clone());
        let out = next.outlet.clone();
        changes.outlet.add(move |scope, key, value| value.map_or(Ok(()), |value| out.push(scope, key, value)));
        next
    }

    /// As [`changes`](Self::changes). A deletion gives `None`.
    pub fn changes_with_tombstones(&self) -> Stream<K, Option<V>> {
        self.want_each_change();
        let next = Stream::new(self.lineage.clone());
        let (out, get) = (next.outlet.clone(), self.get.clone());
        self.touched.add(move |scope, key, ()| get(scope, &key).and_then(|value| out.push(scope, key, value)));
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
        let is_related = self.stores.iter().any(|(store, _)| other.stores.iter().any(|(theirs, _)| theirs == store));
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
