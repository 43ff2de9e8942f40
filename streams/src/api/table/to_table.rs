//! Tables of the newest values of a stream.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use super::shuffle::Reroute;
use super::{Row, Table};
use crate::api::Stream;
use crate::key::Key;
use crate::plan::StepId;
use crate::topic::{Data, Value};

/// A row with its time.
#[derive(Clone, Serialize, Deserialize)]
struct Timed<V> {
    time: i64,
    row: Row<V>,
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Returns a table in which each record replaces its key's value. `name` is the name of the store.
    ///
    /// Results of windows, joins, patterns and lookups can be corrected after later ones have arrived. Of those, the table
    /// has the value with the latest time. If that is withdrawn, the one before it returns.
    #[track_caller]
    pub fn to_table(&self, name: &str) -> Table<K, V>
    where
        V: Data,
    {
        let step = self.step(name);
        self.then(step, |scope, key, value, out| out.push(scope, key, Some((value,)))).newest(name, step)
    }
}

impl<K: Key, V: Value> Stream<K, Option<V>> {
    /// As [`to_table`](Self::to_table). `None` deletes the key.
    ///
    /// If the stream can be corrected, the store keeps the time of each deleted key.
    #[track_caller]
    pub fn to_table_with_tombstones(&self, name: &str) -> Table<K, V>
    where
        V: Data,
    {
        let step = self.step(name);
        self.then(step, |scope, key, value, out| out.push(scope, key, value.map(|value| (value,)))).newest(name, step)
    }
}

impl<K: Key, V: Data> Stream<K, Row<V>> {
    /// Returns a table of the rows, in their order of arrival. They must be in the partitions of their keys.
    pub(super) fn replacing(self, name: &str, kind: &str, step: StepId) -> Table<K, V> {
        self.changing(name, kind, step, |value, row: Row<V>| *value = row.map(|(value,)| value))
    }

    fn newest(&self, name: &str, step: StepId) -> Table<K, V> {
        self.lineage.need_firm();
        let (rows, reroute) = self.in_place(name, step).with_switch();
        let table = match rows.lineage.is_correctable {
            true => rows.latest(name, step),
            false => rows.replacing(name, "table of a stream", step),
        };
        Table { reroute: Some(reroute), ..table }
    }

    /// Returns a table of the row with the latest time. So a correction of an older row does not replace a newer one.
    fn latest(&self, name: &str, step: StepId) -> Table<K, V> {
        let timed = self.then(step, |scope, key, row, out| {
            let time = scope.moment.time;
            out.push(scope, key, Timed { time, row })
        });
        let change = |latest: &mut Option<Timed<V>>, new: Timed<V>| {
            if latest.as_ref().is_none_or(|latest| latest.time <= new.time) {
                *latest = Some(new);
            }
        };
        let table = timed.changing(name, "table of a stream that can be corrected", step, change);
        table.showing(|latest| latest.row.map(|(value,)| value))
    }

    /// Returns the same rows, and what sends them through a shuffle on their way there.
    fn with_switch(&self) -> (Self, Reroute) {
        let (rows, detour) = (Self::new(self.lineage.clone()), Self::new(self.lineage.clone()));
        let is_shuffled = Arc::new(AtomicBool::new(false));
        let (switch, direct, indirect) = (is_shuffled.clone(), rows.outlet.clone(), detour.outlet.clone());
        self.outlet.add(move |scope, key, row| match switch.load(Ordering::Relaxed) {
            true => indirect.push(scope, key, row),
            false => direct.push(scope, key, row),
        });
        let out = rows.outlet.clone();
        let reroute: Reroute = Box::new(move |name, step| {
            is_shuffled.store(true, Ordering::Relaxed);
            let behind = detour.shuffled_changes(name, step);
            behind.outlet.add(move |scope, key, row| out.push(scope, key, row));
            behind.lineage
        });
        (rows, reroute)
    }
}
