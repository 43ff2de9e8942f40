//! Types of the requests to a replica, and of its answers, settings and status.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{
    BatchHeader, BrokerId, ControlFormat, Error, LeaderEpoch, Offset, ProducerId, RaftIndex, ReplicaId, Term,
    Timestamp, TopicPartition, TransactionNumber,
};
use flowstone_storage::{ArchivedRead, Checkpoint, Cleanness, LogConfig, ReadBytes, RetentionConfig};

use crate::archive::ArchiveStatus;
use crate::membership::Membership;
use crate::reply::{Permit, Reply};

/// When a produce request is answered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// Kafka's `acks=0`: the replica returns `Ok` as soon as it accepts the batch, and the client gets no response.
    None,
    /// The request is answered when the leader has flushed the batch, or, under [`FlushMode::Relaxed`], as soon as the
    /// leader has written the batch.
    Leader,
    /// The request is answered when the batch is committed.
    Quorum,
}

/// Condition under which a log entry counts as persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum FlushMode {
    /// The entry counts as persisted after `fdatasync`. Acknowledged records survive a power failure.
    #[default]
    Quorum,
    /// The entry counts as persisted once it is written to the page cache; the flush follows in the background.
    /// Acknowledged records survive a crash of the process, but not of the machine.
    Relaxed,
}

/// Configuration of one replica, taken from the metadata.
#[derive(Debug, Clone)]
pub struct ReplicaSpec {
    /// Topic and partition that the replica belongs to.
    pub tp: TopicPartition,
    /// Id of the replica. Replica ids are never reused.
    pub replica: ReplicaId,
    /// Directory of the replica's files.
    pub dir: Arc<Path>,
    /// Storage settings of the replica's log, such as the segment size.
    pub log: LogConfig,
    /// Flush mode, which decides at what point a log entry counts as persisted.
    pub flush: FlushMode,
    /// Retention limits, by age and by size, beyond which old segments are deleted.
    pub retention: RetentionConfig,
    /// Whether the partition belongs to an internal topic. Internal topics may use the emergency disk reserve.
    pub internal: bool,
    /// Format of the log's internal control batches, such as Raft no-ops. All replicas of a partition use the same
    /// format, and it never changes.
    pub control_format: ControlFormat,
    /// Largest batch that a client may send, in bytes.
    pub max_message_bytes: usize,
    /// Replicas of the Raft group and their brokers, according to the cluster metadata. The list may include this
    /// replica. Once running, this replica learns the current broker of each peer from the peer's messages.
    pub peers: Arc<[(ReplicaId, BrokerId)]>,
    /// How to create the replica if it does not exist yet, for example as an initial voter or as a learner.
    pub start: Start,
}

impl ReplicaSpec {
    /// Returns whether the Raft group has other replicas.
    pub fn has_peers(&self) -> bool {
        self.peers.iter().any(|&(replica, _)| replica != self.replica)
    }

    /// Returns whether the replica loses nothing with its first segments, because its checkpoint has all its state.
    /// This is the metadata. A job that deletes its old segments on all brokers must not cost the controller.
    pub(crate) fn may_begin_later(&self) -> bool {
        self.internal && self.retention.bytes.is_some()
    }
}

/// How a replica is created if it does not exist yet. Ignored for an existing replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// The replica is an initial voter of its Raft group. A new log is created only if the replica has neither files
    /// nor a hard state.
    FirstVoter {
        /// Ids of all initial voters. The first one starts the first election, and so usually becomes the leader.
        voters: Arc<[ReplicaId]>,
    },
    /// The replica is a learner. It copies the log first and votes once its leader has promoted it.
    Learner,
    /// The replica results from a forced recovery after its Raft group lost its majority. It takes over a surviving
    /// replica's directory and log under a new id, and is the only voter.
    Recovered {
        /// Id of the replica that survived the loss of the majority. The forced recovery gives its log to the new
        /// replica.
        from: ReplicaId,
    },
    /// Like [`Start::Recovered`], for a survivor that may be damaged. Its whole log is read, and the new replica gets
    /// all of it that is intact.
    Rebuilt {
        /// Id of the surviving replica.
        from: ReplicaId,
    },
    /// The replica is an initial voter of a Raft group that continues a backup. All voters must get the same values.
    /// The files of another replica in its directory are set aside.
    Restored {
        /// Ids of all initial voters. The first one starts the first election.
        voters: Arc<[ReplicaId]>,
        /// The partition's state in the backup. Its catalog must have all offsets from its log start to its end.
        cut: Arc<Checkpoint>,
        /// Highest term that the partition is known to have had since the backup; 0 if none is known.
        after_term: Term,
    },
}

impl Start {
    /// Returns the start mode for a new Raft group in which `replica` is the only voter.
    pub fn alone(replica: ReplicaId) -> Self {
        Self::FirstVoter { voters: Arc::from([replica]) }
    }

    /// Returns the start mode for a forced recovery from the replica `from`, whose last status was `status`.
    pub fn recovered(from: ReplicaId, status: &ReplicaStatus) -> Self {
        let is_intact = status.role != Role::Pulling
            && matches!(status.health, Health::Ok | Health::DiskFull | Health::Lost { lost_memory: true, .. });
        if is_intact { Self::Recovered { from } } else { Self::Rebuilt { from } }
    }

    /// Returns the replica whose log a forced recovery takes over; `None` for any other start.
    pub fn survivor(&self) -> Option<ReplicaId> {
        match self {
            Self::Recovered { from } | Self::Rebuilt { from } => Some(*from),
            Self::FirstVoter { .. } | Self::Learner | Self::Restored { .. } => None,
        }
    }
}

/// Answer to a produce request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Produced {
    /// Offset of the batch's first record.
    pub base_offset: Offset,
    /// Time that the broker has stored as the batch's timestamp. `None` unless the topic uses `LogAppendTime`.
    pub log_append_time: Option<Timestamp>,
    /// The newest timestamp of the batch in the log.
    pub timestamp: Timestamp,
    /// Whether nothing was appended, because the log had a batch with the same sequence numbers.
    pub is_duplicate: bool,
}

/// Request to read record batches from a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadRequest {
    /// First offset to read. The first returned batch may begin at a lower offset.
    pub from: Offset,
    /// Maximum number of bytes to return. The first batch is returned whole even if it is longer.
    pub max_bytes: usize,
    /// Leader epoch of the last batch that the reader has received. If that epoch ends below `from` in this log, the
    /// reader has received records that the partition has since lost. The read then fails with `LOG_DIVERGED`.
    pub last_epoch: Option<LeaderEpoch>,
    /// What to do if `from` is the high watermark: wait for more records (true) or return no records (false).
    pub wait: bool,
    /// Whether a follower may serve this read. A follower returns only records that it knows to be committed.
    pub any_replica: bool,
    /// Largest high watermark that the consumer has seen on any replica. From this value, a lagging replica can tell
    /// that the requested offset exists. That replica then waits (if `wait` is set) or returns a retriable error,
    /// instead of "offset out of range".
    pub known_high_watermark: Option<Offset>,
    /// Whether the isolation level is `read_committed`. If so, the read stops at the last stable offset instead of the
    /// high watermark, and the response lists the aborted transactions.
    pub committed: bool,
}

impl ReadRequest {
    /// Creates a `read_uncommitted` request that only the leader may serve and that does not wait for new records.
    pub const fn new(from: Offset, max_bytes: usize) -> Self {
        Self {
            from,
            max_bytes,
            last_epoch: None,
            wait: false,
            any_replica: false,
            known_high_watermark: None,
            committed: false,
        }
    }
}

/// Answer to a read.
#[derive(Debug)]
pub struct ReadAnswer {
    /// Whole batches whose CRCs are not checked yet. The caller must check them with [`ReadBytes::verify`], on a thread
    /// other than the one that runs the replica.
    pub bytes: ReadBytes,
    /// First offset that can be read.
    pub log_start: Offset,
    /// Exclusive end of the committed records.
    pub high_watermark: Offset,
    /// First offset of the oldest open transaction; the high watermark if none is open.
    pub last_stable_offset: Offset,
    /// Producer id and first offset of each aborted transaction that has batches in `bytes`. Empty unless
    /// [`ReadRequest::committed`] was set.
    pub aborted: Vec<(ProducerId, Offset)>,
    /// Offset below which the segments that were read may lack tombstones; 0 if compaction has removed none.
    pub tombstones_removed_to: Offset,
    /// Offset below which the segments that were read have only the last record of each key.
    pub clean_to: Offset,
    /// Set if only the archive has the batches. `bytes` is then empty, and the caller must load the batches. `aborted`
    /// covers all batches that it may load.
    pub archived: Option<Box<ArchivedRead>>,
}

impl ReadAnswer {
    /// Returns how far the segments or objects that were read are compacted.
    pub fn cleanness(&self) -> Cleanness {
        Cleanness { clean_to: self.clean_to, dropped_to: self.tombstones_removed_to }
    }
}

/// Which offset to look up in a partition. Searches by time and from the end cover only the records on the replica's
/// disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetQuery {
    /// Looks up the log start offset.
    Start,
    /// The end of the committed records, which is the high watermark.
    End,
    /// Finds the offset of the first record whose timestamp is at or after this time.
    Timestamp(Timestamp),
    /// The first record with an older timestamp that arrived at or after this time. Its age counts from its arrival.
    ArrivedSince(Timestamp),
    /// The first record with the highest timestamp.
    MaxTimestamp,
    /// The offset at which the given leader epoch ends. If the log does not contain that epoch, the closest earlier
    /// epoch is used. Finds nothing if the given epoch is newer than every epoch in the log.
    EpochEnd(LeaderEpoch),
    /// The offset of the nth record from the end of the log, or the log start if the log has fewer records. Control
    /// records and records of aborted transactions are not counted.
    RecordsFromEnd(u64),
    /// The offset of the nth record from the end of the log. Records of aborted transactions are counted, because a
    /// `read_uncommitted` consumer receives them.
    UncommittedFromEnd(u64),
    /// Counts the records from the given offset to the high watermark, and returns the count together with that same
    /// offset. Control records and records of aborted transactions are not counted.
    RecordsFrom(Offset),
    /// Like [`Self::RecordsFrom`], but also counts the records of aborted transactions.
    UncommittedFrom(Offset),
    /// Measures the bytes that a queue holds whose lowest unfinished offset is the given one.
    HeldFrom(Offset),
    /// Like [`Self::HeldFrom`], but counts only the bytes that retention or compaction would have removed.
    OverdueFrom(Offset),
    /// The first offset that can be read without the archive.
    LocalStart,
    /// The last offset in the archive. Finds nothing if the catalog is empty.
    LastArchived,
    /// The offset after the last one in the archive. Finds nothing if the catalog is empty.
    ArchivedEnd,
}

/// Result of an offset lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FoundOffset {
    /// The offset that the lookup found.
    pub offset: Offset,
    /// Timestamp of the record if the query was by time, else [`Timestamp::NONE`].
    pub timestamp: Timestamp,
    /// Leader epoch of the offset that was found; [`LeaderEpoch::NONE`] if it is unknown. For
    /// [`OffsetQuery::EpochEnd`], the epoch that ends at that offset. The value is meaningless for queries that count
    /// records.
    pub leader_epoch: LeaderEpoch,
    /// Number of records from the queried offset to the high watermark. Set only if the query was
    /// [`OffsetQuery::RecordsFrom`] or [`OffsetQuery::UncommittedFrom`].
    pub records: Option<u64>,
    /// Size of the held part of the log. Set only if the query was [`OffsetQuery::HeldFrom`] or
    /// [`OffsetQuery::OverdueFrom`].
    pub bytes: Option<u64>,
}

/// New log start offset for a trim, which deletes all records before that offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrimTo {
    /// Deletes the records before this offset, which becomes the log start offset.
    Offset(Offset),
    /// The log start becomes the current high watermark: all committed records are deleted.
    HighWatermark,
}

/// Role of a replica in its Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The replica is being opened or reopened.
    Opening,
    /// The replica follows a leader, or knows no leader.
    Follower,
    /// The replica has started an election and requests votes.
    Candidate,
    /// The replica leads but does not serve yet: the first entry of its term is not committed.
    Elected,
    /// The replica is the leader and serves requests.
    Leader,
    /// The replica follows a leader and does not vote.
    Learner,
    /// The replica is copying the log from other replicas, because its own log is missing or too far behind to be
    /// continued. Until the copy is complete, the replica neither votes nor answers requests.
    Pulling,
}

/// Whether a replica is healthy and, if not, what is wrong.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// The replica works.
    Ok,
    /// The disk is full. The replica serves reads but refuses writes, and recovers automatically once space is freed.
    DiskFull,
    /// A write or flush failed. The replica is reopened automatically.
    Failed {
        /// Which write or flush failed, and why.
        message: String,
    },
    /// Acknowledged data is missing or unreadable. The replica serves nothing until an operator acts.
    Quarantined {
        /// Which data is missing or unreadable, and what the operator can do.
        message: String,
    },
    /// The replica has lost, or may have lost, acknowledged data, so letting it vote again would be unsafe. It must be
    /// replaced by a replica with a new id. Occurs only in Raft groups that have other replicas.
    Lost {
        /// Text that describes the missing or unreadable data.
        message: String,
        /// Whether the only possible loss is data that was acknowledged but not yet flushed when the host crashed. If
        /// so, the log on disk is intact.
        lost_memory: bool,
        /// Term of the last entry in the log.
        last_term: Term,
        /// Index of the last entry in the log.
        last_index: RaftIndex,
    },
}

/// State of a replica, as published to other threads. It may be slightly outdated, but its offsets are always
/// consistent with each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Role of the replica in its Raft group.
    pub role: Role,
    /// Current Raft term.
    pub term: Term,
    /// First offset that can be read.
    pub log_start: Offset,
    /// Exclusive end of the committed records.
    pub high_watermark: Offset,
    /// First offset of the oldest open transaction; the high watermark if none is open.
    pub last_stable_offset: Offset,
    /// Offset after the last appended record, committed or not.
    pub end_offset: Offset,
    /// Size of all log segments in bytes.
    pub size_bytes: u64,
    /// Number of records between log start and high watermark, without control records. The value is an estimate while
    /// a segment index that is needed for the exact count has not been read from the disk.
    pub records: u64,
    /// Whether the replica is healthy and, if not, what is wrong.
    pub health: Health,
    /// Replica id of the Raft leader, if known.
    pub leader: Option<ReplicaId>,
    /// Broker of the leader. `None` if this replica leads or if the broker is unknown.
    pub leader_broker: Option<BrokerId>,
    /// Whether the replica is a voter of its Raft group.
    pub is_voter: bool,
    /// Figures of the archive. `None` if the topic is not archived.
    pub archive: Option<ArchiveStatus>,
}

impl ReplicaStatus {
    /// Returns the first offset that can be read without the archive.
    pub fn local_start(&self) -> Offset {
        self.archive.map_or(self.log_start, |archive| archive.local_start.max(self.log_start))
    }

    /// Returns the offset after the last one in the archive; `None` if the catalog is empty.
    pub fn archived_end(&self) -> Option<Offset> {
        self.archive?.catalog_end
    }

    /// Returns whether the replica is the leader and ready to serve requests.
    pub fn is_ready(&self) -> bool {
        self.role == Role::Leader
    }

    /// Returns the leader epoch that this replica would stamp on batches in its current term.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch::from_term(self.term).unwrap_or(LeaderEpoch::NONE)
    }
}

/// What a replica knew when it ran, beyond the state that Raft needs after a restart. It may be stored late or not at
/// all: it only serves to report lost records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SoftState {
    /// Index up to which the replica's log was committed.
    pub committed: RaftIndex,
    /// Highest term of which the replica knew the leader, and that leader.
    pub leader: Option<(Term, ReplicaId)>,
}

/// Soft states of one shard's replicas, without the replicas that have no peers.
#[derive(Debug)]
pub struct SoftStates {
    /// Id and soft state of each replica.
    pub replicas: Vec<(ReplicaId, SoftState)>,
    /// Whether all replicas have been found to hold every committed entry that they have ever acknowledged.
    pub are_confirmed: bool,
    /// Brokers without which a partition cannot elect a leader, although a majority runs. May have duplicates.
    pub awaited: Vec<BrokerId>,
}

/// State of a Raft group as one of its replicas knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupStatus {
    /// Id of the replica that reports this status.
    pub replica: ReplicaId,
    /// Replica id of the Raft leader, if known.
    pub leader: Option<ReplicaId>,
    /// Current Raft term.
    pub term: Term,
    /// Index of the last entry that is known to be committed.
    pub commit: RaftIndex,
    /// Index of the last entry in the replica's log.
    pub last: RaftIndex,
    /// Term of that entry.
    pub last_term: Term,
    /// Voters and learners of the Raft group.
    pub membership: Membership,
    /// Status of each member, the leader included. Empty if this replica does not lead.
    pub members: Vec<MemberStatus>,
    /// Whether a majority of the voters knows that the latest Raft membership change is committed. Once a change is
    /// committed, the leader appends a no-op membership entry. A voter that stores the no-op therefore knows that the
    /// change is committed. So this flag becomes true once the no-op is committed.
    ///
    /// A removed replica's files may be deleted only after this flag is true. Until then, a restarted voter may not
    /// know about the removal, and may still request the removed replica's vote.
    pub change_is_known: bool,
    /// Index of the last membership entry that this replica has applied since it was opened; 0 if there is none.
    pub changed_at: RaftIndex,
    /// Progress of a snapshot transfer to this replica: entries copied so far, and total entries. `None` if no transfer
    /// is running.
    pub pulled: Option<(u64, u64)>,
    /// Bytes that a copy of the whole log has so far, also from before a restart; 0 if none is running.
    pub installed_bytes: u64,
}

/// State of one member of a Raft group as its leader knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberStatus {
    /// Replica id of this Raft group member.
    pub replica: ReplicaId,
    /// Whether the member is a learner, which does not vote.
    pub is_learner: bool,
    /// Index of the last entry that the member is known to have flushed.
    pub matched: RaftIndex,
    /// Whether the member sent a message within the last two election timeouts.
    pub is_active: bool,
    /// Whether this Raft group member is in sync. That requires all of the following:
    /// - The member has sent a message recently.
    /// - The leader streams new entries to it, rather than probing its log or waiting for it to copy a snapshot.
    /// - It lags by at most 4,096 entries. Entries that are sent but not acknowledged count towards the lag.
    /// - It acknowledges entries within 100 ticks.
    pub in_sync: bool,
    /// Number of entries in the leader's log that this Raft group member is not known to have.
    pub lag_entries: u64,
}

/// Request to append a client's batch.
#[derive(Debug)]
pub struct Produce {
    /// One whole, validated record batch.
    pub batch: Bytes,
    /// Header of the batch.
    pub header: BatchHeader,
    /// Number that the transaction coordinator assigned to the batch's transaction. `None` if the batch is not
    /// transactional or its transaction has no number.
    pub number: Option<TransactionNumber>,
    /// Keys of the batch. `None` unless the topic has a key index.
    pub keys: Option<Box<BatchKeys>>,
    /// Whether the batch is appended even if a queue holds as much as it may.
    pub passes_holds: bool,
    /// When to answer the request.
    pub acks: Acks,
    /// Share of the shard thread's memory budget that the batch occupies.
    pub permit: Permit,
    /// Callback or channel that gets the batch's offset, or the error.
    pub reply: Reply<Result<Produced, Error>>,
}

/// Keys of a batch for a topic with a key index. The leader needs them to decide conditional appends.
#[derive(Debug, Clone)]
pub struct BatchKeys {
    /// The [`murmur2`](flowstone_protocol::murmur2::murmur2) hash of each key in the batch.
    pub hashes: Vec<u32>,
    /// Condition of the append: none of the keys has a record from this offset on. `None` for a plain write.
    pub unchanged_from: Option<Offset>,
}

/// Settings that can be changed while a replica runs.
#[derive(Debug, Clone)]
pub struct Reconfigure {
    /// Storage settings of the replica's log, such as the segment size.
    pub log: LogConfig,
    /// Limits of age and size after which segments are deleted.
    pub retention: RetentionConfig,
    /// Flush mode, which decides whether a log entry must be flushed to disk before it counts as persisted.
    pub flush: FlushMode,
    /// Largest batch that a client may send, in bytes.
    pub max_message_bytes: usize,
}
