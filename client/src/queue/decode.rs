//! Finds the locked records in the batches of a delivery.

use std::sync::Arc;

use flowstone_protocol::batch::{split_batches, verify_crc};
use flowstone_protocol::record::records;
use flowstone_protocol::{BatchError, Record, TopicPartition, pb};

use super::machine::Delivered;
use super::receipt::Receipt;
use crate::consumer::ConsumerRecord;
use crate::error::{Error, ErrorCode};

/// Largest size of one batch after decompression, as for a consumer.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

#[derive(Debug, Default)]
pub(super) struct Decoded {
    pub(super) jobs: Vec<Delivered>,
    /// The locked records that the batches do not have in readable form.
    pub(super) unreadable: Vec<Receipt>,
    /// Why the first of them is unreadable.
    pub(super) error: Option<Error>,
}

/// Decodes a delivery of the partition `tp` of `topic`. The records share its memory.
pub(super) fn decode(topic: &Arc<str>, tp: TopicPartition, delivery: &pb::JobDelivery) -> Decoded {
    // No worker asks for more, so a wrong count cannot fill the memory.
    let each = delivery.jobs.iter().flat_map(|range| (0..range.count).map(move |index| (range, index)));
    let mut locked = each.take(super::JOBS_MAX).map(|(range, index)| {
        (Receipt { tp, lock: range.lock, offset: range.first.saturating_add(index.into()) }, range.deliveries)
    });
    let (mut decoded, mut next) = (Decoded::default(), locked.next());
    let mut add = |Record { offset, timestamp, key, value, headers }: Record| {
        while let Some((receipt, _)) = next.filter(|(receipt, _)| receipt.offset < offset.get()) {
            decoded.unreadable.push(receipt);
            next = locked.next();
        }
        if let Some((receipt, deliveries)) = next.filter(|(receipt, _)| receipt.offset == offset.get()) {
            let (topic, partition, timestamp) = (topic.clone(), delivery.partition, timestamp.get());
            let record = ConsumerRecord { topic, partition, offset: receipt.offset, timestamp, key, value, headers };
            decoded.jobs.push(Delivered { record, receipt, deliveries, is_alone: delivery.is_alone });
            next = locked.next();
        }
    };
    let mut damage: Option<BatchError> = None;
    for batch in split_batches(delivery.batches.clone()) {
        let read = batch.and_then(|(_, bytes)| {
            verify_crc(&bytes)?;
            records(bytes, DECOMPRESSED_BYTES_MAX)?.try_for_each(|record| record.map(&mut add))
        });
        damage = damage.or(read.err());
    }
    decoded.unreadable.extend(next.into_iter().chain(locked).map(|(receipt, _)| receipt));
    decoded.error = decoded.unreadable.first().map(|receipt| {
        let why = damage.map_or_else(|| "its delivery lacks it".to_owned(), |damage| damage.to_string());
        let message = format!("the record at offset {} cannot be read, and was released: {why}", receipt.offset);
        Error::new(ErrorCode::CorruptBatch, message).at(topic, delivery.partition)
    });
    decoded
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::batch::stamped_prefix;
    use flowstone_protocol::{Compression, LeaderEpoch, Offset, RecordBatchBuilder, Timestamp};

    use super::*;

    /// Returns a batch of three records from the offset `base` on.
    fn batch(base: i64, compression: Compression) -> Vec<u8> {
        let mut builder = RecordBatchBuilder::new(compression);
        for offset in base..base + 3 {
            builder.append(Timestamp::new(1), None, Some(offset.to_string().as_bytes()), []).unwrap();
        }
        let mut bytes = builder.build().to_vec();
        let prefix = stamped_prefix(&bytes, Offset::new(base), LeaderEpoch::new(1));
        bytes[..16].copy_from_slice(&prefix);
        bytes
    }

    /// Returns the offsets of the jobs and of the unreadable records, if 1, 2 and 4 are locked.
    fn offsets(batches: Vec<u8>) -> (Vec<i64>, Vec<i64>) {
        let range = |first, count| pb::LockedJobs { first, count, lock: 9, deliveries: 1 };
        let jobs = vec![range(1, 2), range(4, 1)];
        let delivery = pb::JobDelivery { batches: batches.into(), jobs, ..Default::default() };
        let decoded = decode(&"t".into(), TopicPartition::from_fields(&[1; 16], 0).unwrap(), &delivery);
        assert_eq!(decoded.error.is_some(), !decoded.unreadable.is_empty());
        let jobs = decoded.jobs.iter().map(|job| job.record.offset).collect();
        (jobs, decoded.unreadable.iter().map(Receipt::offset).collect())
    }

    #[test]
    fn only_locked_records_become_jobs() {
        assert_eq!(
            offsets([batch(0, Compression::None), batch(3, Compression::Lz4)].concat()),
            (vec![1, 2, 4], vec![])
        );
    }

    #[test]
    fn damaged_batch_costs_only_its_own_records() {
        let good = [batch(0, Compression::None), batch(3, Compression::Zstd)].concat();
        for at in 0..good.len() {
            let mut bytes = good.clone();
            bytes[at] ^= 0x40;
            let (jobs, unreadable) = offsets(bytes);
            assert_eq!(jobs.len() + unreadable.len(), 3, "byte {at}");
            if at == 70 {
                assert_eq!((jobs, unreadable), (vec![4], vec![1, 2]));
            }
        }
    }
}
