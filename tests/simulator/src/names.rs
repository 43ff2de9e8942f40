//! How the simulator numbers its brokers and topics, and the ids that they have in the cluster.

use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_protocol::{BrokerId, PartitionId, TopicId, TopicPartition};

use crate::coordination::METADATA;

/// Converts a 0-based index in the simulator's list of brokers to a broker id, which starts at 1.
pub(crate) fn broker_id(index: usize) -> BrokerId {
    BrokerId::new(index as i32 + 1)
}

/// Converts a broker id, which starts at 1, to a 0-based index in the simulator's list of brokers.
pub(crate) fn broker_index(id: BrokerId) -> usize {
    (id.get() - 1) as usize
}

/// Kind of a topic in the simulated cluster. Each run has at most one topic of each kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Topic with user records. Transactions may write to this topic.
    Records,
    /// User topic that transactions never write to.
    Plain,
    /// Compacted topic with user records.
    Keyed,
    /// Topic that a run with an archive creates late, and may delete at any time.
    Temporary,
    /// Topic that a run with an archive may restore from the backup of another one.
    Copy,
    /// Topic that stores the state of the transaction coordinator.
    Transactions,
    /// Topic that stores the state of the consumer group coordinator.
    Groups,
    /// Metadata of the cluster.
    Metadata,
    /// Topic with a key index.
    Indexed,
    /// Mirror of the topic [`Self::Records`].
    Mirror,
    /// Mirror of the topic [`Self::Indexed`]. It has an index too.
    IndexedMirror,
    /// Topic without clients, whose partitions give the autopilot something to move.
    Idle,
}

/// Number that a restored cluster adds to the id of each topic.
pub(crate) const RESTORED_IDS: u128 = 100;

impl Kind {
    pub(crate) const ALL: [Self; 11] = [
        Self::Records,
        Self::Plain,
        Self::Keyed,
        Self::Temporary,
        Self::Copy,
        Self::Transactions,
        Self::Groups,
        Self::Indexed,
        Self::Mirror,
        Self::IndexedMirror,
        Self::Idle,
    ];

    /// Returns the name of the topic. Without an archive, the coordinators' topics have these ordinary names instead of
    /// their reserved internal names, so that the simulated operator can move their partitions too.
    pub(crate) fn topic(self) -> &'static str {
        match self {
            Self::Records => "simulated",
            Self::Plain => "plain",
            Self::Keyed => "keyed",
            Self::Temporary => "temporary",
            Self::Copy => "copy",
            Self::Transactions => "transactions",
            Self::Groups => "groups",
            Self::Metadata => "metadata",
            Self::Indexed => "indexed",
            Self::Mirror => "mirror.simulated",
            Self::IndexedMirror => "mirror.indexed",
            Self::Idle => "idle",
        }
    }

    pub(crate) fn topic_id(self) -> TopicId {
        match self {
            Self::Records => TopicId::new(7),
            Self::Plain => TopicId::new(11),
            Self::Keyed => TopicId::new(8),
            Self::Temporary => TopicId::new(12),
            Self::Copy => TopicId::new(13),
            Self::Transactions => TopicId::new(9),
            Self::Groups => TopicId::new(10),
            Self::Metadata => METADATA.topic,
            Self::Indexed => TopicId::new(14),
            Self::Mirror => TopicId::new(15),
            Self::IndexedMirror => TopicId::new(16),
            Self::Idle => TopicId::new(17),
        }
    }

    /// Returns the first partition of the topic.
    pub(crate) fn first(self) -> TopicPartition {
        self.partition(0)
    }

    pub(crate) fn partition(self, number: i32) -> TopicPartition {
        TopicPartition::new(self.topic_id(), PartitionId::new(number))
    }

    /// Returns the kind of the topic with this id.
    pub(crate) fn of(topic: TopicId) -> Self {
        let id = TopicId::new(topic.get() % RESTORED_IDS);
        Self::ALL.into_iter().find(|kind| kind.topic_id() == id).unwrap_or(Self::Metadata)
    }

    /// Returns the kind of the topic with this name.
    pub(crate) fn named(name: &str) -> Self {
        let has = |kind: &Self| kind.topic() == name || kind.internal().is_some_and(|topic| topic.name() == name);
        Self::ALL.into_iter().find(has).unwrap_or_else(|| unreachable!("{name} is no topic here"))
    }

    /// Returns the internal topic that a real cluster has for this kind.
    pub(crate) fn internal(self) -> Option<InternalTopic> {
        match self {
            Self::Transactions => Some(InternalTopic::Transactions),
            Self::Groups => Some(InternalTopic::Groups),
            _ => None,
        }
    }
}
