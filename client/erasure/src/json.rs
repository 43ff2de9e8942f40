//! Gives equal JSON one spelling. Numbers keep their digits, since two long ids may be the same floating-point number.

use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;

/// Deeper parts stay as they are written. Each level parses its text once more.
const DEPTH_MAX: usize = 8;

/// Returns `json` without white space, with sorted members and the fewest escapes; `None` if it is not JSON.
pub(crate) fn canonical(json: &str) -> Option<String> {
    respelled(serde_json::from_str(json).ok()?, DEPTH_MAX)
}

/// Returns the canonical JSON string that has this text.
pub(crate) fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

/// Returns the members of an object, and none for other JSON.
pub(crate) fn members(json: &str) -> BTreeMap<String, &RawValue> {
    json.starts_with('{').then(|| serde_json::from_str(json).ok()).flatten().unwrap_or_default()
}

fn respelled(json: &RawValue, depth_left: usize) -> Option<String> {
    let text = json.get();
    Some(match text.as_bytes().first()? {
        b'"' if text.contains('\\') => quoted(&serde_json::from_str::<String>(text).ok()?),
        b'[' if depth_left > 0 => {
            let elements: Vec<&RawValue> = serde_json::from_str(text).ok()?;
            let elements: Option<Vec<_>> = elements.into_iter().map(|it| respelled(it, depth_left - 1)).collect();
            format!("[{}]", elements?.join(","))
        }
        b'{' if depth_left > 0 => {
            let members: BTreeMap<String, &RawValue> = serde_json::from_str(text).ok()?;
            let members =
                members.iter().map(|(name, it)| Some(format!("{}:{}", quoted(name), respelled(it, depth_left - 1)?)));
            format!("{{{}}}", members.collect::<Option<Vec<_>>>()?.join(","))
        }
        _ => text.to_owned(),
    })
}
