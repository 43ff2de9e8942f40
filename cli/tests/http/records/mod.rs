//! Tests the routes that write and read records.

mod cursors;
mod erasure;
mod faults;
mod fetched;
mod keys;
mod limits;
mod manual;
mod placement;
mod produce;
mod read;
mod schemas;
mod sql;
mod streams;
mod webhooks;

use std::ops::Range;

use flowstone_test_support::until;
use serde_json::{Value, json};

use crate::support::contract::fits_schema;
use crate::support::{Api, Event, Events, unique};

/// Timestamp of the number 0.
const BASE_MS: i64 = 1_700_000_000_000;

/// Creates a topic that keeps old records, and returns its path.
async fn topic(api: &Api, partitions: i32) -> String {
    topic_with(api, partitions, json!({"retention.ms": "-1"})).await
}

async fn topic_with(api: &Api, partitions: i32, configs: Value) -> String {
    let name = unique("records");
    api.post("topics", json!({"name": name, "partitions": partitions, "configs": configs})).await.ok();
    format!("topics/{name}")
}

fn name(topic: &str) -> &str {
    topic.trim_start_matches("topics/")
}

/// Writes each number as a value, one millisecond after the one before, to the partitions in turn.
async fn write_numbers(api: &Api, topic: &str, numbers: Range<i64>, partitions: i64) {
    let record =
        |number: i64| json!({"value": number, "timestamp": BASE_MS + number, "partition": number % partitions});
    api.post(&format!("{topic}/records"), json!({"records": numbers.map(record).collect::<Vec<_>>()})).await.ok();
}

/// Returns the values of a page or an event as numbers.
#[track_caller]
fn numbers(page: &Value) -> Vec<i64> {
    let number = |record: &Value| record["value"].as_str().and_then(|text| text.trim().parse().ok()).expect("a number");
    page["records"].as_array().expect("records").iter().map(number).collect()
}

async fn read(api: &Api, topic: &str, query: &str) -> Value {
    api.get(&format!("{topic}/records?{query}")).await.ok()
}

#[track_caller]
fn cursor(page: &Value) -> &str {
    page["cursor"].as_str().expect("a cursor")
}

/// Returns the next event that is not `progress`. Checks each event against the contract.
async fn next(events: &mut Events) -> Event {
    loop {
        let event = events.next().await.expect("the stream is open");
        let schema = match event.name.as_str() {
            "progress" => "ReadProgress",
            "records" => "RecordsEvent",
            "end" => "EndEvent",
            _ => "Error",
        };
        assert_eq!(fits_schema(schema, &event.data), Ok(()));
        if event.name != "progress" {
            return event;
        }
    }
}

/// Reads events until they have had `count` records. Returns the numbers and the last id.
async fn take(events: &mut Events, count: usize) -> (Vec<i64>, String) {
    let mut taken = Vec::new();
    loop {
        let event = next(events).await;
        assert_eq!(event.name, "records", "{event:?}");
        taken.extend(numbers(&event.data));
        if taken.len() >= count {
            return (taken, event.id.expect("an id"));
        }
    }
}

/// Waits until a read gives this status, as it does once the broker has learnt of a change.
async fn until_status(api: &Api, path: &str, status: u16) {
    until(&format!("{path} gives {status}"), async || api.get(path).await.status == status).await;
}
