//! Tables of records that the program decodes itself.

use super::Table;
use crate::api::{App, Record};
use crate::error::BoxError;
use crate::key::Key;
use crate::topic::{Data, Topic};

impl App {
    /// Reads a topic as a table, with a function as in [`records`](Self::records). That returns a key and its new value,
    /// or `None` in the place of the value to delete the key. `name` is the name of the store.
    ///
    /// The table lies behind a shuffle, so the key need not be the record's. If a key has records in several partitions,
    /// the rule of [`Table::shuffle`] holds.
    #[track_caller]
    pub fn table_of<K: Key, V: Data, E: Into<BoxError>>(
        &self,
        name: &str,
        topic: Topic<Vec<u8>, Vec<u8>>,
        read: impl Fn(Record<'_>) -> Result<Option<(K, Option<V>)>, E> + Send + Sync + 'static,
    ) -> Table<K, V> {
        let changes = self.records(topic, read);
        let step = changes.step(name);
        let rows = changes.then(step, |scope, (), (key, value), out| out.push(scope, key, value.map(|value| (value,))));
        rows.shuffled_changes(name, step).replacing(name, "table of records", step)
    }
}
