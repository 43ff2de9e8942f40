//! A schema of any format.

use std::fmt;
use std::sync::Arc;

use flowstone_basics::text::unmarked;

use crate::dialect::{Dialect, Form, MapSpelling, Newer, Referenced, Strictness};
use crate::error::{RecordError, SchemaError};
use crate::limits::{REACHED_BYTES_MAX, REACHED_MAX, REASONS_MAX, SCHEMA_BYTES_MAX};
use crate::typed::{Omission, RecordType, Shape, Tokens};
use crate::wire::Payload;

/// The language of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Format {
    /// Apache Avro.
    Avro,
    /// Protocol Buffers, `proto2` and `proto3`.
    Protobuf,
    /// JSON Schema, drafts 4 to 2020-12.
    Json,
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Avro => "Avro",
            Self::Protobuf => "Protobuf",
            Self::Json => "JSON Schema",
        })
    }
}

/// A parsed schema, including the schemas that it references. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Schema {
    format: Format,
    dialect: Arc<dyn Dialect>,
}

impl Schema {
    /// Parses `text`, which may begin with a byte order mark. `referenced` lists its direct and indirect references,
    /// each once, with dependencies first. Call it on a stack of [`STACK_BYTES`](crate::limits::STACK_BYTES).
    ///
    /// # Errors
    /// If the schema is invalid, is beyond the [`limits`](crate::limits), or names a schema that is not referenced.
    pub fn parse(
        format: Format,
        text: &str,
        referenced: &[Referenced],
        strictness: Strictness,
    ) -> Result<Self, SchemaError> {
        let text = unmarked(text);
        check_sizes(text, referenced)?;
        let dialect: Arc<dyn Dialect> = match format {
            #[cfg(feature = "avro")]
            Format::Avro => Arc::new(crate::avro::parse(text, referenced, strictness)?),
            #[cfg(feature = "protobuf")]
            Format::Protobuf => Arc::new(crate::protobuf::parse(text, referenced, strictness)?),
            #[cfg(feature = "json")]
            Format::Json => Arc::new(crate::json_schema::parse(text, referenced, strictness)?),
            #[cfg(not(all(feature = "avro", feature = "json", feature = "protobuf")))]
            _ => return Err(SchemaError::new(format!("this program was built without {format}"))),
        };
        Ok(Self { format, dialect })
    }

    /// Returns the schema's language.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Prints the schema, without the schemas that it references.
    pub fn text(&self, form: Form) -> String {
        self.dialect.text(form)
    }

    /// Returns why this schema cannot read all records of `writer`; nothing if it can. Each reason names the field and
    /// a remedy. Call it on a stack of [`STACK_BYTES`](crate::limits::STACK_BYTES).
    pub fn cannot_read(&self, writer: &Self, newer: Newer) -> Vec<String> {
        self.compare(writer, newer, || self.dialect.cannot_read(&*writer.dialect, newer))
    }

    /// As [`Self::cannot_read`], but a JSON Schema may add and remove optional properties, and close its objects.
    pub fn cannot_read_leniently(&self, writer: &Self, newer: Newer) -> Vec<String> {
        self.compare(writer, newer, || self.dialect.cannot_read_leniently(&*writer.dialect, newer))
    }

    /// Returns where a library would read other values with this schema than `writer` has written, as after a change of
    /// a decimal's scale. Call it like [`Self::cannot_read`], if that has found nothing.
    pub fn misreads(&self, writer: &Self, newer: Newer) -> Vec<String> {
        self.compare(writer, newer, || self.dialect.misreads(&*writer.dialect, newer))
    }

    fn compare(&self, writer: &Self, newer: Newer, find_reasons: impl FnOnce() -> Vec<String>) -> Vec<String> {
        if self.format != writer.format {
            let (old, new) = if newer == Newer::Reader { (writer, self) } else { (self, writer) };
            return vec![format!("the format changes from {} to {}; use another subject", old.format, new.format)];
        }
        let mut reasons = find_reasons();
        reasons.truncate(REASONS_MAX);
        reasons
    }

    /// Describes the patterns and keywords of a JSON Schema that [`Self::check`] cannot evaluate.
    pub fn unchecked_parts(&self) -> Vec<String> {
        self.dialect.unchecked_parts()
    }

    /// Returns the name of a nested Protobuf message that follows a map of its parent, and how the input declared maps.
    /// The index of such a message depends on whether a library counts the map's entry as a message.
    pub fn message_behind_map(&self) -> Option<(&str, MapSpelling)> {
        self.dialect.message_behind_map()
    }

    /// Returns a second Protobuf message that the record may be, because its writer may not have counted maps.
    pub fn other_record_name(&self, payload: Payload<'_>) -> Option<String> {
        self.dialect.other_record_name(payload)
    }

    /// Returns the name from which serializers derive a record's subject: the full name of the Avro type or of the
    /// Protobuf message, or the `title` of a JSON Schema.
    ///
    /// # Errors
    /// If the record names a Protobuf message that the schema lacks.
    pub fn record_name(&self, payload: Payload<'_>) -> Result<Option<String>, RecordError> {
        self.dialect.record_name(payload)
    }

    /// Checks that a record is valid, with no bytes left over.
    ///
    /// # Errors
    /// The first fault of the record.
    pub fn check(&self, payload: Payload<'_>) -> Result<(), RecordError> {
        self.dialect.check(payload)
    }

    /// As [`Self::check`], and strings must also satisfy the keyword `format` of a JSON Schema.
    ///
    /// # Errors
    /// The first fault of the record.
    pub fn check_with_formats(&self, payload: Payload<'_>) -> Result<(), RecordError> {
        self.dialect.check_with_formats(payload)
    }

    /// Returns a record as JSON on one line. A record of a JSON Schema is not checked against it.
    ///
    /// # Errors
    /// If the record is malformed, or has bytes left over.
    pub fn decode(&self, payload: Payload<'_>) -> Result<String, RecordError> {
        self.dialect.decode(payload)
    }

    /// Like [`Self::decode`]. Also returns whether the JSON leaves out fields of a Protobuf record, because the schema
    /// lacks their numbers or gives them another wire type.
    ///
    /// # Errors
    /// As [`Self::decode`].
    pub fn decode_noting_unknown(&self, payload: Payload<'_>) -> Result<(String, bool), RecordError> {
        self.dialect.decode_noting_unknown(payload)
    }

    /// Returns a record of this schema as the JSON of `reader`, another version: with its names and its defaults.
    ///
    /// # Errors
    /// If the record is malformed, or `reader` cannot read it.
    pub fn decode_for(&self, reader: &Self, payload: Payload<'_>) -> Result<String, RecordError> {
        if self.format != reader.format {
            return Err(RecordError::new(format!("the record is in {}, not in {}", self.format, reader.format)));
        }
        self.dialect.decode_for(&*reader.dialect, payload)
    }

    /// Appends the record for `json` to `out`, which usually has the [`prefix`](crate::wire::prefix). Protobuf begins
    /// with the indexes of `message`, which is the file's first message if it is not given.
    ///
    /// # Errors
    /// If `json` does not fit the schema. `out` may then have a part of the record.
    pub fn encode(&self, json: &str, message: Option<&str>, out: &mut Vec<u8>) -> Result<(), RecordError> {
        if message.is_some() && self.format != Format::Protobuf {
            return Err(RecordError::new(format!("only Protobuf has messages, and the schema is {}", self.format)));
        }
        self.dialect.encode(json, message, out)
    }

    /// Returns a number that two records of this schema share only if they have the same [shape](Self::shape).
    ///
    /// # Errors
    /// If the record names a Protobuf message, or a branch of Avro's union, that the schema lacks.
    pub fn variant(&self, payload: Payload<'_>) -> Result<usize, RecordError> {
        self.dialect.variant(payload)
    }

    /// Returns the type of a record. It depends only on the schema and on the record's [variant](Self::variant).
    ///
    /// # Errors
    /// As [`Self::variant`].
    pub fn shape(&self, payload: Payload<'_>) -> Result<Shape, RecordError> {
        self.dialect.shape(payload)
    }

    /// Appends the values of a record to `out`. `shape` must be the [shape](Self::shape) of that record.
    ///
    /// # Errors
    /// If the record is malformed, or a value does not fit its shape. `out` may then have a part of the record.
    pub fn read(&self, shape: &Shape, payload: Payload<'_>, out: &mut Tokens) -> Result<(), RecordError> {
        self.dialect.read(shape, payload, out)
    }

    /// Returns which type a record has. It depends only on the schema and on the record's [variant](Self::variant).
    ///
    /// # Errors
    /// As [`Self::variant`].
    pub fn record_type(&self, payload: Payload<'_>) -> Result<RecordType, RecordError> {
        self.dialect.record_type(payload)
    }

    /// Returns a record's body without some fields, or `None` if it is malformed or has none of them. A record of Avro
    /// cannot lack a field, so it becomes JSON.
    pub fn without(&self, payload: Payload<'_>, omission: &Omission) -> Option<Vec<u8>> {
        self.dialect.without(payload, omission)
    }

    /// Returns JSON with the schema's fields, for a person to fill in.
    pub fn example(&self) -> String {
        self.dialect.example()
    }
}

fn check_sizes(text: &str, referenced: &[Referenced]) -> Result<(), SchemaError> {
    let reached_bytes: usize = referenced.iter().map(|it| it.text.len()).sum();
    if text.len() > SCHEMA_BYTES_MAX {
        let what = format!("the schema has {} bytes, above the limit of {SCHEMA_BYTES_MAX}", text.len());
        Err(SchemaError::too_large(what + "; move parts of it into references"))
    } else if reached_bytes > REACHED_BYTES_MAX {
        let what = format!("its references have {reached_bytes} bytes, above the limit of {REACHED_BYTES_MAX}");
        Err(SchemaError::too_large(what))
    } else if referenced.len() > REACHED_MAX {
        Err(SchemaError::new(format!("it reaches {} schemas, above the limit of {REACHED_MAX}", referenced.len())))
    } else if text.trim().is_empty() {
        Err(SchemaError::new("the schema is empty"))
    } else {
        Ok(())
    }
}
