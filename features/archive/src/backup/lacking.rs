//! Names the topics whose records a restore of a backup would lack. Pure.

use std::collections::BTreeSet;

use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{TopicId, TopicPartition, pb};

use super::save::needs_records;

/// Maximum number of names. Each manifest repeats those of all kept backups.
const NAMES_MAX: usize = 10;

/// Returns the topics of a backup with the metadata `table` that are not archived, or have one of the `missing`
/// partitions.
pub(super) fn topics(table: &MetadataTable, missing: &[TopicPartition]) -> pb::LackingTopics {
    let missed: BTreeSet<TopicId> = missing.iter().map(|tp| tp.topic).collect();
    let lacking = table.topics().filter(|topic| !needs_records(table, topic) || missed.contains(&topic.id));
    let names: BTreeSet<&str> = lacking.filter(|topic| !topic.internal).map(|topic| topic.name.as_str()).collect();
    pb::LackingTopics {
        count: u32::try_from(names.len()).unwrap_or(u32::MAX),
        names: names.into_iter().take(NAMES_MAX).map(str::to_owned).collect(),
    }
}
