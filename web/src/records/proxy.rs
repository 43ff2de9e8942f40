//! Recognizes bodies that were written for Confluent's REST proxy. Those of version 2 without a schema are decoded, and
//! the others are refused: stored as they are, they would give consumers base64 or an envelope.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bytes::Bytes;
use flowstone_basics::text::without_mark;
use flowstone_notation::record_json::Parsed;
use http::StatusCode;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::failure::Failure;

/// The values of `type` in a key or value of version 3.
const V3_TYPES: [&str; 6] = ["BINARY", "JSON", "STRING", "AVRO", "JSONSCHEMA", "PROTOBUF"];

/// How a body of version 2 holds keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Embedded {
    /// As strings of base64.
    Binary,
    /// As any JSON, whose text is stored. So a string keeps its quotes.
    Json,
}

/// A body of version 2. Its schemas must be null, as clients in Java send them.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct V2<R> {
    records: Vec<R>,
    key_schema: Option<IgnoredAny>,
    key_schema_id: Option<IgnoredAny>,
    value_schema: Option<IgnoredAny>,
    value_schema_id: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct V2Record<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    /// Required, since a forgotten value would delete the key in a compacted topic.
    #[serde(borrow)]
    value: &'a RawValue,
    partition: Option<i32>,
}

/// A body of version 3, which is one record.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct V3<'a> {
    #[serde(borrow)]
    key: Option<&'a RawValue>,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    #[serde(rename = "partition_id")]
    _partition: Option<IgnoredAny>,
    #[serde(rename = "headers")]
    _headers: Option<IgnoredAny>,
    #[serde(rename = "timestamp")]
    _timestamp: Option<IgnoredAny>,
}

/// The names in a key or value of version 3.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "snake_case")]
enum V3Field {
    Data,
    Type,
    Schema,
    SchemaId,
    SchemaVersion,
    Subject,
    SubjectNameStrategy,
}

impl Embedded {
    /// Returns the format that a media type in lower case names, or `None` if it is not one of the proxy's.
    pub(super) fn of(media_type: &str) -> Result<Option<Self>, Failure> {
        let Some(rest) = media_type.strip_prefix("application/vnd.kafka") else { return Ok(None) };
        let why = match rest.split('.').nth(1) {
            Some("binary") => return Ok(Some(Self::Binary)),
            Some("json") => return Ok(Some(Self::Json)),
            Some("avro" | "jsonschema" | "protobuf") => {
                r#"is not supported; the schema registry encodes a value that is given as {"json":...,"schema":"latest"}"#
            }
            _ => "does not say whether keys and values are base64 or JSON",
        };
        Err(unsupported(format!(
            "the `Content-Type` `{media_type}` {why}; send encoded bytes as `application/vnd.kafka.binary.v2+json`, or \
             JSON as `application/vnd.kafka.json.v2+json`"
        )))
    }

    /// Parses the records of a body. Returns `None` if it has more than `records_max`.
    pub(super) fn parse(self, body: &[u8], records_max: usize) -> Result<Option<Vec<Parsed>>, String> {
        // Counting takes no memory.
        let counted: V2<IgnoredAny> = serde_json::from_slice(body).map_err(|error| error.to_string())?;
        if counted.key_schema.or(counted.key_schema_id).or(counted.value_schema).or(counted.value_schema_id).is_some() {
            return Err(r#"it names a schema; give each value as {"json":...,"schema":"latest"} in application/json"#
                .to_owned());
        }
        if counted.records.len() > records_max {
            return Ok(None);
        }
        let V2 { records, .. } = serde_json::from_slice::<V2<V2Record<'_>>>(body).map_err(|error| error.to_string())?;
        let record = |(index, V2Record { key, value, partition })| {
            let content = |field, json| self.content(json).map_err(|why| format!("records[{index}]: `{field}`: {why}"));
            let (key, value) = (key.map_or(Ok(None), |key| content("key", key))?, content("value", value)?);
            Ok(Parsed { key, value, partition, has_value: true, ..Parsed::default() })
        };
        records.into_iter().enumerate().map(record).collect::<Result<_, _>>().map(Some)
    }

    fn content(self, json: &RawValue) -> Result<Option<Bytes>, String> {
        let bytes = match (self, json.get()) {
            (_, "null") => return Ok(None),
            (Self::Json, text) => compact(text),
            (Self::Binary, text) => {
                let text: String = serde_json::from_str(text).map_err(|_| "expected a string of base64")?;
                STANDARD_NO_PAD.decode(text.trim_end_matches('=')).map_err(|error| format!("base64: {error}"))?
            }
        };
        Ok(Some(bytes.into()))
    }
}

/// Removes the white space between the tokens of valid JSON, so that a key has the same bytes however it is indented.
fn compact(json: &str) -> Vec<u8> {
    let (mut is_in_string, mut is_escaped) = (false, false);
    let is_kept = |byte: &u8| {
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_in_string || !byte.is_ascii_whitespace()
    };
    json.bytes().filter(is_kept).collect()
}

/// Refuses a body that begins with a record of version 3, such as `{"value":{"type":"BINARY","data":"cGFpZA=="}}`.
pub(super) fn refuse_v3(body: &[u8]) -> Result<(), Failure> {
    let is_wrapped = |part: &RawValue| {
        let Ok(fields) = serde_json::from_str::<BTreeMap<V3Field, &RawValue>>(part.get()) else { return false };
        let is_known = |name: &&RawValue| V3_TYPES.contains(&name.get().trim_matches('"'));
        fields.contains_key(&V3Field::Data) && fields.len() > 1 && fields.get(&V3Field::Type).is_none_or(is_known)
    };
    let body = without_mark(body).trim_ascii_start();
    let first = body.starts_with(b"{").then(|| V3::deserialize(&mut serde_json::Deserializer::from_slice(body)));
    match first {
        Some(Ok(V3 { key, value, .. })) if key.into_iter().chain(value).any(is_wrapped) => Err(Failure::invalid(
            "the body is a record for version 3 of Confluent's REST proxy, which Flowstone does not decode; send \
             {\"records\":[{\"value\":{\"base64\":\"...\"}}]} to `records`, or store the body as it is with \
             `Content-Type: application/octet-stream` at `value`",
        )),
        _ => Ok(()),
    }
}

/// Refuses a body for the proxy on a route that would store it as one value.
pub(super) fn refuse_as_value(media_type: &str, body: &[u8]) -> Result<(), Failure> {
    match Embedded::of(media_type)? {
        Some(_) => Err(unsupported(format!(
            "the `Content-Type` `{media_type}` is that of a list of records, but this route stores the whole body as \
             one value; POST it to `records`, or to a key"
        ))),
        None if media_type == "application/octet-stream" => Ok(()),
        None => refuse_v3(body),
    }
}

fn unsupported(message: String) -> Failure {
    Failure::invalid(message).with_status(StatusCode::UNSUPPORTED_MEDIA_TYPE)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use serde_json::Value;

    use super::*;

    fn value(format: Embedded, json: &str) -> Result<Option<Bytes>, String> {
        let body = format!(r#"{{"key_schema":null,"records":[{{"value":{json}}}]}}"#);
        Ok(format.parse(body.as_bytes(), 1)?.expect("one record").remove(0).value)
    }

    #[test]
    fn values_are_decoded_as_their_format_says() {
        for (format, json, stored) in [
            (Embedded::Binary, r#""cGFpZA==""#, Some(&b"paid"[..])),
            (Embedded::Binary, r#""\/w""#, Some(b"\xff")),
            (Embedded::Binary, "null", None),
            (Embedded::Json, r#""cGFpZA==""#, Some(br#""cGFpZA==""#)),
            (Embedded::Json, r#"{ "base64" : "a \\", "b\" c" : 1.10 }"#, Some(br#"{"base64":"a \\","b\" c":1.10}"#)),
            (Embedded::Json, "null", None),
        ] {
            assert_eq!(value(format, json).expect(json).as_deref(), stored, "{json}");
        }
        for json in ["17", r#""not base64""#] {
            assert!(value(Embedded::Binary, json).expect_err(json).starts_with("records[0]: `value`"));
        }
        for (body, says) in [(r#"{"value_schema_id":1,"records":[]}"#, "schema"), (r#"{"records":[{}]}"#, "`value`")] {
            assert!(Embedded::Json.parse(body.as_bytes(), 1).expect_err(body).contains(says), "{body}");
        }
        assert_eq!(Embedded::Json.parse(br#"{"records":[1,2]}"#, 1), Ok(None));
    }

    #[test]
    fn only_envelopes_of_version_3_are_refused() {
        for (body, is_refused) in [
            (r#" {"value":{"type":"BINARY","data":"eA=="}} {"value":"#, true),
            (r#"{"partition_id":1,"headers":[],"key":{"type":"STRING","data":"k"},"value":null}"#, true),
            (r#"{"value":{"schema_id":7,"data":{"a":1}}}"#, true),
            (r#"{"value":{"type":"payment","data":{"a":1}}}"#, false),
            (r#"{"value":{"type":"JSON","data":1,"id":2}}"#, false),
            (r#"{"value":{"json":{"type":"JSON","data":1}}}"#, false),
            (r#"{"id":1,"value":{"type":"JSON","data":1}}"#, false),
            (r#"{"value":{"data":1}}"#, false),
            ("", false),
        ] {
            assert_eq!(refuse_v3(body.as_bytes()).is_err(), is_refused, "{body}");
        }
    }

    #[test]
    fn damaged_body_is_refused_or_keeps_its_json() {
        let (mut random, mut accepted) = (StdRng::seed_from_u64(1), 0);
        for _ in 0..5_000 {
            let mut body = br#"{"records":[{"key":"a b","value":[1, {"a \" ": "\\ x"}, " y "]}]}"#.to_vec();
            for _ in 0..random.random_range(1..4) {
                body.insert(random.random_range(0..body.len()), b"{}[]\",:\\ \n1\xff"[random.random_range(0..12)]);
            }
            let _ = (refuse_v3(&body), Embedded::Binary.parse(&body, 9));
            let Ok(Some(records)) = Embedded::Json.parse(&body, 9) else { continue };
            let json = |text: &[u8]| serde_json::from_slice::<Value>(text).expect("JSON");
            assert_eq!(json(records[0].value.as_ref().expect("a value")), json(&body)["records"][0]["value"]);
            accepted += 1;
        }
        assert!(accepted > 100, "{accepted}");
    }
}
