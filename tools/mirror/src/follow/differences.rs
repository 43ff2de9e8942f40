//! Describes how a mirror topic differs from its source in ways that no copier can undo, and that stop nothing.

use super::topic_settings::{follows_retention, tombstone_time};
use crate::settings::Job;
use crate::source::{Setting, Topic};
use crate::topics::MirrorTopic;

pub(super) fn lasting_differences(
    job: &Job,
    mirror: &MirrorTopic,
    source: &Topic,
    settings: &[Setting],
) -> Vec<String> {
    let name = &mirror.name;
    let mut texts = Vec::new();
    let here = mirror.partitions.len();
    let there = source.partitions.len();
    if here > there {
        texts.push(format!(
            "topic {name} has {here} partitions and its source {there}, so after a promotion keys go to other \
             partitions; delete the topic at the destination to copy it again, or add partitions at the source"
        ));
    }
    let has_skipped = mirror.partitions.iter().any(|partition| partition.copy.skipped() > 0);
    if has_skipped && tombstone_time(settings).is_some() && !follows_retention(job) {
        texts.push(format!(
            "topic {name} may have keys that the source has deleted: it is compacted, has a retention of its own, and \
             has skipped offsets that may have been tombstones; raise the source's retention"
        ));
    }
    texts
}
