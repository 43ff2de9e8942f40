//! The mirror topics that a copier knows, with the state of each partition.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use flowstone_protocol::{Offset, PartitionId, Timestamp, TopicId, TopicPartition, pb};

use crate::context::Context;
use crate::losses::was_recovered;
use crate::partition::PartitionCopy;
use crate::requests::LinkId;
use crate::source::Partition;
use crate::stop::{HELD, Stop};

/// How a mirror topic relates to the source's topic of its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It copies the topic with this id.
    Copied(TopicId),
    /// It waits for the source's settings, or for the destination to store a new source.
    Waiting,
    /// The source is a restored topic, which has the old one's records up to these offsets. The mirror continues if it
    /// is not ahead of them.
    Restored {
        to: pb::MirrorSource,
        ends: Vec<Offset>,
    },
    /// The source's listings have lacked the topic since this moment. One broker's metadata may be out of date, so
    /// the topic is not `gone` at once.
    Missing {
        since: Duration,
        gone: bool,
    },
    /// It cannot continue from the source's topic, for this reason.
    Foreign(String),
    Promoted,
}

#[derive(Debug)]
pub(crate) struct MirrorTopic {
    /// Name at the destination.
    pub(crate) name: Arc<str>,
    /// The source that the destination has stored.
    pub(crate) source: pb::MirrorSource,
    pub(crate) standing: Standing,
    /// Set while the source is another cluster, which was restored with this topic.
    pub(crate) restoration: Option<Restoration>,
    /// Whether the source's topic was last seen in a Flowstone cluster.
    pub(crate) is_of_flowstone: bool,
    /// Whether the mirror topic is protected. Only its own retention then deletes its records.
    pub(crate) is_protected: bool,
    /// Whether a verdict holds the whole mirror.
    pub(crate) is_held: bool,
    /// The name that the source's topic has now, if it was undeleted under another one.
    pub(crate) renamed_to: Option<Arc<str>>,
    pub(crate) created_at: Timestamp,
    pub(crate) compaction: Compaction,
    /// The settings that the destination was last asked to have, unless that has failed.
    pub(crate) settings: Option<Vec<(String, Option<String>)>>,
    /// The recovery point, until the destination has it.
    pub(crate) synced_at: Option<Timestamp>,
    /// Whether a wanted topic had no mirror at that time. The point then does not count for the whole mirror.
    pub(crate) is_synced_alone: bool,
    /// Beginning of the last round that has succeeded for this topic.
    pub(crate) round_at: Option<Duration>,
    pub(crate) partitions: Vec<MirrorPartition>,
}

/// How much a restored cluster has of a topic that was copied.
#[derive(Debug)]
pub(crate) struct Restoration {
    pub(crate) cluster: Arc<str>,
    pub(crate) ends: Vec<Offset>,
}

impl Restoration {
    /// Returns the offset up to which a partition was restored.
    pub(crate) fn end_of(&self, partition: usize) -> Offset {
        self.ends.get(partition).copied().unwrap_or_default()
    }
}

#[derive(Debug, Default)]
pub(crate) struct MirrorPartition {
    pub(crate) copy: PartitionCopy,
    /// The partition to read. `None` unless the topic is [`Standing::Copied`].
    pub(crate) source: Option<Partition>,
    pub(crate) link: Option<LinkId>,
    /// The log start that the mirror is known to have.
    pub(crate) trimmed_to: Offset,
    /// Whether the operator has been told that the partition has stopped.
    pub(crate) is_stop_noted: bool,
    /// The moment since which the destination has had no leader for the partition.
    pub(crate) leaderless_since: Option<Duration>,
}

/// What the source's settings say about its compaction, and for which time they are known.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Compaction {
    /// The source's `delete.retention.ms`, if the source is compacted.
    tombstone_time: Option<Duration>,
    /// Whether the source has offsets without records even without compaction.
    has_other_gaps: bool,
    /// The first and the last of an unbroken series of looks that have found this `tombstone_time`.
    watched: Option<(Duration, Duration)>,
}

impl Compaction {
    /// Takes the settings that a look has found.
    pub(crate) fn note(&mut self, cx: &Context, tombstone_time: Option<Duration>, has_other_gaps: bool) {
        let since = self.watched_since(cx).filter(|_| tombstone_time == self.tombstone_time);
        *self = Self { tombstone_time, has_other_gaps, watched: Some((since.unwrap_or(cx.now), cx.now)) };
    }

    /// Returns whether the present settings let the source remove a tombstone that it got at the time `since`.
    pub(crate) fn has_had_time(&self, cx: &Context, since: Timestamp) -> bool {
        self.tombstone_time.is_some_and(|kept_for| cx.clock.at_most(cx.now) >= since.after(kept_for))
    }

    /// Returns whether other settings may have let it do so.
    pub(crate) fn is_unknown(&self, cx: &Context, since: Timestamp) -> bool {
        let is_unwatched = self.watched_since(cx).is_none_or(|watched| since < cx.clock.at_least(watched));
        is_unwatched && (self.tombstone_time.is_some() || !self.has_other_gaps)
    }

    fn watched_since(&self, cx: &Context) -> Option<Duration> {
        let is_unbroken = |(_, last): &(Duration, Duration)| cx.now <= *last + cx.settings.follow_interval * 3 / 2;
        self.watched.filter(is_unbroken).map(|(first, _)| first)
    }
}

impl MirrorTopic {
    /// Returns why the whole topic is stopped, if it is.
    pub(crate) fn stopped(&self) -> Option<String> {
        if let Some(name) = &self.renamed_to
            && matches!(self.standing, Standing::Foreign(_) | Standing::Missing { gone: true, .. })
        {
            return Some(format!(
                "topic {} was deleted at the source, and has come back as {name}, which gets a mirror of its own; \
                 promote this mirror topic with `--force`, or delete it",
                self.source.topic
            ));
        }
        match &self.standing {
            Standing::Foreign(why) => Some(why.clone()),
            // The source may never have had the topic in its present history.
            Standing::Missing { .. } if self.is_held => Some(HELD.to_owned()),
            Standing::Missing { gone: true, .. } => Some(format!(
                "topic {} was deleted at the source, or the copier's user may no longer describe it; promote the \
                 mirror topic with `--force`, or delete it. Copying goes on if `topic undelete` brings the source back \
                 under its name",
                self.source.topic
            )),
            _ => None,
        }
    }

    /// Returns why one of the topic's partitions is stopped, if it is.
    pub(crate) fn stop_of(&self, partition: &MirrorPartition) -> Option<String> {
        let own = self.stopped().or_else(|| partition.copy.stopped().map(ToString::to_string));
        own.or_else(|| self.is_held.then(|| HELD.to_owned()))
    }

    /// Returns whether the source has lost records of the topic without a recovery. Flowstone does that only by returning
    /// from an older disk, whereas Kafka also does it in an unclean election.
    pub(crate) fn shows_older_disk(&self) -> bool {
        let is_unexplained = |partition: &MirrorPartition| {
            partition.copy.stopped().is_some_and(Stop::has_only_copy)
                && partition.source.as_ref().is_some_and(|source| !was_recovered(source.leader_epoch))
        };
        self.is_of_flowstone && self.partitions.iter().any(is_unexplained)
    }

    /// Returns whether it is open if the partition has records that a restore or an older disk has lost.
    pub(crate) fn is_unchecked(&self, partition: &MirrorPartition) -> bool {
        let copy = &partition.copy;
        match self.standing {
            Standing::Restored { .. } => copy.committed().is_none() && copy.stopped().is_none(),
            _ => self.is_of_flowstone && partition.source.is_some() && copy.is_unchecked(),
        }
    }

    /// Returns the partitions for which [`Self::is_unchecked`] holds.
    pub(crate) fn unchecked(&self) -> impl Iterator<Item = &PartitionCopy> {
        self.partitions.iter().filter(|partition| self.is_unchecked(partition)).map(|partition| &partition.copy)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Topics {
    /// By the topics' ids at the destination.
    pub(crate) mirrored: BTreeMap<TopicId, MirrorTopic>,
    /// Those ids, by the topics' names at the source.
    pub(crate) by_source: BTreeMap<String, TopicId>,
    /// Wanted topics of the source that are copies of the destination's own topics.
    pub(crate) left_out: BTreeSet<Arc<str>>,
    /// The source's topics at the beginning of a new mirror, with their numbers of partitions, until they have mirrors.
    /// Empty if the mirror had begun before this copier, and `None` before the first look.
    pub(crate) first: Option<BTreeMap<Arc<str>, usize>>,
}

impl Topics {
    pub(crate) fn of_source(&self, name: &str) -> Option<(TopicId, &MirrorTopic)> {
        let id = *self.by_source.get(name)?;
        Some((id, self.mirrored.get(&id)?))
    }

    /// Returns whether the source's topic `name` has no mirror yet, although it should get one.
    pub(crate) fn lacks_mirror(&self, name: &str) -> bool {
        self.of_source(name).is_none() && !self.left_out.contains(name)
    }

    pub(crate) fn partition(&mut self, tp: TopicPartition) -> Option<&mut MirrorPartition> {
        self.mirrored.get_mut(&tp.topic)?.partitions.get_mut(tp.partition.get() as usize)
    }

    /// Returns the topics that are not promoted.
    pub(crate) fn live(&self) -> impl Iterator<Item = (TopicId, &MirrorTopic)> {
        self.mirrored.iter().map(|(id, topic)| (*id, topic)).filter(|(_, topic)| topic.standing != Standing::Promoted)
    }
}

/// Returns the key of the partition at this place of a topic's list.
pub(crate) fn key(topic: TopicId, index: usize) -> TopicPartition {
    TopicPartition::new(topic, PartitionId::new(index as i32))
}
