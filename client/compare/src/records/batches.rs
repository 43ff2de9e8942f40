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
    let (mut ahead, mut aborting) = (fetched.aborted.iter().peekable(), BTreeSet::new());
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
