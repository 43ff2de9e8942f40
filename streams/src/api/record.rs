//! A record that the program decodes itself.

#[cfg(feature = "registry")]
use flowstone_registry::Part;
#[cfg(feature = "registry")]
use flowstone_schemas::wire::{Payload, SchemaId, split};

use crate::engine::{Raw, Scope};
use crate::timestamp::Timestamp;

/// A record of a source, as its bytes; see [`App::records`](crate::App::records).
#[derive(Clone, Copy)]
pub struct Record<'a> {
    /// The record's key, if it has one.
    pub key: Option<&'a [u8]>,
    /// `None` for a tombstone.
    pub value: Option<&'a [u8]>,
    /// The record's timestamp.
    pub time: Timestamp,
    /// The record's partition.
    pub partition: i32,
    /// The record's offset.
    pub offset: i64,
    scope: &'a Scope,
}

impl<'a> Record<'a> {
    #[inline]
    pub(super) fn of(scope: &'a Scope, Raw { offset, timestamp, key, value }: Raw<'a>) -> Self {
        Self { key, value, time: Timestamp(timestamp), partition: scope.number, offset, scope }
    }

    /// Returns whether an app has written the record to correct or withdraw an earlier one.
    pub fn is_correction(&self) -> bool {
        self.scope.reads_correction()
    }

    /// Returns whether the record is the tombstone of an [erasure](crate::RecordInfo::is_erasure).
    #[inline]
    pub fn is_erasure(&self) -> bool {
        self.value.is_none() && self.scope.origin.as_ref().is_some_and(|it| it.records.is_erasure(it.index))
    }
}

/// The schema that a key or value names, with its id and the bytes that it describes.
#[cfg(feature = "registry")]
type Named<'a> = (SchemaId, flowstone_schemas::Schema, Payload<'a>);

#[cfg(feature = "registry")]
impl<'a> Record<'a> {
    /// Returns the schema in which the key was written, or `None` if it names none. The topic needs
    /// [`with_key_schemas`](crate::Topic::with_key_schemas).
    ///
    /// # Errors
    /// The registry lacks the schema, or that is invalid. The text is a reason to refuse the record.
    pub fn key_schema(&self) -> Result<Option<Named<'a>>, String> {
        self.schema(Part::Key, self.key)
    }

    /// As [`key_schema`](Self::key_schema), for the value.
    ///
    /// # Errors
    /// As [`key_schema`](Self::key_schema).
    pub fn value_schema(&self) -> Result<Option<Named<'a>>, String> {
        self.schema(Part::Value, self.value)
    }

    fn schema(&self, part: Part, bytes: Option<&'a [u8]>) -> Result<Option<Named<'a>>, String> {
        let scope: &'a Scope = self.scope;
        let header = scope.header(part.header().as_bytes()).flatten();
        let Some((id, payload)) = bytes.and_then(|bytes| split(bytes, header)) else { return Ok(None) };
        Ok(Some((id, scope.layout.plan.catalog.writer(part, id)?, payload)))
    }
}
