//! The parts of a cluster's health that do not decide whether it is healthy: notes, and whether a broker can be stopped.

use flowstone_protocol::pb;
use serde::Serialize;

/// Something that an operator should know about a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HealthNote {
    /// The subject, as a word for programs, such as `racks`. Later releases may add others.
    pub kind: String,
    /// Human-readable description. It names the first partitions.
    pub what: String,
    /// Human-readable advice.
    pub remedy: String,
    /// Id of the broker that the note is about; `None` if it is about no single broker.
    pub broker: Option<i32>,
    /// Number of partitions that the note is about.
    pub partitions: i32,
    /// These partitions, sorted by topic; those of at most 1000 topics.
    pub topics: Vec<NotedTopic>,
}

/// The partitions of one topic in a [`HealthNote`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NotedTopic {
    /// Name of the topic.
    pub topic: String,
    /// Numbers of the partitions, sorted.
    pub partitions: Vec<i32>,
}

/// Whether a broker can be stopped now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct StopCheck {
    /// Id of the broker.
    pub broker: i32,
    /// Whether every partition with a replica on the broker keeps a working majority without it.
    pub can_stop: bool,
    /// The same, apart from partitions with one or two replicas. They stop with any of their brokers.
    pub can_stop_with_downtime: bool,
    /// What would stop, and why. The kind is `few_replicas` for partitions with one or two replicas, else `majority`.
    pub reasons: Vec<HealthNote>,
}

impl HealthNote {
    pub(super) fn from_pb(note: pb::HealthNote) -> Self {
        let pb::HealthNote { kind, what, remedy, broker_id, partitions, topics } = note;
        let topics = topics.into_iter().map(|pb::NotedTopic { topic, partitions }| NotedTopic { topic, partitions });
        Self { kind, what, remedy, broker: (broker_id >= 0).then_some(broker_id), partitions, topics: topics.collect() }
    }
}

impl StopCheck {
    pub(super) fn from_pb(check: pb::StopCheck) -> Self {
        let pb::StopCheck { broker_id: broker, can_stop, can_stop_with_downtime, reasons } = check;
        Self {
            broker,
            can_stop,
            can_stop_with_downtime,
            reasons: reasons.into_iter().map(HealthNote::from_pb).collect(),
        }
    }
}
