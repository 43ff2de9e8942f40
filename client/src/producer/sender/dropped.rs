//! Remembers the deleted topics that a producer has written to, because they can come back.
//!
//! Without this, a record could be acknowledged and lost:
//! 1. A producer writes sequence 0 to a partition.
//! 2. The topic is deleted, and the producer drops its queues.
//! 3. The topic is undeleted. Its partitions still know the producer.
//! 4. The producer creates new queues, and writes sequence 0 again. The broker takes the batch for a duplicate.
//!
//! So new queues of such a topic never use the producer id and epoch that the old ones have used.

use std::collections::HashSet;

/// Number of ids that are remembered. Beyond it, every topic counts as dropped, which only costs a producer id for each
/// further partition.
const IDS_MAX: usize = 10_000;

/// Ids of the topics whose queues the producer has dropped after it may have written to them.
#[derive(Debug, Default)]
pub(super) struct DroppedTopics(HashSet<Box<[u8]>>);

impl DroppedTopics {
    pub(super) fn insert(&mut self, id: &[u8]) {
        if self.0.len() < IDS_MAX {
            self.0.insert(id.into());
        }
    }

    pub(super) fn may_contain(&self, id: &[u8]) -> bool {
        self.0.len() >= IDS_MAX || self.0.contains(id)
    }
}
