//! Continues the apps whose state earlier releases stored. `tests/stores/README.md` describes the stores.
//!
//! Each app was killed in the second of three parts of its input. With the third part, its results must be those of an
//! app that was never interrupted.

mod shop_0_2_0;
mod shop_0_3_0;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use flowstone_client::{Client, ConsumerRecord, Isolation, Record, StopAt};
use flowstone_streams::App;
use flowstone_test_support::stores::{Store, broker_command, client_address, fields, items, text};
use flowstone_test_support::{Process, flowstone_binary, until, until_within};
use serde_json::{Value, json};

/// Time for all results. The app first waits until the session of the killed instance is over.
const DONE_WITHIN: Duration = Duration::from_secs(150);

#[derive(PartialEq)]
enum StateFolder {
    Kept,
    Lost,
}

#[tokio::test(flavor = "multi_thread")]
async fn app_of_0_2_0_goes_on_with_its_state_folder() {
    goes_on("0.2.0/app", shop_0_2_0::app, StateFolder::Kept).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn app_of_0_2_0_goes_on_from_its_changelogs() {
    goes_on("0.2.0/app", shop_0_2_0::app, StateFolder::Lost).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn app_of_0_3_0_goes_on_with_its_state_folder() {
    goes_on("0.3.0/app", shop_0_3_0::app, StateFolder::Kept).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn app_of_0_3_0_goes_on_from_its_changelogs() {
    goes_on("0.3.0/app", shop_0_3_0::app, StateFolder::Lost).await;
}

async fn goes_on(name: &str, app: fn(&Path) -> App, state_folder: StateFolder) {
    let store = Store::unpack(name);
    if state_folder == StateFolder::Lost {
        fs::remove_dir_all(store.path("state")).unwrap();
    }
    let config = store.path("broker-1.toml");
    let _broker = Process::logged(&mut broker_command(flowstone_binary().unwrap(), &config)).unwrap();
    let client = until("the broker", async || {
        let client = Client::connect(client_address(&config)).await.map_err(|error| error.to_string())?;
        client.admin().list_topics().await.map_err(|error| error.to_string())?;
        Ok::<_, String>(client)
    })
    .await;
    send(&client, items(&store.expected["input"])).await;

    let running = app(&store.path("")).start(&client).await.unwrap();
    for (topic, output) in fields(&store.expected["outputs"]) {
        until_within(DONE_WITHIN, topic, async || has_results(&client, topic, output).await).await;
    }
    let lines = records(&client, "lines").await;
    let places: BTreeSet<_> = lines.iter().map(|it| format!("{} {}", it.partition, it.offset)).collect();
    let sunk = until("the sink to get all lines", async || {
        let sunk = fs::read_to_string(store.path("sunk")).unwrap();
        let is_whole = sunk.lines().map(str::to_owned).collect::<BTreeSet<_>>() == places;
        is_whole.then_some(sunk)
    })
    .await;
    running.stop().await.unwrap();

    assert_eq!(sunk.lines().filter(|line| Some(*line) == sunk.lines().next()).count(), 1, "the sink began again");
    for (topic, output) in fields(&store.expected["outputs"]) {
        assert_eq!(has_results(&client, topic, output).await, Ok(()), "{topic}");
    }
}

async fn send(client: &Client, input: &[Value]) {
    let producer = client.producer().build().await.unwrap();
    for row in input {
        let value: Option<Vec<u8>> = match &row["value"] {
            Value::String(value) => Some(value.clone().into_bytes()),
            bytes => serde_json::from_value(bytes.clone()).unwrap(),
        };
        let record = Record::to(text(&row["topic"])).key(text(&row["key"])).value(value);
        producer.send(record.timestamp_millis(row["timestamp"].as_i64().unwrap())).await.unwrap();
    }
    producer.flush().await.unwrap();
}

async fn records(client: &Client, topic: &str) -> Vec<ConsumerRecord> {
    let builder = client.consumer().topic(topic).isolation(Isolation::ReadCommitted).stop_at(StopAt::End);
    let (mut consumer, mut records) = (builder.build().await.unwrap(), Vec::new());
    while let Some(record) = consumer.next_record().await {
        records.push(record.unwrap());
    }
    records
}

/// Checks that an output has these results, in any order.
async fn has_results(client: &Client, topic: &str, output: &Value) -> Result<(), String> {
    let records = records(client, topic).await;
    let mut extra = match text(&output["kind"]) {
        "table" => last_values(&records),
        "corrected" => corrected(&records)?,
        _ => records.iter().map(|it| result(it, it.value_bytes())).collect(),
    };
    let lacking: Vec<_> = items(&output["results"]).iter().filter(|it| !remove(&mut extra, it)).collect();
    if lacking.is_empty() && extra.is_empty() {
        Ok(())
    } else {
        Err(format!("it lacks {}, and also has {}", json!(lacking), json!(extra)))
    }
}

/// Returns the last value of each key of a table. How many come before it depends on the commits.
fn last_values(records: &[ConsumerRecord]) -> Vec<Value> {
    let last: BTreeMap<_, _> = records.iter().map(|it| (it.key_bytes(), it)).collect();
    last.into_values().filter(|it| it.value.is_some()).map(|it| result(it, it.value_bytes())).collect()
}

/// Returns the results with their corrections applied. Which ones came too early depends on the pauses in the input.
fn corrected(records: &[ConsumerRecord]) -> Result<Vec<Value>, String> {
    let mut results = Vec::new();
    for record in records {
        let correction = record.headers.iter().find(|(key, _)| key == "flowstone.correction");
        if let Some((_, earlier)) = correction
            && !remove(&mut results, &result(record, earlier.as_deref()))
        {
            return Err(format!("{record:?} corrects a result that was not given"));
        }
        if record.value.is_some() || correction.is_none() {
            results.push(result(record, record.value_bytes()));
        }
    }
    Ok(results)
}

/// Returns the record's key with `value`. Bytes that are no text become an array of numbers.
fn result(record: &ConsumerRecord, value: Option<&[u8]>) -> Value {
    let shown = |bytes: &[u8]| std::str::from_utf8(bytes).map_or_else(|_| json!(bytes), Value::from);
    json!([record.key_bytes().map(shown), value.map(shown)])
}

/// Removes one result that equals `result`, and returns whether there was one.
fn remove(results: &mut Vec<Value>, result: &Value) -> bool {
    results.iter().position(|it| it == result).map(|at| results.remove(at)).is_some()
}
