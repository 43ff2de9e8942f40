//! Types of the requests about single keys: erasures, and whether a key was written lately.

use flowstone_protocol::{Error, ErrorCode, Offset, RaftIndex};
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
    /// Offset below which compaction may have removed records from the log or from the objects.
    pub clean_to: Offset,
    /// Offset below which it may have removed a key's newest record, a tombstone.
    pub dropped_to: Offset,
}

/// Returns the error of a partition whose list of erased keys is full.
pub fn too_many_erasures() -> Error {
    let message = format!(
        "the partition has reached its limit of {} erased keys; erasures that found nothing or lie below the log start \
         stop counting after a day: try again then, trim the topic, or copy it into a new one",
        Erasures::MANY_KEYS_MAX
    );
    Error::new(ErrorCode::InvalidRequest, message)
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
