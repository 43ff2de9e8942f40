//! Steps that give the records of a stream what their keys have in a table.

use std::sync::Arc;

use super::lineage::{NewStore, TimeUse};
use super::{Stream, Table};
use crate::engine::AsOf;
use crate::key::Key;
use crate::operators::lookup::{Finder, Lookup, Steps, Wanted};
use crate::plan::{OperatorId, StepId};
use crate::topic::{Data, Value};

/// The records in the tasks of their table, the stream of the results, and the steps that make those.
type Beside<K, V, T, U> = (Stream<K, V>, Stream<K, U>, Arc<Steps<K, V, T, U>>);
/// The stream that gets a lookup's results, and the steps that make them.
type Onward<'a, K, V, T, U> = (&'a mut Stream<K, U>, Arc<Steps<K, V, T, U>>);

impl<K: Key, V: Value> Stream<K, V> {
    /// Gives each record the value that its key had in a table at the record's time.
    ///
    /// A record waits until the app has read what had been written to the table. A change from before the record's time
    /// that arrives after that gives a [correction](crate::RecordInfo::is_correction). For both, records and old values are
    /// kept for the [history](crate::App::lookup_history).
    ///
    /// If the stream and the table come from one topic, the order of its records decides. That does not hold if only one
    /// of them has passed a shuffle, or either has passed a step that goes by time.
    #[track_caller]
    pub fn lookup<T: Value, U: Value>(
        &self,
        table: &Table<K, T>,
        f: impl Fn(V, Option<&T>) -> U + Send + Sync + 'static,
    ) -> Stream<K, U>
    where
        V: Data,
    {
        let step = self.step("lookup");
        let (placed, mut next, steps) = self.beside(table, step, Arc::new(f));
        if next.lineage.feeds.len() == 1 && !next.lineage.is_held_back {
            placed.pass_newest(step, steps, Some(AsOf::NEWEST));
            return next;
        }
        let id = placed.pass_to_operator(&self.lookup_name(table, "lookup"), step, (&mut next, steps), Wanted::AtTime);
        next.await_table(id, table);
        let mut plan = self.lineage.plan();
        for &(store, ref touched) in &table.stores {
            plan.operators[store].lookups.push(id);
            // Before all other steps, which may change another store of the table.
            touched.add_first(move |scope, key, ()| {
                // A lookup knows from a key's changes when it expires, so that deletion is no news.
                if scope.expiring != Some(store) {
                    scope.with(id, |lookup: &mut Lookup<K, V, T, U>, scope| lookup.disturb(scope, &key));
                }
                Ok(())
            });
        }
        table.want_each_change();
        next.lineage = next.lineage.delayed(0, 0);
        next
    }

    /// Gives each record the newest value that its key has in a table. A record waits until the app has read what had been
    /// written to the table, whatever their timestamps are. A change of the table corrects nothing, so a replay may find
    /// other values. If the stream withdraws a record, the result that it gave is withdrawn. After an
    /// [erasure](crate::RecordInfo::is_erasure) of the row, that result stays, and its correction counts as late.
    ///
    /// If the stream and the table come from one topic without a shuffle, the order of its records decides.
    #[track_caller]
    pub fn lookup_newest<T: Value, U: Value>(
        &self,
        table: &Table<K, T>,
        f: impl Fn(V, Option<&T>) -> U + Send + Sync + 'static,
    ) -> Stream<K, U>
    where
        V: Data,
    {
        let step = self.step("lookup_newest");
        let (placed, mut next, steps) = self.beside(table, step, Arc::new(f));
        let is_in_order = next.lineage.feeds.len() == 1;
        if is_in_order && !placed.lineage.is_correctable {
            placed.pass_newest(step, steps, None);
            return next;
        }
        let name = self.lookup_name(table, "newest");
        let id = placed.pass_to_operator(&name, step, (&mut next, steps), Wanted::Newest);
        if !is_in_order {
            next.await_table(id, table);
        }
        if placed.lineage.is_correctable {
            self.lineage.plan().follows_erasures = true;
            for (_, touched) in &table.stores {
                touched.add(move |scope, key, ()| {
                    if scope.passes_erasure() {
                        scope.with(id, |lookup: &mut Lookup<K, V, T, U>, _| lookup.erase(&key));
                    }
                    Ok(())
                });
            }
        }
        if self.lineage.is_moved {
            self.lineage.plan().inputs[placed.lineage.feeds[0]].waits_for = Some(id);
        }
        next.lineage.is_held_back = true;
        next
    }

    /// Passes the records to a new operator with the store `name`. It gives its results to `next`.
    fn pass_to_operator<T: Value, U: Value>(
        &self,
        name: &str,
        step: StepId,
        (next, steps): Onward<'_, K, V, T, U>,
        wanted: Wanted,
    ) -> OperatorId
    where
        V: Data,
    {
        let store = NewStore { name, kind: "lookup".to_owned(), step, time: TimeUse::Forgets, query: None };
        let open = move |state, layout: &_, id| Lookup::open(state, layout, id, steps.clone(), wanted);
        let id = next.lineage.store::<K, _>(store, open);
        self.outlet.add(move |scope, key, value| {
            scope.with(id, |lookup: &mut Lookup<K, V, T, U>, scope| lookup.add(scope, key, value))
        });
        let mut plan = self.lineage.plan();
        let topic = plan.operators[id].store.as_ref().map(|store| plan.changelog_topic(store));
        if let Some(carried) = plan.carried.get_mut(&topic.unwrap_or_default()) {
            carried.value = Some(crate::topic::short_name::<V>());
        }
        id
    }

    /// Lets the records wait for the table in the lookup whose results this stream has.
    fn await_table<T>(&mut self, lookup: OperatorId, table: &Table<K, T>) {
        self.lineage.clocks.iter_mut().for_each(|clock| clock.lookups.push(lookup));
        self.lineage.plan().operators[lookup].awaits.clone_from(&table.lineage.clocks);
    }

    /// Brings the records into the tasks of the table.
    #[track_caller]
    fn beside<T: Value, U: Value>(&self, table: &Table<K, T>, step: StepId, f: Finder<V, T, U>) -> Beside<K, V, T, U>
    where
        V: Data,
    {
        self.lineage.need_firm();
        let placed = self.in_place(&format!("{}.{}", self.lineage.name, table.lineage.name), step);
        let mut next = Stream::new(placed.lineage.with(&table.lineage));
        // The table's time does not matter to later steps: its records give no results of their own.
        next.lineage.clocks.clone_from(&placed.lineage.clocks);
        next.lineage.meet();
        let is_table_held_back = table.lineage.is_held_back;
        let steps = Arc::new(Steps { get: table.get.clone(), f, out: next.outlet.clone(), is_table_held_back });
        (placed, next, steps)
    }

    fn pass_newest<T: Value, U: Value>(&self, step: StepId, steps: Arc<Steps<K, V, T, U>>, as_of: Option<AsOf>)
    where
        V: Data,
    {
        self.outlet.add(move |scope, key, value| {
            scope.step = step;
            steps.tell(scope, key, value, as_of)
        });
    }

    /// Returns a name for the store of a lookup that no other store has.
    fn lookup_name<T>(&self, table: &Table<K, T>, suffix: &str) -> String {
        let (plan, name) = (self.lineage.plan(), format!("{}.{}.{suffix}", self.lineage.name, table.lineage.name));
        let mut names = std::iter::once(name.clone()).chain((2..).map(|number| format!("{name}-{number}")));
        names.find(|name| plan.stores().all(|(_, store)| store.name != *name)).unwrap_or_default()
    }
}
