//! Puts a table behind a shuffle: its store if that is possible, and otherwise a copy.

use std::sync::Arc;

use serde_bytes::ByteBuf;

use super::{Row, Table};
use crate::api::Stream;
use crate::api::lineage::{Lineage, NewStore, TimeUse};
use crate::engine::{Decoder, Raw};
use crate::key::{self, Key};
use crate::layout::Layout;
use crate::operators::follower::{Follow, Note};
use crate::operators::ranks::{self, Ranks};
use crate::plan::{InputId, StepId};
use crate::topic::{Codec, Data, Value};

/// Sends the changes of a table through a shuffle with this name before they reach its store. Returns their lineage there.
pub(super) type Reroute = Box<dyn FnOnce(&str, StepId) -> Lineage + Send + Sync>;

impl<K: Key, V: Value> Table<K, V> {
    /// Sends the changes through an internal topic, although their keys stay. Use it for a topic that its producers have
    /// partitioned in another way, that has another number of partitions than the topic it is joined with, or that may grow.
    ///
    /// Call it directly on [`App::table`](crate::App::table) or [`Stream::to_table`], before any other step. The table's
    /// store then lies behind the shuffle, and keeps its name. Any other table stays where it is, and is copied into the
    /// store `NAME.shuffled`, so its source still cannot grow.
    ///
    /// If a key has records in several partitions, the one with its latest time has the value, also for a tombstone. Within
    /// a partition, the order decides. The store `NAME.table.order` notes this for the keys of the last hour.
    #[must_use]
    #[track_caller]
    pub fn shuffle(mut self) -> Self
    where
        V: Data,
    {
        let step = self.lineage.plan().step("shuffle");
        // Each step that reads the table holds its getter.
        let is_unread = Arc::strong_count(&self.get) == 1;
        let Some(reroute) = self.reroute.take().filter(|_| is_unread) else { return self.copied(step) };
        self.rerouted(reroute, step)
    }

    /// Moves the store of a topic's table, which no step reads yet, behind a shuffle.
    #[cfg(feature = "registry")]
    pub(in crate::api) fn behind_shuffle(mut self, step: StepId) -> Self {
        let reroute = self.reroute.take().expect("the table of a topic");
        self.rerouted(reroute, step)
    }

    fn rerouted(self, reroute: Reroute, step: StepId) -> Self {
        let behind = reroute(&format!("{}.table", self.lineage.name), step).after(&self.lineage.name);
        let mut plan = behind.plan();
        if let Some(at) = plan.meetings.iter().position(|feeds| *feeds == self.lineage.feeds) {
            plan.meetings.remove(at);
        }
        plan.inputs[behind.feeds[0]].is_table = true;
        let store = &mut plan.operators[self.stores[0].0];
        store.feeds.clone_from(&behind.feeds);
        if !store.clocks.is_empty() {
            store.clocks.clone_from(&behind.clocks);
        }
        drop(plan);
        Self { lineage: behind, ..self }
    }

    fn copied(&self, step: StepId) -> Self
    where
        V: Data,
    {
        let (name, rows) = (format!("{}.shuffled", self.lineage.name), Stream::<K, Row<V>>::new(self.lineage.clone()));
        let (get, out) = (self.get.clone(), rows.outlet.clone());
        let follow: Follow<K> = Arc::new(move |scope, key, notes| {
            let value = get(scope, &key)?;
            let was_sent = notes.get(&key)?.is_some();
            if was_sent != value.is_some() {
                notes.update(&key, |note| *note = value.is_some().then(Note::default))?;
            }
            if was_sent || value.is_some() { out.push(scope, key, value.map(|value| (value,))) } else { Ok(()) }
        });
        self.follow(&name, "keys", step, follow);
        let copy = rows.shuffled(&name, step).replacing(&name, &format!("table of {}", self.store_names()), step);
        Self { wants_each_change: self.wants_each_change.clone(), ..copy }
    }
}

impl<K: Key, V: Value> Table<K, V> {
    /// Lets [`shuffle`](Self::shuffle) move the store of a topic's table. The source's last decoder must be the one that
    /// fills the store. Values stay in the topic's codec, or plain if it has a schema.
    pub(in crate::api) fn on_source(self, source: InputId, codec: Codec<V>) -> Self {
        let index = self.lineage.code().decoders_of(source).len() - 1;
        let records = Stream::<K, Option<ByteBuf>>::new(self.lineage.clone());
        let reroute: Reroute = Box::new(move |name, step| {
            let (behind, out) = (records.shuffled_changes(name, step), records.outlet.clone());
            // A bad record is refused here, so that the error and the dead letter name the user's topic.
            let send: Decoder = Box::new(move |scope, raw| {
                scope.step = step;
                let value = raw.value.map(|bytes| codec.of_record(bytes)).transpose();
                match key::of_record::<K>(raw.key).and_then(|key| value.map(|_| key)) {
                    Ok(key) => out.push(scope, key, raw.value.map(|bytes| ByteBuf::from(bytes.to_vec()))),
                    Err(reason) => scope.reject(reason),
                }
            });
            let store = std::mem::replace(&mut records.lineage.code().decoders_of(source)[index], send);
            behind.outlet.add(move |scope, key, value| {
                let (key, value) = (key::bytes_of(&key), value.map(ByteBuf::into_vec));
                let raw = Raw { offset: -1, timestamp: scope.moment.time, key: Some(&key), value: value.as_deref() };
                store(scope, raw)
            });
            behind.lineage
        });
        Self { reroute: Some(reroute), ..self }
    }
}

impl<K: Key, V: Data> Stream<K, V> {
    /// Sends the changes of a table through a shuffle. Leaves out those that another partition has outdated.
    pub(super) fn shuffled_changes(&self, name: &str, step: StepId) -> Self {
        // A table of such results goes by their times itself.
        if self.lineage.is_correctable {
            return self.shuffled(name, step);
        }
        let sent = self.then(step, |scope, key, change, out| {
            let partition = scope.number;
            out.push(scope, key, (partition, change))
        });
        sent.shuffled(name, step).ranked(name, step)
    }
}

impl<K: Key, V: Value> Stream<K, (i32, V)> {
    /// Takes changes behind their shuffle, each with its source's partition. Returns those that count.
    pub(super) fn ranked(&self, name: &str, step: StepId) -> Stream<K, V> {
        let name = format!("{name}.order");
        let store = NewStore { name: &name, kind: ranks::KIND.to_owned(), step, time: TimeUse::Forgets, query: None };
        let id = self.lineage.store::<K, _>(store, |state, _: &Layout, _| Ranks::<K>::open(state));
        self.then(step, move |scope, key, (partition, change), out| {
            let counts = scope.with(id, |ranks: &mut Ranks<K>, scope| ranks.admits(scope, &key, partition))?;
            if counts { out.push(scope, key, change) } else { Ok(()) }
        })
    }
}
