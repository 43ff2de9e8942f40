//! Messages between the replicas of one Raft group.
//!
//! The messages use this crate's own types instead of the Raft crate's types, for these reasons:
//!
//! - The Raft crate's decoder never sees bytes from another broker.
//! - Log entries can refer to record batches instead of copying them.
//! - No message can carry a proposal, so a follower cannot forward one. A new leader would append a forwarded proposal
//!   without checking for duplicates.

use flowstone_protocol::{RaftIndex, ReplicaId, Term, TopicPartition};
use flowstone_storage::LogEntry;

/// Memory overhead of one log entry, in bytes, not counting its payload.
const ENTRY_BYTES: usize = size_of::<LogEntry>();

/// A message between two replicas of a Raft group. The receiver drops it if `from` or `to` is not the expected replica.
#[derive(Debug, Clone)]
pub struct PeerMessage {
    /// Id of the sending replica.
    pub from: ReplicaId,
    /// Id of the receiving replica.
    pub to: ReplicaId,
    /// Term of the sender. In a pre-vote, the term that the candidate would have.
    pub term: Term,
    /// Content of the message.
    pub body: PeerBody,
}

impl PeerMessage {
    /// Returns the approximate memory that the message occupies.
    pub fn bytes(&self) -> usize {
        let entries = match &self.body {
            PeerBody::Append { entries, .. } => entries.iter().map(|entry| entry.data_bytes() + ENTRY_BYTES).sum(),
            PeerBody::GroupHeartbeat(heartbeat) => {
                size_of::<GroupHeartbeat>()
                    + (heartbeat.joins.len() + heartbeat.leaves.len()) * size_of::<HeartbeatEntry>()
            }
            PeerBody::GroupHeartbeatAnswer(answer) => {
                size_of::<GroupHeartbeatAnswer>() + answer.left.len() * size_of::<HeartbeatEntry>()
            }
            _ => 0,
        };
        size_of::<Self>() + entries
    }
}

/// Content of a [`PeerMessage`].
#[derive(Debug, Clone)]
pub enum PeerBody {
    /// Raft's AppendEntries request. The leader may send it without entries, just to pass on the commit index.
    Append {
        /// Index of the entry before `entries`.
        previous_index: RaftIndex,
        /// Term of the entry before `entries`.
        previous_term: Term,
        /// Commit index of the leader.
        commit: RaftIndex,
        /// Whether the leader requires followers to flush entries before acknowledging them. If set, the follower must
        /// flush before it answers, even if its own copy of the topic's flush setting is not updated yet.
        flush_first: bool,
        /// Entries to append, in the order of the leader's log.
        entries: Vec<LogEntry>,
    },
    /// Response to [`PeerBody::Append`].
    AppendResponse {
        /// Index of the follower's last entry that matches the leader's log. If the follower rejected the append, index
        /// of the entry that did not match.
        index: RaftIndex,
        /// Commit index of the follower.
        commit: RaftIndex,
        /// Whether the follower rejected the append, because its log does not contain the entry that precedes the sent
        /// entries (Raft's consistency check).
        reject: bool,
        /// If the follower rejected the append: the log index that the leader should try next.
        reject_hint: RaftIndex,
        /// If the follower rejected the append: term of the follower's entry at the index that the leader should try
        /// next (`reject_hint`).
        hint_term: Term,
        /// Minimum index of the snapshot that the follower requests; 0 if it requests none.
        request_snapshot: RaftIndex,
    },
    /// Request for a vote.
    Vote {
        /// Whether this is a pre-vote, which changes no terms.
        pre: bool,
        /// Index of the candidate's last entry.
        last_index: RaftIndex,
        /// Term of the candidate's last entry.
        last_term: Term,
        /// Commit index of the candidate.
        commit: RaftIndex,
        /// Term of the entry at the candidate's commit index.
        commit_term: Term,
        /// Whether the leader requested this election to transfer leadership.
        transfer: bool,
    },
    /// Response to [`PeerBody::Vote`].
    VoteResponse {
        /// Whether this answers a pre-vote.
        pre: bool,
        /// Whether the vote is refused.
        reject: bool,
        /// Commit index of the responding voter. Only meaningful if that voter refuses its vote.
        commit: RaftIndex,
        /// Term of the entry at the responding voter's commit index. Only meaningful if that voter refuses its vote.
        commit_term: Term,
    },
    /// Heartbeat of the leader.
    Heartbeat {
        /// Index up to which the follower may commit entries.
        commit: RaftIndex,
    },
    /// Response to [`PeerBody::Heartbeat`].
    HeartbeatResponse {
        /// Commit index of the follower.
        commit: RaftIndex,
        /// Number of the shard (thread) that runs the follower, counted from 1; 0 if the follower does not consider the
        /// Raft group idle. The leader needs the number to combine the heartbeats of idle groups: it sends one
        /// heartbeat per remote shard instead of one per group.
        lane: u32,
    },
    /// A single heartbeat that replaces those of many idle Raft groups. One shard (a thread that runs replicas) sends
    /// it to a shard of another broker. It covers the idle groups that have their leader in the sending shard and a
    /// follower in the receiving shard. A `PeerMessage` needs a recipient, so it is addressed to one of those
    /// followers.
    GroupHeartbeat(Box<GroupHeartbeat>),
    /// Response to a `GroupHeartbeat`, the message that combines the heartbeats of many idle Raft groups.
    GroupHeartbeatAnswer(Box<GroupHeartbeatAnswer>),
    /// A follower asks to become the leader through a leadership transfer.
    TransferLeader,
    /// The leader tells a follower to start an election immediately.
    TimeoutNow,
    /// The leader tells a follower to fetch all committed entries up to `index` by snapshot transfer. Sent if the
    /// follower is far behind, or needs entries that the leader has deleted.
    SnapshotOffer {
        /// Raft index of the last entry that the offered snapshot covers. This is the index of the leader's newest
        /// checkpoint.
        index: RaftIndex,
        /// Term of the last entry that the offered snapshot covers.
        index_term: Term,
    },
    /// Response to [`PeerBody::SnapshotOffer`].
    SnapshotAnswer {
        /// Index of the last entry of the snapshot that the leader offered.
        index: RaftIndex,
        /// Whether the snapshot transfer failed. After a successful transfer, the follower has flushed every entry that
        /// the offered snapshot covers.
        failed: bool,
    },
    /// A heartbeat that asks the follower to confirm that the sender is still the leader, for a linearizable read.
    ReadIndex {
        /// Sequence number of the linearizable read.
        request: u64,
    },
    /// Response to [`PeerBody::ReadIndex`].
    ReadIndexAnswer {
        /// Sequence number of the linearizable read, copied from the `ReadIndex` request that is being answered.
        request: u64,
        /// Commit index of the follower.
        index: RaftIndex,
        /// Whether the follower refuses to confirm the requester's leadership, because the follower has another leader.
        /// Always false at present: a follower that has another leader responds with its higher term instead.
        refused: bool,
    },
    /// Notice that the sending replica has been closed or is being reopened. It will not respond to messages that were
    /// sent to it earlier. If it was the leader, its followers start an election early.
    Ended,
}

/// Identifies an idle Raft group, with its leader and one follower, in a heartbeat that covers many groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeartbeatEntry {
    /// Partition that the group replicates.
    pub tp: TopicPartition,
    /// Replica id of the Raft group's leader.
    pub leader: ReplicaId,
    /// Replica id of the follower.
    pub follower: ReplicaId,
    /// Term of the leader.
    pub term: Term,
}

/// Group heartbeat: a single heartbeat that stands in for those of many idle Raft groups. One shard sends it to a shard
/// of another broker. It covers all idle groups that have their leader in the sending shard and a follower in the
/// receiving shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupHeartbeat {
    /// Id of the session that this heartbeat belongs to. A session is an unbroken series of `GroupHeartbeat` messages
    /// from one shard (a thread that runs replicas) to another. A new session with a larger id begins when a broker
    /// restarts, or when the two shards disagree on which Raft groups the heartbeats cover.
    pub session: u64,
    /// Sequence number of this heartbeat, counted from 1 within its session. A session is an unbroken series of
    /// heartbeats from one shard (a thread that runs replicas) to a shard of another broker.
    pub number: u64,
    /// Number of the sending shard (a thread that runs replicas), counted from 1.
    pub lane: u32,
    /// Checksum of the set of idle Raft groups that this combined heartbeat covers, including the additions and
    /// removals in this message. It is computed from each group's partition, leader, follower and term. The receiver
    /// uses it to verify that it has the same set as the sender.
    pub sum: u64,
    /// Idle Raft groups that this combined heartbeat covers from now on, in addition to those that it already covered.
    pub joins: Vec<HeartbeatEntry>,
    /// Raft groups that this combined heartbeat no longer covers. A combined heartbeat replaces the separate heartbeats
    /// of many idle groups.
    pub leaves: Vec<HeartbeatEntry>,
}

/// Response to a `GroupHeartbeat`, the message that combines the heartbeats of many idle Raft groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupHeartbeatAnswer {
    /// Session id, copied from the `GroupHeartbeat` that is being answered. A session is an unbroken series of these
    /// heartbeats from one shard (a thread that runs replicas) to another.
    pub session: u64,
    /// Sequence number copied from the heartbeat that is being answered. That heartbeat covers many idle Raft groups.
    pub number: u64,
    /// Number of the answering shard (a thread that runs replicas), counted from 1.
    pub lane: u32,
    /// Whether the responding shard recognizes the session of the answered heartbeat. A session is an unbroken series
    /// of `GroupHeartbeat` messages between two shards (threads that run replicas). Both the session id and the
    /// checksum of the covered Raft groups must match the responder's own. If false, the session ends.
    pub is_known: bool,
    /// Raft groups that the responding shard wants removed from the `GroupHeartbeat`, the single heartbeat for many
    /// idle groups. These groups have a new leader or are no longer idle.
    pub left: Vec<HeartbeatEntry>,
}
