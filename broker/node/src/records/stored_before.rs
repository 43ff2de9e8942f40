//! Finds out whether a batch that is about to be refused is the retry of a stored one.
//!
//! 1. A producer's batch is stored, and the answer is lost.
//! 2. The topic begins to validate, the batch's schema is deleted, or its records become too old for the topic.
//! 3. The producer sends the batch again. After a refusal, it would report stored records as failed.
//!
//! It also answers a client that [asks](QUESTION_SEQUENCE) for an earlier attempt of a request.

use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_protocol::requests::QUESTION_SEQUENCE;
use flowstone_protocol::{BatchHeader, Error, ErrorCode, Offset, ProducerId, Sequence, Timestamp, TimestampType};
use flowstone_replication::{Admission, Produced, Reply};
use tokio::sync::oneshot;

use crate::partitions::open::OpenPartition;

/// Returns the answer for a duplicate if the partition has committed the batch with this header. Appends nothing.
///
/// # Errors
/// The replica's error if the batch may be stored, or if the partition takes no batch from any producer.
pub(super) async fn answer(partition: &OpenPartition, header: BatchHeader) -> Result<Option<Produced>, Error> {
    if header.producer_id == ProducerId::NONE {
        return Ok(None);
    }
    match admission(partition, header).await? {
        PartitionReply::Admission(Admission::Duplicate { base_offset, timestamp, .. }) => {
            let has_append_time = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
            Ok(Some(Produced {
                base_offset,
                log_append_time: has_append_time.then_some(timestamp),
                timestamp,
                is_duplicate: true,
            }))
        }
        PartitionReply::Admission(Admission::Refuse(error))
            if matches!(
                error.code,
                ErrorCode::DuplicateSequence | ErrorCode::Overloaded | ErrorCode::TopicReadOnly
            ) =>
        {
            Err(error)
        }
        _ => Ok(None),
    }
}

/// Returns the header of `batch` if that only asks for a request.
pub(super) fn question(batch: &[u8]) -> Option<BatchHeader> {
    BatchHeader::parse(batch).ok().filter(|it| it.is_of_request() && it.base_sequence.get() == QUESTION_SEQUENCE)
}

/// Answers a [`question`]. Appends nothing.
pub(super) async fn answer_question(partition: &OpenPartition, header: BatchHeader) -> Result<Produced, Error> {
    let first_record = BatchHeader { base_sequence: Sequence::new(0), last_offset_delta: 0, ..header };
    let (base_offset, timestamp) = match admission(partition, first_record).await? {
        PartitionReply::Admission(Admission::Duplicate { base_offset, timestamp, .. }) => (base_offset, timestamp),
        // A topic that is read-only refuses the request itself.
        PartitionReply::Admission(Admission::Refuse(error)) if error.code != ErrorCode::TopicReadOnly => {
            return Err(error);
        }
        _ => (Offset::new(-1), Timestamp::NONE),
    };
    Ok(Produced { base_offset, log_append_time: None, timestamp, is_duplicate: true })
}

/// Returns what the partition would do with a batch.
async fn admission(partition: &OpenPartition, header: BatchHeader) -> Result<PartitionReply, Error> {
    // A deposed leader must not answer this: the new leader may have the batch.
    let (sender, confirmed) = oneshot::channel();
    partition.replica.read_index(Reply::from(sender));
    confirmed.await.map_err(|_| Error::shutting_down())??;
    let (sender, reply) = oneshot::channel();
    partition.replica.command(PartitionCommand::Admit(Box::new(header)), Reply::from(sender));
    reply.await.map_err(|_| Error::shutting_down())??
}
