//! Reads a TOML file as a list of keys with their values as text.

use std::path::Path;

use flowstone_security::small_file;
use toml_edit::{Document, Item, Value};

use super::origin::ConfigError;
use super::syntax::EMPTY_LIST;

/// Reads a configuration file. Returns its keys, as `section.key`, with their values as text. An empty section is
/// returned as its name without a value.
pub(super) fn read_file(path: &Path) -> Result<Vec<(String, Option<String>)>, ConfigError> {
    let bytes = small_file::read(path).map_err(|source| ConfigError::Unreadable { path: path.to_owned(), source })?;
    let malformed = |reason: String| ConfigError::Malformed { path: path.to_owned(), reason };
    let text = String::from_utf8(bytes)
        .map_err(|_| malformed("its encoding is not UTF-8 but, for example, UTF-16; save it as UTF-8".to_owned()))?;
    let document = Document::parse(text).map_err(|error| malformed(without_quote(&error.to_string())))?;
    let mut values = Vec::new();
    for (key, item) in document.iter() {
        flatten(key, item, &mut values).map_err(malformed)?;
    }
    values.sort();
    Ok(values)
}

/// Shortens a TOML parse error to its position and reason. Drops the quoted line of the file, because it may contain a
/// password.
fn without_quote(error: &str) -> String {
    let mut lines = error.lines();
    let first = lines.next().unwrap_or_default();
    match first.strip_prefix("TOML parse error at ") {
        // The quote takes up three lines.
        Some(position) => format!("{position}: {}", lines.skip(3).collect::<Vec<_>>().join(" ")),
        // An error without a position, for example for a number out of range, contains no quote.
        None => first.to_owned(),
    }
}

fn flatten(key: &str, item: &Item, into: &mut Vec<(String, Option<String>)>) -> Result<(), String> {
    if let Some(table) = item.as_table_like() {
        if table.is_empty() {
            into.push((key.to_owned(), None));
        }
        return table.iter().try_for_each(|(inner, item)| flatten(&format!("{key}.{inner}"), item, into));
    }
    let text = match item.as_value() {
        Some(Value::Array(items)) if items.is_empty() => Some(EMPTY_LIST.to_owned()),
        Some(Value::Array(items)) => items.iter().map(plain).collect::<Option<Vec<_>>>().map(|items| items.join(",")),
        value => value.and_then(plain),
    };
    into.push((key.to_owned(), Some(text.ok_or_else(|| format!("`{key}` takes a list of plain values"))?)));
    Ok(())
}

/// Returns a value as text; `None` for a list or a table.
fn plain(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.value().clone()),
        Value::Integer(number) => Some(number.value().to_string()),
        Value::Float(number) => Some(number.value().to_string()),
        Value::Boolean(flag) => Some(flag.value().to_string()),
        Value::Datetime(moment) => Some(moment.value().to_string()),
        Value::Array(_) | Value::InlineTable(_) => None,
    }
}
