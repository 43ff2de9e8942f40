//! Puts together what each side has that the other lacks, once their histories have parted.

use flowstone_protocol::{Offset, pb};

use crate::context::Context;
use crate::differences::{ComparedTopic, Differences, Question};
use crate::follow::topic_settings::for_mirror;
use crate::requests::Listing;
use crate::stop::Stop;
use crate::topics::{MirrorTopic, Standing, Topics};

/// Most lines of a list, apart from the one that counts the others.
const LINES_MAX: usize = 20;
/// Number of topics that the destination keeps in a verdict.
const TOPICS_AHEAD_MAX: usize = 1_000;

impl Question {
    pub(super) fn new(cx: &Context, topics: &Topics, listing: &Listing, followed: Option<&pb::LineagePoint>) -> Self {
        let common = topics.live().map(|(_, topic)| topic).filter(|topic| is_common(topic));
        let compared = common.map(|topic| {
            let settings = listing.find(&topic.source.topic).and_then(|(_, settings)| settings);
            ComparedTopic {
                source: topic.source.topic.clone(),
                name: topic.name.to_string(),
                settings: settings.map(|settings| for_mirror(cx, settings)).unwrap_or_default(),
            }
        });
        Self {
            cluster: listing.cluster.clone(),
            copied_from: topics.live().next().map(|(_, topic)| topic.source.cluster_id.clone()).unwrap_or_default(),
            topics: compared.collect(),
            is_metadata_older: is_metadata_older(listing, followed),
        }
    }
}

/// Returns whether the source's topic is the one that was copied, or was restored from it.
fn is_common(topic: &MirrorTopic) -> bool {
    matches!(topic.standing, Standing::Copied(_)) || topic.restoration.is_some()
}

fn is_metadata_older(listing: &Listing, followed: Option<&pb::LineagePoint>) -> bool {
    match (&listing.lineage, followed) {
        // A chain begins empty at an upgrade, whatever has changed before.
        (Ok(Some(lineage)), Some(point)) if point.changes > 0 || point.cluster_id == *listing.cluster.id => {
            lineage.changes.had_end(point.changes, point.changes_digest) != Some(true)
        }
        _ => true,
    }
}

impl Differences {
    /// Adds the topics and their records. Returns the lists of a verdict, unless the standby loses nothing by following
    /// the source.
    pub(super) fn verdict(
        self,
        topics: &Topics,
        listing: &Listing,
        followed: Option<&pb::LineagePoint>,
    ) -> Option<pb::MirrorVerdict> {
        let mut records = Self { ends: self.ends, ..Self::default() };
        let is_older = is_metadata_older(listing, followed);
        let mut topics_ahead = Vec::new();
        for (_, topic) in topics.live() {
            if !is_common(topic) {
                records.add_lone_topic(topic, listing, is_older);
                continue;
            }
            let has_more_partitions = is_older && records.add_partitions(topic, listing);
            let has_more_records = records.add_records(topic);
            if (has_more_partitions || has_more_records) && topics_ahead.len() < TOPICS_AHEAD_MAX {
                topics_ahead.push(topic.name.to_string());
            }
        }
        let new = listing.cluster.topics.iter().filter(|topic| topics.lacks_mirror(&topic.name));
        records.only_source.extend(new.map(|topic| format!("topic {}", topic.name)));

        let only_standby = [self.only_standby, records.only_standby];
        let unknown = [self.unknown, records.unknown];
        if self.returning.is_empty() && only_standby.iter().chain(&unknown).all(Vec::is_empty) {
            return None;
        }
        Some(pb::MirrorVerdict {
            only_standby: shortened(&only_standby),
            only_source: shortened(&[self.returning, records.only_source, self.only_source]),
            unknown: shortened(&unknown),
            topics_ahead,
            ..Default::default()
        })
    }

    /// Adds a mirror topic that the source lacks, unless the source is known to have deleted it.
    fn add_lone_topic(&mut self, topic: &MirrorTopic, listing: &Listing, is_metadata_older: bool) {
        let name = &topic.name;
        let is_restored = topic.source.cluster_id != *listing.cluster.id;
        match listing.find(&topic.source.topic) {
            Some((_, None)) => self.unknown.push(format!("topic {name}: its settings cannot be read at the source")),
            Some(_) if is_metadata_older || is_restored => {
                self.only_standby
                    .push(format!("the records of topic {name}, of which the source has another or an empty one"));
            }
            None if is_metadata_older => self.only_standby.push(format!("topic {name}")),
            _ => {}
        }
    }

    /// Adds the partitions that only the standby has of a topic, and returns whether there are any. No check can find
    /// their records lost, since the source has nothing to compare them with.
    fn add_partitions(&mut self, topic: &MirrorTopic, listing: &Listing) -> bool {
        let Some((source, _)) = listing.find(&topic.source.topic) else { return false };
        let here = topic.partitions.len();
        let there = source.partitions.len();
        if here > there {
            let name = &topic.name;
            self.only_standby.push(format!("the partitions {there} to {} of {name}, with their records", here - 1));
        }
        here > there
    }

    /// Adds the records that only one side has of a topic. Returns whether the standby has such records.
    fn add_records(&mut self, topic: &MirrorTopic) -> bool {
        let mut is_ahead = false;
        for (index, partition) in topic.partitions.iter().enumerate() {
            let place = format!("{}/{index}", topic.name);
            let end = partition.copy.committed();
            let stop = partition.copy.stopped().filter(|stop| stop.has_only_copy());
            // The offset up to which both have the same records.
            let common = match (stop, &topic.restoration) {
                (Some(Stop::LostRecords { from, .. }), _) => *from,
                (Some(_), _) => None,
                (None, Some(restoration)) => end.map(|end| end.min(restoration.end_of(index))),
                (None, None) => end,
            };

            match (common, end, stop) {
                (Some(common), Some(end), _) if common < end => {
                    self.only_standby.push(records_of(&place, common, end));
                    is_ahead = true;
                }
                (_, _, Some(stop)) => {
                    let why = stop.to_string();
                    let (finding, _advice) = why.split_once("; ").unwrap_or((&why, ""));
                    self.only_standby.push(format!("the last records of {place}, since {finding}"));
                    is_ahead = true;
                }
                _ if topic.is_unchecked(partition) => self.unknown.push(format!("the records of {place}")),
                _ => {}
            }
            let source_end = self.ends.get(&(topic.source.topic.clone(), index)).copied();
            match common.zip(source_end) {
                Some((common, end)) if common < end => self.only_source.push(records_of(&place, common, end)),
                None if stop.is_some() => self.only_source.push(format!("any records of {place} since it went back")),
                _ => {}
            }
        }
        is_ahead
    }
}

fn records_of(place: &str, from: Offset, end: Offset) -> String {
    format!("records of {place} at the offsets {from} to {}", end.get() - 1)
}

/// Joins lists, and cuts each so that a long one hides no other.
fn shortened(lists: &[Vec<String>]) -> Vec<String> {
    let share = LINES_MAX / lists.iter().filter(|list| !list.is_empty()).count().max(1);
    let mut lines: Vec<String> = lists.iter().flat_map(|list| list.iter().take(share)).cloned().collect();
    let more = lists.iter().map(Vec::len).sum::<usize>() - lines.len();
    if more > 0 {
        lines.push(format!("{more} more"));
    }
    lines
}

/// Returns a verdict as lines for the operator: its cause, the two ways to end it, and what each side has.
pub fn explain_verdict(verdict: &pb::MirrorVerdict) -> Vec<String> {
    let deleted = match &verdict.topics_ahead[..] {
        [] => String::new(),
        [topic] => format!(" deletes topic {topic} at the standby, to copy it again, and"),
        topics => format!(" deletes {} topics at the standby, to copy them again, and", topics.len()),
    };
    let mut lines = vec![
        format!(
            "the source has another history than the one that was copied, since {}; the copier changes nothing at the \
             standby, except for erasures, until you choose a side",
            verdict.cause
        ),
        "to keep the standby: `flowstone mirror choose FILE --keep standby` freezes the source's topics, and then \
         promotes the standby"
            .to_owned(),
        format!(
            "to keep the source: `flowstone mirror choose FILE --keep source`{deleted} lets the standby follow, which \
             gives up what only it has"
        ),
    ];
    let lists = [
        ("only the standby has", &verdict.only_standby),
        ("only the source has", &verdict.only_source),
        ("not compared", &verdict.unknown),
    ];
    for (heading, list) in lists {
        lines.extend(list.iter().map(|text| format!("{heading}: {text}")));
    }
    lines
}
