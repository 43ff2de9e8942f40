//! Entry points for fuzzers. Each accepts any bytes, and panics only if the crate has a fault.

use crate::typed::Tokens;
use crate::wire::Payload;
use crate::{Form, Format, Newer, Schema, Strictness};

/// Reads `bytes` as a schema's text, then byte 0xFF and a record, which may be missing.
pub fn schema_and_record(format: Format, bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == 0xFF);
    let (text, record) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let is_json = serde_json::from_slice::<serde::de::IgnoredAny>(record).is_ok();
    assert_eq!(crate::json::syntax::is_valid(record), is_json, "both parsers of JSON agree");
    let Ok(text) = std::str::from_utf8(text) else { return };
    let Ok(schema) = Schema::parse(format, text, &[], Strictness::Strict) else { return };
    for form in [
        Form::Canonical,
        Form::Normalized,
        Form::Serialized,
        Form::WithEntries,
        Form::NormalizedWithEntries,
        Form::MapsLast,
    ] {
        let printed = schema.text(form);
        let again = Schema::parse(format, &printed, &[], Strictness::Strict).expect("a printed schema is valid");
        assert_eq!(again.text(form), printed, "printing is stable");
    }
    drop(schema.cannot_read(&schema, Newer::Reader));
    drop(schema.encode(&schema.example(), None, &mut Vec::new()));
    drop(schema.encode(&String::from_utf8_lossy(record), None, &mut Vec::new()));
    let payload = Payload::new(record);
    drop(schema.record_name(payload));
    drop(schema.decode_for(&schema, payload));
    drop(schema.check(payload));
    drop(schema.shape(payload).and_then(|shape| schema.read(&shape, payload, &mut Tokens::default())));
    drop((schema.check_with_formats(payload), schema.other_record_name(payload)));
    if let Ok(json) = schema.decode(payload) {
        serde_json::from_str::<&serde_json::value::RawValue>(&json).expect("a decoded record is JSON");
    }
}
