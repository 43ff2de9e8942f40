//! The statements that make and change the publication.

use flowstone_postgres::quote_name;

use super::catalog::{Facts, joined};

pub(super) const ALL_OPERATIONS: &str = "publish = 'insert, update, delete, truncate'";
pub(super) const VIA_ROOT: &str = "publish_via_partition_root = true";
/// Without it, PostgreSQL 18 fails the updates of a table that has a generated column and `REPLICA IDENTITY FULL`.
pub(super) const GENERATED_COLUMNS: &str = "publish_generated_columns = stored";

/// Returns the statement that puts `tables` into the publication, and makes that unless it `exists`.
pub(super) fn addition(name: &str, exists: bool, tables: &[&Facts], server_version: u32) -> String {
    let (name, tables) = (quote_name(name), joined(tables.iter().map(|facts| facts.scope())));
    if exists {
        return format!("alter publication {name} add table {tables};");
    }
    let generated = if server_version >= 18 { format!(", {GENERATED_COLUMNS}") } else { String::new() };
    format!("create publication {name} for table {tables} with ({VIA_ROOT}{generated});")
}

pub(super) fn subtraction(name: &str, table: &Facts) -> String {
    format!("alter publication {} drop table {};", quote_name(name), table.scope())
}

pub(super) fn setting(name: &str, option: &str) -> String {
    format!("alter publication {} set ({option});", quote_name(name))
}
