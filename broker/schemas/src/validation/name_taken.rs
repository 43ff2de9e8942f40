//! Tells operators and producers that the registry cannot start, because a user's topic has the name `__schemas`.
//!
//! The cluster stays healthy: it may never need a registry.

use flowstone_broker_node::health_notes::note;
use flowstone_coordination::internal_topics::InternalTopic;
use flowstone_coordination::metadata::table::MetadataTable;
use flowstone_protocol::{Advice, advice, pb};

pub(crate) const WHAT: &str = "the schema registry cannot start, because an ordinary topic has its name `__schemas`";

pub(crate) fn remedy() -> Advice {
    advice!(
        ordinary_topic_with_the_name_of_the_registry_is_named_to_operators_and_producers,
        "move that topic's records and clients to another topic, then run `flowstone topic delete __schemas`"
    )
}

pub(crate) fn is_so(table: &MetadataTable) -> bool {
    table.topic_named(InternalTopic::Schemas.name()).is_some_and(|topic| !topic.internal)
}

pub(crate) fn notes(table: &MetadataTable) -> Vec<pb::HealthNote> {
    Vec::from_iter(is_so(table).then(|| note("schemas", WHAT, remedy())))
}
