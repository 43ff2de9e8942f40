//! Types of the requests about single keys: erasures, and whether a key was written lately.

use flowstone_protocol::{Error, Offset, RaftIndex};
use flowstone_storage::{ErasureChange, Erasures};

use crate::reply::Reply;

/// A request about keys. The methods of [`ReplicaHandle`](crate::ReplicaHandle) describe them.
#[derive(Debug)]
pub enum KeyRequest {
    /// Change the list of erased keys. Leader only.
    Erase(ErasureChange, Reply<Result<(), Error>>),
    /// Return how far this replica has erased.
    Erased(Reply<Result<Erased, Error>>),
    /// Return whether the key with this `murmur2` hash certainly has no record from this offset on. Leader only.
    IsUnchanged(u32, Offset, Reply<Result<bool, Error>>),
}

/// How far one replica has erased.
#[derive(Debug, Clone)]
pub struct Erased {
    /// The erased keys after all applied entries.
    pub erasures: Erasures,
    /// Index up to which the log's files and the journal have done all steps.
    pub disk_to: RaftIndex,
    /// Whether the partition has objects in the archive, or is to get some.
    pub is_archived: bool,
}

impl KeyRequest {
    /// Returns a reply that answers the request with `error`.
    pub(crate) fn refused(self, error: Error) -> Reply<()> {
        match self {
            Self::Erase(_, reply) => reply.with(Err(error)),
            Self::Erased(reply) => reply.with(Err(error)),
            Self::IsUnchanged(_, _, reply) => reply.with(Err(error)),
        }
    }
}
