//! Protocol Buffers, `proto2` and `proto3`.
//!
//! ```text
//! text -------> scan -> protox --.
//!                                 +-> descriptor::File -> link -> options -> print
//! descriptor -> scan -> prost ---'                         |
//!                                                        Types -> compatibility, check, decode, encode, example
//! ```
//!
//! Input that is not in the canonical form is printed in that form and parsed again. This makes a text and its
//! descriptor equal, and proves that the printed text can be parsed.

mod builtin;
mod check;
mod compatibility;
mod decode;
mod descriptor;
mod encode;
mod example;
mod indexes;
mod link;
mod literals;
mod omission;
mod options;
mod print;
mod reader;
mod scan;
mod source;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod twin;
mod typed;
mod types;
mod validate;
mod values;

use std::any::Any;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message as _;

use self::compatibility::Demand;
use self::link::Linker;
use self::source::Source;
use self::types::{MessageId, Types};
use crate::dialect::{Dialect, Form, MapSpelling, Newer, Referenced, Strictness};
use crate::error::{RecordError, SchemaError};
use crate::limits::{COMPARISON_STEPS_MAX, LEVELS_MAX, SCHEMA_BYTES_MAX};
use crate::typed::{Nesting, Omission, RecordType, Shape, Tokens};
use crate::wire::Payload;

/// Maximum number of times that a schema is parsed. By the last pass, printing must no longer change its text.
const PASSES_MAX: usize = 3;

/// A `.proto` file with the types of all its imports.
#[derive(Debug)]
pub(crate) struct Protobuf {
    canonical: String,
    normalized: String,
    /// The text in [`Form::Sought`]; `None` if the schema has no map.
    sought: Option<String>,
    descriptor: Vec<u8>,
    types: Types,
    maps: MapSpelling,
    behind_map: Option<BehindMap>,
}

/// A nested message that follows a map, and the texts that only a schema with such a message needs.
#[derive(Debug)]
struct BehindMap {
    message: MessageId,
    with_entries: String,
    normalized_with_entries: String,
    maps_last: String,
}

/// Parses the text of a `.proto` file, or a `FileDescriptorProto` in base64.
pub(crate) fn parse(text: &str, referenced: &[Referenced], strictness: Strictness) -> Result<Protobuf, SchemaError> {
    let mut printed: Option<String> = None;
    let mut maps_of_input = None;
    for _ in 0..PASSES_MAX {
        let schema = match &printed {
            None => compile(text, referenced, strictness)?,
            Some(printed) => compile(printed, referenced, strictness)
                .map_err(|error| SchemaError::new(format!("it is not valid as `.proto` text: {error}")))?,
        };
        let maps = *maps_of_input.get_or_insert(schema.maps);
        if schema.canonical == printed.as_deref().unwrap_or(text) {
            return Ok(Protobuf { maps, ..schema });
        }
        if schema.canonical.len() > SCHEMA_BYTES_MAX {
            let what = format!("with full names the schema is above the limit of {SCHEMA_BYTES_MAX} bytes");
            return Err(SchemaError::too_large(what + "; move parts of it into references"));
        }
        printed = Some(schema.canonical);
    }
    Err(SchemaError::new("it cannot be written as `.proto` text"))
}

fn compile(text: &str, referenced: &[Referenced], strictness: Strictness) -> Result<Protobuf, SchemaError> {
    let (mut file, source) = Source::read(text)?;
    let mut linker = Linker::new(referenced);
    linker.link(&mut file, &source)?;
    let types = Types::new(linker.imported(), &file);
    // A file that only re-exports another one has the maps of that one.
    let exported = referenced.iter().find(|it| it.name == types.file_name && !it.name.is_empty());
    let maps = match exported {
        Some(exported) => Source::read(&exported.text)?.1.maps,
        None => source.maps,
    };
    validate::linked(&mut file, &types, strictness).map_err(|fault| source.error(fault))?;
    options::interpret(&mut file, linker.pool(), strictness).map_err(|fault| source.error(fault))?;
    let canonical = print::file(&file, &types, Form::Canonical)?;
    let normalized = print::file(&file, &types, Form::Normalized)?;
    let sought = canonical.contains("map<").then(|| print::file(&file, &types, Form::Sought)).transpose()?;
    let behind_map = match indexes::behind_map(&types, &types.roots) {
        Some(message) => Some(BehindMap {
            message,
            with_entries: print::file(&file, &types, Form::WithEntries)?,
            normalized_with_entries: print::file(&file, &types, Form::NormalizedWithEntries)?,
            maps_last: print::file(&file, &types, Form::MapsLast)?,
        }),
        None => None,
    };
    // A descriptor needs a file name, and a schema has none. Confluent's registry uses this name too.
    file.name = "default".into();
    Ok(Protobuf { canonical, normalized, sought, descriptor: file.encode_to_vec(), types, maps, behind_map })
}

impl Protobuf {
    fn of(other: &dyn Any) -> &Self {
        other.downcast_ref().expect("both schemas have the same format")
    }

    fn has_unknown_fields(&self, payload: Payload<'_>) -> bool {
        indexes::read(&self.types, payload)
            .is_ok_and(|(message, body)| check::has_unknown_fields(&self.types, message, body, LEVELS_MAX))
    }
}

impl Dialect for Protobuf {
    fn text(&self, form: Form) -> String {
        match (form, &self.behind_map) {
            (Form::WithEntries, Some(texts)) => texts.with_entries.clone(),
            (Form::NormalizedWithEntries, Some(texts)) => texts.normalized_with_entries.clone(),
            (Form::MapsLast, Some(texts)) => texts.maps_last.clone(),
            (Form::Canonical | Form::WithEntries, _) => self.canonical.clone(),
            (Form::Normalized | Form::NormalizedWithEntries | Form::MapsLast, _) => self.normalized.clone(),
            (Form::Sought, _) => self.sought.as_ref().unwrap_or(&self.normalized).clone(),
            (Form::Serialized, _) => BASE64_STANDARD.encode(&self.descriptor),
        }
    }

    fn cannot_read(&self, writer: &dyn Any, newer: Newer) -> Vec<String> {
        compatibility::reasons(&self.types, &Self::of(writer).types, newer, Demand::Parses, COMPARISON_STEPS_MAX)
    }

    fn misreads(&self, writer: &dyn Any, newer: Newer) -> Vec<String> {
        compatibility::reasons(&self.types, &Self::of(writer).types, newer, Demand::SameValues, COMPARISON_STEPS_MAX)
    }

    fn record_name(&self, payload: Payload<'_>) -> Result<Option<String>, RecordError> {
        let (message, _) = indexes::read(&self.types, payload)?;
        Ok(Some(self.types[message].name.clone()))
    }

    fn message_behind_map(&self) -> Option<(&str, MapSpelling)> {
        self.behind_map.as_ref().map(|it| (self.types[it.message].name.as_str(), self.maps))
    }

    fn other_record_name(&self, payload: Payload<'_>) -> Option<String> {
        self.behind_map.as_ref()?;
        let (message, body) = indexes::read(&self.types, payload).ok()?;
        let (other, _) = indexes::read_counting(&self.types, payload, false).ok()?;
        let fits = |id| check::record(&self.types, id, body).is_ok();
        let fits_wholly = |id| fits(id) && !check::has_unknown_fields(&self.types, id, body, LEVELS_MAX);
        // Only Java with two settings at once skips entries that the text declares. So that needs a sign in the record.
        let is_doubtful = || self.maps == MapSpelling::Short || (!fits_wholly(message) && fits_wholly(other));
        (other != message && fits(other) && is_doubtful()).then(|| self.types[other].name.clone())
    }

    fn check(&self, payload: Payload<'_>) -> Result<(), RecordError> {
        let (message, body) = indexes::read(&self.types, payload)?;
        Ok(check::record(&self.types, message, body)?)
    }

    fn decode(&self, payload: Payload<'_>) -> Result<String, RecordError> {
        Ok(self.decode_noting_unknown(payload)?.0)
    }

    fn decode_noting_unknown(&self, payload: Payload<'_>) -> Result<(String, bool), RecordError> {
        let (message, body) = indexes::read(&self.types, payload)?;
        let decoded = decode::record(&self.types, message, body).map_err(RecordError::from);
        decoded.map_err(|error| match self.other_record_name(payload) {
            Some(other) => RecordError::new(format!("{error}; if Java or Go wrote it, it may be a `{other}`")),
            None => error,
        })
    }

    fn decode_for(&self, reader: &dyn Any, payload: Payload<'_>) -> Result<String, RecordError> {
        let (message, body) = indexes::read(&self.types, payload)?;
        let (reader, name) = (Self::of(reader), &self.types[message].name);
        let missing = || RecordError::new(format!("the record is a `{name}`, which the reader's schema lacks"));
        match decode::for_reader(&reader.types, reader.types.message(name).ok_or_else(missing)?, body)? {
            // By the writer's own schema, the cut number is the value.
            (_, Some(field)) if !std::ptr::eq(self, reader) => {
                Err(RecordError::new(format!("`{field}` has a number that does not fit the reader's type; widen that")))
            }
            (json, _) => Ok(json),
        }
    }

    fn encode(&self, json: &str, message: Option<&str>, out: &mut Vec<u8>) -> Result<(), RecordError> {
        let message = indexes::write(&self.types, message, out)?;
        encode::record(&self.types, message, json, out)
    }

    fn variant(&self, payload: Payload<'_>) -> Result<usize, RecordError> {
        Ok(indexes::read(&self.types, payload)?.0.0)
    }

    fn shape(&self, payload: Payload<'_>) -> Result<Shape, RecordError> {
        Ok(typed::shape(&self.types, indexes::read(&self.types, payload)?.0, &mut Nesting::new()))
    }

    fn read(&self, shape: &Shape, payload: Payload<'_>, out: &mut Tokens) -> Result<(), RecordError> {
        let (message, body) = indexes::read(&self.types, payload)?;
        check::encoding(&self.types, message, body, LEVELS_MAX)?;
        out.is_partial |= self.has_unknown_fields(payload) || self.other_record_name(payload).is_some();
        typed::Reader { types: &self.types, out }.message(message, &[reader::Value::Bytes(body)], shape)
    }

    fn record_type(&self, payload: Payload<'_>) -> Result<RecordType, RecordError> {
        let (message, _) = indexes::read(&self.types, payload)?;
        Ok(RecordType { name: Some(self.types[message].name.clone()), has_others: self.types.roots != [message] })
    }

    fn without(&self, payload: Payload<'_>, omission: &Omission) -> Option<Vec<u8>> {
        let (message, body) = indexes::read(&self.types, payload).ok()?;
        let indexes = &payload.body[..payload.body.len() - body.len()];
        let rest = omission::without(&self.types, message, body, omission);
        (rest != body).then(|| [indexes, &rest].concat())
    }

    fn example(&self) -> String {
        example::record(&self.types)
    }
}
