//! Finds the timestamp of the first batch that a consumer gets from an offset on. A group's lag in seconds is its age.

use flowstone_protocol::{BatchHeader, Offset, Timestamp};
use flowstone_replication::ReadRequest;

use super::read::read_now;
use crate::node::Node;
use crate::partitions::open::OpenPartition;

/// Maximum number of batches that one search reads.
const BATCHES_MAX: usize = 32;

/// Returns the newest timestamp in the first batch at or after `from`, skipping markers and aborted transactions. After
/// many aborted batches, returns the timestamp of the last one. Returns `None` if the batch has no timestamp, or cannot
/// be read.
///
/// The segment's index would need no read, but has only the newest timestamp up to each batch. One record from the
/// future would then hide the lag in the rest of the segment. Only for an offloaded batch is the
/// result an estimate: the newest timestamp in its object. Measuring lag sends no request to the archive.
pub async fn first_timestamp(node: &Node, partition: &OpenPartition, mut from: Offset) -> Option<Timestamp> {
    let _turn = node.groups.batch_reads.0.acquire().await;
    let mut found = None;
    for _ in 0..BATCHES_MAX {
        // Only a committed read lists aborted transactions. Records of open transactions count as unread too.
        let committed = from < partition.replica.status().last_stable_offset;
        let request = ReadRequest {
            from,
            max_bytes: 1,
            last_epoch: None,
            wait: false,
            any_replica: false,
            known_high_watermark: None,
            committed,
        };
        let answer = read_now(partition, request).await.ok()?;
        if let Some(read) = answer.archived {
            if read.object.records_end > from {
                found = Some(read.object.max_timestamp.min(read.object.uploaded_at));
                break;
            }
            from = read.below;
            continue;
        }
        let header = BatchHeader::parse(answer.bytes.chunks.first()?).ok()?;
        if header.data_records() > 0 {
            found = Some(header.max_timestamp);
            let is_aborted = answer.aborted.iter().any(|(producer, _)| *producer == header.producer_id);
            if !(is_aborted && header.attributes.is_transactional()) {
                break;
            }
        }
        from = answer.bytes.next;
    }
    found.filter(|timestamp| timestamp.get() >= 0)
}
