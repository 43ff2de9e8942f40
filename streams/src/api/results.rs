//! Results that go to the program, and not to a topic.

use std::sync::Arc;

use super::lineage::Lineage;
use super::{Stream, Table};
use crate::engine::Standing;
use crate::key::Key;
use crate::plan::Run;
use crate::topic::Value;

/// The stream or table that [`App::read_once`](crate::App::read_once) or [`App::follow`](crate::App::follow) returns.
#[must_use = "pass it to `read_once` or `follow`"]
pub struct Results<K, V>(Of<K, V>);

enum Of<K, V> {
    Stream(Stream<K, V>),
    Table(Table<K, V>),
}

impl<K: Key, V: Value> Stream<K, V> {
    /// Returns the records as the results of an app that only reads.
    pub fn results(&self) -> Results<K, V> {
        Results(Of::Stream(self.clone()))
    }
}

impl<K: Key, V: Value> Table<K, V> {
    /// Returns the rows as the results of an app that only reads. `read_once` gives each final row. `follow` gives the
    /// keys that have changed, as [`to`](Self::to) does.
    pub fn results(&self) -> Results<K, V> {
        Results(Of::Table(self.view(self.get.clone())))
    }
}

impl<K: Key, V: Value> Results<K, V> {
    pub(super) fn lineage(&self) -> &Lineage {
        match &self.0 {
            Of::Stream(stream) => &stream.lineage,
            Of::Table(table) => &table.lineage,
        }
    }

    /// Adds the steps that put the results into the commits.
    pub(super) fn collect(&self, run: Run) {
        match &self.0 {
            Of::Stream(stream) => stream.outlet.add(|scope, key, value| {
                scope.outbox.push_result(scope.moment.standing, key, Some(value));
                Ok(())
            }),
            Of::Table(table) if run == Run::Once => table.at_end().results().collect(run),
            Of::Table(table) => {
                let step = table.lineage.plan().step("results");
                table.at_commits(
                    step,
                    Arc::new(|scope, key: &K, value| {
                        scope.outbox.push_result(Standing::Firm, key.clone(), value);
                        Ok(())
                    }),
                );
            }
        }
    }
}
