//! What the metadata stores about a mirror topic: its source, its copier's reports, and its promotion.

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_protocol::internal::{
    CopiedEnd, CopiedTopic, CopyOmission, CopyOmissions, CopyProgress, CopyTrouble, MirrorState,
};
use flowstone_protocol::{Offset, PartitionId, Timestamp, TopicId, pb};

/// Time by which a report must be ahead of the stored one to be stored, if no partition has changed. Reports come every
/// few seconds, and each stored one costs a flush on every broker.
pub const STORED_EVERY: Duration = Duration::from_secs(60);

/// The state of a topic that was created as a mirror topic, or has become one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mirror {
    /// Name of the mirror, which all topics of one copier share.
    pub name: String,
    pub source: MirrorSource,
    pub created_at: Timestamp,
    /// `None` until the topic is promoted.
    pub end: Option<MirrorEnd>,
    /// After the promotion: the offset below which each partition has the source's records. A partition is missing
    /// until its leader has reported that.
    // STORED(0.4.0): Its promotions stored no ends.
    pub copied_ends: BTreeMap<PartitionId, Offset>,
    pub progress: MirrorProgress,
    /// Whether retention waits for the first recovery point. The source's queues arrive only with it, and may hold
    /// records that have expired.
    pub awaits_queues: bool,
}

/// The topic that a mirror topic copies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MirrorSource {
    pub cluster: String,
    pub topic: String,
    pub topic_id: TopicId,
}

/// The promotion of a mirror topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirrorEnd {
    pub at: Timestamp,
    /// Number of partitions at that time. Later ones never had a copier.
    pub partitions: u32,
}

/// What copiers have reported about a topic. `mirror.proto` defines the times.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorProgress {
    pub synced_at: Option<Timestamp>,
    pub caught_up_at: Option<Timestamp>,
    pub synced_alone_at: Option<Timestamp>,
    pub passed_at: Option<Timestamp>,
    /// The metadata leaves out partitions without trouble.
    pub partitions: BTreeMap<PartitionId, Trouble>,
    /// What the whole mirror leaves out. Only one of its topics has the list.
    pub omissions: Option<Vec<CopyOmission>>,
    /// Offsets that the source's partitions are known to have reached. After a promotion, new records begin no lower.
    pub source_ends: BTreeMap<PartitionId, Offset>,
    /// Whether the copier imports the source's schemas; `None` if it has not said so.
    pub imports_schemas: Option<bool>,
}

/// What went wrong while a partition was copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trouble {
    /// Why the partition is not copied any more; empty while it is copied.
    pub stopped: String,
    /// Whether no later report may end the stop.
    pub stopped_for_good: bool,
    /// Offsets that the source deleted before they were copied.
    pub skipped_offsets: u64,
}

impl Mirror {
    /// Returns the state of a topic that becomes a mirror topic at `created_at`.
    pub(super) fn new(name: String, source: MirrorSource, created_at: Timestamp) -> Self {
        let (copied_ends, progress) = Default::default();
        Self { name, source, created_at, end: None, copied_ends, progress, awaits_queues: false }
    }

    pub fn to_pb(&self) -> pb::MirrorOrigin {
        let MirrorSource { cluster, topic, topic_id } = self.source.clone();
        pb::MirrorOrigin {
            mirror: self.name.clone(),
            source: Some(pb::MirrorSource {
                cluster_id: cluster,
                topic,
                topic_id: topic_id.to_bytes().to_vec().into(),
            }),
            created_at_ms: self.created_at.get(),
            promoted_at_ms: self.end.map_or(0, |end| end.at.get()),
            copied_ends: self.show_copied_ends(),
        }
    }

    /// Returns one number for each partition at the promotion, with -1 for an unknown end; or none if no end is known.
    fn show_copied_ends(&self) -> Vec<i64> {
        let Some(end) = self.end.filter(|_| !self.copied_ends.is_empty()) else { return Vec::new() };
        let partitions = (0..end.partitions.cast_signed()).map(PartitionId::new);
        partitions.map(|partition| self.copied_ends.get(&partition).map_or(-1, |offset| offset.get())).collect()
    }

    pub(super) fn show(&self) -> MirrorState {
        MirrorState {
            name: self.name.clone(),
            source: Some(self.source.show()),
            created_at: self.created_at.get(),
            ended_at: self.end.map_or(0, |end| end.at.get()),
            ended_partitions: self.end.map_or(0, |end| end.partitions),
            progress: Some(self.progress.show()),
            awaits_queues: self.awaits_queues,
            copied_ends: self.show_copied_ends(),
        }
    }

    /// Returns `None` if the source is malformed.
    pub(super) fn parse(shown: MirrorState) -> Option<Self> {
        let end = MirrorEnd { at: Timestamp::new(shown.ended_at), partitions: shown.ended_partitions };
        let known_ends = (0..).zip(shown.copied_ends).filter(|(_, offset)| *offset >= 0);
        Some(Self {
            name: shown.name,
            source: MirrorSource::parse(shown.source)?,
            created_at: Timestamp::new(shown.created_at),
            end: (end.partitions > 0).then_some(end),
            copied_ends: known_ends.map(|(number, offset)| (PartitionId::new(number), Offset::new(offset))).collect(),
            progress: MirrorProgress::parse(shown.progress),
            awaits_queues: shown.awaits_queues,
        })
    }
}

impl MirrorSource {
    pub(super) fn show(&self) -> CopiedTopic {
        let topic_id = self.topic_id.to_bytes().to_vec().into();
        CopiedTopic { cluster_id: self.cluster.clone(), name: self.topic.clone(), topic_id }
    }

    pub(super) fn parse(shown: Option<CopiedTopic>) -> Option<Self> {
        let CopiedTopic { cluster_id, name, topic_id } = shown?;
        Some(Self { cluster: cluster_id, topic: name, topic_id: TopicId::from_slice(&topic_id)? })
    }
}

impl MirrorProgress {
    /// Returns the number of stopped partitions.
    pub fn stopped(&self) -> usize {
        self.partitions.values().filter(|trouble| !trouble.stopped.is_empty()).count()
    }

    /// Returns the highest offset that the source's partition is known to have reached.
    pub fn source_end(&self, partition: PartitionId) -> Offset {
        self.source_ends.get(&partition).copied().unwrap_or(Offset::ZERO)
    }

    /// Forgets the times of syncs. They do not hold for a topic that has lost records.
    pub fn forget_times(&mut self) {
        (self.synced_at, self.synced_alone_at, self.caught_up_at) = (None, None, None);
    }

    /// Returns the parts of `report` that change this state.
    pub(super) fn news_in(&self, mut report: Self) -> Self {
        let none = Trouble::default();
        report.partitions.retain(|partition, new| {
            let old = self.partitions.get(partition).unwrap_or(&none);
            new.skipped_offsets = new.skipped_offsets.max(old.skipped_offsets);
            if old.stopped_for_good {
                *new = Trouble { skipped_offsets: new.skipped_offsets, ..old.clone() };
            }
            new != old
        });
        report.synced_at = report.synced_at.filter(|at| Some(*at) > self.synced_at);
        report.caught_up_at = report.caught_up_at.filter(|at| Some(*at) > self.caught_up_at);
        report.synced_alone_at = report.synced_alone_at.filter(|at| Some(*at) > self.synced_alone_at);
        report.passed_at = report.passed_at.filter(|at| Some(*at) > self.passed_at);
        report.omissions.take_if(|new| Some(&*new) == self.omissions.as_ref());
        report.source_ends.retain(|partition, end| *end > self.source_end(*partition));
        report.imports_schemas.take_if(|new| *new == self.imports_schemas.unwrap_or(false));
        report
    }

    /// Returns whether `news`, a result of [`Self::news_in`], must be stored now.
    pub(super) fn is_due(&self, news: &Self) -> bool {
        let is_far = |old, new: Option<Timestamp>| new.is_some_and(|new| old <= Some(new.before(STORED_EVERY)));
        !news.partitions.is_empty()
            || news.passed_at.is_some()
            || news.omissions.is_some()
            || !news.source_ends.is_empty()
            || news.imports_schemas.is_some()
            || (self.passed_at > self.caught_up_at && news.caught_up_at >= self.passed_at)
            || is_far(self.synced_alone_at, news.synced_alone_at)
            || is_far(self.synced_at, news.synced_at)
            || is_far(self.caught_up_at, news.caught_up_at)
    }

    pub(super) fn apply(&mut self, news: Self) {
        self.synced_at = self.synced_at.max(news.synced_at);
        self.caught_up_at = self.caught_up_at.max(news.caught_up_at);
        self.synced_alone_at = self.synced_alone_at.max(news.synced_alone_at);
        self.passed_at = self.passed_at.max(news.passed_at);
        self.omissions = news.omissions.or(self.omissions.take());
        self.source_ends.extend(news.source_ends);
        self.imports_schemas = news.imports_schemas.or(self.imports_schemas);
        self.partitions.extend(news.partitions);
        self.partitions.retain(|_, trouble| *trouble != Trouble::default());
    }

    pub(super) fn show(&self) -> CopyProgress {
        let partitions = self.partitions.iter().map(|(partition, trouble)| CopyTrouble {
            partition: partition.get(),
            stopped: trouble.stopped.clone(),
            skipped_offsets: trouble.skipped_offsets,
            stopped_for_good: trouble.stopped_for_good,
        });
        let source_ends =
            self.source_ends.iter().map(|(partition, end)| CopiedEnd { partition: partition.get(), offset: end.get() });
        CopyProgress {
            source_ends: source_ends.collect(),
            imports_schemas: self.imports_schemas,
            synced_at: self.synced_at.map_or(0, Timestamp::get),
            caught_up_at: self.caught_up_at.map_or(0, Timestamp::get),
            synced_alone_at: self.synced_alone_at.map_or(0, Timestamp::get),
            omissions: self.omissions.clone().map(|items| CopyOmissions { items }),
            passed_at: self.passed_at.map_or(0, Timestamp::get),
            partitions: partitions.collect(),
        }
    }

    pub(super) fn parse(shown: Option<CopyProgress>) -> Self {
        let CopyProgress {
            synced_at,
            caught_up_at,
            synced_alone_at,
            passed_at,
            partitions,
            omissions,
            source_ends,
            imports_schemas,
        } = shown.unwrap_or_default();
        let partitions =
            partitions.into_iter().map(|CopyTrouble { partition, stopped, skipped_offsets, stopped_for_good }| {
                (PartitionId::new(partition), Trouble { stopped, stopped_for_good, skipped_offsets })
            });
        Self {
            synced_at: if_ever(synced_at),
            caught_up_at: if_ever(caught_up_at),
            synced_alone_at: if_ever(synced_alone_at),
            passed_at: if_ever(passed_at),
            omissions: omissions.map(|list| list.items),
            source_ends: source_ends
                .iter()
                .map(|end| (PartitionId::new(end.partition), Offset::new(end.offset)))
                .collect(),
            imports_schemas,
            partitions: partitions.collect(),
        }
    }
}

/// Converts milliseconds since 1970 in which 0 stands for never.
pub fn if_ever(time_ms: i64) -> Option<Timestamp> {
    (time_ms > 0).then(|| Timestamp::new(time_ms))
}
