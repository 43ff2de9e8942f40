//! Checks that the keys of a batch belong in its partition.

use bytes::Bytes;

use crate::batch::BatchError;
use crate::ids::PartitionId;
use crate::murmur2::murmur2;
use crate::partitioner::{KeyPartitioner, remainder};
use crate::record::records;

impl KeyPartitioner {
    /// Checks that all keys of a batch belong in `partition`, and returns their [`murmur2`] hashes, whatever the
    /// partitioner is. Neighbouring records with one key give one hash.
    ///
    /// # Errors
    /// A record has no key, or its key belongs in another of the `partitions` partitions, or the batch is invalid.
    ///
    /// # Panics
    /// If `partitions` is not positive.
    pub fn placed_key_hashes(
        self,
        batch: Bytes,
        max_decompressed: usize,
        partition: PartitionId,
        partitions: i32,
    ) -> Result<Vec<u32>, BatchError> {
        self.key_hashes(batch, max_decompressed, (partition, partitions), false)
    }

    /// Like [`placed_key_hashes`](Self::placed_key_hashes). With `tombstones_may_stray`, a tombstone may be in any
    /// partition, so that it can delete a misplaced value.
    ///
    /// # Errors
    /// As `placed_key_hashes`.
    pub fn key_hashes(
        self,
        batch: Bytes,
        max_decompressed: usize,
        (partition, partitions): (PartitionId, i32),
        tombstones_may_stray: bool,
    ) -> Result<Vec<u32>, BatchError> {
        let (mut records, mut hashes) = (records(batch, max_decompressed)?, Vec::new());
        for record in 0.. {
            let Some(view) = records.next_view() else { break };
            let view = view?;
            let key = view.key.ok_or(BatchError::UnkeyedRecord { record })?;
            let hash = murmur2(key);
            let place = remainder(if self == Self::Murmur2 { hash & 0x7fff_ffff } else { self.hash(key) }, partitions);
            if place != partition && !(tombstones_may_stray && view.value.is_none()) {
                return Err(BatchError::MisplacedKey { record, partition: place, partitioner: self });
            }
            if hashes.last() != Some(&hash) {
                hashes.push(hash);
            }
        }
        Ok(hashes)
    }
}
