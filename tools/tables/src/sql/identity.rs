//! Decides which rows have the same key. A key's bytes change with its schema, so its fields are compared.
//!
//! If a key's schema lacks a field that other keys have, the field is taken from the newest value of that key, which
//! has it after a database's primary key was extended, or from the field's default.
//!
//! Older keys cannot be matched after a field was renamed or removed, or after a change of the format. So the view
//! refuses a row whose key differs from the newest key in such a way, until a tombstone has deleted the older key.
//!
//! Keys that differ only in a member's JSON type or in their namespace are *alike*. They may be one key whose table was
//! altered, or two keys. So the view refuses the row of the older one in the same way.

use flowstone_registry::Part;
use flowstone_table_columns::{Columns, KeyColumns, KeyField};
use serde_json::Value;

use super::changes::Changes;
use super::query::{Query, as_text, first_present, identifier, literal, with_all_digits};

/// A key without the id of its schema.
const WITHOUT_ID: &str =
    r"CASE WHEN _key[1:2] = '\x00\x00'::BLOB AND octet_length(_key) > 5 THEN _key[6:] ELSE _key END";

/// Adds the column `_view_key`. Returns each condition under which a key's newest row may be outdated, with the cause.
pub(super) fn add(query: &mut Query, keys: &KeyColumns, changes: &Changes<'_>) -> Vec<(String, &'static str)> {
    let bytes = if keys.types.is_some() { "_key" } else { WITHOUT_ID };
    let (is_unmatched, spelling) = if keys.is_incomplete {
        query.add("compared", &[("_view_alike", format!("hex({bytes})"))]);
        (None, namespace(keys))
    } else if !keys.fields.is_empty() {
        (by_columns(query, keys, bytes, changes), namespace(keys))
    } else if let Some(is_change) = changes.is_change() {
        (Some(by_json(query, &is_change, changes)), Some(json_spelling()))
    } else {
        query.add("compared", &[("_view_alike", "_key".to_owned())]);
        (None, None)
    };

    let mut refusals = Vec::new();
    if let Some(is_unmatched) = is_unmatched {
        refusals.push((is_unmatched, "the fields of the keys have changed, and a row cannot be matched"));
    }
    let Some(spelling) = spelling else {
        query.add("identified", &[("_view_key", "_view_alike".to_owned())]);
        return refusals;
    };
    query.add("identified", &[("_view_key", format!("concat(_view_alike, ' ', {spelling})"))]);
    let has_newer_alike = "_view_key <> arg_max(_view_key, (_time, _offset)) OVER (PARTITION BY _view_alike)";
    refusals.push((has_newer_alike.to_owned(), "a newer key differs only in a type or in its namespace"));
    refusals
}

/// Returns what tells keys of different namespaces apart, if there are several. Rows have only their schema's id.
fn namespace(keys: &KeyColumns) -> Option<String> {
    keys.namespaces.as_ref()?;
    let name = literal(Part::Key.header());
    let in_header = format!("[_view_header.value FOR _view_header IN _headers IF _view_header.key = {name}][-1]");
    Some(format!("hex(coalesce({in_header}, _key[1:5]))"))
}

/// Returns what tells JSON keys with equal texts apart: which members are strings, and the name of Connect's schema.
/// A key without a schema gets the newest name.
fn json_spelling() -> String {
    const NAME: &str = "(_view_json->>'$.schema.name')";
    let kind =
        "coalesce(json_type(json_extract(_view_own, _view_name)), json_type(json_extract(_view_row, _view_name)))";
    let strings = format!("[{kind} = 'VARCHAR' FOR _view_name IN _view_names]");
    let newest_name = format!("arg_max({NAME}, (_time, _offset)) OVER (PARTITION BY _view_alike)");
    format!("CASE WHEN _view_complete IS NOT NULL THEN {strings}::VARCHAR END,\n      coalesce({NAME}, {newest_name})")
}

/// Returns why rows of one key may not be recognized.
pub(super) fn doubts(columns: &Columns) -> Vec<String> {
    let keys = columns.keys();
    let has_typed_values = columns.names_and_types().iter().any(|(name, _)| !name.starts_with('_') && name != "value");
    let mut doubts = Vec::new();
    // STORED(0.4.0): The rows of that release have no columns of the key.
    if keys.is_incomplete {
        doubts.push("a column of the keys was dropped, so the view splits a key whose fields have changed".to_owned());
    } else if keys.are_unread && has_typed_values {
        doubts.push(
            "release 0.4.0 has written all rows, and gave keys no columns; if the keys have a schema that has changed, \
             the view splits them"
                .to_owned(),
        );
    } else if columns.has_old_rows() && !keys.fields.is_empty() {
        doubts.push(
            "rows of release 0.4.0 have no columns of the key, so the view splits such a row's key if the keys' fields \
             have changed"
                .to_owned(),
        );
    }

    if let Some((column, _)) = &keys.types {
        doubts.push(format!("keys have several types, in `{column}`, and the view takes those for different keys"));
    } else {
        for field in keys.fields.iter().filter(|field| is_required_of_some(field)) {
            doubts.push(format!(
                "only some keys have the field `{}`, so the view takes it from the values of the others; a query fails \
                 if one lacks it, and a key without any value may stay in the view",
                field.name
            ));
        }
    }
    doubts
}

fn by_columns(query: &mut Query, keys: &KeyColumns, bytes: &str, changes: &Changes<'_>) -> Option<String> {
    let text_of = |field: &KeyField| as_text(&Vec::from_iter(field.columns.iter().map(|name| vec![name.as_str()])));
    let mut parts: Vec<String> = keys.fields.iter().filter_map(text_of).collect();
    let is_decoded = format!("{} IS NOT NULL", first_present(parts.clone()));
    parts.extend(
        keys.types.iter().map(|(column, first)| format!("coalesce({}, {})", identifier(column), literal(first))),
    );
    let decoded = format!("CASE WHEN {is_decoded} THEN [{}] END", parts.join(", "));
    query.add("decoded", &[("_view_bytes", bytes.to_owned()), ("_view_own", decoded)]);

    // A row that was written without the columns gets them from a row with the same bytes.
    let linked = "coalesce(_view_own, any_value(_view_own) OVER (PARTITION BY _view_bytes))";
    query.add("linked", &[("_view_fields", linked.to_owned())]);

    let mut fields = "_view_fields";
    if keys.fields.iter().any(|field| !field.is_in_all_keys) {
        let mut parts: Vec<String> = (1..=parts.len()).map(|number| format!("_view_fields[{number}]")).collect();
        for (part, field) in parts.iter_mut().zip(&keys.fields) {
            *part = completed(part, field, changes);
        }
        let complete = format!("CASE WHEN _view_fields IS NOT NULL THEN [{}] END", parts.join(", "));
        query.add("completed", &[("_view_complete", complete)]);
        fields = "_view_complete";
    }
    query.add("compared", &[("_view_alike", format!("coalesce(to_json({fields})::VARCHAR, hex(_view_bytes))"))]);

    let mut signs = Vec::from_iter(has_other_fields(query, keys, changes));
    signs.extend(has_other_format(query, changes));
    (!signs.is_empty()).then(|| signs.join("\n    OR "))
}

/// Returns the condition that a key has a field that the newest key lacks, or lacks one that cannot be completed.
fn has_other_fields(query: &mut Query, keys: &KeyColumns, changes: &Changes<'_>) -> Option<String> {
    // Among a database's keys, a default does not stand for a field that is gone: each `serial` has the default 0.
    let is_needed = |field: &KeyField| match &field.default {
        None => true,
        Some(Value::Null) => false,
        Some(_) => changes.are_typed(),
    };
    let mut signs = Vec::new();
    for (field, number) in keys.fields.iter().zip(1_usize..) {
        if keys.types.is_none() && !field.is_in_all_keys && is_needed(field) {
            signs.push(format!(
                "CASE WHEN _view_newest[{number}] IS NULL THEN _view_fields[{number}] IS NOT NULL \
                 ELSE _view_complete[{number}] IS NULL END"
            ));
        }
    }
    if signs.is_empty() {
        return None;
    }
    query.add("with_newest", &[("_view_newest", newest("NOT _tombstone", "_view_fields", ""))]);
    Some(format!("(_view_fields IS NOT NULL AND ({}))", signs.join("\n      OR ")))
}

/// Returns the condition that a change's key is plain JSON while the newest change's key is not, or the reverse.
fn has_other_format(query: &mut Query, changes: &Changes<'_>) -> Option<String> {
    const IS_JSON: &str = "(_key[1:1] = '{'::BLOB)";
    let is_change = changes.is_json_change().and(changes.is_change())?;
    query.add(
        "with_format",
        &[("_view_is_change", is_change), ("_view_newest_is_json", newest("_view_is_change", IS_JSON, ""))],
    );
    Some(format!("(_view_is_change AND {IS_JSON} <> _view_newest_is_json)"))
}

/// Returns the `value` of the newest row in a `window` that has the value, and for which `condition` holds.
fn newest(condition: &str, value: &str, window: &str) -> String {
    format!("arg_max(CASE WHEN {condition} THEN {value} END, (_time, _offset)) OVER ({window})")
}

/// Returns the value of a key's field, also where `own` is null because the key's schema lacks the field.
fn completed(own: &str, field: &KeyField, changes: &Changes<'_>) -> String {
    let mut sources = vec![own.to_owned()];
    if !field.is_in_all_keys && field.default != Some(Value::Null) {
        let in_value = changes.field_of_row(&field.name).filter(|_| changes.are_typed() || field.default.is_none());
        sources.extend(
            in_value.map(|value| format!("arg_max({value}, (_time, _offset)) OVER (PARTITION BY _view_fields)")),
        );
        sources.extend(field.default.as_ref().map(|default| match default {
            Value::String(text) => literal(text),
            other => literal(&other.to_string()),
        }));
    }
    first_present(sources)
}

fn is_required_of_some(field: &KeyField) -> bool {
    !field.is_in_all_keys && field.default.is_none()
}

/// Compares the keys of Kafka Connect's JSON by their members, and all other keys by their bytes.
fn by_json(query: &mut Query, is_change: &str, changes: &Changes<'_>) -> String {
    let is_wrapped = "coalesce(json_exists(_view_json, '$.schema') AND json_exists(_view_json, '$.payload'), false)";
    query.add("as_text", &[("_view_text", "try(decode(_key))".to_owned())]);
    query.add("exact", &[("_view_exact", with_all_digits("_view_text"))]);
    query.add("parsed", &[("_view_json", "try(json(_view_exact))".to_owned())]);
    query.add(
        "unwrapped",
        &[
            ("_view_own", format!("CASE WHEN {is_wrapped} THEN _view_json->'$.payload' ELSE _view_json END")),
            ("_view_is_connect", format!("{is_wrapped}\n    OR {is_change}")),
        ],
    );

    // The members of the widest key, unless another key has further ones: then keys of several tables share the topic.
    let lists = format!("SELECT DISTINCT json_keys(_view_own) AS names FROM {} WHERE _view_is_connect", query.last());
    let all = "list_sort(list_distinct(flatten(list(names))))";
    let names = format!("(SELECT CASE WHEN len({all}) = max(len(names)) THEN {all} END\n      FROM ({lists}))");
    query.add("named", &[("_view_names", names)]);

    let is_known = "json_type(_view_own) = 'OBJECT' AND list_has_all(_view_names, json_keys(_view_own))";
    let is_short = "_view_is_known AND len(json_keys(_view_own)) < len(_view_names)";
    query.add("measured", &[("_view_is_known", is_known.to_owned()), ("_view_is_short", is_short.to_owned())]);

    let value = changes.text().map_or_else(|| "NULL::VARCHAR".to_owned(), with_all_digits);
    query.add("with_value", &[("_view_value", format!("CASE WHEN _view_is_short THEN {value} END"))]);
    let row = newest("_view_is_short", &changes.json_row("_view_value", query.last()), "PARTITION BY _view_own");
    let members = "[coalesce(_view_own->>_view_name, _view_row->>_view_name) FOR _view_name IN _view_names]";
    query.add("with_row", &[("_view_row", row)]);
    query.add(
        "completed",
        &[("_view_complete", format!("CASE WHEN _view_is_known AND len(_view_names) > 0 THEN {members} END"))],
    );

    let unwrapped = format!("CASE WHEN {is_wrapped} THEN _view_own::VARCHAR END");
    query.add(
        "compared",
        &[("_view_alike", format!("coalesce(to_json(_view_complete)::VARCHAR, {unwrapped}, 'x' || hex(_key))"))],
    );
    has_other_members(query, changes)
}

/// As [`has_other_fields`], for keys of JSON. Where changes name their table, only the keys of one table are compared.
fn has_other_members(query: &mut Query, changes: &Changes<'_>) -> String {
    let mut tables = changes.table_names();
    tables.push("(_view_json->>'$.schema.name')".to_owned());
    query.add("with_table", &[("_view_table", first_present(tables))]);
    let members = newest("_view_is_connect AND NOT _tombstone", "json_keys(_view_own)", "PARTITION BY _view_table");
    query.add("with_newest", &[("_view_newest", members)]);

    let is_incomplete = "_view_is_short AND list_count(_view_complete) < len(_view_names)";
    let is_newest_wider = "coalesce(len(_view_newest) > len(json_keys(_view_own)), true)";
    let is_one_table = "(_view_table IS NOT NULL OR _view_names IS NOT NULL)";
    let has_old_member = "_view_is_connect AND NOT list_has_all(_view_newest, json_keys(_view_own))";
    format!("({is_incomplete} AND {is_newest_wider})\n    OR ({has_old_member} AND {is_one_table})")
}
