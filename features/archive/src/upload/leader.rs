//! [`Leader`]: the requests that uploads send to a partition's replica, whatever its state machine is.

use std::fmt;
use std::sync::Arc;

use flowstone_protocol::{Error, ErrorCode, Offset, Term, TopicPartition};
use flowstone_replication::{ArchiveState, Cut, Machine, ReplicaHandle};
use flowstone_storage::{CatalogChange, ErasureChange, OffsetRange, Settled};
use futures::future::BoxFuture;

pub(super) type Answer<T> = BoxFuture<'static, Result<T, Error>>;

/// The methods of [`ReplicaHandle`] with the same names. Each sends its request before it returns.
pub(super) trait Requests: Send + Sync {
    fn tp(&self) -> TopicPartition;
    fn archive_state(&self) -> Answer<ArchiveState>;
    fn read_offsets(&self, from: Offset, to: Offset, max_bytes: usize) -> Answer<OffsetRange>;
    fn settled(&self, term: Term) -> Answer<Settled>;
    fn change_catalog(&self, term: Term, change: CatalogChange) -> Answer<bool>;
    fn change_erasures(&self, change: ErasureChange) -> Answer<()>;
    fn cut(&self) -> Answer<Cut>;
    fn confirm(&self, term: Term) -> Answer<()>;
}

/// A replica that is expected to lead its partition. It is made from a [`ReplicaHandle`], and is cheap to clone.
#[derive(Clone)]
pub struct Leader(pub(super) Arc<dyn Requests>);

impl Leader {
    /// Returns the replica's committed state. Unlike a [`PartitionCut`](super::PartitionCut), it holds no upload back.
    pub(crate) async fn committed_state(&self) -> Result<Cut, Error> {
        self.0.cut().await
    }

    /// Returns the replica's state, or fails if it no longer leads in `term`.
    pub(super) async fn state_in(&self, term: Term) -> Result<ArchiveState, Error> {
        let state = self.0.archive_state().await?;
        if state.term == term {
            return Ok(state);
        }
        Err(Error::new(ErrorCode::NotLeader, format!("term {term} of partition {} has ended", self.0.tp())))
    }
}

impl fmt::Debug for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Leader({})", self.0.tp())
    }
}

impl<M: Machine> From<ReplicaHandle<M>> for Leader {
    fn from(replica: ReplicaHandle<M>) -> Self {
        Self(Arc::new(replica))
    }
}

impl<M: Machine> From<&ReplicaHandle<M>> for Leader {
    fn from(replica: &ReplicaHandle<M>) -> Self {
        replica.clone().into()
    }
}

impl From<&Leader> for Leader {
    fn from(leader: &Self) -> Self {
        leader.clone()
    }
}

impl<M: Machine> Requests for ReplicaHandle<M> {
    fn tp(&self) -> TopicPartition {
        ReplicaHandle::tp(self)
    }

    fn archive_state(&self) -> Answer<ArchiveState> {
        Box::pin(ReplicaHandle::archive_state(self))
    }

    fn read_offsets(&self, from: Offset, to: Offset, max_bytes: usize) -> Answer<OffsetRange> {
        Box::pin(ReplicaHandle::read_offsets(self, from, to, max_bytes))
    }

    fn settled(&self, term: Term) -> Answer<Settled> {
        Box::pin(ReplicaHandle::settled(self, term))
    }

    fn change_catalog(&self, term: Term, change: CatalogChange) -> Answer<bool> {
        Box::pin(ReplicaHandle::change_catalog(self, term, change))
    }

    fn change_erasures(&self, change: ErasureChange) -> Answer<()> {
        Box::pin(ReplicaHandle::change_erasures(self, change))
    }

    fn cut(&self) -> Answer<Cut> {
        Box::pin(ReplicaHandle::cut(self))
    }

    fn confirm(&self, term: Term) -> Answer<()> {
        Box::pin(ReplicaHandle::confirm(self, term))
    }
}
