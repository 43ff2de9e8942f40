//! Finds the schemas that the newest backup has, and that a forced recovery of `__schemas` has lost.
//!
//! The survivor may be ahead of the backup or behind it. So nothing is replaced, and a schema that the survivor knows to
//! be deleted permanently does not come back.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_protocol::internal::schema_key::Key;
use flowstone_protocol::internal::{SchemaEntry, SchemaKey, SchemaVersionValue, SchemasCheckpoint};
use flowstone_protocol::{Error, ErrorCode};
use prost::Message;

use super::schemas::{key_of, requests};
use super::{Restorer, own_cluster};
use crate::backup;

/// What a registry lacks of a backup.
#[derive(Debug)]
pub struct LostSchemas {
    /// Number of the backup.
    pub backup: u64,
    /// Number of the versions.
    pub versions: usize,
    /// The schemas and their versions, in pieces for [`schema_entries`](super::schema_entries).
    pub pieces: Vec<Bytes>,
}

impl Restorer {
    /// Compares the newest backup with `own`, the registry's checkpoint. Returns `None` if that lacks nothing.
    ///
    /// # Errors
    /// The archive cannot be read, or the backup is damaged.
    pub async fn lost_schemas(&self, own: Bytes) -> Result<Option<LostSchemas>, Error> {
        let me = own_cluster(&self.controller.table())?;
        if backup::list(&*self.store, me).await?.is_empty() {
            return Ok(None);
        }
        let source = self.load(me, 0, &|_| {}).await?;
        let Some(saved) = source.loaded.schemas else {
            return source.unread.into_iter().next().map_or(Ok(None), |(_, error)| Err(error));
        };
        let entries = lost(decoded(saved)?, &decoded(own)?);
        let versions = entries.iter().filter(|entry| matches!(key_of(entry), Some(Key::Version(_)))).count();
        let backup = source.loaded.manifest.summary.id.number;
        Ok((!entries.is_empty()).then(|| LostSchemas { backup, versions, pieces: requests(entries) }))
    }
}

fn decoded(checkpoint: Bytes) -> Result<SchemasCheckpoint, Error> {
    let malformed = |error| Error::new(ErrorCode::CorruptLog, format!("the saved schemas are malformed: {error}"));
    SchemasCheckpoint::decode(checkpoint).map_err(malformed)
}

/// Returns the schemas and versions of `saved` that `own` has never had.
fn lost(saved: SchemasCheckpoint, own: &SchemasCheckpoint) -> Vec<SchemaEntry> {
    let keys: BTreeSet<&Bytes> = own.entries.iter().map(|entry| &entry.key).collect();
    let has = |key: Key| keys.contains(&Bytes::from(SchemaKey { key: Some(key) }.encode_to_vec()));
    let is_lost = |id: i32| !has(Key::Schema(id)) && !has(Key::Retired(id));
    // A permanently deleted version leaves no trace while another one has its schema. Only the offsets tell then.
    let is_ahead = saved.applied > own.applied;
    let mut entries = saved.entries;
    entries.retain(|entry| match key_of(entry) {
        _ if keys.contains(&entry.key) => false,
        Some(Key::Schema(id)) => is_lost(id),
        Some(Key::Version(_)) => SchemaVersionValue::decode(entry.value.clone())
            .is_ok_and(|version| is_lost(version.id) || (is_ahead && has(Key::Schema(version.id)))),
        _ => false,
    });
    entries
}

#[cfg(test)]
mod tests {
    use flowstone_protocol::internal::SchemaVersionKey;

    use super::*;

    fn entry(key: Key) -> SchemaEntry {
        SchemaEntry { key: SchemaKey { key: Some(key) }.encode_to_vec().into(), value: Bytes::new() }
    }

    /// Returns the first version of `subject`, which has the schema `id`.
    fn version(subject: &str, id: i32) -> SchemaEntry {
        let value = SchemaVersionValue { id, ..SchemaVersionValue::default() }.encode_to_vec().into();
        SchemaEntry { value, ..entry(Key::Version(SchemaVersionKey { subject: subject.into(), version: 1 })) }
    }

    #[test]
    fn lost_schema_returns_with_its_versions_unless_it_was_deleted_permanently() {
        let entries = vec![entry(Key::Schema(1)), version("lost", 1), entry(Key::Schema(2)), version("deleted", 2)];
        let saved = SchemasCheckpoint { applied: 5, entries };
        for applied in [4, 6] {
            let own = SchemasCheckpoint { applied, entries: vec![entry(Key::Retired(2))] };
            assert_eq!(lost(saved.clone(), &own), saved.entries[..2]);
        }
    }

    #[test]
    fn version_of_a_known_schema_returns_only_if_the_backup_is_ahead() {
        let entries = vec![entry(Key::Schema(1)), version("kept", 1), version("absent", 1)];
        let saved = SchemasCheckpoint { applied: 5, entries };
        let own = |applied| SchemasCheckpoint { applied, entries: saved.entries[..2].to_vec() };
        assert_eq!(lost(saved.clone(), &own(4)), [version("absent", 1)]);
        assert_eq!(lost(saved.clone(), &own(6)), [], "it was deleted after the backup");
    }
}
