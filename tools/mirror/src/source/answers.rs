//! The questions to a source, its answers and its errors, as plain data.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::{BrokerId, LeaderEpoch, Offset, PartitionId, ProducerId, Timestamp, TopicId, pb};

/// The source's metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's id, as Kafka's protocol gives it.
    pub id: Arc<str>,
    /// The live brokers, sorted by id.
    pub brokers: Vec<Broker>,
    /// The wanted topics, sorted by name.
    pub topics: Vec<Topic>,
}

/// A broker of the source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Broker {
    /// The broker's id.
    pub id: BrokerId,
    /// The `HOST:PORT` that the broker advertises.
    pub address: Arc<str>,
    /// Id of the broker's cluster.
    pub cluster: Arc<str>,
}

/// A topic of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// A valid topic name.
    pub name: Arc<str>,
    /// The topic's id; never zero.
    pub id: TopicId,
    /// All partitions, each at the place of its number. There is at least one.
    pub partitions: Vec<Partition>,
}

/// A partition of the source, with its leader according to the metadata.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Name of the topic.
    pub topic: Arc<str>,
    /// Id of the topic.
    pub topic_id: TopicId,
    /// Number of the partition.
    pub index: PartitionId,
    /// The leader; `None` if there is none.
    pub leader: Option<Broker>,
    /// The leader's epoch. A leader in another epoch refuses requests that carry this one.
    pub leader_epoch: LeaderEpoch,
}

/// A setting of a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Kafka's name, such as `retention.ms`.
    pub name: String,
    /// The value in effect.
    pub value: String,
    /// Whether the value is set on the topic, and is not a default.
    pub is_own: bool,
}

/// An offset of a partition to ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// The log start offset.
    Start,
    /// The high watermark.
    End,
    /// The last stable offset.
    Stable,
    /// The first offset with this timestamp or a later one; the highest possible offset if there is none.
    Time(Timestamp),
}

/// The end of a leader epoch in the source's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The latest epoch that the leader knows and that is not above the requested one.
    pub epoch: LeaderEpoch,
    /// The offset after the epoch's last record.
    pub end: Offset,
}

/// One partition of a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchFrom<'a> {
    /// The partition to read.
    pub partition: &'a Partition,
    /// The first offset that is wanted.
    pub offset: Offset,
    /// Limit on the records of this partition. Only the first partition with records may exceed it, by one batch.
    pub bytes_max: usize,
}

/// The answer to a fetch for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The log start offset.
    pub log_start: Offset,
    /// The last stable offset.
    pub last_stable: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The aborted transactions among `records`, sorted by their first offsets.
    pub aborted: Vec<(ProducerId, Offset)>,
    /// Unchecked batches. The first may begin before the requested offset, and the last may be cut off.
    pub records: Bytes,
}

/// A consumer group or a queue of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Group {
    /// Name of the group.
    pub name: String,
    /// The committed offsets in all topics that the user may describe.
    pub offsets: Vec<GroupOffset>,
    /// Set for a queue. Its offsets are the lowest unfinished ones.
    pub queue: Option<Queue>,
}

/// What a queue has besides its offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Queue {
    /// The settings that are set on it.
    pub settings: Vec<(String, String)>,
    /// `None` unless the source is Flowstone, and its client port has answered.
    pub(crate) exact: Option<ExactQueue>,
}

/// What Kafka's protocol does not tell about a queue. Topics have their names at the source.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ExactQueue {
    pub(crate) is_deleted: bool,
    /// Whether the queue is copied even without offsets: it has a copy, or reads no topic that exists.
    pub(crate) needs_no_offsets: bool,
    /// The topics that its copy reads, and that it does not read any more.
    pub(crate) removed_topics: Vec<String>,
    /// The whole progress at each of the group's offsets, in their order, with the source's ids of the topics.
    pub(crate) progress: Vec<pb::CopiedProgress>,
    /// Whether it has both workers and unfinished jobs. Only a promotion asks for that.
    pub(crate) is_working: bool,
}

/// The messages have no floating-point numbers.
impl Eq for ExactQueue {}

/// The groups that could be read, and the failures of the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Groups {
    /// The queues, and the groups that have offsets, sorted by name.
    pub read: Vec<Group>,
    /// One entry for each group or broker that has failed.
    pub unread: Vec<UnreadGroups>,
}

/// A failure to read the offsets of a group, or of all groups of a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreadGroups {
    /// The topics in which offsets are missing; `None` if they are unknown.
    pub topics: Option<Vec<String>>,
    /// What has failed.
    pub error: SourceError,
}

impl Groups {
    pub(crate) fn failed(error: SourceError) -> Self {
        Self { read: Vec::new(), unread: vec![UnreadGroups { topics: None, error }] }
    }
}

impl UnreadGroups {
    /// Returns whether offsets may be missing in one of the selected topics.
    pub(crate) fn concerns(&self, is_selected: &dyn Fn(&str) -> bool) -> bool {
        self.topics.as_ref().is_none_or(|topics| topics.iter().any(|topic| is_selected(topic)))
    }
}

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupOffset {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: PartitionId,
    /// The next offset that the group reads.
    pub offset: Offset,
    /// The text that the consumer committed with the offset.
    pub metadata: String,
}

/// The result of a call to the source.
pub type Result<T> = std::result::Result<T, SourceError>;

/// A failed call to the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceError {
    /// What the caller should do.
    pub kind: ErrorKind,
    /// A complete message for the user.
    pub message: String,
}

/// The kinds of failure that a copier treats differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The connection failed, was closed, or is silent. Try again.
    Unreachable,
    /// A leader or coordinator has changed, or the fault may pass. Read the metadata and try again.
    Outdated,
    /// The broker does not know the partition, or the topic has another id. The metadata decides.
    TopicGone,
    /// The offset of a fetch is outside the log.
    OutOfRange,
    /// TLS or the login failed, or a permission is missing. An operator may mend that.
    Denied,
    /// Another cluster answers at the broker's address. The metadata decides.
    OtherCluster,
    /// The source is too old, or does not use Kafka's protocol.
    Unsupported,
    /// An answer is malformed or too large, or the source reports damaged records.
    Damaged,
}

impl fmt::Display for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for SourceError {}
