//! Parses a key or value that is to be encoded with a schema.

use flowstone_registry::Version;
use flowstone_schemas::json::syntax;

use super::parts::members;

/// The schema that a request names for a key or value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct SchemaChoice {
    /// The version of the subject.
    pub version: Version,
    /// `None` for the topic's own subject.
    pub subject: Option<String>,
    /// The Protobuf message; `None` for the first.
    pub message: Option<String>,
}

impl SchemaChoice {
    /// Parses `{"json": ..., "schema": ..., "subject": ..., "message": ...}`, whose syntax is valid, and returns the
    /// text of `json` too. Returns `None` for any JSON that lacks one of the first two members, or has other ones.
    pub(super) fn split(object: &[u8]) -> Result<Option<(&[u8], Self)>, String> {
        if !object.starts_with(b"{") {
            return Ok(None);
        }
        let mut found = [None; 4];
        for (name, json) in members(object) {
            let names: [&[u8]; 4] = [b"\"json\"", b"\"schema\"", b"\"subject\"", b"\"message\""];
            let Some(index) = names.iter().position(|it| *it == name) else { return Ok(None) };
            found[index] = Some(json);
        }
        let [Some(json), Some(schema), subject, message] = found else { return Ok(None) };
        let version = serde_json::from_slice(schema).unwrap_or_else(|_| String::from_utf8_lossy(schema).into_owned());
        let version = version.parse().map_err(|remedy| format!("`schema` is not valid: {remedy}"))?;
        let name = |member: &str, json: Option<&[u8]>| {
            serde_json::from_slice(json.unwrap_or(b"null")).map_err(|_| format!("`{member}` is not a string"))
        };
        Ok(Some((json, Self { version, subject: name("subject", subject)?, message: name("message", message)? })))
    }
}

/// Returns the JSON to encode for a key or value in a line of `produce --input json`; `None` for a null.
///
/// `is_decoded` says that the line has the part's schema id, so that `json` is exact, even if it is `null`. Otherwise a
/// string that holds an object or array stands for that, as `consume -o json` prints JSON that was stored as text.
pub(super) fn to_encode(json: &[u8], is_decoded: bool) -> Option<Vec<u8>> {
    let is_document = |text: &String| text.trim_start().starts_with(['{', '[']) && syntax::is_valid(text.as_bytes());
    match json {
        _ if is_decoded => Some(json.to_vec()),
        b"null" => None,
        [b'"', ..] => {
            let document = serde_json::from_slice(json).ok().filter(is_document);
            Some(document.map_or_else(|| json.to_vec(), String::into_bytes))
        }
        _ => Some(json.to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record_json::{parse_for_schemas, parse_lines};

    #[test]
    fn request_names_a_schema_only_in_the_exact_form() {
        let parsed = |value: &str| parse_lines(format!("{{\"value\":{value}}}").as_bytes()).next().expect("a line");
        let chosen = parsed(r#"{"schema":3,"json":{"n": 1.10},"subject":"s","message":null}"#).expect("valid");
        let choice = SchemaChoice { version: Version::Number(3), subject: Some("s".to_owned()), message: None };
        assert_eq!((chosen.value, chosen.schemas), (Some(r#"{"n": 1.10}"#.into()), [None, Some(Box::new(choice))]));
        for plain in [r#"{"json":1,"schema":1,"more":2}"#, r#"{"schema":"latest"}"#, r#"{"json":1,"subject":"s"}"#] {
            let plain_one = parsed(plain).expect(plain);
            assert_eq!((plain_one.value, plain_one.schemas), (Some(plain.into()), [None, None]));
        }
        for wrong in
            [r#"{"json":1,"schema":0}"#, r#"{"json":1,"schema":"new"}"#, r#"{"json":1,"schema":1,"subject":1}"#]
        {
            assert!(parsed(wrong).expect_err(wrong).contains("`value`: `s"));
        }
    }

    #[test]
    fn record_name_is_kept_for_a_part_that_is_encoded() {
        let line = br#"{"key":1,"value":{},"key_record_name":"K","value_record_name":"p.V"}"#;
        assert_eq!(parse_for_schemas(line, [false, true]).expect("valid").record_names, [None, Some("p.V".into())]);
        let request = br#"{"value":{"json":{},"schema":1},"value_decoded":{"schema_id":1,"record_name":"p.V"}}"#;
        let parsed = parse_lines(request).next().expect("a line").expect("valid");
        assert_eq!(parsed.record_names, [None, Some("p.V".into())]);
        let error = parse_for_schemas(br#"{"value":{},"value_record_name":1}"#, [true; 2]).expect_err("a number");
        assert_eq!(error, "`value`: its record name is not a string");
    }

    #[test]
    fn line_gives_the_json_to_encode() {
        for (members, json) in [
            (r#""value":{"n":1.10}"#, Some(r#"{"n":1.10}"#)),
            (r#""value":"{\"n\":1}""#, Some(r#"{"n":1}"#)),
            (r#""value":"[a""#, Some(r#""[a""#)),
            (r#""value":"17""#, Some(r#""17""#)),
            (r#""value":null"#, None),
            (r#""value":null,"value_schema_id":1"#, Some("null")),
            (r#""value":"{}","value_schema_id":1"#, Some(r#""{}""#)),
        ] {
            let parsed =
                parse_for_schemas(format!("{{\"key\":\"k\",{members}}}").as_bytes(), [false, true]).expect(members);
            assert_eq!((parsed.key, parsed.value, parsed.is_decoded), (Some("k".into()), json.map(Into::into), false));
        }
    }
}
