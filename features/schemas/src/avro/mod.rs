//! Apache Avro. Where the specification leaves a choice, this module does what Avro's Java library does, because
//! Confluent's registry uses that library. `tests/schemas/avro` compares the two.

mod binary;
mod compatibility;
mod decimal;
mod decode;
mod defaults;
mod encode;
mod example;
mod fault;
pub(crate) mod flat;
mod parse;
mod print;
mod resolve;
#[cfg(test)]
mod tests;
mod times;
#[cfg(test)]
mod twin;
mod typed;
mod types;

use std::any::Any;
use std::borrow::Cow;
use std::collections::BTreeMap;

use self::binary::Cursor;
use self::compatibility::Compared;
pub(crate) use self::parse::parse;
use self::types::{Type, TypeId, Types};
use crate::dialect::{Dialect, Form, Newer};
use crate::error::RecordError;
use crate::typed::{Declared, Nesting, RecordType, Shape, Tokens};
use crate::wire::Payload;

/// A parsed Avro schema.
#[derive(Debug)]
pub(crate) struct Avro {
    /// Its own types, and those of its references.
    types: Types,
    root: TypeId,
    /// The types that have a known `connect.name`.
    declared: BTreeMap<TypeId, Declared>,
    canonical: String,
    /// The normalized text; `None` if it equals `canonical`. Printing recurses, so it is done on the parser's stack.
    normalized: Option<String>,
}

impl Avro {
    fn of(other: &dyn Any) -> &Self {
        other.downcast_ref().expect("`Schema` has compared the formats")
    }

    /// Whether the whole schema is `bytes`. Confluent's serializers then leave out the length.
    fn is_bytes(&self) -> bool {
        matches!(self.types[self.root], Type::Bytes(_))
    }

    /// Returns a record in Avro's standard encoding, by adding the length that a record of `bytes` lacks.
    fn standard<'a>(&self, body: &'a [u8]) -> Cow<'a, [u8]> {
        if !self.is_bytes() {
            return Cow::Borrowed(body);
        }
        let mut with_length = Vec::new();
        binary::put_bytes(&mut with_length, body);
        Cow::Owned(with_length)
    }
}

impl Dialect for Avro {
    fn text(&self, form: Form) -> String {
        self.normalized.as_ref().filter(|_| form.is_sorted()).unwrap_or(&self.canonical).clone()
    }

    fn cannot_read(&self, writer: &dyn Any, newer: Newer) -> Vec<String> {
        compatibility::cannot_read(self, Self::of(writer), newer, Compared::Types)
    }

    fn misreads(&self, writer: &dyn Any, newer: Newer) -> Vec<String> {
        compatibility::cannot_read(self, Self::of(writer), newer, Compared::Meanings)
    }

    /// For a union, returns the name of the branch that the record has.
    fn record_name(&self, payload: Payload<'_>) -> Result<Option<String>, RecordError> {
        let id = typed::root(self, &mut Cursor::new(payload.body))?;
        Ok(self.types[id].name().map(|name| name.full.clone()))
    }

    fn check(&self, payload: Payload<'_>) -> Result<(), RecordError> {
        if let Type::Bytes(None) = self.types[self.root] {
            return Ok(());
        }
        Ok(binary::check(self, &self.standard(payload.body))?)
    }

    fn decode(&self, payload: Payload<'_>) -> Result<String, RecordError> {
        Ok(decode::decode(self, &self.standard(payload.body), payload.body.len())?)
    }

    fn decode_for(&self, reader: &dyn Any, payload: Payload<'_>) -> Result<String, RecordError> {
        let reader = Self::of(reader);
        let resolved = resolve::resolve(reader, self, &self.standard(payload.body))?;
        Ok(decode::decode(reader, &resolved, payload.body.len())?)
    }

    fn encode(&self, json: &str, _message: Option<&str>, out: &mut Vec<u8>) -> Result<(), RecordError> {
        if !self.is_bytes() {
            return Ok(encode::encode(self, json, out)?);
        }
        let mut with_length = Vec::new();
        encode::encode(self, json, &mut with_length)?;
        out.extend_from_slice(Cursor::new(&with_length).bytes()?);
        Ok(())
    }

    fn variant(&self, payload: Payload<'_>) -> Result<usize, RecordError> {
        Ok(typed::root(self, &mut Cursor::new(payload.body))?.0)
    }

    fn shape(&self, payload: Payload<'_>) -> Result<Shape, RecordError> {
        Ok(typed::shape(self, TypeId(self.variant(payload)?), &mut Nesting::new()))
    }

    fn read(&self, shape: &Shape, payload: Payload<'_>, out: &mut Tokens) -> Result<(), RecordError> {
        Ok(typed::read(self, shape, &self.standard(payload.body), out)?)
    }

    fn record_type(&self, payload: Payload<'_>) -> Result<RecordType, RecordError> {
        let of = &self.types[TypeId(self.variant(payload)?)];
        Ok(match &self.types[self.root] {
            Type::Union(union) => {
                RecordType { name: Some(of.label().to_owned()), has_others: union.branches.len() > 1 }
            }
            _ => RecordType { name: of.name().map(|name| name.full.clone()), has_others: false },
        })
    }

    fn example(&self) -> String {
        example::example(self)
    }
}
