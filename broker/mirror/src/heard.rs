//! The parts of copiers' reports that the controller keeps only in memory, because they change every few seconds.

use std::collections::HashMap;

use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Term, Timestamp, TopicId};

/// The latest reports. It has at most one entry for each mirror topic, and one for each mirror.
#[derive(Debug, Default)]
pub(crate) struct Heard {
    /// The term of the metadata's leader in which the reports arrived.
    term: Option<Term>,
    pub(crate) topics: HashMap<TopicId, HeardTopic>,
    /// By the mirror's name.
    pub(crate) copiers: HashMap<String, HeardCopier>,
}

#[derive(Debug, Default)]
pub(crate) struct HeardTopic {
    pub(crate) synced_at: Option<Timestamp>,
    pub(crate) caught_up_at: Option<Timestamp>,
    /// The lag of each partition in offsets; -1 if unknown.
    pub(crate) lags: Vec<i64>,
}

#[derive(Debug)]
pub(crate) struct HeardCopier {
    pub(crate) at: Timestamp,
    pub(crate) problems: Vec<String>,
}

impl Heard {
    /// Forgets the reports of an earlier term. Another controller may have received later ones.
    pub(crate) fn enter(&mut self, term: Term) {
        if self.term != Some(term) {
            *self = Self { term: Some(term), ..Self::default() };
        }
    }

    /// Forgets the reports about topics and mirrors that no longer exist.
    pub(crate) fn prune(&mut self, table: &MetadataTable) {
        let mut copiers = HashMap::new();
        self.topics.retain(|id, _| {
            let mirror = table.topic(*id).and_then(|topic| topic.mirror.as_deref());
            copiers.extend(mirror.and_then(|mirror| self.copiers.remove_entry(&mirror.name)));
            mirror.is_some()
        });
        self.copiers = copiers;
    }
}

/// Returns the reported time `at`, unless a partition of the topic was recovered since, and so may have lost records.
pub(crate) fn still_true(table: &MetadataTable, topic: TopicId, at: Option<Timestamp>) -> Option<Timestamp> {
    at.filter(|at| !table.recoveries().any(|recovery| recovery.tp.topic == topic && recovery.at >= *at))
}
