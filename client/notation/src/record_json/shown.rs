//! Writes a record for a reader of the HTTP API, who may ask for decoded values, or for only the beginning of large ones.

use std::io::Write as _;

use flowstone_schemas::json::syntax;

use super::{Writer, nullable, write_members};
use crate::RecordView;

/// Deepest nesting of a value that is given as JSON. Many parsers refuse deeper documents, so one such value would make
/// a whole page unreadable.
const DEPTH_MAX: usize = 100;
/// What a header counts against [`Shown::cut_bytes`] apart from its key and value, so that empty headers count too.
const HEADER_BYTES: usize = 16;

/// How a record is written. The default gives the object of [`write`](super::write).
#[derive(Clone, Copy, Debug, Default)]
pub struct Shown {
    /// Whether a value that is JSON is written as `{"json": ...}`, with its own text.
    pub decodes_json: bool,
    /// Size to which the key, the value, and all headers together are cut. The object then has the members `size` and
    /// `cut`.
    pub cut_bytes: Option<usize>,
}

/// Appends the record as a JSON object that has no line break.
pub fn write_shown(record: &RecordView<'_>, shown: Shown, out: &mut Vec<u8>) {
    let whole_value: Writer = if shown.decodes_json { decoded } else { nullable };
    let Some(bytes_max) = shown.cut_bytes else {
        write_members(record, [nullable, whole_value], out);
        out.push(b'}');
        return;
    };
    let short = RecordView {
        key: record.key.map(|key| beginning(key, bytes_max)),
        value: record.value.map(|value| beginning(value, bytes_max)),
        headers: first_headers(record, bytes_max),
        ..*record
    };
    let size = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
    let (key, value, headers) = (size(record.key), size(record.value), record.headers.len());
    let is_value_cut = size(short.value) < value;
    // The beginning of a number is JSON too, but another number.
    write_members(&short, [nullable, if is_value_cut { nullable } else { whole_value }], out);
    let parts = [
        ("\"key\"", size(short.key) < key),
        ("\"value\"", is_value_cut),
        ("\"headers\"", short.headers != record.headers),
    ];
    let cut: Vec<_> = parts.into_iter().filter_map(|(name, is_cut)| is_cut.then_some(name)).collect();
    let cut = cut.join(",");
    // Writing to memory cannot fail.
    let _ = write!(out, ",\"size\":{{\"key\":{key},\"value\":{value},\"headers\":{headers}}},\"cut\":[{cut}]}}");
}

/// Returns at most `bytes_max` bytes. Text stays text: it is not cut within a character.
fn beginning(bytes: &[u8], bytes_max: usize) -> &[u8] {
    let Some(part) = bytes.get(..bytes_max).filter(|part| part.len() < bytes.len()) else { return bytes };
    match std::str::from_utf8(part) {
        Err(error) if error.error_len().is_none() => &part[..error.valid_up_to()],
        _ => part,
    }
}

fn first_headers<'a>(record: &RecordView<'a>, mut bytes_left: usize) -> Vec<(&'a [u8], Option<&'a [u8]>)> {
    let shorten = |&(key, value): &(&'a [u8], Option<&'a [u8]>)| {
        let room = bytes_left.checked_sub(key.len()).filter(|_| bytes_left > 0)?;
        let value = value.map(|value| beginning(value, room));
        bytes_left = room.saturating_sub(HEADER_BYTES + value.map_or(0, <[u8]>::len));
        Some((key, value))
    };
    record.headers.iter().map_while(shorten).collect()
}

fn decoded(value: Option<&[u8]>, out: &mut Vec<u8>) {
    let Some(json) = value.filter(|value| is_json(value)) else { return nullable(value, out) };
    out.extend_from_slice(b"{\"json\":");
    let start = out.len();
    out.extend_from_slice(json);
    // In valid JSON, a line break is only white space.
    memchr::memchr2_iter(b'\n', b'\r', json).for_each(|at| out[start + at] = b' ');
    out.push(b'}');
}

fn is_json(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok() && syntax::is_valid(bytes) && !is_too_deep(bytes)
}

pub(super) fn is_too_deep(json: &[u8]) -> bool {
    if memchr::memchr2_iter(b'[', b'{', json).nth(DEPTH_MAX).is_none() {
        return false;
    }
    let (mut depth, mut is_in_string, mut bytes) = (0, false, json.iter());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b'[' | b'{' if !is_in_string && depth == DEPTH_MAX => return true,
            b'[' | b'{' if !is_in_string => depth += 1,
            b']' | b'}' if !is_in_string => depth -= 1,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the object from its value on.
    fn written(value: &[u8], headers: &[(&[u8], Option<&[u8]>)], cut_bytes: Option<usize>) -> String {
        let (key, value, headers) = (None, Some(value), headers.to_vec());
        let record = RecordView { topic: "t", partition: 0, offset: 0, timestamp: 0, key, value, headers };
        let mut out = Vec::new();
        write_shown(&record, Shown { decodes_json: true, cut_bytes }, &mut out);
        String::from_utf8(out).expect("text").split_once("\"value\":").expect("a value").1.to_owned()
    }

    #[test]
    fn json_passes_as_text_on_one_line() {
        let nested = |depth| format!("{}\"[\\\"[\"{}", "[".repeat(depth), "]".repeat(depth));
        for (value, begins) in [
            (&b"{\"n\":\r\n18446744073709551617.10}"[..], "{\"json\":{\"n\":  18446744073709551617.10}},"),
            (b"{\"n\":1} x", "\"{"),
            (b"\"\xff\"", "{\"base64\":"),
            (b"", "\"\","),
            (nested(DEPTH_MAX).as_bytes(), "{\"json\":[["),
            (nested(DEPTH_MAX + 1).as_bytes(), "\"[["),
        ] {
            let text = written(value, &[], None);
            assert!(text.starts_with(begins), "{text}");
        }
    }

    #[test]
    fn cut_parts_are_named_and_have_their_true_size() {
        let size = |value, headers| format!("\"size\":{{\"key\":0,\"value\":{value},\"headers\":{headers}}}");
        assert_eq!(written(b"123", &[], Some(3)), format!(r#"{{"json":123}},"headers":[],{},"cut":[]}}"#, size(3, 0)));
        assert_eq!(written(b"1234", &[], Some(3)), format!(r#""123","headers":[],{},"cut":["value"]}}"#, size(4, 0)));
        assert_eq!(
            written("ää".as_bytes(), &[(b"h", Some(b"long")), (b"", None)], Some(3)),
            format!(r#""ä","headers":[{{"key":"h","value":"lo"}}],{},"cut":["value","headers"]}}"#, size(4, 2))
        );
    }
}
