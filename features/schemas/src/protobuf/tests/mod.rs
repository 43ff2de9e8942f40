//! Tests of Protobuf through [`Schema`].

mod compatibility;
mod maps;
mod parsing;
mod printing;
mod random;
mod records;

use crate::wire::Payload;
use crate::{Format, Referenced, Schema, SchemaError, Strictness};

fn parse(text: &str, referenced: &[(&str, &str)]) -> Result<Schema, SchemaError> {
    let referenced = referenced.iter().map(|(name, text)| Referenced { name: (*name).into(), text: (*text).into() });
    Schema::parse(Format::Protobuf, text, &referenced.collect::<Vec<_>>(), Strictness::Strict)
}

/// Parses `proto3`, unless `text` has its own syntax.
fn schema(text: &str) -> Schema {
    parse(&with_syntax(text), &[]).unwrap_or_else(|error| panic!("{error}\n{text}"))
}

fn with_syntax(text: &str) -> String {
    if text.starts_with("syntax") { text.into() } else { format!("syntax = 'proto3'; {text}") }
}

fn encode(schema: &Schema, json: &str) -> Result<Vec<u8>, String> {
    let mut record = Vec::new();
    schema.encode(json, None, &mut record).map(|()| record).map_err(|error| error.to_string())
}

fn decode(schema: &Schema, record: &[u8]) -> Result<String, String> {
    schema.decode(Payload::new(record)).map_err(|error| error.to_string())
}

/// Returns a field of the wire type 2.
fn delimited(number: u32, value: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    prost::encoding::bytes::encode(number, &value.to_vec(), &mut field);
    field
}
