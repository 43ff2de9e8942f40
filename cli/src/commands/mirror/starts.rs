//! What commands say about mirror topics that begin later than their sources.

use crate::output::counted;
use crate::output::stdio::say;
use flowstone_client::mirror::MirrorTopic;
use flowstone_client::{Client, OffsetSpec};
use flowstone_mirror::file::MirrorFile;
use flowstone_mirror::source::{Bound, Group, GroupOffset, Source};
use std::collections::BTreeMap;

/// Describes a topic whose source has `offsets` before the topic's first one, unless there are none.
pub(super) fn late_start(topic: &str, offsets: u64) -> Option<String> {
    (offsets > 0).then(|| {
        format!(
            "{topic} lacks the source's first {}, because of `start`, its retention or a trim; to get them, delete \
             it and copy it again without `start`",
            counted(offsets, "offset")
        )
    })
}

/// Returns the offsets before the topic's first one that the source had at the last report.
pub(super) fn reported_before(topic: &MirrorTopic) -> u64 {
    topic.partitions.iter().filter_map(|partition| partition.offsets_before_start).fold(0, u64::saturating_add)
}

/// Warns of the `topics` that lack their source's first records, and of the source's `groups` that have yet to read those.
/// Returns whether it has found such a group.
pub(super) async fn warn(client: &Client, file: &MirrorFile, topics: &[&MirrorTopic], groups: &[Group]) -> bool {
    let late = match late_partitions(client, file, topics).await {
        Ok(late) => late,
        Err(why) => {
            say(format_args!("warning: it is unknown whether the topics have the first records: {why}"));
            return false;
        }
    };
    for topic in topics {
        let source = &topic.origin.source_topic;
        let partitions = late.range((source.clone(), 0)..=(source.clone(), i32::MAX));
        let offsets = partitions.map(|(_, (theirs, own))| own.abs_diff(*theirs)).fold(0, u64::saturating_add);
        late_start(&topic.name, offsets).into_iter().for_each(|text| say(format_args!("warning: {text}")));
    }
    let mut has_found = false;
    for group in groups {
        for GroupOffset { topic, partition, offset, .. } in &group.offsets {
            if let Some((_, start)) = late.get(&(topic.clone(), partition.get())).filter(|(_, own)| offset.get() < *own)
            {
                say(format_args!(
                    "warning: group {0}{1} is at offset {offset} of {0}{topic}/{partition}, which begins at {start}, so \
                     it cannot continue there; let it read on at the source first",
                    file.prefix,
                    group.name.escape_debug()
                ));
                has_found = true;
            }
        }
    }
    has_found
}

/// Returns the partitions that begin later than at the source, by the source's topic. Each has the source's log start,
/// and then its own.
async fn late_partitions(
    client: &Client,
    file: &MirrorFile,
    topics: &[&MirrorTopic],
) -> Result<BTreeMap<(String, i32), (i64, i64)>, String> {
    let by_source: BTreeMap<&str, &MirrorTopic> =
        topics.iter().map(|topic| (&*topic.origin.source_topic, *topic)).collect();
    let source = Source::new(file.from.clone());
    let cluster = source.cluster(&|name| by_source.contains_key(name)).await.map_err(|error| error.message)?;
    let partitions = cluster.topics.iter().flat_map(|topic| &topic.partitions);
    let partitions: Vec<_> =
        partitions.filter(|partition| partition.index.get() < by_source[&*partition.topic].partition_count).collect();
    let queries: Vec<_> = partitions
        .iter()
        .map(|partition| (by_source[&*partition.topic].name.as_str(), partition.index.get(), OffsetSpec::Start))
        .collect();
    // The mirror comes first, so that a trim that it has just followed is not taken for its own.
    let own = client.admin().list_offsets(&queries).await.map_err(|error| error.to_string())?;
    let mut late = BTreeMap::new();
    for ((partition, theirs), own) in partitions.iter().zip(source.offsets(&partitions, Bound::Start).await).zip(own) {
        let theirs = theirs.map_err(|error| error.message)?.get();
        if theirs < own.log_start {
            late.insert((partition.topic.to_string(), partition.index.get()), (theirs, own.log_start));
        }
    }
    Ok(late)
}
