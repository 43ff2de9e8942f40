//! The schemas that records name. Only a registry's answer makes a schema unknown: no answer is an error.

use std::collections::BTreeMap;

use flowstone_registry::{self as registry, Registry, Schema, SchemaId};
use flowstone_schemas::wire::{self, Payload};
use flowstone_tables::{Error, ErrorKind, Result};

/// Lowest id that is unlikely. Other binary data that begins with 0 mostly gives a higher one.
const UNLIKELY_ID: i32 = 1 << 24;

/// A schema with its number, if the registry has one; or why it cannot be used.
pub(crate) type Answer = Result<(SchemaId, Schema), String>;

pub(crate) struct Schemas {
    pub(crate) registry: Registry,
    pub(crate) answers: BTreeMap<SchemaId, Answer>,
}

impl Schemas {
    pub(crate) fn new(registry: Registry) -> Self {
        Self { registry, answers: BTreeMap::new() }
    }

    pub(crate) async fn ask(&self, id: SchemaId) -> Result<Answer> {
        match self.registry.load(id).await {
            Ok(loaded) => Ok(Ok((loaded.id.map_or(id, SchemaId::Id), loaded.schema))),
            Err(error) if error.is_outage() || error.kind() == registry::ErrorKind::Denied => Err(of_registry(error)),
            Err(error) => Ok(Err(error.to_string())),
        }
    }
}

/// Returns the schema that a key or value names. An id below 1 names none: small numbers of eight bytes begin so.
pub(crate) fn named<'a>(bytes: &'a [u8], header: Option<&'a [u8]>) -> Option<(SchemaId, Payload<'a>)> {
    wire::split(bytes, header).filter(|(id, _)| header.is_some() || !matches!(id, SchemaId::Id(..=0)))
}

/// Returns whether it is likely that a serializer has written this prefix.
pub(crate) fn is_likely(id: SchemaId) -> bool {
    matches!(id, SchemaId::Id(..UNLIKELY_ID))
}

pub(crate) fn of_registry(error: registry::Error) -> Error {
    let kind = match error.kind() {
        _ if error.is_outage() => ErrorKind::Unavailable,
        registry::ErrorKind::Denied => ErrorKind::Denied,
        registry::ErrorKind::Unknown => ErrorKind::NotFound,
        _ => ErrorKind::Stopped,
    };
    kind.because(error)
}
