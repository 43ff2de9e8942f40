//! Tables of a database's changes, which may say that all rows are gone.

use serde::{Deserialize, Serialize};

use super::{Row, Table};
use crate::api::lineage::{NewStore, TimeUse};
use crate::api::{App, Record, Stream};
use crate::engine::shuffle;
use crate::error::BoxError;
use crate::key::Key;
use crate::layout::Layout;
use crate::operators::truncations::{Birth, Truncations};
use crate::topic::{Data, Topic};

/// What a record does to a table; see [`App::table_of_changes`].
#[derive(Clone, Debug)]
pub enum Change<K, V> {
    /// Gives a key a value, or deletes it.
    Row(K, Option<V>),
    /// Deletes the rows whose last records were in this record's partition.
    Truncation,
}

/// A change in the shuffle.
#[derive(Clone, Serialize, Deserialize)]
enum Sent<V> {
    Row(Row<V>),
    Truncation,
}

impl App {
    /// As [`table_of`](Self::table_of), for a topic whose table can be truncated. Each truncation costs a pass over all
    /// rows, and later steps get a deletion for each row that goes.
    #[track_caller]
    pub fn table_of_changes<K: Key + Default, V: Data, E: Into<BoxError>>(
        &self,
        name: &str,
        topic: Topic<Vec<u8>, Vec<u8>>,
        read: impl Fn(Record<'_>) -> Result<Change<K, V>, E> + Send + Sync + 'static,
    ) -> Table<K, V> {
        let changes = self.records(topic, move |record| read(record).map(Some));
        let step = changes.step(name);
        let sent = Stream::<K, (i32, Sent<V>)>::new(changes.lineage.clone());
        let behind = sent.shuffled(name, step);
        let (out, input) = (sent.outlet, behind.lineage.feeds[0]);
        changes.outlet.add(move |scope, (), change| {
            let partition = scope.number;
            match change {
                Change::Row(key, value) => out.push(scope, key, (partition, Sent::Row(value.map(|value| (value,))))),
                Change::Truncation => {
                    shuffle::write_to_all(scope, input, &K::default(), &(partition, Sent::<V>::Truncation))
                }
            }
        });

        let rows = Stream::<K, (i32, Row<(Birth, V)>)>::new(behind.lineage.clone());
        let counted = rows.ranked(name, step);
        let table = counted.clone().replacing(name, "table of changes", step);
        let (keys, get, out) = (table.keys[0].clone(), table.get.clone(), counted.outlet);
        let (name, kind) = (format!("{name}.truncations"), "truncations of a table".to_owned());
        let store = NewStore { name: &name, kind, step, time: TimeUse::Ignores, query: None };
        let open = move |state, _: &Layout, _| Truncations::<K, V>::open(state, keys.clone(), get.clone(), out.clone());
        let (id, out) = (behind.lineage.store::<K, _>(store, open), rows.outlet);
        behind.outlet.add(move |scope, key, (partition, sent)| match sent {
            Sent::Row(row) => {
                let birth = scope.with(id, |it: &mut Truncations<K, V>, _| it.birth(partition));
                out.push(scope, key, (partition, row.map(|(value,)| ((birth, value),))))
            }
            Sent::Truncation => {
                scope.with(id, |it: &mut Truncations<K, V>, scope| it.truncate(partition, scope.moment.time))
            }
        });
        table.showing(|(_, value)| Some(value))
    }
}
