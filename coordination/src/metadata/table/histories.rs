//! The table's part about histories: the cluster's own [`Lineage`], and what its mirrors know of their sources'.

use std::sync::Arc;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::internal::{DigestChain, LineageRestored, MetadataCheckpoint, MirrorHistoryChanged};
use flowstone_protocol::pb::MirrorHistory;
use flowstone_protocol::{Error, ErrorCode, Offset, TopicId};

use super::super::lineage::{Chain, Lineage};
use super::MetadataTable;
use crate::internal_topics::InternalTopic;

/// The first feature level whose records belong to the lineage. Brokers compute the same lineage only if all of them
/// leave the earlier records out, whichever checkpoint they begin with.
// STORED(0.4.0): Its checkpoints have no lineage.
const LEVEL_OF_LINEAGE: i32 = 6;

impl MetadataTable {
    /// Returns the cluster's lineage.
    pub fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Returns what the mirror `name` knows of its source's history.
    pub fn mirror_history(&self, name: &str) -> Option<&MirrorHistory> {
        self.mirror_histories.get(name)
    }

    /// Returns the record that replaces a mirror's history, if `history` has the next revision.
    pub(crate) fn next_mirror_history(&self, mirror: String, history: MirrorHistory) -> Result<Vec<Kind>, Error> {
        let stored = self.mirror_history(&mirror);
        if stored == Some(&history) {
            return Ok(Vec::new());
        }

        let is_next = history.revision.checked_sub(1) == Some(stored.map_or(0, |stored| stored.revision));
        if !is_next || !self.has_live_mirror(&mirror) {
            let text = format!("mirror `{mirror}` has changed meanwhile; list it again");
            return Err(Error::new(ErrorCode::InvalidRequest, text));
        }
        Ok(vec![Kind::MirrorHistoryChanged(MirrorHistoryChanged { mirror, history: Some(history) })])
    }

    /// Returns the record with which a restored cluster continues the `changes` of its backup.
    pub(crate) fn restored_lineage(changes: &Chain) -> Vec<Kind> {
        vec![Kind::LineageRestored(LineageRestored { changes: changes.to_stored() })]
    }

    pub(super) fn change_mirror_history(&mut self, record: MirrorHistoryChanged) {
        Arc::make_mut(&mut self.mirror_histories).insert(record.mirror, record.history.unwrap_or_default());
    }

    pub(super) fn restore_changes(&mut self, changes: Option<DigestChain>) {
        Arc::make_mut(&mut self.lineage).changes = Chain::from_stored(changes);
    }

    /// Adds a record that is about to be applied to the lineage, if it belongs there.
    pub(super) fn extend_lineage(&mut self, record: &Kind, at: Offset) {
        if self.feature_level() < LEVEL_OF_LINEAGE {
            return;
        }
        match record {
            Kind::BrokerRegistered(broker) => Arc::make_mut(&mut self.lineage).broker_started(broker.incarnation),
            Kind::PartitionRecovered(recovery) if self.has_copied_state(&recovery.topic_id) => {
                Arc::make_mut(&mut self.lineage).break_off(at);
            }
            Kind::SpaceChanged(space) if self.redefines_space(space) => Arc::make_mut(&mut self.lineage).changed(at),
            Kind::PrincipalChanged(_)
            | Kind::PrincipalRemoved(_)
            | Kind::AclsChanged(_)
            | Kind::QuotaChanged(_)
            | Kind::SpaceRemoved(_)
            | Kind::ClusterConfigChanged(_)
            | Kind::TopicCreated(_)
            | Kind::TopicConfigChanged(_)
            | Kind::TopicUndeleted(_)
            | Kind::QueueChanged(_)
            | Kind::QueueRemoved(_)
            | Kind::QueueKept(_) => Arc::make_mut(&mut self.lineage).changed(at),
            _ => {}
        }
    }

    /// Returns whether a topic is an internal one whose state a copier carries.
    fn has_copied_state(&self, topic_id: &[u8]) -> bool {
        let topic = TopicId::from_slice(topic_id).and_then(|id| self.topic(id));
        matches!(topic.and_then(|topic| topic.coordinated()), Some(InternalTopic::Groups | InternalTopic::Schemas))
    }

    /// Forgets the histories of the mirrors that have ended. A later mirror of the same name begins afresh.
    pub(super) fn forget_ended_mirrors(&mut self) {
        let ended: Vec<String> =
            self.mirror_histories.keys().filter(|name| !self.has_live_mirror(name)).cloned().collect();
        for name in ended {
            Arc::make_mut(&mut self.mirror_histories).remove(&name);
        }
    }

    fn has_live_mirror(&self, name: &str) -> bool {
        self.topics().filter_map(|topic| topic.live_mirror()).any(|mirror| mirror.name == name)
    }

    /// Returns a checkpoint that has only the histories.
    pub(super) fn checkpoint_histories(&self) -> MetadataCheckpoint {
        let mirror_histories = self
            .mirror_histories
            .iter()
            .map(|(name, history)| MirrorHistoryChanged { mirror: name.clone(), history: Some(history.clone()) });
        MetadataCheckpoint {
            runs: self.lineage.runs.to_stored(),
            changes: self.lineage.changes.to_stored(),
            mirror_histories: mirror_histories.collect(),
            ..MetadataCheckpoint::default()
        }
    }

    /// Takes the histories of a checkpoint. Call it after the checkpoint's records, which have extended the lineage.
    pub(super) fn restore_histories(&mut self, checkpoint: MetadataCheckpoint) {
        let lineage =
            Lineage { runs: Chain::from_stored(checkpoint.runs), changes: Chain::from_stored(checkpoint.changes) };
        self.lineage = Arc::new(lineage);
        for record in checkpoint.mirror_histories {
            self.change_mirror_history(record);
        }
    }
}
