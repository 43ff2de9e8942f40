//! Turns a key on the command line into its bytes, by the name of its type.

use serde_json::Value;

use crate::key::Key;

/// Returns `None` if the text is no key of that type.
pub(super) fn parse(key_type: &str, text: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    match (key_type, halves(key_type)) {
        ("String", _) => bytes.extend_from_slice(text.as_bytes()),
        ("()", _) => {}
        ("i32", _) => text.parse::<i32>().ok()?.encode(&mut bytes),
        ("u32", _) => text.parse::<u32>().ok()?.encode(&mut bytes),
        ("i64", _) => text.parse::<i64>().ok()?.encode(&mut bytes),
        ("u64", _) => text.parse::<u64>().ok()?.encode(&mut bytes),
        (_, Some((first_type, second_type))) => {
            let (first, second): (Value, Value) = serde_json::from_str(text).ok()?;
            (parse(first_type, &plain(first))?, parse(second_type, &plain(second))?).encode(&mut bytes);
        }
        _ => return text.strip_prefix("0x").map_or_else(|| Some(text.as_bytes().to_vec()), from_hex),
    }
    Some(bytes)
}

/// Returns how a key of this type is written.
pub(super) fn form(key_type: &str) -> &'static str {
    match key_type {
        "i32" | "u32" | "i64" | "u64" => "a whole number that fits into that type",
        _ if halves(key_type).is_some() => r#"a JSON array of its two parts, such as '["eu",7]'"#,
        _ => "text, or `0x` and two hexadecimal digits for each byte",
    }
}

/// Returns a JSON string without its quotes, and any other value as JSON.
pub(super) fn plain(value: Value) -> String {
    match value {
        Value::String(text) => text,
        other => other.to_string(),
    }
}

/// Returns the two types of `(A, B)`.
fn halves(key_type: &str) -> Option<(&str, &str)> {
    let inner = key_type.strip_prefix('(')?.strip_suffix(')')?;
    let is_outside = |at: usize| inner[..at].matches('(').count() == inner[..at].matches(')').count();
    let at = inner.match_indices(", ").map(|(at, _)| at).find(|at| is_outside(*at))?;
    Some((&inner[..at], &inner[at + 2..]))
}

fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    digits.as_bytes().chunks(2).map(|pair| Some((digit(pair.first()?)? * 16 + digit(pair.get(1)?)?) as u8)).collect()
}
