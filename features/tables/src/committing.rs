//! One attempt to commit a change.

use std::collections::{BTreeMap, BTreeSet};

use flowstone_basics::random::Random;
use serde_json::{Value, json};

use crate::change::{Change, Edit, Expiry, Refusal};
use crate::error::{ErrorKind, Result};
use crate::injected_bugs::{Bug, is_injected};
use crate::manifest::{self, Entry, Manifest, Status};
use crate::metadata::Metadata;
use crate::names::{self, Kind};
use crate::partition::Layout;
use crate::table::Table;
use crate::version::Version;
use crate::{snapshot, update, upkeep};

/// The result of an attempt to commit.
#[derive(Debug)]
pub enum Attempt {
    /// This version has the change. Other commits may have followed it.
    Committed(Box<Version>),
    /// The change does not fit the table. Its files are left to the sweep, since an earlier attempt may have added them.
    Refused(Refusal),
    /// Another commit came first. The same change can be attempted again.
    Overtaken,
}

/// The manifest list that an earlier attempt of one change has stored. While the table stays as it was, the list is
/// proposed again, so a catalog that keeps failing causes no further files.
#[derive(Debug, Default)]
pub struct Draft {
    /// The state of the table for which the list was written.
    basis: Value,
    list: String,
}

/// The manifests that the next snapshot keeps, and the entries for its new ones.
struct Arrangement {
    kept: Vec<Manifest>,
    entries: Vec<Entry>,
}

impl Table {
    /// Loads the table, checks `change` against it, and tries once to commit. After an error the outcome is unknown,
    /// and another attempt is safe.
    pub async fn attempt(&self, change: &Change, now_ms: i64, random: u64) -> Result<Attempt> {
        self.attempt_with(&mut Draft::default(), change, now_ms, random).await
    }

    /// As [`Self::attempt`], with one `draft` for all attempts of `change`.
    pub async fn attempt_with(&self, draft: &mut Draft, change: &Change, now_ms: i64, random: u64) -> Result<Attempt> {
        let base = self.load().await?;
        let table = &base.metadata;
        if table.snapshot(change.snapshot_id).is_some() {
            return Ok(Attempt::Committed(Box::new(base)));
        }
        if let Err(refusal) = change.check(&base) {
            return Ok(Attempt::Refused(refusal));
        }

        if draft.basis != basis(table) {
            let arrangement = match self.rearrange(table, change).await? {
                Ok(arrangement) => arrangement,
                Err(refusal) => return Ok(Attempt::Refused(refusal)),
            };
            let list = self.store_list(&base, change, arrangement, now_ms, random).await?;
            *draft = Draft { basis: basis(table), list };
        }

        let updates = snapshot::updates(change, &base, draft.list.clone(), now_ms);
        let refusal = match self.catalog.propose(table, &updates).await {
            Ok(()) => None,
            Err(error) if error.kind() == ErrorKind::Refused => Some(error),
            Err(error) => return Err(error),
        };

        // The answer proves nothing. A repeated request conflicts with its own first copy. And in a folder, a writer
        // that was paused for long can create a version again that has been deleted for its age.
        let after = self.load().await?;
        if after.metadata.snapshot(change.snapshot_id).is_some() {
            return Ok(Attempt::Committed(Box::new(after)));
        }
        // If no other commit came first, the catalog has a reason of its own.
        let is_unchanged = basis(&after.metadata) == draft.basis && after.metadata.path == table.path;
        refusal.filter(|_| is_unchanged).map_or(Ok(Attempt::Overtaken), Err)
    }

    /// Stores the new manifests and their list, and returns the list's path.
    async fn store_list(
        &self,
        base: &Version,
        change: &Change,
        Arrangement { kept, entries }: Arrangement,
        now_ms: i64,
        random: u64,
    ) -> Result<String> {
        let table = &base.metadata;
        let schema = snapshot::schema_after(change, base);
        let mut random = Random::from_seed(random);

        // A manifest has only one partition spec.
        let mut by_layout = BTreeMap::<Layout, Vec<Entry>>::new();
        for entry in entries {
            by_layout.entry(entry.file.partition.layout.clone()).or_default().push(entry);
        }
        let mut manifests = Vec::new();
        for entries in by_layout.values() {
            let path = names::new_path(table, Kind::Manifest, &mut random)?;
            let (manifest, bytes) = Manifest::write(path, table, &schema, change.snapshot_id, entries);
            self.places.put(table, &manifest.path, bytes.into()).await?;
            manifests.push(manifest);
        }
        manifests.extend(kept);

        let path = names::new_path(table, Kind::Manifest, &mut random)?;
        let property = snapshot::list_property(change, base, now_ms);
        let bytes = manifest::write_list(table, change.snapshot_id, &manifests, property);
        self.places.put(table, &path, bytes.into()).await?;
        Ok(path)
    }

    async fn rearrange(&self, table: &Metadata, change: &Change) -> Result<Result<Arrangement, Refusal>> {
        let snapshot_id = change.snapshot_id;
        let sequence = table.last_sequence_number + 1;
        let mut old = self.manifests(table, table.current()).await?;
        old.retain(|manifest| manifest.live_files() > 0);
        // Deletes name their rows by file or by age, so a rewritten file would bring those rows back.
        if matches!(change.edit, Edit::Merge | Edit::Erase) && old.iter().any(|manifest| manifest.has_deletes) {
            return Ok(Err(Refusal::DeleteFiles));
        }

        let added = |file| Entry { status: Status::Added, snapshot_id, sequence, file_sequence: sequence, file };
        let mut entries: Vec<Entry> = change.added.iter().cloned().map(added).collect();
        let mut wanted: BTreeSet<&str> = change.removed.iter().map(|file| file.path.as_str()).collect();
        let mut kept = Vec::new();
        for manifest in old {
            let is_searched = !wanted.is_empty() && !manifest.has_deletes;
            let mut found = if is_searched { self.entries(table, &manifest).await? } else { Vec::new() };
            let before = wanted.len();
            for entry in found.iter_mut().filter(|entry| wanted.remove(entry.file.path.as_str())) {
                entry.status = Status::Deleted;
                entry.snapshot_id = snapshot_id;
            }
            if wanted.len() < before { entries.extend(found) } else { kept.push(manifest) }
        }
        if !wanted.is_empty() && !is_injected(Bug::InputsUnchecked) {
            return Ok(Err(Refusal::InputGone));
        }

        let mut copied = upkeep::take_manifests(table, &mut kept);
        // This ends an erasure, and the table's owner may have partitioned it by the erased key.
        if change.expiry == Expiry::All {
            copied.extend(kept.extract_if(.., |manifest| manifest.has_values_of_removed_files(table)));
        }
        for manifest in copied {
            entries.extend(self.entries(table, &manifest).await?);
        }
        Ok(Ok(Arrangement { kept, entries }))
    }
}

/// Returns all of a table's state that a manifest list depends on.
fn basis(table: &Metadata) -> Value {
    json!([update::requirements(table), table.last_sequence_number])
}
