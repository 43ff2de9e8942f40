//! Finds the committed records in the answer to a Kafka fetch.

use std::collections::BTreeSet;

use flowstone_mirror::source::Fetched;
use flowstone_protocol::BatchError;
use flowstone_protocol::batch::{split_batches, verify_crc};
use flowstone_protocol::control::decode_marker;
use flowstone_protocol::record::records;

use super::checksum::Sums;

/// Largest size of one batch's records after decompression.
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;
/// Number of records after which the rest of an answer is left for the next fetch.
const RECORDS_MAX: usize = 200_000;

/// Adds the records from `sums.next` on, and advances that offset.
pub(super) fn add(fetched: &Fetched, sums: &mut Sums) -> Result<(), BatchError> {
    // The aborted transactions that have yet to begin, and the producers that are inside one.
    let mut ahead = fetched.aborted.iter().peekable();
    let mut aborting = BTreeSet::new();

    for batch in split_batches(fetched.records.clone()) {
        let (header, batch) = match batch {
            // Kafka cuts the last batch at the size of the fetch.
            Err(BatchError::NeedMore { .. }) => break,
            batch => batch?,
        };
        if header.base_offset >= fetched.last_stable || sums.records.len() >= RECORDS_MAX {
            break;
        }
        verify_crc(&batch)?;
        while let Some((producer, _)) = ahead.next_if(|(_, first)| *first < header.next_offset()) {
            aborting.insert(*producer);
        }
        if header.attributes.is_control() {
            if decode_marker(&batch).is_ok_and(|marker| !marker.commit) {
                aborting.remove(&header.producer_id);
            }
        } else if header.attributes.is_transactional() && aborting.contains(&header.producer_id) {
            sums.bytes += batch.len();
        } else if header.record_count > 0 {
            for record in records(batch, DECOMPRESSED_BYTES_MAX)? {
                let record = record?;
                if record.offset.get() >= sums.next {
                    let headers = record.headers.iter().map(|(name, value)| (&name[..], value.as_deref()));
                    let content = [record.key.as_deref(), record.value.as_deref()];
                    sums.add((record.offset.get(), record.timestamp.get()), content, headers);
                }
            }
        }
        sums.next = sums.next.max(header.next_offset().get());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::batch::stamped_prefix;
    use flowstone_protocol::control::encode_marker;
    use flowstone_protocol::{
        Compression, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, RecordBatchBuilder, Sequence, Timestamp,
    };
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn only_committed_records_count_and_damage_adds_none() {
        let producer_id = ProducerId::new(7);
        let producer_epoch = ProducerEpoch::new(0);
        let now = Timestamp::new(1);
        let builder = RecordBatchBuilder::new(Compression::None).transactional();
        let mut builder = builder.producer(producer_id, producer_epoch, Sequence::new(0));
        builder.append(now, None, None, []).unwrap();
        let record = builder.build();
        let coordinator_epoch = LeaderEpoch::NONE;
        let marker = |commit| Marker { producer_id, producer_epoch, number: None, commit, coordinator_epoch };
        let [abort, commit] = [false, true].map(|commit| encode_marker(&marker(commit), now));
        let log =
            Vec::from_iter((0..).zip([&record, &abort, &record, &commit, &record]).flat_map(|(offset, batch)| {
                [&stamped_prefix(batch, Offset::new(offset), LeaderEpoch::NONE)[..], &batch[16..]].concat()
            }));
        let read = |bytes: &[u8]| {
            let [log_start, last_stable, high_watermark] = [0, 4, 5].map(Offset::new);
            let aborted = vec![(producer_id, log_start)];
            let records = bytes.to_vec().into();
            let mut sums = Sums::default();
            add(&Fetched { log_start, last_stable, high_watermark, aborted, records }, &mut sums).map(|()| sums)
        };
        let whole = read(&log[..log.len() - 1]).unwrap();
        assert_eq!((Vec::from_iter(whole.records.iter().map(|record| record.offset)), whole.next), (vec![2], 4));
        assert_eq!(read(&log).unwrap().records, whole.records, "the last transaction is open");
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            let mut damaged = log.clone();
            damaged[random.random_range(0..log.len())] = random.random();
            assert!(
                read(&damaged)
                    .iter()
                    .flat_map(|sums| &sums.records)
                    .all(|record| record.content == whole.records[0].content)
            );
        }
    }
}
