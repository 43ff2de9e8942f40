//! The calls between brokers that queues make, and their messages.

use bytes::{Buf, Bytes};
use flowstone_broker_node::cluster::broker_calls::{BrokerCall, Payload};
use flowstone_protocol::internal::QueueRequest;
use flowstone_protocol::{Error, ErrorCode, PartitionId, Timestamp, TopicId, TopicPartition, pb};
use flowstone_queues::Fingerprint;
use prost::Message;

flowstone_broker_node::broker_calls! {
    malformed = malformed;
    /// Has the controller commit a change.
    ChangeQueue(QueueRequest) -> (), Harmless, "queues.change";
    /// Fails if the called group coordinator has a consumer group with this name.
    CheckName(String) -> (), Harmless, "queues.name";
    /// Asks a leader for start offsets.
    LookUpOffsets(OffsetsRequest) -> OffsetsResponse, Harmless, "queues.offsets";
    /// Asks a leader for the state of queues in its partitions.
    MeasureQueues(StatesRequest) -> StatesResponse, Harmless, "queues.states";
    /// Asks a leader for a queue's exact progress in one partition.
    ReadProgress(ProgressRequest) -> pb::StoredProgress, Harmless, "queues.progress";
    /// Has a leader store a part of a queue's progress at a mirror's source.
    CopyProgress(ProgressRequest) -> (), Harmless, "queues.copy";
    /// Has a leader change one job.
    ChangeJob(JobRequest) -> pb::ChangeJobResponse, Harmless, "queues.job";
    /// Has the leader of a partition of a dead-letter topic read letters, and have their jobs opened again.
    RetryLetters(LettersRequest) -> pb::RetryDeadLettersResponse, Harmless, "queues.letters";
    /// Has a leader open the jobs of dead letters again.
    ReopenJobs(ReopenRequest) -> pb::RetryDeadLettersResponse, Harmless, "queues.reopen";
    /// Has a coordinator abort a transaction whose accept was refused.
    AbortAccepting(pb::TransactionRef) -> (), Harmless, "queues.abort";
    /// Tells the controller which partitions are stalled.
    ReportStalls(StallReport) -> (), Harmless, "queues.stalls";
    /// Has a leader append a batch to a partition of a dead-letter topic.
    AppendDeadLetters(DeadLetters) -> (), Harmful, "AppendDeadLetters";
}

fn malformed(call: &str, reason: String) -> Error {
    let text = match call {
        AppendDeadLetters::NAME => reason,
        _ => format!("another broker's message about queues is malformed: {reason}"),
    };
    Error::new(ErrorCode::InvalidRequest, text)
}

#[derive(Clone, Message)]
pub(crate) struct OffsetsRequest {
    /// Offset of the sender's last metadata record. A receiver that is behind waits briefly.
    #[prost(int64, tag = "1")]
    pub(crate) applied: i64,
    #[prost(message, repeated, tag = "2")]
    pub(crate) queries: Vec<OffsetQuestion>,
    /// Whether the log ends at its last stable offset.
    #[prost(bool, tag = "3")]
    pub(crate) reads_committed: bool,
    /// Whether an offset outside the log gives the nearer end, instead of an error.
    #[prost(bool, tag = "4")]
    pub(crate) clamps: bool,
}

#[derive(Clone, Message)]
pub(crate) struct OffsetQuestion {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) topic_id: Bytes,
    /// It names the partition.
    #[prost(message, required, tag = "2")]
    pub(crate) seek: pb::QueueSeek,
}

#[derive(Clone, Message)]
pub(crate) struct OffsetsResponse {
    /// In the order of the queries.
    #[prost(message, repeated, tag = "1")]
    pub(crate) answers: Vec<OffsetAnswer>,
}

#[derive(Clone, Message)]
pub(crate) struct OffsetAnswer {
    #[prost(message, optional, tag = "1")]
    pub(crate) error: Option<pb::ErrorDetail>,
    #[prost(int64, tag = "2")]
    pub(crate) offset: i64,
    #[prost(int32, tag = "3")]
    pub(crate) leader_epoch: i32,
}

#[derive(Clone, Message)]
pub(crate) struct StatesRequest {
    /// Offset of the sender's last metadata record. A receiver that is behind waits briefly.
    #[prost(int64, tag = "1")]
    pub(crate) applied: i64,
    #[prost(fixed64, repeated, tag = "2")]
    pub(crate) queues: Vec<u64>,
    /// Number of each partition's open records to return.
    #[prost(uint32, tag = "3")]
    pub(crate) jobs_max: u32,
    /// Whether lag and timestamps are wanted. They may need the disk.
    #[prost(bool, tag = "4")]
    pub(crate) with_lag: bool,
}

#[derive(Clone, Message)]
pub(crate) struct StatesResponse {
    /// It lacks the queues that the broker does not know, or has not measured in time.
    #[prost(message, repeated, tag = "1")]
    pub(crate) states: Vec<LedState>,
}

#[derive(Clone, Message)]
pub(crate) struct ProgressRequest {
    /// Offset of the sender's last metadata record. A receiver that is behind waits briefly, and then refuses.
    #[prost(int64, tag = "1")]
    pub(crate) applied: i64,
    #[prost(fixed64, tag = "2")]
    pub(crate) queue: u64,
    /// For a read, it only names the partition.
    #[prost(message, required, tag = "3")]
    pub(crate) part: pb::CopiedProgress,
    #[prost(int64, tag = "4")]
    pub(crate) read_at_ms: i64,
}

/// A queue, and the partition whose leader is called.
#[derive(Clone, Message)]
pub(crate) struct Address {
    /// Offset of the sender's last metadata record. A receiver that is behind waits briefly, and then refuses.
    #[prost(int64, tag = "1")]
    pub(crate) applied: i64,
    #[prost(fixed64, tag = "2")]
    pub(crate) queue: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) topic_id: Bytes,
    #[prost(int32, tag = "4")]
    pub(crate) partition: i32,
}

#[derive(Clone, Message)]
pub(crate) struct JobRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) at: Address,
    #[prost(message, required, tag = "2")]
    pub(crate) change: pb::ChangeJobRequest,
}

#[derive(Clone, Message)]
pub(crate) struct LettersRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) at: Address,
    /// Ascending.
    #[prost(int64, repeated, tag = "2")]
    pub(crate) offsets: Vec<i64>,
    #[prost(bool, tag = "3")]
    pub(crate) is_dry_run: bool,
}

#[derive(Clone, Message)]
pub(crate) struct ReopenRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) at: Address,
    /// By offset, each once.
    #[prost(message, repeated, tag = "2")]
    pub(crate) jobs: Vec<DeadJob>,
    #[prost(bool, tag = "3")]
    pub(crate) is_dry_run: bool,
}

/// The job that a dead letter stands for.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct DeadJob {
    #[prost(int64, tag = "1")]
    pub(crate) offset: i64,
    /// The letter's offset in the dead-letter topic.
    #[prost(int64, tag = "3")]
    pub(crate) letter: i64,
    /// This field and the following ones are those of [`Fingerprint`]. Tag 2 is taken: release 0.5.0 still sends it.
    #[prost(fixed32, optional, tag = "4")]
    content: Option<u32>,
    #[prost(fixed32, optional, tag = "5")]
    record: Option<u32>,
    #[prost(int64, optional, tag = "6")]
    written_by_ms: Option<i64>,
}

impl DeadJob {
    pub(crate) fn new(offset: i64, letter: i64, fingerprint: Fingerprint) -> Self {
        let Fingerprint { content, record, written_by } = fingerprint;
        Self { offset, letter, content, record, written_by_ms: written_by.map(Timestamp::get) }
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let written_by = self.written_by_ms.map(Timestamp::new);
        Fingerprint { content: self.content, record: self.record, written_by }
    }
}

/// One queue at one broker.
#[derive(Clone, Message)]
pub(crate) struct LedState {
    #[prost(fixed64, tag = "1")]
    pub(crate) queue: u64,
    /// The partitions that the broker leads. Those of one topic follow each other.
    #[prost(message, repeated, tag = "2")]
    pub(crate) partitions: Vec<pb::QueuePartition>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) workers: Vec<pb::QueueWorker>,
}

/// All stalled partitions that one broker leads.
#[derive(Clone, Message)]
pub(crate) struct StallReport {
    #[prost(int32, tag = "1")]
    pub(crate) broker: i32,
    #[prost(message, repeated, tag = "2")]
    pub(crate) stalls: Vec<StalledTopic>,
    /// For each queue and topic, the fullest partition in which half of a hold's bound is used.
    #[prost(message, repeated, tag = "3")]
    pub(crate) holds: Vec<FilledHold>,
}

#[derive(Clone, Message)]
pub(crate) struct FilledHold {
    /// 0 for a table or for dead letters.
    #[prost(fixed64, tag = "1")]
    pub(crate) queue: u64,
    #[prost(string, tag = "2")]
    pub(crate) topic: String,
    #[prost(int32, tag = "3")]
    pub(crate) partition: i32,
    #[prost(uint64, tag = "4")]
    pub(crate) bytes: u64,
    /// Offset of the oldest job, if it is known.
    #[prost(int64, optional, tag = "5")]
    pub(crate) oldest: Option<i64>,
    /// The group of a table's writers; empty for any other holder.
    #[prost(string, tag = "6")]
    pub(crate) table: String,
}

#[derive(Clone, Message)]
pub(crate) struct StalledTopic {
    #[prost(fixed64, tag = "1")]
    pub(crate) queue: u64,
    #[prost(string, tag = "2")]
    pub(crate) topic: String,
    #[prost(int32, repeated, tag = "3")]
    pub(crate) partitions: Vec<i32>,
    /// Why the first of them cannot go on.
    #[prost(string, tag = "4")]
    pub(crate) why: String,
}

#[derive(Clone, Debug)]
pub(crate) struct DeadLetters {
    pub(crate) tp: TopicPartition,
    pub(crate) batch: Bytes,
}

/// Encodes the topic's id in 16 bytes, the partition in 4, and then the batch.
impl Payload for DeadLetters {
    fn to_bytes(&self) -> Bytes {
        [&self.tp.topic.get().to_be_bytes()[..], &self.tp.partition.get().to_be_bytes(), &self.batch].concat().into()
    }

    fn from_bytes(mut bytes: Bytes) -> Result<Self, String> {
        let (Ok(topic), Ok(partition)) = (bytes.try_get_u128(), bytes.try_get_i32()) else {
            return Err("a call with dead letters is too short; report this bug".to_owned());
        };
        Ok(Self { tp: TopicPartition::new(TopicId::new(topic), PartitionId::new(partition)), batch: bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letters_keep_their_form_on_the_wire() {
        let (tp, batch) = (TopicPartition::new(TopicId::new(9), PartitionId::new(7)), Bytes::from_static(b"batch"));
        let bytes = Bytes::from([&[0; 15][..], &[9, 0, 0, 0, 7], b"batch"].concat());
        assert_eq!(DeadLetters { tp, batch: batch.clone() }.to_bytes(), bytes);
        assert!(DeadLetters::from_bytes(bytes.slice(..19)).is_err());
        assert_eq!(DeadLetters::from_bytes(bytes).map(|it| (it.tp, it.batch)), Ok((tp, batch)));
    }
}
