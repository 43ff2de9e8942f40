//! Tracks the closed replicas of deleted topics, so that the reconciler removes their files when the topics are purged.

use std::collections::HashMap;
use std::sync::Arc;

use flowstone_coordination::metadata::table::{DeletedTopics, MetadataTable};
use flowstone_protocol::{DirectoryId, ReplicaId, TopicPartition};

/// The replicas on this broker that are closed, but whose files stay.
#[derive(Debug, Default)]
pub(super) struct KeptReplicas {
    /// The deleted topics at the last reconciliation; `None` before the first.
    seen: Option<Arc<DeletedTopics>>,
    replicas: HashMap<TopicPartition, ReplicaId>,
}

impl KeptReplicas {
    /// Returns whether the files of a replica that is being closed must stay, because its topic can come back or already
    /// has.
    pub(super) fn keep(&mut self, table: &MetadataTable, tp: TopicPartition, directory: DirectoryId) -> bool {
        let Some(replica) = replica_in(table, tp, directory) else { return false };
        if table.deleted_topics().get(tp.topic).is_some() {
            self.replicas.insert(tp, replica);
        }
        true
    }

    /// Forgets the replicas whose topics are no longer deleted. Returns those whose files must be removed: their topic was
    /// purged, or has come back and moved away.
    pub(super) fn take_needless(
        &mut self,
        table: &MetadataTable,
        directory: DirectoryId,
    ) -> Vec<(TopicPartition, ReplicaId)> {
        let deleted = table.deleted_topics();
        match self.seen.replace(Arc::clone(deleted)) {
            Some(seen) if Arc::ptr_eq(&seen, deleted) => return Vec::new(),
            Some(_) => {}
            None => {
                let partitions = deleted.all().flat_map(|deleted| deleted.topic.entries()).map(|(tp, _)| tp);
                self.replicas.extend(partitions.filter_map(|tp| Some((tp, replica_in(table, tp, directory)?))));
            }
        }
        let not_deleted = self.replicas.extract_if(|tp, _| deleted.get(tp.topic).is_none());
        not_deleted.filter(|(tp, _)| replica_in(table, *tp, directory).is_none()).collect()
    }
}

fn replica_in(table: &MetadataTable, tp: TopicPartition, directory: DirectoryId) -> Option<ReplicaId> {
    let entry = table.topic_or_deleted(tp.topic)?.partition(tp.partition)?;
    entry.places().find(|place| place.directory == directory).map(|place| place.replica)
}
