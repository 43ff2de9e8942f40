//! Pairs the topics of the source with those of the mirror, by their names and ids.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use flowstone_protocol::lost::LostRanges;
use flowstone_protocol::{Offset, Timestamp, TopicId, pb};

use super::differences::lasting_differences;
use super::topic_settings::{has_other_gaps, is_of_flowstone, mirror_of, restored_ends, tombstone_time};
use crate::context::Context;
use crate::losses;
use crate::partition::PartitionCopy;
use crate::problems::Until;
use crate::requests::{Destination, Listing, Note};
use crate::settings::Start;
use crate::source::{Cluster, Partition, Setting, Topic};
use crate::stop::{SAVE_FIRST, Stop};
use crate::topics::{Compaction, MirrorPartition, MirrorTopic, Restoration, Standing, Topics};

impl Listing {
    /// Returns the topic of this name, and its settings if they could be read.
    pub(crate) fn find(&self, name: &str) -> Option<(&Topic, Option<&[Setting]>)> {
        let at = self.cluster.topics.binary_search_by(|topic| (*topic.name).cmp(name)).ok()?;
        Some((&self.cluster.topics[at], self.settings.get(at).and_then(|settings| settings.as_deref().ok())))
    }
}

pub(crate) fn source_of(cluster: &Cluster, topic: &Topic) -> pb::MirrorSource {
    let topic_id = Bytes::copy_from_slice(&topic.id.to_bytes());
    pb::MirrorSource { cluster_id: cluster.id.to_string(), topic: topic.name.to_string(), topic_id }
}

/// Notes at the first look which partitions begin at the job's start: all, unless the mirror has begun earlier.
pub(super) fn note_first(topics: &mut Topics, listing: &Listing, destination: &Destination) {
    let mut listed = destination.listed.mirrors.iter().flat_map(|mirror| &mirror.topics);
    let has_begun = listed.any(|topic| topic.caught_up_at_ms > 0);
    let first = listing.cluster.topics.iter().filter(|_| !has_begun);
    topics.first.get_or_insert_with(|| first.map(|topic| (topic.name.clone(), topic.partitions.len())).collect());
}

/// Makes `topics` those that the destination has listed, and that belong to the job.
pub(super) fn take_mirror(cx: &mut Context, topics: &mut Topics, destination: &Destination) {
    let mut before = std::mem::take(&mut topics.mirrored);
    topics.by_source.clear();
    for listed in destination.listed.mirrors.iter().flat_map(|mirror| &mirror.topics) {
        let (Some(id), Some(origin)) = (TopicId::from_slice(&listed.topic_id), &listed.origin) else { continue };
        let Some(source) = &origin.source else { continue };
        if !(cx.job.wants_topic)(&source.topic) || listed.name != cx.job.name_at_destination(&source.topic) {
            if origin.promoted_at_ms == 0 {
                let name = &listed.name;
                let mirror = &cx.job.name;
                let text = format!(
                    "topic {name} belongs to mirror {mirror} and holds its recovery point back, but the file does not \
                     name it; correct `topics`, `exclude_topics` or `prefix`, or delete the topic at the destination"
                );
                cx.problem(Until::Look, text);
            }
            continue;
        }
        // A promoted topic may have become a mirror again.
        let known = before.remove(&id).filter(|topic| topic.created_at.get() == origin.created_at_ms);
        let mut topic = known.unwrap_or_else(|| MirrorTopic {
            name: listed.name.as_str().into(),
            source: source.clone(),
            standing: Standing::Waiting,
            restoration: None,
            is_of_flowstone: false,
            is_protected: false,
            is_held: false,
            renamed_to: None,
            created_at: Timestamp::new(origin.created_at_ms),
            compaction: Compaction::default(),
            settings: None,
            synced_at: None,
            is_synced_alone: false,
            round_at: None,
            partitions: Vec::new(),
        });
        topic.source = source.clone();
        topic.is_protected = listed.is_protected;
        let count = topic.partitions.len().max(listed.partition_count as usize);
        let first = topics.first.as_mut().and_then(|first| first.remove(source.topic.as_str()));
        let begin_later = match cx.job.start {
            Start::Earliest => 0,
            Start::End => first.unwrap_or(0),
            Start::Time(_) if listed.caught_up_at_ms > 0 => 0,
            Start::Time(_) => count,
        };
        let new = (topic.partitions.len()..count).map(|index| PartitionCopy::new(cx.requests, index >= begin_later));
        topic.partitions.extend(new.map(|copy| MirrorPartition { copy, ..Default::default() }));
        for partition in &mut topic.partitions {
            partition.copy.was_caught_up(Timestamp::new(listed.caught_up_at_ms));
            if origin.promoted_at_ms == 0 {
                partition.copy.forget_promotion();
            }
        }
        for stored in &listed.partitions {
            if let Some(partition) = topic.partitions.get_mut(stored.partition as usize) {
                partition.copy.losses.mirror = LostRanges::from_pb(&stored.lost).unwrap_or_default();
            }
        }
        for stopped in listed.partitions.iter().filter(|partition| partition.stopped_for_good) {
            if let Some(partition) = topic.partitions.get_mut(stopped.partition as usize) {
                partition.copy.stop(Stop::Earlier(stopped.stopped.clone()));
            }
        }
        if origin.promoted_at_ms != 0 && topic.standing != Standing::Promoted {
            if !cx.is_promoting() {
                cx.note(Note::Progress(format!("topic {} is promoted, and is not copied any more", topic.name)));
            }
            topic.standing = Standing::Promoted;
        }
        topics.by_source.insert(source.topic.clone(), id);
        topics.mirrored.insert(id, topic);
    }
}

/// Decides for each mirror topic whether it continues from the source's topic, and tells its partitions their leaders.
pub(super) fn take_source(cx: &mut Context, topics: &mut Topics, listing: &Listing) {
    for error in listing.settings.iter().filter_map(|settings| settings.as_ref().err()) {
        cx.problem(Until::Look, error.message.clone());
    }
    for topic in topics.mirrored.values_mut() {
        let found = listing.find(&topic.source.topic);
        let standing = standing(cx, topic, &listing.cluster, found);
        if matches!(standing, Standing::Restored { .. }) && standing != topic.standing {
            // Appends from the old source may still be on their way.
            topic.partitions.iter_mut().for_each(|partition| partition.copy.forget_end());
        }
        topic.standing = standing;
        let settings = found.and_then(|(_, settings)| settings);
        topic.restoration = restoration(topic, &listing.cluster, settings);
        topic.is_of_flowstone = settings.map_or(topic.is_of_flowstone, is_of_flowstone);
        topic.renamed_to = renamed_to(topic, &listing.cluster);
        let found = found.filter(|_| matches!(topic.standing, Standing::Copied(_)));
        if let Some((source, Some(settings))) = found {
            topic.compaction.note(cx, tombstone_time(settings), has_other_gaps(settings));
            for text in lasting_differences(&cx.job, topic, source, settings) {
                cx.problem(Until::Look, text);
            }
        }
        for (index, partition) in topic.partitions.iter_mut().enumerate() {
            let source = found.and_then(|(found, _)| found.partitions.get(index));
            match (source, found.and_then(|(_, settings)| losses::in_settings(settings?, index))) {
                (Some(source), Some(lost)) => partition.copy.learn_losses(lost, source.leader_epoch),
                (Some(source), None) if partition.copy.losses.are_unknown_in(source.leader_epoch) => {
                    let text =
                        format!("{}/{index} waits until its recovered source tells what it has lost", topic.name);
                    cx.problem(Until::Look, text);
                    partition.source = Some(Partition { leader: None, ..source.clone() });
                    partition.copy.distrust_source();
                    continue;
                }
                _ => {}
            }
            if partition.source.as_ref() != source {
                partition.source = source.cloned();
                partition.copy.distrust_source();
            }
            cx.is_outdated |= source.is_some_and(|source| source.leader.is_none());
        }
    }
}

/// Returns what another cluster, whose topic has these `settings`, has restored of the source of `mirror`.
fn restoration(mirror: &MirrorTopic, cluster: &Cluster, settings: Option<&[Setting]>) -> Option<Restoration> {
    let ends = restored_ends(settings?, &mirror.source).filter(|_| *cluster.id != mirror.source.cluster_id)?;
    Some(Restoration { cluster: cluster.id.clone(), ends })
}

/// Returns the name under which the source's topic of a stopped `mirror` was undeleted.
fn renamed_to(mirror: &MirrorTopic, cluster: &Cluster) -> Option<Arc<str>> {
    let is_stopped = matches!(mirror.standing, Standing::Missing { .. } | Standing::Foreign(_));
    if !is_stopped || *cluster.id != mirror.source.cluster_id {
        return None;
    }
    let id = TopicId::from_slice(&mirror.source.topic_id)?;
    let renamed = cluster.topics.iter().find(|topic| topic.id == id && *topic.name != mirror.source.topic)?;
    Some(Arc::clone(&renamed.name))
}

fn standing(
    cx: &Context,
    mirror: &MirrorTopic,
    cluster: &Cluster,
    found: Option<(&Topic, Option<&[Setting]>)>,
) -> Standing {
    let is_same_cluster = *cluster.id == mirror.source.cluster_id;
    let other_cluster = || {
        Standing::Foreign(format!(
            "it is a mirror of cluster {}, but cluster {} answers at the source's address; correct the address, or \
             give this source a `name` and a `prefix` of its own",
            mirror.source.cluster_id, cluster.id
        ))
    };
    match (&mirror.standing, found) {
        (Standing::Promoted, _) => Standing::Promoted,
        (_, None) if !is_same_cluster => other_cluster(),
        (&Standing::Missing { since, .. }, None) => {
            Standing::Missing { since, gone: cx.now >= since + cx.settings.follow_interval / 2 }
        }
        (_, None) => Standing::Missing { since: cx.now, gone: false },
        (before, Some((topic, settings))) if source_of(cluster, topic) == mirror.source => {
            // The settings say whether tombstones can be missed.
            let is_known = settings.is_some() || *before == Standing::Copied(topic.id);
            if is_known { Standing::Copied(topic.id) } else { Standing::Waiting }
        }
        (Standing::Foreign(why), Some((_, None))) => Standing::Foreign(why.clone()),
        (_, Some((_, None))) => Standing::Waiting,
        (_, Some((topic, Some(settings)))) => match restored_ends(settings, &mirror.source) {
            Some(ends) => ahead_of(mirror, &ends).unwrap_or(Standing::Restored { to: source_of(cluster, topic), ends }),
            None if !is_same_cluster => other_cluster(),
            None => Standing::Foreign(
                "its source was deleted and created again; save the old records with `flowstone consume` if you need \
                 them, and delete the topic at the destination to copy the new one"
                    .to_owned(),
            ),
        },
    }
}

/// Returns the standing of a mirror that is known to have records behind the `ends` of its restored source.
pub(super) fn ahead_of(mirror: &MirrorTopic, ends: &[Offset]) -> Option<Standing> {
    mirror.partitions.iter().enumerate().find_map(|(index, partition)| {
        let end = partition.copy.committed()?;
        let restored = ends.get(index).copied().unwrap_or_default();
        (end > restored).then(|| {
            Standing::Foreign(format!(
                "the source was restored up to offset {restored} of partition {index}, and the mirror has records up \
                 to offset {end}; {SAVE_FIRST}"
            ))
        })
    })
}

/// Returns the source's topics that have no mirror and are copies of the destination's topics. Copying them would
/// never end.
pub(super) fn own_output(cx: &Context, topics: &Topics, listing: &Listing, destination: &str) -> BTreeSet<Arc<str>> {
    let is_own = |name: &str| match *listing.cluster.id == *destination {
        true => name.starts_with(&cx.job.prefix),
        false => listing.find(name).and_then(|(_, settings)| mirror_of(settings?)) == Some(destination),
    };
    let names = listing.cluster.topics.iter().map(|topic| &topic.name);
    names.filter(|name| topics.of_source(name).is_none() && is_own(name)).cloned().collect()
}
