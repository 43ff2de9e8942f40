//! Interface between a shard and the other brokers: messages between replicas, and log data that one replica copies
//! from another.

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
    /// The message with its sender and receiver.
    pub message: PeerMessage,
}

/// Connection to the other brokers. Called on the shards' threads, so nothing here may block.
///
/// Messages that do not fit into a queue are dropped and reported through [`crate::Shards::unreachable`]. Raft repeats
/// what matters.
pub trait PeerTransport: Debug + Send + Sync + 'static {
    /// Sends messages of many groups to one broker, in order.
    fn send(&self, to: BrokerId, messages: Vec<GroupMessage>);

    /// Requests a checkpoint or a log range from another broker. The transport limits bandwidth and time. It must call
    /// the reply exactly once, from any thread but never within this call.
    fn pull(&self, from: BrokerId, request: PullRequest, reply: Reply<Result<PullAnswer, Error>>);
}

/// Request for the checkpoint or a log range of a replica on another broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PullRequest {
    /// Partition of the replica.
    pub tp: TopicPartition,
    /// Id of the replica to copy from. It is necessary because an abandoned Raft group of the same partition has
    /// replicas with another history.
    pub of: ReplicaId,
    /// Checkpoint or log range to fetch.
    pub what: PullWhat,
}

/// Data that one replica can fetch from another: its checkpoint or a range of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullWhat {
    /// The newest durable checkpoint.
    Checkpoint,
    /// Whole committed batches by Raft index: as many as fit into `max_bytes`, at least one.
    Batches {
        /// Index of the first entry to copy.
        first: RaftIndex,
        /// Index of the last entry to copy. Fewer entries are returned if `max_bytes` is reached.
        last: RaftIndex,
        /// Maximum number of bytes to return. The first batch is returned whole even if it is longer.
        max_bytes: u32,
        /// Index and term of an entry that the requester knows to be committed. If the other replica has this entry,
        /// its earlier entries are the committed ones too. This matters after a restart: the other replica itself does
        /// not know what is committed until there is a leader.
        committed: Option<(RaftIndex, Term)>,
    },
    /// Whole committed batches by offset, compacted or not: as many as fit into `max_bytes`, at least one.
    Offsets {
        /// First offset to copy.
        from: Offset,
        /// Offset after the last record to copy.
        to: Offset,
        /// Maximum number of bytes to return. The first batch is returned whole even if it is longer.
        max_bytes: u32,
        /// Compaction progress of the data that the requester already has. If the source's log is incompatible with it,
        /// the requester gets `OFFSET_OUT_OF_RANGE` and must start again.
        held: Cleanness,
    },
}

/// Checkpoint or log range fetched from another replica. The transport has checked that it arrived intact; the receiver
/// verifies every batch again.
#[derive(Debug, Clone)]
pub enum PullAnswer {
    /// The newest durable checkpoint.
    Checkpoint {
        /// The checkpoint file as stored.
        bytes: Bytes,
        /// Index of the first entry that the answering replica's log still has.
        first_index: RaftIndex,
        /// Offset of the entry at `first_index`.
        first_offset: Offset,
        /// First offset in the answering replica's log files, and the index of the entry that was there. If the offset
        /// is below `first_offset`, the range between the two is compacted and can be read only by offset.
        local_start: (Offset, RaftIndex),
    },
    /// Contiguous batches as stored, requested by Raft index.
    Batches {
        /// The copied batches.
        bytes: Bytes,
        /// Index after the last copied entry.
        next: RaftIndex,
        /// Index of the last entry that the answering replica knows to be committed.
        commit: RaftIndex,
    },
    /// Contiguous batches as stored, requested by offset.
    Offsets {
        /// The copied batches.
        bytes: Bytes,
        /// Offset after the last copied record.
        next: Offset,
        /// How far the answering replica's log is compacted.
        cleanness: Cleanness,
    },
}

impl PullAnswer {
    /// Returns the copied bytes.
    pub fn bytes(&self) -> &Bytes {
        match self {
            Self::Checkpoint { bytes, .. } | Self::Batches { bytes, .. } | Self::Offsets { bytes, .. } => bytes,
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
