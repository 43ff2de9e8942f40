//! Tables: the newest value of each key. Streams look values up in them.

mod foreign_key;
mod groups;
mod of_changes;
mod of_records;
mod shuffle;
mod to_table;
mod views;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Stream;
use super::lineage::{Lineage, NewStore, TimeUse};
use crate::engine::Outlet;
use crate::error::{BoxError, Stop};
use crate::key::Key;
use crate::layout::Layout;
use crate::operators::at_end::AtEnd;
use crate::operators::follower::{self, Follow, Follower, Keys};
use crate::operators::table::{Apply, Expiring, Getter, TableStore, TableWriter, Write};
use crate::operators::writer::Writer;
use crate::plan::{OperatorId, Query, StepId};
use crate::topic::{Codec, Data, Topic, Value, message_pack};

pub use groups::Groups;
pub use of_changes::Change;

/// A new value, or a deletion. The tuple tells that from a value which is itself encoded as nil.
type Row<V> = Option<(V,)>;

/// The newest value of each key. Each task has the keys of its partitions.
pub struct Table<K, V> {
    pub(super) lineage: Lineage,
    pub(super) get: Getter<K, V>,
    /// Gets the key of each change, after the change.
    pub(super) touched: Arc<Outlet<K, ()>>,
    /// The stores from which the values come, each with the outlet that gets the keys of its changes.
    pub(super) stores: Vec<(OperatorId, Arc<Outlet<K, ()>>)>,
    /// Gets the key of each change of one of the stores, before the change. There is one for each of `stores`.
    pub(super) upcoming: Vec<Arc<Outlet<K, ()>>>,
    /// Lists the keys of a store. There is one for each of `stores`.
    keys: Vec<Keys>,
    /// Setting these keeps aggregates from adding up values before their shuffles.
    pub(super) wants_each_change: Vec<Arc<AtomicBool>>,
    /// Whether the values are computed from those of other tables.
    pub(super) is_view: bool,
    /// `None` if the table's only store cannot be moved behind a shuffle.
    reroute: Option<shuffle::Reroute>,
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
        let (upcoming, touched) = (Outlet::new(), Outlet::new());
        let outlets = (upcoming.clone(), touched.clone());
        let id = lineage.store::<K, _>(store, move |state, layout, id| {
            let is_looked_up = !layout.plan.operators[id].lookups.is_empty();
            let (upcoming, touched) = outlets.clone();
            let expiring = layout.plan.expiries.get(&step).map(|&rule| Expiring { rule, store: id, upcoming, touched });
            TableStore::<K, V>::open(state, codec, apply.clone(), is_looked_up, expiring)
        });
        let get: Getter<K, V> =
            Arc::new(move |scope, key| scope.with(id, |store: &mut TableStore<K, V>, scope| store.get(scope, key)));
        let table = Self {
            lineage: lineage.clone(),
            get,
            stores: vec![(id, touched.clone())],
            touched,
            upcoming: vec![upcoming],
            is_view: false,
            keys: vec![follower::keys_of::<K, V>(id)],
            wants_each_change: Vec::new(),
            reroute: None,
        };
        (table, id)
    }

    /// Returns a table on the same stores, whose values come from `get`. It changes whenever this one does.
    pub(super) fn view<U>(&self, get: Getter<K, U>) -> Table<K, U> {
        Table {
            lineage: self.lineage.clone(),
            get,
            touched: self.touched.clone(),
            stores: self.stores.clone(),
            upcoming: self.upcoming.clone(),
            is_view: true,
            keys: self.keys.clone(),
            wants_each_change: self.wants_each_change.clone(),
            reroute: None,
        }
    }

    /// Returns the table of a part of each stored value. Queries of the store get that part too.
    fn showing<U: Value>(self, part: fn(V) -> Option<U>) -> Table<K, U>
    where
        V: Data,
    {
        let query: Query =
            Box::new(move |bytes| Ok(part((message_pack().decode)(bytes)?).map(|part| Box::new(part) as _)));
        if let Some(store) = &mut self.lineage.plan().operators[self.stores[0].0].store {
            store.query = Some(query);
        }
        let get = self.get.clone();
        Table { is_view: false, ..self.view(Arc::new(move |scope, key| Ok(get(scope, key)?.and_then(part)))) }
    }

    /// Returns the names of the stores, for the kind of a store whose entries are made from theirs.
    fn store_names(&self) -> String {
        let plan = self.lineage.plan();
        let stores = self.stores.iter().filter_map(|(id, _)| plan.operators[*id].store.as_ref());
        stores.map(|store| format!("`{}`", store.name)).collect::<Vec<_>>().join(" and ")
    }

    /// Adds a step that gets each key whose row may have changed, and at its first start the keys of all rows. Its notes
    /// are in the store `NAME.rows`, and `what` says what they are.
    fn follow(&self, name: &str, what: &str, step: StepId, follow: Follow<K>) -> OperatorId {
        let (name, kind) = (format!("{name}.rows"), format!("{what} of the rows of {}", self.store_names()));
        let store = NewStore { name: &name, kind, step, time: TimeUse::Ignores, query: None };
        let (keys, clocks) = (self.keys.clone(), self.lineage.clocks.clone());
        let open = move |state, _: &Layout, _| Follower::open(state, follow.clone(), keys.clone(), clocks.clone());
        let id = self.lineage.store::<K, _>(store, open);
        // Not `self.touched`: that leaves out a row which only the `filter` of an earlier version has let through.
        for (_, touched) in &self.stores {
            touched.add(move |scope, key, ()| {
                scope.with(id, |follower: &mut Follower<K>, scope| follower.touch(scope, key))
            });
        }
        id
    }

    /// Names the table. The topics that [`shuffle`](Self::shuffle) adds have the name of their table, which is otherwise
    /// that of its store, or of the left one in a join.
    pub fn named(mut self, name: &str) -> Self {
        name.clone_into(&mut self.lineage.name);
        self
    }

    /// Keeps aggregates from adding up values before their shuffles.
    pub(super) fn want_each_change(&self) {
        self.wants_each_change.iter().for_each(|flag| flag.store(true, Ordering::Relaxed));
    }

    /// At each commit, writes the newest value of each key that has changed. A deleted key gets a tombstone.
    #[track_caller]
    pub fn to(&self, topic: Topic<K, V>) {
        let writer = Writer::new(&mut self.lineage.plan(), &topic);
        self.at_commits(writer.step, Arc::new(move |scope, key, value| writer.write(scope, key, value.as_ref())));
    }

    /// As [`to`](Self::to), with other keys and values. Different keys must stay different.
    ///
    /// If `value` returns `None`, the key gets a tombstone. An error stops the app, or gives a
    /// [dead letter](crate::App::dead_letters) and a tombstone, so that the key's earlier value does not stay.
    #[track_caller]
    pub fn to_with<L: Key, W: 'static, E: Into<BoxError>>(
        &self,
        topic: Topic<L, W>,
        key: impl Fn(&K) -> L + Send + Sync + 'static,
        value: impl Fn(V) -> Result<Option<W>, E> + Send + Sync + 'static,
    ) {
        let writer = Writer::new(&mut self.lineage.plan(), &topic);
        let step = writer.step;
        let write: Write<K, V> = Arc::new(move |scope, own_key, own_value| {
            scope.step = step;
            let key = key(own_key);
            let value = match own_value.map_or(Ok(None), &value).map_err(Into::<BoxError>::into) {
                Ok(value) => value,
                Err(error) if error.is::<Stop>() => return scope.reject_for(error),
                Err(error) => scope.reject_with_key(&|| crate::key::bytes_of(&key), error).map(|()| None)?,
            };
            writer.write(scope, &key, value.as_ref())
        });
        self.at_commits(step, write);
    }

    /// Returns each row once, after the last change of the table. That needs [`App::read_once`](crate::App::read_once).
    /// The rows have the time 0.
    #[track_caller]
    pub fn at_end(&self) -> Stream<K, V> {
        let step = self.lineage.plan().step("at_end");
        self.lineage.plan().needs_end.get_or_insert(step);
        let next = Stream::new(self.lineage.after(&self.lineage.name));
        let (keys, get, out) = (self.keys.clone(), self.get.clone(), next.outlet.clone());
        self.lineage.timed_operator(step, move || AtEnd::new(keys.clone(), get.clone(), out.clone()));
        next
    }

    /// At each commit, calls `write` with the newest value of each key that has changed.
    pub(super) fn at_commits(&self, step: StepId, write: Write<K, V>) {
        let get = self.get.clone();
        let id = self.lineage.operator(step, move || TableWriter::new(get.clone(), write.clone()));
        self.touched.add(move |scope, key, ()| {
            scope.with(id, |writer: &mut TableWriter<K, V>, scope| writer.touch(scope, key))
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
}
