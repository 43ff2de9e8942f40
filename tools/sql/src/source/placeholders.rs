//! Recognizes what Debezium writes for a large value that an update has not changed. That has the column's type.

use crate::value::datum::Datum;

/// An array of numbers has the bytes of this text.
const TEXT: &str = "__debezium_unavailable_value";
/// The placeholder for text and for bytes, and for an `hstore` as an object and as a string.
const SINGLE: [&str; 4] = [
    r#""__debezium_unavailable_value""#,
    r#""X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==""#,
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
    r#""{\"__debezium_unavailable_value\":\"__debezium_unavailable_value\"}""#,
];
/// An array of UUIDs has this one, which is made from the MD5 of the text.
const UUID: &str = r#""b68a35a7-17ad-35b3-af2a-ae46edb4545a""#;

/// Returns whether `json` is Debezium's placeholder for a large value that an update has not changed.
#[inline]
pub fn is_placeholder(json: &str) -> bool {
    let Some(items) = json.strip_prefix('[').and_then(|json| json.strip_suffix(']')) else {
        return SINGLE.contains(&json);
    };
    let numbers = items.split(',').map(|item| item.trim().trim_end_matches(".0").parse::<u8>().ok());
    SINGLE.contains(&items) || items == UUID || numbers.eq(TEXT.bytes().map(Some))
}

/// As [`is_placeholder`], for a value that has been read as its column's type.
pub(super) fn was_placeholder(value: &Datum) -> bool {
    let is_text_of = |text: &str, json: &str| text == json.trim_matches('"');
    match value {
        // The type `JSON` has kept the quotes and brackets.
        Datum::Text(text) => SINGLE.iter().any(|json| is_text_of(text, json)) || is_placeholder(text),
        Datum::List(items) => match &items[..] {
            [Datum::Text(text)] if is_text_of(text, UUID) => true,
            [item] => was_placeholder(item),
            [key, value] => was_placeholder(key) && was_placeholder(value),
            _ => are_bytes_of_text(items),
        },
        _ => false,
    }
}

/// Dates and decimals have been multiplied by their unit, which the first item tells.
fn are_bytes_of_text(items: &[Datum]) -> bool {
    let whole = |item: &Datum| match *item {
        Datum::Double(number) => (number.fract() == 0.0).then_some(number as i128),
        _ => item.exact(),
    };
    let unit = items.first().and_then(whole).unwrap_or(0) / i128::from(TEXT.as_bytes()[0]);
    unit > 0 && items.iter().map(whole).eq(TEXT.bytes().map(|byte| Some(unit.saturating_mul(byte.into()))))
}
