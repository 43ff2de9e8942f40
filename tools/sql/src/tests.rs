//! Runs queries on the engine without a broker.

mod cluster;
mod duckdb;
mod fuzzing;
mod pipes;
mod records;
mod refusals;

use std::collections::BTreeMap;
use std::time::Duration;

use flowstone_streams::{App, Test, Timestamp, Topic};

use crate::fuzz_targets::declared;
use crate::value::packing::Key;
use crate::{Error, Limits, Mode, Query, Row, output, rows};

const PARTITIONS: i32 = 3;
/// The timestamp of the first record: 2024-03-01 00:00:00.
const START: i64 = 1_709_251_200_000;

#[derive(Clone, Copy)]
struct Sent<'a> {
    topic: &'a str,
    partition: i32,
    key: Option<&'a str>,
    value: Option<&'a str>,
}

/// Returns a record of partition 0. An empty key or value is absent.
fn sent<'a>(topic: &'a str, key: &'a str, value: &'a str) -> Sent<'a> {
    let present = |text: &'a str| Some(text).filter(|text| !text.is_empty());
    Sent { topic, partition: 0, key: present(key), value: present(value) }
}

fn once(query: &Query, records: &[Sent<'_>]) -> Result<Vec<Row>, Error> {
    once_within(query, records, Limits::default())
}

fn once_within(query: &Query, records: &[Sent<'_>], limits: Limits) -> Result<Vec<Row>, Error> {
    let app = App::new("query");
    let (results, mut ending) = rows::results(&app, &query.plan, limits, 1 << 20);
    let mut test = app.test_once(PARTITIONS, results);
    for (time, Sent { topic, partition, key, value }) in (START..).zip(records) {
        test.send(topic, *partition, Timestamp(time), key.map(str::as_bytes), value.map(str::as_bytes));
    }
    let mut rows = ending.sorter.add(test.end()?.into_iter().map(|(_, row)| row).collect())?;
    rows.extend(ending.last_rows()?);
    Ok(rows.into_iter().map(|row| Row::new(&query.plan, Key::default(), Some(row))).collect())
}

fn json_of(row: &Row) -> String {
    let mut json = Vec::new();
    row.write_json(&mut json);
    String::from_utf8(json).expect("UTF-8")
}

/// Returns the rows of a query that runs once, or its error.
fn answer(text: &str, records: &[Sent<'_>]) -> String {
    let rows = declared(text, Mode::Once).and_then(|query| once(&query, records));
    rows.map_or_else(|error| error.to_string(), |rows| rows.iter().map(json_of).collect::<Vec<_>>().join("\n"))
}

/// A query as an app that writes to the topic `out`.
struct Pipe {
    test: Test,
    has_key: bool,
    time: i64,
}

impl Pipe {
    fn new(app: App, query: &Query, grace: Duration) -> Self {
        output::add(&app, &query.plan, "out", None, grace).expect("an output");
        Self { test: app.test_with(PARTITIONS), has_key: query.has_key(), time: START }
    }

    fn send(&mut self, Sent { topic, partition, key, value }: Sent<'_>) {
        self.time += 1;
        self.test.send_bytes(topic, partition, Timestamp(self.time), key.map(str::as_bytes), value.map(str::as_bytes));
    }

    /// Returns the keys and values since the last call.
    fn changes(&mut self) -> Vec<(String, Option<String>)> {
        let text = |bytes| String::from_utf8(bytes).expect("UTF-8");
        let records = match self.has_key {
            true => self.test.read_with_tombstones(Topic::<Vec<u8>, _>::raw("out")),
            false => self
                .test
                .read(Topic::<(), _>::raw("out"))
                .into_iter()
                .map(|((), row)| (Vec::new(), Some(row)))
                .collect(),
        };
        records.into_iter().map(|(key, value)| (text(key), value.map(text))).collect()
    }

    /// Returns the last value of each key, or all values if there are no keys.
    fn rows(&mut self) -> Vec<String> {
        let changes = self.changes().into_iter();
        match self.has_key {
            true => changes.collect::<BTreeMap<_, _>>().into_values().flatten().collect(),
            false => changes.filter_map(|(_, value)| value).collect(),
        }
    }
}
