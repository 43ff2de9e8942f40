//! Predicts the bytes under which a key may be stored. A search cannot find records that are only in a backup, a mirror
//! or below the log start, so these forms are erased as well.

use std::collections::BTreeSet;

use bytes::Bytes;
use flowstone_notation::binary;
use flowstone_schemas::wire::{self, Payload};
use flowstone_schemas::{Format, Schema};

use crate::json;
use crate::key::Key;

/// Returns the numbers and the UUID that read as `key`, and the bytes for which the console shows it as hex.
pub(crate) fn binary(key: &Key) -> Vec<Bytes> {
    let Some(text) = key.as_text().map(str::to_ascii_lowercase) else { return Vec::new() };
    let byte = |pair: &str| u8::from_str_radix(pair, 16).ok().filter(|byte| format!("{byte:02x}") == pair);
    let hex: Option<Vec<u8>> = text.split(' ').map(byte).collect();
    let hex = hex.filter(|it| it.len() > 1 && std::str::from_utf8(it).is_err() && binary::guess(it).is_none());
    binary::guessed_as(&text).chain(hex).map(Bytes::from).collect()
}

/// Returns the forms of `key` that need no schema.
pub(crate) fn plain(key: &Key) -> Vec<Bytes> {
    spellings(key).into_iter().map(Bytes::from).chain(binary(key)).collect()
}

/// Returns the text of `key`. A UUID is the same in upper and in lower case.
fn spellings(key: &Key) -> Vec<String> {
    let Some(text) = key.as_text() else { return Vec::new() };
    let mut all = BTreeSet::from([text.to_owned()]);
    if text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && wire::parse_guid(text).is_some() {
        all.extend([text.to_ascii_lowercase(), text.to_ascii_uppercase()]);
    }
    all.into_iter().collect()
}

/// Returns other keys that may be the same person's: they differ in case, or in a space at an end.
pub(crate) fn similar(key: &Key) -> Vec<String> {
    let Some(text) = key.as_text().map(str::trim) else { return Vec::new() };
    let lower = text.to_lowercase();
    let capitalized = lower.chars().take(1).flat_map(char::to_uppercase).chain(lower.chars().skip(1)).collect();
    vec![text.to_owned(), format!(" {text}"), format!("{text} "), text.to_uppercase(), lower, capitalized]
}

/// Returns the JSON for which `key` stands: its text as a string, and the text itself if that is JSON.
pub(crate) fn as_json(key: &Key) -> Vec<String> {
    spellings(key).iter().flat_map(|text| json::canonical(text).into_iter().chain([json::quoted(text)])).collect()
}

/// Returns `key` as a serializer writes it with each of `schemas` that can hold it. Each schema comes with its id.
pub(crate) fn encoded(key: &Key, schemas: &[(i32, Schema)]) -> Vec<Bytes> {
    let mut forms = Vec::new();
    for json in if schemas.is_empty() { Vec::new() } else { as_json(key) } {
        let bodies: Vec<_> = schemas.iter().map(|(_, schema)| body(schema, &json)).collect();
        for ((id, schema), direct) in schemas.iter().zip(&bodies) {
            let mut others = schemas.iter().zip(&bodies);
            let body =
                direct.clone().or_else(|| others.find_map(|((_, other), it)| converted(it.as_ref()?, other, schema)));
            forms.extend(body.map(|body| Bytes::from([&wire::prefix(*id)[..], &body[..]].concat())));
        }
    }
    forms
}

fn body(schema: &Schema, json: &str) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    schema.encode(json, None, &mut body).ok().map(|()| body)
}

/// Converts a key to another version of its schema, unless that loses something: a field may be dropped only if it has
/// its default.
fn converted(key: &[u8], from: &Schema, to: &Schema) -> Option<Vec<u8>> {
    if from.format() != to.format() || !matches!(to.format(), Format::Avro | Format::Protobuf) {
        return None;
    }
    let there = body(to, &from.decode_for(to, Payload::new(key)).ok()?)?;
    let back = body(from, &to.decode_for(from, Payload::new(&there)).ok()?)?;
    (back == key).then_some(there)
}

#[cfg(test)]
mod tests {
    use flowstone_schemas::Strictness;

    use super::*;

    #[test]
    fn key_is_encoded_with_each_version_that_loses_nothing() {
        let version = |id, more: &str| {
            let text = format!(r#"{{"type":"record","name":"K","fields":[{{"name":"id","type":"string"}}{more}]}}"#);
            (id, Schema::parse(Format::Avro, &text, &[], Strictness::Lenient).expect("a schema"))
        };
        let schemas = [version(1, ""), version(2, r#",{"name":"shop","type":"string","default":"eu"}"#)];
        let both: &[&[u8]] = &[b"\0\0\0\0\x01\x06ada", b"\0\0\0\0\x02\x06ada\x04eu"];
        for (text, wanted) in [
            (r#"{"id": "ada"}"#, both),
            (r#"{"shop":"eu","id":"ada"}"#, both),
            (r#"{"id":"ada","shop":"us"}"#, &[b"\0\0\0\0\x02\x06ada\x04us"]),
            (r#"{"id":"ada","shpo":"us"}"#, &[]),
            ("ada", &[]),
        ] {
            assert_eq!(encoded(&Key::text(text), &schemas), wanted, "{text}");
        }
    }
}
