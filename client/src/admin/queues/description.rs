//! What the cluster reports about a queue.

use flowstone_protocol::pb;
use serde::Serialize;

use crate::admin::ConfigValue;
use crate::admin::fields::{if_not_empty, uuid};
use crate::error::{Error, ErrorCode, Result};

/// A queue's name, topics and settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueDefinition {
    /// Name of the queue.
    pub name: String,
    /// Id of the queue, as 16 hexadecimal digits. A queue that is created again under the same name gets a new id.
    pub queue_id: String,
    /// The topics whose records the queue delivers.
    pub topics: Vec<QueueTopic>,
    /// Number of further topics, which the caller may not describe. JSON has it only if it is not 0.
    #[serde(skip_serializing_if = "is_zero")]
    pub hidden_topics: u32,
    /// The configuration keys with their effective values, sorted by key. A key that the queue sets has the source
    /// [`Topic`](crate::ConfigSource::Topic). Empty without the permission `describe-configs`.
    pub configs: Vec<ConfigValue>,
    /// Time of the creation, in milliseconds since 1970.
    pub created_at: i64,
    /// The topic that gets the records which the queue gives up; `None` if it has none.
    pub dead_letter_topic: Option<String>,
    /// Whether records with the same key are delivered one after another.
    pub is_ordered: bool,
    /// Whether the queue delivers nothing until it is resumed.
    pub is_paused: bool,
    /// The bytes of each partition, from the oldest job on, at which producers are refused; `None` if the queue has no
    /// bound of its own.
    pub hold_bytes: Option<u64>,
    /// Whether retention and compaction wait for the queue: up to `hold_bytes`, or else up to each topic's
    /// `flowstone.hold.overdue.bytes`.
    pub holds_jobs: bool,
    #[serde(skip)]
    pub(super) former_names: Vec<pb::FormerQueueName>,
    /// Only in the result of a creation or a change: sentences that say how the queue will lose jobs. JSON has the list
    /// only if it is not empty.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A topic of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueTopic {
    /// Name of the topic.
    pub name: String,
    /// Id of the topic, as a UUID; `None` if no topic has this name now.
    pub topic_id: Option<String>,
}

/// A queue in the result of [`Admin::list_queues`](crate::Admin::list_queues).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueListing {
    /// The queue's name, topics and settings.
    pub queue: QueueDefinition,
    /// `None` if the figures were not asked for.
    pub figures: Option<QueueFigures>,
}

/// Sums over the partitions of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueFigures {
    /// Number of records that are not finished, whether open or not read yet; `None` if a partition is unknown.
    pub lag: Option<u64>,
    /// The lag of the partitions whose state is known.
    pub known_lag: u64,
    /// The open records; `None` if a partition is unknown.
    pub open: Option<OpenJobCounts>,
    /// Timestamp of the oldest unfinished record of the known partitions, in milliseconds since 1970; `None` if there
    /// is no such record, or if its timestamp is unknown.
    pub oldest_timestamp: Option<i64>,
    /// Number of workers at the leaders that have answered.
    pub workers: u32,
    /// Number of known partitions that cannot go on.
    pub stalled_partitions: u32,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of partitions whose state is unknown.
    pub unknown_partitions: u32,
}

/// Numbers of the records that a queue has read and not finished, by their state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OpenJobCounts {
    /// Records that the next free worker gets.
    pub available: u32,
    /// Records that workers have.
    pub locked: u32,
    /// Records that wait for a back-off or a delay.
    pub waiting: u32,
    /// Records behind an earlier record with the same key.
    pub blocked: u32,
    /// Records that are being copied into the dead-letter topic.
    pub dying: u32,
}

/// Full description of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueDescription {
    /// The queue's name, topics and settings.
    pub queue: QueueDefinition,
    /// Sums over `partitions`.
    pub figures: QueueFigures,
    /// The partitions of the topics that the caller may describe.
    pub partitions: Vec<QueuePartition>,
    /// The workers at the leaders that have answered.
    pub workers: Vec<QueueWorker>,
}

/// One partition of a queue. It has either `progress` or `error`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueuePartition {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// Id of the broker that leads the partition; `None` if there is no leader.
    pub leader: Option<i32>,
    /// How far the queue has come; `None` if that is unknown.
    pub progress: Option<QueueProgress>,
    /// Why `progress` is unknown.
    pub error: Option<String>,
}

/// How far a queue has come in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueProgress {
    /// All records below this offset are finished.
    pub lowest_unfinished: i64,
    /// The first offset that the queue has not read.
    pub next: i64,
    /// High watermark of the partition.
    pub high_watermark: i64,
    /// The partition's leader epoch.
    pub leader_epoch: i32,
    /// Number of records that are not finished.
    pub lag: u64,
    /// The open records.
    pub open: OpenJobCounts,
    /// Timestamp of the oldest unfinished record, in milliseconds since 1970; `None` if there is no such record, or if
    /// its timestamp is unknown.
    pub oldest_timestamp: Option<i64>,
    /// Why the partition cannot go on, and what to do; `None` if it can.
    pub stall: Option<String>,
    /// The oldest open records, by offset.
    pub open_jobs: Vec<OpenJob>,
    /// The bytes that count towards the bound of the queue's hold; `None` without a hold, or if they are unknown.
    pub held_bytes: Option<u64>,
}

/// A record that a queue has read and not finished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct OpenJob {
    /// Offset of the record.
    pub offset: i64,
    /// State of the record.
    pub state: OpenJobState,
    /// Number of its deliveries so far.
    pub deliveries: u32,
    /// Milliseconds until the lock expires or the wait ends; `None` in other states.
    pub remaining_ms: Option<u64>,
    /// Name of the worker that has the lock; `None` without a lock, or if the worker is unknown.
    pub worker: Option<String>,
    /// Whether a lock of the record has expired, or its worker's connection was lost.
    pub has_expired: bool,
}

/// The state of an open record; see [`OpenJobCounts`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OpenJobState {
    /// The next free worker gets the record.
    Available,
    /// A worker has the record.
    Locked,
    /// The record waits for a back-off or a delay.
    Waiting,
    /// The record is behind an earlier one with the same key.
    Blocked,
    /// The record is being copied into the dead-letter topic.
    Dying,
    /// A state that this client does not know.
    Unknown,
}

/// A worker of a queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueWorker {
    /// A Rust worker's name, or the member id of a Kafka client.
    pub name: String,
    /// The worker's address, without its port.
    pub host: String,
    /// Whether the worker uses Kafka's protocol.
    pub is_kafka: bool,
    /// Number of records that are locked for the worker.
    pub locked: u32,
}

/// What a seek does in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct QueueMove {
    /// Topic of the partition.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// The lowest unfinished offset before the seek; `None` if it is unknown.
    pub from: Option<i64>,
    /// The offset at which the queue continues.
    pub to: i64,
}

impl OpenJobCounts {
    /// Returns the number of open records in all states.
    pub fn total(&self) -> u64 {
        [self.available, self.locked, self.waiting, self.blocked, self.dying].into_iter().map(u64::from).sum()
    }

    fn from_pb(counts: Option<pb::OpenJobCounts>) -> Self {
        let pb::OpenJobCounts { available, locked, waiting, blocked, dying } = counts.unwrap_or_default();
        Self { available, locked, waiting, blocked, dying }
    }
}

impl OpenJobState {
    /// Returns the state's name in lower case, as JSON has it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Available => "available",
            Self::Locked => "locked",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
            Self::Dying => "dying",
            Self::Unknown => "unknown",
        }
    }

    pub(super) fn from_pb(state: pb::OpenJobState) -> Self {
        match state {
            pb::OpenJobState::Available => Self::Available,
            pb::OpenJobState::Locked => Self::Locked,
            pb::OpenJobState::Waiting => Self::Waiting,
            pb::OpenJobState::Blocked => Self::Blocked,
            pb::OpenJobState::Dying => Self::Dying,
            pb::OpenJobState::Unspecified => Self::Unknown,
        }
    }
}

impl QueueDefinition {
    pub(super) fn from_pb(queue: Option<pb::QueueDefinition>) -> Result<Self> {
        let queue = queue.ok_or_else(|| missing("the queue"))?;
        let topic = |it: pb::QueueTopicName| QueueTopic { topic_id: if_not_empty(uuid(&it.topic_id)), name: it.name };
        Ok(Self {
            name: queue.name,
            queue_id: format!("{:016x}", queue.queue_id),
            hidden_topics: queue.topics.iter().filter(|it| it.name.is_empty()).count() as u32,
            topics: queue.topics.into_iter().filter(|it| !it.name.is_empty()).map(topic).collect(),
            configs: queue.configs.into_iter().map(ConfigValue::from_pb).collect(),
            created_at: queue.created_at,
            dead_letter_topic: if_not_empty(queue.dead_letter_topic),
            is_ordered: queue.is_ordered,
            is_paused: queue.is_paused,
            hold_bytes: (queue.hold_bytes > 0).then_some(queue.hold_bytes),
            holds_jobs: queue.holds_jobs || queue.hold_bytes > 0,
            former_names: queue.former_names,
            warnings: Vec::new(),
        })
    }
}

impl QueueListing {
    pub(super) fn from_pb(listing: pb::QueueListing, with_figures: bool) -> Result<Self> {
        let figures = listing.figures.filter(|_| with_figures).map(QueueFigures::from_pb);
        Ok(Self { queue: QueueDefinition::from_pb(listing.queue)?, figures })
    }
}

impl QueueFigures {
    fn from_pb(figures: pb::QueueFigures) -> Self {
        let is_complete = figures.unknown_partitions == 0;
        Self {
            lag: is_complete.then_some(figures.lag),
            known_lag: figures.lag,
            open: is_complete.then(|| OpenJobCounts::from_pb(figures.open)),
            oldest_timestamp: figures.oldest_timestamp,
            workers: figures.workers,
            stalled_partitions: figures.stalled_partitions,
            partitions: figures.partitions,
            unknown_partitions: figures.unknown_partitions,
        }
    }
}

impl QueueDescription {
    pub(super) fn from_pb(response: pb::DescribeQueueResponse) -> Result<Self> {
        let worker = |pb::QueueWorker { name, host, is_kafka, locked }: pb::QueueWorker| QueueWorker {
            name,
            host,
            is_kafka,
            locked,
        };
        Ok(Self {
            queue: QueueDefinition::from_pb(response.queue)?,
            figures: QueueFigures::from_pb(response.figures.ok_or_else(|| missing("the queue's figures"))?),
            partitions: response.partitions.into_iter().map(QueuePartition::from_pb).collect(),
            workers: response.workers.into_iter().map(worker).collect(),
        })
    }
}

impl QueuePartition {
    fn from_pb(partition: pb::QueuePartition) -> Self {
        let error = partition.error.as_ref().map(|detail| Error::from_detail(detail).message().to_owned());
        let progress = QueueProgress {
            lowest_unfinished: partition.lowest_unfinished,
            next: partition.next,
            high_watermark: partition.high_watermark,
            leader_epoch: partition.leader_epoch,
            lag: partition.lag,
            open: OpenJobCounts::from_pb(partition.open),
            oldest_timestamp: partition.oldest_timestamp,
            held_bytes: partition.held_bytes,
            stall: if_not_empty(partition.stall),
            open_jobs: partition.open_jobs.into_iter().map(OpenJob::from_pb).collect(),
        };
        Self {
            topic: partition.topic,
            partition: partition.partition,
            leader: (partition.leader_id >= 0).then_some(partition.leader_id),
            progress: error.is_none().then_some(progress),
            error,
        }
    }
}

impl OpenJob {
    fn from_pb(job: pb::OpenJob) -> Self {
        let state = OpenJobState::from_pb(job.state());
        let pb::OpenJob { offset, deliveries, remaining_ms, worker, has_expired, .. } = job;
        Self { offset, state, deliveries, remaining_ms, worker: if_not_empty(worker), has_expired }
    }
}

impl QueueMove {
    pub(super) fn from_pb(pb::QueueMove { topic, partition, from, to }: pb::QueueMove) -> Self {
        Self { topic, partition, from, to }
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

fn missing(what: &str) -> Error {
    Error::new(ErrorCode::Internal, format!("the broker answered without {what}; report this"))
}
