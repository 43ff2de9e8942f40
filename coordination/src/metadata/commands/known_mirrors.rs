//! Commands by which a source learns of its mirrors, orders them to erase, and forgets them.

use std::collections::BTreeMap;

use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::pb::{ErasureOrder, KnownMirror};
use flowstone_protocol::{Error, ErrorCode, Timestamp, TopicId};

use super::super::known_mirrors::orders::HASH_BYTES;
use super::super::known_mirrors::{KnownMirrors, show_changed, show_forgotten};
use super::super::table::MetadataTable;

/// Stores one report for each mirror topic. Skips those of a topic that has too many mirrors.
pub(super) fn register(table: &MetadataTable, reports: Vec<KnownMirror>, now: Timestamp) -> Vec<Kind> {
    let mut by_mirror_topic = BTreeMap::new();
    for report in reports {
        by_mirror_topic.insert(report.mirror_topic_id.clone(), report);
    }

    let known = table.known_mirrors();
    let mut records = Vec::new();
    for report in by_mirror_topic.into_values() {
        let Some(topic) = TopicId::from_slice(&report.topic_id) else { continue };
        let Some(news) = storable(table, topic, report).and_then(|report| known.news_in(topic, report)) else {
            continue;
        };

        let is_other = |old: &&KnownMirror| old.mirror_topic_id != news.mirror_topic_id && !is_replaced(old, &news);
        if known.of(topic).filter(is_other).count() >= KnownMirrors::PER_TOPIC_MAX {
            continue;
        }

        if known.get(topic, &news.mirror_topic_id).is_none() {
            let replaced = known.all().filter(|(_, old)| is_replaced(old, &news));
            records.extend(replaced.map(|(_, old)| show_forgotten(old)));
        }
        records.push(show_changed(KnownMirror { reported_at_ms: now.get(), ..news }));
    }
    records
}

/// Returns the part of `report` that the cluster can store; `None` if it can store nothing about that topic.
fn storable(table: &MetadataTable, topic: TopicId, mut report: KnownMirror) -> Option<KnownMirror> {
    report.source_cluster_id.clear();
    match table.topic(topic) {
        Some(living) => report.partitions.retain(|progress| living.partition(progress.partition.into()).is_some()),
        None if report.topic.is_empty() => return None,
        None => report.partitions.clear(),
    }
    Some(report)
}

/// Returns whether the newly registered mirror `new` takes the place of `old`.
fn is_replaced(old: &KnownMirror, new: &KnownMirror) -> bool {
    // The mirror topic continues from another topic of this cluster, such as a restored one.
    let has_new_source = old.mirror_topic_id == new.mirror_topic_id;
    // The mirror topic was deleted and created again. Another user's word does not count for that.
    let is_created_again = old.mirror_topic == new.mirror_topic && old.reported_by == new.reported_by;
    old.cluster_id == new.cluster_id && (has_new_source || is_created_again)
}

pub(super) fn order(table: &MetadataTable, order: ErasureOrder, now: Timestamp) -> Result<Vec<Kind>, Error> {
    if order.hashes.is_empty() || !order.hashes.len().is_multiple_of(HASH_BYTES) {
        return Err(Error::new(ErrorCode::InvalidRequest, "an order to erase has no keys; send at least one"));
    }
    Ok(vec![table.known_mirrors().orders().place(order, now)])
}

pub(super) fn forget(mirrors: &[KnownMirror]) -> Vec<Kind> {
    mirrors.iter().map(show_forgotten).collect()
}
