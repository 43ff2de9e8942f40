//! Parses a line of `produce --input json`: Flowstone's own form, that of `kcat -J`, or one that a person wrote.

use super::choice::{SchemaChoice, to_encode};
use super::parts::{members, parts};
use crate::moment;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use flowstone_client::Event;
use flowstone_client::keys::APPEND_ID_HEADER;
use flowstone_schemas::json::syntax::{Name, each_member};
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use std::borrow::Cow;
use std::fmt;

type Header = (Bytes, Option<Bytes>);

const NO_VALUE: &str = "missing field `value`; for a tombstone write \"value\":null";
/// What the headers of one line or body may take beyond the size of its text.
const HEADER_BYTES_MAX: usize = 32 << 20;
/// The end of the error for a line or body whose headers take more than that.
pub const HEADERS_TOO_LARGE: &str = "they take more than 32 MiB; send fewer headers, or fewer records at once";

/// The bytes that further headers may take. A short text can stand for many: `{"name": [1, 2]}` has the name once, and
/// the record has it once for each value.
pub(super) struct HeaderBudget(usize);

impl HeaderBudget {
    pub(super) fn of(text: &[u8]) -> Self {
        Self(HEADER_BYTES_MAX + text.len())
    }

    fn spend(&mut self, header: Header) -> Result<Header, &'static str> {
        let bytes = size_of::<Header>() + header.0.len() + header.1.as_ref().map_or(0, Bytes::len);
        self.0 = self.0.checked_sub(bytes).ok_or(HEADERS_TOO_LARGE)?;
        Ok(header)
    }
}

/// A record parsed from one line. The line's `topic` and `offset` are left out, because they do not affect where the
/// record is written.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Parsed {
    /// Partition that the record was read from, if the line has a valid one.
    pub partition: Option<i32>,
    /// In a request, the partition of a record that is a copy. `partition` is then `None`.
    pub copied_from: Option<i32>,
    /// Milliseconds since 1970.
    pub timestamp: Option<i64>,
    /// `None` if the key is missing or `null`.
    pub key: Option<Bytes>,
    /// `None` if the value is missing or `null`.
    pub value: Option<Bytes>,
    /// Whether the line has the field `value`, even if that is `null`.
    pub has_value: bool,
    /// Whether kcat or `consume --decode` has converted the key or the value to JSON, and it is not to be encoded.
    pub is_decoded: bool,
    /// In a request, the schemas with which the key and the value are to be encoded. Such a part holds its JSON.
    pub schemas: [Option<Box<SchemaChoice>>; 2],
    /// For a key and a value that are to be encoded, the names of the types as which they were decoded.
    pub record_names: [Option<Box<str>>; 2],
    /// Keys and values of the headers, in their order.
    pub headers: Vec<Header>,
}

impl Parsed {
    /// Returns the record if it has the field `value`. In a compacted topic, a forgotten value would delete the key.
    ///
    /// # Errors
    /// A text that describes the mistake.
    pub fn with_required_value(self) -> Result<Self, String> {
        if self.has_value { Ok(self) } else { Err(NO_VALUE.to_owned()) }
    }

    /// Returns the record as an event for an append to `key`. A copy loses the id of the append that it came from.
    ///
    /// # Errors
    /// A text that describes the mistake, if the record has another key or no value.
    pub fn into_event(self, key: &[u8]) -> Result<Event<'static>, String> {
        if self.key.is_some_and(|own| own != key) {
            return Err("the record has another key than the append; leave its `key` out".to_owned());
        }
        if !self.has_value {
            return Err(NO_VALUE.to_owned());
        }
        let event = self.timestamp.into_iter().fold(Event::new(self.value), Event::timestamp_millis);
        let headers = self.headers.into_iter().filter(|(name, _)| name != APPEND_ID_HEADER);
        Ok(headers.fold(event, |event, (name, value)| event.header(name, value)))
    }
}

/// Where a record's JSON comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// `produce --input json`, with whether the key and the value are to be encoded.
    Command([bool; 2]),
    /// The HTTP API. `{"json": X}` stands for the text of `X`, and `partition` chooses the partition.
    Request,
}

/// The JSON text of each field of a line.
#[derive(Default)]
struct Fields<'a> {
    partition: Option<&'a [u8]>,
    offset: Option<&'a [u8]>,
    timestamp: Option<&'a [u8]>,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: Option<&'a [u8]>,
    is_from_kcat: bool,
    /// Whether the key and the value have a schema's id.
    are_decoded: [bool; 2],
    /// `key_record_name` and `value_record_name`.
    record_names: [Option<&'a [u8]>; 2],
    /// `key_decoded` and `value_decoded`.
    decoded: [Option<&'a [u8]>; 2],
}

/// Any JSON object. Parsing it checks the syntax.
#[derive(Deserialize)]
struct AnyObject {}

/// Parses one line of JSON as a record.
///
/// # Errors
/// A text that describes the mistake.
pub fn parse(line: &[u8]) -> Result<Parsed, String> {
    parse_for_schemas(line, [false; 2])
}

/// Like [`parse`], but gives the key and the value as JSON where `are_encoded` says so.
///
/// # Errors
/// A text that describes the mistake.
pub fn parse_for_schemas(line: &[u8], are_encoded: [bool; 2]) -> Result<Parsed, String> {
    parse_line(line, Origin::Command(are_encoded), &mut HeaderBudget::of(line))
}

/// Parses a record from any text. A mistake in its syntax is named before any other.
#[inline]
pub(super) fn parse_line(line: &[u8], origin: Origin, budget: &mut HeaderBudget) -> Result<Parsed, String> {
    parse_object(line, origin, budget).map_err(|error| check_object(line).err().unwrap_or(error))
}

/// Checks that `line` is one JSON object.
#[cold]
fn check_object(line: &[u8]) -> Result<(), String> {
    match line.trim_ascii().first() {
        Some(b'{') => {}
        Some(b'[') => {
            return Err(
                "expected a JSON object on a line of its own, found an array; `jq -c '.[]'` converts it to one object \
                 per line"
                    .to_owned(),
            );
        }
        _ => return Err("expected a JSON object, as `consume -o json` writes them".to_owned()),
    }
    serde_json::from_slice::<AnyObject>(line).map_err(|error| {
        // Remove the line number, because the caller adds the line number of the input.
        let text = error.to_string().replace(" at line 1 column ", " at column ");
        if error.is_eof() { format!("{text}; a record must be on one line, as `jq -c` prints it") } else { text }
    })?;
    Ok(())
}

/// Parses a record from an object. The error for wrong syntax does not say where that is.
pub(super) fn parse_object(object: &[u8], origin: Origin, budget: &mut HeaderBudget) -> Result<Parsed, String> {
    let (mut fields, mut added) = (Fields::default(), Ok(()));
    let is_object = each_member(object, |name, json| {
        if added.is_ok() {
            added = fields.add(name, json, origin);
        }
    });
    added?;
    if !is_object {
        return Err("expected a JSON object".to_owned());
    }
    // kcat copies the bytes of a binary key or value into the string.
    if !fields.is_from_kcat && std::str::from_utf8(object).is_err() {
        return Err(
            "the text is not UTF-8; save it as UTF-8, and write other bytes as {\"base64\": \"...\"}".to_owned()
        );
    }
    let timestamp = match fields.timestamp {
        Some(json) => {
            serde_json::from_slice::<Option<Timestamp>>(json).map_err(|error| in_field("timestamp", &error))?
        }
        None => None,
    };
    // A record with an offset is a copy of a stored record, so its timestamp is kept without a check.
    let is_copy = !matches!(fields.offset, None | Some(b"null"));
    if let (Some(Timestamp(ms)), false) = (&timestamp, is_copy) {
        // -1 is Kafka's value for a record without a timestamp.
        if *ms < -1 {
            return Err(format!(
                "timestamp {ms} is before 1970; give a later one, or leave it out for the present time"
            ));
        }
        moment::check_unit(*ms).map_err(|error| format!("timestamp {error}"))?;
    }
    let mut partition = fields.partition.and_then(|json| serde_json::from_slice(json).ok()).filter(|it: &i32| *it >= 0);
    let mut copied_from = None;
    if origin == Origin::Request {
        if is_copy {
            copied_from = partition.take();
        } else if partition.is_none() && !matches!(fields.partition, None | Some(b"null")) {
            return Err("`partition`: expected a whole number, 0 or more".to_owned());
        }
    }
    let (mut schemas, mut is_decoded) = ([None, None], false);
    let mut part = |index: usize, json: Option<&[u8]>| -> Result<Option<Bytes>, String> {
        let Some(json) = json else { return Ok(None) };
        if matches!(origin, Origin::Command(are_encoded) if are_encoded[index]) {
            return Ok(to_encode(json, fields.are_decoded[index]).map(Bytes::from));
        }
        is_decoded |= fields.are_decoded[index];
        if origin != Origin::Request {
            return content(json);
        }
        let (text, choice) = SchemaChoice::split(json)?.unzip();
        schemas[index] = choice.map(Box::new);
        match text.or_else(|| only_member(json, b"json")) {
            Some(text) => Ok(Some(Bytes::copy_from_slice(text))),
            None => content(json),
        }
    };
    let key = part(0, fields.key).map_err(|error| in_field("key", &error))?;
    let value = part(1, fields.value).map_err(|error| in_field("value", &error))?;
    let mut record_names = [None, None];
    for (index, name) in ["key", "value"].into_iter().enumerate() {
        if schemas[index].is_some() || matches!(origin, Origin::Command(are_encoded) if are_encoded[index]) {
            record_names[index] = fields.record_name(index).map_err(|error| in_field(name, &error))?;
        }
    }
    Ok(Parsed {
        partition,
        copied_from,
        timestamp: timestamp.map(|Timestamp(ms)| ms).filter(|ms| *ms >= 0),
        key,
        value,
        has_value: fields.value.is_some(),
        is_decoded,
        schemas,
        record_names,
        headers: headers(fields.headers.unwrap_or(b"null"), budget).map_err(|error| in_field("headers", &error))?,
    })
}

impl<'a> Fields<'a> {
    fn add(&mut self, name: Name<'a>, json: &'a [u8], origin: Origin) -> Result<(), String> {
        let name = match name.plain {
            Some(plain) => Cow::Borrowed(plain),
            None => string(name.json)?,
        };
        self.is_from_kcat |= *name == *b"payload";
        let field = match &*name {
            b"partition" => &mut self.partition,
            b"offset" => &mut self.offset,
            b"timestamp" | b"ts" => &mut self.timestamp,
            b"key" => &mut self.key,
            b"value" | b"payload" => &mut self.value,
            b"headers" => &mut self.headers,
            b"key_record_name" => &mut self.record_names[0],
            b"value_record_name" => &mut self.record_names[1],
            b"key_decoded" => &mut self.decoded[0],
            b"value_decoded" => &mut self.decoded[1],
            b"topic" | b"tstype" | b"broker" => return Ok(()),
            // The mark in an export of uncommitted records.
            b"transaction" if matches!(json, b"\"aborted\"" | b"\"undecided\"") => {
                return Err(format!(
                    "the record's transaction is {}, and a copy would count as committed; export with the \
                         isolation read_committed, or remove the field `transaction` to store it all the same",
                    String::from_utf8_lossy(json).trim_matches('"')
                ));
            }
            b"key_schema_id" | b"value_schema_id" => {
                self.are_decoded[usize::from(*name != *b"key_schema_id")] = true;
                return Ok(());
            }
            b"key_error" | b"payload_error" => {
                return Err("kcat could not decode this record and left its content out; run kcat without -s".into());
            }
            _ => {
                let remedy = match origin {
                    Origin::Command(_) => "each whole line as a value, leave out --input json",
                    Origin::Request => "the whole object, make it the `value` of a record",
                };
                return Err(format!(
                    "unknown field `{}`; a record has `key`, `value`, `headers` and `timestamp`. To store {remedy}",
                    String::from_utf8_lossy(&name).escape_debug()
                ));
            }
        };
        match field.replace(json) {
            Some(_) => Err(format!("duplicate field `{}`", String::from_utf8_lossy(&name))),
            None => Ok(()),
        }
    }

    /// Returns the record name of the key (0) or of the value (1), as the command line or the HTTP API gives it.
    fn record_name(&self, index: usize) -> Result<Option<Box<str>>, &'static str> {
        let decoded = self.decoded[index].filter(|json| json.starts_with(b"{"));
        let inner = || members(decoded?).find(|(name, _)| *name == b"\"record_name\"").map(|(_, json)| json);
        let json = self.record_names[index].or_else(inner).unwrap_or(b"null");
        let name: Option<String> = serde_json::from_slice(json).map_err(|_| "its record name is not a string")?;
        Ok(name.map(String::into_boxed_str))
    }
}

/// Formats an error in one field. Drops a position, which would not count from the beginning of the line.
fn in_field(field: &str, error: &dyn fmt::Display) -> String {
    let text = error.to_string();
    format!("`{field}`: {}", text.rsplit_once(" at line 1 column ").map_or(text.as_str(), |(before, _)| before))
}

/// Returns the bytes of a key or value. A string gives its content, `{"base64": "..."}` the decoded bytes, and `null`
/// gives `None`. Any other JSON gives its own text.
fn content(json: &[u8]) -> Result<Option<Bytes>, String> {
    let bytes = match json {
        b"null" => return Ok(None),
        [b'"', ..] => string(json)?.into_owned(),
        _ => match only_member(json, b"base64") {
            Some(encoded @ [b'"', ..]) => {
                BASE64.decode(string(encoded)?).map_err(|error| format!("base64: {error}"))?
            }
            Some(_) => return Err("base64: expected a string".to_owned()),
            None => json.to_vec(),
        },
    };
    Ok(Some(bytes.into()))
}

/// Returns the value of the member `wanted` if `json` is an object with that member and no other.
fn only_member<'a>(json: &'a [u8], wanted: &[u8]) -> Option<&'a [u8]> {
    let mut parts = json.starts_with(b"{").then(|| parts(json))?;
    parts.next().filter(|name| string(name).is_ok_and(|name| *name == *wanted))?;
    parts.next().filter(|_| parts.next().is_none())
}

/// Returns the content of a JSON string. Bytes that are not UTF-8 are kept.
fn string(json: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    struct Content;
    impl Visitor<'_> for Content {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a string")
        }

        fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Vec<u8>, E> {
            Ok(bytes.to_vec())
        }
    }
    if let [b'"', plain @ .., b'"'] = json
        && memchr::memchr(b'\\', plain).is_none()
    {
        return Ok(Cow::Borrowed(plain));
    }
    let decoded = match std::str::from_utf8(json) {
        // Unlike `deserialize_bytes`, this refuses half of a surrogate pair.
        Ok(text) => serde_json::from_str(text).map(String::into_bytes),
        Err(_) => serde_json::Deserializer::from_slice(json).deserialize_bytes(Content),
    };
    decoded.map(Cow::Owned).map_err(|error| error.to_string())
}

/// Parses headers in one of these forms, and keeps their order:
///
/// ```text
/// [{"key": "a", "value": "1"}]    [["a", "1"]]    ["a", "1"]    {"a": "1"}    {"a": ["1", "2"]}
/// ```
fn headers(json: &[u8], budget: &mut HeaderBudget) -> Result<Vec<Header>, String> {
    let mut headers = Vec::new();
    match json {
        b"null" => {}
        [b'{', ..] => {
            for (name, values) in members(json) {
                let name = header_name(name)?;
                let mut add = |value: &[u8]| -> Result<(), String> {
                    headers.push(budget.spend((name.clone(), content(value)?))?);
                    Ok(())
                };
                if values.starts_with(b"[") { parts(values).try_for_each(&mut add)? } else { add(values)? }
            }
        }
        [b'[', ..] => {
            let mut items = parts(json);
            while let Some(item) = items.next() {
                let header = match item {
                    [b'{', ..] => header_object(item)?,
                    [b'[', ..] => match parts(item).take(3).collect::<Vec<_>>()[..] {
                        [key] => header(key, None)?,
                        [key, value] => header(key, Some(value))?,
                        _ => return Err("expected a pair, as in [\"name\", \"value\"]".to_owned()),
                    },
                    _ => header(item, Some(items.next().ok_or("the last name in the list has no value")?))?,
                };
                headers.push(budget.spend(header)?);
            }
        }
        _ => return Err("expected a list or an object, as in {\"name\": \"value\"}".to_owned()),
    }
    Ok(headers)
}

/// Parses a header of the form `{"key": ..., "value": ...}`.
fn header_object(object: &[u8]) -> Result<Header, String> {
    let (mut key, mut value) = (None, None);
    for (name, json) in members(object) {
        let name = string(name)?;
        let field = match &*name {
            b"key" => &mut key,
            b"value" => &mut value,
            _ => return Err(format!("unknown field `{}`, expected `key` or `value`", name.escape_ascii())),
        };
        if field.replace(json).is_some() {
            return Err(format!("duplicate field `{}`", name.escape_ascii()));
        }
    }
    header(key.ok_or("missing field `key`")?, value)
}

fn header(key: &[u8], value: Option<&[u8]>) -> Result<Header, String> {
    Ok((header_name(key)?, value.map_or(Ok(None), content)?))
}

fn header_name(json: &[u8]) -> Result<Bytes, String> {
    Ok(content(json)?.ok_or("a header's name is null")?)
}

/// A record timestamp in milliseconds since 1970. In JSON input it is either a number or an RFC 3339 string.
struct Timestamp(i64);

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Milliseconds;
        impl Visitor<'_> for Milliseconds {
            type Value = Timestamp;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a timestamp in milliseconds since 1970, or as in \"2026-01-31T12:00:00Z\"")
            }

            fn visit_i64<E: Error>(self, ms: i64) -> Result<Timestamp, E> {
                Ok(Timestamp(ms))
            }

            fn visit_u64<E: Error>(self, ms: u64) -> Result<Timestamp, E> {
                Ok(Timestamp(i64::try_from(ms).unwrap_or(i64::MAX)))
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Timestamp, E> {
                moment::parse_rfc3339(text).map(Timestamp).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
            }
        }
        deserializer.deserialize_any(Milliseconds)
    }
}
