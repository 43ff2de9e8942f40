//! Writes the JSON of keys and values that name a schema.

use std::io::Write as _;

use flowstone_registry::{Decoded, ErrorKind, Part, SchemaId};

use super::shown::{Shown, is_too_deep};
use super::{nullable, text, write_members};
use crate::Decoding;

/// Appends a line of `consume --decode -o json`. A decoded part is its JSON, and has `key_schema_id` or
/// `value_schema_id`, as with kcat, and its `key_record_name` or `value_record_name`. Other parts look as without `--decode`.
pub fn write_decoded(decoding: &Decoding<'_>, out: &mut Vec<u8>) {
    let writer = |part| -> super::Writer { if decoding.json(part).is_some() { as_it_is } else { nullable } };
    write_members(&decoding.readable(&Part::ALL), Part::ALL.map(writer), out);
    for part in Part::ALL {
        // Writing to memory cannot fail.
        let _ = match decoding.get(part).filter(|decoded| decoded.json.is_ok()).map(|decoded| decoded.id) {
            Some(SchemaId::Id(id)) => write!(out, ",\"{}_schema_id\":{id}", part.as_str()),
            Some(guid) => write!(out, ",\"{}_schema_id\":\"{guid}\"", part.as_str()),
            None => Ok(()),
        };
        if let Some(name) = decoding.get(part).and_then(|decoded| decoded.record_name.as_deref()) {
            let _ = write!(out, ",\"{}_record_name\":", part.as_str());
            text(&name[..name.floor_char_boundary(NAME_BYTES_MAX)], out);
        }
    }
    out.extend_from_slice(b"}\n");
}

/// Adds `key_decoded` and `value_decoded` to the object at the end of `out`, for the parts that name a schema.
pub fn add_decoded(decoding: &Decoding<'_>, shown: Shown, out: &mut Vec<u8>) {
    for (part, decoded) in Part::ALL.into_iter().filter_map(|part| Some((part, decoding.get(part)?))) {
        out.pop();
        // Writing to memory cannot fail.
        let _ = write!(out, ",\"{}_decoded\":{{", part.as_str());
        write_result(decoded, shown, out);
        out.extend_from_slice(b"}}");
    }
}

fn write_result(
    Decoded { id, format, json, record_name, has_unknown_fields, other_record_name, .. }: &Decoded,
    shown: Shown,
    out: &mut Vec<u8>,
) {
    let _ = match id {
        SchemaId::Id(id) => write!(out, "\"schema_id\":{id}"),
        guid => write!(out, "\"schema_guid\":\"{guid}\""),
    };
    if let Some(format) = format {
        let _ = write!(out, ",\"format\":\"{format}\"");
    }
    let beginning = |whole: &str, bytes_max: usize, out: &mut Vec<u8>| {
        text(&whole[..whole.floor_char_boundary(bytes_max)], out);
    };
    if let Some(name) = record_name {
        out.extend_from_slice(b",\"record_name\":");
        beginning(name, NAME_BYTES_MAX, out);
    }
    if let Some(name) = other_record_name {
        out.extend_from_slice(b",\"other_record_name\":");
        beginning(name, NAME_BYTES_MAX, out);
    }
    if *has_unknown_fields {
        out.extend_from_slice(b",\"unknown_fields\":true");
    }
    let json = match json {
        Ok(json) => json,
        Err(error) => {
            let _ = write!(out, ",\"reason\":\"{}\",\"message\":", reason(error.kind()));
            return beginning(&error.to_string(), MESSAGE_BYTES_MAX, out);
        }
    };
    let bytes_max = shown.cut_bytes.unwrap_or(usize::MAX);
    let is_cut = json.len() > bytes_max;
    if shown.decodes_json && !is_cut && !is_too_deep(json.as_bytes()) {
        let _ = write!(out, ",\"json\":{json}");
    } else {
        out.extend_from_slice(b",\"text\":");
        beginning(json, bytes_max, out);
    }
    if shown.cut_bytes.is_some() {
        let _ = write!(out, ",\"size\":{},\"cut\":{is_cut}", json.len());
    }
}

/// No name in Protobuf is longer, but a `title` may have any length.
const NAME_BYTES_MAX: usize = 512;
/// A message may name a field of any length.
const MESSAGE_BYTES_MAX: usize = 512;

fn reason(kind: ErrorKind) -> &'static str {
    match kind {
        ErrorKind::Unknown => "unknown_schema",
        ErrorKind::Denied => "denied",
        ErrorKind::InvalidSchema => "invalid_schema",
        ErrorKind::InvalidRecord => "invalid_record",
        _ => "unreachable",
    }
}

fn as_it_is(json: Option<&[u8]>, out: &mut Vec<u8>) {
    out.extend_from_slice(json.unwrap_or_default());
}
