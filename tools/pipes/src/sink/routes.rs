//! Finds each topic's table, or why the topic must wait.

use std::collections::BTreeMap;
use std::sync::Arc;

use flowstone_postgres::Connection;

use super::settings::Settings;
use super::table::{self, Table};
use crate::error::Result;
use crate::finding::Finding;
use crate::inputs::Input;

pub(super) struct Route {
    pub(super) input: Input,
    pub(super) table: Result<Arc<Table>, Finding>,
    /// Whether no other partition, of any topic, goes to the table.
    pub(super) is_alone: bool,
}

pub(super) async fn load(connection: &mut Connection, settings: &Settings, inputs: &[Input]) -> Result<Vec<Route>> {
    let mut routes = Vec::new();
    let mut sharers: BTreeMap<u32, Vec<&Input>> = BTreeMap::new();
    for input in inputs {
        let table = Table::load(connection, &settings.table_of(&input.name)).await?.map(Arc::new);
        if let Ok(table) = &table {
            sharers.entry(table.oid).or_default().push(input);
        }
        routes.push(Route { input: input.clone(), table, is_alone: false });
    }

    let foreign_keys = table::foreign_keys(connection, &Vec::from_iter(sharers.keys().copied())).await?;
    for route in &mut routes {
        let Ok(table) = route.table.clone() else { continue };
        let sharers = &sharers[&table.oid];
        route.is_alone = sharers.len() == 1 && route.input.partitions == 1;
        let own = foreign_keys.iter().filter(|(oid, _)| *oid == table.oid).map(|(_, refusal)| refusal.clone());
        if let Some(refusal) = own.reduce(joined).or_else(|| refusal(settings, &route.input, &table, sharers)) {
            route.table = Err(refusal);
        }
    }
    Ok(routes)
}

fn joined(first: Finding, second: Finding) -> Finding {
    let sql = Vec::from_iter([first.sql, second.sql].into_iter().flatten()).join("\n");
    Finding::refused(format!("{}\n{}", first.text, second.text)).mended_by(sql)
}

fn refusal(settings: &Settings, input: &Input, table: &Table, sharers: &[&Input]) -> Option<Finding> {
    let name = &table.name;
    if let Some(column) = settings.key.as_ref().filter(|column| table.place(column, 0).is_none()) {
        return Some(Finding::refused(format!("`to.key` names the column `{column}`, which {name} lacks")));
    }
    let other = sharers.iter().find(|other| other.name != input.name && !settings.names_table_of(&input.name))?;
    let text =
        format!("{} goes to {name} too, and would overwrite its rows; name the tables in `to.tables`", other.name);
    Some(Finding::refused(text))
}
