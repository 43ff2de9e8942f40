//! A database and a broker, with a pipe between them whose topics can be compared with its tables.

use std::collections::BTreeMap;

use flowstone_client::ConsumerRecord;
use flowstone_pipes::{Finding, Level, Reset, State};
use flowstone_test_support::postgres::Database;
use flowstone_test_support::until;
use serde_json::{Value, json};

use crate::support::{Running, World, file};

pub(super) struct Shop {
    pub(super) database: Database,
    pub(super) world: World,
    /// The pipe's file.
    pub(super) text: String,
}

/// A record, with null for a missing key or value.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) key: Value,
    pub(super) value: Value,
    pub(super) record: ConsumerRecord,
}

impl Shop {
    /// Runs `sql`. `from` has the keys of the pipe's `[from]` other than `postgres`.
    pub(super) async fn new(sql: &str, from: &str) -> Option<Self> {
        let database = Database::create()?;
        database.sql(sql);
        let mut shop = Self { database, world: World::new().await, text: String::new() };
        shop.configure(from);
        Some(shop)
    }

    pub(super) fn configure(&mut self, from: &str) {
        self.text = format!("name = '{}'\n[from]\npostgres = '{}'\n{from}", self.database.name(), self.database.url());
    }

    #[track_caller]
    pub(super) fn sql(&self, sql: &str) -> String {
        self.database.sql(sql)
    }

    /// Returns the name of both the slot and the publication.
    pub(super) fn slot(&self) -> String {
        format!("flowstone_{}", self.database.name())
    }

    pub(super) fn topic(&self, table: &str) -> String {
        format!("{}.public.{table}", self.database.name())
    }

    pub(super) fn start(&self) -> Running {
        Running::start(&self.world.client, &self.text)
    }

    /// Starts a runner, and waits until it has copied all tables.
    pub(super) async fn run(&self) -> Running {
        let running = self.start();
        running.until("the end of the copy", |status| status.state == State::Running).await;
        running
    }

    pub(super) async fn refusals(&self) -> Vec<Finding> {
        let mut findings = flowstone_pipes::check(&self.world.client, &file(&self.text)).await.unwrap();
        findings.retain(|finding| finding.level == Level::Refused);
        findings
    }

    pub(super) async fn reset(&self, table: Option<&str>) {
        let what = Reset { table: table.map(str::to_owned), remove: false };
        flowstone_pipes::reset(&self.world.client, &file(&self.text), &what).await.unwrap();
    }

    /// Waits until the table's topic has `count` records, and returns all that it has.
    pub(super) async fn changes(&self, table: &str, count: usize) -> Vec<Change> {
        changes(&self.world, &self.topic(table), count).await
    }

    /// Waits until replaying the topic gives the table's rows, and returns the records. It is for integers and texts.
    pub(super) async fn until_equal(&self, table: &str) -> Vec<Change> {
        let rows = self.sql(&format!("select row_to_json(t) from {table} t"));
        let mut wanted = Vec::from_iter(rows.lines().map(|row| sorted(&serde_json::from_str(row).unwrap())));
        wanted.sort();
        until("a topic that tells the table's rows", async || {
            let changes = self.changes(table, 0).await;
            let rows = replayed(&changes);
            if rows == wanted {
                Ok(changes)
            } else {
                Err(format!("{:.300} after {}", rows.join(" "), operations(&changes)))
            }
        })
        .await
    }
}

pub(super) async fn changes(world: &World, topic: &str, count: usize) -> Vec<Change> {
    let parsed = |bytes: Option<&[u8]>| {
        bytes.map_or(Value::Null, |bytes| serde_json::from_slice(bytes).unwrap_or(json!("binary")))
    };
    let records = until(&format!("{count} records in {topic}"), async || {
        let records = world.records(topic).await;
        if records.len() >= count { Ok(records) } else { Err(format!("{} records", records.len())) }
    })
    .await;
    let change = |record: ConsumerRecord| Change {
        key: parsed(record.key.as_deref()),
        value: parsed(record.value.as_deref()),
        record,
    };
    records.into_iter().map(change).collect()
}

/// Returns the letter of each record's operation, and `-` for a tombstone.
pub(super) fn operations(changes: &[Change]) -> String {
    changes.iter().map(|change| change.value["op"].as_str().unwrap_or("-")).collect()
}

impl Change {
    pub(super) fn header(&self, name: &str) -> Option<&[u8]> {
        self.record.headers.iter().find(|(key, _)| key == name.as_bytes())?.1.as_deref()
    }
}

fn replayed(changes: &[Change]) -> Vec<String> {
    let mut rows: Vec<(&Value, &Value)> = Vec::new();
    for Change { key, value, .. } in changes {
        let is_replaced = |(other, row): &(&Value, &Value)| {
            if key.is_null() { is_before(row, &value["before"]) } else { *other == key }
        };
        if let Some(at) = rows.iter().position(is_replaced) {
            rows.swap_remove(at);
        }
        match value["op"].as_str() {
            Some("t") => rows.clear(),
            Some("r" | "c" | "u") => rows.push((key, &value["after"])),
            _ => {}
        }
    }
    let mut rows = Vec::from_iter(rows.iter().map(|(_, row)| sorted(row)));
    rows.sort();
    rows
}

/// A column that was added after `row` was written is null in it, as in a database.
fn is_before(row: &Value, before: &Value) -> bool {
    before.as_object().is_some_and(|columns| columns.iter().all(|(name, value)| row[name] == *value))
}

fn sorted(row: &Value) -> String {
    format!("{:?}", BTreeMap::from_iter(row.as_object().unwrap()))
}
