//! What the metadata keeps of a recovery as an empty log.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::internal::EmptyStart;
use flowstone_protocol::{LeaderEpoch, Offset, ReplicaId};
use flowstone_replication::Start;
use flowstone_storage::Checkpoint;

/// The latest recovery of a partition as an empty log. It stays through moves and later recoveries, because a disk may
/// return at any time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Emptied {
    /// The only initial voter.
    pub replica: ReplicaId,
    /// Offset of the first new record.
    pub start: Offset,
    /// The highest leader epoch that the partition is known to have had. Its new epochs lie far above this one.
    pub after: LeaderEpoch,
    /// Replicas whose files may be the only copy of the lost records, those of the latest recovery first.
    pub given_up: Vec<ReplicaId>,
}

impl Emptied {
    /// Returns how the initial voter creates its log: as from a backup without records.
    pub(super) fn first_log(&self) -> Start {
        let cut = Checkpoint {
            log_start: self.start,
            end_offset_at_applied: self.start,
            ..Checkpoint::creation(Bytes::new())
        };
        let after_term = self.after.term().unwrap_or_default();
        Start::Restored { voters: Arc::from([self.replica]), cut: Arc::new(cut), after_term }
    }

    pub(super) fn show(&self) -> EmptyStart {
        EmptyStart {
            replica_id: self.replica.get(),
            offset: self.start.get(),
            after_epoch: self.after.get(),
            given_up: self.given_up.iter().map(|replica| replica.get()).collect(),
        }
    }

    pub(super) fn parse(shown: &EmptyStart) -> Self {
        Self {
            replica: ReplicaId::new(shown.replica_id),
            start: Offset::new(shown.offset),
            after: LeaderEpoch::new(shown.after_epoch),
            given_up: shown.given_up.iter().copied().map(ReplicaId::new).collect(),
        }
    }
}
