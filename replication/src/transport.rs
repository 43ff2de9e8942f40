//! Interface between a shard (an event loop that runs replicas) and the other brokers. It carries messages between
//! replicas, and log data that one replica copies from another.

use std::fmt::Debug;

use bytes::Bytes;
use flowstone_protocol::{BrokerId, Error, ErrorCode, Offset, RaftIndex, ReplicaId, Term, TopicPartition};
use flowstone_storage::Cleanness;

use crate::peer::PeerMessage;
use crate::reply::Reply;

/// A message between two replicas, with the partition of their Raft group.
#[derive(Debug, Clone)]
pub struct GroupMessage {
    /// Partition that the Raft group replicates.
    pub tp: TopicPartition,
    /// The message between the two replicas, including the ids of its sender and receiver.
    pub message: PeerMessage,
}

/// Sends messages and requests to the other brokers. The methods are called on the shards' threads, so they must not
/// block.
///
/// Messages that do not fit into the transport's send queue are dropped and reported through
/// [`crate::Shards::unreachable`]. Raft resends any message that is still needed.
pub trait PeerTransport: Debug + Send + Sync + 'static {
    /// Sends Raft messages to the broker `to`, in order. The messages may belong to different Raft groups.
    fn send(&self, to: BrokerId, messages: Vec<GroupMessage>);

    /// Requests a checkpoint or log range from broker `from`. Implementations apply a bandwidth limit and a timeout.
    /// They must complete `reply` exactly once, on any thread, but never from inside this call.
    fn pull(&self, from: BrokerId, request: PullRequest, reply: Reply<Result<PullAnswer, Error>>);
}

/// Request for the checkpoint or a log range of a replica on another broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PullRequest {
    /// Partition whose checkpoint or log range is requested.
    pub tp: TopicPartition,
    /// Id of the replica to copy from. The partition alone does not identify the right log. After a recovery with data
    /// loss, a broker may still hold a replica whose log has diverged.
    pub of: ReplicaId,
    /// Checkpoint or log range to fetch.
    pub what: PullWhat,
}

/// Data that one replica can fetch from another: its checkpoint or a range of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullWhat {
    /// Requests the source replica's newest durable checkpoint.
    Checkpoint,
    /// Requests the committed batches in a range of Raft indexes. The response has as many whole batches as fit into
    /// `max_bytes`, and at least one.
    Batches {
        /// Index of the first entry to copy.
        first: RaftIndex,
        /// Index of the last entry to copy. Fewer entries are returned if `max_bytes` is reached.
        last: RaftIndex,
        /// Maximum number of bytes to return. The first batch is returned whole even if it is longer.
        max_bytes: u32,
        /// Index and term of an entry that the requesting replica knows to be committed. If the source replica has this
        /// entry, it may treat all entries up to this index as committed, and send them. A restarted source needs this
        /// information, because it does not know the commit index until a leader is elected.
        committed: Option<(RaftIndex, Term)>,
    },
    /// Requests the committed batches in a range of offsets, which may be compacted. The response has as many whole
    /// batches as fit into `max_bytes`, and at least one.
    Offsets {
        /// First offset to copy.
        from: Offset,
        /// Offset after the last record to copy.
        to: Offset,
        /// Maximum number of bytes to return. The first batch is returned whole even if it is longer.
        max_bytes: u32,
        /// Compaction progress of the data that the requesting replica has already copied.
        ///
        /// Combining that data with the source replica's could bring a deleted record back: one side may still have the
        /// record while the other has dropped its tombstone. If so, the request fails with `OFFSET_OUT_OF_RANGE`, and
        /// the snapshot transfer must start over.
        held: Cleanness,
    },
    /// Requests the fingerprints of the committed records in a range of offsets, to compare them.
    Fingerprints {
        /// First offset to compare.
        from: Offset,
        /// Offset after the last record to compare.
        to: Offset,
        /// Number of bytes of batches after which the response may end.
        max_bytes: u32,
        /// Sum of the requesting replica's batches. The response has no fingerprints if the source has the same sum.
        sum: u64,
    },
    /// Asks a replica to compare its records again, because it differs from the requester, whom a majority confirms.
    Recheck {
        /// Offset of the difference.
        from: Offset,
    },
}

impl PullWhat {
    /// Returns whether the request belongs to a comparison, which copies nothing.
    pub fn is_comparison(self) -> bool {
        matches!(self, Self::Fingerprints { .. } | Self::Recheck { .. })
    }
}

/// Checkpoint or log range fetched from another replica. The transport has checked that it arrived intact; the receiver
/// verifies every batch again.
#[derive(Debug, Clone)]
pub enum PullAnswer {
    /// Response with the source replica's newest durable checkpoint.
    Checkpoint {
        /// The checkpoint file as stored.
        bytes: Bytes,
        /// Raft index of the oldest entry that is still in the source replica's log.
        first_index: RaftIndex,
        /// Offset of the oldest Raft entry that is still in the source replica's log (the entry at `first_index`).
        first_offset: Offset,
        /// Offset and Raft index at which the source replica's log files begin. Records from this offset up to
        /// `first_offset` are compacted. They must be requested by offset, not by Raft index.
        local_start: (Offset, RaftIndex),
        /// Offset up to which the checkpoint may lack aborted transactions. The records that go with the checkpoint
        /// must come from logs that are compacted up to here.
        aborts_forgotten_to: Offset,
    },
    /// Response to a request for a range of Raft indexes: consecutive batches in their on-disk format.
    Batches {
        /// Batches from the requested range of the source replica's log.
        bytes: Bytes,
        /// Raft index after the last entry in this response.
        next: RaftIndex,
        /// Index of the last entry that the answering replica knows to be committed.
        commit: RaftIndex,
    },
    /// Response to a request for a range of offsets: consecutive batches in their on-disk format.
    Offsets {
        /// Record batches from the requested range of the source replica's log.
        bytes: Bytes,
        /// Offset after the last record in this response.
        next: Offset,
        /// Compaction progress of the source replica's log: the offsets up to which superseded records and old
        /// tombstones have been removed.
        cleanness: Cleanness,
    },
    /// Response to a request for fingerprints.
    Fingerprints {
        /// The encoded [`Fingerprints`](flowstone_storage::Fingerprints); empty in the response to a `Recheck`.
        bytes: Bytes,
        /// Whether the source has found a replica with other records, and no majority for its own.
        is_disputed: bool,
    },
}

impl PullAnswer {
    /// Returns the payload of the response: a checkpoint file, record batches or fingerprints.
    pub fn bytes(&self) -> &Bytes {
        match self {
            Self::Checkpoint { bytes, .. }
            | Self::Batches { bytes, .. }
            | Self::Offsets { bytes, .. }
            | Self::Fingerprints { bytes, .. } => bytes,
        }
    }
}

/// Transport of a broker that runs alone: drops all messages and fails all requests.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoPeers;

impl PeerTransport for NoPeers {
    fn send(&self, to: BrokerId, messages: Vec<GroupMessage>) {
        tracing::debug!(%to, messages = messages.len(), "dropping messages: this broker has no peer transport");
    }

    fn pull(&self, from: BrokerId, _request: PullRequest, reply: Reply<Result<PullAnswer, Error>>) {
        reply.send(Err(Error::new(
            ErrorCode::NoLeader,
            format!("cannot reach broker {from}: this broker has no peer transport"),
        )));
    }
}
