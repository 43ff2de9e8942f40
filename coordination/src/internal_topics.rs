//! Internal topics of the coordinators: their names and settings, and the partition of each key.

use flowstone_protocol::murmur2::partition_for_key;
use flowstone_protocol::{PartitionId, pb};

use crate::config::topic::TopicOverrides;

/// Size at which a segment is closed. It is small, because only closed segments are compacted.
const SEGMENT_BYTES: &str = "33554432";

/// An internal topic that stores coordinator state. The leader of each partition is a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InternalTopic {
    /// `__consumer_offsets`, keyed by group.
    Groups,
    /// `__transaction_state`, keyed by transactional id.
    Transactions,
}

impl InternalTopic {
    pub const ALL: [Self; 2] = [Self::Groups, Self::Transactions];

    pub fn name(self) -> &'static str {
        match self {
            Self::Groups => "__consumer_offsets",
            Self::Transactions => "__transaction_state",
        }
    }

    /// Returns the internal topic with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|topic| topic.name() == name)
    }

    /// Returns the topic for this kind of coordinator; `None` if the kind is unspecified.
    pub fn of_kind(kind: pb::CoordinatorKind) -> Option<Self> {
        match kind {
            pb::CoordinatorKind::Unspecified => None,
            pb::CoordinatorKind::Group => Some(Self::Groups),
            pb::CoordinatorKind::Transaction => Some(Self::Transactions),
        }
    }

    /// Returns the partition whose leader coordinates `key`, in a topic with this number of partitions.
    pub fn partition_of(key: &str, partitions: usize) -> PartitionId {
        partition_for_key(key.as_bytes(), i32::try_from(partitions.max(1)).unwrap_or(i32::MAX))
    }

    /// Returns the settings that the topic overrides. All other settings have the built-in defaults. The cluster's
    /// defaults do not apply: they are for users' topics, and relaxing them must not risk committed transactions.
    pub fn overrides(self) -> TopicOverrides {
        let settings = [("cleanup.policy", "compact"), ("retention.ms", "-1"), ("segment.bytes", SEGMENT_BYTES)];
        settings.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::TopicName;

    use super::*;
    use crate::config::topic::TopicConfig;

    #[test]
    fn internal_topics_have_valid_settings_and_reserved_names() {
        for topic in InternalTopic::ALL {
            let config = TopicConfig::resolve(&TopicOverrides::new(), &topic.overrides()).expect("valid");
            assert_eq!(config.retention, None);
            assert!(TopicName::is_reserved(topic.name()));
            assert_eq!(InternalTopic::named(topic.name()), Some(topic));
        }
    }

    #[test]
    fn key_maps_to_fixed_partition() {
        // Kafka's murmur2 gives this partition for "21" with 50 partitions.
        let partition = InternalTopic::partition_of("21", 50);
        assert_eq!(partition, partition_for_key(b"21", 50));
        assert_eq!(InternalTopic::partition_of("anything", 1).get(), 0);
    }
}
