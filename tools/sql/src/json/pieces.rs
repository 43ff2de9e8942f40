//! Takes JSON apart that the [scanner of the schemas](flowstone_schemas::json::syntax) has found valid.
//!
//! A query uses few fields of a record, and needs the exact digits of numbers. So there is no tree of values.

use std::borrow::Cow;

use flowstone_schemas::json::syntax::{Name, value_end};

use crate::value::datum::Fault;

/// Most arrays and objects inside each other, in a value that becomes a part of results.
const DEPTH_MAX: usize = 128;

pub(super) const NO_UTF8: &str = "the text is not UTF-8";

/// Returns the name of a member. As with [`text`], its bytes may not be UTF-8.
#[inline]
pub(super) fn name(name: Name<'_>) -> Option<Cow<'_, [u8]>> {
    name.plain.map(Cow::Borrowed).or_else(|| unescaped(name.json))
}

/// Returns what is between the quotes of a string, or `None` if it has an escape and is not UTF-8.
#[inline]
pub(super) fn text(string: &[u8]) -> Option<Cow<'_, [u8]>> {
    if string.contains(&b'\\') { unescaped(string) } else { Some(Cow::Borrowed(&string[1..string.len() - 1])) }
}

fn unescaped(string: &[u8]) -> Option<Cow<'_, [u8]>> {
    serde_json::from_slice(string).ok().map(|text: String| Cow::Owned(text.into_bytes()))
}

pub(super) fn items(array: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = array;
    std::iter::from_fn(move || {
        // A bracket or a comma comes before each item.
        let next = rest.get(1..)?.trim_ascii_start();
        let (item, after) = next.split_at(value_end(next, 0)?);
        rest = after.trim_ascii_start();
        Some(item)
    })
}

/// Returns a value in one line without spaces.
pub(super) fn compact(mut json: &[u8]) -> Result<String, Fault> {
    let (mut text, mut depth) = (Vec::with_capacity(json.len()), 0);
    while let Some(first) = json.first() {
        let mut length = 1;
        match first {
            b'"' => length = value_end(json, 0).expect("the string is valid"),
            b'{' | b'[' if depth == DEPTH_MAX => return Err(format!("its JSON has more than {DEPTH_MAX} levels")),
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        text.extend_from_slice(&json[..length]);
        json = json[length..].trim_ascii_start();
    }
    String::from_utf8(text).map_err(|_| NO_UTF8.to_owned())
}
