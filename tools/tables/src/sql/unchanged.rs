//! Fills in the large values that Debezium leaves out of a change if the update has not touched them (TOAST).
//!
//! Such a change has a placeholder. The value is the one in the key's last row without the placeholder. If that row is
//! a deletion or has no value there, the placeholder stays, and the view refuses the row.

use flowstone_table_columns::Columns;

use super::changes::{Changes, row_in};
use super::query::{JSON_STRING, Query, identifier, literal};

/// The JSON of the placeholder, for each type of a column.
const PLACEHOLDERS: [&str; 9] = [
    // Text, and a list of texts.
    r#""__debezium_unavailable_value""#,
    r#"["__debezium_unavailable_value"]"#,
    // Bytes in Base64, a list of those, bytes in hex, and a list of numbers.
    r#""X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==""#,
    r#"["X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ=="]"#,
    r#""5f5f646562657a69756d5f756e617661696c61626c655f76616c7565""#,
    "[95,95,100,101,98,101,122,105,117,109,95,117,110,97,118,97,105,108,97,98,108,101,95,118,97,108,117,101]",
    // A list of UUIDs.
    r#"["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]"#,
    // PostgreSQL's `hstore`, as a map and as text.
    r#"{"__debezium_unavailable_value":"__debezium_unavailable_value"}"#,
    r#""{\"__debezium_unavailable_value\":\"__debezium_unavailable_value\"}""#,
];

/// Replaces the placeholders in the newest rows. The step `all_rows` has their history, in which `time` and then the
/// offset order a key's rows. Returns the condition that a row still has a placeholder, if any can.
pub(super) fn fill(
    query: &mut Query,
    columns: &Columns,
    changes: &Changes<'_>,
    all_rows: &str,
    time: &str,
) -> Option<String> {
    let (mut large, replaced) = large_columns(columns, changes);
    let mut signs = Vec::from_iter(large.iter().map(|column| is_placeholder(&json_of(column))));
    if let Some(text) = changes.text() {
        signs.push(format!("list_has_any(json_extract({}, '$.*')::VARCHAR[], _view_placeholders)", row_in(text)));
        large.push(row_in(text));
    }
    if signs.is_empty() {
        return None;
    }
    let is_partial = signs.join("\n    OR ");
    let placeholders = format!("[\n      {}]", PLACEHOLDERS.map(literal).join(",\n      "));
    query.add("with_placeholders", &[("_view_placeholders", placeholders)]);
    query.add("marked", &[("_view_partial_key", format!("CASE WHEN {is_partial} THEN _view_key END"))]);

    let members = Vec::from_iter(large.iter().enumerate().map(|(number, value)| format!("'v{number}': {value}")));
    let row = format!("CASE WHEN {} THEN NULL ELSE {{{}}} END", changes.is_deletion(), members.join(", "));
    let rows = format!("SELECT *, {time} AS _view_time FROM {all_rows} WHERE _view_key = _view_partial_key");
    let history = format!("(SELECT list({row} ORDER BY _view_time DESC, _offset DESC)\n    FROM ({rows}))");
    query.add("with_history", &[("_view_history", history)]);

    if !replaced.is_empty() {
        query.replace("filled", &replaced);
    }
    if let Some(text) = changes.text() {
        query.add("with_members", &[("_view_members", row_in_partial(text))]);
        query.replace("filled_json", &[(text.to_owned(), filled_json(text, large.len() - 1))]);
    }
    Some(is_partial)
}

/// Returns the columns that can have a placeholder, and the top-level columns with their expressions that fill those.
fn large_columns(columns: &Columns, changes: &Changes<'_>) -> (Vec<String>, Vec<(String, String)>) {
    let mut large = Vec::new();
    let mut filled = |column: String, can_be_large: bool| {
        if !can_be_large {
            return column;
        }
        let earlier = last_known(&format!("_view_old.v{}", large.len()), json_of);
        let filled = format!("coalesce(CASE WHEN {} THEN {earlier} END, {column})", is_placeholder(&json_of(&column)));
        large.push(column);
        filled
    };

    let mut replaced = Vec::new();
    if changes.has_envelopes() {
        for path in columns.of_field(&["after"]) {
            let (after, mut members) = (identifier(path[0]), Vec::new());
            for (name, can_be_large) in columns.of_values(Some(path[0])) {
                let value = filled(format!("{after}.{}", identifier(name)), can_be_large);
                members.push(format!("\n      {}: {value}", literal(name)));
            }
            if !members.is_empty() {
                replaced
                    .push((after.clone(), format!("CASE WHEN {after} IS NOT NULL THEN {{{}}} END", members.join(","))));
            }
        }
    } else {
        for (name, _) in columns.of_values(None).into_iter().filter(|(_, can_be_large)| *can_be_large) {
            replaced.push((identifier(name), filled(identifier(name), true)));
        }
    }
    (large, replaced)
}

fn row_in_partial(text: &str) -> String {
    format!("CASE WHEN _view_partial_key IS NOT NULL THEN {} END", row_in(text))
}

/// Returns `text` with the members that the history has in its part `number`. It is changed as text, since parsing it
/// would round its long decimals.
fn filled_json(text: &str, number: usize) -> String {
    let member =
        |row: &str| format!("json_extract({row}, '/' || replace(replace(_view_name, '~', '~0'), '/', '~1'))::VARCHAR");
    let (name, own) = ("to_json(_view_name)::VARCHAR || ':'", member("_view_members"));
    let earlier = last_known(&member(&format!("_view_old.v{number}")), str::to_owned);
    let filled =
        format!("replace(_view_filled, {name} || {own},\n      {name} || coalesce(nullif({earlier}, 'null'), {own}))");
    let names = format!("[_view_name FOR _view_name IN json_keys(_view_members) IF {}]", is_placeholder(&own));
    let without_spaces = format!(r"regexp_replace({text}, '({JSON_STRING})|\s+', '\1', 'g')");
    format!(
        "CASE WHEN _view_members IS NULL THEN {text} ELSE list_reduce({names},\n      \
         lambda _view_filled, _view_name: {filled},\n      {without_spaces}) END"
    )
}

/// Returns the newest `value` of the rows `_view_old` in the history whose `json` is no placeholder.
fn last_known(value: &str, json: impl FnOnce(&str) -> String) -> String {
    format!("[{value} FOR _view_old IN _view_history IF {} IS NOT true][1]", is_placeholder(&json(value)))
}

fn json_of(column: &str) -> String {
    format!("to_json({column})::VARCHAR")
}

fn is_placeholder(json: &str) -> String {
    format!("list_contains(_view_placeholders, {json})")
}
