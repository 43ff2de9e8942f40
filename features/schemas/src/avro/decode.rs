//! Turns a record into plain JSON, from which `encode` makes the same record.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Avro;
use super::binary::{Blocks, Cursor, deeper, output_max};
use super::fault::Fault;
use super::times::Time;
use super::types::{DURATION_PARTS, Fixed, Meaning, Record, Shape, Type, TypeId, Types, Union};
use crate::json::{push_double, push_float, push_quoted, quoted};
use crate::limits::values_max;
use crate::wire::SchemaId;

/// `source_bytes` is the size of the record as it was written, before it got a reader's defaults.
pub(super) fn decode(schema: &Avro, record: &[u8], source_bytes: usize) -> Result<String, Fault> {
    let cursor = Cursor { rest: record, values_left: values_max(record.len().max(source_bytes)) };
    let out = String::with_capacity(2 * record.len());
    let mut decoder = Decoder { types: &schema.types, cursor, out, out_max: output_max(source_bytes) };
    decoder.value(schema.root, 0)?;
    decoder.cursor.finish()?;
    Ok(decoder.out)
}

/// Returns the JSON of the value at `cursor`, and moves behind it.
pub(super) fn part<'a>(types: &'a Types, id: TypeId, cursor: &mut Cursor<'a>) -> Result<String, Fault> {
    let out_max = output_max(cursor.rest.len());
    let mut decoder = Decoder { types, cursor: Cursor { ..*cursor }, out: String::new(), out_max };
    decoder.value(id, 0)?;
    *cursor = decoder.cursor;
    Ok(decoder.out)
}

struct Decoder<'a> {
    types: &'a Types,
    cursor: Cursor<'a>,
    out: String,
    out_max: usize,
}

/// The name of the only member, if the value is an object with one member.
type OnlyKey<'a> = Result<Option<&'a str>, Fault>;

impl<'a> Decoder<'a> {
    fn value(&mut self, id: TypeId, level: usize) -> OnlyKey<'a> {
        let of = &self.types[id];
        self.cursor.count(usize::from(!matches!(of, Type::Union(_))))?;
        let only_key = match of {
            Type::Union(union) => self.union(union, level).map(|()| None),
            Type::Record(record) => self.record(record, deeper(level)?),
            Type::Array(items) => self.array(*items, deeper(level)?).map(|()| None),
            Type::Map(values) => self.map(*values, deeper(level)?),
            _ => self.scalar(of).map(|()| None),
        }?;
        if self.out.len() > self.out_max {
            return Err(Fault::new(format!("the record has more than {} bytes as JSON", self.out_max)));
        }
        Ok(only_key)
    }

    /// Wraps the value as `{"label": value}` if `encode` could take the plain one for another branch.
    fn union(&mut self, union: &Union, level: usize) -> Result<(), Fault> {
        let (index, start) = (self.cursor.branch(union)?, self.out.len());
        let only_key = self.value(union.branches[index], level)?;
        let shape = self.types[union.branches[index]].shape();
        // NaN is a string, and a time that has no text is a number.
        let is_unusual = self.out[start..].starts_with('"') != (shape == Shape::String);
        let has_rival = union.branches.len() - union.shapes[Shape::Null as usize] > 1;
        let looks_wrapped = only_key.is_some_and(|key| union.wrapped(key).is_some());
        if union.shapes[shape as usize] > 1 || (is_unusual && has_rival) || looks_wrapped {
            self.out.insert_str(start, &format!("{{{}:", quoted(&union.labels[index])));
            self.out.push('}');
        }
        Ok(())
    }

    fn record(&mut self, record: &'a Record, level: usize) -> OnlyKey<'a> {
        self.out.push('{');
        for (index, field) in record.fields.iter().enumerate() {
            let name = &record.field_names[index];
            self.key(index, name);
            self.value(field.id, level).map_err(|fault| fault.in_field(name))?;
        }
        self.out.push('}');
        Ok((record.fields.len() == 1).then(|| &record.field_names[0]))
    }

    fn array(&mut self, items: TypeId, level: usize) -> Result<(), Fault> {
        let mut blocks = Blocks::default();
        self.out.push('[');
        while let Some(index) = self.cursor.next_item(&mut blocks)? {
            if index > 0 {
                self.out.push(',');
            }
            self.value(items, level).map_err(|fault| fault.in_item(index))?;
        }
        self.out.push(']');
        Ok(())
    }

    fn map(&mut self, values: TypeId, level: usize) -> OnlyKey<'a> {
        let (mut blocks, mut only_key) = (Blocks::default(), None);
        self.out.push('{');
        while let Some(index) = self.cursor.next_item(&mut blocks)? {
            let key = self.cursor.string()?;
            only_key = (index == 0).then_some(key);
            self.key(index, key);
            self.value(values, level).map_err(|fault| fault.in_entry(key))?;
        }
        self.out.push('}');
        Ok(only_key)
    }

    fn scalar(&mut self, of: &Type) -> Result<(), Fault> {
        let Self { cursor, out, .. } = self;
        match of {
            Type::Null => out.push_str("null"),
            Type::Boolean => out.push_str(if cursor.boolean()? { "true" } else { "false" }),
            Type::Int(time) => integer(out, cursor.int()?.into(), *time),
            Type::Long(time) => integer(out, cursor.long()?, *time),
            Type::Float => {
                let value = f32::from_le_bytes(cursor.array()?);
                push_float(out, value);
            }
            Type::Double => {
                let value = f64::from_le_bytes(cursor.array()?);
                push_double(out, value);
            }
            Type::Bytes(None) => base64(out, cursor.bytes()?),
            Type::Bytes(Some(decimal)) => out.push_str(&decimal.format(cursor.decimal()?)),
            Type::String => push_quoted(out, cursor.string()?),
            Type::Enum(it) => push_quoted(out, &it.symbols[cursor.symbol(it)?]),
            Type::Fixed(it) => fixed(out, cursor, it)?,
            Type::Union(_) | Type::Record(_) | Type::Array(_) | Type::Map(_) => unreachable!("`value` takes these"),
        }
        Ok(())
    }

    fn key(&mut self, index: usize, name: &str) {
        if index > 0 {
            self.out.push(',');
        }
        push_quoted(&mut self.out, name);
        self.out.push(':');
    }
}

fn integer(out: &mut String, value: i64, time: Option<Time>) {
    match time.and_then(|time| time.format(value)) {
        Some(text) => push_quoted(out, &text),
        None => _ = write!(out, "{value}"),
    }
}

fn fixed(out: &mut String, cursor: &mut Cursor<'_>, of: &Fixed) -> Result<(), Fault> {
    match of.meaning {
        Meaning::Bytes => base64(out, cursor.take(of.size)?),
        Meaning::Decimal(decimal) => out.push_str(&decimal.format(cursor.take(of.size)?)),
        Meaning::Uuid => push_quoted(out, &SchemaId::Guid(cursor.array()?).to_string()),
        Meaning::Duration => {
            for (before, part) in ['{', ',', ','].into_iter().zip(DURATION_PARTS) {
                _ = write!(out, "{before}\"{part}\":{}", u32::from_le_bytes(cursor.array()?));
            }
            out.push('}');
        }
    }
    Ok(())
}

fn base64(out: &mut String, bytes: &[u8]) {
    out.push('"');
    STANDARD.encode_string(bytes, out);
    out.push('"');
}
