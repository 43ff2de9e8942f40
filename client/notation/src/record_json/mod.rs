//! Records as JSON. `consume -o json` writes one object on each line, and `produce --input json` reads these lines.
//!
//! The form is `{topic, partition, offset, timestamp, key, value, headers: [{key, value}]}`. Bytes that are not UTF-8
//! become `{"base64": "..."}`. A null key or value is `null`. So every record can be written and read again without a
//! change.

mod choice;
mod decoded;
mod parse;
pub(crate) mod parts;
mod request;
mod shown;

use crate::RecordView;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
pub use choice::SchemaChoice;
pub use decoded::{add_decoded, write_decoded};
pub use parse::{HEADERS_TOO_LARGE, Parsed, parse, parse_for_schemas};
pub use request::{parse_lines, parse_list};
pub use shown::{Shown, write_shown};

/// Appends the record as one line of JSON, including the line end.
pub fn write(record: &RecordView<'_>, out: &mut Vec<u8>) {
    write_members(record, [nullable, nullable], out);
    out.extend_from_slice(b"}\n");
}

/// Appends a key or value.
type Writer = fn(Option<&[u8]>, &mut Vec<u8>);

/// Appends the record's object without its closing brace.
fn write_members(record: &RecordView<'_>, [write_key, write_value]: [Writer; 2], out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"topic\":");
    text(record.topic, out);
    let mut number = |before: &[u8], number: i64| {
        out.extend_from_slice(before);
        // Writing to memory cannot fail. The library is faster than `write!`.
        let _ = serde_json::to_writer(&mut *out, &number);
    };
    number(b",\"partition\":", record.partition.into());
    number(b",\"offset\":", record.offset);
    number(b",\"timestamp\":", record.timestamp);
    out.extend_from_slice(b",\"key\":");
    write_key(record.key, out);
    out.extend_from_slice(b",\"value\":");
    write_value(record.value, out);
    out.extend_from_slice(b",\"headers\":");
    write_headers(&record.headers, out);
}

/// Appends headers as the array that a record's object has.
pub fn write_headers(headers: &[(&[u8], Option<&[u8]>)], out: &mut Vec<u8>) {
    out.push(b'[');
    for (at, (key, value)) in headers.iter().enumerate() {
        if at > 0 {
            out.push(b',');
        }
        out.extend_from_slice(b"{\"key\":");
        nullable(Some(key), out);
        out.extend_from_slice(b",\"value\":");
        nullable(*value, out);
        out.push(b'}');
    }
    out.push(b']');
}

/// Appends a key or value as a string, as `{"base64": "..."}` or as `null`.
pub fn nullable(bytes: Option<&[u8]>, out: &mut Vec<u8>) {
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

/// Appends a JSON string, with the bytes that `serde_json` writes.
///
/// The library makes two calls for each quote, and most values are JSON that is full of them. Here a quote costs no
/// branch: the bytes are spread over a buffer of backslashes.
fn text(string: &str, out: &mut Vec<u8>) {
    /// The buffer has space for twice this.
    const CHUNK_BYTES: usize = 120;
    let (start, mut rest) = (out.len(), string.as_bytes());
    out.push(b'"');
    while !rest.is_empty() {
        if let Some((block, after)) = rest.split_first_chunk::<BLOCK_BYTES>().filter(|(block, _)| is_plain(block)) {
            out.extend_from_slice(block);
            rest = after;
            continue;
        }
        if rest.len() < BLOCK_BYTES && rest.iter().all(|byte| WIDTHS[usize::from(*byte)] == 1) {
            out.extend_from_slice(rest);
            break;
        }
        let (chunk, after) = rest.split_at(rest.len().min(CHUNK_BYTES));
        let (mut escaped, mut length) = ([b'\\'; 256], 0_u16);
        let mut put = |byte: &u8| {
            length += WIDTHS[usize::from(*byte)];
            escaped[usize::from(length as u8)] = *byte;
        };
        // The compiler unrolls a loop of a fixed length.
        let (words, tail) = chunk.as_chunks::<8>();
        words.iter().for_each(|word| word.iter().for_each(&mut put));
        tail.iter().for_each(put);
        let Some(escaped) = escaped.get(1..usize::from(length) + 1) else {
            out.truncate(start);
            // Writing a string to memory cannot fail.
            let _ = serde_json::to_writer(out, string);
            return;
        };
        out.extend_from_slice(escaped);
        rest = after;
    }
    out.push(b'"');
}

/// Number of bytes that are tested for escapes at once.
const BLOCK_BYTES: usize = 32;

/// The length of each byte in a JSON string. A control character overflows the buffer of [`text`], and so is left to
/// the library.
static WIDTHS: [u16; 256] = {
    let (mut widths, mut byte) = ([1; 256], 0);
    (widths[b'"' as usize], widths[b'\\' as usize]) = (2, 2);
    while byte < b' ' as usize {
        widths[byte] = 256;
        byte += 1;
    }
    widths
};

/// Returns whether no byte needs an escape. It does not stop early, so that the compiler tests many bytes at once.
fn is_plain(block: &[u8; BLOCK_BYTES]) -> bool {
    !block.iter().fold(false, |found, &byte| found | (byte == b'"') | (byte == b'\\') | (byte < b' '))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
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
        assert_eq!(parsed, Parsed { value: Some("x".into()), has_value: true, ..Parsed::default() });
        for (line, part) in [
            ("nonsense", "expected a JSON object"),
            ("{\"value\":", "EOF"),
            ("{\"value\":\"x\",\"payload\":\"y\"}", "duplicate field `payload`"),
            ("{\"headers\":[\"a\",\"1\",\"b\"]}", "has no value"),
            ("{\"payload\":null,\"payload_error\":\"no schema\"}", "kcat"),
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
            ("-2", "timestamp -2 is before 1970"),
            ("\"1969-07-20T20:17:00Z\"", "is before 1970"),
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

    #[test]
    fn other_shapes_give_same_record_as_own_form() {
        let headers = r#"{"headers":[{"key":"a","value":"1"},{"key":"a","value":"2"},{"key":"b"}]}"#;
        for (other, own) in [
            (&br#"{ "value" : {"z": 1.10, "a":[1e400, "}"]} , "key":17}"#[..], r#"{"key":"17","value":"{\"z\": 1.10, \"a\":[1e400, \"}\"]}"}"#),
            (br#"{"value":{"base64":"eA==","size":1}}"#, r#"{"value":"{\"base64\":\"eA==\",\"size\":1}"}"#),
            (br#"{"value":[true],"headers":null}"#, r#"{"value":"[true]"}"#),
            (br#"{"headers":{"a":"1","a":2,"b":null}}"#, headers),
            (br#"{"headers":{"a":["1","2"],"b":[null]}}"#, headers),
            (br#"{"headers":["a","1","a","2","b",null]}"#, headers),
            (br#"{"headers":[["a","1"],["a","2"],["b"]]}"#, headers),
            (
                b"{\"topic\":\"t\",\"partition\":1,\"offset\":2,\"tstype\":\"create\",\"ts\":3,\"broker\":1,\"key\":null,\"payload\":\"\xff\\u0000\"}",
                r#"{"partition":1,"timestamp":3,"value":{"base64":"/wA="}}"#,
            ),
        ] {
            assert_eq!(parse(other), Ok(parse(own.as_bytes()).expect(own)), "{}", other.escape_ascii());
        }
        for latin1 in [&b"{\"value\":\"\xe4\"}"[..], b"{\"value\":{\"a\":\"\xe4\"}}"] {
            assert!(parse(latin1).expect_err("not from kcat").contains("UTF-8"));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::with_cases(2_000)
        })]

        #[test]
        fn damaged_line_is_refused_or_is_json(edits in vec((0..200_usize, option::of(0..16_usize)), 1..4)) {
            let mut line = br#"{"key":{"base64":"eA=="},"value":[1,{"a":"\""}],"ts":-1,"headers":["a",null,["b"],{"key":"c"}]}"#.to_vec();
            for (at, byte) in edits {
                let at = at % line.len();
                match byte {
                    Some(byte) => line.insert(at, b"{}[]\",:\\ 1-.nx\0\xff"[byte]),
                    None => drop(line.remove(at)),
                }
            }
            prop_assert!(parse(&line).is_err() || serde_json::from_slice::<serde_json::Value>(&line).is_ok());
        }
    }

    proptest! {
        #[test]
        fn string_is_written_as_by_serde_json(string in r#"["\\]{0,140}[a"\\é\x7f]{0,140}[b-z]{0,140}[c-z\x1f\n]?"#) {
            let mut out = Vec::new();
            text(&string, &mut out);
            prop_assert_eq!(out, serde_json::to_vec(&string).expect("a string"));
        }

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
