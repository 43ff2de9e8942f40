//! Records as JSON. `consume -o json` writes one object on each line, and `produce --input json` reads these lines.
//!
//! The form is `{topic, partition, offset, timestamp, key, value, headers: [{key, value}]}`. Bytes that are not UTF-8
//! become `{"base64": "..."}`. A null key or value is `null`. So every record can be written and read again without a
//! change.

use crate::moment;
use crate::record_view::RecordView;
use crate::template::number;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};
use std::borrow::Cow;
use std::fmt;

/// Appends the record as one line of JSON, including the line end.
pub(crate) fn write(record: &RecordView<'_>, out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"topic\":");
    text(record.topic, out);
    out.extend_from_slice(b",\"partition\":");
    number(out, i64::from(record.partition));
    out.extend_from_slice(b",\"offset\":");
    number(out, record.offset);
    out.extend_from_slice(b",\"timestamp\":");
    number(out, record.timestamp);
    out.extend_from_slice(b",\"key\":");
    nullable(record.key, out);
    out.extend_from_slice(b",\"value\":");
    nullable(record.value, out);
    out.extend_from_slice(b",\"headers\":[");
    for (at, (key, value)) in record.headers.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        out.extend_from_slice(b"{\"key\":");
        nullable(Some(key), out);
        out.extend_from_slice(b",\"value\":");
        nullable(*value, out);
        out.push(b'}');
    }
    out.extend_from_slice(b"]}\n");
}

fn nullable(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
    match bytes.map(|bytes| (bytes, std::str::from_utf8(bytes))) {
        None => out.extend_from_slice(b"null"),
        Some((_, Ok(string))) => text(string, out),
        Some((bytes, Err(_))) => {
            out.extend_from_slice(b"{\"base64\":\"");
            out.extend_from_slice(BASE64.encode(bytes).as_bytes());
            out.extend_from_slice(b"\"}");
        }
    }
}

fn text(string: &str, out: &mut Vec<u8>) {
    // Writing a string to memory cannot fail.
    let _ = serde_json::to_writer(out, string);
}

/// A record parsed from one line of `produce --input json`. The line's `topic`, `partition` and `offset` are left out,
/// because they do not affect where the record is written.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Parsed {
    pub(crate) timestamp: Option<i64>,
    pub(crate) key: Option<Bytes>,
    pub(crate) value: Option<Bytes>,
    pub(crate) headers: Vec<(Bytes, Option<Bytes>)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Line<'a> {
    #[serde(default, rename = "topic")]
    _topic: Option<serde::de::IgnoredAny>,
    #[serde(default, rename = "partition")]
    _partition: Option<serde::de::IgnoredAny>,
    #[serde(default)]
    offset: Option<serde::de::IgnoredAny>,
    #[serde(default)]
    timestamp: Option<Timestamp>,
    #[serde(default, borrow)]
    key: Option<Blob<'a>>,
    #[serde(default, borrow)]
    value: Option<Blob<'a>>,
    #[serde(default, borrow)]
    headers: Vec<HeaderLine<'a>>,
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

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderLine<'a> {
    #[serde(borrow)]
    key: Blob<'a>,
    #[serde(default, borrow)]
    value: Option<Blob<'a>>,
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string, null or {\"base64\": \"...\"}")]
enum Blob<'a> {
    Text(#[serde(borrow)] Cow<'a, str>),
    Binary(Base64<'a>),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Base64<'a> {
    #[serde(borrow)]
    base64: Cow<'a, str>,
}

impl Blob<'_> {
    fn bytes(self) -> Result<Bytes, String> {
        match self {
            Blob::Text(text) => Ok(Bytes::from(text.into_owned().into_bytes())),
            Blob::Binary(Base64 { base64 }) => {
                BASE64.decode(base64.as_bytes()).map(Bytes::from).map_err(|error| format!("base64: {error}"))
            }
        }
    }
}

/// Parses one line of JSON as a record.
///
/// # Errors
/// A text that describes the mistake, with its column.
pub(crate) fn parse(line: &[u8]) -> Result<Parsed, String> {
    // Check this here, because serde would also accept an array as a record.
    match line.iter().find(|byte| !byte.is_ascii_whitespace()) {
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
    let line: Line<'_> = serde_json::from_slice(line).map_err(|error| {
        // Remove the line number, because the caller adds the line number of the input.
        error.to_string().replace(" at line 1 column ", " at column ")
    })?;
    // A record with an offset is a copy of a stored record, so its timestamp is kept without a check.
    if let (Some(Timestamp(ms)), None) = (&line.timestamp, &line.offset) {
        moment::check_unit(*ms).map_err(|error| format!("timestamp {error}"))?;
    }
    let mut headers = Vec::with_capacity(line.headers.len());
    for header in line.headers {
        headers.push((header.key.bytes()?, header.value.map(Blob::bytes).transpose()?));
    }
    Ok(Parsed {
        timestamp: line.timestamp.map(|Timestamp(ms)| ms).filter(|ms| *ms >= 0),
        key: line.key.map(Blob::bytes).transpose()?,
        value: line.value.map(Blob::bytes).transpose()?,
        headers,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    #[test]
    fn record_has_fixed_json_form() {
        let mut out = Vec::new();
        write(
            &RecordView {
                topic: "t",
                partition: 1,
                offset: 2,
                timestamp: 3,
                key: None,
                value: Some(b"\xff\"\n"),
                headers: vec![(b"h", Some(b"1")), (b"h", None)],
            },
            &mut out,
        );
        assert_eq!(
            String::from_utf8(out).expect("text"),
            "{\"topic\":\"t\",\"partition\":1,\"offset\":2,\"timestamp\":3,\"key\":null,\
             \"value\":{\"base64\":\"/yIK\"},\
             \"headers\":[{\"key\":\"h\",\"value\":\"1\"},{\"key\":\"h\",\"value\":null}]}\n"
        );
    }

    #[test]
    fn value_alone_is_enough_and_mistakes_are_named() {
        let parsed = parse(br#"{"value":"x"}"#).expect("valid");
        assert_eq!(parsed, Parsed { timestamp: None, key: None, value: Some("x".into()), headers: vec![] });
        for (line, part) in [
            ("nonsense", "expected a JSON object"),
            ("{\"value\":", "EOF"),
            ("{\"value\":1}", "expected a string, null or"),
            ("{\"value\":\"x\",}", "trailing comma at column"),
            ("{\"valu\":\"x\"}", "unknown field `valu`"),
            ("{\"value\":{\"base64\":\"*\"}}", "base64"),
            ("{\"headers\":[{\"value\":\"x\"}]}", "missing field `key`"),
            ("[{}]", "expected a JSON object on a line of its own"),
        ] {
            let error = parse(line.as_bytes()).expect_err(line);
            assert!(error.contains(part), "{line}: {error}");
        }
    }

    #[test]
    fn milliseconds_and_rfc3339_timestamps_are_parsed() {
        let timestamp =
            |json: &str| parse(format!("{{\"timestamp\":{json}}}").as_bytes()).map(|parsed| parsed.timestamp);
        for (json, ms) in [
            ("1700000000123", Some(1_700_000_000_123)),
            ("\"2023-11-14T22:13:20Z\"", Some(1_700_000_000_000)),
            ("1000", Some(1_000)),
            ("-1", None),
            ("null", None),
        ] {
            assert_eq!(timestamp(json), Ok(ms), "{json}");
        }
        for (json, says) in [
            ("1700000000", "timestamp 1700000000 is a time in seconds"),
            ("1700000000.5", "milliseconds"),
            ("\"yesterday\"", "milliseconds"),
            ("1700000000123456", "microseconds"),
        ] {
            let error = timestamp(json).expect_err(json);
            assert!(error.contains(says), "{json}: {error}");
        }
        let stored = br#"{"topic":"t","partition":0,"offset":7,"timestamp":1700000000}"#;
        assert_eq!(parse(stored).map(|parsed| parsed.timestamp), Ok(Some(1_700_000_000)), "a copy keeps it");
    }

    proptest! {
        #[test]
        fn written_record_is_parsed_unchanged(
            key in option::of(vec(any::<u8>(), 0..20)),
            value in option::of(vec(any::<u8>(), 0..50)),
            string in any::<String>(),
            headers in vec((vec(any::<u8>(), 0..9), option::of(vec(any::<u8>(), 0..9))), 0..4),
            timestamp in 0i64..,
        ) {
            let mut headers: Vec<_> = headers.into_iter().map(|(k, v)| (Bytes::from(k), v.map(Bytes::from))).collect();
            headers.push((Bytes::from(string), None));
            let mut out = Vec::new();
            let view = RecordView {
                topic: "t", partition: 0, offset: 0, timestamp,
                key: key.as_deref(), value: value.as_deref(),
                headers: headers.iter().map(|(k, v)| (k.as_ref(), v.as_deref())).collect(),
            };
            write(&view, &mut out);
            let parsed = parse(&out).expect("our own form");
            prop_assert_eq!(parsed.key.as_deref(), key.as_deref());
            prop_assert_eq!(parsed.value.as_deref(), value.as_deref());
            prop_assert_eq!(parsed.headers, headers);
            prop_assert_eq!(parsed.timestamp, Some(timestamp));
        }
    }
}
