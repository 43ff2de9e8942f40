//! Messages as [shapes](Shape), and records as [tokens](Token).

use super::decode::{self, Longs, TIMESTAMP_SECONDS};
use super::descriptor::Type;
use super::reader::Value;
use super::types::{Field, MessageId, Target, Types, WellKnown};
use super::values::Values;
use crate::error::RecordError;
use crate::typed::{Declared, Member, Nesting, Scalar, Shape, Token, Tokens};

pub(super) fn shape(types: &Types, id: MessageId, nesting: &mut Nesting<MessageId>) -> Shape {
    let message = &types[id];
    match message.well_known {
        Some(WellKnown::Timestamp) => Shape::Scalar(Scalar::Timestamp),
        Some(WellKnown::Wrapper) if !message.fields[0].is_repeated() => single(types, &message.fields[0], nesting),
        Some(WellKnown::Wrapper | WellKnown::Any | WellKnown::Value) => Shape::Scalar(Scalar::Json),
        Some(WellKnown::Duration | WellKnown::FieldMask) | None => nesting.enter(id, message.fields.len(), |nesting| {
            let members = message.fields.iter().map(|field| {
                let shape = match field.target {
                    Target::Message(entry) if field.is_map => {
                        Shape::Map(single(types, &types[entry].fields[1], nesting).into())
                    }
                    _ if field.is_repeated() => Shape::List(single(types, field, nesting).into()),
                    _ => single(types, field, nesting),
                };
                Member {
                    number: Some(format!("{}#{}", message.name, field.number)),
                    declared: declared(types, field),
                    default: Some(default(types, field)),
                    ..Member::new(&field.name, shape)
                }
            });
            Shape::Struct(members.collect())
        }),
    }
}

fn default(types: &Types, field: &Field) -> String {
    if field.has_presence || field.is_repeated() {
        return "null".to_owned();
    }
    decode::scalar(types, field, types.default_of(field), Longs::Numbers)
}

fn declared(types: &Types, field: &Field) -> Option<Declared> {
    let Target::Message(id) = field.target else { return None };
    if let Some(options) = &field.decimal_options {
        let options = String::from_utf8_lossy(options);
        let fixed =
            parameter(&options, "scale").and_then(|scale| Declared::decimal(parameter(&options, "precision"), scale));
        return fixed.or(Some(Declared::VariableDecimal));
    }
    match types[id].name.as_str() {
        "google.type.Date" => Some(Declared::Date),
        "google.type.TimeOfDay" => Some(Declared::Time { digits: 9 }),
        _ if field.is_map => declared(types, &types[id].fields[1]),
        _ => None,
    }
}

/// Finds a number in `(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }`, which is still text here.
fn parameter(options: &str, name: &str) -> Option<u32> {
    options.split(['{', '}']).find_map(|entry| {
        let strings: Vec<&str> = entry.split(['"', '\'']).skip(1).step_by(2).collect();
        match strings[..] {
            [key, value] | [value, key] if key == name => value.parse().ok(),
            _ => None,
        }
    })
}

fn single(types: &Types, field: &Field, nesting: &mut Nesting<MessageId>) -> Shape {
    if let Target::Message(id) = field.target {
        return shape(types, id, nesting);
    }
    Shape::Scalar(match field.kind {
        Type::Bool => Scalar::Boolean,
        Type::Int32 | Type::Sint32 | Type::Sfixed32 => Scalar::Int,
        Type::Uint64 | Type::Fixed64 => Scalar::Decimal { precision: 20, scale: 0 },
        Type::Float => Scalar::Float,
        Type::Double => Scalar::Double,
        Type::String | Type::Enum => Scalar::String,
        Type::Bytes => Scalar::Bytes,
        _ => Scalar::Long,
    })
}

/// Reads records whose encoding has been checked.
pub(super) struct Reader<'a> {
    pub(super) types: &'a Types,
    pub(super) out: &'a mut Tokens,
}

impl Reader<'_> {
    pub(super) fn message(&mut self, id: MessageId, parts: &[Value<'_>], shape: &Shape) -> Result<(), RecordError> {
        let message = &self.types[id];
        match shape {
            Shape::Scalar(Scalar::Json) => self.out.push_bytes(decode::part(self.types, id, parts).as_bytes()),
            Shape::Scalar(Scalar::Timestamp) => {
                let values = Values::read(message, parts);
                let (seconds, nanos) = (values.last(0).number() as i64, values.last(1).number() as i64);
                if !TIMESTAMP_SECONDS.contains(&seconds) || !(0..1_000_000_000).contains(&nanos) {
                    return Err(RecordError::new(format!(
                        "the timestamp of {seconds} s and {nanos} ns is out of range"
                    )));
                }
                self.out.is_rounded |= nanos % 1000 != 0;
                self.out.list.push(Token::Integer(seconds * 1_000_000 + nanos / 1000));
            }
            Shape::Struct(members) => {
                let values = Values::read(message, parts);
                self.out.list.push(Token::Group(members.len()));
                for (index, (field, member)) in message.fields.iter().zip(members).enumerate() {
                    self.field(field, values.of(index), &member.shape).map_err(|error| error.in_field(&field.name))?;
                }
            }
            _ => self.single(&message.fields[0], Values::read(message, parts).of(0), shape)?,
        }
        Ok(())
    }

    fn field(&mut self, field: &Field, values: &[Value<'_>], shape: &Shape) -> Result<(), RecordError> {
        match (shape, field.target) {
            (Shape::Map(shape), Target::Message(entry)) => {
                let entry = &self.types[entry];
                let entries = decode::sorted_entries(entry, values);
                self.out.list.push(Token::Group(entries.len()));
                for ((_, key), value) in entries {
                    self.out.count_item()?;
                    self.out.is_partial |= !entry.fields[0].needs_utf8 && key.contains(char::REPLACEMENT_CHARACTER);
                    self.out.push_bytes(key.as_bytes());
                    self.single(&entry.fields[1], &value, shape)?;
                }
            }
            (Shape::List(shape), _) => {
                self.out.list.push(Token::Group(values.len()));
                for value in values.chunks(1) {
                    self.out.count_item()?;
                    self.single(field, value, shape)?;
                }
            }
            _ if values.is_empty() && field.has_presence => self.out.list.push(Token::Null),
            _ => self.single(field, values, shape)?,
        }
        Ok(())
    }

    fn single(&mut self, field: &Field, values: &[Value<'_>], shape: &Shape) -> Result<(), RecordError> {
        if let Target::Message(id) = field.target {
            return self.message(id, values, shape);
        }
        let value = values.last().copied().unwrap_or_else(|| self.types.default_of(field));
        let (bits, out) = (value.number(), &mut *self.out);
        match field.kind {
            Type::Enum => match self.types.enum_of(field.target).and_then(|it| it.name_of(bits as i32)) {
                Some(name) => out.push_bytes(name.as_bytes()),
                None => out.push_bytes((bits as i32).to_string().as_bytes()),
            },
            Type::String if !field.needs_utf8 && str::from_utf8(value.bytes()).is_err() => {
                return Err(RecordError::new("a string is not UTF-8"));
            }
            Type::String | Type::Bytes => out.push_bytes(value.bytes()),
            Type::Bool => out.list.push(Token::Integer((bits != 0).into())),
            Type::Double => out.list.push(Token::Fraction(f64::from_bits(bits))),
            Type::Float => out.list.push(Token::Fraction(f32::from_bits(bits as u32).into())),
            Type::Uint64 | Type::Fixed64 => out.list.push(Token::Decimal(bits.into())),
            _ => out.list.push(Token::Integer(field.integer(bits) as i64)),
        }
        Ok(())
    }
}
