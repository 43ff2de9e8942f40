//! What a schema consists of, and how a version names it.

use std::fmt;

use flowstone_protocol::pb;

use crate::error::{Error, ErrorCode, Result};

/// In a request, the number that stands for a subject's latest version.
pub const LATEST: i32 = -1;

/// The language of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Format {
    /// Apache Avro.
    Avro,
    /// Protocol Buffers.
    Protobuf,
    /// JSON Schema.
    Json,
}

/// How a schema's text is returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Form {
    /// As it is stored: JSON without spaces, or a `.proto` file without comments.
    #[default]
    Stored,
    /// Protobuf as a `FileDescriptorProto` in base64. Other formats are returned as they are stored.
    Serialized,
    /// As it is stored, but Protobuf always has `map<K, V>`. `protoc` refuses a text that declares the entry of a map.
    ShortMaps,
}

/// All that makes a schema's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Source {
    /// The language of `text`.
    pub format: Format,
    /// At most 1 MiB. Protobuf is a `.proto` file, or a `FileDescriptorProto` in base64.
    pub text: String,
    /// The schemas that `text` uses.
    pub references: Vec<Reference>,
    /// Confluent's `metadata`: a JSON object, or empty.
    pub metadata: String,
    /// Confluent's `ruleSet`: a JSON object, or empty. It is only stored; serializers run the rules.
    pub rule_set: String,
}

/// A schema that another one uses.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Reference {
    /// An Avro type's full name, the path of a Protobuf import, or the URL in a `$ref`.
    pub name: String,
    /// The subject that has the schema.
    pub subject: String,
    /// Its version. In a request, this may be [`LATEST`].
    pub version: i32,
}

/// The 16 bytes with which a record's header names a schema. It is displayed like a UUID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Guid([u8; 16]);

/// One version of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchemaVersion {
    /// Name of the subject.
    pub subject: String,
    /// Number of the version, from 1.
    pub version: i32,
    /// Id of the schema.
    pub id: i32,
    /// GUID of the schema.
    pub guid: Guid,
    /// Language of the schema.
    pub format: Format,
    /// Whether the version was deleted, but not permanently. Its id still gives the schema.
    pub deleted: bool,
    /// When the version was registered, in milliseconds since 1970.
    pub created_at: i64,
}

impl Format {
    /// All formats.
    pub const ALL: &'static [Self] = &[Self::Avro, Self::Protobuf, Self::Json];

    /// Returns the name in Confluent's API: `AVRO`, `PROTOBUF` or `JSON`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Protobuf => "PROTOBUF",
            Self::Json => "JSON",
        }
    }

    /// Returns the format with this [name](Self::as_str), in upper or lower case.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|it| it.as_str().eq_ignore_ascii_case(name))
    }

    fn from_pb(number: i32) -> Result<Self> {
        match pb::SchemaFormat::try_from(number) {
            Ok(pb::SchemaFormat::Unspecified | pb::SchemaFormat::Avro) => Ok(Self::Avro),
            Ok(pb::SchemaFormat::Protobuf) => Ok(Self::Protobuf),
            Ok(pb::SchemaFormat::Json) => Ok(Self::Json),
            Err(_) => Err(too_new("schema format", number)),
        }
    }

    fn to_pb(self) -> pb::SchemaFormat {
        match self {
            Self::Avro => pb::SchemaFormat::Avro,
            Self::Protobuf => pb::SchemaFormat::Protobuf,
            Self::Json => pb::SchemaFormat::Json,
        }
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Form {
    pub(super) fn to_pb(self) -> i32 {
        match self {
            Self::Stored => pb::SchemaForm::Unspecified.into(),
            Self::Serialized => pb::SchemaForm::Serialized.into(),
            Self::ShortMaps => pb::SchemaForm::ShortMaps.into(),
        }
    }
}

impl Source {
    /// Creates a schema without references, metadata or rules.
    pub fn new(format: Format, text: impl Into<String>) -> Self {
        Self { format, text: text.into(), references: Vec::new(), metadata: String::new(), rule_set: String::new() }
    }

    /// Adds a reference.
    #[must_use]
    pub fn reference(mut self, reference: Reference) -> Self {
        self.references.push(reference);
        self
    }

    pub(super) fn from_pb(source: Option<pb::SchemaSource>) -> Result<Self> {
        let pb::SchemaSource { format, text, references, metadata, rule_set } = present(source, "the schema")?;
        let references = references.into_iter().map(|it| Reference::new(it.name, it.subject, it.version)).collect();
        Ok(Self { format: Format::from_pb(format)?, text, references, metadata, rule_set })
    }

    pub(super) fn into_pb(self) -> pb::SchemaSource {
        let Self { format, text, references, metadata, rule_set } = self;
        let reference = |Reference { name, subject, version }| pb::SchemaReference { name, subject, version };
        let references = references.into_iter().map(reference).collect();
        pb::SchemaSource { format: format.to_pb().into(), text, references, metadata, rule_set }
    }
}

impl Reference {
    /// Creates a reference by which `name` means this version of `subject`.
    pub fn new(name: impl Into<String>, subject: impl Into<String>, version: i32) -> Self {
        Self { name: name.into(), subject: subject.into(), version }
    }
}

impl Guid {
    /// Wraps the bytes of a GUID.
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Reads 32 hexadecimal digits, with or without hyphens.
    pub fn parse(text: &str) -> Option<Self> {
        let digits = text.replace('-', "");
        let is_valid = digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        u128::from_str_radix(&digits, 16).ok().filter(|_| is_valid).map(|number| Self(number.to_be_bytes()))
    }

    /// Returns the 16 bytes.
    pub const fn bytes(self) -> [u8; 16] {
        self.0
    }

    pub(super) fn from_pb(bytes: &[u8]) -> Self {
        Self(bytes.try_into().unwrap_or_default())
    }
}

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let hex = format!("{:032x}", u128::from_be_bytes(self.0));
        write!(f, "{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
    }
}

impl SchemaVersion {
    pub(super) fn from_pb(version: Option<pb::SchemaVersion>) -> Result<Self> {
        let pb::SchemaVersion { subject, version, id, guid, format, deleted, created_at_ms } =
            present(version, "the version")?;
        let (guid, format) = (Guid::from_pb(&guid), Format::from_pb(format)?);
        Ok(Self { subject, version, id, guid, format, deleted, created_at: created_at_ms })
    }

    pub(super) fn all_from_pb(versions: Vec<pb::SchemaVersion>) -> Result<Vec<Self>> {
        versions.into_iter().map(Some).map(Self::from_pb).collect()
    }
}

/// Refuses a text that the registry would refuse for its size. The transport has a limit too, and its error would name
/// a setting that does not help.
pub(super) fn check_size(source: Option<&pb::SchemaSource>) -> Result<()> {
    const BYTES_MAX: usize = 1 << 20;
    let bytes = source.map_or(0, |it| it.text.len() + it.metadata.len() + it.rule_set.len());
    if bytes <= BYTES_MAX {
        return Ok(());
    }
    let what = format!("the schema has {bytes} bytes, above the limit of {BYTES_MAX}");
    Err(Error::new(ErrorCode::SchemaTooLarge, what + "; move parts of it into references"))
}

pub(super) fn present<T>(field: Option<T>, what: &str) -> Result<T> {
    field.ok_or_else(|| Error::new(ErrorCode::Internal, format!("the schema registry's answer lacks {what}")))
}

pub(super) fn too_new(what: &str, number: i32) -> Error {
    Error::new(ErrorCode::Unsupported, format!("this client does not know the {what} {number}; upgrade the client"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guid_is_read_as_it_is_displayed() {
        let guid = Guid::new(std::array::from_fn(|index| index as u8));
        assert_eq!(guid.to_string(), "00010203-0405-0607-0809-0a0b0c0d0e0f");
        assert_eq!(Guid::parse(&guid.to_string().to_uppercase()), Some(guid));
        for bad in ["", "0001", "+0010203040506070809000b0c0d0e0f", "00010203-0405-0607-0809-0a0b0c0d0e0g"] {
            assert_eq!(Guid::parse(bad), None, "{bad}");
        }
    }
}
