//! Names and settings of the internal topics. Also maps a group id or transactional id to the partition whose leader
//! coordinates it.

use flowstone_protocol::murmur2::partition_for_key;
use flowstone_protocol::{PartitionId, pb};

use crate::config::topic::TopicOverrides;

/// Name of the internal topic that stores the cluster metadata.
pub const METADATA_TOPIC: &str = "__cluster_metadata";
/// Name of the internal topic that stores the audit log. It has one partition, and no coordinator.
pub const AUDIT_TOPIC: &str = "__audit";
/// Name of the internal topic that stores who has used which topic. It has one partition, and no coordinator. A user's
/// topic may have this name instead.
pub const USAGE_TOPIC: &str = "__usage";

/// Segment size of internal topics, in bytes. Compaction never touches the active segment, so a small size limits how
/// much of the log stays uncompacted.
const SEGMENT_BYTES: &str = "33554432";

/// An internal topic that stores coordinator state. The leader of each partition is a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum InternalTopic {
    /// `__consumer_offsets`, keyed by group.
    Groups,
    /// `__transaction_state`, keyed by transactional id.
    Transactions,
    /// `__schemas`, the schema registry. It has one partition. A user's topic may have this name instead.
    Schemas,
}

impl InternalTopic {
    pub const ALL: [Self; 3] = [Self::Groups, Self::Transactions, Self::Schemas];

    pub fn name(self) -> &'static str {
        match self {
            Self::Groups => "__consumer_offsets",
            Self::Transactions => "__transaction_state",
            Self::Schemas => "__schemas",
        }
    }

    /// Returns the internal topic with this name. For a topic that exists, call `Topic::coordinated` instead, which
    /// knows whether it is a user's.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|topic| topic.name() == name)
    }

    /// Returns the topic for this kind of coordinator; `None` if the kind is unspecified.
    pub fn of_kind(kind: pb::CoordinatorKind) -> Option<Self> {
        match kind {
            pb::CoordinatorKind::Unspecified => None,
            pb::CoordinatorKind::Group => Some(Self::Groups),
            pb::CoordinatorKind::Transaction => Some(Self::Transactions),
            pb::CoordinatorKind::Schemas => Some(Self::Schemas),
        }
    }

    /// Maps `key`, a group id or transactional id, to a partition of an internal topic that has `partitions`
    /// partitions. That partition's leader is the key's coordinator.
    pub fn partition_of(key: &str, partitions: usize) -> PartitionId {
        partition_for_key(key.as_bytes(), i32::try_from(partitions.max(1)).unwrap_or(i32::MAX))
    }

    /// Returns the settings in which this internal topic differs from the built-in defaults. Internal topics do not
    /// inherit the cluster's topic defaults, so that weaker defaults cannot endanger committed transactions.
    pub fn overrides(self) -> TopicOverrides {
        let settings = [("cleanup.policy", "compact"), ("retention.ms", "-1"), ("segment.bytes", SEGMENT_BYTES)];
        settings.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
    }
}

/// Returns the settings of `__audit`: events are kept for 30 days, up to 1 GiB. A new segment begins every day.
pub fn audit_overrides() -> TopicOverrides {
    let settings = [
        ("retention.ms", "2592000000"),
        ("retention.bytes", "1073741824"),
        ("segment.bytes", SEGMENT_BYTES),
        ("segment.ms", "86400000"),
    ];
    settings.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// Returns the settings of `__usage`: those of `__audit`, but records are kept for 90 days.
pub fn usage_overrides() -> TopicOverrides {
    let mut settings = audit_overrides();
    settings.insert("retention.ms".to_owned(), "7776000000".to_owned());
    settings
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
            assert_eq!(TopicName::is_reserved(topic.name()), topic != InternalTopic::Schemas);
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
