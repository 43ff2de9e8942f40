//! Descriptions of mirrors. Times are milliseconds since 1970, on the clock of the destination's controller.

use flowstone_protocol::pb;
use serde::Serialize;

use super::Verdict;
use crate::admin::fields::{if_ever, if_not_empty, uuid};

/// The mirror topics that carry one name. The figures cover those that are not promoted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Mirror {
    /// Name of the mirror, from its copier's file.
    pub name: String,
    /// Id of the cluster from which the topics are copied.
    pub source_cluster_id: String,
    /// Whether all topics are promoted.
    pub promoted: bool,
    /// The recovery point of all topics together; `None` until the mirror has had all that its copier wants.
    pub synced_at_ms: Option<i64>,
    /// Time since then, or since the creation of a topic that was never synced. It grows while no copier runs.
    pub synced_age_ms: u64,
    /// Offsets that the source had and the mirror lacked at the latest report; `None` without a recent one.
    pub lag_offsets: Option<u64>,
    /// Number of partitions that the copier has stopped.
    pub partitions_stopped: i32,
    /// Offsets that the source deleted before they were copied.
    pub skipped_offsets: u64,
    /// Time of a copier's latest report; `None` if the present controller has received none.
    pub reported_at_ms: Option<i64>,
    /// What hindered the copier at that time, for people.
    pub problems: Vec<String>,
    /// What the source had and the copier left out, when a copier last looked; `None` if that is unknown.
    pub left_out: Option<Vec<LeftOut>>,
    /// Set while the source is another history than the one that was copied.
    pub verdict: Option<Verdict>,
    /// The topics, sorted by name. Includes promoted ones.
    pub topics: Vec<MirrorTopic>,
}

/// Something that the source of a [`Mirror`] has, and that is not copied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LeftOut {
    /// The kind of state, such as `schemas` or `topic_settings`.
    pub kind: String,
    /// What is left out, why, and what to do, for people.
    pub text: String,
    /// False if the source has not told whether it has any.
    pub certain: bool,
}

/// A topic of a [`Mirror`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MirrorTopic {
    /// Name of the topic in this cluster.
    pub name: String,
    /// Id of the topic, as a UUID.
    pub topic_id: String,
    /// The topic's source, and whether it is promoted.
    pub origin: MirrorOrigin,
    /// Number of partitions.
    pub partition_count: i32,
    /// The recovery point: the topic has every record that the source had committed at this time, except for skipped
    /// offsets and those before its log start. `None` until the first sync.
    pub synced_at_ms: Option<i64>,
    /// Whether groups' offsets in other topics may be ahead of this topic's records. If it is promoted with those topics
    /// by force, a group may skip an input whose output it lacks.
    pub left_behind: bool,
    /// As [`Mirror::lag_offsets`].
    pub lag_offsets: Option<u64>,
    /// As [`Mirror::partitions_stopped`].
    pub partitions_stopped: i32,
    /// As [`Mirror::skipped_offsets`].
    pub skipped_offsets: u64,
    /// The partitions in order. Empty in the result of [`Mirrors::list`](super::Mirrors::list).
    pub partitions: Vec<MirrorPartition>,
}

/// A partition of a [`MirrorTopic`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MirrorPartition {
    /// Number of the partition, from 0.
    pub partition: i32,
    /// As [`Mirror::lag_offsets`].
    pub lag_offsets: Option<u64>,
    /// Why the partition is not copied any more; `None` while it is copied.
    pub stopped: Option<String>,
    /// As [`Mirror::skipped_offsets`].
    pub skipped_offsets: u64,
    /// Offsets before the mirror's first one that the source still had at the latest report; `None` if unknown. The
    /// copier's `start`, the mirror's retention and a trim of the mirror cause them.
    pub offsets_before_start: Option<u64>,
}

/// Where the records of a mirror topic come from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MirrorOrigin {
    /// Name of the mirror.
    pub mirror: String,
    /// Id of the source's cluster.
    pub source_cluster_id: String,
    /// Name of the topic in that cluster.
    pub source_topic: String,
    /// Id of that topic, as a UUID.
    pub source_topic_id: String,
    /// Time at which the mirror topic was created.
    pub created_at_ms: i64,
    /// Time at which it was promoted; `None` while a copier fills it.
    pub promoted_at_ms: Option<i64>,
    /// For each partition at the promotion, the offset below which it has the source's records; `None` if unknown.
    /// Empty before the promotion, and after one that has not stored them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copied_ends: Vec<Option<i64>>,
}

impl Mirror {
    pub(super) fn from_pb(mirror: pb::Mirror) -> Self {
        let has_synced = mirror.topics.iter().any(|topic| topic.synced_at_ms.max(topic.synced_alone_at_ms) > 0);
        let topics: Vec<MirrorTopic> =
            mirror.topics.into_iter().map(|topic| MirrorTopic::from_pb(topic, has_synced)).collect();
        let copied = topics.iter().find(|topic| topic.origin.promoted_at_ms.is_none());
        let source = copied.or(topics.first()).map(|topic| topic.origin.source_cluster_id.clone());
        let left_out = |it: pb::MirrorOmission| LeftOut { kind: it.kind, text: it.text, certain: it.is_certain };
        Self {
            name: mirror.name,
            source_cluster_id: source.unwrap_or_default(),
            promoted: copied.is_none(),
            synced_at_ms: if_ever(mirror.synced_at_ms),
            synced_age_ms: mirror.synced_age_ms.try_into().unwrap_or(0),
            lag_offsets: mirror.lag_offsets.try_into().ok(),
            partitions_stopped: mirror.partitions_stopped,
            skipped_offsets: mirror.skipped_offsets,
            reported_at_ms: if_ever(mirror.reported_at_ms),
            problems: mirror.problems,
            verdict: mirror.history.and_then(|history| history.verdict).map(Verdict::from_pb),
            left_out: mirror.omissions.map(|list| list.items.into_iter().map(left_out).collect()),
            topics,
        }
    }
}

impl MirrorTopic {
    /// `has_synced` says whether a topic of the mirror has. Its offsets may be older than this topic's creation.
    fn from_pb(topic: pb::MirrorTopic, has_synced: bool) -> Self {
        let is_copied = topic.origin.as_ref().is_some_and(|origin| origin.promoted_at_ms == 0);
        let has_nothing = topic.caught_up_at_ms.max(topic.synced_at_ms).max(topic.synced_alone_at_ms) == 0;
        let left_behind = is_copied && (topic.passed_at_ms > topic.caught_up_at_ms || (has_synced && has_nothing));
        let partitions = topic.partitions.into_iter().map(|partition| MirrorPartition {
            partition: partition.partition,
            lag_offsets: partition.lag_offsets.try_into().ok(),
            stopped: if_not_empty(partition.stopped),
            skipped_offsets: partition.skipped_offsets,
            offsets_before_start: partition.offsets_before_start,
        });
        Self {
            name: topic.name,
            topic_id: uuid(&topic.topic_id),
            origin: MirrorOrigin::from_pb(topic.origin.unwrap_or_default()),
            partition_count: topic.partition_count,
            synced_at_ms: if_ever(topic.synced_at_ms.max(topic.synced_alone_at_ms)),
            left_behind,
            lag_offsets: topic.lag_offsets.try_into().ok(),
            partitions_stopped: topic.partitions_stopped,
            skipped_offsets: topic.skipped_offsets,
            partitions: partitions.collect(),
        }
    }
}

impl MirrorOrigin {
    pub(crate) fn from_pb(origin: pb::MirrorOrigin) -> Self {
        let source = origin.source.unwrap_or_default();
        Self {
            mirror: origin.mirror,
            source_cluster_id: source.cluster_id,
            source_topic: source.topic,
            source_topic_id: uuid(&source.topic_id),
            created_at_ms: origin.created_at_ms,
            promoted_at_ms: if_ever(origin.promoted_at_ms),
            copied_ends: origin.copied_ends.into_iter().map(|end| (end >= 0).then_some(end)).collect(),
        }
    }
}
