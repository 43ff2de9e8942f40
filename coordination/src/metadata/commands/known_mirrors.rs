//! Commands by which a source learns of its mirrors, and forgets them.

use std::collections::BTreeMap;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::pb::KnownMirror;
use flowstone_protocol::{Error, Timestamp, TopicId};
use flowstone_storage::feature_level;

use super::super::known_mirrors::{KnownMirrors, show_changed, show_forgotten};
use super::super::table::MetadataTable;
use super::super::upgrade::check_level;

/// Stores one report for each topic. Skips deleted topics, and those that have too many mirrors.
pub(super) fn register(table: &MetadataTable, reports: Vec<KnownMirror>, now: Timestamp) -> Result<Vec<Kind>, Error> {
    check_level(table, feature_level::ERASED_COPIES, "registering a mirror")?;
    let (known, mut records) = (table.known_mirrors(), Vec::new());
    let by_topic = reports.into_iter().filter_map(|it| Some((TopicId::from_slice(&it.topic_id)?, it)));
    for (id, mut report) in BTreeMap::from_iter(by_topic) {
        let Some(topic) = table.topic(id) else { continue };
        report.partitions.retain(|it| topic.partition(it.partition.into()).is_some());
        let Some(news) = known.news_in(id, report) else { continue };
        // The mirror topic was deleted and created again. Another user's word does not count for that.
        let is_replaced = |old: &&KnownMirror| {
            (&old.cluster_id, &old.mirror_topic, &old.reported_by)
                == (&news.cluster_id, &news.mirror_topic, &news.reported_by)
        };
        let (replaced, others): (Vec<_>, Vec<_>) =
            known.of(id).filter(|old| old.mirror_topic_id != news.mirror_topic_id).partition(is_replaced);
        if others.len() < KnownMirrors::PER_TOPIC_MAX {
            records.extend(replaced.into_iter().map(show_forgotten));
            records.push(show_changed(KnownMirror { reported_at_ms: now.get(), ..news }));
        }
    }
    Ok(records)
}

pub(super) fn forget(table: &MetadataTable, mirrors: &[KnownMirror]) -> Result<Vec<Kind>, Error> {
    check_level(table, feature_level::ERASED_COPIES, "forgetting a mirror")?;
    Ok(mirrors.iter().map(show_forgotten).collect())
}
