//! Writes a record as JSON, in Protobuf's standard mapping with the field names of the `.proto` file.
//!
//! Fields without presence are shown at their default too, so that a filter finds `total = 0`. A well-known type whose
//! value has no standard JSON is shown as an ordinary message, so that the rest of the record stays readable.
//!
//! Writing a usual record reads all of its bytes. Only if that has left a doubt does [`check`] pass over them too.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost_reflect::prost_types::{Duration, Timestamp};

use super::check::{self, Misfit};
use super::descriptor::{Type, camel_case};
use super::reader::Value;
use super::types::{Field, Message, MessageId, Target, Types, WellKnown};
use super::values::Values;
use crate::json::{push_double, push_float, push_quoted, quoted};
use crate::limits::{LEVELS_MAX, values_max};

/// Seconds of the years 1 to 9999.
pub(super) const TIMESTAMP_SECONDS: std::ops::RangeInclusive<i64> = -62_135_596_800..=253_402_300_799;
/// Seconds of 10 000 years.
pub(super) const DURATION_SECONDS_MAX: u64 = 315_576_000_000;

/// How integers of 64 bits are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Longs {
    /// As in the standard mapping.
    Strings,
    Numbers,
}

/// Returns a record's JSON, and whether that leaves out unknown fields.
pub(super) fn record(types: &Types, message: MessageId, body: &[u8]) -> Result<(String, bool), Misfit> {
    let Writer { out, has_doubt, .. } = checked_json(types, message, body, Longs::Strings)?;
    Ok((out, has_doubt && check::has_unknown_fields(types, message, body, LEVELS_MAX)))
}

/// Returns the JSON for a program, and the name of the first field whose type is too narrow for the stored number.
pub(super) fn for_reader(types: &Types, message: MessageId, body: &[u8]) -> Result<(String, Option<String>), Misfit> {
    // The caller deserializes the result with `serde`, which does not read integers from strings.
    let Writer { out, cut, .. } = checked_json(types, message, body, Longs::Numbers)?;
    Ok((out, cut))
}

/// Returns the JSON of a message inside a record whose encoding has been checked.
pub(super) fn part(types: &Types, message: MessageId, parts: &[Value<'_>]) -> String {
    json(types, message, parts, Longs::Strings).out
}

#[inline]
fn checked_json<'a>(types: &'a Types, message: MessageId, body: &[u8], longs: Longs) -> Result<Writer<'a>, Misfit> {
    let writer = json(types, message, &[Value::Bytes(body)], longs);
    if writer.has_doubt {
        check::encoding(types, message, body, LEVELS_MAX)?;
    }
    Ok(writer)
}

fn json<'a>(types: &'a Types, message: MessageId, parts: &[Value<'_>], longs: Longs) -> Writer<'a> {
    let size: usize = parts.iter().map(|part| part.bytes().len()).sum();
    let write = |defaults_left| {
        let mut writer = Writer {
            types,
            longs,
            defaults_left,
            cut: None,
            has_doubt: false,
            out: String::with_capacity(2 * size + 64),
        };
        writer.message(message, parts, LEVELS_MAX);
        writer
    };
    // Only defaults take no bytes. A record with too many is written without any, which the mapping allows.
    let writer = write(Some(values_max(size)));
    if writer.defaults_left.is_some() { writer } else { write(None) }
}

struct Writer<'a> {
    types: &'a Types,
    longs: Longs,
    /// How many more fields may be looked at for their default. `None` once that is exceeded.
    defaults_left: Option<usize>,
    /// With [`Longs::Numbers`], the name of the first field whose number was cut to fit its type.
    cut: Option<String>,
    /// Whether the record may have a fault or an unknown field, because some bytes were not written as they are.
    has_doubt: bool,
    out: String,
}

impl Writer<'_> {
    fn message(&mut self, id: MessageId, parts: &[Value<'_>], levels_left: usize) {
        let (message, is_too_deep) = (&self.types[id], levels_left == 0);
        let values = Values::read(message, if is_too_deep { &[] } else { parts });
        let levels_left = levels_left.saturating_sub(1);
        self.has_doubt |=
            is_too_deep || values.has_skipped || matches!(message.well_known, Some(WellKnown::Any | WellKnown::Value));
        if !self.well_known(message, &values, levels_left) {
            self.out.push('{');
            self.members(message, &values, levels_left);
            self.out.push('}');
        }
    }

    fn members(&mut self, message: &Message, values: &Values<'_>, levels_left: usize) {
        let mut next = 0;
        for (index, values) in values.fields() {
            if next < index {
                self.defaults(&message.fields[next..index], levels_left);
            }
            self.member(&message.fields[index], values, levels_left);
            next = index + 1;
        }
        self.defaults(&message.fields[next..], levels_left);
    }

    fn defaults(&mut self, unset: &[Field], levels_left: usize) {
        // A long name counts as several values.
        let cost = || unset.iter().map(|field| 1 + field.name.len() / 32).sum::<usize>();
        self.defaults_left = self.defaults_left.and_then(|left| left.checked_sub(cost()));
        if self.defaults_left.is_some() {
            for field in unset.iter().filter(|field| !field.has_presence && !field.is_extension) {
                self.member(field, &[], levels_left);
            }
        }
    }

    #[inline(always)]
    fn member(&mut self, field: &Field, values: &[Value<'_>], levels_left: usize) {
        self.comma();
        self.out.push_str(&field.json_lead);
        self.field(field, values, levels_left);
    }

    #[inline]
    fn comma(&mut self) {
        if !matches!(self.out.as_bytes().last(), Some(b'{' | b'[')) {
            self.out.push(',');
        }
    }

    #[inline(always)]
    fn field(&mut self, field: &Field, values: &[Value<'_>], levels_left: usize) {
        match field.target {
            Target::Message(entry) if field.is_map => self.map(&self.types[entry], values, levels_left),
            _ if field.is_repeated() => self.list(field, values, levels_left),
            _ => self.single(field, values, levels_left),
        }
    }

    fn list(&mut self, field: &Field, values: &[Value<'_>], levels_left: usize) {
        self.out.push('[');
        for value in values.chunks(1) {
            self.comma();
            self.single(field, value, levels_left);
        }
        self.out.push(']');
    }

    fn map(&mut self, entry: &Message, entries: &[Value<'_>], levels_left: usize) {
        self.has_doubt |= !entries.is_empty();
        if self.longs == Longs::Numbers {
            entries.chunks(1).for_each(|part| self.note_cut(&entry.fields[0], Values::read(entry, part).of(0)));
        }
        self.out.push('{');
        for ((_, key), value) in sorted_entries(entry, entries) {
            self.comma();
            push_quoted(&mut self.out, &key);
            self.out.push(':');
            self.single(&entry.fields[1], &value, levels_left);
        }
        self.out.push('}');
    }

    /// Writes one value: the merged `values` of a message, or the last one of another type.
    #[inline]
    fn single(&mut self, field: &Field, values: &[Value<'_>], levels_left: usize) {
        if let Target::Message(id) = field.target {
            return self.message(id, values, levels_left);
        }
        if self.longs == Longs::Numbers {
            self.note_cut(field, values);
        }
        let value = values.last().copied().unwrap_or_else(|| self.types.default_of(field));
        let is_exact = push_scalar(&mut self.out, self.types, field, value, self.longs);
        self.has_doubt |= !is_exact || values.len() > 1;
    }

    fn note_cut(&mut self, field: &Field, values: &[Value<'_>]) {
        let Some(&Value::Number(bits)) = values.last() else { return };
        let fits = match field.kind {
            Type::Bool => bits <= 1,
            Type::Int32 | Type::Enum => i32::try_from(bits as i64).is_ok(),
            Type::Uint32 | Type::Sint32 => u32::try_from(bits).is_ok(),
            _ => true,
        };
        if !fits && self.cut.is_none() {
            self.cut = Some(field.name.clone());
        }
    }

    /// Returns whether it has written the message.
    fn well_known(&mut self, message: &Message, values: &Values<'_>, levels_left: usize) -> bool {
        let Some(well_known) = message.well_known else { return false };
        match well_known {
            WellKnown::Wrapper => self.field(&message.fields[0], values.of(0), levels_left),
            WellKnown::Value => match values.fields().next() {
                Some((index, values)) => self.single(&message.fields[index], values, levels_left),
                None => self.out.push_str("null"),
            },
            WellKnown::Any => self.any(values.last(0).bytes(), values.last(1).bytes(), levels_left),
            WellKnown::Timestamp | WellKnown::Duration | WellKnown::FieldMask => {
                let Some(text) = as_text(well_known, values) else { return false };
                self.out.push_str(&quoted(&text));
            }
        }
        true
    }

    /// A value of an unknown type, or a malformed one, is written in base64 as `@value`.
    fn any(&mut self, url: &[u8], value: &[u8], levels_left: usize) {
        if url.is_empty() && value.is_empty() {
            return self.out.push_str("{}");
        }
        let (types, url) = (self.types, String::from_utf8_lossy(url));
        self.out.extend(["{\"@type\":", &quoted(&url)]);
        let id = url.rsplit('/').next().and_then(|name| types.message(name));
        match id.filter(|id| check::encoding(types, *id, value, levels_left).is_ok()) {
            Some(id) if types[id].well_known.is_some() => {
                self.out.push_str(",\"value\":");
                self.message(id, &[Value::Bytes(value)], levels_left);
            }
            Some(id) => self.members(&types[id], &Values::read(&types[id], &[Value::Bytes(value)]), levels_left - 1),
            None => self.out.extend([",\"@value\":\"", &BASE64_STANDARD.encode(value), "\""]),
        }
        self.out.push('}');
    }
}

/// Returns the values of a map by the number and the text of their keys. The last entry of each key counts.
pub(super) fn sorted_entries<'a>(entry: &Message, entries: &[Value<'a>]) -> BTreeMap<(i128, String), Vec<Value<'a>>> {
    let (key_field, mut sorted) = (&entry.fields[0], BTreeMap::new());
    for part in entries.chunks(1) {
        let values = Values::read(entry, part);
        let key = values.last(0);
        let key = match key_field.kind {
            Type::String => (0, String::from_utf8_lossy(key.bytes()).into_owned()),
            Type::Bool => (0, (key.number() != 0).to_string()),
            _ => (key_field.integer(key.number()), key_field.integer(key.number()).to_string()),
        };
        sorted.insert(key, values.of(1).to_vec());
    }
    sorted
}

/// Returns the JSON of a value that is not a message.
pub(super) fn scalar(types: &Types, field: &Field, value: Value<'_>, longs: Longs) -> String {
    let mut out = String::new();
    push_scalar(&mut out, types, field, value, longs);
    out
}

/// Returns false if the value is a string that is not UTF-8.
#[inline(always)]
fn push_scalar(out: &mut String, types: &Types, field: &Field, value: Value<'_>, longs: Longs) -> bool {
    let (bits, mut digits) = (value.number(), itoa::Buffer::new());
    if let Some(it) = types.enum_of(field.target) {
        match it.name_of(bits as i32) {
            _ if it.is_null() => out.push_str("null"),
            Some(name) => push_quoted(out, name),
            None => out.push_str(digits.format(bits as i32)),
        }
        return true;
    }
    match field.kind {
        Type::String => match str::from_utf8(value.bytes()) {
            Ok(text) => push_quoted(out, text),
            Err(_) => {
                push_quoted(out, &String::from_utf8_lossy(value.bytes()));
                return false;
            }
        },
        Type::Bytes => out.extend(["\"", &BASE64_STANDARD.encode(value.bytes()), "\""]),
        Type::Bool => out.push_str(if bits != 0 { "true" } else { "false" }),
        Type::Double => push_double(out, f64::from_bits(bits)),
        Type::Float => push_float(out, f32::from_bits(bits as u32)),
        _ => {
            let integer = field.integer(bits);
            let digits = match i64::try_from(integer) {
                Ok(short) => digits.format(short),
                Err(_) => digits.format(integer),
            };
            match field.is_long() && longs == Longs::Strings {
                true => out.extend(["\"", digits, "\""]),
                false => out.push_str(digits),
            }
        }
    }
    true
}

/// Returns the string of a timestamp, a duration or a field mask, if its value has one.
fn as_text(well_known: WellKnown, values: &Values<'_>) -> Option<String> {
    let (seconds, nanos) = (values.last(0).number() as i64, values.last(1).number() as i32);
    let has_valid_nanos = nanos.unsigned_abs() < 1_000_000_000;
    match well_known {
        WellKnown::Timestamp => (has_valid_nanos && nanos >= 0 && TIMESTAMP_SECONDS.contains(&seconds))
            .then(|| Timestamp { seconds, nanos }.to_string()),
        WellKnown::Duration => {
            let has_one_sign = seconds.signum() * i64::from(nanos.signum()) >= 0;
            (has_valid_nanos && has_one_sign && seconds.unsigned_abs() <= DURATION_SECONDS_MAX)
                .then(|| Duration { seconds, nanos }.to_string())
        }
        _ => {
            let path = |value: &Value<'_>| {
                let path = str::from_utf8(value.bytes()).ok().filter(|it| !it.is_empty() && !it.contains(','))?;
                Some(camel_case(path)).filter(|it| snake_case(it) == path)
            };
            values.of(0).iter().map(path).collect::<Option<Vec<_>>>().map(|paths| paths.join(","))
        }
    }
}

/// Returns the path of a field mask for its JSON.
pub(super) fn snake_case(path: &str) -> String {
    let mut result = String::new();
    for letter in path.chars() {
        result.extend(letter.is_ascii_uppercase().then_some('_'));
        result.push(letter.to_ascii_lowercase());
    }
    result
}
