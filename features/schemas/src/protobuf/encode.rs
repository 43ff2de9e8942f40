//! Turns JSON in Protobuf's standard mapping into a record. It also accepts all that `decode` writes.
//!
//! Fields are written by number and maps by key, so equal JSON gives equal bytes, and a key keeps its partition.

use std::collections::BTreeMap;
use std::ops::Range;

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use prost::encoding::encode_varint;
use prost_reflect::prost_types::{Duration, Timestamp};

use super::check::{self, Misfit};
use super::decode::{DURATION_SECONDS_MAX, TIMESTAMP_SECONDS, snake_case};
use super::descriptor::{Type, keyword};
use super::reader::{DELIMITED, FIXED32, FIXED64, GROUP, GROUP_END, TOO_DEEP, VARINT};
use super::types::{Field, Message, MessageId, Target, Types, WellKnown};
use crate::error::RecordError;
use crate::json::{Json, Kind};
use crate::limits::LEVELS_MAX;

pub(super) fn record(types: &Types, message: MessageId, json: &str, out: &mut Vec<u8>) -> Result<(), RecordError> {
    out.reserve(json.len());
    // Each message may have a list or a map around the next one.
    let json = Json::parse(json, 2 * LEVELS_MAX + 1).map_err(|error| RecordError::new(error.to_string()))?;
    let start = out.len();
    Encoder { types }.message(message, &json, LEVELS_MAX, out)?;
    Ok(check::record(types, message, &out[start..])?)
}

/// Appends to `out`. After a fault, that has a part of the record.
#[derive(Clone, Copy)]
struct Encoder<'a> {
    types: &'a Types,
}

impl Encoder<'_> {
    fn message(self, id: MessageId, json: &Json, levels_left: usize, out: &mut Vec<u8>) -> Result<(), Misfit> {
        let message = &self.types[id];
        let levels_left = levels_left.checked_sub(1).ok_or(TOO_DEEP)?;
        match (message.well_known, &json.kind) {
            (Some(WellKnown::Wrapper), _) => self.field(&message.fields[0], json, levels_left, out),
            (Some(WellKnown::Value), kind) => {
                let index = match kind {
                    Kind::Null => 0,
                    Kind::Number(_) => 1,
                    Kind::String(_) => 2,
                    Kind::Bool(_) => 3,
                    Kind::Object(_) => 4,
                    Kind::Array(_) => 5,
                };
                self.field(&message.fields[index], json, levels_left, out)
            }
            (Some(WellKnown::Any), Kind::Object(members)) => self.any(json, members, levels_left, out),
            (_, Kind::Object(members)) => self.members(message, members, false, levels_left, out),
            (Some(well_known), Kind::String(text)) => {
                from_text(well_known, text, out).ok_or_else(|| misfit(message, json))
            }
            _ => Err(misfit(message, json)),
        }
    }

    fn members(
        self,
        message: &Message,
        members: &[(String, Json)],
        is_in_any: bool,
        levels_left: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Misfit> {
        for (index, json) in self.set_fields(message, members, is_in_any)? {
            let field = &message.fields[index];
            self.field(field, json, levels_left, out).map_err(|it| it.within(&field.name))?;
        }
        Ok(())
    }

    /// Returns the members that set a field, by the field's index.
    fn set_fields<'a>(
        self,
        message: &Message,
        members: &'a [(String, Json)],
        is_in_any: bool,
    ) -> Result<BTreeMap<usize, &'a Json>, Misfit> {
        let (mut set, mut chosen, mut next) = (BTreeMap::new(), BTreeMap::new(), 0);
        for (name, json) in members.iter().filter(|(name, _)| !is_in_any || name != "@type") {
            let fault = |cause: String| Misfit::from(cause).within(name);
            let index = message
                .index_named(name, next)
                .ok_or_else(|| fault(format!("`{}` has no such field", message.name)))?;
            next = index + 1;
            let field = &message.fields[index];
            if json.kind == Kind::Null && (field.is_repeated() || !self.has_null(field)) {
                continue;
            }
            if set.insert(index, json).is_some() {
                return Err(fault("it is given twice".into()));
            }
            if let Some(oneof) = field.oneof
                && let Some(other) = chosen.insert(oneof, index)
            {
                let (other, oneof) = (&message.fields[other].name, &message.oneofs[oneof]);
                return Err(fault(format!("`{other}` is in the oneof `{oneof}` too; give only one of them")));
            }
        }
        Ok(set)
    }

    /// Returns whether `null` is a value of the field's type.
    fn has_null(self, field: &Field) -> bool {
        match field.target {
            Target::Message(id) => self.types[id].well_known == Some(WellKnown::Value),
            target => self.types.enum_of(target).is_some_and(|it| it.is_null()),
        }
    }

    fn field(self, field: &Field, json: &Json, levels_left: usize, out: &mut Vec<u8>) -> Result<(), Misfit> {
        match (field.target, &json.kind) {
            (Target::Message(id), Kind::Object(members)) if field.is_map => {
                return self.map(field, &self.types[id], members, levels_left, out);
            }
            _ if field.is_map => return Err(expected("an object", json)),
            (_, Kind::Array(items)) if field.is_repeated() => {
                let item = |index: usize, out: &mut Vec<u8>| {
                    self.value(field, &items[index], levels_left, out).map_err(|it| it.within(&index.to_string()))
                };
                if !field.is_packed {
                    for index in 0..items.len() {
                        put_with(field.number, field.wire, out, |out| item(index, out))?;
                    }
                } else if !items.is_empty() {
                    put_with(field.number, DELIMITED, out, |out| (0..items.len()).try_for_each(|at| item(at, out)))?;
                }
            }
            _ if field.is_repeated() => return Err(expected("an array", json)),
            _ => {
                let start = out.len();
                let value = put_with(field.number, field.wire, out, |out| self.value(field, json, levels_left, out))?;
                if !field.has_presence && out[value].iter().all(|byte| *byte == 0 && field.wire != DELIMITED) {
                    out.truncate(start);
                }
            }
        }
        Ok(())
    }

    fn map(
        self,
        field: &Field,
        entry: &Message,
        members: &[(String, Json)],
        levels_left: usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Misfit> {
        let (key_field, value_field, mut entries) = (&entry.fields[0], &entry.fields[1], BTreeMap::new());
        for (name, json) in members {
            let key = match name.parse() {
                Ok(key) if key_field.kind == Type::Bool => Kind::Bool(key),
                _ => Kind::String(name.clone()),
            };
            let (mut key_bytes, mut value) = (Vec::new(), Vec::new());
            self.value(key_field, &key.into(), 0, &mut key_bytes).map_err(|it| it.within(name))?;
            self.value(value_field, json, levels_left, &mut value).map_err(|it| it.within(name))?;
            entries.insert(key_bytes, value);
        }
        for (key, value) in entries {
            let mut entry = Vec::new();
            put(1, key_field.wire, &key, &mut entry);
            put(2, value_field.wire, &value, &mut entry);
            put(field.number, DELIMITED, &entry, out);
        }
        Ok(())
    }

    fn any(self, json: &Json, members: &[(String, Json)], levels_left: usize, out: &mut Vec<u8>) -> Result<(), Misfit> {
        if members.is_empty() {
            return Ok(());
        }
        let url = json.get("@type").and_then(Json::as_str).ok_or("an `Any` needs a string `@type`")?;
        let mut value = Vec::new();
        match (json.get("@value"), url.rsplit('/').next().and_then(|name| self.types.message(name))) {
            (Some(raw), _) if members.len() == 2 => {
                value = bytes(raw).ok_or_else(|| expected("base64", raw).within("@value"))?;
            }
            (_, Some(id)) if self.types[id].well_known.is_some() => {
                let inner = json.get("value").filter(|_| members.len() == 2);
                self.message(id, inner.ok_or("this `Any` needs `value`, and nothing else")?, levels_left, &mut value)?;
            }
            (_, Some(id)) => {
                self.members(&self.types[id], members, true, levels_left.checked_sub(1).ok_or(TOO_DEEP)?, &mut value)?;
            }
            (_, None) => return Err(format!("the schema lacks `{url}`; give its bytes in base64 as `@value`").into()),
        }
        put_unless_empty(1, url.as_bytes(), out);
        put_unless_empty(2, &value, out);
        Ok(())
    }

    /// Appends one value without its tag and length.
    fn value(self, field: &Field, json: &Json, levels_left: usize, out: &mut Vec<u8>) -> Result<(), Misfit> {
        match field.target {
            Target::Message(id) => self.message(id, json, levels_left, out),
            _ => self.scalar(field, json, out).ok_or_else(|| self.not_scalar(field, json)),
        }
    }

    fn not_scalar(self, field: &Field, json: &Json) -> Misfit {
        match self.types.enum_of(field.target) {
            Some(it) => expected(&format!("a value of `{}`", it.name), json),
            None if field.kind == Type::Bytes => expected("bytes in base64", json),
            None => expected(&format!("a value of the type `{}`", keyword(field.kind)), json),
        }
    }

    fn scalar(self, field: &Field, json: &Json, out: &mut Vec<u8>) -> Option<()> {
        let enumeration = self.types.enum_of(field.target);
        let bits = match (field.kind, &json.kind) {
            (Type::String, _) => return json.as_str().map(|text| out.extend_from_slice(text.as_bytes())),
            (Type::Bytes, _) => return bytes(json).map(|bytes| out.extend(bytes)),
            (Type::Bool, Kind::Bool(value)) => u64::from(*value),
            (Type::Bool, _) => return None,
            (Type::Enum, Kind::Null) => enumeration.filter(|it| it.is_null()).map(|_| 0)?,
            (Type::Double | Type::Float, Kind::Number(text) | Kind::String(text)) => float(field.kind, text)?,
            (_, Kind::Number(text) | Kind::String(text)) => {
                let value = enumeration.and_then(|it| it.number(text)).map(i128::from).or_else(|| integer(text))?;
                let is_zigzag = matches!(field.kind, Type::Sint32 | Type::Sint64);
                let bits = if is_zigzag { (value << 1) ^ (value >> 127) } else { value } as u64;
                // A value that is out of range reads back as another one.
                Some(bits).filter(|bits| field.integer(*bits) == value)?
            }
            _ => return None,
        };
        match field.wire {
            FIXED64 => out.extend_from_slice(&bits.to_le_bytes()),
            FIXED32 => out.extend_from_slice(&bits.to_le_bytes()[..4]),
            _ => encode_varint(bits, out),
        }
        Some(())
    }
}

fn put_tag(number: u32, wire: u8, out: &mut Vec<u8>) {
    encode_varint(u64::from(number) << 3 | u64::from(wire), out);
}

/// Appends a field whose value `write` appends. Returns the place of that value.
#[inline]
fn put_with<E>(
    number: u32,
    wire: u8,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<Range<usize>, E> {
    put_tag(number, wire, out);
    // Most lengths take one byte.
    if wire == DELIMITED {
        out.push(0);
    }
    let start = out.len();
    write(out)?;
    let length = out.len() - start;
    match wire {
        DELIMITED if length < 0x80 => out[start - 1] = length as u8,
        DELIMITED => {
            let mut varint = Vec::new();
            encode_varint(length as u64, &mut varint);
            out.splice(start - 1..start, varint);
        }
        _ => {}
    }
    let end = out.len();
    if wire == GROUP {
        put_tag(number, GROUP_END, out);
    }
    Ok(end - length..end)
}

fn put(number: u32, wire: u8, value: &[u8], out: &mut Vec<u8>) {
    let Ok(_) = put_with(number, wire, out, |out| {
        out.extend_from_slice(value);
        Ok::<_, std::convert::Infallible>(())
    });
}

fn put_unless_empty(number: u32, value: &[u8], out: &mut Vec<u8>) {
    if !value.is_empty() {
        put(number, DELIMITED, value, out);
    }
}

/// Accepts both alphabets of base64, with or without padding.
fn bytes(json: &Json) -> Option<Vec<u8>> {
    BASE64_STANDARD_NO_PAD.decode(json.as_str()?.trim_end_matches('=').replace('-', "+").replace('_', "/")).ok()
}

fn float(kind: Type, text: &str) -> Option<u64> {
    let (bits, is_finite) = match kind {
        Type::Float => text.parse::<f32>().map(|it| (it.to_bits().into(), it.is_finite())).ok()?,
        _ => text.parse::<f64>().map(|it| (it.to_bits(), it.is_finite())).ok()?,
    };
    (is_finite || matches!(text, "NaN" | "Infinity" | "-Infinity")).then_some(bits)
}

/// Also accepts whole numbers such as `1.0` and `1e3`, exactly.
fn integer(text: &str) -> Option<i128> {
    if let Ok(plain) = text.parse::<i64>() {
        return Some(plain.into());
    }
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let fraction = fraction.trim_end_matches('0');
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let exponent = i64::from(exponent.parse::<i32>().ok()?) - fraction.len() as i64;
    let scale = 10_i128.checked_pow(u32::try_from(exponent.unsigned_abs()).ok()?)?;
    if exponent < 0 { (digits % scale == 0).then(|| digits / scale) } else { digits.checked_mul(scale) }
}

/// Encodes a timestamp, a duration or a field mask.
fn from_text(well_known: WellKnown, text: &str, out: &mut Vec<u8>) -> Option<()> {
    let (seconds, nanos) = match well_known {
        WellKnown::Timestamp => {
            let it: Timestamp = text.parse().ok()?;
            TIMESTAMP_SECONDS.contains(&it.seconds).then_some((it.seconds, it.nanos))?
        }
        WellKnown::Duration => {
            let it: Duration = text.parse().ok()?;
            (it.seconds.unsigned_abs() <= DURATION_SECONDS_MAX).then_some((it.seconds, it.nanos))?
        }
        WellKnown::FieldMask => {
            text.split(',').for_each(|path| put_unless_empty(1, snake_case(path).as_bytes(), out));
            return Some(());
        }
        _ => return None,
    };
    for (number, value) in [(1, seconds), (2, nanos.into())] {
        if value != 0 {
            put_tag(number, VARINT, out);
            encode_varint(value as u64, out);
        }
    }
    Some(())
}

fn misfit(message: &Message, json: &Json) -> Misfit {
    match message.well_known {
        Some(WellKnown::Timestamp) => expected("a time such as \"2026-01-31T12:00:00Z\"", json),
        Some(WellKnown::Duration) => expected("a duration such as \"1.5s\"", json),
        Some(WellKnown::FieldMask) => expected("a string", json),
        _ => expected(&format!("an object for `{}`", message.name), json),
    }
}

fn expected(what: &str, found: &Json) -> Misfit {
    let found = match &found.kind {
        Kind::Array(_) => "an array".into(),
        Kind::Object(_) => "an object".into(),
        _ => found.to_string(),
    };
    let shown = &found[..found.floor_char_boundary(60)];
    format!("expected {what}, found {shown}{}", if shown.len() < found.len() { "..." } else { "" }).into()
}
