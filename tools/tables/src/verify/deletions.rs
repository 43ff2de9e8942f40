//! Finds the keys that a compacted partition has deleted without the table's knowledge.
//!
//! Compaction keeps each key's newest record, unless that is a tombstone. So if the table's newest row of a key is no
//! tombstone, and the partition has no record of the key at all, the table has missed the key's deletion.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use flowstone_client::Client;
use flowstone_table_columns::RowHead;
use flowstone_tables::Result;

use super::records::Records;
use crate::topic::Topic;

/// How often the partition's end is looked up. Compaction may replace a record by one behind the last known end.
const ROUNDS: usize = 3;

/// The newest row of each key of which no record has been seen yet.
#[derive(Default)]
pub(super) struct LiveKeys {
    hasher: RandomState,
    /// The offset, and whether the row is a tombstone, by the key's hash.
    newest: HashMap<u64, (i64, bool)>,
}

impl LiveKeys {
    pub(super) fn add_row(&mut self, row: &RowHead<'_>) {
        if let Some(key) = row.key {
            let this = (row.offset, row.is_tombstone);
            let newest = self.newest.entry(self.hasher.hash_one(key)).or_insert(this);
            *newest = this.max(*newest);
        }
    }

    /// Call it after all rows were added.
    pub(super) fn add_record(&mut self, key: Option<&[u8]>) {
        if let Some(key) = key.filter(|_| !self.newest.is_empty()) {
            self.newest.remove(&self.hasher.hash_one(key));
        }
    }

    /// Reads the rest of the partition if need be. Returns the offset of the newest row of each deleted key.
    pub(super) async fn missed_deletions(&mut self, client: &Client, records: &mut Records<'_>) -> Result<Vec<i64>> {
        let mut start = records.of.log_start;
        for _ in 0..ROUNDS {
            // Retention removes records without a tombstone.
            self.newest.retain(|_, (offset, is_tombstone)| !*is_tombstone && *offset >= start);
            if self.newest.is_empty() {
                break;
            }

            let topic = Topic::look_up(client, &records.of.topic).await?;
            let Some(now) = topic.offsets.get(records.of.partition as usize) else { break };
            start = now.log_start;
            while let Some(batch) = records.next_below(now.last_stable_offset).await? {
                batch
                    .iter()
                    .filter(|record| !record.is_erasure())
                    .for_each(|record| self.add_record(record.key_bytes()));
            }
        }

        let is_explained = |offset: &i64| (start..records.tombstones_removed_to).contains(offset);
        Ok(self.newest.values().map(|(offset, _)| *offset).filter(is_explained).collect())
    }
}
