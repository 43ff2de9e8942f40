//! Splits JSON objects and arrays into the texts of their parts, without interpreting those.
//!
//! This keeps the order of members and the digits of numbers in a record's value. It also lets through strings that are
//! not UTF-8, which kcat writes and which `serde_json`'s `RawValue` refuses.

use flowstone_schemas::json::syntax::value_end;

/// Returns the elements of an array, or the names and values of an object in turn. `json` must be a valid array or
/// object, without white space before it.
pub(crate) fn parts(json: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = json;
    std::iter::from_fn(move || {
        let [b'{' | b'[' | b',' | b':', after @ ..] = rest.trim_ascii_start() else { return None };
        let after = after.trim_ascii_start();
        let (part, behind) = after.split_at(value_end(after, 0)?);
        rest = behind;
        Some(part)
    })
}

/// Returns the members of an object: the text of each name, with its quotes, and the text of its value.
pub(crate) fn members(object: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut parts = parts(object);
    std::iter::from_fn(move || parts.next().zip(parts.next()))
}
