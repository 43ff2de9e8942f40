//! The trait that each format implements, and its argument types. [`Schema`](crate::Schema) documents the functions.

use std::any::Any;
use std::fmt::Debug;

use crate::error::RecordError;
use crate::typed::{Omission, RecordType, Shape, Tokens};
use crate::wire::Payload;

/// A schema that another one refers to, directly or through others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Referenced {
    /// An Avro type's full name, the path of a Protobuf import, or the URL in a `$ref`.
    pub name: String,
    /// Its text, in the format of the schema that refers to it.
    pub text: String,
}

/// Whether a parser accepts the mistakes that older registries did not check for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    /// For new schemas.
    Strict,
    /// For imported and stored schemas: Avro's invalid names and defaults are accepted.
    Lenient,
}

/// A way to print a schema. The registry stores hashes of all forms but `Serialized`, so their texts must never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Form {
    /// Without whitespace and comments. Two schemas are the same if they are equal in this form.
    Canonical,
    /// Canonical, with sorted attributes, imports and options.
    Normalized,
    /// Normalized, and Protobuf's nested messages follow all maps, as Go's serializer prints them. That can change their
    /// indexes, so this form only serves to look a schema up.
    Sought,
    /// Protobuf as a `FileDescriptorProto` in base64; other formats are canonical.
    Serialized,
    /// Canonical, but if a nested Protobuf message follows a map, each map is a repeated field with an entry message.
    WithEntries,
    /// Normalized, with entry messages as in `WithEntries`.
    NormalizedWithEntries,
    /// Normalized, and Protobuf's nested messages precede all maps. Their indexes are then the same whether or not a
    /// reader counts the entries of maps.
    MapsLast,
}

impl Form {
    pub(crate) fn is_sorted(self) -> bool {
        !matches!(self, Self::Canonical | Self::WithEntries | Self::Serialized)
    }
}

/// How the parsed input of a Protobuf schema has declared its maps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MapSpelling {
    /// As text with `map<K, V>`.
    Short,
    /// As text in which every map has a message with `option map_entry = true`. Java's serializer sends this.
    Entries,
    /// As a descriptor in base64. Python's serializer sends this.
    Descriptor,
}

/// Which of two compared schemas is the new one. The advice in each reason is about changing the new schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Newer {
    /// Backward compatibility.
    Reader,
    /// Forward compatibility.
    Writer,
}

/// A parsed schema of one format. An argument of the type `dyn Any` is another schema of the same format.
pub(crate) trait Dialect: Any + Debug + Send + Sync {
    fn text(&self, form: Form) -> String;
    fn cannot_read(&self, writer: &dyn Any, newer: Newer) -> Vec<String>;
    fn cannot_read_leniently(&self, writer: &dyn Any, newer: Newer) -> Vec<String> {
        self.cannot_read(writer, newer)
    }
    fn misreads(&self, _writer: &dyn Any, _newer: Newer) -> Vec<String> {
        Vec::new()
    }
    fn unchecked_parts(&self) -> Vec<String> {
        Vec::new()
    }
    fn message_behind_map(&self) -> Option<(&str, MapSpelling)> {
        None
    }
    fn other_record_name(&self, _payload: Payload<'_>) -> Option<String> {
        None
    }
    fn record_name(&self, payload: Payload<'_>) -> Result<Option<String>, RecordError>;
    fn check(&self, payload: Payload<'_>) -> Result<(), RecordError>;
    fn check_with_formats(&self, payload: Payload<'_>) -> Result<(), RecordError> {
        self.check(payload)
    }
    fn decode(&self, payload: Payload<'_>) -> Result<String, RecordError>;
    fn decode_noting_unknown(&self, payload: Payload<'_>) -> Result<(String, bool), RecordError> {
        Ok((self.decode(payload)?, false))
    }
    fn decode_for(&self, reader: &dyn Any, payload: Payload<'_>) -> Result<String, RecordError>;
    fn encode(&self, json: &str, message: Option<&str>, out: &mut Vec<u8>) -> Result<(), RecordError>;
    fn variant(&self, payload: Payload<'_>) -> Result<usize, RecordError>;
    fn shape(&self, payload: Payload<'_>) -> Result<Shape, RecordError>;
    fn read(&self, shape: &Shape, payload: Payload<'_>, out: &mut Tokens) -> Result<(), RecordError>;
    fn record_type(&self, payload: Payload<'_>) -> Result<RecordType, RecordError>;
    fn without(&self, payload: Payload<'_>, omission: &Omission) -> Option<Vec<u8>> {
        omission.apply_to_json(&self.decode(payload).ok()?)
    }
    fn example(&self) -> String;
}
