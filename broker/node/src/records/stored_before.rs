//! Finds out whether a batch that is about to be refused is the retry of a stored one.
//!
//! 1. A producer's batch is stored, and the answer is lost.
//! 2. The topic begins to validate, the batch's schema is deleted, or its records become too old for the topic.
//! 3. The producer sends the batch again. After a refusal, it would report stored records as failed.

use flowstone_coordination::partition_machine::{PartitionCommand, PartitionReply};
use flowstone_protocol::{BatchHeader, Error, ErrorCode, ProducerId, TimestampType};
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
    // A deposed leader must not answer this: the new leader may have the batch.
    let (sender, confirmed) = oneshot::channel();
    partition.replica.read_index(Reply::from(sender));
    confirmed.await.map_err(|_| Error::shutting_down())??;
    let (sender, reply) = oneshot::channel();
    partition.replica.command(PartitionCommand::Admit(Box::new(header)), Reply::from(sender));
    match reply.await.map_err(|_| Error::shutting_down())??? {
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
