//! The metadata's part in the schema registry: when its topic may be used, and what a restore does with that topic.

use std::collections::BTreeSet;

use flowstone_protocol::internal::TopicDeleted;
use flowstone_protocol::internal::metadata_record::Record as Kind;
use flowstone_protocol::{Error, ErrorCode, TopicId};

use super::super::records::{show_schema_losses, show_topic};
use super::super::table::MetadataTable;
use super::super::usage::Usage;
use super::{being_restored, topics};
use crate::internal_topics::InternalTopic;

/// Prepares the registry of a cluster that is being restored.
#[derive(Clone, Copy, Debug)]
pub struct RestoreSchemas {
    /// The lowest number that [`MetadataTable::schema_losses`] must have.
    pub losses: u64,
    pub registry: RestoredRegistry,
}

/// What becomes of the registry's topic in a cluster that is being restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoredRegistry {
    /// The backup has no topic `__schemas`.
    Kept,
    /// The backup has a user's topic with that name.
    Removed,
    /// The backup has schemas. They go into an empty topic with this id.
    Replaced(TopicId),
}

/// Checks that the cluster can serve the schema registry.
///
/// # Errors
/// `UNSUPPORTED` if a user's topic has the name of the registry's;
/// `LEADER_NOT_READY` while the cluster is being restored.
pub fn check_registry(table: &MetadataTable) -> Result<(), Error> {
    if table.archive().is_restoring() {
        return Err(being_restored());
    }
    let name = InternalTopic::Schemas.name();
    if table.topic_named(name).is_some_and(|topic| !topic.internal) {
        let text = format!(
            "the schema registry cannot start, because it needs the name `{name}`, and an ordinary topic has it; move \
             that topic's records and clients to another topic, then run `flowstone topic delete {name}`"
        );
        return Err(Error::new(ErrorCode::Unsupported, text));
    }
    Ok(())
}

/// Checks that the registry may give a new schema an id. The source of a mirror that imports its schemas would give the
/// same id to another one.
///
/// # Errors
/// `SCHEMA_CHANGE_REFUSED`, until a topic of that mirror is promoted. The registry then skips the source's next ids.
pub fn check_gives_ids(table: &MetadataTable) -> Result<(), Error> {
    let mirrors = || table.topics().filter_map(|topic| topic.mirror.as_deref());
    let importing = mirrors().filter(|mirror| mirror.end.is_none() && mirror.progress.imports_schemas == Some(true));
    let mut names: BTreeSet<&str> = importing.map(|mirror| mirror.name.as_str()).collect();
    for promoted in mirrors().filter(|mirror| mirror.end.is_some()) {
        names.remove(promoted.name.as_str());
    }
    if names.is_empty() {
        return Ok(());
    }
    let text = "a mirror imports its source's schemas into this registry, so the id of a new one could come to mean two \
                schemas; register it at the source, or promote the mirror first";
    Err(Error::new(ErrorCode::SchemaChangeRefused, text))
}

/// Returns no records if the step is done already.
pub(super) fn restore(table: &MetadataTable, usage: &Usage, restore: RestoreSchemas) -> Result<Vec<Kind>, Error> {
    let RestoreSchemas { losses, registry } = restore;
    let mut records = Vec::from_iter((losses > table.schema_losses()).then(|| show_schema_losses(losses)));
    let own = table.internal_topic(InternalTopic::Schemas).map(|topic| topic.id);
    if registry == RestoredRegistry::Kept || own.map(RestoredRegistry::Replaced) == Some(registry) {
        return Ok(records);
    }
    records.extend(own.map(|id| Kind::TopicDeleted(TopicDeleted { topic_id: show_topic(id) })));
    if let RestoredRegistry::Replaced(id) = registry {
        records.extend(topics::create_coordinated(table, usage, InternalTopic::Schemas, id, losses)?.0);
    }
    Ok(records)
}

/// Returns the record that counts the end of a restore as a loss.
pub(super) fn restore_ended(table: &MetadataTable) -> Kind {
    show_schema_losses(table.schema_losses() + 1)
}

/// Returns whether the promotion of `count` topics of the mirror `name` counts as a loss: copied records may name
/// schemas that were not imported yet. Only a mirror's first and last promotion count, or promoting thousands of topics
/// one by one would use up the ids.
pub(super) fn is_promotion_a_loss(table: &MetadataTable, name: &str, count: usize) -> bool {
    let own = || table.topics().filter_map(|topic| topic.mirror.as_deref()).filter(|mirror| mirror.name == name);
    let live = own().filter(|mirror| mirror.end.is_none()).count();
    live == count || live == own().count()
}
