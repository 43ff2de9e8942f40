//! Notes when a prefix gets its owner, who is not shown how the prefix was used before.

use std::iter::once;

use flowstone_basics::levels::gates;
use flowstone_protocol::Timestamp;
use flowstone_protocol::internal::OwnedPrefix;
use flowstone_protocol::internal::metadata_record::Record as Kind;

use super::super::table::MetadataTable;

/// Returns the `records` of a change of spaces, with the time since which each prefix has its owner.
pub(super) fn dated(table: &MetadataTable, mut records: Vec<Kind>, now: Timestamp) -> Vec<Kind> {
    if !gates::OWNERS.is_open_at(table.feature_level()) {
        return records;
    }
    for record in &mut records {
        let Kind::SpaceChanged(changed) = record else { continue };
        let Some(space) = &changed.space else { continue };
        let prefixes = once(&space.prefix).chain(&space.more_prefixes).filter(|_| !space.owner.is_empty());
        let owned = |prefix: &String| {
            Some(OwnedPrefix { prefix: prefix.clone(), since_ms: since_ms(table, prefix, &space.owner, now)? })
        };
        changed.owned_since = prefixes.filter_map(owned).collect();
    }
    records
}

/// Returns since when `owner` has all names with `prefix`; `None` if it got them below feature level 7.
fn since_ms(table: &MetadataTable, prefix: &str, owner: &str, now: Timestamp) -> Option<i64> {
    // The space with the empty prefix has not had the names of other spaces, which may have been below `prefix`.
    let kept = table.spaces().of(prefix).filter(|it| it.owner == owner && it.prefix.is_empty() == prefix.is_empty());
    let Some(kept) = kept else { return Some(now.get()) };
    kept.prefixes().find(|own| prefix.starts_with(own)).and_then(|own| kept.owned_since.get(own)).copied()
}
