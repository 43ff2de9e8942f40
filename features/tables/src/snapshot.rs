//! Turns a change into the steps of its commit: the schema, the snapshot, the expiry and the properties.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::change::{Change, Expiry};
use crate::injected_bugs::{Bug, is_injected};
use crate::metadata::{MAIN, Metadata, Reference, Snapshot, highest_id};
use crate::names::{self, OTHER_FOLDERS};
use crate::update::{ADDED_SCHEMA, Update};
use crate::version::{GENERATION, IN_LIST, ORIGINS, PROGRESS, SUMMARY_BYTES_MAX, SWEEP_LIMIT, Version};

/// Number of snapshots that [`Expiry::After`] keeps at least, including the new one.
const SNAPSHOTS_MIN: usize = if cfg!(test) { 3 } else { 10 };

/// Returns the table's schema after the change, with its id.
pub(crate) fn schema_after(change: &Change, base: &Version) -> Value {
    let current = base.metadata.schema();
    let Some(new) = change.schema.as_ref().filter(|new| new.after.fields != current["fields"]) else {
        return current.clone();
    };
    let highest = base.metadata.schemas.iter().filter_map(|schema| schema["schema-id"].as_i64()).max();
    json!({ "type": "struct", "schema-id": highest.unwrap_or(0) + 1, "fields": new.after.fields })
}

/// Returns the entry for the header of the new manifest list, if the progress is too large for the summary.
pub(crate) fn list_property(change: &Change, base: &Version, now_ms: i64) -> Option<(&'static str, String)> {
    let json = change.progress_after(base, now_ms).to_json();
    (json.len() > SUMMARY_BYTES_MAX).then_some((PROGRESS, json))
}

/// Returns the steps of the commit. There is always a new snapshot, because a catalog server can assert the current
/// snapshot, but no property. Without one, a commit that was checked against a lower sweep limit could still succeed.
pub(crate) fn updates(change: &Change, base: &Version, manifest_list: String, now_ms: i64) -> Vec<Update> {
    let table = &base.metadata;
    let snapshot_id = change.snapshot_id;
    let mut updates = Vec::new();

    let schema = schema_after(change, base);
    let schema_id = schema["schema-id"].as_i64().map(|id| id as i32);
    if schema_id != Some(table.current_schema_id) {
        updates.push(Update::AddSchema { last_column_id: highest_id(&schema).max(table.last_column_id), schema });
        updates.push(Update::SetCurrentSchema { schema_id: ADDED_SCHEMA });
    }

    let progress = change.progress_after(base, now_ms);
    let mut summary = change.summary(base);
    let json = progress.to_json();
    let in_summary = if json.len() > SUMMARY_BYTES_MAX { IN_LIST } else { &json };
    summary.insert(PROGRESS.to_owned(), in_summary.to_owned());
    let new_paths = change.added.iter().map(|file| file.path.as_str()).chain([manifest_list.as_str()]);
    let other_folders = names::other_folders(table, &Vec::from_iter(new_paths));
    let snapshot = Snapshot {
        snapshot_id,
        parent_snapshot_id: table.current().map(|parent| parent.snapshot_id),
        sequence_number: progress.sequence,
        // Readers refuse a table whose times go back, as they would with a writer whose clock is behind.
        timestamp_ms: now_ms.max(table.last_updated_ms.saturating_add(1)),
        manifest_list,
        summary,
        schema_id,
    };
    updates.push(Update::AddSnapshot { snapshot });
    let retention = table.refs.get(MAIN).map(|main| main.retention.clone()).unwrap_or_default();
    let reference = Reference { snapshot_id, kind: "branch".to_owned(), retention };
    updates.push(Update::SetSnapshotRef { ref_name: MAIN.to_owned(), reference });

    let expired = expired(table, change.expiry, now_ms);
    // Older servers take only one id in each step.
    updates.extend(expired.iter().map(|old| Update::RemoveSnapshots { snapshot_ids: vec![old.snapshot_id] }));
    let limit = match change.expiry {
        Expiry::All => progress.sequence,
        _ => expired.iter().map(|snapshot| snapshot.sequence_number).fold(base.sweep_limit, i64::max),
    };
    let mut properties = BTreeMap::from([
        (SWEEP_LIMIT.to_owned(), limit.to_string()),
        (GENERATION.to_owned(), change.generation_after(base).to_string()),
    ]);
    properties.extend(change.schema.as_ref().and_then(|new| Some((ORIGINS.to_owned(), new.after.origins.clone()?))));
    if !is_injected(Bug::PositionsOnlyInSummary) {
        properties.insert(PROGRESS.to_owned(), json);
    }
    if !other_folders.is_empty() {
        properties.insert(OTHER_FOLDERS.to_owned(), json!(other_folders).to_string());
    }
    updates.push(Update::SetProperties { updates: properties });
    updates
}

/// Returns the snapshots that a tag or a branch keeps.
pub(crate) fn held_by<'a>(table: &'a Metadata, reference: &Reference) -> Vec<&'a Snapshot> {
    let mut held = table.ancestors(Some(reference.snapshot_id));
    held.truncate(if reference.kind == "tag" { 1 } else { usize::MAX });
    held
}

fn expired(table: &Metadata, expiry: Expiry, now_ms: i64) -> Vec<&Snapshot> {
    let others = table.refs.iter().filter(|(name, _)| *name != MAIN);
    let mut kept: Vec<&Snapshot> = others.flat_map(|(_, reference)| held_by(table, reference)).collect();
    let of_main = |name| table.refs.get(MAIN).and_then(|main| main.retention.get(name)?.as_i64());
    let of_table = |name| table.properties.get(&format!("history.expire.{name}"))?.parse().ok();
    let setting = |name: &'static str| of_main(name).or_else(|| of_table(name)).unwrap_or(0).max(0);
    match expiry {
        _ if !table.may_delete_files() => return Vec::new(),
        Expiry::Nothing => return Vec::new(),
        Expiry::All => {}
        Expiry::Beyond(count) => {
            let count = count.max(setting("min-snapshots-to-keep") as usize) as i64;
            // The new snapshot is one of them.
            kept.extend(
                table.snapshots.iter().filter(|it| it.sequence_number > table.last_sequence_number + 1 - count),
            );
            kept.extend(table.current());
        }
        Expiry::After(age) => {
            let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX).max(setting("max-snapshot-age-ms"));
            let count = SNAPSHOTS_MIN.max(setting("min-snapshots-to-keep") as usize);
            let is_young = |snapshot: &&Snapshot| snapshot.timestamp_ms > now_ms.saturating_sub(age_ms);
            // The newest old snapshot was current within that time, so a query may still be reading it.
            let ancestors = table.ancestors(table.current_snapshot_id);
            let in_use = ancestors.iter().copied().take_while(is_young).count() + 1;
            kept.extend(ancestors.into_iter().take(in_use.max(count - 1)));
            kept.extend(table.snapshots.iter().filter(is_young));
        }
    }
    let kept: BTreeSet<i64> = kept.iter().map(|snapshot| snapshot.snapshot_id).collect();
    table.snapshots.iter().filter(|snapshot| !kept.contains(&snapshot.snapshot_id)).collect()
}
