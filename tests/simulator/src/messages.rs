//! The messages that clients and brokers send to a broker, apart from those of Raft.

use std::sync::Arc;

use bytes::Bytes;
use flowstone_coordination::metadata::commands::MetadataCommand;
use flowstone_coordination::metadata::owed_markers::OwedMarker;
use flowstone_coordination::transactions::state::TransactionVersion;
use flowstone_protocol::{
    BatchHeader, DirectoryId, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, ReplicaId, TopicId,
    TopicPartition,
};
use flowstone_replication::{Acks, Health, ReadRequest};

use crate::coordination::Joining;
use crate::names::Kind;

/// A client's request to a broker.
#[derive(Debug, Clone)]
pub(crate) enum Request {
    Produce {
        batch: Bytes,
        header: BatchHeader,
        acks: Acks,
    },
    Read(ReadRequest),
    LogStart,
    HighWatermark,
    Trim(Offset),
    /// Writes a batch as part of the open transaction of the transactional id `id`.
    Transact {
        group: usize,
        id: String,
        version: TransactionVersion,
        batch: Bytes,
        header: BatchHeader,
    },
    /// A request to a coordinator of transactions or consumer groups.
    Ask(Ask),
}

/// A client's request to a coordinator of transactions or of consumer groups.
#[derive(Debug, Clone)]
pub(crate) enum Ask {
    Init {
        id: String,
    },
    End {
        id: String,
        owner: (ProducerId, ProducerEpoch),
        commit: bool,
        begins_next: bool,
        version: TransactionVersion,
    },
    /// Request to add partitions and a consumer group to a transaction. Used only in transaction protocol version 1.
    Add {
        id: String,
        owner: (ProducerId, ProducerEpoch),
        tps: Vec<TopicPartition>,
        group: Option<String>,
    },
    /// An operator's request to abort the open transaction of a transactional id.
    Abort {
        id: String,
    },
    /// Like `Init`, for a scenario that counts the ids. The network never repeats it.
    InitOnce {
        id: String,
    },
    /// An operator's request to free those of these transactional ids that have no unfinished transaction.
    Release {
        ids: Vec<Arc<str>>,
    },
    Join(Joining),
    Report {
        member: String,
        epoch: i32,
        owned: Vec<TopicPartition>,
    },
    Leave {
        member: String,
        keep_place: bool,
    },
    Commit(Committing),
    /// Request to delete the expired offsets of consumer groups.
    Expire,
    /// Request for the committed offset of a consumer group.
    Fetch {
        tp: TopicPartition,
    },
}

/// An inter-broker call that is part of a transaction.
#[derive(Debug, Clone)]
pub(crate) enum Errand {
    /// Adds the partition `tp` to the transaction of the transactional id `id`, or verifies that it was added.
    Add {
        id: String,
        owner: (ProducerId, ProducerEpoch),
        tp: TopicPartition,
        group: Option<String>,
        version: TransactionVersion,
    },
    /// Writes a transaction's commit or abort marker to the partition `tp`. With `begins_next`, the partition belongs
    /// to the producer's next transaction too.
    Mark { tp: TopicPartition, marker: Marker, begins_next: bool },
    /// Lets the controller store the markers for partitions of a deleted topic.
    Owe { topic: TopicId, markers: Vec<OwedMarker> },
}

/// An offset commit that a client has sent to the coordinator of a consumer group.
#[derive(Debug, Clone)]
pub(crate) struct Committing {
    pub(crate) group: String,
    /// Id and epoch of the group member that commits the offset. `None` if the commit is for a group without members.
    pub(crate) member: Option<(String, i32)>,
    pub(crate) tp: TopicPartition,
    pub(crate) offset: Offset,
    /// Transaction that the commit belongs to. The offset takes effect only when this transaction commits.
    pub(crate) transaction: Option<(String, (ProducerId, ProducerEpoch), TransactionVersion)>,
}

/// A request from a broker or an operator to the controller. The caller repeats the request until its effect appears in
/// the cluster metadata.
#[derive(Debug, Clone)]
pub(crate) enum Call {
    Register { broker: usize, directory: DirectoryId, incarnation: u64, release: u32 },
    Leads { broker: usize, tp: TopicPartition, replica: ReplicaId, epoch: LeaderEpoch },
    Progress { tp: TopicPartition, wanted: Vec<ReplicaId>, removed: Vec<ReplicaId> },
    CreateTopic { kind: Kind, partitions: i32 },
    Move { group: usize, brokers: Vec<usize> },
    CancelMove { group: usize },
    Recover { tp: TopicPartition, survivor: ReplicaId },
    Command(MetadataCommand),
}

/// A replica that has lost data, as reported to the controller in a broker's heartbeat.
pub(crate) type LostReplica = (TopicPartition, ReplicaId, Health);
