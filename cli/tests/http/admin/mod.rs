//! Tests the routes of administration.

mod access;
mod archive;
mod autopilot;
mod cluster;
mod deleted;
mod groups;
mod losses;
mod mirrors;
mod repairs;
mod spaces;
mod topics;
mod usage;

use flowstone_test_support::until;
use serde_json::{Value, json};

use crate::support::{Api, unique};

/// Creates a topic with `records` records in each partition. The record at offset N has the timestamp N seconds after
/// [`FIRST_MS`].
async fn filled_topic(api: &Api, partitions: u32, records: u64) -> String {
    let topic = unique("managed");
    let configs = json!({"retention.ms": "-1"});
    api.post("topics", json!({"name": topic, "partitions": partitions, "configs": configs})).await.ok();
    for offset in 0..records {
        let record = |partition| json!({"partition": partition, "value": "v", "timestamp": FIRST_MS + offset * 1000});
        let records: Vec<_> = (0..partitions).map(record).collect();
        api.post(&format!("topics/{topic}/records"), json!({"records": records})).await.ok();
    }
    topic
}

const FIRST_MS: u64 = 1_700_000_000_000;

/// Returns one field of each object in a list.
fn column(list: &Value, field: &str) -> Value {
    list.as_array().expect("a list").iter().map(|item| item[field].clone()).collect()
}

/// Repeats a request until its answer is as `wanted`, and returns that answer.
async fn once(api: &Api, path: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let look = async || {
        let answer = api.get(path).await.json();
        if answer.get("error").is_none() && wanted(&answer) { Ok(answer) } else { Err(answer.to_string()) }
    };
    until(path, look).await
}
