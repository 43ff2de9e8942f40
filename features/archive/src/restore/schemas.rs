//! Brings the schemas of a backup to the registry of the restored cluster, and makes that skip the ids which the old
//! cluster may have given out after the backup.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::archive::HoldId;
use flowstone_coordination::metadata::commands::{RestoreCommand, RestoreSchemas, RestoredRegistry};
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_coordination::schemas::table::SchemaTable;
use flowstone_protocol::internal::{
    SchemaCounterValue, SchemaEntry, SchemaKey, SchemaValue, SchemaVersionValue, SchemasCheckpoint, schema_key,
};
use flowstone_protocol::{Error, ErrorCode, TopicId};
use prost::Message;

use super::{Restorer, own_cluster};
use crate::backup::{self, Loaded, reading};

/// Size at which a request to the coordinator is full.
const REQUEST_BYTES: usize = 1 << 20;

/// Decodes the schemas of a backup, or a request of
/// [`Controller::restore_schemas`](super::Controller::restore_schemas).
///
/// # Errors
/// `CORRUPT_LOG` if the bytes are malformed.
pub fn schema_entries(encoded: Bytes) -> Result<Vec<SchemaEntry>, Error> {
    let malformed = |error| Error::new(ErrorCode::CorruptLog, format!("the backup's schemas are malformed: {error}"));
    Ok(SchemasCheckpoint::decode(encoded).map_err(malformed)?.entries)
}

pub(super) fn key_of(entry: &SchemaEntry) -> Option<schema_key::Key> {
    SchemaKey::decode(entry.key.clone()).ok()?.key
}

/// Returns the command that prepares the registry of the cluster.
pub(super) fn command(loaded: &Loaded, hold: HoldId, losses: u64) -> RestoreCommand {
    RestoreCommand::Schemas(RestoreSchemas { losses, registry: registry(loaded, hold) })
}

fn registry(loaded: &Loaded, hold: HoldId) -> RestoredRegistry {
    match loaded.table.topic_named(InternalTopic::Schemas.name()) {
        Some(topic) if !topic.internal => RestoredRegistry::Removed,
        // The id follows from the hold, so that a controller which takes the restore over keeps the topic.
        _ if loaded.schemas.is_some() => {
            RestoredRegistry::Replaced(TopicId::new((u128::from(hold.backup.random) << 64) | u128::from(hold.random)))
        }
        _ => RestoredRegistry::Kept,
    }
}

/// Returns the losses that the counter among `entries` has skipped ids for.
fn skipped(entries: &[SchemaEntry]) -> u64 {
    let counter = SchemaKey { key: Some(schema_key::Key::Counter(true)) }.encode_to_vec();
    let value = entries.iter().find(|entry| entry.key == counter).map(|entry| entry.value.clone());
    value.and_then(|value| SchemaCounterValue::decode(value).ok()).map_or(0, |counter| counter.losses)
}

/// Splits the entries into requests, in their order.
pub(super) fn requests(entries: Vec<SchemaEntry>) -> Vec<Bytes> {
    let (mut all, mut open, mut bytes) = (Vec::new(), SchemasCheckpoint::default(), 0);
    for entry in entries {
        bytes += entry.encoded_len();
        open.entries.push(entry);
        if bytes >= REQUEST_BYTES {
            all.push(std::mem::take(&mut open).encode_to_vec().into());
            bytes = 0;
        }
    }
    all.extend((!open.entries.is_empty()).then(|| open.encode_to_vec().into()));
    all
}

/// Returns whether the backup has the schemas of a registry that is not that of the cluster `table`.
pub(super) fn has_foreign_schemas(table: &MetadataTable, loaded: &Loaded) -> bool {
    // A cluster that was restored from the backup's one has its schemas.
    let related = [table.cluster_id(), table.archive().restore().map(|it| it.hold.backup.cluster)];
    loaded.schemas.is_some() && !related.contains(&Some(loaded.manifest.summary.id.cluster))
}

/// Returns the schemas among `entries` that are versions of the subjects of `topic`.
fn schemas_of(topic: &str, mut entries: Vec<SchemaEntry>) -> Vec<SchemaEntry> {
    let is_own = |subject: &str| subject.strip_prefix(topic).is_some_and(|rest| ["-key", "-value"].contains(&rest));
    let id_in = |entry: &SchemaEntry| match key_of(entry)? {
        schema_key::Key::Version(key) if is_own(&key.subject) => {
            SchemaVersionValue::decode(entry.value.clone()).ok().map(|version| version.id)
        }
        _ => None,
    };
    let ids: BTreeSet<i32> = entries.iter().filter_map(id_in).collect();
    entries.retain(|entry| matches!(key_of(entry), Some(schema_key::Key::Schema(id)) if ids.contains(&id)));
    entries
}

/// Returns whether `registry` has each schema among `entries`, with the same id.
pub fn has_same_schemas(registry: &SchemaTable, entries: &[SchemaEntry]) -> bool {
    entries.iter().all(|entry| match (key_of(entry), SchemaValue::decode(entry.value.clone())) {
        (Some(schema_key::Key::Schema(id)), Ok(saved)) => {
            registry.schema(id).is_ok_and(|own| own.identity == saved.identity)
        }
        _ => false,
    })
}

impl Restorer {
    /// Refuses the restore of `topic` if its records name ids that mean other schemas here, or may come to do so.
    pub(super) async fn check_has_schemas_of(&self, loaded: &Loaded, topic: &str) -> Result<(), Error> {
        let table = self.controller.table();
        if !has_foreign_schemas(&table, loaded) {
            return Ok(());
        }
        let has_registry = table.internal_topic(InternalTopic::Schemas).is_some();
        for request in requests(schemas_of(topic, schema_entries(loaded.schemas.clone().unwrap_or_default())?)) {
            if !has_registry || !self.retried(|| self.controller.has_same_schemas(request.clone())).await? {
                let text = format!(
                    "the records of `{topic}` name schemas of cluster {}, which this registry lacks under those ids, so \
                     they could be decoded with others; bring those with `flowstone schema import`, or restore into a \
                     new cluster; `--skip-lost` restores the records without their schemas",
                    loaded.manifest.summary.id.cluster
                );
                return Err(Error::new(ErrorCode::InvalidRequest, text));
            }
        }
        Ok(())
    }

    /// Refuses a restore that would replace a registry with anything in it. Its ids would get other schemas.
    pub(super) async fn check_registry_is_unused(&self, loaded: &Loaded, hold: HoldId) -> Result<(), Error> {
        if registry(loaded, hold) == RestoredRegistry::Kept
            || self.controller.table().internal_topic(InternalTopic::Schemas).is_none()
            || !self.retried(|| self.controller.has_schemas()).await?
        {
            return Ok(());
        }
        let text = "this cluster's schema registry has been used, and the backup would give its ids other meanings; start \
                    a new cluster, and keep producers away from it until it is restored";
        Err(Error::new(ErrorCode::InvalidRequest, text))
    }

    /// Replaces the registry by that of the backup, if it has one.
    pub(super) async fn restore_schemas(&self, loaded: &Loaded, hold: HoldId) -> Result<(), Error> {
        let table = self.controller.table();
        let entries = schema_entries(loaded.schemas.clone().unwrap_or_default())?;
        let known = loaded.table.schema_losses().max(skipped(&entries));
        let losses = self.losses_since(&table, hold, known).await?;
        self.submit(command(loaded, hold, losses)).await?;
        let requests = requests(entries);
        for (done, request) in requests.iter().enumerate() {
            self.report("restoring schemas", done, requests.len());
            self.retried(|| self.controller.restore_schemas(request.clone())).await?;
        }
        Ok(())
    }

    /// Adds to the `known` losses of the held backup what the archive shows of later ones: those in the old cluster's
    /// newest backup, and one for each other cluster that was restored from it. The end of this restore adds its own.
    async fn losses_since(&self, table: &MetadataTable, hold: HoldId, known: u64) -> Result<u64, Error> {
        let (store, old, me) = (&*self.store, hold.backup.cluster, own_cluster(table)?);
        let newest = async {
            let id = backup::manifest(store, old, None).await?.summary.id;
            Ok::<_, Error>(if id == hold.backup {
                known
            } else {
                reading::read_metadata(store, id).await?.schema_losses()
            })
        };
        let newest = unless_lost(newest.await)?.unwrap_or_default();
        let mut others = BTreeSet::new();
        for (_, found) in backup::holds(store, old).await? {
            others.extend(unless_lost(found)?.filter(|it| it.topic.is_empty() && it.holder != me).map(|it| it.holder));
        }
        Ok(known.max(newest) + others.len() as u64)
    }
}

/// Returns `None` for a file that can never be read. The restore does not depend on it.
fn unless_lost<T>(read: Result<T, Error>) -> Result<Option<T>, Error> {
    match read {
        Err(error) if !error.is_retriable() => Ok(None),
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_registry_is_split_into_requests_in_its_order() {
        let entry = |number: u8| SchemaEntry { key: vec![number].into(), value: vec![0; REQUEST_BYTES / 2].into() };
        let mut entries: Vec<_> = (0..4).map(entry).collect();
        assert_eq!((skipped(&entries), requests(Vec::new()).len()), (0, 0));
        entries.push(SchemaEntry {
            key: SchemaKey { key: Some(schema_key::Key::Counter(true)) }.encode_to_vec().into(),
            value: SchemaCounterValue { id_max: 9, losses: 3 }.encode_to_vec().into(),
        });
        let pieces: Vec<_> = requests(entries.clone()).into_iter().map(|it| schema_entries(it).unwrap()).collect();
        assert_eq!((pieces.len(), skipped(&entries)), (3, 3));
        assert!(pieces.concat() == entries);
    }
}
