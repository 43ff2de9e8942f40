//! [`Snapshot`]: a copy of the metadata that all calls share until it changes.
//!
//! An erasure makes calls for each of its topics. If each of them copied or searched all topics, the work would grow with
//! the square of their number.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use flowstone_coordination::metadata::table::{MetadataTable, Topic};

#[derive(Debug)]
pub(crate) struct Snapshot {
    table: MetadataTable,
    /// The topics that were restored or undeleted.
    with_past: Vec<Arc<Topic>>,
}

impl Snapshot {
    pub(crate) fn of(table: MetadataTable) -> Self {
        let with_past = table.topics().filter(|topic| !topic.origins.is_empty() || !topic.former_names.is_empty());
        Self { with_past: with_past.cloned().collect(), table }
    }

    /// Returns whether `table` has not changed since this copy.
    pub(crate) fn is_of(&self, table: &MetadataTable) -> bool {
        (self.table.recovery(), self.table.applied()) == (table.recovery(), table.applied())
    }

    /// Returns the topics that were restored or undeleted, sorted by name.
    pub(crate) fn with_past(&self) -> &[Arc<Topic>] {
        &self.with_past
    }

    /// Returns the topics that may share records with `topic`, or have had its name, sorted by name.
    pub(crate) fn possible_kin(&self, topic: &Topic) -> Vec<&Arc<Topic>> {
        let originals = topic.origins.iter().filter_map(|origin| self.table.topic(origin.topic));
        BTreeMap::from_iter(self.with_past.iter().chain(originals).map(|kin| (&kin.name, kin))).into_values().collect()
    }
}

impl Deref for Snapshot {
    type Target = MetadataTable;

    fn deref(&self) -> &MetadataTable {
        &self.table
    }
}
