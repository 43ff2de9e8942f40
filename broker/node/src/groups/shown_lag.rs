//! Consumer lag as shown in `/metrics`, in lists of groups and in the history.

use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Timestamp, TopicId, TopicPartition};

/// How far a consumer group is behind in one topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicLag {
    pub group: Arc<str>,
    pub topic_id: TopicId,
    pub topic: String,
    /// Number of unread records; `None` if those of a partition are not counted.
    pub records: Option<u64>,
    /// Oldest timestamp of the partitions' first unread batches; `None` if nothing is unread, or if one is unknown.
    pub unread_since: Option<Timestamp>,
    /// Number of offsets by which the group has advanced while this broker was its coordinator.
    pub offsets_read: u64,
}

/// The lag of all groups that this broker coordinates, as last computed.
#[derive(Clone, Debug)]
pub struct ShownLag {
    /// Time at which the committed offsets were read.
    pub(super) at: Timestamp,
    /// Sorted by group and topic id.
    pub topics: Arc<[TopicLag]>,
    /// The partitions of `__consumer_offsets` whose groups are included, sorted.
    pub(super) covered: Arc<[TopicPartition]>,
}

impl Default for ShownLag {
    fn default() -> Self {
        Self { at: Timestamp::NONE, topics: Arc::default(), covered: Arc::default() }
    }
}

impl ShownLag {
    pub(super) fn of(&self, group: &str, topic: TopicId) -> Option<&TopicLag> {
        let found = self.topics.binary_search_by(|row| (&*row.group, row.topic_id).cmp(&(group, topic)));
        found.ok().map(|at| &self.topics[at])
    }

    /// Returns the lag of `group` in each of its topics.
    pub fn of_group(&self, group: &str) -> &[TopicLag] {
        let rest = &self.topics[self.topics.partition_point(|row| &*row.group < group)..];
        &rest[..rest.partition_point(|row| &*row.group == group)]
    }

    /// Returns the age of the first unread batch of `row`: zero if nothing is unread, `None` if it is unknown. The age
    /// is that at the time of the computation, because the group may have read the batch since.
    pub fn age(&self, row: &TopicLag) -> Option<Duration> {
        if row.records? == 0 {
            return Some(Duration::ZERO);
        }
        let ms = self.at.get().saturating_sub(row.unread_since?.get());
        Some(Duration::from_millis(ms.max(0).unsigned_abs()))
    }
}
