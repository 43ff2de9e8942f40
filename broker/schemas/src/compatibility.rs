//! Compares a new schema with a subject's versions, as its level of compatibility demands.

use flowstone_coordination::coordinator::Published;
use flowstone_coordination::schemas::table::{SchemaTable, Version};
use flowstone_protocol::pb::{SchemaCompatibility as Level, SchemaPolicy, SchemaSettings};
use flowstone_protocol::{Error, ErrorCode};
use flowstone_schemas::limits::REASONS_MAX;
use flowstone_schemas::{Newer, Schema};

use crate::parser::Parser;
use crate::sources::Sources;

/// Returns why `new` is incompatible with the first of `versions` that it does not agree with; nothing if there is none.
pub(crate) async fn reasons(
    parser: &Parser,
    table: &Published<SchemaTable>,
    new: &Schema,
    settings: SchemaSettings,
    versions: &[Version],
) -> Result<Vec<String>, Error> {
    for &(number, value) in versions {
        let old = match table.with(|table| Sources::of(table, value.id)) {
            Ok(old) => old,
            // It was deleted permanently a moment ago, and a registration is then checked again. Or it was lost.
            Err(error) => return Ok(vec![unreadable(number, &error)]),
        };
        let new = new.clone();
        let reasons = parser.run(move || compare(&new, number, &old, settings)).await?;
        if !reasons.is_empty() {
            return Ok(reasons);
        }
    }
    Ok(Vec::new())
}

fn unreadable(number: i32, error: &Error) -> String {
    format!("version {number} cannot be read ({}); delete it", error.message)
}

fn compare(new: &Schema, number: i32, old: &Sources, settings: SchemaSettings) -> Vec<String> {
    let old = match old.parse() {
        Ok(old) => old,
        Err(error) => return vec![unreadable(number, &error)],
    };
    let cannot_read =
        if settings.policy() == SchemaPolicy::Lenient { Schema::cannot_read_leniently } else { Schema::cannot_read };
    let cannot_read = |reader: &Schema, writer: &Schema, newer| match cannot_read(reader, writer, newer) {
        reasons if reasons.is_empty() => reader.misreads(writer, newer),
        reasons => reasons,
    };
    let (level, mut reasons) = (settings.compatibility(), Vec::new());
    if !matches!(level, Level::None | Level::Forward | Level::ForwardTransitive) {
        let found = cannot_read(new, &old, Newer::Reader).into_iter();
        reasons.extend(found.map(|why| format!("it cannot read the records of version {number}: {why}")));
    }
    if !matches!(level, Level::None | Level::Backward | Level::BackwardTransitive) {
        let found = cannot_read(&old, new, Newer::Writer).into_iter();
        reasons.extend(found.map(|why| format!("version {number} cannot read its records: {why}")));
    }
    reasons.truncate(REASONS_MAX);
    reasons
}

/// Returns the refusal of a registration, with as many of the `reasons` as fit into a status.
pub(crate) fn refusal(subject: &str, level: Level, reasons: &[String]) -> Error {
    let level = level.as_str_name().trim_start_matches("SCHEMA_COMPATIBILITY_");
    let mut what = format!("the schema is incompatible with the subject `{subject}`, whose level is {level}");
    for (index, reason) in reasons.iter().enumerate() {
        if index > 0 && what.len() + reason.len() > 900 {
            what += &format!(". `flowstone schema check` shows {} more", reasons.len() - index);
            break;
        }
        what += if index == 0 { ": " } else { ". Also, " };
        what += reason;
    }
    Error::new(ErrorCode::IncompatibleSchema, what)
}
