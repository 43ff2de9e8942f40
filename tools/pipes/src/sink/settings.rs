//! The keys of a pipe to PostgreSQL, and which table a topic goes to.

use std::collections::BTreeMap;

use flowstone_postgres::{TableName, Target, quote_name};
use flowstone_tool_file::Table;
use flowstone_tool_file::names::Names;

use super::units::{Stated, Types, Unit};
use crate::bad_records::OnBad;
use crate::database;

const KEYS: &[&str] = &["postgres", "password_file", "ca", "table", "tables", "key", "types", "units"];

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) topics: Names,
    pub(crate) target: Target,
    pub(super) on_bad: OnBad,
    /// The column that a record's key stands for, unless the key is a JSON object.
    pub(super) key: Option<String>,
    pub(super) stated: Stated,
    /// The table of every topic that is not in `tables`, quoted.
    table: Option<String>,
    /// Quoted tables by their topics.
    tables: BTreeMap<String, String>,
}

impl Settings {
    /// `topics` is `None` after a mistake. `outer` are the keys of the top level.
    pub(crate) fn read(topics: Option<Names>, to: &Table<'_>, on_bad: OnBad, outer: &[&str]) -> Option<Self> {
        to.allow(KEYS, outer);
        let quoted = |_: &str, text: &str| text.parse::<TableName>().map(|table| table.quoted());
        let table = to.text("table", |text| quoted("", text));
        let tables = to.table("tables").map(|tables| tables.settings(quoted)).unwrap_or_default();
        let key = to.text("key", |column| Ok(column.to_owned()));
        let checked = |_: &str, text: &str| Unit::parse(text).map(|_| text.to_owned());
        let units = to.table("units").map(|units| units.settings(checked)).unwrap_or_default();
        let stated = Stated {
            units: units.into_iter().filter_map(|(column, unit)| Some((column, Unit::parse(&unit).ok()?))).collect(),
            types: to.choice("types", &[("exact", Types::Exact), ("debezium", Types::Debezium)]),
        };
        for topic in tables.keys().filter(|topic| topics.as_ref().is_some_and(|topics| !topics.matches(topic))) {
            to.note("tables", format!("the pipe does not read `{topic}`; write \"TOPIC\" = \"SCHEMA.TABLE\""));
        }
        Some(Self { target: database::target(to)?, topics: topics?, on_bad, key, stated, table, tables })
    }

    /// Returns whether the file says which table `topic` goes to.
    pub(super) fn names_table_of(&self, topic: &str) -> bool {
        self.table.is_some() || self.tables.contains_key(topic)
    }

    /// Returns the quoted name of the table that `topic` goes to.
    pub(super) fn table_of(&self, topic: &str) -> String {
        if let Some(table) = self.tables.get(topic).or(self.table.as_ref()) {
            return table.clone();
        }
        match Vec::from_iter(topic.split('.'))[..] {
            [_, .., schema, table] => format!("{}.{}", quote_name(schema), quote_name(table)),
            // The first of two parts is a pipe's name, or a space's prefix.
            _ => quote_name(topic.rsplit('.').next().unwrap_or(topic)),
        }
    }
}
